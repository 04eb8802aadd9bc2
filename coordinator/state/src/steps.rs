//! Step-synchronous training jobs, from their seeding to their settlement (protocol.md §2.10).
//!
//! ```text
//! seeding ─ R after the match → training ─ last segment verified → verifying ─ delivered → settled
//!
//! each segment:  reported by every member → agreed → R after that → checked → verified
//! ```
//! These jobs are submitted, matched, paid and closed like any training job (`jobs.rs`), and use
//! the same rows. A round is a segment, and a task is one member's contribution to a segment.
//!
//! Gradients never reach the ledger. Each active member holds one lease for the whole job, and
//! reports every checkpoint. Segments are checked while the training continues. If a check fails,
//! everything after the last verified checkpoint is discarded and a new *epoch* starts there.
//!
//! A handler (`steps/commands.rs`) only records a report. `steps/progress.rs` then derives all its
//! consequences from the rows, so the order in which reports and timers arrive does not matter.

mod aggregator;
mod billing;
mod checkpoints;
mod checks;
pub(crate) mod commands;
mod deadlines;
mod election;
mod ending;
pub(crate) mod invariants;
pub(crate) mod members;
mod objections;
pub(crate) mod progress;
mod rechecks;
mod recruitment;
pub(crate) mod refereed;
pub(crate) mod rollback;
pub(crate) mod tables;
mod views;

pub use crate::rows::steps::{SegmentResult, SegmentWork, ShareCheck, StepFingerprints};
pub use aggregator::AGGREGATOR_GRACE_MS;
pub use rollback::UNDECIDED_ROLLBACKS_MAX;
pub use views::{StepJob, StepMember, StepSummary};
