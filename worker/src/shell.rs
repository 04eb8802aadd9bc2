//! Performs the agent's actions and makes no decisions. Anything that fails or is lost here is
//! recovered by the agent's retries, or by the coordinator resending its pending assignments.

use crate::agent::{Action, Assignment, Event, LogEvent, Report};
use crate::artifacts::blocking;
use crate::cancel::Cancel;
use crate::convert;
use crate::counters::Counters;
use crate::declaration::OFFLINE_KEY_PREFIX;
use crate::journal::Journal;
use crate::mailbox::Mailbox;
use crate::run::{Runners, immediate_report};
use crate::sealer::Sealer;
use crate::session::Confirmer;
use matrixai_proto::v1::{
    DeclareRoom, Progress, WorkerMessage, command::Kind as Command, worker_message::Kind,
};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc;

/// The sender for outgoing messages on the current session, if there is one.
#[derive(Debug, Clone)]
pub(crate) struct Outlet(Arc<Mutex<Option<mpsc::Sender<WorkerMessage>>>>, Arc<Counters>);

impl Outlet {
    /// Creates an outlet without a session. `counters` is updated whenever a session starts or
    /// ends.
    pub(crate) fn new(counters: Arc<Counters>) -> Self {
        Self(Arc::default(), counters)
    }

    pub(crate) fn set(&self, session: Option<mpsc::Sender<WorkerMessage>>) {
        self.1.set_connected(session.is_some());
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = session;
    }

    /// Whether a session with a coordinator is open.
    pub(crate) fn is_open(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Sends a message if there is a session and its queue has space.
    fn send(&self, kind: Kind) {
        let session = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if session
            .as_ref()
            .is_none_or(|session| session.try_send(WorkerMessage { kind: Some(kind) }).is_err())
        {
            tracing::debug!(
                "dropped a message because there is no session or its queue is full; reports will \
                 be resent"
            );
        }
    }
}

#[derive(Debug)]
pub(crate) struct Shell {
    pub(crate) runners: Runners,
    pub(crate) outlet: Outlet,
    pub(crate) confirmer: Arc<Confirmer>,
    pub(crate) sealer: Arc<Sealer>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) mailbox: Mailbox,
    /// The last declared spare capacity, with the time since which all tasks had started.
    pub(crate) declared_capacity: Option<(u64, DeclareRoom)>,
    /// A token that is set once the machine can shut down without losing work.
    pub(crate) drained: Cancel,
    /// Set once the coordinators have acknowledged that this machine is going offline.
    pub(crate) offline_acked: Cancel,
    pub(crate) paid_work: Arc<crate::availability::PaidWork>,
}

impl Shell {
    /// Performs one action that the agent requested. This method must be called inside the Tokio
    /// runtime.
    pub(crate) fn perform(&mut self, action: Action) {
        self.paid_work.observe(&action);
        match action {
            Action::Run(assignment) => {
                tracing::debug!(key = assignment.key, "started");
                self.runners.start(assignment);
            }
            Action::Cancel { key } => {
                tracing::debug!(key, "cancelled an assignment that was withdrawn or has expired");
                self.runners.cancel(&key);
            }
            Action::Recall(assignment) => self.recall(assignment),
            Action::Send { id, report: Report { payload, .. } } => {
                self.confirmer.sent(id, &payload);
                self.outlet.send(Kind::Envelope(self.sealer.commands(id, payload)));
            }
            Action::Forget { key, .. } if key.starts_with(OFFLINE_KEY_PREFIX) => {
                self.offline_acked.set()
            }
            Action::Forget { key, part } => self.forget(key, part),
            Action::Progress { key, done_e6 } => {
                self.outlet.send(Kind::Progress(Progress { key, done_e6 }))
            }
            Action::AllStarted { since_ms, now_ms } => {
                self.declare_spare_capacity(since_ms, now_ms)
            }
            Action::Drained => self.drained.set(),
            Action::Log(event) => log(event),
        }
    }

    /// Declares the machine's spare capacity, if it has free cores and the capacity has changed.
    fn declare_spare_capacity(&mut self, since_ms: u64, now_ms: u64) {
        let spare = (since_ms, self.runners.spare_capacity());
        if spare.1.cores == 0 || self.declared_capacity.as_ref() == Some(&spare) {
            return;
        }
        let report =
            convert::report(&format!("room/{now_ms}"), 0, Command::DeclareRoom(spare.1.clone()));
        self.declared_capacity = Some(spare);
        let mailbox = self.mailbox.clone();
        tokio::spawn(async move { mailbox.send(Event::Declared { report }).await });
    }

    fn recall(&self, assignment: Assignment) {
        let (journal, mailbox, leases) =
            (Arc::clone(&self.journal), self.mailbox.clone(), self.runners.leases());
        tokio::spawn(async move {
            let (key, report) = blocking(move || {
                let report = immediate_report(&assignment, &journal, &leases);
                (assignment.key, report)
            })
            .await;
            mailbox.send(Event::Recalled { key, report }).await;
        });
    }

    fn forget(&self, key: String, part: u32) {
        if !self.journal.has_report(&key, part) {
            return;
        }
        let journal = Arc::clone(&self.journal);
        tokio::task::spawn_blocking(move || {
            if let Err(error) = journal.forget(&key, part) {
                tracing::warn!(%error, key, "failed to remove an acknowledged report from the \
                    journal");
            }
        });
    }
}

fn log(event: LogEvent) {
    match event {
        // Other work delayed the machine's solo benchmark work unit, so the ledger replaced it with
        // a smaller one.
        LogEvent::Refused { key, verdict }
            if key.starts_with("own/") && verdict.name == "stale_attempt" =>
        {
            tracing::debug!(
                key,
                "the machine's own work unit was replaced while it was being computed"
            );
        }
        // Two confirmations of a model's delivery settle its job, so further ones arrive too late.
        // By then, the job may also have retired from the ledger's state.
        LogEvent::Refused { key, verdict }
            if key.starts_with("deliver/")
                && ["job_closed", "unknown_job"].contains(&verdict.name.as_str()) =>
        {
            tracing::debug!(key, "other members have already delivered the model");
        }
        LogEvent::Refused { key, verdict } => {
            tracing::warn!(
                key,
                refusal = verdict.name,
                detail = verdict.detail,
                "the ledger refused a report"
            );
        }
        LogEvent::DeadlinePassed { key } => {
            tracing::warn!(key, "abandoned an assignment because its deadline has passed")
        }
        LogEvent::NotInJournal { key } => {
            tracing::error!(
                key,
                "cannot open a commitment because its secret is not in the journal"
            )
        }
        LogEvent::QueueFull { key } => {
            tracing::warn!(key, "ignored an assignment because the queue is full")
        }
        LogEvent::ReportDropped { key } => {
            tracing::warn!(key, "dropped an unacknowledged report to make space for newer ones")
        }
    }
}
