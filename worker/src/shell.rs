//! Performs the agent's actions. It decides nothing: what fails or is lost here is made up for by the agent's retries or
//! by the coordinator sending again what it still owes.

use crate::agent::{Action, Assignment, Event, Note, Report};
use crate::artifacts::blocking;
use crate::cancel::Cancel;
use crate::convert;
use crate::declaration::FAREWELL;
use crate::figures::Figures;
use crate::journal::Journal;
use crate::mailbox::Mailbox;
use crate::run::{Runners, opening};
use crate::sealer::Sealer;
use matrixai_proto::v1::{DeclareRoom, Progress, WorkerMessage, command::Kind as Command, worker_message::Kind};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc;

/// The way out through the present session, if there is one.
#[derive(Debug, Clone)]
pub(crate) struct Outlet(Arc<Mutex<Option<mpsc::Sender<WorkerMessage>>>>, Arc<Figures>);

impl Outlet {
    /// Without a session; the figures are told whenever there is one.
    pub(crate) fn new(figures: Arc<Figures>) -> Self {
        Self(Arc::default(), figures)
    }

    pub(crate) fn set(&self, session: Option<mpsc::Sender<WorkerMessage>>) {
        self.1.set_connected(session.is_some());
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = session;
    }

    /// Whether there is a session.
    pub(crate) fn is_open(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Sends if there is a session and room in it.
    fn send(&self, kind: Kind) {
        let session = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if session.as_ref().is_none_or(|session| session.try_send(WorkerMessage { kind: Some(kind) }).is_err()) {
            tracing::debug!("a message found no session or no room; what matters is sent again");
        }
    }
}

#[derive(Debug)]
pub(crate) struct Shell {
    pub(crate) runners: Runners,
    pub(crate) outlet: Outlet,
    pub(crate) sealer: Arc<Sealer>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) mailbox: Mailbox,
    /// What was last said of the room that tasks leave, and since when all of them had begun.
    pub(crate) said: Option<(u64, DeclareRoom)>,
    /// Set once nothing is lost if this machine leaves.
    pub(crate) parted: Cancel,
    /// Set once the coordinators know that this machine leaves.
    pub(crate) farewell: Cancel,
}

impl Shell {
    /// Must be called inside the runtime.
    pub(crate) fn perform(&mut self, action: Action) {
        match action {
            Action::Run(assignment) => {
                tracing::debug!(key = assignment.key, "started");
                self.runners.start(assignment);
            }
            Action::Cancel { key } => {
                tracing::debug!(key, "stopped: not owed any more, or too late");
                self.runners.cancel(&key);
            }
            Action::Recall(assignment) => self.recall(assignment),
            Action::Send { id, report: Report { payload, .. } } => {
                self.outlet.send(Kind::Envelope(self.sealer.commands(id, payload)));
            }
            Action::Forget { key, .. } if key.starts_with(FAREWELL) => self.farewell.set(),
            Action::Forget { key, part } => self.forget(key, part),
            Action::Progress { key, done_e6 } => self.outlet.send(Kind::Progress(Progress { key, done_e6 })),
            Action::AllBegun { since_ms, now_ms } => self.tell_room(since_ms, now_ms),
            Action::Parted => self.parted.set(),
            Action::Note(note) => log(note),
        }
    }

    /// Says what tasks leave of this machine, if that is something, and something else than before.
    fn tell_room(&mut self, since_ms: u64, now_ms: u64) {
        let left = (since_ms, self.runners.room_left());
        if left.1.cores == 0 || self.said.as_ref() == Some(&left) {
            return;
        }
        let report = convert::report(&format!("room/{now_ms}"), 0, Command::DeclareRoom(left.1.clone()));
        self.said = Some(left);
        let mailbox = self.mailbox.clone();
        tokio::spawn(async move { mailbox.tell(Event::Declared { report }).await });
    }

    fn recall(&self, assignment: Assignment) {
        let (journal, mailbox, leases) = (Arc::clone(&self.journal), self.mailbox.clone(), self.runners.leases());
        tokio::spawn(async move {
            let (key, report) = blocking(move || {
                let report = opening(&assignment, &journal, &leases);
                (assignment.key, report)
            })
            .await;
            mailbox.tell(Event::Recalled { key, report }).await;
        });
    }

    fn forget(&self, key: String, part: u32) {
        let journal = Arc::clone(&self.journal);
        tokio::task::spawn_blocking(move || {
            if let Err(error) = journal.forget(&key, part) {
                tracing::warn!(%error, key, "an acknowledged report stays in the journal");
            }
        });
    }
}

fn log(note: Note) {
    match note {
        // Other work came between, and the unit was made smaller.
        Note::Refused { key, verdict } if key.starts_with("own/") && verdict.name == "stale_attempt" => {
            tracing::debug!(key, "an own unit was replaced while it was computed");
        }
        Note::Refused { key, verdict } => {
            tracing::warn!(key, refusal = verdict.name, detail = verdict.detail, "the ledger refused a report");
        }
        Note::TooLate { key } => tracing::warn!(key, "given up: its deadline has passed"),
        Note::NotInJournal { key } => tracing::error!(key, "the journal holds no secret to open"),
        Note::TooMany { key } => tracing::warn!(key, "passed over: too many assignments are held"),
        Note::Unheard { key } => tracing::warn!(key, "a report was never acknowledged and gave way to newer ones"),
    }
}
