//! Reads and validates the results that machines have stored for one task, and compares them.

use super::tolerance::are_close;
use crate::{
    artifacts::{ArtifactError, ArtifactStore},
    findings::Unavailable,
};
use matrixai_proto::{
    records,
    results::{ResultPart, TaskResult, reported_records},
    v1::TaskRecord,
};
use matrixai_protocol::{Hash, reruns::TOLERANCE_ONE, verification::AnswerCommitment};
use matrixai_state::{
    State,
    ids::{JobId, MachineId},
};
use tokio::task::spawn_blocking;

/// The maximum size in bytes of an artifact of task records. Workers report at 16 MiB.
const RECORDS_BYTES_MAX: u64 = 128 << 20;
/// The size in bytes above which an output must be identical, whatever the tolerance.
const TOLERANT_BYTES_MAX: u64 = 64 << 20;

/// A reader of the results of one task. Its methods return `None` for results that are at fault.
pub(super) struct ResultReader<'a> {
    pub(super) artifacts: &'a ArtifactStore,
    pub(super) state: &'a State,
    pub(super) job: JobId,
    pub(super) task: u32,
}

impl ResultReader<'_> {
    /// Returns the task's record in a report, if all of the report's records match its claims.
    pub(super) async fn original(
        &self,
        report: &AnswerCommitment,
    ) -> Result<Option<TaskRecord>, Unavailable> {
        let (job, report, task) = (self.job, *report, u64::from(self.task));
        self.record((MachineId(report.prover), report.evidence), move |bytes| {
            reported_records(bytes, &job.0, &report)?.into_iter().find(|of| of.index == task)
        })
        .await
    }

    /// Returns the record of a verifier's rerun.
    pub(super) async fn rerun(
        &self,
        stored: (MachineId, Hash),
    ) -> Result<Option<TaskRecord>, Unavailable> {
        let task = u64::from(self.task);
        self.record(stored, move |bytes| {
            records::select(bytes, 1, |of| of.index == task).ok()?.pop()
        })
        .await
    }

    /// Returns whether two records have the same result, within the job's tolerance.
    pub(super) async fn are_equal(
        &self,
        one: &TaskRecord,
        other: &TaskRecord,
    ) -> Result<bool, Unavailable> {
        let Some(row) = self.state.reruns(self.job) else { return Ok(false) };
        let [one, other] = [one, other].map(|record| TaskResult::of(record, row.is_exact));
        if row.terms.tolerance_e15 == 0 || one.shape != other.shape {
            return Ok(one == other);
        }
        let tolerance = row.terms.tolerance_e15 as f64 / TOLERANCE_ONE as f64;
        for (one, other) in one.parts.iter().zip(&other.parts).filter(|(one, other)| one != other) {
            let (Some(one), Some(other)) = (self.contents(one).await?, self.contents(other).await?)
            else {
                return Ok(false);
            };
            if !spawn_blocking(move || are_close(&one, &other, tolerance)).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads a record, provided that its machine has itself stored it and all of its files. A hash
    /// from the ledger would otherwise let a verifier present the original as its own rerun.
    async fn record(
        &self,
        (machine, records): (MachineId, Hash),
        select: impl FnOnce(&[u8]) -> Option<TaskRecord> + Send + 'static,
    ) -> Result<Option<TaskRecord>, Unavailable> {
        if !self.is_stored_by(machine, records).await? {
            return Ok(None);
        }
        let Some(bytes) = self.read(records, RECORDS_BYTES_MAX).await? else { return Ok(None) };
        let record = spawn_blocking(move || select(&bytes)).await?;
        let Some(record) = record.filter(|of| of.machine == machine.0 && of.job == self.job.0)
        else {
            return Ok(None);
        };
        for hash in TaskResult::of(&record, true).artifacts() {
            let Ok(hash) = hash.try_into() else { return Ok(None) };
            if !self.is_stored_by(machine, hash).await? {
                return Ok(None);
            }
        }
        Ok(Some(record))
    }

    /// Returns whether the buyer can read an artifact once a machine's results are released.
    async fn is_stored_by(&self, machine: MachineId, hash: Hash) -> Result<bool, Unavailable> {
        match self.artifacts.get(hash, 0, true).await {
            Err(ArtifactError::Unknown(_)) => return Ok(false),
            opened => drop(opened?),
        }
        let scope = self.state.upload_scope(self.job, machine);
        Ok(self.artifacts.is_readable(hash, |of| Some(*of) == scope).await?)
    }

    /// Returns the whole contents of an output, unless it is too large or contradicts its record.
    async fn contents(&self, part: &ResultPart<'_>) -> Result<Option<Vec<u8>>, Unavailable> {
        let bytes = match part.artifacts[..] {
            [] => Some(part.inline.to_vec()),
            [hash] => self.read(hash.try_into()?, TOLERANT_BYTES_MAX).await?,
            _ => None,
        };
        Ok(bytes.filter(|bytes| part.has_contents(bytes)))
    }

    async fn read(&self, hash: Hash, bytes_max: u64) -> Result<Option<Vec<u8>>, Unavailable> {
        let (size, mut chunks) = self.artifacts.get(hash, 0, true).await?;
        if size > bytes_max {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.recv().await {
            bytes.extend(chunk?);
        }
        Ok(Some(bytes))
    }
}
