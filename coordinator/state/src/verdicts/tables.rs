//! The table of the replays that verify segments of training jobs.

use crate::{
    ids::{Hash, JobId},
    part::subsystem,
    rows::replays::ReplayRow,
    table::Table,
};

subsystem! {
    /// The replays of the training segments that were selected for verification.
    Verdicts {
        pub(super) replays: Table<(JobId, u64), ReplayRow, 64> = "replays",
        /// The fingerprint of the first replay that has contradicted a segment's claim.
        pub(super) dissents: Table<(JobId, u64), Hash, 64> = "dissents",
    }
}

impl Verdicts {
    pub(crate) const fn replays(&self) -> &Table<(JobId, u64), ReplayRow, 64> {
        &self.replays
    }
}
