//! The message types of the replica's mailbox. They are separate from the actor so that senders do
//! not depend on it.

use super::session_handle::SessionHandle;
use crate::{core::SessionId, reads::ReadMode, replica::Input, submission::Submission};
use actix::Message;
use matrixai_consensus::Committed;
use matrixai_state::{State, ids::MachineId};
use std::sync::Arc;
use tokio::sync::oneshot;
use tonic::Status;

/// Inputs to the replica are notifications and have no reply.
impl Message for Input {
    type Result = ();
}

/// Wakes the replica because a helper thread has put a result into the completion channel.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct Wake;

/// A request to propose validated envelopes of commands to the Raft log.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct Submit(pub(super) Vec<Submission>);

/// A request for a consistent, read-only view of the state.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct View {
    pub(super) mode: ReadMode,
    pub(super) answer: oneshot::Sender<Result<Arc<State>, Status>>,
}

/// A request to transfer the Raft leadership to another voting coordinator.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct TransferLeader {
    pub(super) to: u64,
    pub(super) answer: oneshot::Sender<Result<(), Status>>,
}

/// A notification that a worker has opened a session.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct OpenSession {
    pub(super) session: SessionId,
    pub(super) machine: MachineId,
    pub(super) holding: Vec<String>,
    pub(super) handle: SessionHandle,
}

/// A request for a page of committed log entries in an inclusive index range.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct Export {
    pub(super) from_index: u64,
    pub(super) to_index: u64,
    pub(super) answer: oneshot::Sender<Result<Exported, Status>>,
}

/// A page of committed log entries, as stored on disk.
#[derive(Debug)]
pub(crate) struct Exported {
    pub(crate) entries: Vec<Committed>,
}
