//! Simulates a backed network from one seed: the real state machine, chain follower and transaction
//! planner, against a model of the chain and of the reserve contract.
//!
//! A run has rounds of one minute. In each of the first twelve, users pay in, transfer and withdraw, while
//! `faults` reorganises the chain, corrupts nodes and coordinators, changes the members and restores
//! snapshots. The faults then end, and all money must arrive. `books` checks every account after each round,
//! against the finalised chain.
//!
//! Consensus, JSON-RPC, gas and secp256k1 are not simulated. A signature is the signer's address with a
//! hash of the message, which no simulated party forges. `contract` follows `Reserve.vy`, whose own
//! tests run the bytecode.

mod books;
mod chain;
mod contract;
mod faults;
mod ledger;
mod outcome;
mod world;

pub use outcome::{Counts, Violation};

use ledger::Founding;
use std::{
    cell::Cell,
    collections::BTreeMap,
    num::NonZero,
    ops::Range,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};
use world::World;

/// The names of the state machine's injected bugs that this simulation has to detect.
pub const INJECTED_BUGS: [&str; 4] =
    ["quorum-of-one", "event-credited-twice", "restore-does-not-wait", "signers-ignore-membership"];

/// The cases that every long campaign must reach. Those with a dot are events of the ledger.
const CASES: [&str; 25] = [
    "node.promoted",
    "node.removed",
    "policy.tolerance",
    "reserve.disagreement",
    "reserve.paid",
    "reserve.paid_in",
    "reserve.paused",
    "reserve.resumed",
    "reserve.voided",
    "automatic withdrawal",
    "chain node failed",
    "chain node lied",
    "coordinator lied",
    "event number reused",
    "gift",
    "payment above the cap waited",
    "receiver refused",
    "restart",
    "signer removed",
    "signers cancelled",
    "signers changed",
    "theft refused",
    "tolerance lost",
    "withdrawal cancelled",
    "withdrawal split",
];
/// The further cases that a long campaign with restores must reach.
const RESTORE_CASES: [&str; 7] = [
    "reserve.reconciled",
    "reserve.unexplained",
    "gap funded",
    "kept signature accepted",
    "kept signature expired",
    "restore during a restore",
    "snapshot restored twice",
];

thread_local! {
    static CURRENT_SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The kind of runs in a campaign.
#[derive(Debug, Clone, Copy, Default)]
pub struct Scenario {
    /// Whether each run restores a snapshot at least once.
    pub restores: bool,
    pub plant: Option<Plant>,
}

/// A classic fault of bridges, planted around the unchanged state machine to show that the checks detect
/// its consequences.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plant {
    /// The dishonest coordinator holds three signers' keys.
    QuorumOfKeys,
    /// The contract accepts one signature.
    ThresholdOfOne,
    /// All coordinators read the same node, which inflates pay-ins.
    SharedNode,
    /// The coordinators take the latest block for finalised.
    UnfinalisedEvents,
    /// The coordinators report a sweep again under a new number.
    RepeatedEvents,
    /// Restored coordinators keep their era, so the ledger never learns of the restore.
    RestoreUnnoticed,
    /// No change of signers takes effect, so removed coordinators can still sign.
    SignersNeverChange,
}

/// The results of a campaign.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    pub runs: u64,
    pub counts: Counts,
    /// The failed seeds, in order.
    pub failures: BTreeMap<u64, Violation>,
}

impl Plant {
    pub const ALL: [Self; 7] = [
        Self::QuorumOfKeys,
        Self::ThresholdOfOne,
        Self::SharedNode,
        Self::UnfinalisedEvents,
        Self::RepeatedEvents,
        Self::RestoreUnnoticed,
        Self::SignersNeverChange,
    ];

    /// Returns the first violation that the fault causes in these seeds.
    pub fn detect(self, seeds: Range<u64>) -> Option<Violation> {
        let scenario = Scenario { restores: self == Self::RestoreUnnoticed, plant: Some(self) };
        run(scenario, seeds, true).failures.into_values().next()
    }
}

impl Counts {
    /// Returns the required cases that have not occurred.
    pub fn unreached(&self, scenario: Scenario) -> Vec<&'static str> {
        let further: &[_] = if scenario.restores { &RESTORE_CASES } else { &["removal refused"] };
        CASES.iter().chain(further).copied().filter(|case| self.of(case) == 0).collect()
    }
}

/// Runs seeds on all cores. With `stops`, no seed starts after a failure.
pub fn run(scenario: Scenario, seeds: Range<u64>, stops: bool) -> Totals {
    let (founding, next) = (Founding::new(), AtomicU64::new(seeds.start));
    let totals = Mutex::new(Totals::default());
    let work = || {
        while let seed = next.fetch_add(1, Ordering::Relaxed)
            && seed < seeds.end
        {
            CURRENT_SEED.set(Some(seed));
            let mut world = World::new(&founding, scenario, seed);
            let result = world.run();
            let mut totals = totals.lock().expect("no thread panics with the lock");
            totals.runs += 1;
            for (case, count) in world.counts.0 {
                *totals.counts.0.entry(case).or_default() += count;
            }
            totals.failures.extend(result.err().map(|violation| (seed, violation)));
            if stops && !totals.failures.is_empty() {
                return;
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(work);
        }
    });
    totals.into_inner().expect("no thread panics with the lock")
}

/// Returns the seed that this thread is running, for the report of a panic.
pub fn current_seed() -> Option<u64> {
    CURRENT_SEED.get()
}
