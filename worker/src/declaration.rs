//! Declares this machine's capacity to the ledger in each session and whenever it changes.
//!
//! The ledger keeps the declaration with the latest timestamp. Timestamps use ledger time, which is
//! reliably known only during a session. They must increase even across restarts and coordinator
//! clock changes, so each is saved to disk before it is sent.

use crate::{
    agent::Report, availability::WorkerStatus, clock::Clock, convert, devices::Devices,
    identity::write_atomically,
};
use matrixai_proto::v1::{DeclareCapacity, Features, command::Kind};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The key prefix of the report that announces that this machine is going offline.
pub(crate) const OFFLINE_KEY_PREFIX: &str = "farewell/";
/// The file in the data directory that holds the timestamp of the last declaration in ms.
const FILE: &str = "declared";

#[derive(Debug)]
pub(crate) struct Declaration {
    /// The part of the declaration that does not change while the worker runs.
    base: DeclareCapacity,
    clock: Arc<Clock>,
    devices: Arc<Devices>,
    file: PathBuf,
    declared_ms: u64,
}

impl Declaration {
    pub(crate) fn new(
        base: DeclareCapacity,
        clock: Arc<Clock>,
        devices: Arc<Devices>,
        data: &Path,
    ) -> Self {
        let file = data.join(FILE);
        let said_ms =
            fs::read_to_string(&file).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        Self { base, clock, devices, file, declared_ms: said_ms }
    }

    /// Sets the features that the machine supports besides native programs, or `None` if the
    /// cluster would not understand them.
    pub(crate) fn set_features(&mut self, features: Option<Features>) {
        self.base.features = features.map(Box::new);
    }

    /// Returns a declaration that this machine is accepting work or draining, according to
    /// `status`.
    pub(crate) fn for_status(&mut self, status: WorkerStatus) -> Report {
        self.report(
            "capacity/",
            DeclareCapacity { rests: status != WorkerStatus::Working, ..self.base.clone() },
        )
    }

    /// Returns a declaration that this machine is going offline, so that its tasks are reassigned
    /// immediately.
    pub(crate) fn going_offline(&mut self) -> Report {
        self.report(OFFLINE_KEY_PREFIX, DeclareCapacity { leaves: true, ..self.base.clone() })
    }

    fn report(&mut self, kind: &str, declared: DeclareCapacity) -> Report {
        self.declared_ms = self.clock.ledger_ms().max(self.declared_ms.saturating_add(1));
        if let Err(error) =
            write_atomically(&self.file, format!("{}\n", self.declared_ms).as_bytes(), 0o644)
        {
            // The failure matters only if ledger time has not advanced when the worker next starts.
            tracing::warn!(%error, "failed to save the timestamp of the capacity declaration");
        }
        let declared = DeclareCapacity {
            free_bytes: self.devices.free_bytes(),
            said_ms: self.declared_ms,
            ..declared
        };
        convert::report(&format!("{kind}{}", self.declared_ms), 0, Kind::DeclareCapacity(declared))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn declaration_timestamps_increase_across_restarts() {
        let data = tempfile::tempdir().unwrap();
        let clock = Arc::new(Clock::start());
        let new = || {
            Declaration::new(
                DeclareCapacity::default(),
                Arc::clone(&clock),
                Arc::default(),
                data.path(),
            )
        };
        let timestamp =
            |report: Report| report.key.split_once('/').unwrap().1.parse::<u64>().unwrap();
        clock.observe(1_000_000);
        let mut first = new();
        let works = timestamp(first.for_status(WorkerStatus::Working));
        assert!(works >= 1_000_000);
        let left = timestamp(first.going_offline());
        assert!(left > works);
        // After a restart the worker sees an earlier ledger time, as it would from a coordinator
        // that is still catching up.
        clock.observe(5_000);
        assert!(timestamp(new().for_status(WorkerStatus::Working)) > left);
        clock.observe(2_000_000);
        assert!(timestamp(new().for_status(WorkerStatus::Working)) >= 2_000_000);
    }
}
