//! Tasks of a lease that another machine has run, in blocks that it did not finish: their records are fetched, and go into the reports of these
//! blocks.

use super::super::{Failure, Job};
use crate::agent::{Array, Part};
use matrixai_proto::{
    records::of_report,
    v1::{ArrayReport, TaskRecord},
};
use matrixai_protocol::ARTIFACT_BYTES_MAX;

/// The records of what is done. What cannot be had runs again.
pub(super) async fn fetch(job: &Job, array: &Array) -> Vec<TaskRecord> {
    let mut all = Vec::new();
    for part in &array.parts {
        match records(job, array, part).await {
            Ok(mut records) => all.append(&mut records),
            Err(error) => tracing::warn!(key = %job.key, block = part.block, ?error, "tasks of this block run again"),
        }
    }
    all
}

async fn records(job: &Job, array: &Array, part: &Part) -> Result<Vec<TaskRecord>, Failure> {
    let stored = job.fetch(&part.records, ARTIFACT_BYTES_MAX).await?;
    let blocks = array.spec.chunks();
    let (first, tasks) = (blocks.start(part.block), blocks.tasks_of(part.block, 1));
    let report = ArrayReport { first, tasks, ..ArrayReport::default() };
    let mut records = of_report(&stored, &array.job, &report).map_err(|error| Failure::BadData(error.to_string()))?;
    records.sort_unstable_by_key(|record| record.index);
    if records.len() == part.tasks as usize {
        Ok(records)
    } else {
        Err(Failure::BadData(format!("{} tasks were done, and {} are there", part.tasks, records.len())))
    }
}
