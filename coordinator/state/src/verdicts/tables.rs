//! The table of replays.

use crate::{ids::JobId, part::subsystem, rows::replays::ReplayRow, table::Table};

subsystem! {
    /// The replays of training jobs' challenged segments.
    Verdicts {
        pub(super) replays: Table<(JobId, u64), ReplayRow, 64> = "replays",
    }
}

impl Verdicts {
    pub(crate) const fn replays(&self) -> &Table<(JobId, u64), ReplayRow, 64> {
        &self.replays
    }
}
