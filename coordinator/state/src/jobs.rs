//! Jobs: trainings from submission to settlement (protocol.md §2.2, §2.4, §5.2).
//!
//! ```text
//! waiting ─ machines matched → seeding ─ R after the match → training ─ last round → challenging
//!    ─ R after the commit → verifying ─ every challenged segment equal → settled
//! ```
//! and from anywhere to cancelled, expired, failed or rejected, which pay nobody and refund everything; but a training that its
//! owner or the end of its rent cuts short is settled with the rounds that are complete (`jobs/early.rs`).
//!
//! A training alternates: its members all *reduce* a round's deltas to the next model and report its hash, then *compute*
//! the next round's virtual workers, each under a lease. Rounds, tasks and replays are rows of their own tables, so that
//! a report copies little.

pub(crate) mod beats;
pub(crate) mod close;
pub(crate) mod deadlines;
mod early;
pub(crate) mod failures;
mod false_deltas;
pub(crate) mod language;
pub(crate) mod members;
pub(crate) mod reduce;
pub(crate) mod rounds;
pub(crate) mod standing;
pub(crate) mod submit;
pub(crate) mod tables;
pub(crate) mod views;

pub use crate::rows::jobs::{
    Accuracy, JobRow, JobState, Made, Member, Outsider, RoundRow, RoundShare, Stage, Standing, TaskRow, TrainLease,
    Vote,
};

/// Bytes of a job's name.
pub const NAME_BYTES_MAX: usize = 64;
/// Bytes of a failure's detail.
pub const DETAIL_BYTES_MAX: usize = 256;
/// Members must have reported a reduction within this, ms.
pub const REDUCE_MS_MAX: u64 = 120_000;
/// Failures of its own after which a member gets no more work.
pub const FAILURES_MAX: u32 = 3;

/// Whether a job may be called so. People read names in terminals, which control characters steer.
pub(crate) fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control)
}
