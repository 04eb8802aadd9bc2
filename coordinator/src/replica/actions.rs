//! Translates the core's actions into consensus operations and I/O requests.

use super::{CatchUp, Io, Replica};
use crate::core::{Action, Event, Reply};
use matrixai_consensus::{LogStore, Node, ProposeError};
use std::collections::VecDeque;

impl<S: LogStore> Replica<S> {
    /// Passes an event to the core and performs the resulting actions. Follow-up actions are queued
    /// after them.
    pub(super) fn event(&mut self, event: Event, now: u64) {
        let mut queue = VecDeque::from(self.core.on(event, now));
        while let Some(action) = queue.pop_front() {
            match action {
                Action::Propose { number, entry, envelopes } => {
                    match propose(&mut self.node, entry) {
                        Ok(()) => {
                            self.proposed = true;
                            self.work.push(Io::Proposed { envelopes });
                        }
                        Err(reply) => queue
                            .extend(self.core.on(Event::Dropped { number, reason: reply }, now)),
                    }
                }
                Action::Driver(external) => self.work.push(Io::Core(external)),
                Action::Relay(envelope) => {
                    self.work.push(Io::Relay { leader: self.raft_status.leader, envelope })
                }
                Action::ChangeMembers(change) => self.change_members(change, now),
                Action::Complain(leader) => {
                    self.node.complain(leader.filter(|_| self.catch_up == CatchUp::Done))
                }
                Action::TransferLeader { to } => match self.node.transfer_leader(to) {
                    Ok(()) => tracing::info!(to, "transferring leadership"),
                    Err(error) => {
                        tracing::debug!(to, %error, "could not start a leadership transfer")
                    }
                },
                Action::Stop(reason) => return self.stop(reason),
            }
        }
    }
}

fn propose<S: LogStore>(node: &mut Node<S>, entry: Vec<u8>) -> Result<(), Reply> {
    node.propose(entry).map_err(|error| match error {
        ProposeError::NotLeader { .. } => Reply::NotLeader,
        ProposeError::Busy => Reply::Full,
        ProposeError::TooLarge { .. }
        | ProposeError::Empty
        | ProposeError::Members(_)
        | ProposeError::Stopped => {
            tracing::error!(%error, "the consensus node rejected a log entry");
            Reply::Full
        }
    })
}
