//! What this machine takes, as the ledger is told in each session and whenever it changes.
//!
//! The ledger keeps what was said last, by the time that each declaration carries. That is ledger time, which only a session tells for
//! certain, and never before what a worker in this folder has said already, whatever the coordinators' clocks did since: so it is written
//! down first.

use crate::{agent::Report, clock::Clock, convert, hardware::free_bytes, identity::write_atomically, rest::Standing};
use matrixai_proto::v1::{DeclareCapacity, Features, command::Kind};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

/// How the key of the report begins that says that this machine leaves.
pub(crate) const FAREWELL: &str = "farewell/";
/// The file in the data folder that has the time of the last declaration, ms.
const FILE: &str = "declared";

#[derive(Debug)]
pub(crate) struct Declaration {
    /// All but what changes while the worker runs.
    settled: DeclareCapacity,
    clock: Arc<Clock>,
    file: PathBuf,
    said_ms: u64,
}

impl Declaration {
    pub(crate) fn new(settled: DeclareCapacity, clock: Arc<Clock>, data: &Path) -> Self {
        let file = data.join(FILE);
        let said_ms = fs::read_to_string(&file).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        Self { settled, clock, file, said_ms }
    }

    /// What it can do beside programs on its own system; none where the cluster would not understand that.
    pub(crate) fn set_features(&mut self, features: Option<Features>) {
        self.settled.features = features.map(Box::new);
    }

    /// That this machine works, or finishes what it has.
    pub(crate) fn of(&mut self, standing: Standing) -> Report {
        self.report("capacity/", DeclareCapacity { rests: standing != Standing::Works, ..self.settled.clone() })
    }

    /// That this machine leaves: its tasks go to others at once.
    pub(crate) fn farewell(&mut self) -> Report {
        self.report(FAREWELL, DeclareCapacity { leaves: true, ..self.settled.clone() })
    }

    fn report(&mut self, kind: &str, declared: DeclareCapacity) -> Report {
        self.said_ms = self.clock.ledger_ms().max(self.said_ms.saturating_add(1));
        if let Err(error) = write_atomically(&self.file, format!("{}\n", self.said_ms).as_bytes(), 0o644) {
            // It matters only if the ledger's time has stood still when the next worker starts.
            tracing::warn!(%error, "the time of what this machine declares is not written down");
        }
        let declared = DeclareCapacity { free_bytes: free_bytes(), said_ms: self.said_ms, ..declared };
        convert::report(&format!("{kind}{}", self.said_ms), 0, Kind::DeclareCapacity(declared))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_said_before_what_was_said_already() {
        let data = tempfile::tempdir().unwrap();
        let clock = Arc::new(Clock::start());
        let new = || Declaration::new(DeclareCapacity::default(), Arc::clone(&clock), data.path());
        let said = |report: Report| report.key.split_once('/').unwrap().1.parse::<u64>().unwrap();
        clock.observe(1_000_000);
        let mut first = new();
        let works = said(first.of(Standing::Works));
        assert!(works >= 1_000_000);
        let left = said(first.farewell());
        assert!(left > works);
        // Its next life hears of an earlier time, as it does of a coordinator that still reads what it missed.
        clock.observe(5_000);
        assert!(said(new().of(Standing::Works)) > left);
        clock.observe(2_000_000);
        assert!(said(new().of(Standing::Works)) >= 2_000_000);
    }
}
