//! The coordinator's actors, which only manage mailboxes and lifetimes. All decisions are made in
//! [`crate::core`], the state machine and the consensus node; the actors perform the resulting I/O.
//!
//! | actor | thread | responsibility |
//! |---|---|---|
//! | [`replica`] | a dedicated thread, plus the apply thread | the replica (node, core, reads) and the applier (state) |
//! | [`peers`] | links | one stream to each other coordinator |
//! | [`session`] | sessions | one stream per worker |
//! | [`ticker`] | links | periodic ticks |
//!
//! `actix` is used only in this directory and in the start-up code. Messages are sent with
//! `try_send` or an awaited `send`, never with `do_send`, which ignores a mailbox's capacity.

mod messages;
mod peers;
mod replica;
pub(crate) mod session;
mod session_handle;
mod ticker;

pub(crate) use messages::Exported;
pub(crate) use peers::FRAME_BYTES_MAX;
pub(crate) use replica::ReplicaSetup;

use crate::{
    core::{Event, PresentedTicket},
    reads::ReadMode,
    replica::Input,
    submission::Submission,
};
use actix::{Addr, Arbiter, MailboxError, prelude::SendError};
use matrixai_proto::v1::PeerStatus;
use matrixai_state::State;
use messages::{Export, Submit, TransferLeader, View};
use std::{io, sync::Arc, thread::JoinHandle};
use tokio::sync::oneshot;
use tonic::Status;

/// A handle to the replica actor that services can use from any thread.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaHandle {
    actor: Addr<replica::ReplicaActor>,
    sessions: actix::ArbiterHandle,
}

/// The threads that run the actors, held so that they can be stopped and joined.
#[derive(Debug)]
pub(crate) struct ActorThreads {
    arbiters: Vec<Arbiter>,
    /// Helper threads, which exit when the replica actor is dropped.
    helpers: Vec<JoinHandle<()>>,
}

impl ActorThreads {
    /// Stops all actors and waits until their threads have ended, so that files are closed when
    /// this returns.
    pub(crate) fn stop(self) {
        for arbiter in &self.arbiters {
            arbiter.stop();
        }
        let arbiters = self.arbiters.into_iter().map(Arbiter::join);
        let ended: Vec<_> =
            arbiters.chain(self.helpers.into_iter().map(JoinHandle::join)).collect();
        if ended.iter().any(Result::is_err) {
            tracing::error!("a thread of the replica panicked");
        }
    }
}

impl ReplicaHandle {
    /// Starts the replica actor and its helper threads. The caller must be on the thread of an
    /// actix system.
    ///
    /// # Errors
    /// Fails if the operating system cannot spawn a thread.
    pub(crate) fn start(setup: ReplicaSetup) -> io::Result<(Self, ActorThreads)> {
        let (writer, links, sessions) = (Arbiter::new(), Arbiter::new(), Arbiter::new());
        let (actor, others) = replica::start(&writer.handle(), &links.handle(), setup)?;
        let replica = Self { actor, sessions: sessions.handle() };
        // The workers' session actors are stopped first because they hold addresses of the replica
        // actor.
        Ok((replica, ActorThreads { arbiters: vec![sessions, links, writer], helpers: others }))
    }

    /// Proposes validated envelopes if this coordinator is the leader. Each submission is answered
    /// after it has been applied.
    pub(crate) fn submit(&self, submissions: Vec<Submission>) {
        if submissions.is_empty() {
            return;
        }
        if let Err(error) = self.actor.try_send(Submit(submissions)) {
            let status = send_error_status(&error);
            let (SendError::Full(Submit(submissions)) | SendError::Closed(Submit(submissions))) =
                error;
            for Submission { answer, .. } in submissions {
                // A failed send is ignored, because the caller may have stopped waiting for the
                // reply.
                let _ = answer.send(Err(status.clone()));
            }
        }
    }

    /// Returns a view of the state with the read consistency that `mode` requires.
    pub(crate) async fn view(&self, mode: ReadMode) -> Result<Arc<State>, Status> {
        let (answer, answered) = oneshot::channel();
        self.actor.try_send(View { mode, answer }).map_err(|error| send_error_status(&error))?;
        answered.await.map_err(|_| stopping())?
    }

    /// Starts a leadership transfer to another voter, if this coordinator is the leader.
    pub(crate) async fn transfer_leader(&self, to: u64) -> Result<(), Status> {
        let (answer, answered) = oneshot::channel();
        self.actor
            .try_send(TransferLeader { to, answer })
            .map_err(|error| send_error_status(&error))?;
        answered.await.map_err(|_| stopping())?
    }

    /// Delivers a frame from another coordinator to the replica, waiting while the mailbox is full.
    pub(crate) async fn deliver_frame(
        &self,
        from: u64,
        raft: Vec<Vec<u8>>,
        status: Option<PeerStatus>,
    ) -> Result<(), Status> {
        match self.actor.try_send(Input::Peer { from, raft, status }) {
            Ok(()) => Ok(()),
            Err(SendError::Full(deliver_frame)) => {
                self.actor.send(deliver_frame).await.map_err(|error| mailbox_error_status(&error))
            }
            Err(SendError::Closed(_)) => Err(stopping()),
        }
    }

    /// Returns a page of committed log entries for an audit.
    pub(crate) async fn export(&self, from_index: u64, to_index: u64) -> Result<Exported, Status> {
        let (answer, answered) = oneshot::channel();
        self.actor
            .try_send(Export { from_index, to_index, answer })
            .map_err(|error| send_error_status(&error))?;
        answered.await.map_err(|_| stopping())?
    }

    /// Delivers to the replica a ticket that a machine has presented in the election of block
    /// writers.
    pub(crate) fn show_ticket(&self, ticket: PresentedTicket) -> Result<(), Status> {
        self.notify(Event::TicketPresented(Box::new(ticket)))
    }

    /// Passes an event to the core.
    pub(crate) fn notify(&self, event: Event) -> Result<(), Status> {
        self.actor.try_send(Input::Core(event)).map_err(|error| send_error_status(&error))
    }

    /// Requests a snapshot of the current state. The node status reports when the snapshot is
    /// complete.
    pub(crate) fn request_snapshot(&self) -> Result<(), Status> {
        self.actor.try_send(Input::SnapshotRequested).map_err(|error| send_error_status(&error))
    }
}

fn send_error_status<M>(error: &SendError<M>) -> Status {
    match error {
        SendError::Full(_) => Status::resource_exhausted(
            "too many requests are queued at this coordinator: try again shortly",
        ),
        SendError::Closed(_) => stopping(),
    }
}

fn mailbox_error_status(error: &MailboxError) -> Status {
    Status::unavailable(format!("the coordinator is not responding: {error}"))
}

fn stopping() -> Status {
    Status::unavailable("the coordinator is stopping")
}
