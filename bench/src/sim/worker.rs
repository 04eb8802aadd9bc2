//! Simulated machines that run the real worker agent, with computation replaced by a hash of the
//! inputs. Like a real result, the hash is the same on every machine, so any other answer is a lie.
//! Some machines lie, report late, stay unresponsive or lose their state.

pub(crate) mod blocks;
pub(crate) mod report;
pub(crate) mod steps;
mod verified;

use super::{
    aggregator::Aggregator,
    behaviour::Misbehaviour,
    bootstrap,
    clock::Micros,
    rng::Rng,
    verified::{CORES, JobKind},
};
use blocks::SimBlockWriter;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::sha256;
use matrixai_state::{
    blocks::BlockFindings,
    ids::{Hash, MachineId},
};
use matrixai_worker::{
    agent::{Action, Agent, Assignment, BlockWork, Event, Report, Task, TaskEnd, Verdict},
    convert,
};
use report::Secrets;
use std::collections::BTreeMap;
use steps::{StepReport, StepTasks};

/// The simulated time that a worker needs to answer from its journal of saved results.
const RECALL_US: Micros = 1_000;
/// The number of operations in one chunk of an array job.
const CHUNK_OPS: u64 = 1_000_000;
/// The number of operations in one task of a verified job, which is large enough for faults to hit
/// running leases and checks.
const VERIFIED_TASK_OPS: u64 = 200_000_000;
/// The time for which a machine serves a model, and the time that it needs for a move in a dispute.
const SERVING_US: Micros = 25_000_000;
const MOVE_US: Micros = 300_000;
/// The interval at which a member repeats that it has lost its aggregator, in milliseconds.
const LOSS_REPORT_MS: u64 = 5_000;
/// One machine in this many has an older worker, which does not play in disputes.
const OLD_ONE_IN: u64 = 5;
/// The simulated time that a worker needs to combine the weight updates of a training round.
const REDUCE_US: Micros = 50_000;
/// The time needed for a machine's own work unit. The time is long because these units are
/// repetitive and would otherwise dominate a seed's commands.
const OWN_UNIT_US: Micros = 10_000_000;

/// An action that a simulated worker asks its driver to perform.
#[derive(Debug)]
pub enum WorkerAction {
    /// Send a signed report to the ledger.
    Send { id: [u8; 16], payload: Vec<u8> },
    /// Call [`SimWorker::later`] with this timer number after the delay.
    Later { after_us: Micros, number: u64 },
}

/// The state of long-running programs that each occupy the whole machine, one after another.
#[derive(Debug)]
pub struct LongPrograms {
    /// The minimum and maximum duration of a program, in microseconds.
    lasts_us: (Micros, Micros),
    /// The worker's local time at which all assigned programs will have finished.
    free_us: Micros,
    /// The time at which the program of each lease (a time-limited assignment of work) started.
    begins_us: BTreeMap<String, Micros>,
    /// The number of programs that ran to completion.
    pub ended: u64,
    /// The number of programs that were cancelled while running.
    pub lost: u64,
}

/// An event that is delivered to a worker when its timer fires.
#[derive(Debug)]
enum Later {
    Produced { key: String, report: Report },
    Finished { key: String, end: TaskEnd },
    Draining { key: String },
    Declared { report: Report },
    Recalled { key: String, report: Option<Report> },
}

/// A simulated machine and its worker agent.
#[derive(Debug)]
pub struct SimWorker {
    /// The machine's public key.
    pub key: [u8; 32],
    /// The machine's ID.
    pub machine: MachineId,
    /// The node and session number of the session that the worker believes it has.
    pub session: Option<(u64, u64)>,
    /// The number of the latest connection attempt. Earlier attempts are abandoned, because each
    /// failure starts another attempt and concurrent ones would multiply.
    pub call: u64,
    /// Whether the worker's process is running.
    pub up: bool,
    /// The time until which the worker's network link is down.
    pub cut_until: Micros,
    agent: Agent,
    behaviour: Misbehaviour,
    has_misbehaved: bool,
    plays_disputes: bool,
    ops_per_s: u64,
    /// The factor by which the operation counts of training and array tasks are scaled. Simulated
    /// jobs are small compared with the work units that measure new machines.
    weight: u64,
    programs: Option<LongPrograms>,
    later: BTreeMap<u64, Later>,
    next: u64,
    /// The number of times that the worker's process has restarted.
    starts: u64,
    /// The time in milliseconds at which all tasks had started, as of the last report of spare
    /// capacity.
    spare_reported_ms: u64,
    /// The unacknowledged reports. Together with `secrets`, they form the journal that survives a
    /// crash.
    journal: BTreeMap<(String, u32), Report>,
    secrets: Secrets,
    step_tasks: StepTasks,
    /// The local time in milliseconds at which the machine last reported the loss of an aggregator.
    loss_reported_ms: u64,
    /// The block writer, or `None` if the machine's key is only a placeholder.
    block_writer: Option<SimBlockWriter>,
}

impl SimWorker {
    /// Creates the machine with this number, with random behaviour and speed.
    pub fn new(number: u64, cluster_id: &Hash, rng: &mut Rng) -> Self {
        let behaviour = Misbehaviour::sample(rng);
        let ops_per_s = (1 << 30) << rng.below(3);
        let block_writer = Some(SimBlockWriter {
            seed: bootstrap::seed("machine", number),
            cluster_id: *cluster_id,
            findings: None,
        });
        let (key, plays_disputes) = (bootstrap::key("machine", number), number % OLD_ONE_IN != 3);
        Self {
            agent: Agent::new(key, vec![capacity(0, false, plays_disputes)]),
            behaviour,
            plays_disputes,
            weight: 16,
            block_writer,
            ..Self::honest(key, cluster_id, ops_per_s)
        }
    }

    /// Creates an honest machine with the given key and speed.
    pub fn honest(key: [u8; 32], cluster_id: &Hash, ops_per_s: u64) -> Self {
        Self {
            key,
            machine: MachineId::of_key(cluster_id, &key),
            session: None,
            call: 0,
            up: true,
            cut_until: 0,
            agent: Agent::new(key, vec![capacity(0, false, false)]),
            behaviour: Misbehaviour::none(),
            has_misbehaved: false,
            plays_disputes: false,
            ops_per_s,
            weight: 1,
            programs: None,
            later: BTreeMap::new(),
            next: 0,
            starts: 0,
            spare_reported_ms: 0,
            journal: BTreeMap::new(),
            secrets: Secrets::default(),
            step_tasks: StepTasks::default(),
            loss_reported_ms: 0,
            block_writer: None,
        }
    }

    /// Makes the machine compute its benchmark work units, so that it passes a real spot check.
    pub fn with_true_drills(mut self) -> Self {
        self.secrets.computes_drills = true;
        self
    }

    /// Makes the machine's array tasks run programs whose durations lie in the given range of
    /// microseconds.
    pub fn with_programs(self, shortest: Micros, longest: Micros) -> Self {
        let programs = LongPrograms {
            lasts_us: (shortest, longest),
            free_us: 0,
            begins_us: BTreeMap::new(),
            ended: 0,
            lost: 0,
        };
        Self { programs: Some(programs), ..self }
    }

    /// Makes a new machine accept all kinds of jobs, whose scripts refer to it by this number. It
    /// misbehaves only later, because few machines would otherwise be measured in time.
    pub fn accept_customers(&mut self, number: u64) {
        self.secrets = Secrets::of_participant(number, self.machine);
        self.behaviour = Misbehaviour::none();
        self.agent = Agent::new(self.key, vec![capacity(0, true, self.plays_disputes)]);
    }

    /// Returns the machine's current behaviour.
    pub fn behaviour(&self) -> Misbehaviour {
        self.behaviour
    }

    /// Returns whether the worker declares that it plays in disputes.
    pub fn plays_disputes(&self) -> bool {
        self.plays_disputes
    }

    /// Returns whether the machine computes the examples that an aggregator deals to it.
    pub fn follows_steps(&self) -> bool {
        self.step_tasks.has_lease() && self.session.is_some() && !self.behaviour.unresponsive
    }

    /// Reports the machine's new checkpoints and checks, or that it cannot reach the aggregator.
    pub(crate) fn report_steps(
        &mut self,
        from: Option<&Aggregator>,
        now: u64,
    ) -> Vec<WorkerAction> {
        let mut actions = Vec::new();
        let Some(aggregator) = from else {
            if let Some(lost) = self.step_tasks.aggregator_lost()
                && now >= self.loss_reported_ms + LOSS_REPORT_MS
            {
                self.loss_reported_ms = now;
                let report = convert::report(&format!("aggregator/{now}"), 0, lost);
                self.after(RECALL_US, Later::Declared { report }, &mut actions);
            }
            return actions;
        };
        let reports = self.step_tasks.reports(aggregator, (&self.key, self.behaviour));
        for (position, StepReport { key, round, command }) in (0..).zip(reports) {
            let at_us = REDUCE_US * self.behaviour.slow + 2 * position;
            let report = convert::report(&key, round.unwrap_or(0), command);
            self.after(at_us, Later::Produced { key: key.clone(), report }, &mut actions);
            if round.is_none() {
                self.after(at_us + 1, Later::Finished { key, end: TaskEnd::Done }, &mut actions);
            }
        }
        actions
    }

    /// Sets the machine's behaviour in its future tasks, and returns whether an earlier call
    /// has made it misbehave.
    pub fn set_behaviour(&mut self, behaviour: Misbehaviour) -> bool {
        let has_misbehaved = self.has_misbehaved;
        self.has_misbehaved |= behaviour != Misbehaviour::none();
        self.behaviour = behaviour;
        has_misbehaved
    }

    /// Returns the statistics of the machine's long-running programs.
    pub fn programs(&self) -> Option<&LongPrograms> {
        self.programs.as_ref()
    }

    /// Kills the worker's process. Its journal of saved results survives.
    pub fn crash(&mut self) {
        self.up = false;
        self.session = None;
        self.later.clear();
        self.step_tasks = StepTasks::default();
    }

    /// Returns the report of a paused worker, which only makes its moves and opens its traces.
    pub(crate) fn answer_while_paused(&mut self, task: &Task) -> Option<Kind> {
        match task {
            Task::Dispute(_) => {
                Some(self.secrets.compute(&self.key, self.behaviour, task).pop()?.1)
            }
            Task::Open(_) => self.secrets.open(&self.key, self.behaviour, task),
            _ => None,
        }
    }

    /// Restarts the worker's process from its journal of saved results.
    pub fn restart(&mut self) {
        self.up = true;
        self.starts += 1;
        let kept = self.journal.values().cloned();
        let declared =
            capacity(self.starts, self.secrets.participant.is_some(), self.plays_disputes);
        self.agent = Agent::new(self.key, kept.chain([declared]).collect());
    }

    /// Returns the keys of the assignments that the worker holds, which it announces to a new
    /// session.
    pub fn holding(&self) -> Vec<String> {
        self.agent.held_keys()
    }

    /// Handles a new session with the given ledger time, or a disconnection if the time is `None`.
    pub fn connected(&mut self, ledger_ms: Option<u64>, now: u64) -> Vec<WorkerAction> {
        self.agent(
            ledger_ms.map_or(Event::Disconnected, |ledger_ms| Event::Connected { ledger_ms }),
            now,
        )
    }

    /// Handles a tick of the worker's periodic timer.
    pub fn tick(&mut self, now: u64) -> Vec<WorkerAction> {
        self.agent(Event::Tick, now)
    }

    /// Handles a new work assignment from the coordinator.
    pub fn assigned(&mut self, wire: v1::Assignment, now: u64) -> Vec<WorkerAction> {
        let ledger_ms = wire.now_ms;
        let deadline_ms = if self.behaviour.ignores_deadlines { 0 } else { wire.deadline_ms };
        let wire = v1::Assignment { deadline_ms, ..wire };
        match convert::assignment(wire) {
            Ok(assignment) => self.agent(Event::Assigned { assignment, ledger_ms }, now),
            Err(_) => Vec::new(),
        }
    }

    /// Provides the findings for the block that the worker is about to be asked to write.
    pub fn set_findings(&mut self, findings: Option<BlockFindings>) {
        self.block_writer.iter_mut().for_each(|block_writer| block_writer.findings = findings);
    }

    /// Handles the coordinator's withdrawal of a work assignment.
    pub fn withdrawn(&mut self, key: String, now: u64) -> Vec<WorkerAction> {
        self.agent(Event::Withdrawn { key }, now)
    }

    /// Handles the acknowledgement of a report. `outcomes` is empty if relaying the report failed.
    pub fn acked(
        &mut self,
        id: [u8; 16],
        outcomes: Vec<v1::Outcome>,
        now: u64,
    ) -> Vec<WorkerAction> {
        let verdicts: Vec<Verdict> = convert::verdicts(outcomes);
        self.agent(Event::Acked { id, verdicts }, now)
    }

    /// Handles a timer that has fired.
    pub fn later(&mut self, number: u64, now: u64) -> Vec<WorkerAction> {
        match self.later.remove(&number) {
            Some(Later::Produced { key, report }) => {
                self.journal.insert((key, report.part), report.clone());
                self.agent(Event::Produced { report, done_e6: 500_000 }, now)
            }
            Some(Later::Finished { key, end }) => {
                if let Some(programs) = &mut self.programs {
                    programs.ended += u64::from(programs.begins_us.remove(&key).is_some());
                }
                self.agent(Event::Finished { key, end }, now)
            }
            Some(Later::Draining { key }) => self.agent(Event::Draining { key }, now),
            Some(Later::Declared { report }) => self.agent(Event::Declared { report }, now),
            Some(Later::Recalled { key, report }) => {
                self.agent(Event::Recalled { key, report }, now)
            }
            None => Vec::new(),
        }
    }

    fn agent(&mut self, event: Event, now: u64) -> Vec<WorkerAction> {
        if !self.up {
            return Vec::new();
        }
        let mut actions = Vec::new();
        for action in self.agent.on(event, now) {
            match action {
                Action::Run(assignment) => match &assignment.task {
                    Task::Array(_) if self.programs.is_some() => {
                        self.run_program(&assignment, now, &mut actions)
                    }
                    Task::Block(work) => self.run_for_blocks(&assignment.key, work, &mut actions),
                    task if self.step_tasks.start(&assignment.key, task) => {}
                    _ => self.run(&assignment, &mut actions),
                },
                Action::Cancel { key } => {
                    self.step_tasks.cancel(&key);
                    if let Some(programs) = &mut self.programs
                        && let Some(begins_us) = programs.begins_us.remove(&key)
                    {
                        programs.lost += u64::from(begins_us < now * 1_000);
                        programs.free_us = if programs.begins_us.is_empty() {
                            now * 1_000
                        } else {
                            programs.free_us
                        };
                    }
                    self.later.retain(|_, later| match later {
                        Later::Produced { key: of, .. }
                        | Later::Finished { key: of, .. }
                        | Later::Draining { key: of } => *of != key,
                        Later::Recalled { .. } | Later::Declared { .. } => true,
                    });
                    self.after(
                        RECALL_US,
                        Later::Finished { key, end: TaskEnd::Stopped },
                        &mut actions,
                    );
                }
                Action::Recall(assignment) => {
                    let opened = self.secrets.open(&self.key, self.behaviour, &assignment.task);
                    let report = opened.map(|kind| convert::report(&assignment.key, 0, kind));
                    self.after(
                        RECALL_US,
                        Later::Recalled { key: assignment.key, report },
                        &mut actions,
                    );
                }
                Action::Send { id, report } => {
                    actions.push(WorkerAction::Send { id, payload: report.payload })
                }
                Action::Forget { key, part } => {
                    self.journal.remove(&(key, part));
                }
                // Long-running programs occupy the whole machine, so there is no spare capacity to
                // report.
                Action::AllStarted { .. } if self.programs.is_some() => {}
                Action::AllStarted { since_ms, now_ms } => {
                    if std::mem::replace(&mut self.spare_reported_ms, since_ms) != since_ms {
                        let room = Kind::DeclareRoom(v1::DeclareRoom {
                            cores: 2,
                            ..v1::DeclareRoom::default()
                        });
                        let report = convert::report(&format!("room/{now_ms}"), 0, room);
                        self.after(RECALL_US, Later::Declared { report }, &mut actions);
                    }
                }
                Action::Progress { .. } | Action::Drained | Action::Log(_) => {}
            }
        }
        actions
    }

    fn after(&mut self, after_us: Micros, later: Later, actions: &mut Vec<WorkerAction>) {
        self.next += 1;
        self.later.insert(self.next, later);
        actions.push(WorkerAction::Later { after_us, number: self.next });
    }

    fn compute(&mut self, assignment: &Assignment) -> Vec<Report> {
        let reports = self.secrets.compute(&self.key, self.behaviour, &assignment.task).into_iter();
        reports.map(|(part, kind)| convert::report(&assignment.key, part, kind)).collect()
    }

    /// Schedules a lease of one long-running program, which starts when the earlier ones have
    /// finished.
    fn run_program(&mut self, assignment: &Assignment, now: u64, actions: &mut Vec<WorkerAction>) {
        let (key, now_us) = (assignment.key.clone(), now * 1_000);
        let reports = self.compute(assignment);
        let Some(programs) = &mut self.programs else { return };
        let (shortest, longest) = programs.lasts_us;
        let begins_us = programs.free_us.max(now_us);
        let drawn = sha256(&[&self.key, key.as_bytes()]);
        let part = u128::from(u32::from_le_bytes([drawn[0], drawn[1], drawn[2], drawn[3]]));
        let lasts_us = shortest + ((part * u128::from(longest - shortest)) >> 32) as u64;
        programs.free_us = begins_us + lasts_us;
        programs.begins_us.insert(key.clone(), begins_us);
        let over_us = programs.free_us - now_us;
        // The lease has a single task, so it has no unstarted work left.
        self.after(RECALL_US, Later::Draining { key: key.clone() }, actions);
        for report in reports {
            self.after(over_us, Later::Produced { key: key.clone(), report }, actions);
        }
        self.after(over_us + 1, Later::Finished { key, end: TaskEnd::Done }, actions);
    }

    fn run_for_blocks(&mut self, key: &str, work: &BlockWork, actions: &mut Vec<WorkerAction>) {
        let took_us = if matches!(work, BlockWork::OwnUnit { .. }) {
            OWN_UNIT_US
        } else {
            REDUCE_US * self.behaviour.slow
        };
        if let Some(kind) = self
            .block_writer
            .as_ref()
            .and_then(|block_writer| block_writer.report(self.behaviour, work))
        {
            self.after(
                took_us,
                Later::Produced { key: key.to_owned(), report: convert::report(key, 0, kind) },
                actions,
            );
        }
        self.after(
            took_us + 1,
            Later::Finished { key: key.to_owned(), end: TaskEnd::Done },
            actions,
        );
    }

    fn run(&mut self, assignment: &Assignment, actions: &mut Vec<WorkerAction>) {
        let key = assignment.key.clone();
        let ops = match &assignment.task {
            Task::Drill(drill) => drill.workload.ops(),
            Task::Train(train) => self.weight * train.context.spec.task_ops(),
            Task::Replay(replay) => self.weight * replay.context.spec.task_ops(),
            Task::Array(array)
                if verified::script_of(array).is_some_and(|of| of.kind == JobKind::Serving) =>
            {
                self.ops_per_s * (SERVING_US / 1_000_000)
            }
            Task::Dispute(_) => self.ops_per_s * MOVE_US / 1_000_000,
            Task::Array(array) if verified::script_of(array).is_some() => {
                u64::from(array.end - array.first) * VERIFIED_TASK_OPS
            }
            Task::CheckAnswer(_) | Task::Rerun(_) => VERIFIED_TASK_OPS,
            // Each chunk takes a few milliseconds, and each report adds a fixed delay.
            Task::Array(array) => self.weight * u64::from(array.end - array.first) * CHUNK_OPS,
            Task::Reduce(_)
            | Task::RowChallenge(_)
            | Task::Reveal(_)
            | Task::Open(_)
            | Task::PublishArtifacts(_)
            | Task::Steps(_)
            | Task::Check(_)
            | Task::Deliver(_)
            | Task::Block(_)
            | Task::ReturnChunks(_)
            | Task::BeginRental(_) => 0,
        };
        let each_us = REDUCE_US + ops * 1_000_000 / self.ops_per_s * self.behaviour.slow;
        let mut at_us = 0;
        if let Task::Array(array) = &assignment.task {
            // The last of the leased tasks start halfway through the simulated run time.
            self.after(each_us / 2, Later::Draining { key: key.clone() }, actions);
            if array.checkpoint.is_some() {
                let report = report::checkpoint(array, &self.key);
                self.after(each_us / 4, Later::Declared { report }, actions);
            }
        }
        for report in self.compute(assignment) {
            at_us += each_us;
            self.after(at_us, Later::Produced { key: key.clone(), report }, actions);
        }
        self.after(at_us + 1, Later::Finished { key, end: TaskEnd::Done }, actions);
    }
}

/// Builds the report with the capacity declaration that a worker sends each time it starts.
fn capacity(start: u64, runs_all_jobs: bool, plays_disputes: bool) -> Report {
    convert::report(&format!("capacity/{start}"), 0, declaration(runs_all_jobs, plays_disputes))
}

/// Builds a worker's declaration of its capacity and its features.
pub(crate) fn declaration(runs_all_jobs: bool, plays_disputes: bool) -> Kind {
    let (containers, internet) = ("renters".to_owned(), "none".to_owned());
    let features = Some(Box::new(v1::Features {
        containers,
        internet,
        streams: runs_all_jobs,
        inference: runs_all_jobs,
        verified_programs: runs_all_jobs,
        step_sync: runs_all_jobs,
        disputes: plays_disputes,
        ..v1::Features::default()
    }));
    Kind::DeclareCapacity(v1::DeclareCapacity {
        cores: CORES,
        programs: "renters".to_owned(),
        features,
        ..v1::DeclareCapacity::default()
    })
}
