//! The simulator's invariant checkers, one per file. Each checker observes from outside what nodes
//! apply, claim and answer. None trusts the code under test, except that [`money`] also runs the
//! state machine's own invariant checks.

pub mod archive;
pub mod disputes;
pub mod durable;
pub mod election;
pub mod keys;
pub mod lease;
pub mod linear;
pub mod log;
pub mod money;
pub mod outages;
pub mod pay;
pub mod pools;
pub mod reads;
pub mod records;
pub mod roots;
pub mod time;
pub mod twin;
mod verdict;
pub mod verified;

pub use verdict::{AppliedEntry, CheckResult, FirstApplication, Violation, ensure};

use super::{coverage::Coverage, entries::LoggedCommand};

/// All invariant checkers of one simulation.
#[derive(Debug, Default)]
pub struct Checks {
    /// Checks that each Raft term has at most one leader.
    pub election: election::ElectionChecker,
    /// Checks that all nodes have the same entry at each log index, and records all entries.
    pub log: log::LogChecker,
    /// Checks that all replicas have the same effects and state roots.
    pub roots: roots::RootChecker,
    /// Checks that the records are complete, and keeps them for the other checkers.
    pub records: records::RecordChecker,
    /// Checks that ledger time is monotonic and close to true time.
    pub time: time::TimeChecker,
    /// Checks that money is conserved.
    pub money: money::ConservationChecker,
    /// Checks that nothing is paid twice.
    pub pay: pay::PaymentChecker,
    /// Checks a pool's fees, and that its members count as one party.
    pub pools: pools::PoolChecker,
    /// Checks the verdicts, results and payments of verified jobs.
    pub verified: verified::VerifiedJobChecker,
    /// Checks that only liars are convicted, and only by the referee.
    pub disputes: disputes::DisputeChecker,
    /// Checks that an account's replaced key can no longer be used.
    pub keys: keys::KeyChecker,
    /// Checks that only the holder of a lease can report under it.
    pub lease: lease::LeaseChecker,
    /// Checks that no acknowledged command is lost.
    pub durable: durable::DurabilityChecker,
    /// Checks that reads are as fresh as requested.
    pub reads: reads::FreshnessChecker,
    /// Checks that every log entry is retained in the log or the archive.
    pub archive: archive::ArchiveChecker,
    /// Checks that the state machine's caches do not affect its results.
    pub twin: twin::Twin,
    /// Checks that the clients' histories are linearizable.
    pub linear: linear::Histories,
}

impl Checks {
    /// Checks an entry that has been applied for the first time on any node. `commands` lists its
    /// decoded commands.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn applied_first(
        &mut self,
        first: FirstApplication<'_>,
        true_ms: u64,
        commands: &[LoggedCommand],
        coverage: &mut Coverage,
    ) -> CheckResult {
        self.log.applied(first.seen)?;
        self.roots.applied_first(first.seen.applied);
        self.twin.applied(first)?;
        self.time.applied(first, true_ms, coverage)?;
        self.money.applied(first)?;
        // An entry can close a job, pay for it and retire it, so the other checkers also get the rows
        // that it has recorded.
        let complete = self.records.applied(first, commands, coverage)?;
        let first = FirstApplication { after: complete.as_ref().unwrap_or(first.after), ..first };
        self.pay.applied(first)?;
        self.keys.applied(first, commands)?;
        outages::applied(first, commands)?;
        self.lease.applied(first, commands)?;
        // An envelope that is repeated, even within the entry, has its first outcomes but no effect.
        let results = &first.seen.applied.results;
        let id = |envelope: usize| (results[envelope].key, results[envelope].command_id);
        let is_new = |of: &LoggedCommand| {
            of.index == first.seen.entry.index
                && (0..of.envelope).all(|earlier| id(earlier) != id(of.envelope))
        };
        let accepted: Vec<_> = commands.iter().filter(|of| of.done && is_new(of)).collect();
        self.disputes.applied(first, &accepted, coverage)?;
        self.pools.applied(first, &accepted, coverage)?;
        self.verified.applied(first, &accepted, (&self.pools, &self.records), coverage)
    }

    /// Checks an entry that some node has already applied before.
    ///
    /// # Errors
    /// Fails if the entry or its effects differ from the first application.
    pub fn applied_again(&mut self, seen: AppliedEntry<'_>) -> CheckResult {
        self.log.applied(seen)?;
        self.roots.applied_again(seen)
    }
}
