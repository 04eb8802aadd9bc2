//! Rows as the last released version stored them, and what each becomes today: a cluster is converted once, when its coordinators
//! leave that version's rules. Older ones are first converted by the state machines between (`docs/decisions/0008-rules-are-files.md`).
//!
//! No row has changed its stored form since that release. When one does, its old type is copied into a submodule exactly as it was
//! stored, because the encoding follows the order of the fields, and its table is listed in [`CHANGED`].

use crate::part::BadPage;

/// The parts of a snapshot of rules 4, in their order.
#[rustfmt::skip]
const PARTS: &[&str] = &[
    "head", "beacon", "policy", "rewards", "accounts", "keys", "holds", "faucet", "nodes", "staff",
    "proposals", "limits", "machines", "online", "by_memory", "offers", "book", "machine_offers", "rented",
    "orders", "backlog", "agreements", "trades", "conduct", "earning", "windows", "rates", "rate_expiry",
    "timers", "epochs", "campaigns", "units", "power", "power_days", "drawing", "unit_order", "short_units",
    "newcomers", "purses", "queues", "again", "inquiries", "checkable", "jobs", "job_order", "awaiting_beat",
    "rounds", "tasks", "replays", "held_transfers", "holds_of", "hold_expiry", "key_changes", "payouts",
    "external", "arrays", "programs", "array_turns", "array_tails", "array_after", "array_waiting",
    "array_leases", "array_ends", "array_members", "array_reports", "array_crashes", "array_parts",
    "array_gaps", "array_trials", "capacities", "array_rents", "crews", "idle", "roomy", "loans", "borrowed",
    "schedules", "checkpoint_folders", "checkpoints", "stakes", "drilled", "reward_epochs",
    "readings", "marks", "custodies", "readers", "features", "by_second",
    "chain", "blocks", "weights", "receipts", "handovers", "own", "own_draws",
];

/// Makes a page of a former version's part one of today's.
type Convert = fn(&[u8]) -> Result<Vec<u8>, BadPage>;

/// Parts whose rows have changed.
const CHANGED: &[(&str, Convert)] = &[];

/// The part of this number in a former snapshot, and its page as it is stored today.
pub(crate) fn page(number: usize, page: &[u8]) -> Result<(&'static str, Vec<u8>), BadPage> {
    let name = PARTS.get(number).ok_or_else(|| BadPage::new("it belongs to no part"))?;
    let convert = CHANGED.iter().find(|(changed, _)| changed == name);
    Ok((name, convert.map_or_else(|| Ok(page.to_vec()), |(_, convert)| convert(page))?))
}
