//! The path by which threads and tasks report results to the replica: a channel, plus a message
//! that wakes the actor. The channel is bounded by the amount of outstanding work. If the mailbox
//! is too full for the wake-up message, the actor is already running and will drain the channel
//! anyway.

use crate::{actors::messages::Wake, replica::Input};
use actix::Recipient;
use std::{sync::mpsc::Sender, thread};
use tokio::sync::mpsc;

/// The handle through which one thread or task reports results to the replica.
#[derive(Debug, Clone)]
pub(super) struct CompletionSender {
    pub(super) inputs: Sender<Input>,
    pub(super) replica: Recipient<Wake>,
    /// The channel for fatal errors, which stop the process.
    pub(super) fatal: mpsc::UnboundedSender<String>,
}

impl CompletionSender {
    /// Sends a result to the replica. The result is discarded if the replica has stopped.
    pub(super) fn send(&self, input: Input) {
        let _gone = self.inputs.send(input);
        let _full = self.replica.try_send(Wake);
    }

    /// Stops the process with a fatal error.
    pub(super) fn stop(&self, reason: String) {
        // The main task reads only the first fatal error and may already have exited.
        let _ = self.fatal.send(reason);
    }
}

/// A panic would end a helper thread silently, so this reports it as fatal: the process must not
/// continue without the thread.
impl Drop for CompletionSender {
    fn drop(&mut self) {
        if thread::panicking() {
            let name = thread::current().name().unwrap_or("replica's").to_owned();
            self.stop(format!(
                "the {name} thread violated an internal invariant; see the panic above"
            ));
        }
    }
}
