//! What must never happen, one file per invariant. Each checker sees the world from outside: what nodes apply, claim and
//! answer; none asks the code under test whether all is well, except [`money`], which also runs the state's own invariants.

pub mod archive;
pub mod durable;
pub mod election;
pub mod keys;
pub mod lease;
pub mod linear;
pub mod log;
pub mod money;
pub mod outages;
pub mod pay;
pub mod reads;
pub mod roots;
pub mod time;
pub mod twin;
mod verdict;

pub use verdict::{First, Seen, Verdict, Violation, hold};

use super::entries::Said;

/// Every checker that watches entries.
#[derive(Debug, Default)]
pub struct Checks {
    /// One leader a term.
    pub election: election::Election,
    /// One entry an index; also the record of all entries.
    pub log: log::Log,
    /// Equal effects and roots.
    pub roots: roots::Roots,
    /// Ledger time.
    pub time: time::Time,
    /// Nothing made of nothing.
    pub money: money::Money,
    /// Nothing paid twice.
    pub pay: pay::Pay,
    /// A replaced key is dead.
    pub keys: keys::Keys,
    /// Only the holder of a lease reports under it.
    pub lease: lease::Lease,
    /// Nothing acknowledged is lost.
    pub durable: durable::Durable,
    /// Reads are new enough.
    pub reads: reads::Told,
    /// Nothing of the log is lost.
    pub archive: archive::Archives,
    /// What a state keeps to be fast decides nothing.
    pub twin: twin::Twin,
    /// What clients saw is one order.
    pub linear: linear::Histories,
}

impl Checks {
    /// An entry was applied that nobody had applied before; `said` tells what is in it.
    ///
    /// # Errors
    /// The first violation.
    pub fn applied_first(&mut self, first: First<'_>, true_ms: u64, said: &[Said]) -> Verdict {
        self.log.applied(first.seen)?;
        self.roots.applied_first(first.seen.applied);
        self.twin.applied(first)?;
        self.time.applied(first, true_ms)?;
        self.money.applied(first)?;
        self.pay.applied(first)?;
        self.keys.applied(first, said)?;
        outages::applied(first, said)?;
        self.lease.applied(first, said)
    }

    /// An entry was applied that somebody had applied before.
    ///
    /// # Errors
    /// It is another one, or left something else.
    pub fn applied_again(&mut self, seen: Seen<'_>) -> Verdict {
        self.log.applied(seen)?;
        self.roots.applied_again(seen)
    }
}
