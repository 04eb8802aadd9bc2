//! An envelope on its way into the log, together with the caller that waits for it.

use crate::{ingress::Rejection, pending::PendingEnvelope};
use matrixai_proto::v1::{Envelope, SubmitReply};
use tokio::sync::oneshot;
use tonic::Status;

/// The channel for the reply to a submitted envelope.
pub(crate) type ReplySender = oneshot::Sender<Result<SubmitReply, Status>>;

/// The caller that is waiting for an envelope's validation.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// The envelope is submitted locally, and its outcome is sent to this channel.
    Outcome(ReplySender),
    /// The envelope is returned through this channel if it is valid, so that it can be forwarded.
    Envelope(oneshot::Sender<Result<Envelope, Rejection>>),
}

/// A validated envelope for the replica, with its reply channel.
#[derive(Debug)]
pub(crate) struct Submission {
    pub(crate) envelope: PendingEnvelope,
    pub(crate) answer: ReplySender,
}

impl Submission {
    /// Creates a submission. If the key or the command id has the wrong length, it sends an error
    /// reply and returns `None`.
    pub(crate) fn new(envelope: &Envelope, answer: ReplySender) -> Option<Self> {
        let Some(envelope) = PendingEnvelope::of(envelope) else {
            // A send error is ignored because the caller may have stopped waiting.
            let _ = answer.send(Err(Status::invalid_argument(
                "key must be 32 bytes long and command_id 16 bytes long",
            )));
            return None;
        };
        Some(Self { envelope, answer })
    }
}
