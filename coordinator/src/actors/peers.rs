//! The outgoing stream to another coordinator, which carries Raft messages, clock readings, beacon
//! shares and the list of open sessions. The link reconnects indefinitely with exponential backoff.
//! Raft retransmits lost messages, and each status supersedes the previous one.

use crate::{
    core::{Event, PeerAddress, PeerRefusal},
    ingress,
    links::Links,
    live::LiveState,
    replica::Input,
};
use actix::{
    Actor, ActorContext as _, ActorFutureExt as _, Addr, ArbiterHandle, AsyncContext as _, Context,
    Handler, Message, Recipient, WrapFuture as _, prelude::SendError,
};
use futures::{Stream, StreamExt as _, stream};
use matrixai_proto::v1::{PeerAck, PeerFrame, PeerStatus, peer_client::PeerClient};
use matrixai_state::rules;
use matrixai_transport::DialTarget;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// The capacity of the mailbox of a link to another coordinator, in messages from the replica.
const MAILBOX: usize = 1_024;
/// The limits on frames and bytes queued for the network. Beyond either limit, messages are dropped
/// and Raft is notified, so that it falls back to one message at a time. A slow link's backlog must
/// stay below what the link can transmit within an election timeout.
const FRAMES_MAX: usize = 256;
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// The maximum accepted frame size. A single consensus message is at most 4 MiB.
pub(crate) const FRAME_BYTES_MAX: usize = 16 << 20;
/// Messages are batched into frames of up to this many bytes. A larger message gets its own frame.
const FRAME_BYTES: usize = 1 << 20;
/// The bounds of the reconnection backoff.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(1_000);
/// The time that the peer has to accept the stream once the connection is established.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(3);

/// The links to the other coordinators, keyed by node id, each with the address that it was created
/// for.
#[derive(Debug)]
pub(super) struct Peers {
    actors: BTreeMap<u64, (PeerAddress, Addr<PeerActor>)>,
    /// Links that must be closed but whose mailbox was too full for the `Close` message.
    closing: Vec<Addr<PeerActor>>,
    arbiter: ArbiterHandle,
    links: Arc<Links>,
    live: Arc<LiveState>,
    replica: Recipient<Input>,
}

impl Peers {
    /// Creates an empty set of links to other coordinators.
    pub(super) fn new(
        arbiter: ArbiterHandle,
        links: Arc<Links>,
        live: Arc<LiveState>,
        replica: Recipient<Input>,
    ) -> Self {
        Self { actors: BTreeMap::new(), closing: Vec::new(), arbiter, links, live, replica }
    }

    /// Starts links to new peers, and closes links whose peer has been removed or has changed its
    /// address.
    pub(super) fn reconcile(&mut self, wanted: Vec<PeerAddress>) {
        let mut before = std::mem::take(&mut self.actors);
        for address in wanted {
            let actor = match before.remove(&address.id) {
                Some((known, actor)) if known == address => actor,
                moved => {
                    self.closing.extend(moved.map(|(_, actor)| actor));
                    let (links, live) = (self.links.clone(), self.live.clone());
                    start(&self.arbiter, address.clone(), links, live, self.replica.clone())
                }
            };
            self.actors.insert(address.id, (address, actor));
        }
        self.closing.extend(before.into_values().map(|(_, actor)| actor));
        self.retry_close();
    }

    fn retry_close(&mut self) {
        self.closing.retain(|link| matches!(link.try_send(Close), Err(SendError::Full(Close))));
    }

    /// Queues Raft messages for a peer. Returns `false` only if the link exists and did not accept
    /// them.
    pub(super) fn send(&self, to: u64, raft: Vec<Vec<u8>>) -> bool {
        let Some((_, peer)) = self.actors.get(&to) else { return true };
        peer.try_send(Outgoing { raft, status: None }).is_ok()
    }

    /// Sends this node's status to all peers.
    pub(super) fn broadcast(&mut self, status: &PeerStatus) {
        self.retry_close();
        for (_, peer) in self.actors.values() {
            // A full mailbox indicates a slow link. Dropping this status is safe because the next
            // one supersedes it.
            let _ = peer.try_send(Outgoing { raft: Vec::new(), status: Some(status.clone()) });
        }
    }
}

/// The actor that maintains the outgoing stream to one other coordinator.
#[derive(Debug)]
struct PeerActor {
    to: PeerAddress,
    links: Arc<Links>,
    live: Arc<LiveState>,
    replica: Recipient<Input>,
    /// The queue of frames to send to the other coordinator, or `None` while disconnected.
    frames: Option<FrameQueue>,
    backoff: Duration,
    /// Whether a warning has been logged that the peer does not know this node or sees another
    /// process with the same key.
    refusal_logged: bool,
}

/// A bounded queue of frames (batches of messages) that are waiting to be sent to another
/// coordinator.
#[derive(Debug, Clone)]
struct FrameQueue {
    queue: mpsc::Sender<PeerFrame>,
    /// The total size of the queued messages, in bytes.
    queued_bytes: Arc<AtomicUsize>,
}

impl FrameQueue {
    /// Creates the queue of outgoing frames and the stream that drains it.
    fn new() -> (Self, impl Stream<Item = PeerFrame> + Send + 'static) {
        let (queue, outgoing) = mpsc::channel(FRAMES_MAX);
        let waiting = Arc::new(AtomicUsize::new(0));
        let left = waiting.clone();
        let stream = ReceiverStream::new(outgoing).inspect(move |frame: &PeerFrame| {
            left.fetch_sub(bytes(&frame.raft), Ordering::Relaxed);
        });
        (Self { queue, queued_bytes: waiting }, stream)
    }

    /// Appends a frame to the queue. Returns `false` if the queue is full.
    fn push(&self, raft: Vec<Vec<u8>>, status: Option<PeerStatus>) -> bool {
        let bytes = bytes(&raft);
        let before = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        // An empty queue accepts a frame of any size.
        let fits = before == 0 || before + bytes <= QUEUED_BYTES_MAX;
        let taken =
            fits && self.queue.try_send(PeerFrame { raft, status, ..PeerFrame::default() }).is_ok();
        if !taken {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        taken
    }
}

fn bytes(messages: &[Vec<u8>]) -> usize {
    messages.iter().map(Vec::len).sum()
}

/// Removes and returns the leading messages that fit into one frame, and always at least one.
fn frame(messages: &mut Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut remaining = FRAME_BYTES;
    let fit = messages.iter().take_while(|message| match remaining.checked_sub(message.len()) {
        Some(left) => {
            remaining = left;
            true
        }
        None => false,
    });
    let rest = messages.split_off(fit.count().max(1).min(messages.len()));
    std::mem::replace(messages, rest)
}

/// Starts the actor that maintains the outgoing stream to another coordinator.
fn start(
    arbiter: &ArbiterHandle,
    to: PeerAddress,
    links: Arc<Links>,
    live: Arc<LiveState>,
    replica: Recipient<Input>,
) -> Addr<PeerActor> {
    PeerActor::start_in_arbiter(arbiter, move |ctx: &mut Context<PeerActor>| {
        ctx.set_mailbox_capacity(MAILBOX);
        PeerActor {
            to,
            links,
            live,
            replica,
            frames: None,
            backoff: BACKOFF_MIN,
            refusal_logged: false,
        }
    })
}

impl Actor for PeerActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.connect(ctx);
    }
}

impl PeerActor {
    fn connect(&mut self, ctx: &mut Context<Self>) {
        let endpoint = match self.links.node_endpoint(self.to.id, &self.to.grpc, &self.to.key) {
            Ok(endpoint) => endpoint,
            Err(reason) => return tracing::error!(reason, "cannot connect to another coordinator"),
        };
        let (frames, outgoing) = FrameQueue::new();
        let claim = Some(self.links.claim(self.to.id));
        let first = PeerFrame { claim, rules: rules::NEWEST, ..PeerFrame::default() };
        let opening = open(endpoint, first, outgoing);
        ctx.spawn(opening.into_actor(self).map(|acks, link, ctx| match acks {
            Ok(acks) => link.on_connect(frames, acks, ctx),
            Err(broken) => link.on_disconnect(&broken, ctx),
        }));
    }

    fn on_connect(
        &mut self,
        frames: FrameQueue,
        acks: Streaming<PeerAck>,
        ctx: &mut Context<Self>,
    ) {
        tracing::debug!(peer = self.to.id, "linked");
        self.frames = Some(frames);
        self.backoff = BACKOFF_MIN;
        self.refusal_logged = false;
        let listening = listen(acks, self.live.clone(), self.to.id);
        ctx.spawn(
            listening.into_actor(self).map(|broken, link, ctx| link.on_disconnect(&broken, ctx)),
        );
    }

    fn on_disconnect(
        &mut self,
        Disconnect { reason, refusal }: &Disconnect,
        ctx: &mut Context<Self>,
    ) {
        if let Some(reason) = *refusal {
            // If the replica's mailbox is full, the next connection attempt reports the refusal
            // again.
            let _ = self.replica.try_send(Input::Core(Event::Refused { by: self.to.id, reason }));
            let peer = self.to.id;
            match reason {
                PeerRefusal::Unknown { .. }
                    if !std::mem::replace(&mut self.refusal_logged, true) =>
                {
                    let advice = "the peer will learn of this node once a leader that it knows is \
                                  elected; if there is no leader, restart the peer with \
                                  --members-from";
                    tracing::warn!(
                        peer,
                        advice,
                        "a peer refused this coordinator because the peer's log does not list it \
                         as a member"
                    );
                }
                PeerRefusal::Duplicate if !std::mem::replace(&mut self.refusal_logged, true) => {
                    tracing::warn!(
                        peer,
                        "a peer is connected to another process that uses this coordinator's node \
                         key"
                    );
                }
                PeerRefusal::Unknown { .. }
                | PeerRefusal::Duplicate
                | PeerRefusal::Removed
                | PeerRefusal::OtherEra => {}
            }
        }
        if self.frames.take().is_some() {
            tracing::info!(peer = self.to.id, reason, "the connection to a peer was lost");
        } else {
            tracing::debug!(peer = self.to.id, reason, "cannot connect to a peer yet");
        }
        ctx.run_later(self.backoff, Self::connect);
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }
}

/// The reason that the stream to another coordinator ended or could not be opened.
#[derive(Debug)]
struct Disconnect {
    reason: String,
    /// The peer's refusal, if it does not admit this coordinator.
    refusal: Option<PeerRefusal>,
}

impl From<String> for Disconnect {
    fn from(reason: String) -> Self {
        Self { reason, refusal: None }
    }
}

impl From<Status> for Disconnect {
    fn from(status: Status) -> Self {
        let refusal = ingress::peer_refusal(&status);
        Self { reason: format!("{}: {}", status.code(), status.message()), refusal }
    }
}

/// Closes the link because the peer has left the cluster or changed its address.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Close;

impl Handler<Close> for PeerActor {
    type Result = ();

    fn handle(&mut self, Close: Close, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

/// Raft messages or this node's status, to be sent to another coordinator.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Outgoing {
    raft: Vec<Vec<u8>>,
    status: Option<PeerStatus>,
}

impl Handler<Outgoing> for PeerActor {
    type Result = ();

    fn handle(&mut self, Outgoing { mut raft, status }: Outgoing, _: &mut Self::Context) {
        let (messages, frames) = (!raft.is_empty(), self.frames.as_ref());
        let mut sent =
            status.is_none() || frames.is_some_and(|frames| frames.push(Vec::new(), status));
        while !raft.is_empty() && sent {
            let frame = frame(&mut raft);
            sent = frames.is_some_and(|frames| frames.push(frame, None));
        }
        if !sent && messages {
            // If the replica's mailbox is also full, Raft detects the loss by itself.
            let _ = self.replica.try_send(Input::Unreachable { peer: self.to.id });
        }
    }
}

async fn open(
    endpoint: DialTarget,
    first: PeerFrame,
    outgoing: impl Stream<Item = PeerFrame> + Send + 'static,
) -> Result<Streaming<PeerAck>, Disconnect> {
    let channel = endpoint.connect().await.map_err(|error| describe(&error))?;
    let frames = stream::once(async { first }).chain(outgoing);
    let mut client = PeerClient::new(channel).max_encoding_message_size(FRAME_BYTES_MAX);
    match tokio::time::timeout(ACCEPT_TIMEOUT, client.exchange(frames)).await {
        Ok(Ok(acks)) => Ok(acks.into_inner()),
        Ok(Err(status)) => Err(status.into()),
        Err(_) => Err("the peer did not accept the stream in time".to_owned().into()),
    }
}

/// Reads acknowledgements until the stream ends, and returns the reason that it ended.
async fn listen(mut acks: Streaming<PeerAck>, live: Arc<LiveState>, peer: u64) -> Disconnect {
    loop {
        match acks.message().await {
            Ok(Some(_)) => live.heard_from(peer),
            Ok(None) => return "the peer closed the stream".to_owned().into(),
            Err(status) => return status.into(),
        }
    }
}

/// Formats an error with its chain of causes, because tonic's own message is only "transport
/// error".
fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn frames_hold_whole_messages_in_order_up_to_their_size() {
        let sizes =
            [10, FRAME_BYTES - 10, 1, FRAME_BYTES + 1, FRAME_BYTES / 2, 0, FRAME_BYTES / 2 + 1];
        let mut messages: Vec<Vec<u8>> = sizes.iter().map(|size| vec![7; *size]).collect();
        let mut frames = Vec::new();
        while !messages.is_empty() {
            frames.push(frame(&mut messages).iter().map(Vec::len).collect::<Vec<_>>());
        }
        let half = FRAME_BYTES / 2;
        assert_eq!(
            frames,
            [
                vec![10, FRAME_BYTES - 10],
                vec![1],
                vec![FRAME_BYTES + 1],
                vec![half, 0],
                vec![half + 1]
            ]
        );
        assert!(frame(&mut Vec::new()).is_empty());
    }

    #[test]
    fn frame_queue_is_bounded_and_accepts_frames_again_after_draining() {
        let (frames, outgoing) = FrameQueue::new();
        let mut outgoing = Box::pin(outgoing);
        assert!(frames.push(vec![vec![0; QUEUED_BYTES_MAX + 1]], None), "a large one alone");
        assert!(!frames.push(vec![vec![0]], None));
        assert!(outgoing.next().now_or_never().flatten().is_some());
        assert!(frames.push(vec![vec![0; QUEUED_BYTES_MAX]], None));
        assert!(frames.push(Vec::new(), Some(PeerStatus::default())), "a status is small");
        assert!(!frames.push(vec![vec![0]], None));
    }
}
