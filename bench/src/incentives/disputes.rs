//! Plays the strategies that abuse disputes (protocol.md §2.7) against the real state machine, over
//! every kind of refereed work. Results are hashes of their inputs, and the referee is the simulator's
//! model, so the figures test the ledger's rules and not the bisection.
//!
//! `trial` runs one seeded job, `strategies` defines who lies in it, `mishaps` what befalls the honest
//! machine, and `accounts` measures the money.

mod accounts;
mod market;
mod mishaps;
mod strategies;
mod trial;

pub use accounts::Loss;
pub use market::Work;
pub use mishaps::Mishap;
pub use strategies::DisputeStrategy;

use market::Market;
use std::{collections::BTreeMap, sync::mpsc, thread};
use trial::TrialResult;

/// The number of jobs between two checks of the state machine's invariants, after the first job of
/// each kind and strategy.
const INVARIANTS_EVERY: u64 = 101;
/// The number of jobs for each strategy of a provider and each kind of work, per 1,000 disputes.
const PROVIDER_JOBS_PER_1000: u64 = 2;

/// The number of jobs by which a thread may run ahead of the others.
const JOBS_AHEAD_MAX: usize = 16;

/// The sums over a group of jobs.
#[derive(Debug, Clone, Default)]
pub struct Tally {
    pub jobs: u64,
    /// The number of disputes that were played, and in which the honest machine was a party.
    pub disputes: u64,
    /// The honest machine's pay for its work, and the money that it has lost, in minor units.
    pub owed: u128,
    pub loss: Loss,
    /// The price of the honest machine's steps that nobody has received or that were rolled back.
    pub discarded: u128,
    /// The dishonest party's largest gain in one job, in minor units.
    pub best_gain: Option<i128>,
    /// The same among the jobs in which one of its machines had to play a game to its end.
    pub best_gain_in_dispute: Option<i128>,
    /// The number of deposits that were still frozen after the final deadlines.
    pub frozen: u64,
    /// The pay that was restored to the honest machine after verdicts by silence, in minor units.
    pub restored: u128,
    /// The number of machines that reported forged results, and of those that were convicted.
    pub forgers: u64,
    pub convicted_forgers: u64,
    /// The seeds of the jobs with a loss or a gain, and of those that never ended or broke an invariant.
    pub failing_seeds: Vec<u64>,
}

impl Tally {
    fn add(&mut self, seed: u64, result: &TrialResult) {
        self.jobs += 1;
        self.disputes += result.disputes;
        self.owed += result.owed;
        self.loss.add(result.loss);
        self.discarded += result.discarded;
        self.best_gain = self.best_gain.max(Some(result.gain));
        let in_dispute = result.has_played.then_some(result.gain);
        self.best_gain_in_dispute = self.best_gain_in_dispute.max(in_dispute);
        self.frozen += result.frozen;
        self.restored += result.restored;
        self.forgers += result.forgers;
        self.convicted_forgers += result.convicted_forgers;
        if result.loss.total() > 0 || result.gain > 0 || result.frozen > 0 || result.error.is_some()
        {
            self.failing_seeds.push(seed);
        }
    }
}

/// The results of all strategies.
#[derive(Debug, Clone, Default)]
pub struct DisputeIncentives {
    /// The jobs of buyers with 2 to 50 accounts.
    pub buyers: Tally,
    /// The same jobs, by kind of work.
    pub by_work: BTreeMap<Work, Tally>,
    /// The same jobs, by the mishap that has occurred in them.
    pub by_mishap: BTreeMap<Mishap, Tally>,
    /// The jobs of dishonest buyers and providers, by strategy.
    pub by_strategy: BTreeMap<DisputeStrategy, Tally>,
    /// The jobs that never ended or broke an invariant of the state machine, by seed.
    pub errors: BTreeMap<u64, String>,
}

impl DisputeIncentives {
    /// Runs the jobs of dishonest providers, and then those of dishonest buyers until the honest
    /// provider has been a party to `count` disputes and every strategy has met every kind of work.
    /// The results do not depend on the number of threads.
    pub fn measure(count: u64) -> Self {
        let combinations = (Work::ALL.len() * DisputeStrategy::ALL.len()) as u64;
        let is_buyers = |seed: &u64| scenario(*seed).1.is_buyers();
        let providers = 0..combinations * (count * PROVIDER_JOBS_PER_1000).div_ceil(1_000);
        // The upper bound ends the run if the state machine opens no disputes.
        let buyers = (0..combinations + 10 * count).filter(is_buyers);
        let seeds = providers.filter(|seed| !is_buyers(seed)).chain(buyers);
        // Jobs are dealt in turn. If the number of threads shared a factor with the six kinds of work,
        // some threads would get all jobs of the slowest kind.
        let threads = thread::available_parallelism().map_or(1, usize::from);
        let threads = (threads..).find(|count| count % 2 != 0 && count % 3 != 0).unwrap_or(1);
        thread::scope(|scope| {
            let start = |first| {
                let (sender, receiver) = mpsc::sync_channel(JOBS_AHEAD_MAX);
                let mut own = seeds.clone().skip(first).step_by(threads);
                scope.spawn(move || {
                    let mut market = Market::new();
                    own.all(|seed| {
                        let checks = seed < combinations || seed.is_multiple_of(INVARIANTS_EVERY);
                        sender
                            .send((seed, trial::run(&mut market, seed, scenario(seed), checks)))
                            .is_ok()
                    })
                });
                receiver
            };
            let (receivers, mut results): (Vec<_>, _) =
                ((0..threads).map(start).collect(), Self::default());
            for (seed, result) in receivers.iter().cycle().map_while(|from| from.recv().ok()) {
                if is_buyers(&seed) && seed >= combinations && results.buyers.disputes >= count {
                    break;
                }
                results.add(seed, result);
            }
            results
        })
    }

    fn add(&mut self, seed: u64, result: TrialResult) {
        let (work, strategy) = scenario(seed);
        if strategy.is_buyers() {
            self.buyers.add(seed, &result);
            self.by_work.entry(work).or_default().add(seed, &result);
        }
        if let Some(mishap) = result.mishap {
            self.by_mishap.entry(mishap).or_default().add(seed, &result);
        }
        self.by_strategy.entry(strategy).or_default().add(seed, &result);
        self.errors.extend(result.error.map(|error| (seed, error)));
    }

    /// Returns whether every job ended, the honest machine lost nothing, nobody gained anything, every
    /// dishonest provider lost money in the games that it had to finish, no deposit stayed frozen, and a
    /// single honest verifier convicted every forger that it faced alone.
    pub fn is_bounded(&self) -> bool {
        let alone = &self.by_strategy[&DisputeStrategy::ForgesAlone];
        let mut providers = self.by_strategy.iter().filter(|(strategy, _)| !strategy.is_buyers());
        self.by_strategy.values().all(|tally| tally.failing_seeds.is_empty())
            && providers.all(|(_, tally)| tally.best_gain_in_dispute.is_some_and(|gain| gain < 0))
            && alone.convicted_forgers == alone.forgers
    }
}

/// Runs the job with this seed again, and returns its events and its results as lines of text.
pub fn replay(seed: u64) -> Vec<String> {
    let (work, strategy) = scenario(seed);
    let mut result = trial::run(&mut Market::new(), seed, (work, strategy), true);
    let mut lines = std::mem::take(&mut result.events);
    lines.push(format!("{work:?}, {strategy:?}: {result:?}"));
    lines
}

/// Returns a seed's kind of work and its strategy. Consecutive seeds cycle through all combinations.
fn scenario(seed: u64) -> (Work, DisputeStrategy) {
    let (seed, kinds) = (seed as usize, Work::ALL.len());
    (Work::ALL[seed % kinds], DisputeStrategy::ALL[seed / kinds % DisputeStrategy::ALL.len()])
}
