// The wallet's own forms, by their `data-wallet`: making a key, taking one from its file, recovering an account, and leaving.

import { element, save } from "./forms.js";
import * as vault from "./vault.js";
import { act, ask, setLimit } from "./wallet.js";
import { hex, join, sha256, unhex, utf8 } from "./wire.js";

const PASSWORD_LENGTH_MIN = 8;

const cluster = unhex(document.body.dataset.cluster);
const field = (form, name) => form.querySelector(`[data-field=${name}]`);
const seedOf = async (form) => vault.unlock(await field(form, "file").files[0].slice(0, 4096).text(), field(form, "password").value);

/** Lets a person save files, and answers whether he went on. He cannot before the first is saved: the browser's copy is no backup. */
async function saved(files, password) {
  const button = element("button", { className: "first", disabled: true }, "I have saved it");
  const content = [];
  for (const { seed, name, label, why } of files) {
    const link = save(name, new Blob([await vault.lock(seed, password)]), label);
    if (content.length === 0) link.addEventListener("click", () => (button.disabled = false));
    content.push(element("p", {}, why), element("p", {}, link));
  }
  return ask("Save your key", content, button);
}

const keyFile = (seed, account) => ({
  seed,
  name: `matrixai-${account}.key`,
  label: "Save my key",
  why: "This file and its password are your account. Nobody can give you either of them back.",
});

export async function make(form) {
  const password = field(form, "password").value;
  if (password !== field(form, "again").value) throw new Error("The two passwords differ.");
  const [seed, spare] = [vault.random(32), vault.random(32)];
  const [keys, recovery] = await Promise.all([vault.pair(seed), vault.pair(spare)]);
  const account = hex((await sha256(utf8("MatrixAI/account/v1"), cluster, keys.key)).slice(0, 20));
  const why = "Keep this second file somewhere else. It gives the account a new key if the first is lost or stolen.";
  const files = [keyFile(seed, account), { seed: spare, name: `matrixai-recovery-${account}.key`, label: "Save my recovery file", why }];
  if (!(await saved(files, password))) return;
  await vault.keep(keys);
  return act("/do/open-account", { recovery: hex(recovery.key), next: form.dataset.next });
}

export async function restore(form) {
  await vault.keep(await vault.pair(await seedOf(form)));
  return form.dataset.next;
}

export async function recover(form) {
  const [account] = /[0-9a-f]{40}/.exec(field(form, "account").value.toLowerCase()) ?? [];
  if (!account) throw new Error("An account's id has 40 hexadecimal digits.");
  const [recovery, password, seed] = [await vault.pair(await seedOf(form)), field(form, "password").value, vault.random(32)];
  if (password.length < PASSWORD_LENGTH_MIN) throw new Error(`Give a password of ${PASSWORD_LENGTH_MIN} characters or more for the new key's file.`);
  const keys = await vault.pair(seed);
  if (!(await saved([keyFile(seed, account)], password))) return;
  const possession = await vault.sign(keys, join(utf8("MatrixAI/account-key/v1"), cluster, unhex(account)));
  const next = await act("/do/recover", { account, key: hex(keys.key), possession: hex(possession), next: form.dataset.next }, recovery);
  if (next) await vault.keep(keys);
  return next;
}

export function limit(form) {
  setLimit(field(form, "limit").value);
  return "/account";
}

export async function forget(form) {
  await vault.forget();
  return form.dataset.next;
}
