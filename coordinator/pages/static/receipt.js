// Checks a training's receipt as far as that is possible without its data; `matrixai proof verify` does the rest.
// The formulas are those of docs/design/protocol.md §2.4 and §2.8, the field numbers those of proto/matrixai/v1/.

import { fields, hex, littleEndian, sha256, signedBytes, unhex, utf8 } from "./wire.js";

/** @typedef {{verdict: "holds" | "fails" | "unchecked", detail: string}} Outcome */
/** @typedef {{genesis: string, attestations: string[]}} Evidence A Genesis and Envelopes of AttestTraining, in hex. */
/** @typedef {ReturnType<typeof message>} Message */

const BYTES_MAX = 16 << 20;
const HOUR_MS = 3_600_000n;
/** Segments of a language model that are replayed in addition when a condition fails. */
const FURTHER_CHECKS = 8;

const [holds, fails, unchecked] = ["holds", "fails", "unchecked"].map((verdict) => (detail = "") => ({ verdict, detail }));
const sum = (amounts) => amounts.reduce((all, amount) => all + amount, 0n);
const short = (id) => String(id).slice(0, 8);
const ascending = (a, b) => a - b;

/**
 * Checks a receipt against the record that the coordinators sign. Without evidence, it is still checked against itself.
 * @param {string} text The JSON of `matrixai job result JOB --output json`.
 * @param {(job: string) => Promise<Evidence>} evidenceOf
 * @returns {Promise<{cluster: string | null, job: string, findings: (Outcome & {what: string})[]}>}
 * @throws {Error} If the text is no receipt of a training that has ended.
 */
export async function audit(text, evidenceOf) {
  const receipt = parse(text);
  let proof, missing;
  try {
    proof = await weigh(await evidenceOf(receipt.job));
  } catch (error) {
    missing = unchecked(error.message);
  }
  const unproven = receipt.proof.verdict === "accepted" ? null : unchecked("The training has no accepted proof.");
  const checks = [
    ["The cluster's id is the fingerprint of its founding document.", missing, identity],
    ["Most of the cluster's founding coordinators signed the same record.", missing, () => proof.signed],
    ["The receipt says what the signed record says.", missing, agreement],
    ["All money that was set aside was paid, taken as a fee or given back.", null, money],
    ["Each machine's pay follows from its price and its time.", null, pay],
    ["The checkpoints form an unbroken chain that ends in this model.", missing ?? unproven, chain],
    ["Each machine's share is the work that the chain credits to it.", missing ?? unproven, shares],
    ["The parts that were computed again are those that the cluster's lot drew.", missing ?? unproven, challenge],
    ["Machines of other owners computed those parts again and got the same result.", null, replays],
  ];
  const findings = [];
  for (const [what, obstacle, check] of checks) {
    try {
      findings.push({ what, ...(obstacle ?? (await check(receipt, proof, text))) });
    } catch {
      findings.push({ what, ...fails("Something that this check needs is missing or malformed.") });
    }
  }
  return { cluster: proof ? hex(proof.cluster) : null, job: receipt.job, findings };
}

function parse(text) {
  const advice = "Paste all that `matrixai job result JOB --output json` prints, or a receipt.json.";
  if (text.length > BYTES_MAX || utf8(text).length > BYTES_MAX) throw new Error("A receipt has at most 16 MB.");
  let receipt;
  try {
    receipt = JSON.parse(text.trim());
  } catch {
    throw new Error(`This is not complete JSON. ${advice}`);
  }
  if (receipt?.array) throw new Error("This job ran programs. Only a training has a receipt with a proof.");
  const named = typeof receipt?.job === "string" && /^[0-9a-f]{40}$/.test(receipt.job);
  if (!named || !receipt.escrow || !receipt.proof) throw new Error(`This is no receipt of a training. ${advice}`);
  if (receipt.closed === "") throw new Error("This training had not ended yet. Fetch its receipt again when it has.");
  return receipt;
}

/** A protobuf message, read by field number. What is absent has its default. */
function message(encoded) {
  const found = fields(encoded);
  const all = (field) => found.get(field) ?? [];
  const bytes = (field) => all(field).at(-1) ?? new Uint8Array();
  return {
    all,
    bytes,
    has: (field) => found.has(field),
    number: (field) => Number(all(field).at(-1) ?? 0),
    hex: (field) => hex(bytes(field)),
    text: (field) => new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes(field)),
    part: (field) => message(bytes(field)),
    parts: (field) => all(field).map(message),
  };
}

/**
 * Finds the record that most of the genesis's coordinators signed. Later members are known to the log alone, so they do not count.
 * @param {Evidence} evidence
 */
async function weigh(evidence) {
  const genesis = unhex(evidence.genesis);
  const cluster = await sha256(utf8("MatrixAI/genesis/v1"), genesis);
  const founders = new Set(message(genesis).parts(4).map((node) => node.hex(2)));
  const envelopes = evidence.attestations.map((encoded) => message(unhex(encoded)));
  if (!envelopes.length) throw new Error("No coordinator answered with its record of this training.");
  const signers = new Map(envelopes.map((envelope) => [envelope.hex(6), new Set()]));
  let signed;
  for (const envelope of envelopes) {
    const valid = await isSigned(envelope, cluster);
    if (valid === null) signed ??= unchecked("This browser cannot check Ed25519 signatures.");
    else if (!valid) signed = fails(`The signature of coordinator ${short(envelope.hex(2))} is wrong.`);
    else if (founders.has(envelope.hex(2))) signers.get(envelope.hex(6)).add(envelope.hex(2));
  }
  const [record, keys] = [...signers].sort(([, a], [, b]) => b.size - a.size)[0];
  const [majority, count] = [2 * keys.size > founders.size, `${keys.size} of ${founders.size} signed it`];
  const others = signers.size > 1 ? "signed another record" : "did not answer, or have been replaced";
  signed ??= majority ? holds(`${count}.`) : unchecked(`Only ${count}; the others ${others}.`);
  return { cluster, named: envelopes.map((envelope) => envelope.hex(1)), record: message(unhex(record)), majority, signed };
}

/** Null where the browser lacks Ed25519. Method, command id and expiry are ours, so that nothing else passes for an attestation. */
async function isSigned(envelope, cluster) {
  const [key, payload, commandId] = [envelope.bytes(2), envelope.bytes(6), new Uint8Array(16)];
  const bytes = signedBytes({ cluster, key, method: "attestation", commandId, expiresMs: 0, payload });
  try {
    const imported = await crypto.subtle.importKey("raw", key, "Ed25519", false, ["verify"]);
    return await crypto.subtle.verify("Ed25519", imported, envelope.bytes(7), bytes);
  } catch (error) {
    return error.name === "NotSupportedError" ? null : false;
  }
}

function identity(receipt, { cluster, named }) {
  // The `cluster` that `up` writes is a list of addresses.
  const claimed = [receipt.cluster_id, receipt.cluster].filter((id) => typeof id === "string");
  const other = [...claimed, ...named].find((id) => id !== hex(cluster));
  if (other === undefined) return holds("Anybody can found a cluster, so compare its id with the one that you trust.");
  return fails(`The ${claimed.includes(other) ? "receipt" : "record"} is of cluster ${short(other)}, not of ${short(hex(cluster))}.`);
}

/** Minor units, as decimal MAI without trailing zeros. */
function mai(units) {
  const digits = String(units).padStart(10, "0");
  return `${digits.slice(0, -9)}.${digits.slice(-9)}`.replace(/\.?0*$/, "");
}

/** Decimal MAI as minor units; throws on anything else. */
function minor(amount) {
  const [, whole, fraction = ""] = amount.match(/^(\d{1,30})(?:\.(\d{1,9}))?$/);
  return BigInt(whole + fraction.padEnd(9, "0"));
}

/**
 * The receipt that a record gives, as in coordinator/src/views/job.rs.
 * @param {Message} job
 */
function receiptOf(job) {
  const [spec, order, escrow, counted, proof] = [9, 10, 14, 16, 17].map(job.part);
  const pick = (read, names) => Object.fromEntries(Object.entries(names).map(([name, field]) => [name, read(field)]));
  const amounts = (from, names) => pick((field) => mai(from.text(field)), names);
  const readings = job.parts(15).filter((round) => round.has(10)).map((round) => round.part(10));
  const losses = (field) => readings.filter((one) => field === 2 || one.has(field)).map((one) => one.number(field) / 1e6);
  return {
    ...pick(job.hex, { id: 1, job: 1, owner: 2, beacon: 18, model: 19 }),
    ...pick(job.text, { name: 3, state: 4, reason: 5, closed: 23, fault: 24 }),
    ...pick(job.number, { submitted_ms: 6, matched_ms: 7, closed_ms: 8, rounds_done: 11, rounds: 11, tasks_done: 12 }),
    ...pick(spec.number, { virtual_workers: 13, rounds_wanted: 14, steps_per_round: 15, target_e6: 18 }),
    ...pick(losses, { losses: 2, held_back_losses: 3 }),
    dataset: spec.hex(1),
    base_model: spec.part(21).part(2).part(1).text(1) || null,
    method: spec.part(21).has(3) ? "lora" : "full",
    order: {
      ...pick(order.number, { machines: 1, duration_s: 4 }),
      ...amounts(order, { price_limit: 2, total_limit: 3 }),
      query: order.text(6),
    },
    escrow: amounts(escrow, { held: 1, paid: 2, fees: 3, refunded: 4 }),
    accuracy: {
      ...pick(counted.number, { first_correct: 1, last_correct: 2, total: 3, validation_rows: 3 }),
      ...pick((field) => counted.number(field) / counted.number(3) || 0, { first: 1, last: 2 }),
    },
    shares: job.parts(13).map((share) => ({
      ...pick(share.hex, { machine: 1, account: 2, machine_key: 16 }),
      ...pick(share.number, { speed_matched: 3, cpu_us: 6, tasks: 7, share_e6: 8, billed_ms: 10 }),
      ...pick((field) => share.number(field) / 1e6, { cpu_s: 6, share: 8 }),
      ...amounts(share, { price_per_hour: 9, paid: 11, paid_verification: 12 }),
      billed_s: share.number(10) / 1e3,
      standing: share.text(13),
    })),
    proof: {
      ...pick(proof.hex, { root: 1, beacon: 4 }),
      verdict: proof.text(2),
      replayed: proof.parts(3).map((replay) => ({
        ...pick(replay.number, { segment: 1, round: 2, virtual_worker: 3 }),
        ...pick(replay.hex, { prover: 4, verifier: 5, trace_root: 7 }),
        state: replay.text(6),
      })),
    },
  };
}

/** The first place at which a receipt contradicts the record, in words. Fields that either lacks contradict nothing. */
function difference(found, signed, path) {
  const isTree = (value) => typeof value === "object" && value !== null;
  if (isTree(found) && isTree(signed) && found.length === signed.length) {
    const names = Object.keys(signed).filter((name) => name in found);
    return names.map((name) => difference(found[name], signed[name], path ? `${path}.${name}` : name)).find(Boolean);
  }
  // Tools that rewrite JSON may miss a fraction's last bits.
  const near = typeof found === "number" && !Number.isInteger(signed) && Math.abs(found - signed) <= signed * 1e-14;
  const shown = (value) => (Array.isArray(value) ? `${value.length} entries` : JSON.stringify(value).slice(0, 80));
  return found === signed || near ? null : `At ${path} the receipt has ${shown(found)}, and the record ${shown(signed)}.`;
}

function agreement(receipt, { record, majority }, text) {
  // The parser keeps the last of two fields of one name, and a person reads the first.
  const count = (json) => json.replace(/\\./g, "").replace(/"[^"]*"/g, "").replace(/[^:]+/g, "").length;
  if (count(text) !== count(JSON.stringify(receipt))) return fails("The receipt has a field twice.");
  // The web's JSON of a job lists its rounds, and has null for an accuracy that nobody counted.
  const claims = { ...receipt, accuracy: receipt.accuracy ?? {} };
  if (Array.isArray(claims.rounds)) delete claims.rounds;
  const why = difference(claims, receiptOf(record), "");
  if (why) return fails(why);
  if (!majority) return unchecked("It agrees with a record that no majority is known to have signed.");
  return holds("Order, money, shares, model, results and proof agree. Speeds and the six conditions are not compared.");
}

function money({ escrow, shares }) {
  const [held, paid, fees, refunded] = [escrow.held, escrow.paid, escrow.fees, escrow.refunded].map(minor);
  const parts = `${mai(paid)} paid, ${mai(fees)} in fees and ${mai(refunded)} given back`;
  if (held !== paid + fees + refunded) return fails(`${parts} do not make the ${mai(held)} MAI that were set aside.`);
  const received = sum(shares.map((share) => minor(share.paid)));
  if (received !== paid) return fails(`The machines received ${mai(received)} MAI, but ${mai(paid)} were paid.`);
  return holds(`${mai(held)} MAI are ${parts}.`);
}

function pay({ escrow, shares, proof }) {
  const earns = (share) => proof.verdict === "accepted" && share.standing !== "guilty";
  const rent = (share) => (earns(share) ? (minor(share.price_per_hour) * BigInt(share.billed_ms)) / HOUR_MS : 0n);
  // A machine that only verified has a row for each price that it had, and all its pay in the first.
  const lacking = new Map();
  for (const share of shares) lacking.set(share.machine, (lacking.get(share.machine) ?? 0n) + rent(share) - minor(share.paid));
  // Training and verifying are rounded down separately, which can cost one minor unit.
  const wrong = [...lacking].filter(([, amount]) => amount < 0n || amount > 1n);
  if (!wrong.length) return holds(proof.verdict === "accepted" ? "" : "Without an accepted proof nobody is paid.");
  const exhausted = minor(escrow.refunded) === 0n && wrong.every(([, amount]) => amount > 0n);
  if (exhausted) return unchecked("The money that was set aside ran out, so the last machines got what was left.");
  const [machine, amount] = wrong[0];
  return fails(`Machine ${short(machine)} got ${amount < 0n ? `${mai(-amount)} MAI more` : `${mai(amount)} MAI less`} than it earned.`);
}

/** The root of RFC 6962 over one or more leaf hashes. */
async function merkleRoot(leaves) {
  if (leaves.length === 1) return leaves[0];
  const left = 2 ** (31 - Math.clz32(leaves.length - 1));
  return sha256(Uint8Array.of(1), await merkleRoot(leaves.slice(0, left)), await merkleRoot(leaves.slice(left)));
}

async function chain(receipt, { record }) {
  const [spec, rounds, leaves] = [record.part(9), record.parts(15), []];
  if (rounds.length !== spec.number(14) + 1) return fails("The record has not one checkpoint for each round.");
  for (const [index, round] of rounds.entries()) {
    let momentum = round.bytes(5);
    if (round.has(10)) {
      // A language model's leaf binds its losses, too. An absent optional figure counts as 2^64 - 1.
      const reading = round.part(10);
      const figures = [2, 3, 4].map((field) => (field === 2 || reading.has(field) ? reading.number(field) : 2n ** 64n - 1n));
      momentum = await sha256(utf8("MatrixAI/PoT/reading/v1"), momentum, reading.bytes(1), ...figures.map((one) => littleEndian(one, 8)));
    }
    const work = round.all(7).flatMap((delta, worker) => [delta, round.all(8)[worker]]);
    const optimiser = await sha256(utf8("MatrixAI/PoT/opt/v1"), momentum, ...work);
    const place = [index, index * spec.number(15)].map((one) => littleEndian(one, 8));
    leaves.push(await sha256(utf8("\0ckpt"), ...place, round.bytes(4), optimiser, leaves.at(-1) ?? new Uint8Array(32)));
    if (hex(leaves[index]) !== round.hex(9)) return fails(`Checkpoint ${index} does not have the fingerprint that was committed.`);
  }
  if (hex(await merkleRoot(leaves)) !== receipt.proof.root) return fails("The checkpoints lead to another root than the receipt's.");
  if (rounds.at(-1).hex(4) !== receipt.model) return fails("The last checkpoint is another model than the receipt's.");
  return holds(`${rounds.length} checkpoints lead to the root ${short(receipt.proof.root)}.`);
}

function shares(receipt, { record }) {
  // The key of each segment's machine, by the segment's number.
  const keys = record.parts(15).flatMap((round) => round.all(8).map((key) => hex(key)));
  const done = new Map();
  for (const key of keys) done.set(key, (done.get(key) ?? 0) + 1);
  for (const { machine, machine_key: key, tasks, share_e6: part } of receipt.shares) {
    const own = done.get(key) ?? 0;
    const right = tasks === own && part === Math.floor((own * 1e6) / keys.length);
    if (!right) return fails(`The share of machine ${short(machine)} is not its ${own} of ${keys.length} parts.`);
    done.delete(key);
  }
  if (done.size) return fails("The chain credits work to a machine that has no share.");
  const keyOf = new Map(receipt.shares.map((share) => [share.machine, share.machine_key]));
  const stray = receipt.proof.replayed.find((replay) => keyOf.get(replay.prover) !== keys[replay.segment]);
  return stray ? fails(`The chain credits part ${stray.segment} to another machine than the receipt.`) : holds();
}

/** Draws of 64 bits from Philox4x32-10, as `Draw` in proto/protocol/src/philox.rs makes them. */
function* draws(seed, stream) {
  const word = (value) => BigInt.asUintN(32, value);
  const key = new DataView(seed.buffer, seed.byteOffset).getBigUint64(0, true);
  for (let block = 0n; ; block++) {
    let c = [word(block), block >> 32n, stream, 0n];
    for (let round = 0n; round < 10n; round++) {
      const [k0, k1] = [word(key + round * 0x9e3779b9n), word((key >> 32n) + round * 0xbb67ae85n)];
      const [a, b] = [0xd2511f53n * c[0], 0xcd9e8d57n * c[2]];
      c = [(b >> 32n) ^ c[1] ^ k0, word(b), (a >> 32n) ^ c[3] ^ k1, word(a)];
    }
    yield* [(c[1] << 32n) | c[0], (c[3] << 32n) | c[2]];
  }
}

/** Up to `count` different numbers below `limit`, each by Lemire's multiplication with rejection. */
function distinct(source, limit, count) {
  const [drawn, n] = [new Set(), BigInt(limit)];
  while (drawn.size < Math.min(count, limit)) {
    const product = source.next().value * n;
    if (BigInt.asUintN(64, product) >= 2n ** 64n % n) drawn.add(Number(product >> 64n));
  }
  return [...drawn];
}

async function challenge({ job, proof }, { cluster, record }) {
  const spec = record.part(9);
  const [segments, spot] = [spec.number(13) * spec.number(14), spec.number(20)];
  const found = proof.replayed.map((replay) => replay.segment);
  // Asked first, so that a false record cannot make us draw for ever.
  if (found.length < Math.min(segments, spot + 2)) return fails("Fewer parts were computed again than the order asks for.");
  const rho = await sha256(utf8("MatrixAI/PoT/challenge/v1"), cluster, ...[job, proof.root, proof.beacon].map((one) => unhex(one)));
  const between = distinct(draws(rho, 0n), segments - 2, spot).map((place) => place + 1);
  const drawn = [...new Set([0, ...between, segments - 1])].sort(ascending);
  if (spec.has(21) && found.length > drawn.length) {
    const places = distinct(draws(rho, 1n), segments - drawn.length, FURTHER_CHECKS);
    drawn.push(...places.map((place) => drawn.reduce((segment, taken) => segment + Number(taken <= segment), place)));
    drawn.sort(ascending);
  }
  const said = `The lot drew ${drawn.join(", ")} of ${segments} parts`;
  return found.join() === drawn.join() ? holds(`${said}.`) : fails(`${said}, but the receipt names others.`);
}

function replays({ proof, shares }) {
  if (proof.verdict === "rejected") return fails("The cluster itself rejected the proof.");
  if (proof.verdict !== "accepted") return unchecked("The training ended before its proof was decided.");
  if (!proof.replayed.length) return fails("Nothing was computed again.");
  const owners = new Map(shares.map((share) => [share.machine, share.account]));
  for (const { segment, prover, verifier, state } of proof.replayed) {
    if (!owners.has(prover) || !owners.has(verifier)) return fails(`Part ${segment} names a machine without a share.`);
    if (owners.get(prover) === owners.get(verifier)) return fails(`Part ${segment} was checked by its own machine's owner.`);
    // "unopened": the results were equal, and the prover was lost before it showed its single steps.
    if (state !== "equal" && state !== "unopened") return fails(`Part ${segment} did not give the same result.`);
  }
  return holds("This is what those machines reported. `matrixai proof verify` computes the parts on your own machine.");
}
