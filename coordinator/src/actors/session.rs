//! One worker's stream: keeps it alive, measures its round trip, carries assignments down and signed commands up.
//!
//! It decides nothing about work. Commands go to the leader wherever it is; a relay that failed is acknowledged without
//! outcomes, and the worker sends the same envelope again.

use super::{
    Replica,
    carrier::{Carrier, Told},
    messages::OpenSession,
    replica::ReplicaActor,
};
use crate::{
    core::{Event, SessionId, ToWorker},
    grpc::assignments,
    live::{Line, Progress},
    replica::Input,
    shared::Shared,
};
use actix::{
    Actor, ActorContext as _, ActorFutureExt as _, Addr, AsyncContext as _, Context, Handler, Running, StreamHandler,
    WrapFuture as _,
};
use matrixai_proto::{
    envelope::{COMMANDS, random},
    v1::{
        Ack, Batch, Command, CoordinatorMessage, Envelope, MeasureNetwork, Ping, Pong, SubmitReply, Welcome, Withdraw,
        WorkerMessage, command, coordinator_message::Kind as Down, worker_message::Kind as Up,
    },
};
use matrixai_state::ids::MachineId;
use prost::Message as _;
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tonic::{Status, Streaming};

/// Messages of the replica waiting for a session; a worker is owed far fewer at once.
const MAILBOX: usize = 1_024;
/// Messages waiting for the network.
pub(crate) const DOWN_MAX: usize = 1_024;
/// Time between two pings of a session, where there are few.
const PING_EVERY: Duration = Duration::from_millis(500);
/// Where there are many all of them together get so many pings a second: a worker that ends takes its connection with it, so pings
/// only find those that vanish.
const PINGS_PER_S: u64 = 4_000;
/// A worker that is silent for as long as so many pings take has no session any more.
const PINGS_MISSED: u32 = 6;
/// Envelopes of one worker on their way to the leader at once; more are acknowledged without outcomes.
const RELAYS_MAX: usize = 64;
/// Pongs over which the least round trip is taken: queueing only ever adds.
const ROUND_TRIPS: usize = 8;
/// Round trips that are known before the network is measured.
const ROUND_TRIPS_BEFORE: usize = 2;
/// Bytes that measure it: first a few, and where those took no time worth speaking of, many.
const TRANSFERS: [usize; 2] = [256 << 10, 8 << 20];
/// Bytes of a message of them.
const PIECE_BYTES: usize = 64 << 10;
/// Networks that are measured at once: more would share the line with each other, and wait in memory.
const MEASURED_AT_ONCE: u64 = 32;
/// See [`TRANSFERS`].
const TRANSFER_MIN: Duration = Duration::from_millis(100);
/// The command that says so lives so long, ms of ledger time.
const MEASURE_LIFE_MS: u64 = 10_000;
/// Bytes of an assignment's key in a progress message.
const PROGRESS_KEY_BYTES_MAX: usize = 256;

static NEXT_SESSION: AtomicU64 = AtomicU64::new(1);
/// Sessions of this process, and those of them whose network is being measured.
static SESSIONS: AtomicU64 = AtomicU64::new(0);
static MEASURED: AtomicU64 = AtomicU64::new(0);

/// Counts one as long as it lives.
#[derive(Debug)]
struct Counted(&'static AtomicU64);

impl Counted {
    fn new(all: &'static AtomicU64) -> Self {
        all.fetch_add(1, Ordering::Relaxed);
        Self(all)
    }

    /// None if there are so many already.
    fn below(all: &'static AtomicU64, most: u64) -> Option<Self> {
        let one = Self::new(all);
        (all.load(Ordering::Relaxed) <= most).then_some(one)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Time between two pings of a session now.
fn ping_every() -> Duration {
    let all = SESSIONS.load(Ordering::Relaxed).saturating_mul(1_000_000) / PINGS_PER_S;
    PING_EVERY.max(Duration::from_micros(all))
}

/// A session whose claim was checked.
#[derive(Debug)]
pub(crate) struct Opening {
    pub(crate) machine: MachineId,
    /// Keys of assignments that the worker says it holds.
    pub(crate) holding: Vec<String>,
    pub(crate) up: Streaming<WorkerMessage>,
    pub(crate) down: Line,
}

impl Replica {
    /// Starts the session of a worker whose claim was checked.
    pub(crate) fn open_session(&self, shared: Shared, opening: Opening) {
        let replica = self.actor.clone();
        SessionActor::start_in_arbiter(&self.sessions, move |ctx| SessionActor::new(shared, replica, opening, ctx));
    }
}

/// The actor.
#[derive(Debug)]
pub(super) struct SessionActor {
    id: SessionId,
    machine: MachineId,
    shared: Shared,
    replica: Addr<ReplicaActor>,
    down: Line,
    opened: Option<Vec<String>>,
    cut: Arc<AtomicBool>,
    heard: Instant,
    /// How long it may be silent from the last ping on.
    patience: Duration,
    /// The newest ping and when it was sent.
    ping: (u64, Option<Instant>),
    round_trips_us: VecDeque<u64>,
    reported_us: Option<u64>,
    relays: usize,
    /// What is still to be sent to measure the network, and what went ahead of the newest ping.
    transfers: &'static [usize],
    sent_ahead: Option<(usize, Counted)>,
    _counted: Counted,
}

impl SessionActor {
    /// A session that begins as soon as it has greeted the worker.
    pub(super) fn new(shared: Shared, replica: Addr<ReplicaActor>, opening: Opening, ctx: &mut Context<Self>) -> Self {
        ctx.set_mailbox_capacity(MAILBOX);
        ctx.add_stream(opening.up);
        Self {
            id: NEXT_SESSION.fetch_add(1, Ordering::Relaxed),
            machine: opening.machine,
            shared,
            replica,
            down: opening.down,
            opened: Some(opening.holding),
            cut: Arc::default(),
            heard: Instant::now(),
            patience: ping_every() * PINGS_MISSED,
            ping: (0, None),
            round_trips_us: VecDeque::new(),
            reported_us: None,
            relays: 0,
            transfers: &[],
            sent_ahead: None,
            _counted: Counted::new(&SESSIONS),
        }
    }

    /// Sends a message; a worker that takes none any more loses its session.
    fn send(&self, kind: Down, ctx: &mut Context<Self>) {
        if self.down.try_send(Box::new(Ok(CoordinatorMessage { kind: Some(kind) }))).is_err() {
            ctx.stop();
        }
    }

    fn beat(&mut self, ctx: &mut Context<Self>) {
        if self.heard.elapsed() >= self.patience || self.cut.load(Ordering::Relaxed) {
            tracing::debug!(machine = %self.machine, "the worker is silent");
            return ctx.stop();
        }
        let every = ping_every();
        self.patience = every * PINGS_MISSED;
        ctx.run_later(every, Self::beat);
        // One ping at a time, so that a late pong is not taken for a quick one.
        if self.ping.1.is_none() {
            // Nobody can answer before it is asked, and look nearer or faster than it is.
            let Ok(nonce) = random() else { return };
            self.ping = (u64::from_le_bytes(nonce) | 1, Some(Instant::now()));
            if self.round_trips_us.len() >= ROUND_TRIPS_BEFORE
                && let Some((bytes, rest)) = self.transfers.split_first()
                && let Some(turn) = Counted::below(&MEASURED, MEASURED_AT_ONCE)
            {
                (self.transfers, self.sent_ahead) = (rest, Some((*bytes, turn)));
                for _ in 0..bytes / PIECE_BYTES {
                    self.send(Down::Ping(Ping { filling: vec![0; PIECE_BYTES], ..Ping::default() }), ctx);
                }
            }
            let ping = Ping { nonce: self.ping.0, silence_ms: millis(self.patience), ..Ping::default() };
            self.send(Down::Ping(ping), ctx);
        }
    }

    fn pong(&mut self, Pong { nonce }: Pong, ctx: &mut Context<Self>) {
        let (expected, Some(sent)) = self.ping else { return };
        if nonce != expected {
            return;
        }
        self.ping.1 = None;
        if let Some((bytes, _turn)) = self.sent_ahead.take() {
            // It was no ordinary round trip.
            return self.transferred(bytes, sent.elapsed(), ctx);
        }
        if self.round_trips_us.len() == ROUND_TRIPS {
            self.round_trips_us.pop_front();
        }
        self.round_trips_us.push_back(u64::try_from(sent.elapsed().as_micros()).unwrap_or(u64::MAX));
        let least = self.round_trips_us.iter().min().copied();
        if least != self.reported_us
            && let Some(round_trip_us) = least
        {
            let measured = Event::SessionMeasured { session: self.id, round_trip_us };
            if self.replica.try_send(Input::Core(measured)).is_ok() {
                self.reported_us = least;
            }
        }
    }

    /// So many bytes reached the worker, and its answer came after this long.
    fn transferred(&mut self, bytes: usize, took: Duration, ctx: &mut Context<Self>) {
        let round_trip = Duration::from_micros(self.round_trips_us.iter().min().copied().unwrap_or(0));
        let took = took.saturating_sub(round_trip).max(Duration::from_micros(1));
        if took < TRANSFER_MIN && !self.transfers.is_empty() {
            return;
        }
        self.transfers = &[];
        let Ok(state) = self.shared.stale_view() else { return };
        let Ok(command_id) = random() else { return };
        let bytes_per_s = (bytes as f64 / took.as_secs_f64()) as u64;
        let measured = MeasureNetwork { machine: self.machine.0.to_vec(), bytes_per_s };
        let command = Command { kind: Some(command::Kind::MeasureNetwork(measured)) };
        let payload = Batch { commands: vec![command], linked: false }.encode_to_vec();
        let expires_ms = self.shared.ledger_ms(&state).saturating_add(MEASURE_LIFE_MS);
        let envelope = self.shared.node_signer().seal(*state.cluster_id(), COMMANDS, command_id, expires_ms, payload);
        let shared = self.shared.clone();
        // If this is lost, the machine's next session measures again.
        let submitted = async move { shared.submit_anywhere(envelope).await };
        ctx.spawn(submitted.into_actor(self).map(|result, session, _| {
            if let Err(status) = result {
                let (machine, status) = (session.machine, status.message());
                tracing::debug!(%machine, status, "the measure of a machine's network was not taken");
            }
        }));
    }

    /// Carries a signed envelope to the leader and its outcomes back.
    fn relay(&mut self, envelope: Envelope, ctx: &mut Context<Self>) {
        let command_id = envelope.command_id.clone();
        if self.relays == RELAYS_MAX {
            return self.send(Down::Ack(Ack { command_id, outcomes: Vec::new() }), ctx);
        }
        self.relays += 1;
        let shared = self.shared.clone();
        let submitted = async move { shared.submit_anywhere(envelope).await };
        ctx.spawn(submitted.into_actor(self).map(move |result, session, ctx| {
            session.relays -= 1;
            match result {
                Ok(SubmitReply { outcomes, .. }) => session.send(Down::Ack(Ack { command_id, outcomes }), ctx),
                Err(status) if is_final(&status) => session.end(status, ctx),
                Err(status) => {
                    tracing::debug!(machine = %session.machine, status = status.message(), "a relay failed for now");
                    session.send(Down::Ack(Ack { command_id, outcomes: Vec::new() }), ctx);
                }
            }
        }));
    }

    fn end(&self, status: Status, ctx: &mut Context<Self>) {
        // A full queue means that the worker is not reading; it sees the stream end.
        let _ = self.down.try_send(Box::new(Err(status)));
        ctx.stop();
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Whether sending the same envelope again can never help: its signature does not hold.
fn is_final(status: &Status) -> bool {
    matches!(status.code(), tonic::Code::Unauthenticated | tonic::Code::InvalidArgument)
}

impl Actor for SessionActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let Ok(state) = self.shared.stale_view() else { return ctx.stop() };
        if state.machine(self.machine).is_none_or(|row| row.network_bytes_per_s == 0) {
            self.transfers = &TRANSFERS;
        }
        let welcome = Welcome {
            cluster_id: state.cluster_id().to_vec(),
            machine: self.machine.0.to_vec(),
            now_ms: self.shared.ledger_ms(&state),
            silence_ms: millis(self.patience),
            takes_features: state.rules_version() >= matrixai_state::rules::PRIVATE_JOBS,
        };
        self.send(Down::Welcome(welcome), ctx);
        self.shared.live().connected(self.machine, &self.down);
        let opened = OpenSession {
            session: self.id,
            machine: self.machine,
            holding: self.opened.take().unwrap_or_default(),
            carrier: Carrier::new(ctx.address().recipient(), self.cut.clone()),
        };
        if self.replica.try_send(opened).is_err() {
            return self.end(Status::resource_exhausted("the coordinator is busy: try another one"), ctx);
        }
        self.beat(ctx);
    }

    fn stopping(&mut self, _: &mut Self::Context) -> Running {
        // If this is lost, the replica's sweep finds the closed mailbox.
        let _ = self.replica.try_send(Input::Core(Event::SessionClosed { session: self.id }));
        self.shared.live().set_progress(self.machine, None);
        self.shared.live().disconnected(self.machine, &self.down);
        Running::Stop
    }
}

impl Handler<Told> for SessionActor {
    type Result = ();

    fn handle(&mut self, told: Told, ctx: &mut Context<Self>) {
        match told {
            Told::Message(ToWorker::Assign { assignment, now_ms }) => {
                self.send(Down::Assignment(assignments::wire(*assignment, now_ms)), ctx);
            }
            Told::Message(ToWorker::Withdraw(key)) => self.send(Down::Withdraw(Withdraw { key }), ctx),
            Told::Replaced => self.end(Status::aborted("the machine has opened another session"), ctx),
        }
    }
}

impl StreamHandler<Result<WorkerMessage, Status>> for SessionActor {
    fn handle(&mut self, message: Result<WorkerMessage, Status>, ctx: &mut Context<Self>) {
        self.heard = Instant::now();
        match message.map(|message| message.kind) {
            Ok(Some(Up::Pong(pong))) => self.pong(pong, ctx),
            Ok(Some(Up::Envelope(envelope))) => self.relay(envelope, ctx),
            Ok(Some(Up::Progress(progress))) => {
                if progress.key.len() <= PROGRESS_KEY_BYTES_MAX {
                    let progress = Progress { key: progress.key, done_e6: progress.done_e6.min(1_000_000) };
                    self.shared.live().set_progress(self.machine, Some(progress));
                }
            }
            Ok(Some(Up::Seen(seen))) => self.shared.live().seen(self.machine, seen),
            Ok(Some(Up::Hello(_))) => self.end(Status::invalid_argument("a session has one hello"), ctx),
            // A message of a later version is skipped.
            Ok(None) => {}
            Err(status) => {
                tracing::debug!(machine = %self.machine, status = status.message(), "the session broke");
                ctx.stop();
            }
        }
    }

    fn finished(&mut self, ctx: &mut Context<Self>) {
        ctx.stop();
    }
}
