// The wallet on a coordinator's pages: says what is to be signed, signs it, and sees to it that it is done once.

import { describe, mai, units } from "./commands.js";
import { element, post } from "./forms.js";
import * as vault from "./vault.js";
import { envelope, hex, message, signedBytes, unhex } from "./wire.js";

const DAY_MS = 86_400_000;
const USUAL_LIMIT = "100";
const ANSWER_MS = 15_000;
const CLAIM_MS = 120_000; // a claim to read lives so long, and is signed anew after a quarter of it
const KEPT_MS = 600_000; // no envelope lives longer

const { cluster } = document.body.dataset;
const recall = (name, usual) => JSON.parse(localStorage.getItem(`${name} ${cluster}`)) ?? usual;
const note = (name, value) => localStorage.setItem(`${name} ${cluster}`, JSON.stringify(value));

/** What this browser signs away in 24 hours at most, in MAI. */
export const limit = () => recall("limit", USUAL_LIMIT);
export const setLimit = (text) => note("limit", mai(units(text)));

async function seal(keys, method, payload, expiresMs) {
  const parts = { cluster: unhex(cluster), key: keys.key, method, commandId: vault.random(16), expiresMs, payload };
  return envelope(parts, await vault.sign(keys, signedBytes(parts)));
}

/** Shows a dialog, and answers whether its first button was pressed. */
export function ask(title, content, button) {
  // It has the focus: the Enter that sent a form must not sign it, too.
  const cancel = element("button", { className: "second", autofocus: true }, "Cancel");
  const buttons = element("form", { method: "dialog", className: "actions" }, button, cancel);
  const dialog = element("dialog", { ariaLabel: title }, element("h2", {}, title), ...content, buttons);
  button.value = "yes";
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((answer) => (dialog.onclose = () => (dialog.remove(), answer(dialog.returnValue === "yes"))));
}

/**
 * Has the server draft a form's commands, signs them and sends them. A form that was signed before is sent as it was then.
 * @returns {Promise<string | undefined>} the page to go on with; none if the person declines.
 */
export async function act(action, form, signing) {
  const identity = JSON.stringify([action, form]);
  const earlier = recall("sent", []).find((sent) => sent.identity === identity);
  if (earlier) return send(earlier);
  const keys = signing ?? (await vault.own());
  if (!keys) {
    await vault.forget();
    throw new Error("This browser no longer has your key. Load the page again, and open your key's file under My account.");
  }
  const draft = await (await post(action, new URLSearchParams(form))).json();
  const { sentences, cost, harmless } = describe(unhex(draft.payload));
  const spent = recall("spent", []).filter(({ at }) => Date.now() - at < DAY_MS);
  if (spent.reduce((sum, one) => sum + BigInt(one.cost), cost) > units(limit()) && cost > 0n) {
    throw new Error(`This browser signs for at most ${limit()} MAI in 24 hours. You can change that under My account.`);
  }
  const words = [...sentences, ...(cost ? [`This costs at most ${mai(cost)} MAI.`] : [])].map((sentence) => element("p", {}, sentence));
  if (!harmless && !(await ask("Sign this with your key?", words, element("button", { className: "first" }, "Sign")))) return;
  const bytes = hex(await seal(keys, "commands", unhex(draft.payload), draft.expires_ms));
  const signed = { identity, bytes, words: sentences.join(" "), next: draft.next, at: Date.now(), open: true };
  // Stored first: if the answer is lost, the same envelope asks again, and the ledger does it once.
  note("sent", [...recall("sent", []).filter(({ at }) => Date.now() - at < KEPT_MS), signed]);
  note("spent", [...spent, { at: signed.at, cost: String(cost) }]);
  return send(signed);
}

async function send(signed) {
  const others = () => recall("sent", []).filter(({ identity }) => identity !== signed.identity);
  const answer = await post("/api/submit", unhex(signed.bytes), { signal: AbortSignal.timeout(ANSWER_MS) }).catch((error) => {
    if (error.status >= 500) error.message += " Press the button again: it is done once at most.";
    else if (error.status) note("sent", others());
    throw error;
  });
  // What follows the first command is a bonus, such as test money for a new account.
  const [{ code, name, told }] = (await answer.json()).outcomes;
  if (code === 0 || name === "expired") {
    note("sent", [...others(), { ...signed, open: false }]);
  } else {
    note("sent", others());
    note("spent", recall("spent", []).filter(({ at }) => at !== signed.at));
  }
  if (code !== 0) throw new Error(told);
  return signed.next;
}

/** At the start of a page: tells the server who is here, and asks what became of anything that got no answer. */
export async function resume() {
  const key = localStorage.getItem(`key ${cluster}`);
  const known = document.cookie.includes(key);
  vault.introduce(key);
  if (!known && document.cookie.includes(key)) return location.reload();
  for (const signed of recall("sent", []).filter(({ open }) => open)) {
    const fate = await send(signed).then(() => "It is done.", (error) => error.message);
    const said = `You signed this before, and no answer had come: ${signed.words} ${fate}`;
    document.querySelector("main").prepend(element("p", { role: "alert", className: "card" }, said));
  }
  const field = document.querySelector("[data-field=limit]");
  if (field) field.value = limit();
}

let claimed = -Infinity;

/** Signs a claim to read what one private job makes. As a cookie it goes along with that job's page and its downloads. */
export async function claim(job) {
  if (performance.now() - claimed < CLAIM_MS / 4) return;
  const [keys, status] = await Promise.all([vault.own(), fetch("/api/status").then((answer) => answer.json())]);
  const bytes = hex(await seal(keys, "read", message(unhex(job)), status.now_ms + CLAIM_MS));
  for (const path of new Set([`/jobs/${job}`, location.pathname])) vault.cookie("claim", bytes, path, CLAIM_MS / 1000);
  claimed = performance.now();
}
