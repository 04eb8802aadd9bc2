//! Deliberately injected bugs, which prove that the simulator detects bugs of their kind. They
//! exist only with the feature `plants`, which no product build enables. Without it, `planted` is a
//! compile-time `false`.

/// A bug that can be deliberately injected into the Raft node, to test that the simulator detects
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedRaftBug {
    /// Votes and acknowledgements are sent before the data that they promise is durable.
    AckBeforeSync,
    /// Term and vote are written without a sync when no entry is written with them.
    VoteUnsynced,
    /// A leader treats entries on its own disk as committed, without waiting for a quorum.
    CommitAlone,
    /// The injected bug skips the delivery of the first log entry after an installed snapshot.
    SnapshotSkipsEntry,
    /// The injected bug makes a restart forget committed membership changes that no snapshot covers
    /// yet.
    RestartForgetsMembers,
}

impl InjectedRaftBug {
    /// All bugs that can be injected into the Raft node.
    pub const ALL: [Self; 5] = [
        Self::AckBeforeSync,
        Self::VoteUnsynced,
        Self::CommitAlone,
        Self::SnapshotSkipsEntry,
        Self::RestartForgetsMembers,
    ];

    /// Returns the injected bug's name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::AckBeforeSync => "ack-before-sync",
            Self::VoteUnsynced => "vote-unsynced",
            Self::CommitAlone => "commit-alone",
            Self::SnapshotSkipsEntry => "snapshot-skips-entry",
            Self::RestartForgetsMembers => "restart-forgets-members",
        }
    }
}

static INJECTED: std::sync::OnceLock<InjectedRaftBug> = std::sync::OnceLock::new();

/// Injects a bug for the rest of the process, if the feature is enabled. Only the first call has an
/// effect.
pub fn plant(plant: InjectedRaftBug) {
    INJECTED.get_or_init(|| plant);
}

/// Whether this bug is injected. Without the feature the result is a constant `false`, and the
/// compiler removes the faulty code.
#[inline]
pub(crate) fn is_injected(plant: InjectedRaftBug) -> bool {
    cfg!(feature = "plants") && INJECTED.get() == Some(&plant)
}
