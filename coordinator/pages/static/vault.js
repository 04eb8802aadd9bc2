// Key storage: password-encrypted key files, which `matrixai --key` also reads, and non-extractable
// keys in this browser.

import { publicKey } from "./ed25519.js";
import { envelope, hex, join, signedBytes, unhex, utf8 } from "./wire.js";

const FORM = "matrixai-key-1";
const ITERATIONS = 600_000; // OWASP's recommendation for PBKDF2-HMAC-SHA256.
const ITERATIONS_MAX = 10_000_000;
const PKCS8 = unhex("302e020100300506032b657004220420"); // The PKCS #8 prefix before an Ed25519 seed (RFC 8410).
const PROBE = utf8("MatrixAI/key-check/v1");

const { cluster } = document.body.dataset;

export const random = (length) => crypto.getRandomValues(new Uint8Array(length));

/** Derives a non-extractable signing key and its public key from a seed. */
export async function pair(seed) {
  try {
    const secret = await crypto.subtle.importKey("pkcs8", join(PKCS8, seed), "Ed25519", false, ["sign"]);
    const key = await publicKey(seed);
    // The browser's own implementation confirms the pair before any account depends on it.
    const verifier = await crypto.subtle.importKey("raw", key, "Ed25519", false, ["verify"]);
    if (await crypto.subtle.verify("Ed25519", verifier, await sign({ secret }, PROBE), PROBE)) return { secret, key };
  } catch {
    // Every failure has the same remedy.
  }
  throw new Error("This browser does not support Ed25519 keys on this page. Use Firefox 129, Chrome 137, Safari 17 or newer over HTTPS, or use `matrixai open`.");
}

export const sign = async ({ secret }, bytes) => new Uint8Array(await crypto.subtle.sign("Ed25519", secret, bytes));

/** Signs a payload, and returns the encoded envelope. */
export async function seal(keys, method, payload, expiresMs) {
  const parts = { cluster: unhex(cluster), key: keys.key, method, commandId: random(16), expiresMs, payload };
  return envelope(parts, await sign(keys, signedBytes(parts)));
}

/** Returns the ledger's time in ms. Envelopes expire by that clock, and not by the browser's. */
export const ledgerTime = async () => (await (await fetch("/api/status")).json()).now_ms;

async function cipher(password, salt, iterations) {
  const material = await crypto.subtle.importKey("raw", utf8(password.normalize("NFC")), "PBKDF2", false, ["deriveKey"]);
  return crypto.subtle.deriveKey({ name: "PBKDF2", hash: "SHA-256", salt, iterations }, material, { name: "AES-GCM", length: 256 }, false, ["encrypt", "decrypt"]);
}

/** Encrypts a seed with a password, and returns the content of a key file. */
export async function lock(seed, password) {
  const [salt, iv] = [random(16), random(12)];
  const locked = await crypto.subtle.encrypt({ name: "AES-GCM", iv }, await cipher(password, salt, ITERATIONS), seed);
  return `${FORM} ${ITERATIONS} ${hex(salt)} ${hex(iv)} ${hex(new Uint8Array(locked))}\n`;
}

/** Reads the seed from a key file, which may be encrypted or plain. */
export async function unlock(text, password) {
  const words = text.trim().split(/\s+/);
  if (words.length === 1 && /^[0-9a-f]{64}$/i.test(words[0])) return unhex(words[0]);
  const [form, iterations, salt, iv, locked] = words;
  if (form !== FORM || words.length !== 5 || !(iterations >= 1 && iterations <= ITERATIONS_MAX)) throw new Error("This is not a MatrixAI key file.");
  const opener = await cipher(password, unhex(salt), Number(iterations));
  const seed = await crypto.subtle.decrypt({ name: "AES-GCM", iv: unhex(iv) }, opener, unhex(locked)).catch(() => {
    throw new Error("The password is wrong for this key file.");
  });
  return new Uint8Array(seed);
}

/** Runs one operation on the key store, and resolves with its result once the transaction is durable. */
function stored(mode, use) {
  return new Promise((resolve, reject) => {
    const opening = indexedDB.open("matrixai");
    opening.onupgradeneeded = () => opening.result.createObjectStore("keys");
    opening.onerror = () => reject(opening.error);
    opening.onsuccess = () => {
      const transaction = opening.result.transaction("keys", mode);
      const request = use(transaction.objectStore("keys"));
      transaction.oncomplete = () => resolve(request.result);
      transaction.onabort = () => reject(transaction.error);
      opening.result.close();
    };
  });
}

/** Sets one of the site's cookies, whose names include the port. A lifetime of 0 seconds removes the cookie. */
export function cookie(name, value, path, seconds) {
  const secure = location.protocol === "https:" ? "; Secure" : "";
  document.cookie = `${name}${location.port}=${value}; Path=${path}; Max-Age=${seconds}; SameSite=${path === "/" ? "Lax" : "Strict"}${secure}`;
}

/** Returns the value of one of the site's cookies, or an empty string. */
export function readCookie(name) {
  const start = `${name}${location.port}=`;
  return document.cookie.split("; ").find((one) => one.startsWith(start))?.slice(start.length) ?? "";
}

/** Tells the server which account's pages to show. The public key grants no rights. */
export const introduce = (key) => cookie("key", key, "/", 400 * 86_400);

/** Returns the key that this browser holds for the cluster, if any. */
export const own = () => stored("readonly", (keys) => keys.get(cluster));

/** Returns the key of the last single sign-on to a team's account, if any. */
export const ofTeam = (account) => stored("readonly", (keys) => keys.get(`${cluster} ${account}`));
export const keepForTeam = (account, keys) => stored("readwrite", (store) => store.put(keys, `${cluster} ${account}`));

export async function keep(keys) {
  await stored("readwrite", (store) => store.put(keys, cluster));
  localStorage.setItem(`key ${cluster}`, hex(keys.key));
  introduce(hex(keys.key));
  navigator.storage?.persist?.();
}

/** Deletes all of the browser's keys for the cluster, including those of other teams. */
export async function forget() {
  await stored("readwrite", (store) => store.delete(IDBKeyRange.bound(cluster, `${cluster}~`)));
  localStorage.removeItem(`key ${cluster}`);
  cookie("key", "", "/", 0);
  cookie("member", "", "/", 0);
}
