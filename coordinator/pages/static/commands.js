// Describes a batch of commands by decoding the exact bytes that will be signed. The wallet refuses
// to sign a command that it cannot describe.

import { fields, hex } from "./wire.js";

const UNIT = 1_000_000_000n;

/** Formats minor units as decimal MAI. */
export function mai(units) {
  return `${units / UNIT}.${String(units % UNIT).padStart(9, "0")}`.replace(/\.?0*$/, "");
}

/** Parses decimal MAI into minor units. */
export function units(text) {
  const [, whole, fraction = ""] = /^(\d+)(?:\.(\d{1,9}))?$/.exec(text.trim()) ?? [];
  if (!whole) throw new Error("Enter an amount of MAI, such as 12.5.");
  return BigInt(whole + fraction.padEnd(9, "0"));
}

const DEPOSIT = "If the network requires a deposit, it is locked now, and you lose it if the machine reports a wrong result.";
const time = (seconds) => (seconds % 3600n ? `${Math.ceil(Number(seconds) / 60)} min` : `${seconds / 3600n} h`);

/** Decodes a name. Control and formatting characters are replaced, because they could reorder the sentence around it. */
const label = (bytes) => new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes).replace(/[\p{Cc}\p{Cf}]/gu, "\ufffd");

/** The description and maximum cost of each command, by its field number in ledger.proto. `harmless` commands are signed without confirmation. */
const COMMANDS = {
  1: () => ({ words: "Open an account for this key.", harmless: true }),
  2: (of) => ({ words: `Get ${mai(of.money(1))} MAI of test money.`, harmless: true }),
  3: (of) => ({ words: `Send ${mai(of.money(2))} MAI to account ${of.id(1)}. A payment cannot be undone.`, cost: of.money(2) }),
  4: () => ({ words: "Add a machine to your account.", harmless: true }),
  5: (of) => ({ words: `Remove machine ${of.id(1)} permanently.` }),
  9: (of) => ({ words: `Offer machine ${of.id(1)} for ${mai(of.money(2))} MAI per hour, for rentals of up to ${time(of.number(4))}. ${DEPOSIT}` }),
  10: () => ({ words: "Withdraw an offer.", harmless: true }),
  12: (of) => ({ words: `Stop job ${of.id(1)}.` }),
  50: (of) => ({
    words: `Rent ${of.number(1) === 1n ? "a machine" : `${of.number(1)} machines`} for ${time(of.number(5))}, at up to ${mai(of.money(3))} MAI per hour${of.id(8) && `, under offer ${of.id(8).slice(0, 10)}`}.`,
    cost: of.money(4),
  }),
  52: () => ({ words: "Cancel an order.", harmless: true }),
  53: (of) => ({ words: `Set the price to ${mai(of.money(2))} MAI per hour for offer ${of.id(1).slice(0, 10)}.` }),
  54: (of) => ({ words: `End a rental now (agreement ${of.id(1).slice(0, 10)}).` }),
  61: (of) => ({ words: `Give account ${of.id(1)} the new key ${of.id(2)}. The previous key is revoked permanently.` }),
  62: (of) => ({ words: `Have all earnings of your machines paid to ${of.id(1) ? `account ${of.id(1)}` : "this account"}.` }),
  64: (of) => ({ words: `Extend a rental by ${time(of.number(2))} (agreement ${of.id(1).slice(0, 10)}).`, cost: of.money(3) }),
  92: (of) => ({ words: of.number(2) ? "Pause sharing a machine." : "Resume sharing a machine.", harmless: true }),
  211: (of) => ({
    words: `Revoke the member “${of.text(1)}”${of.number(2) ? "" : ", and all members that it has added"}. Their keys can never be used again. Their jobs and rentals continue until you stop them.`,
  }),
  220: (of) => ({ words: `Withdraw ${mai(of.money(1))} MAI to the address 0x${of.id(2)}. A withdrawal cannot be undone.`, cost: of.money(1) }),
};

/**
 * @param {Uint8Array} payload the bytes of a Batch
 * @returns {{sentences: string[], cost: bigint, harmless: boolean}}
 * @throws {Error} for an unknown command, and for an ambiguous encoding such as a repeated field.
 */
export function describe(payload) {
  const refusal = new Error("This page asked the wallet to sign a command that it does not recognise. Nothing was signed.");
  const only = (values) => {
    if (values.length > 1) throw refusal;
    return values[0];
  };
  const batch = fields(payload);
  const all = (batch.get(1) ?? []).map((command) => {
    const [number, bodies] = only([...fields(command)]) ?? [];
    if (!COMMANDS[number]) throw refusal;
    const body = fields(only(bodies));
    const value = (field) => only(body.get(field) ?? []);
    const money = (field) => {
      const digits = new TextDecoder().decode(value(field));
      if (!/^\d+$/.test(digits)) throw refusal;
      return BigInt(digits);
    };
    return COMMANDS[number]({ money, text: (field) => label(value(field)), id: (field) => hex(value(field) ?? []), number: (field) => value(field) ?? 0n });
  });
  if (all.length === 0) throw refusal;
  const project = label(only(batch.get(3) ?? []));
  if (project) all.push({ words: `Usage reports list this under the project “${project}”.`, harmless: true });
  return { sentences: all.map(({ words }) => words), cost: all.reduce((sum, { cost = 0n }) => sum + cost, 0n), harmless: all.every(({ harmless }) => harmless) };
}
