// The cluster's wire format: the subset of Protocol Buffers that the wallet needs, and the bytes
// that an envelope's signature covers.

export const hex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
export const utf8 = (text) => new TextEncoder().encode(text);
export const sha256 = async (...parts) => new Uint8Array(await crypto.subtle.digest("SHA-256", join(...parts)));

/** @throws {Error} for text that is not pairs of hexadecimal digits. */
export function unhex(text) {
  if (typeof text !== "string" || text.length % 2 || /[^0-9a-f]/i.test(text)) throw new Error("The value is not a valid hexadecimal string.");
  return Uint8Array.from({ length: text.length / 2 }, (_, at) => parseInt(text.slice(2 * at, 2 * at + 2), 16));
}

export function join(...parts) {
  const whole = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  parts.reduce((at, part) => (whole.set(part, at), at + part.length), 0);
  return whole;
}

export function littleEndian(number, size) {
  return Uint8Array.from({ length: size }, (_, at) => Number((BigInt(number) >> BigInt(8 * at)) & 255n));
}

function varint(number) {
  const bytes = [];
  let rest = BigInt(number);
  for (; rest > 127n; rest >>= 7n) bytes.push(Number(rest & 127n) | 128);
  return Uint8Array.of(...bytes, Number(rest));
}

/** Canonically encodes a message whose fields, numbered from 1, are these byte strings and numbers. */
export function message(...values) {
  const field = (value, at) => {
    if (value instanceof Uint8Array) return value.length ? join(varint(((at + 1) << 3) | 2), varint(value.length), value) : value;
    return value ? join(varint((at + 1) << 3), varint(value)) : new Uint8Array();
  };
  return join(...values.map(field));
}

/**
 * Decodes a message into its values by field number. Varints become BigInt, and all other values stay bytes.
 * @returns {Map<number, (bigint | Uint8Array)[]>}
 * @throws {Error} for a malformed message.
 */
export function fields(bytes) {
  const found = new Map();
  let at = 0;
  const take = (length) => {
    if (!(at + length <= bytes.length)) throw new Error("A message is malformed.");
    return bytes.subarray(at, (at += length));
  };
  const number = () => {
    for (let [value, shift] = [0n, 0n]; shift < 70n; shift += 7n) {
      const [byte] = take(1);
      value |= BigInt(byte & 127) << shift;
      if (byte < 128) return value;
    }
    return take(Infinity);
  };
  while (at < bytes.length) {
    const key = number();
    const [field, kind] = [Number(key >> 3n), Number(key & 7n)];
    const value = kind === 0 ? number() : take(kind === 2 ? Number(number()) : { 1: 8, 5: 4 }[kind]);
    if (!found.has(field)) found.set(field, []);
    found.get(field).push(value);
  }
  return found;
}

/** Returns the bytes that an envelope's signature covers (`Envelope` in ledger.proto). */
export function signedBytes({ cluster, key, method, commandId, expiresMs, payload }) {
  const name = utf8(method);
  return join(utf8("MatrixAI/envelope/v1\0"), cluster, key, littleEndian(name.length, 4), name, commandId, littleEndian(expiresMs, 8), payload);
}

/** Encodes a signed envelope. */
export function envelope({ cluster, key, method, commandId, expiresMs, payload }, signature) {
  return message(cluster, key, utf8(method), commandId, expiresMs, payload, signature);
}
