//! The only parser of task records. The machine that ran the tasks writes the records, so they are
//! untrusted.
//!
//! Records are decoded one at a time within the limits of [`crate::bounded`], and only the
//! requested ones are retained.

use crate::{
    bounded::{self, BoundedError},
    v1::{ArrayReport, TaskRecord, TaskRecords},
};
use prost::Message as _;
use std::collections::BTreeSet;

/// The maximum number of records read from one artifact. A worker never stores that many together.
const RECORDS_MAX: usize = 1 << 19;
/// Memory that the lists inside the kept records of one artifact may take together, apart from
/// strings and bytes.
const OVERHEAD_BYTES_MAX: usize = 128 << 20;
/// The bytes that each kept record is charged against the artifact's allowance. This refuses masses
/// of records of fewer than eight encoded bytes, which is less than any real one has.
const RECORD_CHARGE_BYTES: usize = 256;
/// The protobuf field number of `TaskRecords.tasks`.
const TASKS_FIELD: u32 = 1;

/// The reason why an artifact of task records was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordsError {
    /// One task record is malformed or too large.
    #[error(transparent)]
    Record(#[from] BoundedError),
    /// The artifact has too many task records.
    #[error("the artifact has more than {RECORDS_MAX} task records")]
    TooMany,
    /// The requested task records would take too much memory together.
    #[error("the task records would take more than {} MiB of memory", OVERHEAD_BYTES_MAX >> 20)]
    TooLarge,
}

/// Reads the records that belong to one report of a job. An artifact may hold records of other
/// reports too.
///
/// # Errors
/// The artifact is malformed or exceeds a limit.
pub fn of_report(
    bytes: &[u8],
    job: &[u8],
    report: &ArrayReport,
) -> Result<Vec<TaskRecord>, RecordsError> {
    let tasks = select(bytes, usize::MAX, |task| belongs(task, job, report))?;
    Ok(TaskRecords { tasks }.of(job, report).collect())
}

/// Reads at most `count_max` records that `wanted` accepts. Where a task has several, only the
/// first is kept.
///
/// # Errors
/// The artifact is malformed or exceeds a limit.
pub fn select(
    mut bytes: &[u8],
    count_max: usize,
    wanted: impl Fn(&TaskRecord) -> bool,
) -> Result<Vec<TaskRecord>, RecordsError> {
    let (mut found, mut indices, mut read) = (Vec::new(), BTreeSet::new(), 0);
    // The records share one allowance. Otherwise each of many small records could use up the fixed
    // part of the limit.
    let (shared_limit, mut shared, mut kept) = (bounded::proportional_limit(bytes), 0usize, 0);
    while !bytes.is_empty() && found.len() < count_max {
        read += 1;
        if read > RECORDS_MAX {
            return Err(RecordsError::TooMany);
        }
        let (number, encoded) = bounded::next_field(&mut bytes)?;
        if number != TASKS_FIELD {
            continue;
        }
        let overhead = bounded::overhead::<TaskRecord>(encoded, bounded::limit_for(encoded))?;
        let record = TaskRecord::decode(encoded).map_err(|_| BoundedError::Malformed)?;
        if !wanted(&record) || !indices.insert(record.index) {
            continue;
        }
        kept += overhead;
        shared = shared.saturating_add(overhead + RECORD_CHARGE_BYTES);
        if kept > OVERHEAD_BYTES_MAX {
            return Err(RecordsError::TooLarge);
        }
        if shared > shared_limit {
            return Err(BoundedError::TooLarge { limit: shared_limit }.into());
        }
        found.push(record);
    }
    Ok(found)
}

/// Whether a record belongs to this report of a job. A record without a job id comes from an
/// artifact that only one job uses.
fn belongs(task: &TaskRecord, job: &[u8], report: &ArrayReport) -> bool {
    let tasks = report.first..report.first.saturating_add(report.tasks);
    (task.job.is_empty() || task.job == job) && tasks.contains(&task.index)
}

impl TaskRecords {
    /// The records that belong to this report of a job, each marked with the machine that made the
    /// report.
    pub fn of(self, job: &[u8], report: &ArrayReport) -> impl Iterator<Item = TaskRecord> {
        let own = self.tasks.into_iter().filter(move |task| belongs(task, job, report));
        own.map(|task| TaskRecord { machine: report.machine.clone(), ..task })
    }
}
