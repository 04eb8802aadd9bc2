// The browser wallet on a coordinator's pages. It describes each action, signs it and ensures that
// it is executed only once.

import { describe, mai, units } from "./commands.js";
import { element, post } from "./forms.js";
import * as membership from "./membership.js";
import * as vault from "./vault.js";
import { hex, message, unhex } from "./wire.js";

const DAY_MS = 86_400_000;
const DEFAULT_LIMIT = "100";
const RESPONSE_TIMEOUT_MS = 15_000;
const CLAIM_MS = 120_000; // The lifetime of a read claim, which is renewed after a quarter of that time.
const ENVELOPE_LIFETIME_MS = 600_000; // The maximum lifetime of an envelope.

const { cluster } = document.body.dataset;
const recall = (name, fallback) => JSON.parse(localStorage.getItem(`${name} ${cluster}`)) ?? fallback;
const note = (name, value) => localStorage.setItem(`${name} ${cluster}`, JSON.stringify(value));

/** Returns the maximum spending that this browser signs for in 24 hours, in MAI. */
export const limit = () => recall("limit", DEFAULT_LIMIT);
export const setLimit = (text) => note("limit", mai(units(text)));

/** Shows a dialog, and resolves with whether its confirmation button was pressed. */
export function ask(title, content, button) {
  // Cancel has the focus, so that the Enter key that submitted a form cannot also sign it.
  const cancel = element("button", { className: "second", autofocus: true }, "Cancel");
  const buttons = element("form", { method: "dialog", className: "actions" }, button, cancel);
  const dialog = element("dialog", { ariaLabel: title }, element("h2", {}, title), ...content, buttons);
  button.value = "yes";
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((answer) => (dialog.onclose = () => (dialog.remove(), answer(dialog.returnValue === "yes"))));
}

/**
 * Asks the server to draft a form's commands, then signs and submits them. A form that was already signed reuses its envelope.
 * @returns {Promise<string | undefined>} the URL of the next page, or undefined if the user declines.
 */
export async function act(action, form, signing) {
  const identity = JSON.stringify([action, form]);
  const earlier = recall("sent", []).find((sent) => sent.identity === identity);
  if (earlier) return send(earlier);
  const keys = signing ?? (await vault.own());
  if (!keys) {
    await vault.forget();
    throw new Error("This browser no longer has your key. Reload the page and import your key file under My account.");
  }
  await membership.renew();
  const recovery = action === "/do/open-account" && recall("recovery", {})[hex(keys.key)];
  const draft = await (await post(action, new URLSearchParams({ ...(recovery && { recovery }), ...form }))).json();
  const { sentences, cost, harmless } = describe(unhex(draft.payload));
  const spent = recall("spent", []).filter(({ at }) => Date.now() - at < DAY_MS);
  if (spent.reduce((sum, one) => sum + BigInt(one.cost), cost) > units(limit()) && cost > 0n) {
    throw new Error(`This browser signs for at most ${limit()} MAI in 24 hours. You can change this limit under My account.`);
  }
  const words = [...sentences, draft.terms, cost && `This costs at most ${mai(cost)} MAI.`].filter(Boolean).map((sentence) => element("p", {}, sentence));
  if (!harmless && !(await ask("Sign this with your key?", words, element("button", { className: "first" }, "Sign")))) return;
  const bytes = hex(await vault.seal(keys, "commands", unhex(draft.payload), draft.expires_ms));
  const signed = { identity, bytes, words: sentences.join(" "), next: draft.next, at: Date.now(), open: true };
  // Store the envelope first. If the response is lost, the same envelope is resubmitted, and the
  // ledger executes it only once.
  note("sent", [...recall("sent", []).filter(({ at }) => Date.now() - at < ENVELOPE_LIFETIME_MS), signed]);
  note("spent", [...spent, { at: signed.at, cost: String(cost) }]);
  return send(signed);
}

async function send(signed) {
  const others = () => recall("sent", []).filter(({ identity }) => identity !== signed.identity);
  const answer = await post("/api/submit", unhex(signed.bytes), { signal: AbortSignal.timeout(RESPONSE_TIMEOUT_MS) }).catch((error) => {
    if (error.status >= 500) error.message += " Press the button again; the action will not be performed twice.";
    else if (error.status) note("sent", others());
    throw error;
  });
  // Only the first command decides the result. Later ones are optional extras, such as test money
  // for a new account.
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

/** Runs on page load. It identifies the account to the server, and resubmits envelopes that received no response. */
export async function resume() {
  const key = localStorage.getItem(`key ${cluster}`);
  const known = document.cookie.includes(key);
  vault.introduce(key);
  if (!known && document.cookie.includes(key)) return location.reload();
  await membership.maintain().catch(() => {}); // The page reports a lost connection itself.
  for (const signed of recall("sent", []).filter(({ open }) => open)) {
    const outcome = await send(signed).then(() => "The action succeeded.", (error) => error.message);
    const notice = `You signed this earlier, but no response arrived: ${signed.words} ${outcome}`;
    document.querySelector("main").prepend(element("p", { role: "alert", className: "card" }, notice));
  }
  const field = document.querySelector("[data-field=limit]");
  if (field) field.value = limit();
}

let claimed = -Infinity;

/** Signs a claim to read one private job's output, or an account's storage. It is sent as a cookie with this page and its downloads. */
export async function claim(job) {
  if (performance.now() - claimed < CLAIM_MS / 4) return;
  const [keys, nowMs] = await Promise.all([vault.own(), vault.ledgerTime()]);
  const bytes = hex(await vault.seal(keys, "read", message(unhex(job)), nowMs + CLAIM_MS));
  for (const path of new Set([`/jobs/${job}`, location.pathname])) vault.cookie("claim", bytes, path, CLAIM_MS / 1000);
  claimed = performance.now();
}
