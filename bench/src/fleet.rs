//! Simulated machines for a running cluster, each with a real gRPC session and the real worker
//! agent. They report at a simulated speed, but compute true results for their work units, because
//! the coordinators' spot checks would otherwise suspend them.

mod heartbeats;

use crate::{
    Result,
    cluster::{LocalCluster, channel},
    people::AccountPool,
    report::note,
    sim::{
        drills,
        worker::{SimWorker, WorkerAction},
    },
    with_context,
};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use heartbeats::{Heartbeats, Recipients};
use matrixai_proto::{
    artifacts,
    envelope::{self, ARTIFACT_PUT, COMMANDS, SESSION, Signer},
    v1::{
        CoordinatorMessage, EnrolMachine, Envelope, Hello, Inventory, Pong, PutClaim, PutHeader,
        RowsTask, SessionClaim, WorkerMessage, agent_client::AgentClient, assignment::Task,
        command::Kind, coordinator_message::Kind as Down, worker_message::Kind as Up,
    },
};
use matrixai_protocol::{drilling::Workload, sha256};
use matrixai_state::ids::MachineId;
use prost::Message as _;
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, sleep_until},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming, transport::Channel};

/// The simulated speed in operations per second, at which a small work unit takes an eighth of a
/// second.
const OPS_PER_S: u64 = 1 << 28;
/// The interval at which a simulated worker checks for messages to resend.
const TICK: Duration = Duration::from_secs(1);
/// The capacity of a session's outgoing message queue.
const OUTGOING_MAX: usize = 64;
/// The number of sessions per connection, followed by the number of machines that join
/// concurrently.
const SESSIONS_PER_CONNECTION: usize = 1_000;
const JOINING: usize = 512;
/// The simulated duration of a bandwidth probe. A faster reply would make the coordinator send more
/// probe data.
const PROBE_DURATION: Duration = Duration::from_millis(150);
/// The time for which a machine tries to join, followed by the pause between attempts.
const WAIT_TIMEOUT: Duration = Duration::from_secs(50);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The time for which the envelopes that this module signs remain valid, in milliseconds.
const LIFE_MS: u64 = 60_000;
/// The largest chunk of an upload that a coordinator accepts.
const CHUNK_BYTES: usize = 1 << 20;
/// The hardware that every machine claims to have.
const CORES: u32 = 8;
const RAM_BYTES: u64 = 32 << 30;

/// A set of connected machines, whose sessions end when this value is dropped.
#[derive(Debug)]
pub struct Fleet {
    /// The machine IDs of each account, in account order.
    pub machines: Vec<Vec<MachineId>>,
    sessions: JoinSet<()>,
    rented: Arc<AtomicU64>,
    broken: Arc<AtomicU64>,
}

impl Fleet {
    /// Enrols `each` machines per account and keeps their sessions open, spread over the
    /// coordinators. A thousand sessions share a connection, because the process cannot open a file
    /// descriptor for each. If the cluster tolerates a dishonest coordinator, the machines also
    /// send heartbeats.
    ///
    /// # Errors
    /// Fails if a coordinator does not accept a session.
    pub async fn enrol(cluster: &LocalCluster, people: &AccountPool, each: usize) -> Result<Self> {
        let mut fleet = Self {
            machines: Vec::new(),
            sessions: JoinSet::new(),
            rented: Arc::default(),
            broken: Arc::default(),
        };
        let (all, places) = (people.len() * each, cluster.coordinators.len());
        let connections = all.div_ceil(SESSIONS_PER_CONNECTION).max(places);
        let connections = (0..connections)
            .map(|connection| channel(&cluster.coordinators[connection % places].ready.grpc));
        let connections = connections.collect::<Result<Vec<Channel>>>()?;
        let recipients = Recipients::of(cluster)?;
        let join = |number: usize| {
            let connection = connections[number % connections.len()].clone();
            Machine::join(
                connection,
                cluster.cluster_id,
                &recipients,
                people,
                number / each,
                [&fleet.rented, &fleet.broken],
            )
        };
        let mut joined = stream::iter((0..all).map(join)).buffered(JOINING);
        let mut ids = Vec::with_capacity(all);
        while let Some((machine, heartbeats)) = joined.try_next().await? {
            ids.push(machine.worker.machine);
            fleet.sessions.spawn(heartbeats.run(machine.is_busy.subscribe()));
            fleet.sessions.spawn(machine.run());
        }
        drop(joined);
        fleet.machines = ids.chunks(each.max(1)).map(<[MachineId]>::to_vec).collect();
        Ok(fleet)
    }

    /// Returns the number of rentals that have started so far.
    #[must_use]
    pub fn rented(&self) -> u64 {
        self.rented.load(Ordering::Relaxed)
    }

    /// Returns the number of sessions that broke and had to be reopened.
    #[must_use]
    pub fn broken(&self) -> u64 {
        self.broken.load(Ordering::Relaxed)
    }
}

/// Opens a session and returns its outgoing and incoming streams and the ledger time.
async fn session(
    connection: Channel,
    signer: &Signer,
    cluster_id: [u8; 32],
    enrolment: Option<Envelope>,
) -> std::result::Result<(mpsc::Sender<WorkerMessage>, Streaming<CoordinatorMessage>, u64), Status>
{
    let unable = |error: &dyn std::fmt::Display| Status::internal(error.to_string());
    let claim = SessionClaim { version: "bench".to_owned(), holding: Vec::new() }.encode_to_vec();
    let (id, expires_ms) = (
        envelope::random().map_err(|error| unable(&error))?,
        expires_ms().map_err(|error| unable(&error))?,
    );
    let hello =
        Hello { claim: Some(signer.seal(cluster_id, SESSION, id, expires_ms, claim)), enrolment };
    let (up, messages) = mpsc::channel(OUTGOING_MAX);
    let gone = |_| Status::unavailable("the session ended at once");
    up.send(WorkerMessage { kind: Some(Up::Hello(hello)) }).await.map_err(gone)?;
    let mut down =
        AgentClient::new(connection).session(ReceiverStream::new(messages)).await?.into_inner();
    match down.message().await?.and_then(|message| message.kind) {
        Some(Down::Welcome(welcome)) => Ok((up, down, welcome.now_ms)),
        _ => Err(Status::unavailable("the coordinator did not send a welcome message")),
    }
}

struct Machine {
    connection: Channel,
    signer: Arc<Signer>,
    cluster_id: [u8; 32],
    worker: SimWorker,
    up: mpsc::Sender<WorkerMessage>,
    down: Streaming<CoordinatorMessage>,
    /// The worker's pending timers, ordered by deadline.
    timers: BTreeSet<(Instant, u64)>,
    since: Instant,
    rented: Arc<AtomicU64>,
    broken: Arc<AtomicU64>,
    /// Whether data for a bandwidth measurement has arrived since the last ping.
    filled: bool,
    /// Whether the worker holds an assignment or an unacknowledged report.
    is_busy: watch::Sender<bool>,
}

impl Machine {
    async fn join(
        connection: Channel,
        cluster_id: [u8; 32],
        recipients: &Arc<Recipients>,
        people: &AccountPool,
        owner: usize,
        [rented, broken]: [&Arc<AtomicU64>; 2],
    ) -> Result<(Self, Heartbeats)> {
        let what = "enrol a machine";
        let signer = Arc::new(Signer::generate().map_err(with_context(what))?);
        let possession =
            [b"MatrixAI/enrol/v1".as_slice(), &cluster_id, &people.account(owner).0].concat();
        let enrol = Kind::EnrolMachine(EnrolMachine {
            machine_key: signer.public_key().to_vec(),
            possession: signer.sign_raw(&possession).to_vec(),
            inventory: Some(Inventory {
                cores: CORES,
                ram_bytes: RAM_BYTES,
                ..Inventory::default()
            }),
        });
        let random = || envelope::random().map_err(with_context(what));
        let enrolment = people.seal(owner, &[enrol], random()?, expires_ms()?);
        let started = Instant::now();
        let (up, down, now_ms) = loop {
            match session(connection.clone(), &signer, cluster_id, Some(enrolment.clone())).await {
                Ok(open) => break open,
                // Retry as a real worker does. Another coordinator may be the leader by now, and a
                // repeated enrolment is idempotent.
                Err(status) if started.elapsed() < WAIT_TIMEOUT => {
                    note(&format!("{what}: {}; retrying", status.message()));
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(status) => return Err(format!("{what}: {}", status.message())),
            }
        };
        let worker =
            SimWorker::honest(signer.public_key(), &cluster_id, OPS_PER_S).with_true_drills();
        let since = Instant::now();
        let (rented, broken, later) = (Arc::clone(rented), Arc::clone(broken), BTreeSet::new());
        let mut machine = Self {
            connection,
            signer,
            cluster_id,
            worker,
            up,
            down,
            timers: later,
            since,
            rented,
            broken,
            filled: false,
            is_busy: watch::Sender::new(false),
        };
        let actions = machine.worker.connected(Some(now_ms), 0);
        machine.perform(actions).await?;
        let heartbeats = Heartbeats::start(recipients, &machine.signer).await;
        Ok((machine, heartbeats))
    }

    /// Keeps the machine connected for the fleet's lifetime, reconnecting whenever a session ends.
    async fn run(mut self) {
        loop {
            self.run_session().await;
            self.broken.fetch_add(1, Ordering::Relaxed);
            loop {
                tokio::time::sleep(RETRY_PAUSE).await;
                if let Ok((up, down, now_ms)) =
                    session(self.connection.clone(), &self.signer, self.cluster_id, None).await
                {
                    (self.up, self.down, self.filled) = (up, down, false);
                    let actions = self.worker.connected(Some(now_ms), self.now());
                    if self.perform(actions).await.is_ok() {
                        break;
                    }
                }
            }
        }
    }

    /// Handles a simulated machine's messages and timers until its session with the coordinator
    /// ends.
    async fn run_session(&mut self) {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            // An idle worker has nothing to resend, and its ticks would compete with the coordinators.
            let is_busy = !self.worker.holding().is_empty();
            self.is_busy.send_if_modified(|known| std::mem::replace(known, is_busy) != is_busy);
            let due = self.timers.first().copied();
            let actions = tokio::select! {
                message = self.down.message() => match message {
                    Ok(Some(CoordinatorMessage { kind: Some(kind) })) => self.on_message(kind).await,
                    Ok(Some(CoordinatorMessage { kind: None })) => Vec::new(),
                    Ok(None) | Err(_) => return,
                },
                () = sleep_until(due.map_or(self.since, |(at, _)| at)), if due.is_some() => {
                    let number = self.timers.pop_first().map_or(0, |(_, number)| number);
                    self.worker.later(number, self.now())
                }
                _ = ticks.tick(), if is_busy => self.worker.tick(self.now()),
            };
            if self.perform(actions).await.is_err() {
                return;
            }
        }
    }

    async fn on_message(&mut self, message: Down) -> Vec<WorkerAction> {
        let now = self.now();
        match message {
            // A pong is dropped if the queue is full, because such a session is dead and the
            // coordinator will end it.
            Down::Ping(ping) if ping.filling.is_empty() => {
                let (up, pong) = (self.up.clone(), Up::Pong(Pong { nonce: ping.nonce }));
                let pause = std::mem::take(&mut self.filled).then_some(PROBE_DURATION);
                let answer = move || drop(up.try_send(WorkerMessage { kind: Some(pong) }));
                match pause {
                    None => answer(),
                    Some(pause) => drop(tokio::spawn(tokio::time::sleep(pause).map(|()| answer()))),
                }
                Vec::new()
            }
            Down::Ping(_) => {
                self.filled = true;
                Vec::new()
            }
            Down::Ack(ack) => match ack.command_id.try_into() {
                Ok(id) => self.worker.acked(id, ack.outcomes, now),
                Err(_) => Vec::new(),
            },
            Down::Assignment(assignment) => {
                // Each assignment is sent only once per session, so each rental is counted once.
                let begins = matches!(assignment.task, Some(Task::Begin(_)));
                self.rented.fetch_add(begins.into(), Ordering::Relaxed);
                if let Some(Task::Rows(task)) = &assignment.task
                    && let Err(error) = self.upload_rows(task).await
                {
                    note(&error);
                }
                self.worker.assigned(assignment, now)
            }
            Down::Withdraw(withdraw) => self.worker.withdrawn(withdraw.key, now),
            Down::Welcome(_) | Down::Look(_) | Down::StreamOffer(_) => Vec::new(),
        }
    }

    /// Stores the rows of a work unit, which the worker's answer to the challenge names by their hash.
    async fn upload_rows(&mut self, task: &RowsTask) -> Result<()> {
        let what = "upload the rows of a work unit";
        let workload = Workload::named(&task.kernel, &task.params).map_err(with_context(what))?;
        let seed = task.seed[..].try_into().map_err(with_context(what))?;
        let rows = drills::rows_artifact(&workload, seed);
        let (sha256, size) = (sha256(&[&rows]).to_vec(), rows.len() as u64);
        let claim =
            PutClaim { sha256: sha256.clone(), size, ..PutClaim::default() }.encode_to_vec();
        let id = envelope::random().map_err(with_context(what))?;
        let claim = Some(self.signer.seal(self.cluster_id, ARTIFACT_PUT, id, expires_ms()?, claim));
        let header = PutHeader { sha256, size, claim, ..PutHeader::default() };
        let connection = self.connection.clone();
        let reply = artifacts::upload(connection, header, Arc::new(rows), CHUNK_BYTES, drop).await;
        reply.map(drop).map_err(with_context(what))
    }

    async fn perform(&mut self, actions: Vec<WorkerAction>) -> Result<()> {
        for action in actions {
            match action {
                WorkerAction::Later { after_us, number } => {
                    self.timers.insert((Instant::now() + Duration::from_micros(after_us), number));
                }
                WorkerAction::Send { id, payload } => {
                    let report =
                        self.signer.seal(self.cluster_id, COMMANDS, id, expires_ms()?, payload);
                    let message = WorkerMessage { kind: Some(Up::Envelope(report)) };
                    self.up.send(message).await.map_err(with_context("report"))?;
                }
            }
        }
        Ok(())
    }

    /// Returns the simulated worker's local time in milliseconds.
    fn now(&self) -> u64 {
        self.since.elapsed().as_millis() as u64
    }
}

/// Returns the expiry time for a new envelope. The coordinators run on this machine, so they share
/// its clock.
fn expires_ms() -> Result<u64> {
    let now =
        SystemTime::now().duration_since(UNIX_EPOCH).map_err(with_context("read the clock"))?;
    Ok(now.as_millis() as u64 + LIFE_MS)
}
