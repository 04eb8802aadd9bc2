// Verifies a training job's receipt as far as is possible without its data; `matrixai proof verify`
// does the rest.
// The formulas are specified in docs/design/protocol.md, and the field numbers in
// proto/matrixai/v1/.

import { fields, hex, littleEndian, sha256, signedBytes, unhex, utf8 } from "./wire.js";

/** @typedef {{verdict: "holds" | "fails" | "unchecked", detail: string}} Outcome */
/** @typedef {{genesis: string, attestations: string[]}} Evidence A Genesis and Envelopes of AttestTraining, in hex. */
/** @typedef {ReturnType<typeof message>} Message */

const BYTES_MAX = 16 << 20;
const HOUR_MS = 3_600_000n;
/** The number of additional segments of a language model that are replayed when a proof condition fails. */
const FURTHER_CHECKS = 8;

const [holds, fails, unchecked] = ["holds", "fails", "unchecked"].map((verdict) => (detail = "") => ({ verdict, detail }));
const sum = (amounts) => amounts.reduce((all, amount) => all + amount, 0n);
const short = (id) => String(id).slice(0, 8);
const ascending = (a, b) => a - b;

/**
 * Verifies a receipt against the record that the coordinators sign. Without evidence, only its internal consistency is checked.
 * @param {string} text The JSON of `matrixai job result JOB --output json`.
 * @param {(job: string) => Promise<Evidence>} evidenceOf
 * @returns {Promise<{cluster: string | null, job: string, inHouse: boolean, findings: (Outcome & {what: string})[]}>}
 * @throws {Error} If the text is not the receipt of a finished training job.
 */
export async function audit(text, evidenceOf) {
  const receipt = parse(text);
  let proof, missing;
  try {
    proof = await verifyEvidence(await evidenceOf(receipt.job));
  } catch (error) {
    missing = unchecked(error.message);
  }
  const unproven = receipt.proof.verdict === "accepted" ? null : unchecked("The training job has no accepted proof.");
  const inHouse = isInHouse(receipt);
  const checks = [
    ["The cluster id is the hash of the cluster's genesis.", missing, identity],
    ["A majority of the cluster's original coordinators signed the same record.", missing, () => proof.signed],
    ["The receipt matches the signed record.", missing, agreement],
    ["All reserved funds were paid out, charged as fees or refunded.", null, money],
    ["Each machine's payment matches its price and billed time.", null, pay],
    ["The checkpoints form an unbroken hash chain that ends in this model.", missing ?? unproven, chain],
    ["Each machine's share matches the work that the chain credits to it.", missing ?? unproven, shares],
    ["The replayed segments are those that the cluster's random beacon selected.", missing ?? unproven, challenge],
    [`${inHouse ? "The organisation's own machines" : "Machines of other owners"} replayed those segments and got the same result.`, null, replays],
  ];
  const findings = [];
  for (const [what, obstacle, check] of checks) {
    try {
      findings.push({ what, ...(obstacle ?? (await check(receipt, proof, text))) });
    } catch {
      findings.push({ what, ...fails("Something that this check needs is missing or malformed.") });
    }
  }
  return { cluster: proof ? hex(proof.cluster) : null, job: receipt.job, inHouse, findings };
}

/** Whether a training ran on its organisation's own machines. Every other training reserves money for its machines. */
const isInHouse = ({ in_house: isMarked, state, escrow }) => isMarked === true || (state === "settled" && /^0(\.0*)?$/.test(escrow.held));

function parse(text) {
  const advice = "Paste the complete output of `matrixai job result JOB --output json`, or a receipt.json.";
  if (text.length > BYTES_MAX || utf8(text).length > BYTES_MAX) throw new Error("The text is too large: a receipt has at most 16 MB.");
  let receipt;
  try {
    receipt = JSON.parse(text.trim());
  } catch {
    throw new Error(`The text is not valid JSON. ${advice}`);
  }
  if (receipt?.array) throw new Error("This job ran programs. Only a training job has a receipt with a proof.");
  const named = typeof receipt?.job === "string" && /^[0-9a-f]{40}$/.test(receipt.job);
  if (!named || !receipt.escrow || !receipt.proof) throw new Error(`This is not the receipt of a training job. ${advice}`);
  if (receipt.closed === "") throw new Error("This receipt was made before the training job finished. Fetch it again once the job has finished.");
  return receipt;
}

/** Wraps a protobuf message for access by field number. Absent fields have their default value. */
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
 * Finds the record that most of the genesis coordinators signed. Members added later appear only in the log, so they do not count.
 * @param {Evidence} evidence
 */
async function verifyEvidence(evidence) {
  const genesis = unhex(evidence.genesis);
  const cluster = await sha256(utf8("MatrixAI/genesis/v1"), genesis);
  const founders = new Set(message(genesis).parts(4).map((node) => node.hex(2)));
  const envelopes = evidence.attestations.map((encoded) => message(unhex(encoded)));
  if (!envelopes.length) throw new Error("No coordinator returned its record of this training job.");
  const signers = new Map(envelopes.map((envelope) => [envelope.hex(6), new Set()]));
  let signed;
  for (const envelope of envelopes) {
    const valid = await isSigned(envelope, cluster);
    if (valid === null) signed ??= unchecked("This browser cannot check Ed25519 signatures.");
    else if (!valid) signed = fails(`The signature of coordinator ${short(envelope.hex(2))} is invalid.`);
    else if (founders.has(envelope.hex(2))) signers.get(envelope.hex(6)).add(envelope.hex(2));
  }
  const [record, keys] = [...signers].sort(([, a], [, b]) => b.size - a.size)[0];
  const [majority, count] = [2 * keys.size > founders.size, `${keys.size} of ${founders.size} signed it`];
  const others = signers.size > 1 ? "signed another record" : "did not respond or have been replaced";
  signed ??= majority ? holds(`${count}.`) : unchecked(`Only ${count}; the others ${others}.`);
  return { cluster, named: envelopes.map((envelope) => envelope.hex(1)), record: message(unhex(record)), majority, signed };
}

/** Verifies an attestation's signature, or returns null if the browser lacks Ed25519. The method, command id and expiry are fixed here, so that no other envelope can pass as an attestation. */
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
  // In the receipt that `matrixai up` writes, `cluster` is a list of addresses and not an id.
  const claimed = [receipt.cluster_id, receipt.cluster].filter((id) => typeof id === "string");
  const other = [...claimed, ...named].find((id) => id !== hex(cluster));
  if (other === undefined) return holds("Anyone can create a cluster, so compare its id with the id of the one that you trust.");
  return fails(`The ${claimed.includes(other) ? "receipt" : "record"} belongs to cluster ${short(other)}, not to ${short(hex(cluster))}.`);
}

/** Formats minor units as decimal MAI without trailing zeros. */
function mai(units) {
  const digits = String(units).padStart(10, "0");
  return `${digits.slice(0, -9)}.${digits.slice(-9)}`.replace(/\.?0*$/, "");
}

/** Parses decimal MAI into minor units, and throws on malformed input. */
function minor(amount) {
  const [, whole, fraction = ""] = amount.match(/^(\d{1,30})(?:\.(\d{1,9}))?$/);
  return BigInt(whole + fraction.padEnd(9, "0"));
}

/**
 * Builds the receipt that corresponds to a signed record, as coordinator/views/src/job.rs does.
 * @param {Message} job
 * @param {boolean} knowsOrderedLength False for the receipt of a client that predates the field.
 */
function receiptOf(job, knowsOrderedLength) {
  const [spec, order, escrow, counted, proof] = [9, 10, 14, 16, 17].map(job.part);
  const pick = (read, names) => Object.fromEntries(Object.entries(names).map(([name, field]) => [name, read(field)]));
  const amounts = (from, names) => pick((field) => mai(from.text(field)), names);
  const readings = job.parts(15).filter((round) => round.has(10)).map((round) => round.part(10));
  const losses = (field) => readings.filter((one) => field === 2 || one.has(field)).map((one) => one.number(field) / 1e6);
  const roundsWanted = Math.max(spec.number(14), knowsOrderedLength ? job.number(43) : 0);
  const steps = (rounds) => Math.min(rounds * spec.number(15), spec.has(22) ? spec.part(21).part(5).number(4) : 2 ** 32 - 1);
  return {
    ...pick(job.hex, { id: 1, job: 1, owner: 2, beacon: 18, model: 19 }),
    ...pick(job.text, { name: 3, state: 4, reason: 5, closed: 23, fault: 24, member: 45, project: 46 }),
    ...pick(job.number, { submitted_ms: 6, matched_ms: 7, closed_ms: 8, rounds_done: 11, rounds: 11, tasks_done: 12 }),
    ...pick(spec.number, { virtual_workers: 13, steps_per_round: 15, target_e6: 18 }),
    ...pick(losses, { losses: 2, held_back_losses: 3 }),
    dataset: spec.hex(1),
    sync: spec.has(22) ? "step" : "rounds",
    seeded: spec.part(22).number(1) === 1,
    rounds_wanted: roundsWanted,
    steps_wanted: steps(roundsWanted),
    steps_done: steps(spec.number(14)),
    ended_early: job.number(43) > 0,
    in_house: job.number(47) === 1,
    steps: job.has(28) ? pick(job.part(28).number, { verified_rounds: 1, aggregator: 2, rollbacks: 3, tokens: 4, checked_tokens: 5 }) : null,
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

/** Describes the first field in which a receipt contradicts the record. Fields that either side lacks are ignored. */
function difference(found, signed, path) {
  const isTree = (value) => typeof value === "object" && value !== null;
  if (isTree(found) && isTree(signed) && found.length === signed.length) {
    const names = Object.keys(signed).filter((name) => name in found);
    return names.map((name) => difference(found[name], signed[name], path ? `${path}.${name}` : name)).find(Boolean);
  }
  // Tools that rewrite JSON may change the last bits of a fraction.
  const near = typeof found === "number" && !Number.isInteger(signed) && Math.abs(found - signed) <= signed * 1e-14;
  const shown = (value) => (Array.isArray(value) ? `${value.length} entries` : JSON.stringify(value).slice(0, 80));
  return found === signed || near ? null : `At ${path} the receipt has ${shown(found)}, but the record has ${shown(signed)}.`;
}

function agreement(receipt, { record, majority }, text) {
  // Refuse duplicate fields: the parser keeps the last one, while a person would read the first.
  const count = (json) => json.replace(/\\./g, "").replace(/"[^"]*"/g, "").replace(/[^:]+/g, "").length;
  if (count(text) !== count(JSON.stringify(receipt))) return fails("The receipt contains a duplicate field.");
  // The web API's JSON of a job lists its rounds, and has null for an accuracy that was not
  // measured.
  const claims = { ...receipt, accuracy: receipt.accuracy ?? {} };
  if (Array.isArray(claims.rounds)) delete claims.rounds;
  const why = difference(claims, receiptOf(record, "ended_early" in receipt), "");
  if (why) return fails(why);
  if (!majority) return unchecked("The receipt matches a record, but no majority is known to have signed that record.");
  return holds("The order, payments, shares, model, results and proof match. Speeds and the six proof conditions are not compared.");
}

function money({ escrow, shares }) {
  const [held, paid, fees, refunded] = [escrow.held, escrow.paid, escrow.fees, escrow.refunded].map(minor);
  const parts = `${mai(paid)} paid, ${mai(fees)} in fees and ${mai(refunded)} refunded`;
  if (held !== paid + fees + refunded) return fails(`${parts} do not add up to the ${mai(held)} MAI that were reserved.`);
  const received = sum(shares.map((share) => minor(share.paid)));
  if (received !== paid) return fails(`The machines received ${mai(received)} MAI, but ${mai(paid)} were paid.`);
  return holds(`Of the ${mai(held)} MAI reserved: ${parts}.`);
}

function pay({ escrow, shares, proof }) {
  const earns = (share) => proof.verdict === "accepted" && share.standing !== "guilty";
  const rent = (share) => (earns(share) ? (minor(share.price_per_hour) * BigInt(share.billed_ms)) / HOUR_MS : 0n);
  // A machine that only verified has one row for each of its prices, and its whole payment is in
  // the first row.
  const lacking = new Map();
  for (const share of shares) lacking.set(share.machine, (lacking.get(share.machine) ?? 0n) + rent(share) - minor(share.paid));
  // Training and verifying are rounded down separately, which can cost one minor unit.
  const wrong = [...lacking].filter(([, amount]) => amount < 0n || amount > 1n);
  if (!wrong.length) return holds(proof.verdict === "accepted" ? "" : "Without an accepted proof nobody is paid.");
  const exhausted = minor(escrow.refunded) === 0n && wrong.every(([, amount]) => amount > 0n);
  if (exhausted) return unchecked("The reserved funds ran out, so the last machines received the remainder.");
  const [machine, amount] = wrong[0];
  return fails(`Machine ${short(machine)} got ${amount < 0n ? `${mai(-amount)} MAI more` : `${mai(amount)} MAI less`} than it earned.`);
}

/** Computes the RFC 6962 Merkle root of one or more leaf hashes. */
async function merkleRoot(leaves) {
  if (leaves.length === 1) return leaves[0];
  const left = 2 ** (31 - Math.clz32(leaves.length - 1));
  return sha256(Uint8Array.of(1), await merkleRoot(leaves.slice(0, left)), await merkleRoot(leaves.slice(left)));
}

async function chain(receipt, { record }) {
  const [spec, rounds, leaves] = [record.part(9), record.parts(15), []];
  if (rounds.length !== spec.number(14) + 1) return fails("The record does not have exactly one checkpoint per round.");
  for (const [index, round] of rounds.entries()) {
    let momentum = round.bytes(5);
    if (round.has(10)) {
      // A language model's leaf also commits to its losses. An absent optional value is encoded as
      // 2^64 - 1.
      const reading = round.part(10);
      const figures = [2, 3, 4].map((field) => (field === 2 || reading.has(field) ? reading.number(field) : 2n ** 64n - 1n));
      momentum = await sha256(utf8("MatrixAI/PoT/reading/v1"), momentum, reading.bytes(1), ...figures.map((one) => littleEndian(one, 8)));
    }
    const work = round.all(7).flatMap((delta, worker) => [delta, round.all(8)[worker]]);
    const optimiser = await sha256(utf8("MatrixAI/PoT/opt/v1"), momentum, ...work);
    const place = [index, index * spec.number(15)].map((one) => littleEndian(one, 8));
    leaves.push(await sha256(utf8("\0ckpt"), ...place, round.bytes(4), optimiser, leaves.at(-1) ?? new Uint8Array(32)));
    if (hex(leaves[index]) !== round.hex(9)) return fails(`Checkpoint ${index} does not have the hash that was committed.`);
  }
  if (hex(await merkleRoot(leaves)) !== receipt.proof.root) return fails("The Merkle root of the checkpoints differs from the root in the receipt.");
  if (rounds.at(-1).hex(4) !== receipt.model) return fails("The last checkpoint is not the model named in the receipt.");
  return holds(`${rounds.length} checkpoints have the Merkle root ${short(receipt.proof.root)}.`);
}

function shares(receipt, { record }) {
  // The key of each segment's machine, by the segment's number.
  const keys = record.parts(15).flatMap((round) => round.all(8).map((key) => hex(key)));
  const done = new Map();
  for (const key of keys) done.set(key, (done.get(key) ?? 0) + 1);
  for (const { machine, machine_key: key, tasks, share_e6: part } of receipt.shares) {
    const own = done.get(key) ?? 0;
    const right = tasks === own && part === Math.floor((own * 1e6) / keys.length);
    if (!right) return fails(`The share of machine ${short(machine)} does not match its ${own} of ${keys.length} segments.`);
    done.delete(key);
  }
  if (done.size) return fails("The chain credits work to a machine that has no share.");
  const keyOf = new Map(receipt.shares.map((share) => [share.machine, share.machine_key]));
  const stray = receipt.proof.replayed.find((replay) => keyOf.get(replay.prover) !== keys[replay.segment]);
  return stray ? fails(`The chain and the receipt credit segment ${stray.segment} to different machines.`) : holds();
}

/** Generates 64-bit random values with Philox4x32-10, matching proto/protocol/src/philox.rs. */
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

/** Samples up to `count` distinct numbers below `limit`, each with Lemire's multiply-and-reject method. */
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
  // Check this first, so that a forged record cannot cause unbounded sampling.
  if (found.length < Math.min(segments, spot + 2)) return fails("Fewer segments were replayed than the order requires.");
  const rho = await sha256(utf8("MatrixAI/PoT/challenge/v1"), cluster, ...[job, proof.root, proof.beacon].map((one) => unhex(one)));
  const between = distinct(draws(rho, 0n), segments - 2, spot).map((place) => place + 1);
  const drawn = [...new Set([0, ...between, segments - 1])].sort(ascending);
  if (spec.has(21) && found.length > drawn.length) {
    const places = distinct(draws(rho, 1n), segments - drawn.length, FURTHER_CHECKS);
    drawn.push(...places.map((place) => drawn.reduce((segment, taken) => segment + Number(taken <= segment), place)));
    drawn.sort(ascending);
  }
  const summary = `The beacon selected segments ${drawn.join(", ")} out of ${segments}`;
  return found.join() === drawn.join() ? holds(`${summary}.`) : fails(`${summary}, but the receipt names others.`);
}

function replays(receipt) {
  const { proof, shares } = receipt;
  if (proof.verdict === "rejected") return fails("The cluster itself rejected the proof.");
  if (proof.verdict !== "accepted") return unchecked("The training job ended before its proof was accepted or rejected.");
  if (!proof.replayed.length) return fails("No segment was replayed.");
  if (isInHouse(receipt)) return inHouseReplays(proof.replayed);
  const owners = new Map(shares.map((share) => [share.machine, share.account]));
  for (const { segment, prover, verifier, state } of proof.replayed) {
    if (!owners.has(prover) || !owners.has(verifier)) return fails(`Segment ${segment} names a machine without a share.`);
    if (owners.get(prover) === owners.get(verifier)) return fails(`Segment ${segment} was computed and verified by machines of the same owner.`);
    // "unopened" means that the results were equal, but the prover went offline before it revealed
    // its individual steps.
    if (state !== "equal" && state !== "unopened") return fails(`Replaying segment ${segment} did not give the same result.`);
  }
  return holds("This check relies on those machines' reports. `matrixai proof verify` replays the segments on your own machine.");
}

/** The machines of one organisation are not independent, so their agreement never passes this check. */
function inHouseReplays(replayed) {
  const done = replayed.filter(({ state }) => state !== "unchecked");
  for (const { segment, prover, verifier, state } of done) {
    if (prover === verifier) return fails(`Segment ${segment} was computed and checked by the same machine.`);
    if (state !== "equal" && state !== "unopened") return fails(`Replaying segment ${segment} did not give the same result.`);
  }
  const checked = done.length ? `They checked ${done.length} of ${replayed.length} sampled segments, but are not independent.` : "No second machine checked any segment.";
  return unchecked(`${checked} \`matrixai proof verify\` replays the segments on your own machine.`);
}
