//! The reply channels of callers that are waiting for the replica, which identifies them by number.

use matrixai_proto::v1::SubmitReply;
use matrixai_state::State;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::oneshot;
use tonic::Status;

/// Reply channels, keyed by the id under which the replica knows each caller.
#[derive(Debug)]
pub(super) struct PendingReplies<T> {
    next: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Result<T, Status>>>,
}

/// The callers that are waiting for the outcome of a submitted envelope of commands.
pub(super) type Callers = PendingReplies<SubmitReply>;
/// The callers that are waiting for a read-only view of the state.
pub(super) type Readers = PendingReplies<Arc<State>>;

impl<T> Default for PendingReplies<T> {
    fn default() -> Self {
        Self { next: 0, waiting: BTreeMap::new() }
    }
}

impl<T> PendingReplies<T> {
    /// Registers a reply channel and returns its id.
    pub(super) fn add(&mut self, answer: oneshot::Sender<Result<T, Status>>) -> u64 {
        self.next += 1;
        self.waiting.insert(self.next, answer);
        self.next
    }

    /// Sends the result to the caller with this id and removes the caller.
    pub(super) fn answer(&mut self, number: u64, result: Result<T, Status>) {
        if let Some(answer) = self.waiting.remove(&number) {
            // The caller may have stopped waiting. The state keeps an envelope's outcome for the
            // caller's next attempt.
            let _ = answer.send(result);
        }
    }
}
