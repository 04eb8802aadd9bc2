//! Simulated machines: the shipped agent, with runners whose "computing" is a hash of the inputs. The same hash comes out
//! on every machine, as real results do, and whoever answers anything else is a liar. Some are: they lie, come late, keep
//! silent, or forget everything.

pub(crate) mod blocks;
pub(crate) mod report;

use super::{clock::Micros, found, rng::Rng};
use blocks::Scrivener;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::sha256;
use matrixai_state::{
    blocks::BlockFindings,
    ids::{Hash, MachineId},
};
use matrixai_worker::{
    agent::{Action, Agent, Assignment, BlockWork, End, Event, Report, Task, Verdict},
    convert,
};
use report::Secrets;
use std::collections::BTreeMap;

/// Time that an answer out of the journal takes.
const RECALL_US: Micros = 1_000;
/// Operations of an array's block.
const BLOCK_OPS: u64 = 1_000_000;
/// Time that a reduction takes.
const REDUCE_US: Micros = 50_000;
/// Time that an own unit takes. They are the same over and over, and would be most of a seed's commands.
const OWN_UNIT_US: Micros = 10_000_000;

/// How a machine differs from an honest one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Habits {
    pub(super) lies_about_drills: bool,
    pub(super) lies_about_deltas: bool,
    pub(super) lies_about_traces: bool,
    pub(super) lies_about_models: bool,
    pub(super) lies_about_replays: bool,
    pub(super) keeps_silent: bool,
    pub(super) fails: bool,
    /// Goes on when its lease is over, and reports then.
    pub(super) ignores_deadlines: bool,
    /// Takes so many times as long.
    pub(super) slow: u64,
}

impl Habits {
    /// Habits as they are found: two machines in three are honest.
    pub fn draw(rng: &mut Rng) -> Self {
        let mut habits = Self { slow: 1, ..Self::default() };
        match rng.below(24) {
            0 => habits.lies_about_drills = true,
            1 => habits.lies_about_deltas = true,
            2 => habits.lies_about_traces = true,
            3 => habits.lies_about_models = true,
            4 => habits.lies_about_replays = true,
            5 => habits.keeps_silent = true,
            6 => habits.fails = true,
            7 => habits.slow = 40,
            8 | 9 => (habits.slow, habits.ignores_deadlines) = (400, true),
            _ => {}
        }
        habits
    }
}

/// What a worker wants done.
#[derive(Debug)]
pub enum Wish {
    /// Carry a signed report to the ledger.
    Send { id: [u8; 16], payload: Vec<u8> },
    /// Call [`Worker::later`] with this number after so long.
    Later { after_us: Micros, number: u64 },
}

/// Programs that take a whole machine for a while, one after the other.
#[derive(Debug)]
pub struct Programs {
    /// The shortest and the longest, microseconds.
    lasts_us: (Micros, Micros),
    /// When those that were given are over, by the worker's own time.
    free_us: Micros,
    /// When each lease's begin.
    begins_us: BTreeMap<String, Micros>,
    /// Those that ended by themselves.
    pub ended: u64,
    /// Those that were ended under way.
    pub lost: u64,
}

/// Something that happens to a worker later.
#[derive(Debug)]
enum Later {
    Produced { key: String, report: Report },
    Finished { key: String, end: End },
    Draining { key: String },
    Declared { report: Report },
    Recalled { key: String, report: Option<Report> },
}

/// One machine and its worker.
#[derive(Debug)]
pub struct Worker {
    /// Its machine key.
    pub key: [u8; 32],
    /// Its machine.
    pub machine: MachineId,
    /// The session that it believes to have: a node, and the session's number.
    pub session: Option<(u64, u64)>,
    /// Its newest call of a coordinator: earlier ones are given up. Each call that fails makes another, so two that went on side by
    /// side would become four.
    pub call: u64,
    /// Whether its process runs.
    pub up: bool,
    /// The time until which its link is down.
    pub cut_until: Micros,
    agent: Agent,
    habits: Habits,
    ops_per_s: u64,
    /// How many times their operations trainings and tasks are: those of simulations are small, and units for newcomers are not.
    weight: u64,
    programs: Option<Programs>,
    later: BTreeMap<u64, Later>,
    next: u64,
    /// How often its process came back.
    starts: u64,
    /// Since when all had begun when it last said what room that leaves, ms.
    said_ms: u64,
    /// The journal: reports without an acknowledgement, and what opens commitments and seals.
    journal: BTreeMap<(String, u32), Report>,
    secrets: Secrets,
    /// None where its key is not a real one.
    scrivener: Option<Scrivener>,
}

impl Worker {
    /// A machine by its number.
    pub fn new(number: u64, cluster_id: &Hash, rng: &mut Rng) -> Self {
        let habits = Habits::draw(rng);
        let ops_per_s = (1 << 30) << rng.below(3);
        let scrivener =
            Some(Scrivener { seed: found::seed("machine", number), cluster_id: *cluster_id, findings: None });
        Self { habits, weight: 16, scrivener, ..Self::honest(found::key("machine", number), cluster_id, ops_per_s) }
    }

    /// An honest machine of a key, and how fast it is.
    pub fn honest(key: [u8; 32], cluster_id: &Hash, ops_per_s: u64) -> Self {
        Self {
            key,
            machine: MachineId::of_key(cluster_id, &key),
            session: None,
            call: 0,
            up: true,
            cut_until: 0,
            agent: Agent::new(key, vec![capacity(0)]),
            habits: Habits { slow: 1, ..Habits::default() },
            ops_per_s,
            weight: 1,
            programs: None,
            later: BTreeMap::new(),
            next: 0,
            starts: 0,
            said_ms: 0,
            journal: BTreeMap::new(),
            secrets: Secrets::default(),
            scrivener: None,
        }
    }

    /// One whose arrays run programs that last from `least` to `most` microseconds.
    pub fn with_programs(self, least: Micros, most: Micros) -> Self {
        let programs = Programs { lasts_us: (least, most), free_us: 0, begins_us: BTreeMap::new(), ended: 0, lost: 0 };
        Self { programs: Some(programs), ..self }
    }

    /// What became of its programs.
    pub fn programs(&self) -> Option<&Programs> {
        self.programs.as_ref()
    }

    /// The process dies; its journal stays.
    pub fn crash(&mut self) {
        self.up = false;
        self.session = None;
        self.later.clear();
    }

    /// It comes back with what the journal holds.
    pub fn restart(&mut self) {
        self.up = true;
        self.starts += 1;
        let kept = self.journal.values().cloned();
        self.agent = Agent::new(self.key, kept.chain([capacity(self.starts)]).collect());
    }

    /// What a new session is told.
    pub fn holding(&self) -> Vec<String> {
        self.agent.holding()
    }

    /// Welcomed, or cut off.
    pub fn connected(&mut self, ledger_ms: Option<u64>, now: u64) -> Vec<Wish> {
        self.agent(ledger_ms.map_or(Event::Disconnected, |ledger_ms| Event::Connected { ledger_ms }), now)
    }

    /// Time has passed.
    pub fn tick(&mut self, now: u64) -> Vec<Wish> {
        self.agent(Event::Tick, now)
    }

    /// Something is owed.
    pub fn assigned(&mut self, wire: v1::Assignment, now: u64) -> Vec<Wish> {
        let ledger_ms = wire.now_ms;
        let deadline_ms = if self.habits.ignores_deadlines { 0 } else { wire.deadline_ms };
        let wire = v1::Assignment { deadline_ms, ..wire };
        match convert::assignment(wire) {
            Ok(assignment) => self.agent(Event::Assigned { assignment, ledger_ms }, now),
            Err(_) => Vec::new(),
        }
    }

    /// What the block comes to that it is about to be asked to write.
    pub fn knows(&mut self, findings: Option<BlockFindings>) {
        self.scrivener.iter_mut().for_each(|scrivener| scrivener.findings = findings);
    }

    /// It is not owed any more.
    pub fn withdrawn(&mut self, key: String, now: u64) -> Vec<Wish> {
        self.agent(Event::Withdrawn { key }, now)
    }

    /// A report was answered; nothing in it when the relay failed.
    pub fn acked(&mut self, id: [u8; 16], outcomes: Vec<v1::Outcome>, now: u64) -> Vec<Wish> {
        let verdicts: Vec<Verdict> = convert::verdicts(outcomes);
        self.agent(Event::Acked { id, verdicts }, now)
    }

    /// The time of something has come.
    pub fn later(&mut self, number: u64, now: u64) -> Vec<Wish> {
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
            Some(Later::Recalled { key, report }) => self.agent(Event::Recalled { key, report }, now),
            None => Vec::new(),
        }
    }

    fn agent(&mut self, event: Event, now: u64) -> Vec<Wish> {
        if !self.up {
            return Vec::new();
        }
        let mut actions = Vec::new();
        for action in self.agent.on(event, now) {
            match action {
                Action::Run(assignment) => match &assignment.task {
                    Task::Array(_) if self.programs.is_some() => self.run_program(&assignment, now, &mut actions),
                    Task::Block(work) => self.run_for_blocks(&assignment.key, work, &mut actions),
                    _ => self.run(&assignment, &mut actions),
                },
                Action::Cancel { key } => {
                    if let Some(programs) = &mut self.programs
                        && let Some(begins_us) = programs.begins_us.remove(&key)
                    {
                        programs.lost += u64::from(begins_us < now * 1_000);
                        programs.free_us = if programs.begins_us.is_empty() { now * 1_000 } else { programs.free_us };
                    }
                    self.later.retain(|_, later| match later {
                        Later::Produced { key: of, .. }
                        | Later::Finished { key: of, .. }
                        | Later::Draining { key: of } => *of != key,
                        Later::Recalled { .. } | Later::Declared { .. } => true,
                    });
                    self.after(RECALL_US, Later::Finished { key, end: End::Stopped }, &mut actions);
                }
                Action::Recall(assignment) => {
                    let report = self.secrets.open(&self.key, self.habits, &assignment);
                    self.after(RECALL_US, Later::Recalled { key: assignment.key, report }, &mut actions);
                }
                Action::Send { id, report } => actions.push(Wish::Send { id, payload: report.payload }),
                Action::Forget { key, part } => {
                    self.journal.remove(&(key, part));
                }
                // They leave no room.
                Action::AllBegun { .. } if self.programs.is_some() => {}
                Action::AllBegun { since_ms, now_ms } => {
                    if std::mem::replace(&mut self.said_ms, since_ms) != since_ms {
                        let room = Kind::DeclareRoom(v1::DeclareRoom { cores: 2, ..v1::DeclareRoom::default() });
                        let report = convert::report(&format!("room/{now_ms}"), 0, room);
                        self.after(RECALL_US, Later::Declared { report }, &mut actions);
                    }
                }
                Action::Progress { .. } | Action::Parted | Action::Note(_) => {}
            }
        }
        actions
    }

    fn after(&mut self, after_us: Micros, later: Later, actions: &mut Vec<Wish>) {
        self.next += 1;
        self.later.insert(self.next, later);
        actions.push(Wish::Later { after_us, number: self.next });
    }

    /// A lease of one program, which begins when those before it are over.
    fn run_program(&mut self, assignment: &Assignment, now: u64, actions: &mut Vec<Wish>) {
        let (key, now_us) = (assignment.key.clone(), now * 1_000);
        let reports = self.secrets.compute(&self.key, self.habits, assignment);
        let Some(programs) = &mut self.programs else { return };
        let (least, most) = programs.lasts_us;
        let begins_us = programs.free_us.max(now_us);
        let drawn = sha256(&[&self.key, key.as_bytes()]);
        let part = u128::from(u32::from_le_bytes([drawn[0], drawn[1], drawn[2], drawn[3]]));
        let lasts_us = least + ((part * u128::from(most - least)) >> 32) as u64;
        programs.free_us = begins_us + lasts_us;
        programs.begins_us.insert(key.clone(), begins_us);
        let over_us = programs.free_us - now_us;
        // Everything of it has begun.
        self.after(RECALL_US, Later::Draining { key: key.clone() }, actions);
        for report in reports {
            self.after(over_us, Later::Produced { key: key.clone(), report }, actions);
        }
        self.after(over_us + 1, Later::Finished { key, end: End::Done }, actions);
    }

    fn run_for_blocks(&mut self, key: &str, work: &BlockWork, actions: &mut Vec<Wish>) {
        let took_us =
            if matches!(work, BlockWork::OwnUnit { .. }) { OWN_UNIT_US } else { REDUCE_US * self.habits.slow };
        if let Some(kind) = self.scrivener.as_ref().and_then(|scrivener| scrivener.report(self.habits, work)) {
            self.after(took_us, Later::Produced { key: key.to_owned(), report: convert::report(key, 0, kind) }, actions);
        }
        self.after(took_us + 1, Later::Finished { key: key.to_owned(), end: End::Done }, actions);
    }

    fn run(&mut self, assignment: &Assignment, actions: &mut Vec<Wish>) {
        let key = assignment.key.clone();
        let ops = match &assignment.task {
            Task::Drill(drill) => drill.workload.ops(),
            Task::Train(train) => self.weight * train.context.spec.task_ops(),
            Task::Replay(replay) => self.weight * replay.context.spec.task_ops(),
            // Some milliseconds a block, and a pause of one report.
            Task::Array(array) => self.weight * u64::from(array.end - array.first) * BLOCK_OPS,
            Task::Reduce(_)
            | Task::Rows(_)
            | Task::Reveal(_)
            | Task::Open(_)
            | Task::Show(_)
            | Task::Block(_)
            | Task::Return(_)
            | Task::Begin(_) => 0,
        };
        let each_us = REDUCE_US + ops * 1_000_000 / self.ops_per_s * self.habits.slow;
        let mut at_us = 0;
        if let Task::Array(array) = &assignment.task {
            // Its last tasks have begun halfway.
            self.after(each_us / 2, Later::Draining { key: key.clone() }, actions);
            if array.checkpoint.is_some() {
                let report = report::checkpoint(array, &self.key);
                self.after(each_us / 4, Later::Declared { report }, actions);
            }
        }
        for report in self.secrets.compute(&self.key, self.habits, assignment) {
            at_us += each_us;
            self.after(at_us, Later::Produced { key: key.clone(), report }, actions);
        }
        self.after(at_us + 1, Later::Finished { key, end: End::Done }, actions);
    }
}

/// What a worker takes of arrays, which it says each time that it starts.
fn capacity(start: u64) -> Report {
    let (containers, internet) = ("renters".to_owned(), "none".to_owned());
    let features = Some(Box::new(v1::Features { containers, internet, ..v1::Features::default() }));
    let declared =
        v1::DeclareCapacity { cores: 4, programs: "renters".to_owned(), features, ..v1::DeclareCapacity::default() };
    convert::report(&format!("capacity/{start}"), 0, Kind::DeclareCapacity(declared))
}
