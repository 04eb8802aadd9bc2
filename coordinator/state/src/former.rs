//! Migration of rows from the format of the previous release. A cluster is converted once, when its
//! coordinators leave that release's rules. Older snapshots are first converted by the intermediate
//! rules modules (`docs/decisions/0008-rules-are-files.md`).
//!
//! No row has changed its stored format since that release. When one does, copy its old type into a
//! submodule exactly as it was stored, because the encoding follows the order of the fields, and
//! list its table in [`CHANGED`].

use crate::part::BadPage;

/// The names of the tables and other parts of the state in a snapshot of rules version 6, in order.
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
    "array_away", "array_suspended", "departed",
    "step_sync", "step_jobs", "step_votes", "step_checkpoints", "step_checks",
    "decoder_features",
    "abilities", "gang_networks", "interactive",
    "verifications", "unsampled", "answer_checks", "open_checks", "elected", "provers", "late_verifiers",
    "reruns", "rerun_provers", "comparisons", "withheld", "track_records", "contingent",
    "pools", "pool_names", "pool_members", "pool_machines", "pool_affiliations", "pool_sales",
    "listings", "listings_on_sale", "listing_counts", "purchases", "royalties", "billed_tokens",
    "trainable_listings", "token_meters",
    "verifier_queries", "dissents", "dedicated",
    "disputes", "job_disputes", "pending_disputes", "machine_disputes", "hearings", "voting_jobs",
    "dispute_outage", "reducers", "signed_records", "rechecks", "comparison_findings",
    "claimed_tokens", "deliveries", "objections",
    "tolerates", "promotions", "handover_tolerances", "observations", "kept_envelopes",
    "envelope_uses",
    "volumes", "volume_names", "mounts", "volume_users", "deletions", "bucket_urls", "storage_price",
    "storage_bills",
    "trusted_owners", "machine_keys", "account_keys", "volume_keys",
    "dirty_volumes", "trust_terms", "next_storage_price",
];

/// A function that converts a page of table rows from the previous release's format to the current
/// one.
type Convert = fn(&[u8]) -> Result<Vec<u8>, BadPage>;

/// The parts of the state whose row format has changed since the previous release, with their
/// converters.
const CHANGED: &[(&str, Convert)] = &[];

/// Returns the name of the part with this number in a previous-version snapshot, and the page
/// converted to the current format.
pub(crate) fn page(number: usize, page: &[u8]) -> Result<(&'static str, Vec<u8>), BadPage> {
    let name =
        PARTS.get(number).ok_or_else(|| BadPage::new("the page belongs to no known part"))?;
    let convert = CHANGED.iter().find(|(changed, _)| changed == name);
    Ok((name, convert.map_or_else(|| Ok(page.to_vec()), |(_, convert)| convert(page))?))
}
