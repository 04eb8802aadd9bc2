//! JSON views of the cluster's messages, shared by the web server's `/api`, the client library's
//! receipts and the command line's `--output json`.
//!
//! Ids and hashes are hexadecimal, money is decimal MAI in a string, and times are milliseconds
//! since the Unix epoch. Values that could exceed 2^53 are strings where possible, because
//! JavaScript would round them.
//!
//! Programs depend on these fields, so an existing field keeps its name, type and meaning. Some
//! values have two names (`id` and `offer`, `duration_min_s` and `min_s`) because the web API and
//! the command line each published one. Where the two use one name differently, the view has the
//! web API's meaning and the command line overrides it.

mod account;
mod catalog;
mod common;
mod disputes;
mod inference;
mod job;
mod job_filter;
mod job_state;
mod machine;
mod market;
mod objective;
mod pool;
mod progress;
mod receipt;
mod rental_end;
mod reserve;
mod usage;
mod verified;
mod workspace;

pub use account::{account, member, member_expiry_ms};
pub use catalog::{CatalogListing, royalty_cost, royalty_text};
pub use common::{age, list, mai, sorted, steps_before, ut};
pub use disputes::{
    DisputeEscrowView, DisputeFindingView, DisputePartyView, DisputeRoundView, DisputeView,
    is_routine_storage_check,
};
pub use inference::ModelJob;
pub use job::{
    accuracy, array, diverged_at_step, early_end_text, fraction, job, loss, rollback_text, round,
    rounds_wanted, seconds, undisclosed_disputes_text, unsaved_volumes_text,
};
pub use job_filter::matches_filters;
pub use job_state::displayed_state;
pub use machine::{machine, operating_system};
pub use market::{agreement, offer, prices, trade};
pub use objective::{ObjectiveFigures, ObjectiveKind, ObjectiveProgress, sample_line};
pub use pool::{fee_percent, pool, pool_member, pool_workloads};
pub use progress::{MemberProgress, ProgressSummary, training_progress};
pub use receipt::signed_receipt_fields;
pub use rental_end::{next_rental_end, shutdown_margin_s};
pub use reserve::{
    backing, chain_name, evm_address, halt_text, pay_in, reserve, tokens_as_mai, withdrawal,
    withdrawal_status_text, withdrawals,
};
pub use usage::UsageReport;
pub use verified::VerifiedJob;
pub use workspace::{Workspace, WorkspaceEnd, commands::WorkspaceSettings, unsaved_ms};

/// The message of NOT_FOUND for a key that the ledger has seen before, such as a replaced one.
pub const USED_KEY: &str =
    "no account has this key, which has been used before and cannot open one";

#[cfg(test)]
mod tests;
