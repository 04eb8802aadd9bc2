//! An envelope on its way into the log, together with the caller that waits for it.

use crate::{ingress::Rejection, pending::PendingEnvelope};
use matrixai_proto::v1::{Envelope, SubmitReply};
use matrixai_protocol::sha256;
use prost::Message as _;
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
        let (Ok(key), Ok(command_id)) =
            (envelope.key.as_slice().try_into(), envelope.command_id.as_slice().try_into())
        else {
            // A send error is ignored because the caller may have stopped waiting.
            let _ = answer.send(Err(Status::invalid_argument(
                "key must be 32 bytes long and command_id 16 bytes long",
            )));
            return None;
        };
        let payload = sha256(&[&envelope.payload]);
        let envelope =
            PendingEnvelope { id: (key, command_id), payload, bytes: envelope.encode_to_vec() };
        Some(Self { envelope, answer })
    }
}
