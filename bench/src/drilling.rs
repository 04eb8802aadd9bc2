//! Drilling against machines that cheat: how much they are credited for what they did not compute, what it costs the honest,
//! and who is named for it.
//!
//! The state machine is the product's, driven by its log; "computing" is a hash of a unit's seed, the same on every machine, and
//! whoever reveals anything else has not computed. Each machine has an owner of its own, as strangers do: that colluders are one
//! party is what nobody can see.
//!
//! The machines have no agent, unlike those of `sim::worker`: cheats go by who else holds a unit and has committed to what.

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
use network::{Network, Speaker};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

use crate::sim::{drills, rng::Rng};

/// Units of one campaign.
const CAMPAIGN_UNITS: u32 = 10_000;
/// An `igemm` of class S: 0.004971 ut.
const PARAMS: [u32; 8] = [1024, 1024, 1024, 16, 0, 0, 0, 0];
/// Machines that a beat draws first where there are at least so many (docs/decisions/0016).
const GATHERED: u64 = 32;
const GATHERED_OF_MIN: u64 = 128;
/// Ledger time between two looks at what machines have ready, ms.
const STEP_MS: u64 = 500;
/// Steps without anything new after which nothing more comes.
const QUIET_STEPS: u32 = 2 * 35;
/// Units that may be open at a time, at most.
const UNITS_OPEN_MAX: usize = 10_000;
/// Drills that may wait for a machine, and those that it computes together: what a griefer spoils at most.
const IN_FLIGHT_MAX: u64 = 16 + 8;

/// What is tried.
#[derive(Debug, Clone)]
pub struct Trial {
    /// Units that are drawn.
    pub units: u32,
    /// Machines that are there.
    pub machines: usize,
    /// Machines a unit is given to.
    pub redundancy: u32,
    /// Shares of the machines that are of a kind; the others are honest.
    pub kinds: Vec<(Kind, f64)>,
    /// What each machine has deposited, in units' credit.
    pub deposit: u32,
    /// Decides everything else.
    pub seed: u64,
}

/// What came of it; amounts in micro-ut.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// Credited for results that nobody computed.
    pub undeserved: f64,
    /// What colluders can expect: the credit of all units times C(C,m)/C(N,m) at each draw; and one standard deviation.
    pub expected_undeserved: f64,
    /// See `expected_undeserved`.
    pub deviation: f64,
    /// Credit that honest machines lost because others were wrong.
    pub lost_honest: f64,
    /// The most that this may be: (m - 1) × difficulty × units in flight, for each machine that was wrong.
    pub lost_honest_max: f64,
    /// What cheating brought: undeserved credit, less the deposits of those who are suspended for it.
    pub profit: f64,
    /// Machines that spoiled a unit, and those of them that are named for it.
    pub culprits: usize,
    /// See `culprits`.
    pub named: usize,
    /// Honest machines that are suspended: there must be none.
    pub framed: usize,
    /// Units by their verdicts.
    pub accepted: u64,
    /// See `accepted`.
    pub rejected: u64,
    /// See `accepted`.
    pub void: u64,
    /// Envelopes that machines sent for a replica.
    pub envelopes_per_replica: f64,
}

impl Outcome {
    /// Whether all is as it must be.
    pub fn holds(&self) -> bool {
        let by_chance = (self.undeserved - self.expected_undeserved).abs() <= 3.0 * self.deviation;
        by_chance && self.framed == 0 && self.named == self.culprits && self.lost_honest <= self.lost_honest_max
    }

    /// For the last line of the program.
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
    /// What it committed to, by unit, and whether it computed that.
    digests: BTreeMap<UnitId, (Hash, bool)>,
}

struct Run {
    network: Network,
    machines: Vec<Machine>,
    places: BTreeMap<MachineId, usize>,
    rng: Rng,
    redundancy: u64,
    deposit: u32,
    envelopes: u64,
    /// Units that were seen, and what colluders could expect of them.
    drawn: BTreeSet<UnitId>,
    /// Machines that compute in this step.
    computing: BTreeSet<MachineId>,
    outcome: Outcome,
}

impl Trial {
    /// Runs until every unit is decided and nothing is left to be found out.
    ///
    /// # Panics
    /// When the state refuses what it should not, or comes to no end.
    pub fn run(&self) -> Outcome {
        let mut run = Run::new(self);
        let mut left = self.units;
        while left > 0 {
            run.network.publish(PARAMS, left.min(CAMPAIGN_UNITS), self.redundancy, 0);
            left -= left.min(CAMPAIGN_UNITS);
        }
        // A unit may wait for what a silent machine holds up, three times over.
        let steps_max = 4_000 + 20 * u64::from(self.units);
        let mut quiet = 0;
        for step in 0.. {
            assert!(step < steps_max, "it comes to no end; so far {}", run.outcome.to_json());
            quiet = if run.is_quiet() { quiet + 1 } else { 0 };
            // What was disputed is offered to others for half a minute.
            if quiet > QUIET_STEPS {
                break;
            }
            run.step();
        }
        run.judge();
        run.outcome
    }
}

impl Run {
    fn new(trial: &Trial) -> Self {
        let mut network = Network::found(trial.seed);
        let mut kinds: Vec<Kind> = Vec::with_capacity(trial.machines);
        for (kind, share) in &trial.kinds {
            let count = (share * trial.machines as f64).round() as usize;
            kinds.extend(std::iter::repeat_n(*kind, count.min(trial.machines - kinds.len())));
        }
        kinds.resize(trial.machines, Kind::Honest);
        let machines: Vec<Machine> = (0u64..)
            .zip(kinds)
            .map(|(number, kind)| Machine { id: network.join(number), kind, digests: BTreeMap::new() })
            .collect();
        let places = machines.iter().enumerate().map(|(at, machine)| (machine.id, at)).collect();
        Self {
            network,
            machines,
            places,
            rng: Rng::new(trial.seed),
            redundancy: trial.redundancy.into(),
            deposit: trial.deposit,
            envelopes: 0,
            drawn: BTreeSet::new(),
            computing: BTreeSet::new(),
            outcome: Outcome::default(),
        }
    }

    /// Whether everything that was published is drawn, and everything that was drawn decided.
    fn is_quiet(&self) -> bool {
        let state = &self.network.state;
        let open = state.newest_units().take(UNITS_OPEN_MAX).any(|unit| !unit.state.decided());
        !open && state.campaigns().all(|row| row.drawn == row.units)
    }

    /// Half a second: every second a beat, then whatever machines and coordinators have to say.
    fn step(&mut self) {
        self.network.now_ms += STEP_MS;
        let mut owed = self.network.beat_if_due();
        // What they were given a step ago has been computed by now.
        owed.extend(std::mem::take(&mut self.computing));
        self.expect();
        // Commitments, reveals, rows: each may lead to the next.
        while !owed.is_empty() {
            let mut said = Vec::new();
            for machine in std::mem::take(&mut owed) {
                let Some(at) = self.places.get(&machine).copied() else { continue };
                let owed = self.network.state.owed(machine);
                let kinds: Vec<command::Kind> =
                    owed.iter().filter_map(|assignment| self.report(at, assignment)).collect();
                // What a worker has to say at the same time it says in one envelope.
                if !kinds.is_empty() {
                    said.push((Speaker::Machine(machine), kinds));
                }
            }
            self.envelopes += said.len() as u64;
            said.extend(self.network.findings());
            if said.is_empty() {
                return;
            }
            owed = self.network.say(said);
        }
    }

    /// What a machine says about an assignment, if anything.
    fn report(&mut self, at: usize, assignment: &Assignment) -> Option<command::Kind> {
        match &assignment.task {
            Task::Drill { unit, .. } if self.began_now(at, *unit) => {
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
                    // An old result, or whatever stands in another's commitment: it says nothing about this unit.
                    Act::Repeat => {
                        (self.machines[at].digests.values().next().map_or(key, |(digest, _)| *digest), false)
                    }
                };
                self.machines[at].digests.insert(*unit, (digest, computed));
                let copied = (self.machines[at].kind == Kind::Copier).then(|| self.anothers(*unit)).flatten();
                let commitment = copied.unwrap_or_else(|| self.network.commitment(*unit, &key, &digest)).to_vec();
                Some(command::Kind::CommitUnit(v1::CommitUnit { unit: unit.0.to_vec(), attempt: *attempt, commitment }))
            }
            Task::Reveal { .. } if matches!(self.machines[at].kind, Kind::Sleeper | Kind::Copier) => None,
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
            | Task::Block(_)
            | Task::Begin { .. } => None,
        }
    }

    /// Whether a machine was given a unit in this step.
    fn began_now(&self, at: usize, unit: UnitId) -> bool {
        let replicas = self.network.state.unit(unit).into_iter().flat_map(|row| &row.replicas);
        let mut mine = replicas.rev().filter(|replica| replica.machine == self.machines[at].id);
        mine.next().is_some_and(|replica| replica.granted_ms >= self.network.now_ms)
    }

    /// Kinds of those who hold a unit: colluders know each other.
    fn quorum(&self, unit: UnitId) -> Vec<Kind> {
        let row = self.network.state.unit(unit);
        let active = row.into_iter().flat_map(|row| row.active());
        active.map(|replica| self.machines[self.places[&replica.machine]].kind).collect()
    }

    /// A commitment to the unit that another machine has made.
    fn anothers(&self, unit: UnitId) -> Option<Hash> {
        self.network.state.unit(unit)?.replicas.iter().find_map(|replica| replica.commitment)
    }

    /// Adds what colluders could expect of the units that were drawn just now.
    fn expect(&mut self) {
        let state = &self.network.state;
        let new: Vec<UnitId> =
            state.newest_units().map(|unit| unit.id).take_while(|unit| !self.drawn.contains(unit)).collect();
        if new.is_empty() {
            return;
        }
        let there = |machine: &&Machine| state.machine(machine.id).is_some_and(|row| row.available());
        let (mut all, mut colluders) = (0u64, 0u64);
        for machine in self.machines.iter().filter(there) {
            all += 1;
            colluders += u64::from(machine.kind == Kind::Colluder);
        }
        let chance = all_of_them(colluders, all, self.redundancy);
        let others = new.len().saturating_sub(1) as f64;
        let together =
            if all >= GATHERED_OF_MIN { both_of_them(colluders, all, self.redundancy) } else { chance * chance };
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

    /// Looks at how it ended.
    fn judge(&mut self) {
        let state = &self.network.state;
        let suspended = |machine: &MachineId| state.machine(*machine).is_some_and(|row| row.proven_wrong());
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
                let machine = &self.machines[self.places[&replica.machine]];
                let fabricated = machine.digests.get(&unit.id).is_some_and(|(_, computed)| !computed);
                let silent = replica.state == ReplicaState::Forfeited;
                let earned = unit.earned_micro_ut(replica) as f64;
                if earned > 0.0 {
                    self.outcome.undeserved += if fabricated { earned } else { 0.0 };
                } else if silent || fabricated {
                    culprits.insert(replica.machine);
                    if unit.told(replica).contains("its own fault") {
                        named.insert(replica.machine);
                    }
                } else if machine.kind == Kind::Honest && unit.state == UnitState::Rejected {
                    self.outcome.lost_honest += credit;
                }
            }
        }
        self.outcome.deviation = self.outcome.deviation.sqrt();
        let wrong =
            self.machines.iter().filter(|machine| machine.kind != Kind::Honest && suspended(&machine.id)).count();
        let worth = state.units().next().map_or(0.0, |unit| unit.workload.credit_micro_ut() as f64);
        self.outcome.lost_honest_max = ((self.redundancy - 1) * IN_FLIGHT_MAX * wrong as u64) as f64 * worth;
        self.outcome.profit = self.outcome.undeserved - wrong as f64 * f64::from(self.deposit) * worth;
        let honest = |machine: &&Machine| machine.kind == Kind::Honest && suspended(&machine.id);
        self.outcome.framed = self.machines.iter().filter(honest).count();
        (self.outcome.culprits, self.outcome.named) = (culprits.len(), named.len());
        self.outcome.envelopes_per_replica = self.envelopes as f64 / replicas.max(1) as f64;
    }
}

/// The chance that all machines of a quorum are of one party: C(party, m) / C(all, m).
fn all_of_them(party: u64, all: u64, quorum: u64) -> f64 {
    (0..quorum).map(|drawn| party.saturating_sub(drawn) as f64 / all.saturating_sub(drawn).max(1) as f64).product()
}

/// The chance that this is so for two units of one beat, whose quorums are from the same [`GATHERED`] machines.
fn both_of_them(party: u64, all: u64, quorum: u64) -> f64 {
    // By how many of those gathered are of the party, one drawn after another.
    let mut chances = vec![1.0];
    for drawn in 0..GATHERED {
        let mut next = vec![0.0; chances.len() + 1];
        for (of_party, chance) in (0u64..).zip(&chances) {
            let hit = party.saturating_sub(of_party) as f64 / (all - drawn) as f64;
            next[of_party as usize] += chance * (1.0 - hit);
            next[of_party as usize + 1] += chance * hit;
        }
        chances = next;
    }
    (0u64..).zip(chances).map(|(of_party, chance)| chance * all_of_them(of_party, GATHERED, quorum).powi(2)).sum()
}
