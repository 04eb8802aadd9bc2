//! The table of the replays that verify segments of training jobs.

use crate::{
    ids::JobId,
    part::subsystem,
    rows::replays::{Dissent, ReplayRow},
    table::Table,
};

subsystem! {
    /// The replays of the training segments that were selected for verification.
    Verdicts {
        pub(super) replays: Table<(JobId, u64), ReplayRow, 64> = "replays" => by_job,
        /// The objection of each replay's dissenter.
        pub(super) dissents: Table<(JobId, u64), Dissent, 64> = "dissents" => by_job,
        /// The replays that a conviction has caused, and that are not in their job's sample.
        pub(super) suspects: Table<(JobId, u64), (), 64> = "suspect_segments" => by_job,
    }
}

impl Verdicts {
    pub(crate) const fn replays(&self) -> &Table<(JobId, u64), ReplayRow, 64> {
        &self.replays
    }
}
