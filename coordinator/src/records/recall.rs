//! Puts a `Recall` into the log before an envelope that names a job which has retired, or may do so
//! before the envelope is applied, and before the declaration of a machine that returns from retirement.
//! Clients and workers know nothing of this.

use super::{error::RecordError, keys::Lookup, reader::Reader};
use crate::{findings, ingress::Rejection, shared::Shared};
use matrixai_proto::{
    envelope::PAYLOAD_BYTES_MAX,
    v1::{self, RecordKind, command::Kind},
};
use matrixai_state::{
    Refusal,
    accounts::AccountRole,
    ids::{AccountId, JobId, Key, MachineId},
    records::{self, Content},
};
use prost::Message as _;
use std::collections::BTreeSet;
use tokio::sync::Semaphore;
use tonic::Status;

/// The number of envelopes whose jobs are recalled at once, and of those that may wait for that.
const RUNNING_MAX: usize = 32;
const WAITING_MAX: usize = 4_096;
/// The number of attempts. One fails if a job retires between its lookup and its `Recall`.
const ATTEMPTS_MAX: usize = 4;
/// The size of the records that one envelope may recall, in bytes.
const RECALLED_BYTES_MAX: usize = 64 << 20;
/// The most commands in one envelope of recalls.
const COMMANDS_MAX: usize = 1_024;

/// Makes sure that those of these jobs that exist are in the state for the next minute. `key` has signed
/// an envelope of this many `commands` that names them.
///
/// # Errors
/// Returns the reason that the envelope must not be proposed.
pub(crate) async fn prepare(
    shared: &Shared,
    (key, commands): (Key, usize),
    jobs: BTreeSet<JobId>,
) -> Result<(), Rejection> {
    static WAITING: Semaphore = Semaphore::const_new(WAITING_MAX);
    static RUNNING: Semaphore = Semaphore::const_new(RUNNING_MAX);
    let busy = |text: &str| {
        Rejection::Busy(Status::resource_exhausted(format!("{text}: try again shortly")))
    };
    let _waiting =
        WAITING.try_acquire().map_err(|_| busy("too many commands wait for old jobs"))?;
    let _running = RUNNING.acquire().await;
    for _ in 0..ATTEMPTS_MAX {
        let view = shared.view().await.map_err(Rejection::Busy)?;
        let Some(account) = view.account_of_key(&key) else { return Ok(()) };
        let now_ms = shared.ledger_ms(&view);
        let needed: Vec<JobId> =
            jobs.iter().copied().filter(|job| view.needs_recall(*job, now_ms)).collect();
        if needed.is_empty() {
            return Ok(());
        }
        // The state machine refuses no recall, so that deletions work in a full cluster.
        if view.used_state_bytes().0 / 2 > view.budgets().total_state_bytes && needed.len() > 1 {
            return Err(busy(
                "the cluster is full, and restores only one old job for each envelope",
            ));
        }
        let built =
            shared.read_records(view.clone(), move |reader| Ok(build(reader, account, &needed)?));
        let Recalls { commands: recalls, bytes, has_foreign_job } =
            built.await.map_err(Rejection::Busy)?;
        if has_foreign_job && commands == 1 {
            return Err(Rejection::Refused(Refusal::NotYourJob));
        }
        if bytes > RECALLED_BYTES_MAX {
            let reason =
                "the old jobs that the envelope names exceed 64 MiB: send fewer commands at once";
            return Err(Rejection::Busy(Status::invalid_argument(reason)));
        }
        shared.log_budget().charge_recalls(&view, &key, bytes).map_err(Rejection::Refused)?;
        if submit(shared, recalls).await.map_err(Rejection::Busy)? {
            return Ok(());
        }
    }
    Err(Rejection::Busy(Status::unavailable("an old job could not be restored: try again shortly")))
}

/// Restores the envelope that names the owner of a returning machine, whose key this is.
///
/// # Errors
/// Returns the reason that the machine's declaration must not be proposed yet.
pub(crate) async fn prepare_machine(
    shared: &Shared,
    key: Key,
    machine: MachineId,
) -> Result<(), Rejection> {
    let view = shared.view().await.map_err(Rejection::Busy)?;
    let built =
        shared.read_records(view.clone(), move |reader| Ok(build_machine(reader, machine)?));
    let Some(recall) = built.await.map_err(Rejection::Busy)? else { return Ok(()) };
    let bytes = recall.encoded_len();
    shared.log_budget().charge_recalls(&view, &key, bytes).map_err(Rejection::Refused)?;
    if submit(shared, vec![recall]).await.map_err(Rejection::Busy)? {
        return Ok(());
    }
    let reason = "the machine's record could not be restored: try again shortly";
    Err(Rejection::Busy(Status::unavailable(reason)))
}

/// Builds the command that restores a machine's envelope, unless the state has it or its record is lost.
/// A machine works without its envelope, but gets no encrypted jobs until its owner confirms it again.
pub(super) fn build_machine(
    reader: &Reader<'_>,
    machine: MachineId,
) -> Result<Option<v1::Recall>, RecordError> {
    let view = reader.view();
    let Some(position) = view.retired_envelope(machine) else { return Ok(None) };
    let records = match reader.prove(position) {
        Err(RecordError::Lost) => return Ok(None),
        proven => vec![proven?],
    };
    Ok(Some(v1::Recall { id: machine.0.into(), end: view.records_end(), records }))
}

/// Refuses a command on an offer or agreement that has retired. No recall is needed, because the command
/// could not succeed.
///
/// # Errors
/// Returns that refusal, or the reason that the records cannot be read.
pub(crate) async fn refuse_if_retired(
    shared: &Shared,
    (id, refusal): ([u8; 20], Refusal),
) -> Result<(), Rejection> {
    let view = shared.stale_view().map_err(Rejection::Busy)?;
    let find = move |reader: &Reader<'_>| {
        Ok(reader.find(Lookup::Market, &(id..=id), None).next().transpose()?)
    };
    match shared.read_records(view, find).await.map_err(Rejection::Busy)? {
        Some(_) => Err(Rejection::Refused(refusal)),
        None => Ok(()),
    }
}

#[derive(Debug, Default)]
pub(super) struct Recalls {
    pub(super) commands: Vec<v1::Recall>,
    bytes: usize,
    /// Whether a retired job belongs to another account, for which nobody may make the state grow.
    has_foreign_job: bool,
}

/// Builds the commands that keep or restore an account's jobs.
pub(super) fn build(
    reader: &Reader<'_>,
    account: AccountId,
    jobs: &[JobId],
) -> Result<Recalls, RecordError> {
    let (view, mut recalls) = (reader.view(), Recalls::default());
    // Administrators delete the data of any account's jobs.
    let is_admin = view.account(account).is_some_and(|row| row.role == AccountRole::Admin);
    let may_recall = |owner: &[u8]| is_admin || owner == account.0;
    for job in jobs {
        let recall = |records| v1::Recall { id: job.0.into(), end: view.records_end(), records };
        if view.is_resident(*job) {
            let owner = view.owner_of(*job).filter(|owner| may_recall(&owner.0));
            recalls.commands.extend(owner.map(|_| recall(Vec::new())));
            continue;
        }
        let all = reader.records_of(*job)?;
        let Some(summary) = all.iter().find_map(|(_, record)| record.job.as_ref()) else {
            continue;
        };
        if !may_recall(&summary.owner) {
            recalls.has_foreign_job = true;
            continue;
        }
        let (mut first, mut parts) = (Vec::new(), Vec::new());
        for (position, record) in &all {
            // Of the rows in parts, a command can read only those that a retry inherits.
            let is_inherited =
                |of: &Content| matches!(of, Content::Checkpoint(..) | Content::Trials);
            if record.kind() != RecordKind::Part {
                first.push(reader.prove(*position)?);
            } else if records::contents(record)?.iter().any(is_inherited) {
                parts.push(recall(vec![reader.prove(*position)?]));
            }
        }
        for command in [recall(first)].into_iter().chain(parts) {
            recalls.bytes += command.encoded_len();
            recalls.commands.push(command);
        }
        if recalls.bytes > RECALLED_BYTES_MAX {
            break;
        }
    }
    Ok(recalls)
}

/// Submits recalls in order, and returns whether all of them have succeeded.
async fn submit(shared: &Shared, recalls: Vec<v1::Recall>) -> Result<bool, Status> {
    let mut recalls = recalls.into_iter().peekable();
    while let Some(first) = recalls.next() {
        let (mut bytes, mut batch) = (first.encoded_len(), vec![Kind::Recall(first)]);
        while let Some(next) = recalls.next_if(|next| {
            batch.len() < COMMANDS_MAX && bytes + next.encoded_len() <= PAYLOAD_BYTES_MAX / 2
        }) {
            bytes += next.encoded_len();
            batch.push(Kind::Recall(next));
        }
        if findings::submit_all(shared, batch).await?.outcomes.iter().any(|of| of.code != 0) {
            return Ok(false);
        }
    }
    Ok(true)
}
