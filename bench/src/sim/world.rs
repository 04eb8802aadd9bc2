//! One simulation, consisting of coordinators with their disks and clocks, workers, clients and the
//! network. Everything runs on one thread from an event queue in simulated time. The seed
//! determines every event, which the trace hash verifies.

mod disputes;
mod end;
mod faults;
mod hosts;
mod joining;
mod mishaps;
mod outputs;
mod requests;
mod sessions;
mod verified;

use super::{
    aggregator::Aggregator,
    bootstrap,
    checks::{CheckResult, Checks, Violation},
    client::Clients,
    clock::{Clock, Micros, START_MS},
    coverage::Coverage,
    disk::Disk,
    faults::{CrashPoint, Fault, FaultPlan},
    net::Net,
    people::{MACHINES_MAX, SimulatedUsers},
    process::{Identity, Process, Task},
    queue::Queue,
    rng::{Rng, Trace},
    verified::{MACHINES, POOL_MACHINES, SeedWorkload},
    worker::SimWorker,
};
use matrixai_coordinator::{
    core::{self, PeerRefusal, Reply, ToWorker},
    pending::PendingEnvelope,
    replica::Input,
    snapshots::SnapshotRef,
};
use matrixai_proto::v1::{Outcome, PeerStatus};
use matrixai_state::{State, ids::Key};
use mishaps::Mishaps;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    rc::Rc,
    sync::Arc,
};

/// The duration of the fault injection phase, in microseconds.
pub const FAULT_PHASE_US: Micros = 200_000_000;
/// The duration of the recovery phase that follows the faults, in microseconds.
pub const RECOVERY_PHASE_US: Micros = 30_000_000;
/// The time after the faults within which verified jobs must be settled. It covers a job that has
/// just been submitted, its disputes, a grace period and the dispute window of its pay.
const SETTLEMENT_US: Micros = 150_000_000;
/// The interval of a node's timer, in milliseconds.
const TICK_MS: u64 = 50;
/// The interval between bursts of requests in microseconds, followed by the requests per burst.
/// Together they give at least 25 commands per second.
const BURST_EVERY_US: Micros = 160_000;
const BURST_REQUESTS: u64 = 4;
/// The interval between two balance reads by the simulated clients.
const READ_EVERY_US: Micros = 150_000;
/// The interval between two changes that the administrators make to the cluster's membership.
const OPERATE_EVERY_US: Micros = 5_000_000;
/// The number of clients that read balances.
const READERS: usize = 4;
/// The interval of a simulated worker's periodic timer.
const WORKER_TICK_US: Micros = 1_000_000;

/// A batch of messages in transit between two coordinators.
#[derive(Debug, Clone)]
pub(super) struct Frame {
    from: u64,
    raft: Vec<Vec<u8>>,
    status: Option<PeerStatus>,
}

/// A scheduled simulation event.
#[derive(Debug)]
pub(super) enum Event {
    /// A node's timer fires.
    Tick { node: u64, incarnation: u64 },
    /// A batch of messages from another coordinator arrives at a coordinator.
    Frame { to: u64, frame: Rc<Frame> },
    /// Clients generate a burst of requests.
    Burst,
    /// Customers act on their jobs, and aggregators complete a segment.
    Customers,
    /// Voters compare reruns and judge hearings, and buyers play in their disputes.
    Disputes,
    /// A client starts to read a balance.
    Read,
    /// Clients send or resend these requests.
    Send { requests: Vec<u64> },
    /// A background task of a coordinator process is due.
    Task { node: u64, incarnation: u64, task: Task },
    /// The transfer of a snapshot from one coordinator to another ends.
    Fetched { node: u64, incarnation: u64, from: u64, reference: SnapshotRef },
    /// Submitted envelopes reach a coordinator.
    Submit { node: u64, envelopes: Vec<(Requester, PendingEnvelope)> },
    /// A coordinator's reply reaches the sender of the request.
    Replied { requester: Requester, node: u64, reply: Reply },
    /// One attempt to submit a client's request times out.
    RequestTimeout { request: u64, tries: u32 },
    /// A client's balance read reaches a coordinator.
    View { node: u64, read: u64 },
    /// The response to a read reaches its client, with `None` if the read failed.
    Viewed { read: u64, seen: Option<(Option<u128>, u64)> },
    /// A worker's periodic timer fires.
    WorkerTick { worker: usize },
    /// A timer that a worker requested fires.
    WorkerLater { worker: usize, number: u64 },
    /// A worker tries to connect to a coordinator.
    Dial { worker: usize, call: u64 },
    /// A worker's hello message reaches the coordinator.
    Hello { node: u64, session: u64, worker: usize, holding: Vec<String> },
    /// The coordinator has measured the round-trip time of a worker's session.
    Measured { node: u64, session: u64 },
    /// The coordinator notices that a worker's session has ended.
    Hangup { node: u64, session: u64 },
    /// A message from a coordinator reaches a worker.
    WorkerMessage { worker: usize, session: u64, message: WorkerMessage },
    /// A worker's report reaches the coordinator of its session.
    Report { node: u64, worker: usize, session: u64, id: [u8; 16], waiting: PendingEnvelope },
    /// The next fault is injected.
    Fault,
    /// A coordinator goes offline until the recovery phase at the end of the simulation.
    Leave,
    /// An injected fault ends.
    FaultEnds(Fault),
    /// Suspended machines have been running again for long enough to check ledger time.
    Awake,
    /// A newly elected leader may be partitioned from the other coordinators.
    IsolateLeader { node: u64 },
    /// A coordinator checks whether files of its log archive are missing.
    Segments { node: u64 },
    /// The administrators perform an operation on the cluster's membership.
    Operate,
    /// A coordinator learns that a peer rejects its messages.
    Refused { node: u64, by: u64, reason: PeerRefusal },
    /// A stopped coordinator is started again.
    Restart { node: u64 },
    /// A worker is started again.
    WorkerRestart { worker: usize },
    /// Fault injection ends and the recovery phase begins.
    Heal,
    /// Clients check that the recovered cluster serves requests.
    Canary,
    /// If there is no leader, operators give the current peer list to coordinators that know too
    /// few peers.
    Introduce,
}

/// The party that submitted an envelope and waits for its outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Requester {
    /// A simulated client submitted the envelope, as the request with this number.
    Client(u64),
    /// A worker submitted the envelope, as the report with this ID in this session.
    Worker { worker: usize, session: u64, id: [u8; 16] },
    /// A coordinator's own envelope, whose outcome it reads from the state.
    Nobody,
}

/// A message from a coordinator to a worker.
#[derive(Debug)]
pub(super) enum WorkerMessage {
    Welcome { ledger_ms: u64 },
    Message(ToWorker),
    Ack { id: [u8; 16], outcomes: Vec<Outcome> },
    End,
}

/// A simulated machine that hosts a coordinator.
#[derive(Debug)]
pub(super) struct Host {
    identity: Identity,
    clock: Clock,
    disk: Disk,
    directory: PathBuf,
    process: Option<Process>,
    incarnation: u64,
    /// The peers to which the coordinator sends messages.
    links: Vec<u64>,
    /// The time until which the coordinator's process is paused.
    stopped_until: Micros,
    /// The time until which the machine is overloaded and applies entries slowly.
    lags_until: Micros,
    /// The time before which a restarted process finishes applying no entry.
    replays_until: Micros,
    /// The task at which the process will crash next, and the point within it.
    crash_at: Option<(&'static str, CrashPoint)>,
    /// Whether the sync of a fetched snapshot has failed since the last one was installed.
    fetch_sync_failed: bool,
    /// The completion time of the latest task of each kind. One thread runs all tasks of a kind in
    /// order.
    busy_until: BTreeMap<&'static str, Micros>,
    /// Whether a bit on the disk was flipped, in which case the node may legitimately refuse to
    /// start.
    flipped: bool,
    /// Whether the node is permanently gone, because its disk is lost or damaged or it was removed.
    gone: bool,
}

impl Host {
    /// Creates a machine with an empty disk.
    fn new(identity: Identity, directory: &Path, rng: &mut Rng) -> Self {
        let id = identity.id;
        Self {
            identity,
            clock: Clock::new(&mut rng.fork(10 + id)),
            disk: Disk::new(rng.fork(20 + id)),
            directory: directory.join(format!("n{id}")),
            process: None,
            incarnation: 0,
            links: Vec::new(),
            stopped_until: 0,
            lags_until: 0,
            replays_until: 0,
            crash_at: None,
            fetch_sync_failed: false,
            busy_until: BTreeMap::new(),
            flipped: false,
            gone: false,
        }
    }
}

/// The complete state of one simulation.
pub struct World {
    rng: Rng,
    now: Micros,
    queue: Queue<Event>,
    sequence: u64,
    trace: Trace,
    hosts: Vec<Host>,
    net: Net,
    users: SimulatedUsers,
    clients: Clients,
    workers: Vec<SimWorker>,
    plan: FaultPlan,
    checks: Checks,
    coverage: Coverage,
    /// The requester that waits for each reply, by the caller ID given to the coordinator core.
    callers: BTreeMap<u64, Requester>,
    next_caller: u64,
    next_session: u64,
    /// Each session's worker, node and latest arrival time at the worker, which keeps the stream's
    /// messages in order.
    sessions: BTreeMap<u64, (usize, u64, Micros)>,
    /// The latest state that any node has applied, on which the simulated users base their
    /// requests.
    newest: Arc<State>,
    healing: bool,
    workload: SeedWorkload,
    aggregator: Aggregator,
    /// The time of each recent command whose sender awaits no reply, by its key and its encoding.
    submitted: BTreeMap<(Key, Vec<u8>), Micros>,
    mishaps: Mishaps,
    /// Whether the cluster's policy required a minimum account balance at any time in the
    /// simulation.
    minimum: bool,
    /// The coordinator from which each client reads balances until a read fails.
    readers: [u64; READERS],
    /// The unanswered canary requests, which test that the recovered cluster serves clients.
    canary: Vec<u64>,
    faults: u64,
    /// The time until which a wall clock is wrong or some node may still remember its wrong
    /// reading.
    jumped_until: Micros,
    /// The node whose clock is currently wrong, and the error in milliseconds.
    wrong_clock: Option<(u64, i64)>,
    /// The nodes in a long outage, with `true` for isolated and `false` for powered off.
    long_outages: BTreeMap<u64, bool>,
    /// The number of new leaders still to be isolated, followed by the one isolated most recently.
    leaders_to_isolate: u64,
    isolated_leader: Option<u64>,
    snapshots: u64,
    installed: u64,
    directory: PathBuf,
}

/// The statistics of one simulation.
#[derive(Debug, Clone)]
pub struct SimSummary {
    /// The number of commands that clients sent.
    pub commands: u64,
    /// The number of injected faults.
    pub faults: u64,
    /// The number of Raft terms that had a leader.
    pub elections: u64,
    /// The number of log entries that were applied.
    pub entries: u64,
    /// The number of snapshots that were saved.
    pub snapshots: u64,
    /// The number of snapshots that were installed from another node.
    pub installed: u64,
    /// The number of signed envelopes that were acknowledged to clients.
    pub acknowledged: u64,
    /// The number of operations checked for linearizability.
    pub operations: u64,
    /// The number of accounts for which the linearizability search gave up.
    pub undecided: u64,
    /// The simulated time, in microseconds.
    pub simulated_us: Micros,
    /// The hash of all events in the simulation.
    pub trace: u64,
    /// The commands, outcomes and faults that occurred.
    pub coverage: Coverage,
}

impl World {
    /// Creates the simulation for a seed. `directory` is the real directory in which raft-engine
    /// lists its file names.
    ///
    /// # Errors
    /// Fails if a node does not start.
    pub fn new(seed: u64, directory: PathBuf) -> Result<Self, Violation> {
        let mut rng = Rng::new(seed);
        let count = if rng.one_in(8) { 5 } else { 3 };
        let genesis = Arc::new(bootstrap::genesis(count));
        let newest = Arc::new(State::genesis(&genesis).map_err(|error| broken(&error))?);
        let cluster_id = *newest.cluster_id();
        let voters: Vec<u64> = (1..=count).collect();
        let hosts = (1..=count).map(|id| {
            let (genesis, voters) = (genesis.clone(), voters.clone());
            let identity = Identity {
                id,
                key_seed: bootstrap::node_seed(id),
                genesis,
                voters,
                initial_peers: Vec::new(),
            };
            Host::new(identity, &directory, &mut rng)
        });
        let hosts = hosts.collect();
        let workload = SeedWorkload::of(seed);
        let machines =
            if workload == SeedWorkload::General { rng.between(4, MACHINES_MAX) } else { MACHINES };
        let mut draw = rng.fork(3);
        let workers =
            (0..machines).map(|number| SimWorker::new(number, &cluster_id, &mut draw)).collect();
        let mut world = Self {
            net: Net::new(rng.fork(1)),
            users: SimulatedUsers::new(rng.fork(2), cluster_id, machines),
            clients: Clients::new(rng.fork(4), cluster_id),
            plan: FaultPlan::new(rng.fork(5)),
            rng,
            now: 0,
            queue: Queue::default(),
            sequence: 0,
            trace: Trace(seed),
            hosts,
            workers,
            checks: Checks::default(),
            coverage: Coverage::default(),
            callers: BTreeMap::new(),
            next_caller: 0,
            next_session: 0,
            sessions: BTreeMap::new(),
            newest,
            healing: false,
            workload,
            aggregator: Aggregator::default(),
            submitted: BTreeMap::new(),
            mishaps: Mishaps::new(draw),
            minimum: false,
            readers: [1; READERS],
            canary: Vec::new(),
            faults: 0,
            jumped_until: 0,
            wrong_clock: None,
            long_outages: BTreeMap::new(),
            leaders_to_isolate: 0,
            isolated_leader: None,
            snapshots: 0,
            installed: 0,
            directory,
        };
        (1..=count).try_for_each(|node| world.start(node))?;
        world.begin();
        Ok(world)
    }

    fn begin(&mut self) {
        self.schedule_request(SimulatedUsers::retire_at_once(START_MS), 1_500_000);
        for request in self.users.initial_requests(START_MS) {
            self.schedule_request(request, 1_500_000);
        }
        // A machine with an offer of its own would rarely be idle for long enough to join the pool.
        let pooled = if self.has_customers() { POOL_MACHINES as usize } else { 0 };
        for request in self.users.offers(START_MS + 20_000).into_iter().skip(pooled) {
            self.schedule_request(request, 20_000_000);
        }
        for worker in 0..self.workers.len() {
            let at = self.rng.between(100_000, 3_000_000);
            self.dial_after(at, worker);
            self.after(at + WORKER_TICK_US, Event::WorkerTick { worker });
        }
        for node in self.nodes() {
            self.after(2_000_000 + node, Event::Segments { node });
        }
        self.after(OPERATE_EVERY_US, Event::Operate);
        self.after(3_000_000, Event::Burst);
        self.after(3_000_000, Event::Read);
        let first = self.plan.pause();
        self.after(first, Event::Fault);
        if let Some(before) = self.plan.absent() {
            self.after(FAULT_PHASE_US - before, Event::Leave);
        }
        self.after(FAULT_PHASE_US, Event::Heal);
        self.after(3_200_000, Event::Disputes);
        if self.has_customers() {
            self.begin_customers();
        }
        for (number, worker) in (0..).zip(&self.workers) {
            self.checks.disputes.add_machine(worker.machine, number);
            if worker.behaviour().lies_in_jobs() {
                self.checks.disputes.add_liar(worker.machine);
            }
        }
    }

    fn has_customers(&self) -> bool {
        self.workload != SeedWorkload::General
    }

    /// Runs the simulation to its end.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run(&mut self) -> Result<SimSummary, Violation> {
        while let Some((at, event)) = self.queue.pop() {
            self.now = at;
            self.trace.add(at);
            self.handle_event(event)?;
            let is_settled = self.checks.verified.is_settled();
            if at > FAULT_PHASE_US + if is_settled { RECOVERY_PHASE_US } else { SETTLEMENT_US } {
                break;
            }
        }
        self.finish()
    }

    /// Returns the current simulated time, in microseconds.
    pub fn now(&self) -> Micros {
        self.now
    }

    fn after(&mut self, delay: Micros, event: Event) {
        self.sequence += 1;
        self.queue.push(self.now + delay, self.sequence, event);
    }

    /// Returns a new logical timestamp for ordering client operations.
    fn logical_time(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    fn true_ms(&self) -> u64 {
        START_MS + self.now / 1_000
    }

    fn handle_event(&mut self, event: Event) -> CheckResult {
        match event {
            Event::Tick { node, incarnation } => self.tick(node, incarnation),
            Event::Frame { to, frame } => self.frame(to, frame),
            Event::Task { node, incarnation, task } => self.task(node, incarnation, task),
            Event::Fetched { node, incarnation, from, reference } => {
                self.fetched(node, incarnation, from, &reference)
            }
            Event::Burst => self.burst(),
            Event::Customers => self.step_customers(),
            Event::Disputes => self.step_disputes(),
            Event::Read => self.begin_read(),
            Event::Send { requests } => self.send(&requests),
            Event::Submit { node, envelopes } => self.submit(node, envelopes),
            Event::Replied { requester, node, reply } => self.replied(requester, node, reply),
            Event::RequestTimeout { request, tries } => self.on_request_timeout(request, tries),
            Event::View { node, read } => self.view(node, read),
            Event::Viewed { read, seen } => self.viewed(read, seen),
            Event::WorkerTick { worker } => self.worker_tick(worker),
            Event::WorkerLater { worker, number } => self.worker_later(worker, number),
            Event::Dial { worker, call } => self.dial(worker, call),
            Event::Hello { node, session, worker, holding } => {
                self.hello(node, session, worker, holding)
            }
            Event::Measured { node, session } => self.measured(node, session),
            Event::Hangup { node, session } => self.hangup(node, session),
            Event::WorkerMessage { worker, session, message } => {
                self.deliver_to_worker(worker, session, message)
            }
            Event::Report { node, worker, session, id, waiting } => {
                self.report(node, worker, session, id, waiting)
            }
            Event::Fault => self.next_fault(),
            Event::Leave => self.leave(),
            Event::FaultEnds(fault) => self.end_fault(fault),
            Event::Awake => self.check_time_after_resume(),
            Event::IsolateLeader { node } => self.isolate_leader(node),
            Event::Segments { node } => self.fetch_archive_file(node),
            Event::Operate => self.operate(),
            Event::Refused { node, by, reason } => {
                self.on(node, [Input::Core(core::Event::Refused { by, reason })])
            }
            Event::Restart { node } => self.restart(node),
            Event::WorkerRestart { worker } => self.restart_worker(worker),
            Event::Heal => self.heal(),
            Event::Canary => self.send_canaries(),
            Event::Introduce => self.introduce(),
        }
    }
}

fn broken(error: &dyn std::fmt::Display) -> Violation {
    Violation { invariant: "a fresh cluster starts", details: error.to_string() }
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("World")
            .field("now", &self.now)
            .field("trace", &self.trace)
            .finish_non_exhaustive()
    }
}
