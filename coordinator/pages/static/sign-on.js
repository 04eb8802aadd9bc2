// Single sign-on through the organisation's portal. The portal authenticates the person at the
// OpenID Connect provider, and then registers this browser's key as a short-lived key of a team.

import { element } from "./forms.js";
import { renew } from "./membership.js";
import * as vault from "./vault.js";
import { ask } from "./wallet.js";
import { hex, join, unhex, utf8 } from "./wire.js";

const RESPONSE_TIMEOUT_MS = 60_000;
const PENDING = "sign-on"; // The entry in sessionStorage that holds the secret id of this tab's sign-on.

const { cluster, portal } = document.body.dataset;

/** Calls the portal. A refusal is thrown as an error whose `code` is the refusal's name. */
async function call(step, body) {
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body), credentials: "omit" };
  const response = await fetch(`${portal}/v1/sign-on/${step}`, { ...request, signal: AbortSignal.timeout(RESPONSE_TIMEOUT_MS) }).catch(() => {
    throw new Error(`The portal ${portal} cannot be reached, or does not list this origin in sso.page_origins.`);
  });
  const answer = await response.json().catch(() => null);
  if (response.ok && answer) return answer;
  throw Object.assign(new Error(answer?.message ?? `The portal responded with status ${response.status}.`), { code: answer?.error });
}

/** Starts a sign-on, or finishes the one from which the browser has returned. Resolves with the next page, if any. */
export async function run(form) {
  const code = new URLSearchParams(location.search).get("sign_on_code");
  if (code === null) return start(form.dataset.next);
  const pending = JSON.parse(sessionStorage.getItem(PENDING));
  sessionStorage.removeItem(PENDING);
  history.replaceState(null, "", location.pathname);
  // A link with somebody else's code must not sign this browser in as that person.
  if (!pending) throw new Error("This sign-on was not started in this tab. Sign in again.");
  return (await finish({ id: pending.id, code })) ? pending.next : undefined;
}

async function start(next) {
  const { id, url } = await call("start", { return_url: `${location.origin}/sign-in` });
  if (URL.parse(url)?.origin !== new URL(portal).origin) throw new Error("The portal named a sign-on page at another address.");
  sessionStorage.setItem(PENDING, JSON.stringify({ id, next: next === location.pathname ? next + location.search : next }));
  location.assign(url);
}

/** Registers a key for the person's team. Resolves with false if the person cancels. */
async function finish(signOn) {
  const { cluster_id: portalCluster, name, teams } = await call("identity", signOn);
  if (portalCluster !== cluster) throw new Error("The portal belongs to another network.");
  const chosen = teams.length > 1 ? await choose(name, teams) : teams[0];
  if (!chosen) return false;
  const { team, account } = chosen;
  const grant = async (keys) => {
    // Store the key first, so that it is not lost with the portal's response.
    await vault.keepForTeam(account, keys);
    const possession = await vault.sign(keys, join(utf8("MatrixAI/delegated-key/v1"), unhex(cluster), unhex(account)));
    await call("grant", { ...signOn, team, key: hex(keys.key), possession: hex(possession) });
    await vault.keep(keys);
  };
  const create = () => vault.pair(vault.random(32));
  // Renewing the earlier key keeps its encrypted jobs readable, and does not displace the member's other keys.
  await grant((await vault.ofTeam(account)) ?? (await create())).catch(async (error) => {
    if (error.code !== "key_in_use") throw error;
    await grant(await create());
  });
  await renew();
  return true;
}

async function choose(name, teams) {
  const select = element("select", {}, ...teams.map(({ team, role }) => element("option", { value: team }, `${team} (${role})`)));
  const content = [element("p", {}, `${name ? `${name}, you` : "You"} belong to several teams.`), element("p", {}, element("label", {}, "Team", select))];
  return (await ask("Choose a team", content, element("button", { className: "first" }, "Continue"))) ? teams[select.selectedIndex] : null;
}
