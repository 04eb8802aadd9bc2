//! Training jobs, from submission to settlement (protocol.md §2.2, §2.4, §5.2).
//!
//! ```text
//! waiting ─ machines matched → seeding ─ R after the match → training ─ last round → challenging
//!    ─ R after the commit → verifying ─ every challenged segment equal → settled
//! ```
//! From any state a job can become cancelled, expired, failed or rejected, in which case no machine
//! is paid and everything is refunded. The exception is a job that is cut short by its owner or by
//! the end of its rental, which is settled for its complete rounds (`jobs/early.rs`). A job returns from
//! verifying to training if a convicted member has spoiled its model (`jobs/rollback.rs`).
//!
//! Training alternates between two phases, as in DiLoCo. All members *reduce* a round's deltas to
//! the next model and report its hash, and then *compute* the next round's virtual workers, each
//! under a lease. Rounds, tasks and replays have their own tables, so that a report copies little
//! data.
//!
//! A step-synchronous job follows the rules in `steps.rs` instead, once it is seeded.

pub(crate) mod beats;
pub(crate) mod close;
pub(crate) mod deadlines;
mod early;
pub(crate) mod failures;
mod false_deltas;
pub(crate) mod in_house;
pub(crate) mod language;
pub(crate) mod member_status;
pub(crate) mod members;
pub(crate) mod reduce;
pub(crate) mod rollback;
pub(crate) mod rounds;
pub(crate) mod submit;
pub(crate) mod tables;
pub(crate) mod views;

pub use crate::rows::jobs::{
    Accuracy, ExternalVerifier, JobRow, JobState, Made, Member, MemberStatus, RoundRow, RoundShare,
    Stage, TaskRow, TrainLease, Vote,
};
pub use matrixai_protocol::jobs::NAME_BYTES_MAX;
pub(crate) use matrixai_protocol::jobs::is_valid_name;

/// The maximum length of a failure's description, in bytes.
pub const DETAIL_BYTES_MAX: usize = 256;
/// The time within which a training job's machines must report the model that results from
/// combining a round's weight updates, in ms.
pub const REDUCE_MS_MAX: u64 = 120_000;
/// The number of its own failures after which a member gets no more work.
pub const FAILURES_MAX: u32 = 3;
