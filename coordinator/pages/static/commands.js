// What a batch of commands does, read from the very bytes that are to be signed. The wallet signs nothing that it cannot put into words.

import { fields, hex } from "./wire.js";

const UNIT = 1_000_000_000n;

/** Minor units as decimal MAI. */
export function mai(units) {
  return `${units / UNIT}.${String(units % UNIT).padStart(9, "0")}`.replace(/\.?0*$/, "");
}

/** The minor units of decimal MAI. */
export function units(text) {
  const [, whole, fraction = ""] = /^(\d+)(?:\.(\d{1,9}))?$/.exec(text.trim()) ?? [];
  if (!whole) throw new Error("Write MAI as digits, such as 12.5.");
  return BigInt(whole + fraction.padEnd(9, "0"));
}

const DEPOSIT = "Where the network asks for a deposit, it is locked now, and lost if the machine reports a wrong result.";
const time = (seconds) => (seconds % 3600n ? `${Math.ceil(Number(seconds) / 60)} min` : `${seconds / 3600n} h`);

/** By a command's number in ledger.proto: its words, and the most that it can cost. Those that are `harmless` are signed without a question. */
const COMMANDS = {
  1: () => ({ words: "Open an account for this key.", harmless: true }),
  2: (of) => ({ words: `Draw ${mai(of.money(1))} MAI of test money.`, harmless: true }),
  3: (of) => ({ words: `Send ${mai(of.money(2))} MAI to account ${of.id(1)}, for good.`, cost: of.money(2) }),
  4: () => ({ words: "Add a machine to your account.", harmless: true }),
  5: (of) => ({ words: `Remove machine ${of.id(1)} for good.` }),
  9: (of) => ({ words: `Offer machine ${of.id(1)} for ${mai(of.money(2))} MAI an hour, for rents of up to ${time(of.number(4))}. ${DEPOSIT}` }),
  10: () => ({ words: "Withdraw an offer.", harmless: true }),
  12: (of) => ({ words: `Stop job ${of.id(1)}.` }),
  50: (of) => ({
    words: `Rent ${of.number(1) === 1n ? "a machine" : `${of.number(1)} machines`} for ${time(of.number(5))}, at ${mai(of.money(3))} MAI an hour at most${of.id(8) && `, under offer ${of.id(8).slice(0, 10)}`}.`,
    cost: of.money(4),
  }),
  52: () => ({ words: "Take an order back.", harmless: true }),
  53: (of) => ({ words: `Ask ${mai(of.money(2))} MAI an hour from now on, under offer ${of.id(1).slice(0, 10)}.` }),
  54: (of) => ({ words: `End a rent now: agreement ${of.id(1).slice(0, 10)}.` }),
  61: (of) => ({ words: `Give account ${of.id(1)} the key ${of.id(2)}. The key before it is dead for good.` }),
  62: (of) => ({ words: `Have all that your machines earn paid to ${of.id(1) ? `account ${of.id(1)}` : "this account"}.` }),
  92: (of) => ({ words: of.number(2) ? "Let a machine rest." : "Let a machine work again.", harmless: true }),
};

/**
 * @param {Uint8Array} payload the bytes of a Batch
 * @returns {{sentences: string[], cost: bigint, harmless: boolean}}
 * @throws {Error} for a command that is not in the table, and for bytes that could be read in two ways.
 */
export function describe(payload) {
  const refusal = new Error("This page asked to sign something that the wallet does not know. Nothing was signed.");
  const only = (values) => {
    if (values.length > 1) throw refusal;
    return values[0];
  };
  const all = (fields(payload).get(1) ?? []).map((command) => {
    const [number, bodies] = only([...fields(command)]) ?? [];
    if (!COMMANDS[number]) throw refusal;
    const body = fields(only(bodies));
    const value = (field) => only(body.get(field) ?? []);
    const money = (field) => {
      const digits = new TextDecoder().decode(value(field));
      if (!/^\d+$/.test(digits)) throw refusal;
      return BigInt(digits);
    };
    return COMMANDS[number]({ money, id: (field) => hex(value(field) ?? []), number: (field) => value(field) ?? 0n });
  });
  if (all.length === 0) throw refusal;
  return { sentences: all.map(({ words }) => words), cost: all.reduce((sum, { cost = 0n }) => sum + cost, 0n), harmless: all.every(({ harmless }) => harmless) };
}
