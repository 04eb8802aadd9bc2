//! The actor that drives the [`crate::replica`]. It owns the mailbox, the reply channels of waiting
//! callers and the threads for slow work, and makes no decisions itself.
//!
//! The actor feeds all queued messages to the replica before draining its output, so that many
//! envelopes share one log entry. One thread writes the log ([`writing`]), another applies
//! committed entries ([`applying`]), and a third archives them ([`archive_thread`]). Snapshots are
//! written and fetched by separate tasks ([`snapshotting`]). Results return through a channel and a
//! wake-up message, never by polling ([`done`]). A full disk is retried until space is available.
//! Any other error of the store or the node stops the process, because a replica that cannot trust
//! its disk must not answer requests.

mod apply_thread;
mod archive_thread;
mod block_hash_thread;
mod completion;
mod handlers;
mod log_thread;
mod perform;
mod replay_time;
mod snapshotting;
mod waiting;

use super::{peers::Peers, session_handle::SessionHandle, ticker};
use crate::{
    archive::{ArchiveHead, archiver::Archiver},
    blocks::BlockStart,
    clock::MonotonicClock,
    core::SessionId,
    directory::Directory,
    events::EventRing,
    history::History,
    links::Links,
    live::LiveState,
    quorum::NodeView,
    records::RecordStore,
    referee::Referee,
    relay::Relay,
    replica::{Applier, Input, Replica},
    snapshots::SnapshotStore,
    telemetry::Metrics,
    witness::RecentEntries,
};
use actix::{
    Actor, ActorContext as _, Addr, ArbiterHandle, AsyncContext as _, Context, Handler, Message,
};
use apply_thread::{ApplyRequest, ApplyThread};
use archive_thread::ArchiveThread;
use completion::CompletionSender;
use log_thread::LogRequest;
use matrixai_consensus::{EngineStore, LogStore};
use matrixai_state::State;
use snapshotting::SnapshotTasks;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        mpsc::{Receiver, Sender, channel},
    },
    thread::JoinHandle,
};
use tokio::sync::{mpsc, watch};
use waiting::{Callers, Readers};

/// The capacity of the replica's mailbox, in messages.
const MAILBOX: usize = 16_384;
/// The maximum number of messages handled before the replica's output is drained, even if more are
/// queued.
const EVENTS_MAX: usize = 2_048;

/// The components needed to start the replica actor.
#[derive(Debug)]
pub(crate) struct ReplicaSetup {
    pub(crate) replica: Replica<EngineStore>,
    pub(crate) applier: Applier,
    pub(crate) writer: <EngineStore as LogStore>::Writer,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) archiver: Archiver,
    /// Publishes the head of the archive to the task that fetches missing archive files.
    pub(crate) archived: watch::Sender<ArchiveHead>,
    /// Publishes the state at the start of the newest ledger block, for the machines that check and
    /// sign blocks.
    pub(crate) block_start: watch::Sender<Option<BlockStart>>,
    pub(crate) recent: Arc<RecentEntries>,
    pub(crate) links: Arc<Links>,
    pub(crate) relay: Arc<Relay>,
    pub(crate) referee: Arc<Referee>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) events: Arc<EventRing>,
    pub(crate) history: Arc<History>,
    pub(crate) records: Arc<RecordStore>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) live: Arc<LiveState>,
    pub(crate) views: watch::Sender<Arc<State>>,
    pub(crate) status: watch::Sender<NodeView>,
    /// The channel for fatal errors, which stop the process.
    pub(crate) fatal: mpsc::UnboundedSender<String>,
    /// The runtime for work that must not block the replica's thread.
    pub(crate) runtime: tokio::runtime::Handle,
}

/// The actor that owns the replica and performs its I/O.
#[derive(Debug)]
pub(super) struct ReplicaActor {
    replica: Replica<EngineStore>,
    clock: MonotonicClock,
    callers: Callers,
    readers: Readers,
    sessions: BTreeMap<SessionId, SessionHandle>,
    peers: Peers,
    /// The channels to the apply and log threads. The consensus node bounds both queues, because it
    /// limits how much it emits before earlier output is applied and written.
    apply_queue: Sender<ApplyRequest>,
    write_queue: Sender<LogRequest>,
    snapshotting: SnapshotTasks,
    /// The receiving and sending ends of the completion channel, through which threads and tasks
    /// return results.
    completions: Receiver<Input>,
    completion_sender: Sender<Input>,
    relay: Arc<Relay>,
    referee: Arc<Referee>,
    directory: Arc<Directory>,
    metrics: Arc<Metrics>,
    status: watch::Sender<NodeView>,
    fatal: mpsc::UnboundedSender<String>,
    runtime: tokio::runtime::Handle,
    pump_scheduled: bool,
    events: usize,
    swept_at: u64,
    members_at: u64,
    stopped: bool,
}

/// Starts the replica actor, its helper threads, its peer links and its ticker.
pub(super) fn start(
    writer: &ArbiterHandle,
    links: &ArbiterHandle,
    setup: ReplicaSetup,
) -> Result<(Addr<ReplicaActor>, Vec<JoinHandle<()>>), std::io::Error> {
    let (apply_queue, to_applier) = channel();
    let (write_queue, to_writer) = channel();
    let (completion_sender, done) = channel();
    let (feed, feed_receiver) = archive_thread::archive_channel();
    let (views, node_status) = (setup.views.subscribe(), setup.status.subscribe());
    let block_hasher = matrixai_state::blocks::hasher::BlockHasher::after(setup.applier.state());
    let replay_time = Arc::<replay_time::ReplayTime>::default();
    let applier = ApplyThread {
        applier: setup.applier,
        recent: setup.recent,
        snapshots: setup.snapshots.clone(),
        views: setup.views,
        archive: feed,
        events: setup.events,
        history: setup.history.clone(),
        records: setup.records.clone(),
        replay_time: Arc::clone(&replay_time),
        metrics: setup.metrics.clone(),
    };
    let snapshotting = SnapshotTasks {
        history: setup.history,
        records: setup.records,
        replay_time,
        snapshots: setup.snapshots,
        links: setup.links.clone(),
        metrics: setup.metrics.clone(),
        runtime: setup.runtime.clone(),
    };
    let (inputs, fatal, log_writer) =
        (completion_sender.clone(), setup.fatal.clone(), setup.writer);
    let write_seconds = setup.metrics.log_write_seconds.clone();
    let (link_arbiter, archive_metrics) = (links.clone(), setup.metrics.clone());
    let actor = ReplicaActor::start_in_arbiter(writer, move |ctx: &mut Context<ReplicaActor>| {
        ctx.set_mailbox_capacity(MAILBOX);
        ticker::start(&link_arbiter, ctx.address().recipient());
        let peers = Peers::new(link_arbiter, setup.links, setup.live, ctx.address().recipient());
        ReplicaActor {
            replica: setup.replica,
            clock: MonotonicClock::start(),
            callers: Callers::default(),
            readers: Readers::default(),
            sessions: BTreeMap::new(),
            peers,
            apply_queue,
            write_queue,
            snapshotting,
            completions: done,
            completion_sender,
            relay: setup.relay,
            referee: setup.referee,
            directory: setup.directory,
            metrics: setup.metrics,
            status: setup.status,
            fatal: setup.fatal,
            runtime: setup.runtime,
            pump_scheduled: false,
            events: 0,
            swept_at: 0,
            members_at: 0,
            stopped: false,
        }
    });
    let done = CompletionSender { inputs, replica: actor.clone().recipient(), fatal };
    let keeping = ArchiveThread {
        archiver: setup.archiver,
        views,
        status: node_status,
        head: setup.archived,
        replica: actor.clone().recipient(),
        done: done.clone(),
        metrics: archive_metrics,
    };
    let (to_block_hasher, scribing) =
        block_hash_thread::start(block_hasher, setup.block_start, done.clone())?;
    let threads = vec![
        log_thread::start(log_writer, to_writer, done.clone(), write_seconds)?,
        applier.start(to_applier, to_block_hasher, done)?,
        scribing,
        keeping.start(feed_receiver)?,
    ];
    Ok((actor, threads))
}

impl Actor for ReplicaActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.schedule(ctx);
    }
}

/// A message that tells the replica actor to drain the replica's pending output.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Pump;

impl Handler<Pump> for ReplicaActor {
    type Result = ();

    fn handle(&mut self, _: Pump, ctx: &mut Context<Self>) {
        self.pump_scheduled = false;
        self.pump(ctx);
    }
}

/// A panic on this thread would end the actor silently, so this reports it as fatal: the process
/// must not continue without its replica.
impl Drop for ReplicaActor {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _ = self
                .fatal
                .send("the replica violated an internal invariant; see the panic above".to_owned());
        }
    }
}

impl ReplicaActor {
    /// Returns a handle through which another thread or task can report its result.
    fn completions(&self, ctx: &Context<Self>) -> CompletionSender {
        CompletionSender {
            inputs: self.completion_sender.clone(),
            replica: ctx.address().recipient(),
            fatal: self.fatal.clone(),
        }
    }

    fn now(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Feeds an input to the replica. The output is drained once the mailbox is empty.
    fn on(&mut self, input: Input, ctx: &mut Context<Self>) {
        self.replica.on(input, self.clock.now_ms());
        self.schedule(ctx);
    }

    fn schedule(&mut self, ctx: &mut Context<Self>) {
        self.events += 1;
        if self.events >= EVENTS_MAX {
            self.pump(ctx);
        } else if !self.pump_scheduled {
            self.pump_scheduled = true;
            ctx.notify(Pump);
        }
    }

    /// Feeds the results of helper threads to the replica, then drains its output and performs the
    /// I/O.
    fn pump(&mut self, ctx: &mut Context<Self>) {
        self.events = 0;
        if self.stopped {
            return;
        }
        let now = self.now();
        while let Ok(done) = self.completions.try_recv() {
            self.replica.on(done, now);
        }
        let work = self.replica.drain(now);
        self.perform(work, ctx);
        self.publish_status();
        if self.replica.is_busy() && !self.pump_scheduled {
            self.pump_scheduled = true;
            ctx.notify(Pump);
        }
    }

    /// Stops the process with a fatal error.
    fn fail(&mut self, reason: String, ctx: &mut Context<Self>) {
        self.stopped = true;
        // The main task reads only the first fatal error and may already have exited.
        let _ = self.fatal.send(reason);
        ctx.stop();
    }
}
