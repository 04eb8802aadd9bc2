//! Simulated machines around a [`World`]. They carry out their assignments at their own speed,
//! honestly or not.
//!
//! Their "computation" is a hash of the inputs. Like the real one it is the same on every machine,
//! so any other answer is a lie. Every report goes through `State::apply` as an envelope. After
//! each entry, `World::apply` checks the invariants and a second replica, and this module checks
//! that money is conserved.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used)]

pub mod jobs;
pub mod referee;
pub mod reports;

use crate::common::{TestGenesis, World, key};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::drilling::Kernel;
use matrixai_state::{
    Assignment, Outcome, Task,
    ids::{CampaignId, JobId, MachineId},
    jobs::{JobRow, JobState, MemberStatus},
    money::{MAI, Money},
};
use reports::{needs_slot, report};

/// The default step of the simulated clock, in ms.
const STEP_MS: u64 = 20;
/// The time in ms after which a machine that is down is declared lost.
const TIMEOUT_MS: u64 = 5_000;
const BEAT_MS: u64 = 1_000;
const ROUND_TRIP_US: u64 = 2_000;

/// The parameters of an `fgemm` unit: 64 products of size 64 x 64 x 64, or 33,554,432 operations. A
/// machine of 64 Mop/s needs half a second.
const UNIT_PARAMS: [u32; 8] = [64, 64, 64, 64, 0, 0, 0, 0];
/// The simulated validation result: correct predictions of the first and last model, and the number
/// of rows.
pub const COUNTS: (u32, u32, u32) = (10, 95, 100);

/// The ways in which a simulated machine deviates from an honest one.
#[derive(Debug, Clone, Default)]
pub struct Behaviour {
    pub lie_drill: bool,
    /// Whether the machine colludes: it reports the same made-up result as other colluding
    /// machines.
    pub agree_drill: bool,
    pub mute_reveal: bool,
    pub mute_rows: bool,
    pub lie_delta: bool,
    /// Whether the machine commits to a training trace that no honest replay produces.
    pub lie_trace: bool,
    /// Whether the machine opens with the correct root although it sealed a different one.
    pub forge_opening: bool,
    pub mute_open: bool,
    pub cannot_open: bool,
    pub lie_reduce: bool,
    pub mute_reduce: bool,
    pub bad_data: bool,
    pub lie_replay: bool,
    pub lie_count: bool,
    pub mute_replay: bool,
    pub fail_train: bool,
    pub mute_train: bool,
    /// For a language model, whether the machine reports a failed proof condition (this field) or a
    /// divergence in the second round (the next).
    pub condition_fails: bool,
    pub diverges: bool,
    /// Whether the machine recomputes other members' segments during the reduction, as a worker
    /// does when their deltas are withheld.
    pub computes_deltas: bool,
    /// A virtual worker whose delta the machine reports as false, regardless of its value.
    pub slanders: Option<u32>,
    /// Whether the machine never moves in a dispute.
    pub mute_dispute: bool,
    /// Whether the machine, as a challenger, names evidence that it never stores.
    pub withholds_evidence: bool,
    /// Whether the machine, as a challenger, gives false evidence in order to lose.
    pub loses_on_purpose: bool,
    /// Whether the machine reports other hashes for the models that it recomputes in a replay.
    pub lie_remade: bool,
    /// Whether the machine copies the claimed delta into its replay.
    pub confirms_anything: bool,
}

/// A simulated machine with its worker.
#[derive(Debug)]
pub struct Worker {
    pub name: String,
    pub owner: String,
    pub id: MachineId,
    pub ops_per_s: u64,
    pub behaviour: Behaviour,
    pub up: bool,
    since_ms: u64,
    /// The key and start time of the assignment that the machine is running.
    running: Option<(String, u64)>,
}

#[derive(Debug)]
pub struct Sim {
    pub world: World,
    pub workers: Vec<Worker>,
    /// The machine and refusal name of every refused report.
    pub refused: Vec<(String, &'static str)>,
    /// The kind, subject and text of every event so far.
    pub events: Vec<(&'static str, [u8; 20], String)>,
    pub step_ms: u64,
    /// The ledger time after which [`Self::until`] gives up, in ms.
    pub patience_ms: u64,
    /// Whether the coordinators find the artifacts that a dispute about storage names.
    pub stores_artifacts: bool,
    next_beat_ms: u64,
}

impl Sim {
    /// Creates a network with a buyer and one machine for each speed, each with its own owner.
    pub fn new(speeds: &[u64]) -> Self {
        Self::with_genesis(&TestGenesis::default(), speeds)
    }

    /// Creates a simulated cluster as `new` does, with custom genesis parameters.
    pub fn with_genesis(genesis: &TestGenesis, speeds: &[u64]) -> Self {
        let mut world = World::new(genesis);
        let next_beat_ms = world.now_ms + BEAT_MS;
        let faucet = || Kind::FaucetDraw(v1::FaucetDraw { amount: (100 * MAI).to_string() });
        let done = world
            .submit("buyer", vec![Kind::CreateAccount(v1::CreateAccount::default()), faucet()]);
        assert_eq!(
            done.outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Done { .. })).count(),
            2
        );
        let mut sim = Self {
            world,
            workers: Vec::new(),
            refused: Vec::new(),
            events: Vec::new(),
            step_ms: STEP_MS,
            patience_ms: 900_000,
            stores_artifacts: true,
            next_beat_ms,
        };
        for speed in speeds {
            sim.join(*speed);
        }
        sim
    }

    /// Adds a machine with a new owner.
    pub fn join(&mut self, ops_per_s: u64) {
        let number = self.workers.len() + 1;
        let (name, owner) = (format!("m{number}"), format!("t{number}"));
        self.join_as(&name, &owner, ops_per_s);
    }

    pub fn join_as(&mut self, name: &str, owner: &str, ops_per_s: u64) {
        let enrol = Kind::EnrolMachine(v1::EnrolMachine {
            machine_key: key(name).to_vec(),
            possession: vec![0; 64],
            inventory: Some(v1::Inventory {
                isa: vec!["fma".into()],
                cores: 1,
                ram_bytes: 1 << 30,
                ..v1::Inventory::default()
            }),
        });
        self.world.submit(owner, vec![Kind::CreateAccount(v1::CreateAccount::default())]);
        assert!(matches!(self.world.submit_one(owner, enrol), Outcome::Done { .. }));
        let id = self.world.machine(name);
        self.workers.push(Worker {
            name: name.into(),
            owner: owner.into(),
            id,
            ops_per_s,
            behaviour: Behaviour::default(),
            up: true,
            since_ms: 0,
            running: None,
        });
        self.online(id);
    }

    fn online(&mut self, machine: MachineId) {
        let online =
            v1::MachineOnline { machine: machine.0.to_vec(), round_trip_us: ROUND_TRIP_US };
        assert_eq!(self.send("n1", Kind::MachineOnline(online)), Outcome::DONE);
    }

    pub fn worker(&mut self, name: &str) -> &mut Worker {
        self.workers.iter_mut().find(|worker| worker.name == name).unwrap()
    }

    pub fn behaviour(&mut self, name: &str) -> &mut Behaviour {
        &mut self.worker(name).behaviour
    }

    /// Stops a machine. The coordinators notice after the timeout.
    pub fn kill(&mut self, name: &str) {
        let now = self.world.now_ms;
        let worker = self.worker(name);
        (worker.up, worker.since_ms, worker.running) = (false, now, None);
    }

    /// Restarts a machine, which has forgotten what it was running.
    pub fn revive(&mut self, name: &str) {
        let worker = self.worker(name);
        worker.up = true;
        let id = worker.id;
        self.online(id);
    }

    /// Submits one command, checks that money is conserved, and records the events.
    pub fn send(&mut self, signer: &str, command: Kind) -> Outcome {
        let outcome = self.world.submit_one(signer, command);
        self.after_entry();
        outcome
    }

    fn after_entry(&mut self) {
        let all = self
            .world
            .state
            .accounts()
            .map(|row| row.balance.units() + row.held.units())
            .sum::<u128>();
        let state = &self.world.state;
        assert_eq!(all, state.minted().units() - state.burned().units(), "money is conserved");
        let events = self
            .world
            .last
            .events
            .iter()
            .map(|event| (event.kind, event.subject, event.text.clone()));
        self.events.extend(events);
    }

    pub fn count(&self, kind: &str) -> usize {
        self.events.iter().filter(|(other, _, _)| *other == kind).count()
    }

    /// Publishes a benchmark campaign of small `fgemm` (matrix product) work units.
    pub fn campaign(&mut self, units: u32, redundancy: u32, interval_ms: u64) -> CampaignId {
        let campaign = Kind::PublishCampaign(v1::PublishCampaign {
            kernel: "fgemm".into(),
            params: UNIT_PARAMS.to_vec(),
            units,
            redundancy,
            interval_ms,
            adaptive: false,
            reward: String::new(),
            program: Vec::new(),
        });
        match self.send("admin", campaign) {
            Outcome::Done { id: Some(id) } => CampaignId(id),
            other => panic!("{other:?}"),
        }
    }

    /// Runs benchmark (drilling) campaigns until every machine has a reliable speed.
    pub fn measure(&mut self) {
        let redundancy = self.workers.len().min(3) as u32;
        let campaign = self.campaign(8, redundancy.max(2), 0);
        self.until("all units are decided", |sim| {
            let row = sim.world.state.campaign(campaign).unwrap();
            row.accepted + row.rejected + row.void == row.units
        });
        // With four machines and quorums of three, some machines may have been sampled fewer than
        // five times.
        let provisional =
            |sim: &Self| sim.workers.iter().any(|worker| sim.fgemm(&worker.name).is_none());
        if provisional(self) {
            self.measure();
        }
    }

    /// Returns a machine's measured `fgemm` speed, or `None` while it is provisional.
    pub fn fgemm(&self, name: &str) -> Option<u64> {
        let id = self.world.machine(name);
        let power = self.world.state.power(id)?;
        power
            .speeds
            .get(&Kernel::Fgemm)
            .filter(|speed| !speed.provisional())
            .map(|speed| speed.median())
    }

    /// Offers a machine at `price_mai` MAI per hour.
    pub fn offer(&mut self, name: &str, price_mai: u128) {
        let owner = self.worker(name).owner.clone();
        let offer = Kind::MakeOffer(v1::MakeOffer {
            machine: self.world.machine(name).0.to_vec(),
            price_per_hour: (price_mai * MAI).to_string(),
            duration_min_s: 1,
            duration_max_s: 86_400,
            expires_ms: self.world.now_ms + 86_400_000,
            ..v1::MakeOffer::default()
        });
        assert!(matches!(self.send(&owner, offer), Outcome::Done { .. }));
    }

    /// Offers the first `count` machines at 1, 2, … MAI an hour.
    pub fn offer_all(&mut self, count: usize) {
        let names: Vec<String> =
            self.workers.iter().take(count).map(|worker| worker.name.clone()).collect();
        names.iter().zip(1..).for_each(|(name, price)| self.offer(name, price));
    }

    pub fn submit(&mut self, machines: u32, spec: v1::TrainingSpec, duration_s: u64) -> JobId {
        self.submit_with_verifiers(machines, spec, duration_s, String::new())
    }

    pub fn submit_with_verifiers(
        &mut self,
        machines: u32,
        spec: v1::TrainingSpec,
        duration_s: u64,
        verifier_query: String,
    ) -> JobId {
        let order = v1::OrderTerms {
            machines,
            price_limit: (20 * MAI).to_string(),
            total_limit: (60 * MAI).to_string(),
            duration_s,
            start_deadline_s: 30,
            query: Default::default(),
        };
        let submit = v1::SubmitTraining {
            in_house: false,
            trust: None,
            name: "digits".into(),
            verifier_query,
            spec: Some(spec),
            order: Some(order),
            vault: Vec::new(),
        };
        match self.send("buyer", Kind::SubmitTraining(submit)) {
            Outcome::Done { id: Some(id) } => JobId(id),
            other => panic!("{other:?}"),
        }
    }

    pub fn job(&self, job: JobId) -> &JobRow {
        self.world.state.job(job).unwrap()
    }

    pub fn standing(&self, job: JobId, name: &str) -> MemberStatus {
        let id = self.world.machine(name);
        self.job(job).members.iter().find(|member| member.machine == id).unwrap().status
    }

    pub fn name_of(&self, machine: MachineId) -> String {
        self.workers.iter().find(|worker| worker.id == machine).unwrap().name.clone()
    }

    pub fn balance(&self, name: &str) -> Money {
        self.world.state.account(self.world.account(name)).unwrap().balance
    }

    /// Runs until a condition holds, and panics after `patience_ms` of ledger time.
    pub fn until(&mut self, description: &str, condition: impl Fn(&Sim) -> bool) {
        let end_ms = self.world.now_ms + self.patience_ms;
        while !condition(self) {
            assert!(
                self.world.now_ms < end_ms,
                "{description}: not in time; refused: {:?}",
                self.refused
            );
            self.step();
        }
    }

    pub fn until_closed(&mut self, job: JobId) -> JobState {
        self.until("the job is closed", |sim| sim.job(job).state.closed());
        self.job(job).state
    }

    pub fn run_for(&mut self, ms: u64) {
        let end_ms = self.world.now_ms + ms;
        while self.world.now_ms < end_ms {
            self.step();
        }
    }

    /// Advances the clock without any activity, not even rounds of the randomness beacon.
    pub fn skip(&mut self, ms: u64) {
        self.world.now_ms += ms;
        self.world.tick();
        self.after_entry();
    }

    /// Advances the simulation by one step: a beacon round if one is due, the coordinators'
    /// findings, timeouts, and the machines' finished work.
    pub fn step(&mut self) {
        self.world.now_ms += self.step_ms;
        let now = self.world.now_ms;
        if now >= self.next_beat_ms {
            self.next_beat_ms = now + BEAT_MS;
            let beat = self.world.beat_of(&[1, 2, 3]);
            assert_eq!(self.send("n1", beat), Outcome::DONE);
        }
        for node in ["n1", "n2"] {
            let cases: Vec<_> =
                self.world.state.pending_inquiries(crate::common::node(node)).collect();
            for case in cases {
                assert_eq!(self.send(node, reports::finding(&case)), Outcome::DONE);
            }
        }
        self.judge_rounds();
        for index in 0..self.workers.len() {
            let worker = &self.workers[index];
            let online = self.world.state.machine(worker.id).unwrap().online;
            if worker.up {
                self.work(index);
            } else if online && now >= worker.since_ms + TIMEOUT_MS {
                let lost = v1::MachineLost { machine: worker.id.0.to_vec(), silent_ms: 0 };
                assert_eq!(self.send("n1", Kind::MachineLost(lost)), Outcome::DONE);
            }
        }
    }

    /// Submits the reports of one machine's assignments that have had enough time to finish.
    fn work(&mut self, index: usize) {
        let owed = self.world.state.assignments(self.workers[index].id);
        let slot = owed
            .iter()
            .find(|assignment| needs_slot(&assignment.task))
            .map(|assignment| assignment.key.clone());
        let running = self.workers[index].running.as_ref().map(|(key, _)| key.clone());
        if slot != running {
            let now = self.world.now_ms;
            self.workers[index].running = slot.map(|key| (key, now));
        }
        for assignment in owed {
            if let Some(report) = self.report(index, &assignment) {
                let name = self.workers[index].name.clone();
                if let Outcome::Refused(refusal) = self.send(&name, report) {
                    self.refused.push((name, refusal.name()));
                }
            }
        }
    }

    /// Returns the machine's report for an assignment, if it has one ready.
    fn report(&mut self, index: usize, assignment: &Assignment) -> Option<Kind> {
        let ops = match &assignment.task {
            Task::Drill { workload, .. } => workload.ops(),
            Task::Train { context, .. } | Task::Replay { context, .. } => context.spec.task_ops(),
            Task::Reveal { .. }
            | Task::ShowRows { .. }
            | Task::Reduce { .. }
            | Task::Open { .. }
            | Task::Show { .. }
            | Task::CheckAnswer { .. }
            | Task::Rerun { .. }
            | Task::Dispute { .. }
            | Task::Member(_)
            | Task::Block(_)
            | Task::Array { .. }
            | Task::ReturnBlocks { .. }
            | Task::Begin { .. } => 0,
        };
        let now = self.world.now_ms;
        let worker = &mut self.workers[index];
        if let (true, Some((_, since))) = (ops > 0, worker.running.as_mut()) {
            if now.saturating_sub(*since) < ops * 1_000 / worker.ops_per_s {
                return None;
            }
            *since = now;
        }
        report(&self.world.state, &self.workers[index], assignment)
    }
}
