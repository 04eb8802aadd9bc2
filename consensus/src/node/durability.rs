//! Holds back outgoing messages until the data that they promise is durable.
//!
//! A leader's appends and heartbeats promise nothing about its own disk and are sent immediately.
//! Votes and acknowledgements wait for the last write staged before them. One case needs more care
//! than raft-rs takes: a sole voter becomes leader before its own vote is durable, and after a
//! crash it could lead the same term again with different entries. No message of a term is
//! therefore sent before that term is durable.

use std::collections::VecDeque;

use raft::{
    StateRole,
    eraftpb::{self, HardState, MessageType},
};

use crate::{
    output::Message,
    plants::{InjectedRaftBug, is_injected},
    storage::{LogStore, Write},
    wire::Outgoing,
};

/// The maximum number of messages held while the disk is slow or full. Further messages are dropped
/// like lost packets.
const HELD_MAX: usize = 16_384;

/// A write to the Raft log that is staged but not yet durable.
struct Outstanding {
    number: u64,
    bytes: usize,
    /// The Raft term and vote that are stored once this write is durable.
    vote: (u64, u64),
    /// The commit index that is stored once this write is durable.
    commit: u64,
}

/// The log writes that are not yet durable, and the outgoing messages that wait for them.
pub(super) struct Durability {
    outstanding: VecDeque<Outstanding>,
    /// The outgoing messages that are held back, each with the number of the log write that it
    /// waits for.
    held: VecDeque<(u64, Outgoing)>,
    /// The Raft term and vote that are stored on disk.
    vote: (u64, u64),
    /// The commit index stored on disk.
    pub(super) commit: u64,
    bytes: usize,
    /// The bytes of append messages that were received since the node's last processing cycle.
    pub(super) received_bytes: usize,
}

impl Durability {
    pub(super) fn new(hard_state: &HardState) -> Self {
        Self {
            outstanding: VecDeque::new(),
            held: VecDeque::new(),
            vote: (hard_state.term, hard_state.vote),
            commit: hard_state.commit,
            bytes: 0,
            received_bytes: 0,
        }
    }

    /// Whether all staged writes to the log are durable.
    pub(super) fn is_idle(&self) -> bool {
        self.outstanding.is_empty()
    }

    /// Returns the bytes that wait to be written, whether staged or only received.
    pub(super) fn unwritten(&self) -> usize {
        self.bytes + self.received_bytes
    }

    pub(super) fn staged(&mut self, write: &Write, staged: &HardState) {
        let bytes = write.bytes();
        self.bytes += bytes;
        let (number, vote, commit) = (write.number, (staged.term, staged.vote), staged.commit);
        self.outstanding.push_back(Outstanding { number, bytes, vote, commit });
    }

    /// Sends the messages that do not depend on an outstanding write, and holds the rest.
    pub(super) fn dispatch<S: LogStore>(
        &mut self,
        messages: Vec<Outgoing>,
        raft: &raft::Raft<S>,
        send: &mut dyn FnMut(Vec<Message>),
    ) {
        let Some(newest) = self.outstanding.back().map(|write| write.number) else {
            return encode_and_send(messages, send);
        };
        let term_is_durable = self.vote == (raft.term, raft.vote);
        let leads = raft.state == StateRole::Leader && term_is_durable;
        let mut now = Vec::new();
        for message in messages {
            if can_send_before_sync(&message.message, leads, term_is_durable)
                || is_injected(InjectedRaftBug::AckBeforeSync)
            {
                now.push(message);
            } else if self.held.len() < HELD_MAX {
                self.held.push_back((newest, message));
            }
        }
        encode_and_send(now, send);
    }

    pub(super) fn written(&mut self, number: u64, send: &mut dyn FnMut(Vec<Message>)) {
        let done = self.outstanding.partition_point(|write| write.number <= number);
        for write in self.outstanding.drain(..done) {
            self.bytes -= write.bytes;
            (self.vote, self.commit) = (write.vote, write.commit);
        }
        let free = self.held.partition_point(|(waits_for, _)| *waits_for <= number);
        encode_and_send(self.held.drain(..free).map(|(_, message)| message).collect(), send);
    }
}

/// Whether a message is independent of the writes that are not yet durable.
fn can_send_before_sync(message: &eraftpb::Message, leads: bool, term_is_durable: bool) -> bool {
    match message.get_msg_type() {
        MessageType::MsgAppend
        | MessageType::MsgHeartbeat
        | MessageType::MsgSnapshot
        | MessageType::MsgReadIndexResp => leads,
        // A heartbeat response only confirms that this node is alive in this term. A leader's reads
        // and quorum checks must not depend on its followers' disks.
        MessageType::MsgHeartbeatResponse => term_is_durable,
        // A leader whose disk is full must still be able to name a successor.
        MessageType::MsgTimeoutNow | MessageType::MsgReadIndex => true,
        _ => false,
    }
}

fn encode_and_send(messages: Vec<Outgoing>, send: &mut dyn FnMut(Vec<Message>)) {
    if !messages.is_empty() {
        send(
            messages
                .into_iter()
                .map(|outgoing| Message { to: outgoing.message.to, bytes: outgoing.encode() })
                .collect(),
        );
    }
}
