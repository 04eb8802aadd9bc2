//! Brings the rows of records back: into a query's own copy of the state, or into the state itself for
//! a command that names a retired job.
//!
//! A proof cannot show that no newer amendment exists. A root expires a minute after it was replaced,
//! and an amended job stays in the state for that long, so an outdated proof from an honest coordinator
//! restores nothing. A dishonest one can omit an amendment, which only makes a new job look for deleted
//! data.

use super::{
    append::{self, ROOT_LIFE_MS},
    machines, queue,
    retire::copy_vault_rows,
    tree::{self, TILE_RECORDS},
};
use crate::{
    budgets,
    command::{
        Command,
        encryption::KeyCommand,
        records::{ProvenRecord, Recall},
        storage::StorageCommand,
    },
    context::Context,
    ids::{Hash, JobId, MachineId},
    job_rows::RetiredRows,
    outcome::{Outcome, Refusal},
    part::BadPage,
    rows::{
        records::{Resident, Retiree},
        time::Timer,
    },
    state::State,
};
use matrixai_proto::v1::{self, RecordKind};
use matrixai_protocol::inclusion;
use prost::Message as _;

/// The time for which a job stays in the state after a `Recall` or an amendment, in ms.
const RETAINED_MS: u64 = ROOT_LIFE_MS;
/// The time that an envelope may need from its validation to its application, in ms.
const IN_FLIGHT_MS: u64 = RETAINED_MS / 2;
/// The smallest limits on the queue with which a job cannot close and retire in that time.
const SAFE_COUNT: u32 = 10_000;
const SAFE_BYTES: u64 = 8 << 20;
/// The tables that a `Recall` leaves out. No command reads their rows. They are found through other
/// rows of the job, which may be in a part that the command lacks, and could then never be removed.
const NOT_RECALLED: [&str; 3] = ["disputes", "withheld", "pool_sales"];

/// The reason that the rows of a record cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a record has invalid rows of the table {table}: {reason}")]
pub struct BadRecord {
    table: String,
    reason: String,
}

impl BadRecord {
    pub(super) fn new(rows: &v1::TableRows, BadPage(reason): BadPage) -> Self {
        Self { table: rows.table.clone(), reason }
    }
}

impl State {
    /// Adds a record's rows to a copy of the state, except those whose keys are present. An amendment
    /// must therefore come before the job's other records. The copy serves only to answer queries.
    ///
    /// # Errors
    /// Fails if the record is not one that the state machine has written.
    pub fn restore(&mut self, record: &v1::Record) -> Result<(), BadRecord> {
        record.tables.iter().try_for_each(|rows| restore_rows(self, rows))
    }

    /// Returns whether a job may be absent when a command that is proposed now is applied, so that a
    /// `Recall` has to precede the command. `now_ms` is the current ledger time.
    pub fn needs_recall(&self, job: JobId, now_ms: u64) -> bool {
        let Some(row) = self.records.residents.get(&job) else { return self.records.has_any() };
        let (policy, applied_ms) = (self.retirement_policy(), now_ms.saturating_add(IN_FLIGHT_MS));
        if row.is_recalled || row.retained_ms >= applied_ms {
            // Another `Recall` may still be adding the parts of a recalled job.
            return row.is_recalled;
        }
        if policy.count_max < SAFE_COUNT || policy.bytes_max < SAFE_BYTES {
            return true;
        }
        let Some(closed_ms) = self.closed_ms(job) else { return policy.after_ms() < RETAINED_MS };
        let queue = &self.records.queue;
        let is_filling = queue.len() > u64::from(policy.count_max / 2)
            || self.records.queued_bytes() > policy.bytes_max / 2;
        let oldest_ms = queue.first().map_or(0, |((at_ms, _), _)| *at_ms);
        !queue.contains(&(closed_ms, Retiree::Job(job)))
            || applied_ms >= closed_ms.saturating_add(policy.after_ms())
            || is_filling && closed_ms <= oldest_ms.midpoint(now_ms)
    }
}

fn restore_rows(state: &mut State, rows: &v1::TableRows) -> Result<(), BadRecord> {
    let part = State::PARTS.iter().find(|part| part.name == rows.table);
    let part = part.ok_or_else(|| BadPage::new("there is no such table"));
    part.and_then(|part| part.of_mut(state).restore_rows(&rows.rows))
        .map_err(|error| BadRecord::new(rows, error))
}

/// Keeps a job in the state for a minute, and restores it if it has retired. The refusals are, in
/// order: a proof is invalid or has expired; the job is absent, and the command lacks its first record.
pub(crate) fn recall(
    state: &mut State,
    ctx: &mut Context,
    cmd: &Recall,
) -> Result<Outcome, Refusal> {
    if state.machine(MachineId(cmd.id)).is_some() {
        return recall_envelope(state, ctx, cmd);
    }
    let job = JobId(cmd.id);
    if !state.is_resident(job) {
        let root = append::root_at(state, cmd.end, ctx.now_ms);
        let records: Option<Vec<_>> = cmd.records.iter().map(|of| verify(cmd, of, root?)).collect();
        let records = records.ok_or(Refusal::BadProof)?;
        if !state.is_recalled(job) && !records.iter().any(|of| of.kind() == RecordKind::Job) {
            return Err(Refusal::UnknownJob);
        }
        restore(state, ctx, cmd, &records);
    }
    retain(state, ctx, job);
    Ok(Outcome::DONE)
}

/// Restores the envelope of a machine, unless the state has it. The only refusal is that the command
/// lacks a valid proof of the record with that envelope.
fn recall_envelope(state: &mut State, ctx: &mut Context, cmd: &Recall) -> Result<Outcome, Refusal> {
    let machine = MachineId(cmd.id);
    let Some(position) = state.retired_envelope(machine) else { return Ok(Outcome::DONE) };
    let proven = cmd.records.iter().find(|of| of.position == position);
    let root = append::root_at(state, cmd.end, ctx.now_ms);
    let record = proven.and_then(|of| verify(cmd, of, root?)).ok_or(Refusal::BadProof)?;
    machines::restore_envelope(state, ctx, machine, &record);
    Ok(Outcome::DONE)
}

/// Returns a record if it belongs to the command's subject and to the tree with this root.
fn verify(cmd: &Recall, proven: &ProvenRecord, root: Hash) -> Option<v1::Record> {
    let ProvenRecord { record, position, tile_records, record_path, tile_path } = proven;
    let (tile, place) = (position / TILE_RECORDS, position % TILE_RECORDS);
    let tile_root = inclusion::root(&tree::leaf(record), place, *tile_records, record_path)?;
    if inclusion::root(&tile_root, tile, cmd.end.div_ceil(TILE_RECORDS), tile_path)? != root {
        return None;
    }
    let record = v1::Record::decode(record.as_slice()).ok()?;
    let kinds = [RecordKind::Job, RecordKind::Part, RecordKind::Amendment, RecordKind::Machine];
    (record.id == cmd.id && kinds.contains(&record.kind())).then_some(record)
}

fn restore(state: &mut State, ctx: &Context, cmd: &Recall, records: &[v1::Record]) {
    let job = JobId(cmd.id);
    // The state machine has written every proven record, so its rows are valid.
    for rows in records.iter().flat_map(|record| &record.tables) {
        if !NOT_RECALLED.contains(&rows.table.as_str()) {
            drop(restore_rows(state, rows));
        }
    }
    let Some(owner) = state.owner_of(job).filter(|_| !state.is_recalled(job)) else { return };
    let bytes = cmd.records.iter().map(|of| of.record.len() as u64).fold(0, u64::saturating_add);
    // The copy counts against the budgets, but is never refused, so that a deletion always works.
    budgets::charge(state, ctx.now_ms, owner, bytes);
    let row = Resident { charged_bytes: bytes, is_recalled: true, ..Resident::default() };
    state.records.residents.insert(job, row);
    queue::pin_vault(state, job);
    let due_ms = ctx.now_ms.saturating_add(RETAINED_MS);
    state.timers.set(due_ms, Timer::Retire(Retiree::Job(job), ctx.now_ms));
}

fn retain(state: &mut State, ctx: &Context, job: JobId) {
    if let Some(row) = state.records.residents.get_mut(&job) {
        row.retained_ms = ctx.now_ms.saturating_add(RETAINED_MS);
    }
}

/// Returns the recalled job whose rows a command changes if it succeeds.
pub(crate) fn amended_job(state: &State, command: &Command) -> Option<JobId> {
    let job = if let Command::Storage(StorageCommand::DeleteJob(job)) = command {
        Some(*job).filter(|job| state.deletion(job.0).is_none())
    } else if let Command::Storage(StorageCommand::RenewUrls(job, _))
    | Command::Key(KeyCommand::Grant(job, _)) = command
    {
        Some(*job)
    } else {
        None
    };
    job.filter(|job| state.is_recalled(*job))
}

/// Records the rows that an owner can change in a recalled job, after a command has changed one.
pub(crate) fn amend(state: &mut State, ctx: &mut Context, job: JobId) {
    let mut rows = RetiredRows::default();
    copy_vault_rows(state, job, &mut rows);
    rows.one("deletions", state.deletion(job.0).map(|deletion| (job.0, deletion)));
    append::append(state, ctx, (RecordKind::Amendment, job.0), None, rows);
    retain(state, ctx, job);
}
