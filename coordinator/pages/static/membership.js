// Shows a closed network that this browser belongs to it. The wallet signs a claim that expires,
// and keeps it in a cookie, which accompanies every page, download and stream.

import * as vault from "./vault.js";
import { hex } from "./wire.js";

const CLAIM_MS = 3_600_000;
const RENEWAL_MS = 600_000; // The age at which a claim is replaced.
const CHECK_MS = 60_000; // The interval at which an open page checks that age.

const { cluster, membership } = document.body.dataset;
const SIGNED_AT = `claimed ${cluster}`;

/** Signs a new claim, unless the network is open or the cookie has a recent claim of this browser's key. */
export async function renew({ force = false } = {}) {
  const keys = membership && (await vault.own());
  if (!keys) return;
  // An encoded claim contains its key.
  const isRecent = vault.readCookie("member").includes(hex(keys.key)) && Math.abs(Date.now() - localStorage.getItem(SIGNED_AT)) < RENEWAL_MS;
  if (isRecent && !force) return;
  const claim = await vault.seal(keys, "member", new Uint8Array(), (await vault.ledgerTime()) + CLAIM_MS);
  vault.cookie("member", hex(claim), "/", CLAIM_MS / 1000);
  localStorage.setItem(SIGNED_AT, Date.now());
}

/** Runs on page load. It keeps the claim fresh, and leaves the sign-in page if only a claim was lacking. */
export async function maintain() {
  if (!membership) return;
  // A failed renewal is repeated at the next check, and the page reports a lost connection itself.
  setInterval(() => renew().catch(() => {}), CHECK_MS);
  const isExcluded = membership !== "accepted" && location.pathname !== "/sign-in";
  await renew({ force: isExcluded });
  // Without the cookie, as in a browser that blocks it, reloading would never end.
  if (!isExcluded || !vault.readCookie("member")) return;
  if (membership === "missing" || (await fetch(location.href, { method: "HEAD" })).status !== 401) location.reload();
}
