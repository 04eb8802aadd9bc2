// Derives an Ed25519 public key from its seed (RFC 8032, section 5.1.5). Web Crypto has no
// operation for that, and the usual detour, a JWK export of the private key, fails in Firefox 140
// ESR. BigInt arithmetic does not run in constant time, so this runs only when a key is made or
// opened; all signing is done by Web Crypto.

const P = 2n ** 255n - 19n;
const mod = (value) => ((value % P) + P) % P;

/** The inverse modulo P, by Fermat's little theorem. */
function invert(value) {
  let result = 1n;
  for (let [base, exponent] = [mod(value), P - 2n]; exponent > 0n; [base, exponent] = [mod(base * base), exponent >> 1n]) {
    if (exponent & 1n) result = mod(result * base);
  }
  return result;
}

const D = mod(-121665n * invert(121666n));
const BASE_X = 15112221349535400772501151409588531511454012693041857206046113283949847762202n;
const BASE_Y = mod(4n * invert(5n));

/** The sum of two points in extended coordinates (section 5.1.4). The formula is complete, so it also doubles. */
function add([x1, y1, z1, t1], [x2, y2, z2, t2]) {
  const [a, b, c, d] = [(y1 - x1) * (y2 - x2), (y1 + x1) * (y2 + x2), 2n * D * t1 * t2, 2n * z1 * z2].map(mod);
  const [e, f, g, h] = [b - a, d - c, d + c, b + a];
  return [e * f, g * h, f * g, e * h].map(mod);
}

/** The 32 bytes of the public key of a 32-byte seed. */
export async function publicKey(seed) {
  const scalar = new Uint8Array(await crypto.subtle.digest("SHA-512", seed)).slice(0, 32);
  scalar[0] &= 0b1111_1000;
  scalar[31] = (scalar[31] & 0b0111_1111) | 0b0100_0000;
  // A Montgomery ladder does one addition and one doubling for every bit, whatever its value.
  const ladder = [[0n, 1n, 1n, 0n], [BASE_X, BASE_Y, 1n, mod(BASE_X * BASE_Y)]];
  for (let place = 254; place >= 0; place--) {
    const bit = (scalar[place >> 3] >> (place & 7)) & 1;
    ladder[1 - bit] = add(ladder[0], ladder[1]);
    ladder[bit] = add(ladder[bit], ladder[bit]);
  }
  const [x, y, z] = ladder[0];
  const scale = invert(z);
  const encoded = mod(y * scale) | ((mod(x * scale) & 1n) << 255n);
  return Uint8Array.from({ length: 32 }, (_, place) => Number((encoded >> BigInt(8 * place)) & 255n));
}
