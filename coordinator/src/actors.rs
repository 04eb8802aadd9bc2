//! The actors of a coordinator: mailboxes and lifetimes, nothing else. What is decided is decided in [`crate::core`], the
//! state machine and the consensus node; here it is carried.
//!
//! | actor | thread | carries |
//! |---|---|---|
//! | [`replica`] | its own, and one that applies | the replica: node, core, reads; the applier: state |
//! | [`peers`] | links | one stream to each other coordinator |
//! | [`session`] | sessions | one worker's stream each |
//! | [`ticker`] | links | time |
//!
//! `actix` appears in this folder and in the start-up only. Messages go by `try_send` or awaited `send`, never by
//! `do_send`, which ignores a mailbox's capacity.

mod carrier;
mod messages;
mod peers;
mod replica;
pub(crate) mod session;
mod ticker;

pub(crate) use messages::Exported;
pub(crate) use peers::FRAME_BYTES_MAX;
pub(crate) use replica::Setup;

use crate::{
    core::{Event, ShownTicket},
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

/// Handle to the replica, for services on any thread.
#[derive(Debug, Clone)]
pub(crate) struct Replica {
    actor: Addr<replica::ReplicaActor>,
    sessions: actix::ArbiterHandle,
}

/// The threads that actors live on, to be stopped and joined.
#[derive(Debug)]
pub(crate) struct Threads {
    arbiters: Vec<Arbiter>,
    /// Those end when the replica is gone.
    others: Vec<JoinHandle<()>>,
}

impl Threads {
    /// Stops all actors and waits until their threads have ended, so that files are closed when this returns.
    pub(crate) fn stop(self) {
        for arbiter in &self.arbiters {
            arbiter.stop();
        }
        let arbiters = self.arbiters.into_iter().map(Arbiter::join);
        let ended: Vec<_> = arbiters.chain(self.others.into_iter().map(JoinHandle::join)).collect();
        if ended.iter().any(Result::is_err) {
            tracing::error!("a thread of the replica panicked");
        }
    }
}

impl Replica {
    /// Starts the replica and what belongs to it. Must be called on the thread of an actix system.
    ///
    /// # Errors
    /// The system's, when it starts no thread.
    pub(crate) fn start(setup: Setup) -> io::Result<(Self, Threads)> {
        let (writer, links, sessions) = (Arbiter::new(), Arbiter::new(), Arbiter::new());
        let (actor, others) = replica::start(&writer.handle(), &links.handle(), setup)?;
        let replica = Self { actor, sessions: sessions.handle() };
        // Sessions first: they hold addresses of the replica.
        Ok((replica, Threads { arbiters: vec![sessions, links, writer], others }))
    }

    /// Applies checked envelopes if this coordinator leads; each is answered after it was applied.
    pub(crate) fn submit(&self, submissions: Vec<Submission>) {
        if submissions.is_empty() {
            return;
        }
        if let Err(error) = self.actor.try_send(Submit(submissions)) {
            let status = refused(&error);
            let (SendError::Full(Submit(submissions)) | SendError::Closed(Submit(submissions))) = error;
            for Submission { answer, .. } in submissions {
                // It may have given up.
                let _ = answer.send(Err(status.clone()));
            }
        }
    }

    /// A view as new as `mode` asks for.
    pub(crate) async fn view(&self, mode: ReadMode) -> Result<Arc<State>, Status> {
        let (answer, answered) = oneshot::channel();
        self.actor.try_send(View { mode, answer }).map_err(|error| refused(&error))?;
        answered.await.map_err(|_| stopping())?
    }

    /// Begins to hand the leader's office to another voter, if this coordinator leads.
    pub(crate) async fn transfer_leader(&self, to: u64) -> Result<(), Status> {
        let (answer, answered) = oneshot::channel();
        self.actor.try_send(TransferLeader { to, answer }).map_err(|error| refused(&error))?;
        answered.await.map_err(|_| stopping())?
    }

    /// Hands in what another coordinator sent; waits while the mailbox is full.
    pub(crate) async fn frame(&self, from: u64, raft: Vec<Vec<u8>>, status: Option<PeerStatus>) -> Result<(), Status> {
        match self.actor.try_send(Input::Peer { from, raft, status }) {
            Ok(()) => Ok(()),
            Err(SendError::Full(frame)) => self.actor.send(frame).await.map_err(|error| lost(&error)),
            Err(SendError::Closed(_)) => Err(stopping()),
        }
    }

    /// A page of committed entries for an audit.
    pub(crate) async fn export(&self, from_index: u64, to_index: u64) -> Result<Exported, Status> {
        let (answer, answered) = oneshot::channel();
        self.actor.try_send(Export { from_index, to_index, answer }).map_err(|error| refused(&error))?;
        answered.await.map_err(|_| stopping())?
    }

    /// Hands in a ticket that a machine has shown.
    pub(crate) fn show_ticket(&self, ticket: ShownTicket) -> Result<(), Status> {
        self.actor.try_send(Input::Core(Event::TicketShown(Box::new(ticket)))).map_err(|error| refused(&error))
    }

    /// Asks for a snapshot of now; the status tells when it is there.
    pub(crate) fn want_snapshot(&self) -> Result<(), Status> {
        self.actor.try_send(Input::SnapshotWanted).map_err(|error| refused(&error))
    }
}

fn refused<M>(error: &SendError<M>) -> Status {
    match error {
        SendError::Full(_) => {
            Status::resource_exhausted("too many requests wait at this coordinator: try again shortly")
        }
        SendError::Closed(_) => stopping(),
    }
}

fn lost(error: &MailboxError) -> Status {
    Status::unavailable(format!("the coordinator does not answer: {error}"))
}

fn stopping() -> Status {
    Status::unavailable("the coordinator is stopping")
}
