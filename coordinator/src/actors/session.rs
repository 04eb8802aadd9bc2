//! The actor for one worker's stream. It sends keep-alive pings, measures the round-trip time,
//! delivers assignments and receives signed commands.
//!
//! The session makes no decisions about work. It forwards commands to the current leader. If
//! forwarding fails, the envelope is acknowledged without outcomes and the worker sends it again.

use super::{
    ReplicaHandle,
    messages::OpenSession,
    replica::ReplicaActor,
    session_handle::{SessionHandle, SessionMessage},
};
use crate::{
    core::{Event, SessionId, ToWorker},
    grpc::assignments,
    live::{TaskProgress, WorkerSender},
    replica::Input,
    shared::Shared,
};
use actix::{
    Actor, ActorContext as _, ActorFutureExt as _, Addr, AsyncContext as _, Context, Handler,
    Running, SpawnHandle, StreamHandler, WrapFuture as _,
};
use matrixai_proto::{
    envelope::{COMMANDS, random},
    v1::{
        Ack, Batch, Command, CoordinatorMessage, Envelope, MeasureNetwork, Ping, Pong, SubmitReply,
        Welcome, Withdraw, WorkerMessage, command, coordinator_message::Kind as Down,
        worker_message::Kind as Up,
    },
};
use matrixai_state::ids::MachineId;
use prost::Message as _;
use std::{
    collections::{BTreeSet, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tonic::{Status, Streaming};

/// The capacity of a session's mailbox. A worker has far fewer pending messages than this at any
/// time.
const MAILBOX: usize = 1_024;
/// The maximum number of outgoing messages that are queued for one worker's session.
pub(crate) const DOWN_MAX: usize = 1_024;
/// The interval at which a worker's session is pinged while the coordinator has few sessions.
const PING_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The maximum total ping rate over all active sessions. A low rate is enough because a worker that exits
/// closes its connection, so pings only detect workers that disappear without doing so.
const PINGS_PER_S: u64 = 4_000;
/// The total ping rate over all idle sessions, and the longest interval that it may cause. A session
/// is idle if its measurements are finished and its machine has neither an assignment nor a rental.
const IDLE_PINGS_PER_S: u64 = 500;
const IDLE_PING_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// An active session is closed when its worker has been silent for this many ping intervals.
const PINGS_MISSED: u32 = 6;
/// The maximum number of one worker's envelopes being forwarded to the leader at once. Further
/// envelopes are acknowledged without outcomes.
const RELAYS_MAX: usize = 64;
/// The number of samples over which the minimum round-trip time is taken. The minimum is used
/// because queueing only adds delay.
const ROUND_TRIPS: usize = 8;
/// The number of round-trip time samples required before a worker's bandwidth is measured.
const ROUND_TRIPS_BEFORE: usize = 2;
/// The sizes of the bandwidth probes, in bytes. The large probe is sent only if the small one
/// finished too quickly to measure.
const PROBE_BYTES: [usize; 2] = [256 << 10, 8 << 20];
/// The size of each message that is sent to measure a worker's bandwidth, in bytes.
const PROBE_MESSAGE_BYTES: usize = 64 << 10;
/// The maximum number of concurrent bandwidth probes. More would compete for the coordinator's
/// bandwidth and use memory while queued.
const CONCURRENT_PROBES_MAX: u64 = 32;
/// The minimum duration of a bandwidth probe that gives a usable measurement. See [`PROBE_BYTES`].
const PROBE_DURATION_MIN: Duration = Duration::from_millis(100);
/// The lifetime of the command that records a bandwidth measurement, in milliseconds of ledger
/// time.
const MEASUREMENT_TTL_MS: u64 = 10_000;
/// The maximum length of an assignment key in a progress message, in bytes.
const PROGRESS_KEY_BYTES_MAX: usize = 256;

static NEXT_SESSION: AtomicU64 = AtomicU64::new(1);
/// The number of open sessions in this process, the number of idle ones, and the number with a
/// bandwidth probe in progress.
static SESSIONS: AtomicU64 = AtomicU64::new(0);
static IDLE_SESSIONS: AtomicU64 = AtomicU64::new(0);
static ACTIVE_PROBES: AtomicU64 = AtomicU64::new(0);

/// A guard that increments a counter for as long as it exists.
#[derive(Debug)]
struct CounterGuard(&'static AtomicU64);

impl CounterGuard {
    fn new(counter: &'static AtomicU64) -> Self {
        counter.fetch_add(1, Ordering::Relaxed);
        Self(counter)
    }

    /// Increments the counter, or returns `None` if it has already reached the limit.
    fn try_new(counter: &'static AtomicU64, limit: u64) -> Option<Self> {
        let one = Self::new(counter);
        (counter.load(Ordering::Relaxed) <= limit).then_some(one)
    }
}

impl Drop for CounterGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The schedule of a session's pings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PingPace {
    interval: Duration,
    /// The silence after which either side closes the session.
    silence: Duration,
}

impl PingPace {
    /// Returns the current pace of an active or an idle session.
    fn current(is_idle: bool) -> Self {
        let idle = IDLE_SESSIONS.load(Ordering::Relaxed);
        let active = SESSIONS.load(Ordering::Relaxed).saturating_sub(idle);
        Self::new(active, if is_idle { idle } else { 0 })
    }

    /// Returns the pace of one of `idle` idle sessions, or of an active session if `idle` is 0. The
    /// intervals grow with the numbers of sessions.
    fn new(active: u64, idle: u64) -> Self {
        let spread = |sessions: u64, per_s: u64| {
            Duration::from_micros(sessions.saturating_mul(1_000_000) / per_s)
        };
        let fast = spread(active, PINGS_PER_S).max(PING_INTERVAL_MIN);
        let interval = spread(idle, IDLE_PINGS_PER_S).min(IDLE_PING_INTERVAL_MAX).max(fast);
        // Waiting for several of the long intervals would keep a vanished machine online for minutes.
        Self { interval, silence: interval + (fast * (PINGS_MISSED - 1)).max(interval / 2) }
    }
}

/// A worker's authenticated request to open a session with the coordinator.
#[derive(Debug)]
pub(crate) struct SessionRequest {
    pub(crate) machine: MachineId,
    /// The keys that identify the work assignments that the worker reports holding.
    pub(crate) holding: Vec<String>,
    pub(crate) up: Streaming<WorkerMessage>,
    pub(crate) down: WorkerSender,
}

impl ReplicaHandle {
    /// Starts the session of an authenticated worker.
    pub(crate) fn open_session(&self, shared: Shared, opening: SessionRequest) {
        let replica = self.actor.clone();
        SessionActor::start_in_arbiter(&self.sessions, move |ctx| {
            SessionActor::new(shared, replica, opening, ctx)
        });
    }
}

/// The actor that serves one worker's session.
#[derive(Debug)]
pub(super) struct SessionActor {
    id: SessionId,
    machine: MachineId,
    shared: Shared,
    replica: Addr<ReplicaActor>,
    down: WorkerSender,
    opened: Option<Vec<String>>,
    terminated: Arc<AtomicBool>,
    last_heard: Instant,
    /// The time that the worker may stay silent, as announced in the last ping.
    silence_timeout: Duration,
    /// The nonce of the latest ping and the time at which it was sent.
    ping: (u64, Option<Instant>),
    round_trips_us: VecDeque<u64>,
    reported_us: Option<u64>,
    relays: usize,
    /// The bandwidth probes still to send, and the probe that was sent ahead of the latest ping.
    pending_probes: &'static [usize],
    active_probe: Option<(usize, CounterGuard)>,
    /// The keys of the assignments that were sent and not withdrawn.
    assigned: BTreeSet<String>,
    /// Counts this session as idle while it is.
    idle: Option<CounterGuard>,
    /// The timer of the next ping.
    timer: SpawnHandle,
    _counted: CounterGuard,
}

impl SessionActor {
    /// Creates a session, which opens once it has sent the welcome message to the worker.
    pub(super) fn new(
        shared: Shared,
        replica: Addr<ReplicaActor>,
        opening: SessionRequest,
        ctx: &mut Context<Self>,
    ) -> Self {
        ctx.set_mailbox_capacity(MAILBOX);
        ctx.add_stream(opening.up);
        Self {
            id: NEXT_SESSION.fetch_add(1, Ordering::Relaxed),
            machine: opening.machine,
            shared,
            replica,
            down: opening.down,
            opened: Some(opening.holding),
            terminated: Arc::default(),
            last_heard: Instant::now(),
            silence_timeout: PingPace::current(false).silence,
            ping: (0, None),
            round_trips_us: VecDeque::new(),
            reported_us: None,
            relays: 0,
            pending_probes: &[],
            active_probe: None,
            assigned: BTreeSet::new(),
            idle: None,
            timer: SpawnHandle::default(),
            _counted: CounterGuard::new(&SESSIONS),
        }
    }

    /// Sends a message to the worker, and closes the session if the worker has stopped reading.
    fn send(&self, kind: Down, ctx: &mut Context<Self>) {
        if self.down.try_send(Box::new(Ok(CoordinatorMessage { kind: Some(kind) }))).is_err() {
            ctx.stop();
        }
    }

    fn heartbeat(&mut self, ctx: &mut Context<Self>) {
        if self.last_heard.elapsed() >= self.silence_timeout
            || self.terminated.load(Ordering::Relaxed)
        {
            tracing::debug!(machine = %self.machine, "the worker stopped responding; closing its \
                session");
            return ctx.stop();
        }
        if self.idle.is_none() && self.has_become_idle() {
            self.idle = Some(CounterGuard::new(&IDLE_SESSIONS));
        }
        let PingPace { interval, silence } = PingPace::current(self.idle.is_some());
        self.silence_timeout = silence;
        self.timer = ctx.run_later(interval, Self::heartbeat);
        // Only one ping is outstanding at a time, so that a late pong is not mistaken for a fast
        // one.
        if self.ping.1.is_none() {
            // The worker has answered every ping, so a longer previous interval is not its silence.
            if let Some(since) = Instant::now().checked_sub(interval) {
                self.last_heard = self.last_heard.max(since);
            }
            // The nonce is random so that a worker cannot answer in advance to fake a lower latency
            // or a higher bandwidth.
            let Ok(nonce) = random() else { return };
            self.ping = (u64::from_le_bytes(nonce) | 1, Some(Instant::now()));
            if self.round_trips_us.len() >= ROUND_TRIPS_BEFORE
                && let Some((bytes, rest)) = self.pending_probes.split_first()
                && let Some(permit) = CounterGuard::try_new(&ACTIVE_PROBES, CONCURRENT_PROBES_MAX)
            {
                (self.pending_probes, self.active_probe) = (rest, Some((*bytes, permit)));
                for _ in 0..bytes / PROBE_MESSAGE_BYTES {
                    self.send(
                        Down::Ping(Ping {
                            filling: vec![0; PROBE_MESSAGE_BYTES],
                            ..Ping::default()
                        }),
                        ctx,
                    );
                }
            }
            let ping = Ping {
                nonce: self.ping.0,
                silence_ms: millis(self.silence_timeout),
                ..Ping::default()
            };
            self.send(Down::Ping(ping), ctx);
        }
    }

    fn has_become_idle(&self) -> bool {
        self.assigned.is_empty()
            && self.ping.1.is_none()
            && self.round_trips_us.len() == ROUND_TRIPS
            && self.pending_probes.is_empty()
            && self.shared.stale_view().is_ok_and(|state| {
                state.machine(self.machine).is_none_or(|row| row.agreement.is_none())
            })
    }

    /// Makes an idle session active. If its pace was slower, it announces the shorter silence at once.
    fn activate(&mut self, ctx: &mut Context<Self>) {
        if self.idle.take().is_some() && self.silence_timeout > PingPace::current(false).silence {
            ctx.cancel_future(self.timer);
            self.last_heard = Instant::now();
            self.heartbeat(ctx);
        }
    }

    fn pong(&mut self, Pong { nonce }: Pong, ctx: &mut Context<Self>) {
        let (expected, Some(sent)) = self.ping else { return };
        if nonce != expected {
            return;
        }
        self.ping.1 = None;
        if let Some((bytes, _permit)) = self.active_probe.take() {
            // This pong followed a bandwidth probe, so it is not a round-trip sample.
            return self.on_probe_finished(bytes, sent.elapsed(), ctx);
        }
        if self.round_trips_us.len() == ROUND_TRIPS {
            self.round_trips_us.pop_front();
        }
        self.round_trips_us
            .push_back(u64::try_from(sent.elapsed().as_micros()).unwrap_or(u64::MAX));
        let minimum = self.round_trips_us.iter().min().copied();
        if minimum != self.reported_us
            && let Some(round_trip_us) = minimum
        {
            let measured = Event::SessionMeasured { session: self.id, round_trip_us };
            if self.replica.try_send(Input::Core(measured)).is_ok() {
                self.reported_us = minimum;
            }
        }
    }

    /// Records a bandwidth probe of `bytes` bytes whose pong arrived after `took`.
    fn on_probe_finished(&mut self, bytes: usize, took: Duration, ctx: &mut Context<Self>) {
        let round_trip =
            Duration::from_micros(self.round_trips_us.iter().min().copied().unwrap_or(0));
        let took = took.saturating_sub(round_trip).max(Duration::from_micros(1));
        if took < PROBE_DURATION_MIN && !self.pending_probes.is_empty() {
            return;
        }
        self.pending_probes = &[];
        let Ok(state) = self.shared.stale_view() else { return };
        let Ok(command_id) = random() else { return };
        let bytes_per_s = (bytes as f64 / took.as_secs_f64()) as u64;
        let measured = MeasureNetwork { machine: self.machine.0.to_vec(), bytes_per_s };
        let command = Command { kind: Some(command::Kind::MeasureNetwork(measured)) };
        let payload = Batch { commands: vec![command], linked: false, project: String::new() }
            .encode_to_vec();
        let expires_ms = self.shared.ledger_ms(&state).saturating_add(MEASUREMENT_TTL_MS);
        let envelope = self.shared.node_signer().seal(
            *state.cluster_id(),
            COMMANDS,
            command_id,
            expires_ms,
            payload,
        );
        let shared = self.shared.clone();
        // If this command is lost, the machine's next session measures the bandwidth again.
        let submitted = async move { shared.submit_anywhere(envelope).await };
        ctx.spawn(submitted.into_actor(self).map(|result, session, _| {
            if let Err(status) = result {
                let (machine, status) = (session.machine, status.message());
                tracing::debug!(%machine, status, "could not record a machine's bandwidth \
                    measurement");
            }
        }));
    }

    /// Forwards a signed envelope to the leader and returns its outcomes to the worker.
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
                    tracing::debug!(machine = %session.machine, status = status.message(), "could not forward a worker's envelope to the leader; the worker will retry");
                    session.send(Down::Ack(Ack { command_id, outcomes: Vec::new() }), ctx);
                }
            }
        }));
    }

    fn end(&self, status: Status, ctx: &mut Context<Self>) {
        // If the queue is full, the worker is not reading and will only see the stream end.
        let _ = self.down.try_send(Box::new(Err(status)));
        ctx.stop();
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Whether retrying the same envelope can never succeed, because it is malformed or its signature
/// is invalid.
fn is_final(status: &Status) -> bool {
    matches!(status.code(), tonic::Code::Unauthenticated | tonic::Code::InvalidArgument)
}

impl Actor for SessionActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let Ok(state) = self.shared.stale_view() else { return ctx.stop() };
        if state.machine(self.machine).is_none_or(|row| row.network_bytes_per_s == 0) {
            self.pending_probes = &PROBE_BYTES;
        }
        let welcome = Welcome {
            cluster_id: state.cluster_id().to_vec(),
            machine: self.machine.0.to_vec(),
            now_ms: self.shared.ledger_ms(&state),
            silence_ms: millis(self.silence_timeout),
            takes_features: state.rules_version() >= matrixai_state::rules::PRIVATE_JOBS,
            takes_disputes: state.rules_version() >= matrixai_state::rules::DISPUTES,
            rules_version: state.rules_version(),
        };
        self.send(Down::Welcome(welcome), ctx);
        self.shared.live().connected(self.machine, &self.down);
        let opened = OpenSession {
            session: self.id,
            machine: self.machine,
            holding: self.opened.take().unwrap_or_default(),
            handle: SessionHandle::new(ctx.address().recipient(), self.terminated.clone()),
        };
        if self.replica.try_send(opened).is_err() {
            return self
                .end(Status::resource_exhausted("the coordinator is busy: try another one"), ctx);
        }
        self.heartbeat(ctx);
    }

    fn stopping(&mut self, _: &mut Self::Context) -> Running {
        // If this message is lost, the replica's periodic sweep finds the closed mailbox.
        let _ = self.replica.try_send(Input::Core(Event::SessionClosed { session: self.id }));
        self.shared.live().set_progress(self.machine, None);
        self.shared.live().disconnected(self.machine, &self.down);
        Running::Stop
    }
}

impl Handler<SessionMessage> for SessionActor {
    type Result = ();

    fn handle(&mut self, message: SessionMessage, ctx: &mut Context<Self>) {
        match message {
            SessionMessage::Message(ToWorker::Assign { assignment, now_ms }) => {
                self.assigned.insert(assignment.key.clone());
                self.send(Down::Assignment(assignments::wire(*assignment, now_ms)), ctx);
                self.activate(ctx);
            }
            SessionMessage::Message(ToWorker::Withdraw(key)) => {
                self.assigned.remove(&key);
                self.send(Down::Withdraw(Withdraw { key }), ctx)
            }
            SessionMessage::Replaced => {
                self.end(Status::aborted("the machine has opened another session"), ctx)
            }
        }
    }
}

impl StreamHandler<Result<WorkerMessage, Status>> for SessionActor {
    fn handle(&mut self, message: Result<WorkerMessage, Status>, ctx: &mut Context<Self>) {
        self.last_heard = Instant::now();
        match message.map(|message| message.kind) {
            Ok(Some(Up::Pong(pong))) => self.pong(pong, ctx),
            Ok(Some(Up::Envelope(envelope))) => self.relay(envelope, ctx),
            Ok(Some(Up::Progress(progress))) => {
                if progress.key.len() <= PROGRESS_KEY_BYTES_MAX {
                    let progress = TaskProgress {
                        key: progress.key,
                        done_e6: progress.done_e6.min(1_000_000),
                    };
                    self.shared.live().set_progress(self.machine, Some(progress));
                }
            }
            Ok(Some(Up::Seen(seen))) => self.shared.live().on_output(self.machine, seen),
            Ok(Some(Up::StreamAnswer(answer))) => {
                self.shared.live().on_stream_answer(self.machine, answer)
            }
            Ok(Some(Up::Hello(_))) => {
                self.end(Status::invalid_argument("a session accepts only one Hello message"), ctx)
            }
            // Message kinds from a newer protocol version are ignored.
            Ok(None) => {}
            Err(status) => {
                tracing::debug!(machine = %self.machine, status = status.message(), "the worker's session ended with an error");
                ctx.stop();
            }
        }
    }

    fn finished(&mut self, ctx: &mut Context<Self>) {
        ctx.stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_idle_sessions_of_a_large_network_are_pinged_rarely() {
        let pace_ms = |active, idle| {
            let pace = PingPace::new(active, idle);
            (millis(pace.interval), millis(pace.silence))
        };
        assert_eq!(pace_ms(2_000, 0), (500, 3_000));
        assert_eq!(pace_ms(10, 250), (500, 3_000));
        assert_eq!(pace_ms(8_000, 0), (2_000, 12_000));
        assert_eq!(pace_ms(8_000, 10), (2_000, 12_000));
        assert_eq!(pace_ms(10, 25_000), (50_000, 75_000));
        assert_eq!(pace_ms(10, 100_000), (60_000, 90_000));
    }
}
