//! The replica's handle to a worker session, used to send messages to the session and to terminate
//! it.

use crate::core::ToWorker;
use actix::{Message, Recipient};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// A message from the replica to a session actor.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) enum SessionMessage {
    /// A message to forward to the worker.
    Message(ToWorker),
    /// Closes this worker session because its machine has opened another one.
    Replaced,
}

/// The replica's handle to one worker session.
#[derive(Debug)]
pub(super) struct SessionHandle {
    pub(super) actor: Recipient<SessionMessage>,
    terminate: Arc<AtomicBool>,
}

impl SessionHandle {
    pub(super) fn new(actor: Recipient<SessionMessage>, cut: Arc<AtomicBool>) -> Self {
        Self { actor, terminate: cut }
    }

    /// Terminates the worker's session, even if the session actor's mailbox is full.
    pub(super) fn terminate(&self) {
        self.terminate.store(true, Ordering::Relaxed);
    }
}
