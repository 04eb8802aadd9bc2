//! The pipeline that takes an envelope into the log: the format check, signature verification,
//! content validation, and the replica. Concurrent envelopes move through it in batches, so each
//! caller's task is woken only once and the replica receives one message per batch.

use crate::{
    ingress::{self, Contents, Rejection, SignerStatus},
    records::recall,
    shared::Shared,
    submission::{Submission, Waiter},
    verifier::Verified,
};
use futures::future::BoxFuture;
use matrixai_proto::v1::{Batch, Command, Envelope, SubmitReply, command::Kind};
use matrixai_state::{
    State,
    ids::{JobId, Key},
};
use prost::Message as _;
use std::error::Error as _;
use tokio::sync::oneshot;
use tonic::Status;

impl Shared {
    /// Validates an envelope, proposes it on this coordinator, and returns its outcome once it has
    /// been applied.
    ///
    /// # Errors
    /// Returns FAILED_PRECONDITION, with the leader's address in [`crate::replies::LEADER`], if
    /// this coordinator is not the leader. Returns UNAVAILABLE if leadership was lost, in which
    /// case the same envelope should be sent again. Returns RESOURCE_EXHAUSTED if the queues are
    /// full, and UNAUTHENTICATED or INVALID_ARGUMENT for an invalid envelope.
    pub(crate) async fn submit(&self, envelope: Envelope) -> Result<SubmitReply, Status> {
        self.running()?;
        let (answer, answered) = oneshot::channel();
        match self.check(envelope, Waiter::Outcome(answer)) {
            Ok(()) => answered.await.map_err(|_| stopping())?,
            Err(rejection) => self.refuse(rejection).into_reply(),
        }
    }

    /// Submits an envelope like [`Shared::submit`], forwarding it if another coordinator is the
    /// leader.
    ///
    /// # Errors
    /// Fails like [`Shared::submit`], and returns UNAVAILABLE if the leader is unreachable.
    pub(crate) async fn submit_anywhere(&self, envelope: Envelope) -> Result<SubmitReply, Status> {
        let running = self.running()?;
        let leader = running.status.borrow().leader;
        // A follower that cannot trust the leader's reply waits for the outcome itself.
        if leader == running.node || leader != 0 && running.views.borrow().tolerates() > 0 {
            return self.submit(envelope).await;
        }
        let (sender, checked) = oneshot::channel();
        let checked = match self.check(envelope, Waiter::Envelope(sender)) {
            Ok(()) => checked.await.map_err(|_| stopping())?,
            Err(rejection) => Err(self.refuse(rejection)),
        };
        let envelope = match checked {
            Ok(envelope) => envelope,
            Err(rejection) => return rejection.into_reply(),
        };
        let Some(peer) = self.peer(leader) else {
            return Err(Status::unavailable(
                "the quorum has no leader at the moment: try again shortly",
            ));
        };
        running.relay.submit(&peer, envelope).await
    }

    /// Submits a client's envelope like [`Shared::submit_anywhere`]. If the envelope cannot be sent
    /// to a leader, the client gets the redirect of [`Shared::submit`] instead, from which it knows
    /// that this attempt had no effect. The forwarded request does not ask for forwarding, so an
    /// envelope never travels in a circle.
    ///
    /// # Errors
    /// Fails like [`Shared::submit`], and returns UNAVAILABLE if the leader's reply was lost.
    pub(crate) async fn forward_or_redirect(
        &self,
        envelope: Envelope,
    ) -> Result<SubmitReply, Status> {
        let running = self.running()?;
        let leader = running.status.borrow().leader;
        if leader == running.node || self.peer(leader).is_none() {
            return self.submit(envelope).await;
        }
        match self.submit_anywhere(envelope.clone()).await {
            Err(status) if is_connect_error(&status) => self.submit(envelope).await,
            // A status with a source describes this coordinator's own connection. Its code, often
            // INTERNAL, would tell the client not to retry.
            Err(status) if status.source().is_some() => Err(Status::unavailable(format!(
                "the connection to the leader failed: {}",
                status.message()
            ))),
            reply => reply,
        }
    }

    /// Queues an envelope for validation.
    fn check(&self, envelope: Envelope, waiter: Waiter) -> Result<(), Rejection> {
        ingress::check_form(&envelope)?;
        let spawn_task = self.verifier().add(envelope, waiter).map_err(|_| {
            let full = "too many signatures are waiting to be verified: try again shortly";
            Rejection::Busy(Status::resource_exhausted(full))
        })?;
        if spawn_task {
            tokio::spawn(admit(self.clone()));
        }
        Ok(())
    }

    /// Counts a rejected envelope in the metrics.
    fn refuse(&self, rejection: Rejection) -> Rejection {
        self.metrics().count_refusal(rejection.name());
        rejection
    }
}

/// Validates queued envelopes and passes on the valid ones, until the queue is empty.
async fn admit(shared: Shared) {
    let Ok(running) = shared.running() else { return };
    while let Some(batch) = shared.verifier().next() {
        let state = running.views.borrow().clone();
        let mut submissions = Vec::with_capacity(batch.len());
        let mut unknown = Vec::new();
        for Verified { envelope, signed, context: with } in batch {
            match ingress::check_contents(&envelope, signed, &state) {
                Ok(SignerStatus::Known(contents)) => {
                    submissions.extend(admit_known(
                        &shared,
                        (&state, Some(&mut unknown)),
                        (envelope, with),
                        contents,
                    ));
                }
                Ok(SignerStatus::Unknown) => unknown.push((envelope, with)),
                Err(rejection) => reject(shared.refuse(rejection), with),
            }
        }
        drop(state);
        running.replica.submit(submissions);
        recheck(&shared, unknown);
        // A full batch takes several milliseconds, so the task yields to others on this thread.
        tokio::task::yield_now().await;
    }
}

/// Charges a valid envelope to its signer's budget, and turns it into a submission. An envelope that names
/// old jobs is submitted later by a task of its own, once they have been recalled.
///
/// A stale view may lack the money or the limit that an account has just got, so an envelope that exceeds
/// a budget is added to its `rechecks`.
fn admit_known(
    shared: &Shared,
    (state, rechecks): (&State, Option<&mut Vec<(Envelope, Waiter)>>),
    (envelope, waiter): (Envelope, Waiter),
    contents: Contents,
) -> Option<Submission> {
    // The leader does this for an envelope that is forwarded to it.
    let (Waiter::Outcome(_), Ok(key)) = (&waiter, Key::try_from(envelope.key.as_slice())) else {
        return accept(envelope, waiter);
    };
    let size = (envelope.payload.len(), contents.commands);
    if let Err(refusal) = shared.log_budget().charge_envelope(state, &key, size) {
        match rechecks {
            Some(rechecks) => rechecks.push((envelope, waiter)),
            None => reject(shared.refuse(Rejection::Refused(refusal)), waiter),
        }
        return None;
    }
    let is_redirected = || {
        state.tolerates() == 0
            && shared.running().is_ok_and(|of| of.status.borrow().leader != of.node)
    };
    let is_resident = |job: &JobId| !state.needs_recall(*job, shared.ledger_ms(state));
    let is_plain = contents.ended.is_none() && contents.returning.is_none();
    if is_plain && contents.jobs.iter().all(is_resident) || is_redirected() {
        return accept(envelope, waiter);
    }
    tokio::spawn(submit_after_recall(shared.clone(), (envelope, waiter), key, contents));
    None
}

/// The future is boxed, because a recall is itself submitted through [`admit`].
fn submit_after_recall(
    shared: Shared,
    (envelope, waiter): (Envelope, Waiter),
    key: Key,
    Contents { commands, jobs, ended, returning }: Contents,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let prepared = match (ended, returning) {
            (Some(ended), _) => recall::refuse_if_retired(&shared, ended).await,
            (None, Some(machine)) => recall::prepare_machine(&shared, key, machine).await,
            (None, None) => recall::prepare(&shared, (key, commands), jobs).await,
        };
        match (prepared, shared.running()) {
            (Ok(()), Ok(running)) => {
                running.replica.submit(Vec::from_iter(accept(envelope, waiter)))
            }
            (Err(rejection), _) => reject(shared.refuse(rejection), waiter),
            (_, Err(status)) => reject(Rejection::Busy(status), waiter),
        }
    })
}

/// Checks an envelope whose signer is unknown even in a linearizable view. Opening an account draws on the
/// budget of unfunded accounts, whereas recovering one must always be possible.
fn admit_unknown(shared: &Shared, state: &State, envelope: &Envelope) -> Result<(), Rejection> {
    shared.new_key_limiter().admit(envelope, state)?;
    let commands = Batch::decode(envelope.payload.as_slice()).unwrap_or_default().commands;
    let opens_account =
        matches!(commands.first(), Some(Command { kind: Some(Kind::CreateAccount(_)) }));
    let Some(key) = Key::try_from(envelope.key.as_slice()).ok().filter(|_| opens_account) else {
        return Ok(());
    };
    let size = (envelope.payload.len(), commands.len());
    shared.log_budget().charge_envelope(state, &key, size).map_err(Rejection::Refused)
}

/// Turns a valid envelope into a submission for the replica, or returns it to the caller that will
/// forward it.
fn accept(envelope: Envelope, waiter: Waiter) -> Option<Submission> {
    match waiter {
        Waiter::Outcome(answer) => Submission::new(&envelope, answer),
        Waiter::Envelope(sender) => {
            // A send error is ignored because the caller may have stopped waiting.
            let _ = sender.send(Ok(envelope));
            None
        }
    }
}

/// Notifies the waiting caller that its envelope was rejected.
fn reject(rejection: Rejection, waiter: Waiter) {
    // Send errors are ignored because the caller may have stopped waiting.
    match waiter {
        Waiter::Outcome(answer) => drop(answer.send(rejection.into_reply())),
        Waiter::Envelope(sender) => drop(sender.send(Err(rejection))),
    }
}

/// Rechecks envelopes from signers that the local view does not know, or finds over a budget, against a
/// linearizable view, because their accounts may have just been opened or funded. This needs a consensus round, so it runs in a
/// separate task and known signers are not delayed.
fn recheck(shared: &Shared, unknown: Vec<(Envelope, Waiter)>) {
    if unknown.is_empty() {
        return;
    }
    let Some(permit) = shared.new_key_limiter().try_acquire() else {
        for (_, waiter) in unknown {
            let busy =
                "too many envelopes from unknown keys are waiting to be checked: try again shortly";
            reject(shared.refuse(Rejection::Busy(Status::resource_exhausted(busy))), waiter);
        }
        return;
    };
    let shared = shared.clone();
    tokio::spawn(async move {
        let _permit = permit;
        let view = shared.view().await;
        let mut submissions = Vec::new();
        for (envelope, waiter) in unknown {
            let verdict = match &view {
                Ok(state) => match ingress::check_contents(&envelope, Ok(()), state) {
                    Ok(SignerStatus::Unknown) => admit_unknown(&shared, state, &envelope),
                    Ok(SignerStatus::Known(contents)) => {
                        submissions.extend(admit_known(
                            &shared,
                            (state, None),
                            (envelope, waiter),
                            contents,
                        ));
                        continue;
                    }
                    Err(rejection) => Err(rejection),
                },
                Err(status) => Err(Rejection::Busy(status.clone())),
            };
            match verdict {
                Ok(()) => submissions.extend(accept(envelope, waiter)),
                Err(rejection) => reject(shared.refuse(rejection), waiter),
            }
        }
        if let Ok(running) = shared.running() {
            running.replica.submit(submissions);
        }
    });
}

/// Whether a call failed before its request was sent.
fn is_connect_error(status: &Status) -> bool {
    std::iter::successors(status.source(), |&cause| cause.source())
        .any(|cause| cause.is::<tonic::ConnectError>())
}

fn stopping() -> Status {
    Status::unavailable("the coordinator is stopping")
}
