//! Bugs that can be injected into production code paths, to prove that the simulator detects bugs
//! of that kind. This module defines the coordinator's own and selects those of the consensus and
//! state crates by name. They exist only with the `plants` feature, which no release build enables;
//! without it, `planted` is a constant `false`.

/// Whether this build supports the bugs that are injected on purpose to test the simulator.
pub const POSSIBLE: bool = cfg!(feature = "plants");

/// A bug that can be injected into the coordinator. The set is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plant {
    /// A leader answers reads without confirming that it is still the leader.
    ReadUnconfirmed,
    /// A bounded-staleness read is answered from the last confirmed view, however old it is.
    BoundIgnored,
    /// This injected bug renames a snapshot into place without syncing it to disk.
    SnapshotUnsynced,
    /// A snapshot fetched from a peer is renamed into place without being synced.
    InstallUnsynced,
    /// A failed sync of a fetched snapshot is retried, and the file is then trusted.
    SyncedAgain,
    /// An unreadable file is treated as a transient disk error rather than as corruption.
    UnreadableRefuses,
    /// The monotonic clock does not count the time for which the machine was suspended.
    SleepUncounted,
    /// This injected bug compacts the Raft log before its entries are archived.
    CutUnsealed,
    /// This injected bug makes ledger time follow only this coordinator's wall clock.
    OwnClockOnly,
    /// This injected bug lets a Raft leader keep its leadership although another cluster member
    /// does not know it.
    StrangerLeads,
}

impl Plant {
    /// All of the coordinator's injectable bugs.
    pub const ALL: [Self; 10] = [
        Self::ReadUnconfirmed,
        Self::BoundIgnored,
        Self::SnapshotUnsynced,
        Self::InstallUnsynced,
        Self::SyncedAgain,
        Self::UnreadableRefuses,
        Self::SleepUncounted,
        Self::CutUnsealed,
        Self::OwnClockOnly,
        Self::StrangerLeads,
    ];

    /// Returns the name of the injectable bug, as used by the simulator's `--plant` option.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ReadUnconfirmed => "read-unconfirmed",
            Self::BoundIgnored => "bound-ignored",
            Self::SnapshotUnsynced => "snapshot-unsynced",
            Self::InstallUnsynced => "install-unsynced",
            Self::SyncedAgain => "synced-again",
            Self::UnreadableRefuses => "unreadable-refuses",
            Self::SleepUncounted => "sleep-uncounted",
            Self::CutUnsealed => "cut-unsealed",
            Self::OwnClockOnly => "own-clock-only",
            Self::StrangerLeads => "stranger-leads",
        }
    }
}

static PLANTED: std::sync::OnceLock<Plant> = std::sync::OnceLock::new();

/// Returns the names of all bugs that can be injected in this build.
pub fn names() -> Vec<&'static str> {
    if !POSSIBLE {
        return Vec::new();
    }
    let consensus = matrixai_consensus::plants::InjectedRaftBug::ALL.map(|plant| plant.name());
    let state = matrixai_state::plants::InjectedBug::ALL.map(|plant| plant.name());
    consensus.into_iter().chain(state).chain(Plant::ALL.map(Plant::name)).collect()
}

/// Injects a bug for the rest of the process, and returns whether the name exists. Only the first
/// injected bug takes effect.
pub fn plant(name: &str) -> bool {
    use matrixai_consensus::plants as consensus;
    use matrixai_state::plants as state;
    if !POSSIBLE {
        return false;
    }
    if let Some(plant) =
        consensus::InjectedRaftBug::ALL.into_iter().find(|plant| plant.name() == name)
    {
        consensus::plant(plant);
    } else if let Some(plant) =
        state::InjectedBug::ALL.into_iter().find(|plant| plant.name() == name)
    {
        state::inject(plant);
    } else if let Some(plant) = Plant::ALL.into_iter().find(|plant| plant.name() == name) {
        PLANTED.get_or_init(|| plant);
    } else {
        return false;
    }
    true
}

/// Whether a bug is injected. Without the feature this is a constant `false`, so the compiler
/// removes the buggy code.
#[inline]
pub(crate) fn planted(plant: Plant) -> bool {
    cfg!(feature = "plants") && PLANTED.get() == Some(&plant)
}
