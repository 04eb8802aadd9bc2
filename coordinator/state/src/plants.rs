//! Bugs that are injected on purpose into real code paths, to show that the simulator finds such
//! bugs. They exist only with the cargo feature `plants`, which no product build enables. Without
//! it, `planted` is the constant `false`.

/// The closed list of bugs that can be injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedBug {
    /// This injected bug makes ledger time follow each log entry's timestamp, even backwards.
    TimeRunsBack,
    /// This injected bug accepts a machine's commitment to a benchmark result without checking the
    /// lease's fencing token.
    AttemptUnchecked,
    /// This injected bug prevents a machine's lease on a benchmark work unit from ever timing out.
    LateReportTaken,
    /// A training task is paid when it is reported, before any replay.
    PaidOnReport,
    /// This injected bug credits a job's fee to the treasury without debiting anyone.
    FeeFromNowhere,
    /// A transfer debits the sender before it checks that the receiver exists.
    RefusalKeepsMoney,
    /// This injected bug drops the records that detect duplicate envelopes when a snapshot is
    /// loaded.
    SnapshotForgetsEnvelopes,
    /// A machine loses its tasks as soon as it is unreachable, whatever their jobs allow.
    OutageEndsTasks,
    /// One voter's report of the chain is enough to apply an event of the reserve contract.
    QuorumOfOne,
    /// A late report of a sweep that is already applied credits it again.
    EventCreditedTwice,
    /// A restored ledger does not wait for the signatures of the lost time to expire.
    RestoreDoesNotWait,
    /// The reserve contract's signers stay as they are when the coordinators change.
    SignersIgnoreMembership,
}

impl InjectedBug {
    /// All bugs that can be injected.
    pub const ALL: [Self; 12] = [
        Self::TimeRunsBack,
        Self::AttemptUnchecked,
        Self::LateReportTaken,
        Self::PaidOnReport,
        Self::FeeFromNowhere,
        Self::RefusalKeepsMoney,
        Self::SnapshotForgetsEnvelopes,
        Self::OutageEndsTasks,
        Self::QuorumOfOne,
        Self::EventCreditedTwice,
        Self::RestoreDoesNotWait,
        Self::SignersIgnoreMembership,
    ];

    /// Returns the bug's name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::TimeRunsBack => "time-runs-back",
            Self::AttemptUnchecked => "attempt-unchecked",
            Self::LateReportTaken => "late-report-taken",
            Self::PaidOnReport => "paid-on-report",
            Self::FeeFromNowhere => "fee-from-nowhere",
            Self::RefusalKeepsMoney => "refusal-keeps-money",
            Self::SnapshotForgetsEnvelopes => "snapshot-forgets-envelopes",
            Self::OutageEndsTasks => "outage-ends-tasks",
            Self::QuorumOfOne => "quorum-of-one",
            Self::EventCreditedTwice => "event-credited-twice",
            Self::RestoreDoesNotWait => "restore-does-not-wait",
            Self::SignersIgnoreMembership => "signers-ignore-membership",
        }
    }
}

static INJECTED: std::sync::OnceLock<InjectedBug> = std::sync::OnceLock::new();

/// Injects a bug for the rest of the process, in a build with the feature. Only the first call has
/// an effect.
pub fn inject(bug: InjectedBug) {
    INJECTED.get_or_init(|| bug);
}

/// Returns whether a bug is injected. Without the feature this is always false, and the compiler
/// removes the code that depends on it.
#[inline]
pub(crate) fn is_injected(bug: InjectedBug) -> bool {
    cfg!(feature = "plants") && INJECTED.get() == Some(&bug)
}
