//! A voter that takes the place of a killed coordinator, with its key, and lies as soon as it leads.

use super::interposer::serve;
use crate::harness::machine::expires_ms;
use futures::{StreamExt as _, channel::mpsc, stream};
use matrixai_consensus::{
    LogWriter as _, MemoryDisk, MemoryStore, MemoryWriter, Message, Node, NodeConfig, Role, Start,
};
use matrixai_coordinator::certification::gate_config;
use matrixai_proto::{
    envelope::{PEER, Signer},
    v1::{self, peer_client::PeerClient},
};
use matrixai_state::{State, rules};
use prost::Message as _;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{runtime::Runtime, time::interval};

/// The node id of the liar.
pub(super) const LIAR: u64 = 4;
const TICK: Duration = Duration::from_millis(30);
/// The number of ticks after which a liar that has equivocated falls silent.
const LAST_TICKS: u32 = 30;

#[derive(Debug, Clone)]
pub(super) enum Lie {
    /// The leader proposes this envelope, whose signature is invalid.
    Forges(v1::Envelope),
    /// The leader stamps an entry a year ahead.
    MovesTheClock,
    /// The leader sends heartbeats and proposes nothing.
    Censors,
    /// The leader sends one entry to node 1, and a different one to nodes 2 and 3.
    Equivocates,
}

impl Lie {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Forges(_) => "a forgery",
            Self::MovesTheClock => "a false time",
            Self::Censors => "censorship",
            Self::Equivocates => "an equivocation",
        }
    }
}

/// A running liar, which ends when it is dropped.
pub(super) struct Liar {
    has_lied: Arc<AtomicBool>,
    _runtime: Runtime,
}

impl Liar {
    /// Starts the liar with an empty log. `addresses` are those of the nodes 1 to 4.
    pub(super) fn start(genesis: &[u8], seed: [u8; 32], addresses: &[String], lie: Lie) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let (state, start) =
            (State::genesis(genesis).unwrap(), Start::genesis(&[1, 2, 3, LIAR]).unwrap());
        let signer = || Signer::from_seed(seed).unwrap();
        let (inbox, received) = mpsc::unbounded();
        serve(&runtime, &addresses[3], move |path, requests| {
            if !path.ends_with(".Peer/Exchange") {
                return stream::iter([Err(tonic::Status::unavailable("the liar does not answer"))])
                    .boxed();
            }
            let inbox = inbox.clone();
            let acknowledge = move |(received, frame): (usize, Vec<u8>)| {
                inbox.unbounded_send(v1::PeerFrame::decode(&*frame).unwrap().raft).ok();
                Ok(v1::PeerAck { received: received as u64 + 1 }.encode_to_vec())
            };
            requests.into_inner().enumerate().map(acknowledge).boxed()
        });
        let connect = |(to, address): (u64, &String)| {
            let claim = v1::PeerClaim { from: LIAR, to, era: Vec::new(), process: vec![4; 8] }
                .encode_to_vec();
            let claim =
                Some(signer().seal(*state.cluster_id(), PEER, [0; 16], expires_ms(), claim));
            let ((outbox, frames), address) = (mpsc::unbounded(), format!("http://{address}"));
            outbox
                .unbounded_send(v1::PeerFrame { claim, rules: rules::NEWEST, ..Default::default() })
                .unwrap();
            runtime.spawn(async move {
                let acknowledgements =
                    PeerClient::connect(address).await.unwrap().exchange(frames).await.unwrap();
                acknowledgements.into_inner().count().await
            });
            outbox
        };
        let outboxes = (1..).zip(&addresses[..3]).map(connect).collect();
        let twin = || {
            let (store, gate) = (
                MemoryStore::open(&MemoryDisk::new()).unwrap(),
                gate_config(&state, &start.members, &[], signer()),
            );
            let node =
                Node::open_gated(NodeConfig::new(LIAR, 1), store, &start, Some(gate)).unwrap();
            (node.writer(), node)
        };
        let has_lied = Arc::new(AtomicBool::new(false));
        runtime.spawn(
            Twins { nodes: [twin(), twin()], outboxes, lie, has_lied: Arc::clone(&has_lied) }
                .run(received),
        );
        Self { has_lied, _runtime: runtime }
    }

    pub(super) fn has_lied(&self) -> bool {
        self.has_lied.load(Ordering::Relaxed)
    }
}

/// Two nodes with one key that get the same messages. The second one speaks only to equivocate.
struct Twins {
    nodes: [(MemoryWriter, Node<MemoryStore>); 2],
    outboxes: Vec<mpsc::UnboundedSender<v1::PeerFrame>>,
    lie: Lie,
    has_lied: Arc<AtomicBool>,
}

impl Twins {
    async fn run(mut self, mut received: mpsc::UnboundedReceiver<Vec<Vec<u8>>>) {
        let (mut ticks, mut ticks_left) = (interval(TICK), LAST_TICKS);
        while ticks_left > 0 {
            let messages = tokio::select! {
                messages = received.next() => messages,
                _ = ticks.tick() => None,
            };
            for (_, node) in &mut self.nodes {
                match &messages {
                    Some(messages) => messages.iter().for_each(|message| drop(node.step(message))),
                    None => node.tick(),
                }
            }
            let leads = self.nodes[0].1.status().role == Role::Leader;
            if leads && !self.has_lied.swap(true, Ordering::Relaxed) {
                self.lie();
            }
            let is_split =
                matches!(self.lie, Lie::Equivocates) && self.has_lied.load(Ordering::Relaxed);
            ticks_left -= u32::from(is_split && messages.is_none());
            (0..2).for_each(|twin| self.work(twin, |to| twin == usize::from(is_split && to == 1)));
        }
    }

    fn lie(&mut self) {
        let now_ms = expires_ms() - 60_000;
        let entry = |now_ms, envelopes| {
            v1::LogEntry { now_ms, rules_version: rules::NEWEST, envelopes }.encode_to_vec()
        };
        let entries = match &self.lie {
            Lie::Forges(envelope) => vec![entry(now_ms, vec![envelope.encode_to_vec()])],
            Lie::MovesTheClock => vec![entry(now_ms + 365 * 86_400_000, vec![])],
            Lie::Censors => vec![],
            Lie::Equivocates => vec![entry(now_ms, vec![]), entry(now_ms + 1, vec![])],
        };
        self.nodes
            .iter_mut()
            .zip(entries)
            .for_each(|((_, node), entry)| node.propose(entry).unwrap());
    }

    fn work(&mut self, twin: usize, speaks_to: impl Fn(u64) -> bool) {
        let (writer, node) = &mut self.nodes[twin];
        let mut send = |messages: Vec<Message>| {
            for Message { to, bytes } in
                messages.into_iter().filter(|message| speaks_to(message.to))
            {
                self.outboxes[to as usize - 1]
                    .unbounded_send(v1::PeerFrame { raft: vec![bytes], ..Default::default() })
                    .ok();
            }
        };
        while node.has_ready() {
            if let Some(write) = node.ready(&mut send).unwrap().write {
                writer.write(std::slice::from_ref(&write)).unwrap();
                node.written(write.number(), &mut send).unwrap();
            }
        }
    }
}
