//! Simulates drilling with cheating machines. The simulation measures the credit that cheaters get
//! for work they did not do, the cost to honest machines, and which machines are identified as
//! cheaters.
//!
//! The product's state machine is driven through its log. The correct result of a work unit is
//! modelled as a hash of its seed, so any other revealed digest counts as fabricated. Each machine
//! has a separate owner, so the protocol cannot tell that colluders belong together.
//!
//! Unlike the machines of `sim::worker`, these machines have no agent, because cheating strategies
//! depend on who else holds a unit and what they have committed to.

mod kinds;
pub(crate) mod network;

pub use kinds::Kind;

use kinds::Act;
use matrixai_proto::v1::{self, command};
use matrixai_protocol::{Hash, sha256};
use matrixai_state::{
    Assignment, Task,
    drilling::{ReplicaState, UnitState},
    ids::{MachineId, UnitId},
};
use network::{Network, Sender};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

use crate::sim::{drills, rng::Rng};

/// The maximum number of benchmark work units in one campaign (a published series of units).
const CAMPAIGN_UNITS: u32 = 10_000;
/// The parameters of an `igemm` of size class S, which is worth 0.004971 ut.
const PARAMS: [u32; 8] = [1024, 1024, 1024, 16, 0, 0, 0, 0];
/// The size of the pool of machines that each beacon round samples first, followed by the smallest
/// network in which it does so (docs/decisions/0016).
const POOL_SIZE: u64 = 32;
const POOL_NETWORK_MIN: u64 = 128;
/// The ledger time between two simulation steps, in milliseconds.
const STEP_MS: u64 = 500;
/// The number of idle steps after which the simulation ends.
const QUIET_STEPS: u32 = 2 * 35;
/// The maximum number of benchmark work units that can be open at once.
const UNITS_OPEN_MAX: usize = 10_000;
/// The number of units that may be queued for a machine plus those it computes concurrently, which
/// bounds how many units a griefer can spoil.
const IN_FLIGHT_MAX: u64 = 16 + 8;

/// The parameters of a simulation of cheating at verified benchmarks (drilling).
#[derive(Debug, Clone)]
pub struct DrillingTrial {
    /// The number of benchmark work units to publish.
    pub units: u32,
    /// The number of simulated machines.
    pub machines: usize,
    /// The number of machines that compute each benchmark work unit.
    pub redundancy: u32,
    /// The share of the machines that follow each cheating strategy. All other machines are honest.
    pub kinds: Vec<(Kind, f64)>,
    /// Each machine's deposit, as a multiple of the credit for one benchmark work unit.
    pub deposit: u32,
    /// The seed for all random choices.
    pub seed: u64,
}

/// The results of a simulation of cheating at benchmarks (drilling). Amounts are in micro-ut, where
/// ut is the unit of computing power.
#[derive(Debug, Clone, Default)]
pub struct DrillingOutcome {
    /// The credit that was paid for benchmark results that were never computed.
    pub undeserved: f64,
    /// The undeserved credit that colluders can expect, which is each unit's credit times the
    /// probability C(C,m)/C(N,m) that they form its whole quorum.
    pub expected_undeserved: f64,
    /// The standard deviation of the credit that cheaters received without doing the work.
    pub deviation: f64,
    /// The credit that honest machines lost because others submitted wrong results.
    pub lost_honest: f64,
    /// The upper bound on the honest machines' loss, which is (m - 1) × difficulty × units in
    /// flight for each cheating machine.
    pub lost_honest_max: f64,
    /// The cheaters' profit, which is the undeserved credit minus the deposits of suspended
    /// cheaters.
    pub profit: f64,
    /// The number of machines that spoiled a benchmark work unit.
    pub culprits: usize,
    /// The number of those machines that the ledger identifies as being at fault.
    pub named: usize,
    /// The number of honest machines that were suspended, which must be zero.
    pub framed: usize,
    /// The number of accepted benchmark work units.
    pub accepted: u64,
    /// The number of rejected benchmark work units.
    pub rejected: u64,
    /// The number of benchmark work units that were void or remained undecided.
    pub void: u64,
    /// The mean number of signed envelopes that a machine sent for each benchmark work unit that it
    /// was assigned.
    pub envelopes_per_replica: f64,
}

impl DrillingOutcome {
    /// Returns whether all results of the simulation are within their required bounds.
    pub fn holds(&self) -> bool {
        let by_chance = (self.undeserved - self.expected_undeserved).abs() <= 3.0 * self.deviation;
        by_chance
            && self.framed == 0
            && self.named == self.culprits
            && self.lost_honest <= self.lost_honest_max
    }

    /// Returns the results as JSON for the benchmark's last line of output.
    pub fn to_json(&self) -> Value {
        let ut = |micro: f64| micro / 1e6;
        json!({
            "undeserved_ut": ut(self.undeserved), "expected_undeserved_ut": ut(self.expected_undeserved),
            "deviation_ut": ut(self.deviation), "lost_honest_ut": ut(self.lost_honest),
            "lost_honest_max_ut": ut(self.lost_honest_max), "profit_ut": ut(self.profit),
            "culprits": self.culprits, "named": self.named, "framed": self.framed,
            "accepted": self.accepted, "rejected": self.rejected, "void": self.void,
            "envelopes_per_replica": self.envelopes_per_replica,
        })
    }
}

struct Machine {
    id: MachineId,
    kind: Kind,
    /// The result digest that the machine committed to for each benchmark work unit, and whether it
    /// really computed that digest.
    digests: BTreeMap<UnitId, (Hash, bool)>,
}

struct Run {
    network: Network,
    machines: Vec<Machine>,
    indices: BTreeMap<MachineId, usize>,
    rng: Rng,
    redundancy: u64,
    deposit: u32,
    envelopes: u64,
    /// The benchmark work units that have already been included in the colluding machines' expected
    /// credit.
    drawn: BTreeSet<UnitId>,
    /// The machines that are computing during the current simulation step.
    computing: BTreeSet<MachineId>,
    outcome: DrillingOutcome,
}

impl DrillingTrial {
    /// Runs the simulation until every unit is decided and no inquiry is open.
    ///
    /// # Panics
    /// Panics if the state machine refuses a valid command or the simulation does not terminate.
    pub fn run(&self) -> DrillingOutcome {
        let mut run = Run::new(self);
        let mut left = self.units;
        while left > 0 {
            run.network.publish(PARAMS, left.min(CAMPAIGN_UNITS), self.redundancy, 0);
            left -= left.min(CAMPAIGN_UNITS);
        }
        // The step limit allows each work unit to be held up three times by an unresponsive
        // machine.
        let steps_max = 4_000 + 20 * u64::from(self.units);
        let mut quiet = 0;
        for step in 0.. {
            assert!(
                step < steps_max,
                "the simulation does not terminate; results so far: {}",
                run.outcome.to_json()
            );
            quiet = if run.is_quiet() { quiet + 1 } else { 0 };
            // A work unit with conflicting results is offered to other machines for half a minute,
            // so the simulation waits that long.
            if quiet > QUIET_STEPS {
                break;
            }
            run.step();
        }
        run.evaluate();
        run.outcome
    }
}

impl Run {
    fn new(trial: &DrillingTrial) -> Self {
        let mut network = Network::bootstrap(trial.seed);
        let mut kinds: Vec<Kind> = Vec::with_capacity(trial.machines);
        for (kind, share) in &trial.kinds {
            let count = (share * trial.machines as f64).round() as usize;
            kinds.extend(std::iter::repeat_n(*kind, count.min(trial.machines - kinds.len())));
        }
        kinds.resize(trial.machines, Kind::Honest);
        let machines: Vec<Machine> = (0u64..)
            .zip(kinds)
            .map(|(number, kind)| Machine {
                id: network.join(number),
                kind,
                digests: BTreeMap::new(),
            })
            .collect();
        let indices = machines.iter().enumerate().map(|(at, machine)| (machine.id, at)).collect();
        Self {
            network,
            machines,
            indices,
            rng: Rng::new(trial.seed),
            redundancy: trial.redundancy.into(),
            deposit: trial.deposit,
            envelopes: 0,
            drawn: BTreeSet::new(),
            computing: BTreeSet::new(),
            outcome: DrillingOutcome::default(),
        }
    }

    /// Returns whether all published benchmark work units have been assigned and decided.
    fn is_quiet(&self) -> bool {
        let state = &self.network.state;
        let open = state.newest_units().take(UNITS_OPEN_MAX).any(|unit| !unit.state.decided());
        !open && state.campaigns().all(|row| row.drawn == row.units)
    }

    /// Advances half a second. A beacon round happens every second, and then machines and the
    /// coordinator send their reports.
    fn step(&mut self) {
        self.network.now_ms += STEP_MS;
        let mut owed = self.network.beat_if_due();
        // Units that were assigned in the previous step have now been computed.
        owed.extend(std::mem::take(&mut self.computing));
        self.add_expected_credit();
        // Commitments, reveals and row challenges can each trigger the next, so repeat until
        // nothing is pending.
        while !owed.is_empty() {
            let mut messages = Vec::new();
            for machine in std::mem::take(&mut owed) {
                let Some(at) = self.indices.get(&machine).copied() else { continue };
                let owed = self.network.state.assignments(machine);
                let kinds: Vec<command::Kind> =
                    owed.iter().filter_map(|assignment| self.report(at, assignment)).collect();
                // A worker sends all its simultaneous reports in one envelope.
                if !kinds.is_empty() {
                    messages.push((Sender::Machine(machine), kinds));
                }
            }
            self.envelopes += messages.len() as u64;
            messages.extend(self.network.findings());
            if messages.is_empty() {
                return;
            }
            owed = self.network.submit(messages);
        }
    }

    /// Returns a machine's response to an assignment, if it has one.
    fn report(&mut self, at: usize, assignment: &Assignment) -> Option<command::Kind> {
        match &assignment.task {
            Task::Drill { unit, .. } if self.assigned_this_step(at, *unit) => {
                self.computing.insert(self.machines[at].id);
                None
            }
            Task::Drill { unit, attempt, seed, .. } => {
                let act = self.machines[at].kind.act(&self.quorum(*unit), &mut self.rng);
                let key = self.network.key(self.machines[at].id);
                let truth = drills::digest(seed);
                let (digest, computed) = match act {
                    Act::Compute => (truth, true),
                    Act::Fabricate => (sha256(&[b"random", seed, &key]), false),
                    Act::Agree => (sha256(&[b"agreed", seed]), false),
                    // The cheating machine reuses an old result or copies another machine's
                    // commitment, neither of which fits this work unit.
                    Act::Repeat => (
                        self.machines[at]
                            .digests
                            .values()
                            .next()
                            .map_or(key, |(digest, _)| *digest),
                        false,
                    ),
                };
                self.machines[at].digests.insert(*unit, (digest, computed));
                let copied = (self.machines[at].kind == Kind::Copier)
                    .then(|| self.copied_commitment(*unit))
                    .flatten();
                let commitment = copied
                    .unwrap_or_else(|| self.network.commitment(*unit, &key, &digest))
                    .to_vec();
                Some(command::Kind::CommitUnit(v1::CommitUnit {
                    unit: unit.0.to_vec(),
                    attempt: *attempt,
                    commitment,
                }))
            }
            Task::Reveal { .. }
                if matches!(self.machines[at].kind, Kind::Sleeper | Kind::Copier) =>
            {
                None
            }
            Task::Reveal { unit } => {
                let (digest, _) = self.machines[at].digests.get(unit)?;
                Some(drills::reveal(&unit.0, digest, &network::SALT))
            }
            Task::ShowRows { unit, .. } => {
                let rows = sha256(&[b"rows", &unit.0, &self.machines[at].id.0]).to_vec();
                Some(command::Kind::ShowRows(v1::ShowRows { unit: unit.0.to_vec(), rows }))
            }
            Task::Array { .. }
            | Task::ReturnBlocks { .. }
            | Task::Train { .. }
            | Task::Reduce { .. }
            | Task::Replay { .. }
            | Task::Open { .. }
            | Task::Show { .. }
            | Task::CheckAnswer { .. }
            | Task::Rerun { .. }
            | Task::Member(_)
            | Task::Block(_)
            | Task::Dispute { .. }
            | Task::Begin { .. } => None,
        }
    }

    /// Returns whether the benchmark work unit was assigned to the machine in the current
    /// simulation step.
    fn assigned_this_step(&self, at: usize, unit: UnitId) -> bool {
        let replicas = self.network.state.unit(unit).into_iter().flat_map(|row| &row.replicas);
        let mut mine = replicas.rev().filter(|replica| replica.machine == self.machines[at].id);
        mine.next().is_some_and(|replica| replica.granted_ms >= self.network.now_ms)
    }

    /// Returns the strategies of all machines that compute a benchmark work unit, which colluding
    /// machines are assumed to know.
    fn quorum(&self, unit: UnitId) -> Vec<Kind> {
        let row = self.network.state.unit(unit);
        let active = row.into_iter().flat_map(|row| row.active());
        active.map(|replica| self.machines[self.indices[&replica.machine]].kind).collect()
    }

    /// Returns the hash commitment that another machine has made to its result for the benchmark
    /// work unit.
    fn copied_commitment(&self, unit: UnitId) -> Option<Hash> {
        self.network.state.unit(unit)?.replicas.iter().find_map(|replica| replica.commitment)
    }

    /// Adds the credit that the colluding machines can expect from the newly assigned benchmark
    /// work units.
    fn add_expected_credit(&mut self) {
        let state = &self.network.state;
        let new: Vec<UnitId> = state
            .newest_units()
            .map(|unit| unit.id)
            .take_while(|unit| !self.drawn.contains(unit))
            .collect();
        if new.is_empty() {
            return;
        }
        let is_available =
            |machine: &&Machine| state.machine(machine.id).is_some_and(|row| row.available());
        let (mut all, mut colluders) = (0u64, 0u64);
        for machine in self.machines.iter().filter(is_available) {
            all += 1;
            colluders += u64::from(machine.kind == Kind::Colluder);
        }
        let chance = quorum_capture_probability(colluders, all, self.redundancy);
        let others = new.len().saturating_sub(1) as f64;
        let together = if all >= POOL_NETWORK_MIN {
            double_capture_probability(colluders, all, self.redundancy)
        } else {
            chance * chance
        };
        for unit in new {
            let worth = self.redundancy as f64 * self.credit(unit);
            self.outcome.expected_undeserved += chance * worth;
            let variance = chance * (1.0 - chance) + others * (together - chance * chance);
            self.outcome.deviation += variance * worth * worth;
            self.drawn.insert(unit);
        }
    }

    fn credit(&self, unit: UnitId) -> f64 {
        self.network.state.unit(unit).map_or(0.0, |unit| unit.workload.credit_micro_ut() as f64)
    }

    /// Computes the simulation's results from the ledger's final state.
    fn evaluate(&mut self) {
        let state = &self.network.state;
        let suspended =
            |machine: &MachineId| state.machine(*machine).is_some_and(|row| row.proven_wrong());
        let (mut culprits, mut named) = (BTreeSet::new(), BTreeSet::new());
        let mut replicas = 0u64;
        for unit in state.units() {
            let credit = unit.workload.credit_micro_ut() as f64;
            match unit.state {
                UnitState::Accepted => self.outcome.accepted += 1,
                UnitState::Rejected => self.outcome.rejected += 1,
                UnitState::Void | UnitState::Open | UnitState::Revealing | UnitState::Checking => {
                    self.outcome.void += 1
                }
            }
            for replica in &unit.replicas {
                replicas += 1;
                let machine = &self.machines[self.indices[&replica.machine]];
                let fabricated =
                    machine.digests.get(&unit.id).is_some_and(|(_, computed)| !computed);
                let silent = replica.state == ReplicaState::Forfeited;
                let earned = unit.earned_micro_ut(replica) as f64;
                if earned > 0.0 {
                    self.outcome.undeserved += if fabricated { earned } else { 0.0 };
                } else if silent || fabricated {
                    culprits.insert(replica.machine);
                    if unit.describe_outcome(replica).contains("is at fault") {
                        named.insert(replica.machine);
                    }
                } else if machine.kind == Kind::Honest && unit.state == UnitState::Rejected {
                    self.outcome.lost_honest += credit;
                }
            }
        }
        self.outcome.deviation = self.outcome.deviation.sqrt();
        let wrong = self
            .machines
            .iter()
            .filter(|machine| machine.kind != Kind::Honest && suspended(&machine.id))
            .count();
        let worth = state.units().next().map_or(0.0, |unit| unit.workload.credit_micro_ut() as f64);
        self.outcome.lost_honest_max =
            ((self.redundancy - 1) * IN_FLIGHT_MAX * wrong as u64) as f64 * worth;
        self.outcome.profit =
            self.outcome.undeserved - wrong as f64 * f64::from(self.deposit) * worth;
        let honest = |machine: &&Machine| machine.kind == Kind::Honest && suspended(&machine.id);
        self.outcome.framed = self.machines.iter().filter(honest).count();
        (self.outcome.culprits, self.outcome.named) = (culprits.len(), named.len());
        self.outcome.envelopes_per_replica = self.envelopes as f64 / replicas.max(1) as f64;
    }
}

/// Returns the probability that a whole quorum belongs to one party, C(party, m) / C(all, m).
fn quorum_capture_probability(party: u64, all: u64, quorum: u64) -> f64 {
    (0..quorum)
        .map(|drawn| party.saturating_sub(drawn) as f64 / all.saturating_sub(drawn).max(1) as f64)
        .product()
}

/// Returns the probability that one party controls the quorums of two units in the same beacon
/// round, which are sampled from the same pool of [`POOL_SIZE`] machines.
fn double_capture_probability(party: u64, all: u64, quorum: u64) -> f64 {
    // Build the distribution of the number of the party's machines in the pool, one draw at a time.
    let mut chances = vec![1.0];
    for drawn in 0..POOL_SIZE {
        let mut next = vec![0.0; chances.len() + 1];
        for (of_party, chance) in (0u64..).zip(&chances) {
            let hit = party.saturating_sub(of_party) as f64 / (all - drawn) as f64;
            next[of_party as usize] += chance * (1.0 - hit);
            next[of_party as usize + 1] += chance * hit;
        }
        chances = next;
    }
    (0u64..)
        .zip(chances)
        .map(|(of_party, chance)| {
            chance * quorum_capture_probability(of_party, POOL_SIZE, quorum).powi(2)
        })
        .sum()
}
