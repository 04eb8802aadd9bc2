//! The faults that the simulator injects, about one every ten seconds, and their seeded random
//! schedule.

use super::{clock::Micros, rng::Rng};

/// The range of the interval between two faults, in microseconds.
const PAUSE_US: (Micros, Micros) = (5_000_000, 15_000_000);
/// The range of the duration of a temporary fault.
const DURATION_US: (Micros, Micros) = (1_000_000, 10_000_000);
/// The range of the time for which a crashed node stays down.
const DOWN_US: (Micros, Micros) = (100_000, 8_000_000);
/// The range of a long outage, after which a node is behind the start of the compacted log.
const LONG_OUTAGE_US: (Micros, Micros) = (20_000_000, 45_000_000);
/// The range of an outage of a worker's link, which covers times both shorter and longer than jobs
/// wait for a machine.
const OUTAGE_US: (Micros, Micros) = (2_000_000, 40_000_000);
/// The range of the time before the recovery phase at which a node leaves until that phase. This
/// happens in one simulation in `ABSENT_ONE_IN`.
const ABSENT_US: (Micros, Micros) = (40_000_000, 70_000_000);
const ABSENT_ONE_IN: u64 = 2;
/// The range of the time for which all machines are suspended, which is far longer than ledger time
/// may lag after they resume.
const SLEEP_US: (Micros, Micros) = (25_000_000, 60_000_000);
/// The range of the time that an overloaded machine takes to apply one batch.
const LAG_US: (Micros, Micros) = (100_000, 2_000_000);

const DAY_MS: i64 = 86_400_000;

/// The names of the tasks at which a node can crash. See `process.rs`.
pub const TASKS: [&str; 6] =
    ["log write", "log write's acknowledgement", "apply", "snapshot", "root", "archive"];

/// The point at which a simulated node crashes, relative to one of its background tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CrashPoint {
    /// The node crashes before the background task runs.
    Before,
    /// The node crashes after the task has run but before its outputs are sent.
    BeforeOutput,
    /// The node crashes after the task has run and its outputs have been sent.
    AfterOutput,
}

impl CrashPoint {
    /// Returns the crash point's name for the coverage report.
    pub fn name(self) -> &'static str {
        match self {
            Self::Before => "before",
            Self::BeforeOutput => "behind, unsaid",
            Self::AfterOutput => "behind, said",
        }
    }
}

/// A fault that the simulator can inject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// These machines lose power, or only their processes are killed if `power` is false.
    Crash { nodes: Vec<u64>, power: bool },
    /// The power fails during the n-th disk operation from now.
    PowerCut { node: u64, operations: u64 },
    /// The machine crashes at its next background task of this name.
    AtTask { node: u64, task: &'static str, when: CrashPoint },
    /// A coordinator's process is paused.
    Stop { node: u64 },
    /// A machine is overloaded and applies committed entries slowly.
    Lag { node: u64 },
    /// These coordinators are partitioned from all others.
    Partition { side: Vec<u64> },
    /// A coordinator is down, or isolated if `cut` is true, for so long that the others compact the
    /// log entries it needs.
    LongOutage { node: u64, cut: bool },
    /// Each new leader is isolated immediately and the previous one is reconnected, while other
    /// nodes lose power at the same moment.
    IsolateLeaders { leaders: u64 },
    /// Network messages from one node to another are lost, in that direction only.
    OneWay { from: u64, to: u64 },
    /// All links lose, duplicate and delay many messages.
    BadNetwork,
    /// A node's wall clock jumps.
    ClockJump { node: u64, by_ms: i64 },
    /// Several machines lose power together, and one restarts with its clock behind because its
    /// battery is dead.
    DeadBattery { nodes: Vec<u64>, node: u64, behind_ms: i64 },
    /// A disk has only this many bytes of free space left.
    DiskFull { node: u64, bytes: usize },
    /// All machines are suspended, as when the whole cluster runs on one laptop.
    Sleep { lasts: Micros },
    /// A machine loses power, and its latest snapshot becomes unreadable.
    BadSector { node: u64 },
    /// A sync fails once, and its data never reaches the disk.
    SyncFails { node: u64 },
    /// A bit flips on a disk while its machine is down.
    BitFlip { node: u64 },
    /// A disk is lost with all its data. The machine can return only under a new node ID.
    DiskLost { node: u64 },
    /// A worker's process is killed.
    WorkerCrash { worker: u64 },
    /// A worker's link is down while its process and tasks keep running.
    WorkerOutage { worker: u64, lasts: Micros },
    /// A worker's address changes, so its connection stops responding but a new connection works
    /// immediately.
    AddressChange { worker: u64 },
}

impl Fault {
    /// Returns the fault's name for the coverage report.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Crash { nodes, power: true } if nodes.len() > 1 => {
                "power cut of several machines"
            }
            Self::Crash { power: true, .. } => "power cut of one machine",
            Self::Crash { .. } => "kill",
            Self::PowerCut { .. } => "power cut at a disk operation",
            Self::AtTask { .. } => "death at a task",
            Self::Stop { .. } => "standstill",
            Self::Lag { .. } => "slow applying",
            Self::Partition { .. } => "partition",
            Self::LongOutage { cut: true, .. } => "long cut",
            Self::LongOutage { .. } => "long outage",
            Self::IsolateLeaders { .. } => "hunt for leaders",
            Self::OneWay { .. } => "one-way cut",
            Self::BadNetwork => "bad network",
            Self::ClockJump { .. } => "clock jump",
            Self::DeadBattery { .. } => "power cut that sets a clock back",
            Self::DiskFull { .. } => "full disk",
            Self::Sleep { .. } => "all machines asleep",
            Self::BadSector { .. } => "bad sector in a snapshot",
            Self::SyncFails { .. } => "failing sync",
            Self::BitFlip { .. } => "flipped bit",
            Self::DiskLost { .. } => "lost disk",
            Self::WorkerCrash { .. } => "worker killed",
            Self::WorkerOutage { .. } => "outage of a worker's link",
            Self::AddressChange { .. } => "change of a worker's address",
        }
    }
}

/// The seeded generator of faults and their timings.
#[derive(Debug)]
pub struct FaultPlan {
    rng: Rng,
}

impl FaultPlan {
    /// Creates a fault generator from a random stream.
    pub fn new(rng: Rng) -> Self {
        Self { rng }
    }

    /// Samples the time until the next fault.
    pub fn pause(&mut self) -> Micros {
        self.rng.between(PAUSE_US.0, PAUSE_US.1)
    }

    /// Samples the duration of an injected fault.
    pub fn duration(&mut self) -> Micros {
        self.rng.between(DURATION_US.0, DURATION_US.1)
    }

    /// Samples the time for which a crashed machine stays down.
    pub fn downtime(&mut self) -> Micros {
        self.rng.between(DOWN_US.0, DOWN_US.1)
    }

    /// Samples the number of disk operations until a machine loses power.
    pub fn operations_before_cut(&mut self) -> u64 {
        self.rng.between(1, 40)
    }

    /// Samples the duration of a coordinator's long outage.
    pub fn outage_duration(&mut self) -> Micros {
        self.rng.between(LONG_OUTAGE_US.0, LONG_OUTAGE_US.1)
    }

    /// Decides whether a node leaves until the recovery phase, and if so how long before that
    /// phase.
    pub fn absent(&mut self) -> Option<Micros> {
        self.rng.one_in(ABSENT_ONE_IN).then(|| self.rng.between(ABSENT_US.0, ABSENT_US.1))
    }

    /// Samples the time that an overloaded machine takes to apply a batch.
    pub fn lag(&mut self) -> Micros {
        self.rng.between(LAG_US.0, LAG_US.1)
    }

    /// Decides whether machines that lost power together are overloaded after they restart.
    pub fn busy(&mut self) -> bool {
        self.rng.one_in(2)
    }

    /// Samples a long outage of one of these coordinators.
    pub fn long_outage(&mut self, nodes: &[u64]) -> Fault {
        Fault::LongOutage { node: *self.rng.pick(nodes), cut: self.rng.one_in(2) }
    }

    /// Decides whether another node also crashes, and for how long. The downtime is short, so that
    /// the node still takes part in what follows.
    pub fn additional_crash(&mut self) -> Option<Micros> {
        self.rng.one_in(2).then(|| self.rng.between(DOWN_US.0, 10 * DOWN_US.0))
    }

    /// Samples the next fault. At least half of the single-node faults hit the leader.
    pub fn next_fault(&mut self, nodes: &[u64], leader: Option<u64>, workers: u64) -> Fault {
        let any = *self.rng.pick(nodes);
        let node = leader.filter(|_| self.rng.one_in(2)).unwrap_or(any);
        match self.rng.below(41) {
            0..3 => Fault::Crash { nodes: vec![node], power: false },
            3..5 => Fault::Crash { nodes: vec![node], power: true },
            5 => {
                let others = nodes
                    .iter()
                    .copied()
                    .filter(|other| *other == node || self.rng.one_in(2))
                    .collect();
                Fault::Crash { nodes: others, power: true }
            }
            6 => Fault::Crash { nodes: nodes.to_vec(), power: true },
            7..9 => Fault::PowerCut { node, operations: self.operations_before_cut() },
            9..11 => {
                let task = *self.rng.pick(&TASKS);
                let when = *self.rng.pick(&[
                    CrashPoint::Before,
                    CrashPoint::BeforeOutput,
                    CrashPoint::AfterOutput,
                ]);
                Fault::AtTask { node, task, when }
            }
            11..13 => Fault::Stop { node },
            13..16 => {
                let side = nodes
                    .iter()
                    .copied()
                    .filter(|other| *other == node || self.rng.one_in(4))
                    .collect();
                Fault::Partition { side }
            }
            16 => Fault::OneWay { from: node, to: *self.rng.pick(nodes) },
            17 => Fault::BadNetwork,
            18..20 | 27 => {
                let by = *self.rng.pick(&[DAY_MS, -DAY_MS, 60_000, -60_000, 3_000, -3_000]);
                Fault::ClockJump { node, by_ms: by }
            }
            20 => Fault::DiskFull { node, bytes: self.rng.below(4_096) as usize },
            21 => Fault::BitFlip { node },
            22..24 => self.long_outage(nodes),
            24 => Fault::DiskLost { node },
            30 => {
                let behind_ms = *self.rng.pick(&[DAY_MS, 60_000, 3_000]);
                Fault::DeadBattery { nodes: nodes.to_vec(), node: any, behind_ms }
            }
            31..33 => Fault::Lag { node },
            33 => Fault::Sleep { lasts: self.rng.between(SLEEP_US.0, SLEEP_US.1) },
            34..36 => Fault::BadSector { node },
            36 => Fault::SyncFails { node },
            37..40 => {
                let lasts = self.rng.between(OUTAGE_US.0, OUTAGE_US.1);
                Fault::WorkerOutage { worker: self.rng.below(workers), lasts }
            }
            40 => Fault::AddressChange { worker: self.rng.below(workers) },
            25..27 => Fault::IsolateLeaders { leaders: self.rng.between(2, 6) },
            _ => Fault::WorkerCrash { worker: self.rng.below(workers) },
        }
    }
}
