// Handlers for the wallet's forms, selected by `data-wallet`: creating a key, importing one,
// single sign-on, recovering an account, setting the limit and signing out.

import { element, save } from "./forms.js";
import { renew } from "./membership.js";
import * as vault from "./vault.js";
import { act, ask, setLimit } from "./wallet.js";
import { hex, join, sha256, unhex, utf8 } from "./wire.js";

const PASSWORD_LENGTH_MIN = 8;

const cluster = unhex(document.body.dataset.cluster);
const field = (form, name) => form.querySelector(`[data-field=${name}]`);
const seedOf = async (form) => vault.unlock(await field(form, "file").files[0].slice(0, 4096).text(), field(form, "password").value);

/** Offers key files for download, and returns whether the user continued. Continuing requires saving the first file, because browser storage is not a backup. */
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
  why: "This file and its password control your account. Nobody can restore either of them for you.",
});

export async function make(form) {
  const password = field(form, "password").value;
  if (password !== field(form, "again").value) throw new Error("The two passwords do not match.");
  const [seed, spare] = [vault.random(32), vault.random(32)];
  const [keys, recovery] = await Promise.all([vault.pair(seed), vault.pair(spare)]);
  const account = hex((await sha256(utf8("MatrixAI/account/v1"), cluster, keys.key)).slice(0, 20));
  const why = "Store this second file in a different place. You can use it to replace the key if the first file is lost or stolen.";
  const files = [keyFile(seed, account), { seed: spare, name: `matrixai-recovery-${account}.key`, label: "Save my recovery file", why }];
  if (!(await saved(files, password))) return;
  await vault.keep(keys);
  // The account may be opened later, by a form that does not know the recovery key.
  localStorage.setItem(`recovery ${hex(cluster)}`, JSON.stringify({ [hex(keys.key)]: hex(recovery.key) }));
  // A closed network must admit the account first, and the sign-in page now shows its id.
  if (document.body.dataset.membership) return form.dataset.next;
  // A pay-in must open the account, and the account's page now shows the address.
  if (document.getElementById("pay-in-first")) return "/account";
  return act("/do/open-account", { recovery: hex(recovery.key), next: form.dataset.next });
}

export async function restore(form) {
  await vault.keep(await vault.pair(await seedOf(form)));
  await renew();
  return form.dataset.next;
}

export const signOn = async (form) => (await import("./sign-on.js")).run(form);

export async function recover(form) {
  const [account] = /[0-9a-f]{40}/.exec(field(form, "account").value.toLowerCase()) ?? [];
  if (!account) throw new Error("An account id has 40 hexadecimal digits.");
  const [recovery, password, seed] = [await vault.pair(await seedOf(form)), field(form, "password").value, vault.random(32)];
  if (password.length < PASSWORD_LENGTH_MIN) throw new Error(`Enter a password of at least ${PASSWORD_LENGTH_MIN} characters for the new key file.`);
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
