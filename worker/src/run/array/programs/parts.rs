//! Downloads the records of tasks that another machine completed in chunks that it did not finish,
//! so that they are included in this lease's reports of those chunks.

use crate::{
    agent::{Array, PartialChunk},
    run::{failure::Failure, job::Job},
};
use matrixai_proto::{
    records::of_report,
    v1::{ArrayReport, TaskRecord},
};
use matrixai_protocol::ARTIFACT_BYTES_MAX;

/// Returns the records of the completed tasks. Tasks whose records cannot be downloaded run again.
pub(super) async fn fetch(job: &Job, array: &Array) -> Vec<TaskRecord> {
    let mut all = Vec::new();
    for part in &array.parts {
        match records(job, array, part).await {
            Ok(mut records) => all.append(&mut records),
            Err(error) => {
                tracing::warn!(key = %job.key, block = part.chunk, ?error, "failed to download the \
                    records of a partly completed chunk; its tasks will run again")
            }
        }
    }
    all
}

async fn records(
    job: &Job,
    array: &Array,
    part: &PartialChunk,
) -> Result<Vec<TaskRecord>, Failure> {
    let stored = job.fetch(&part.records, ARTIFACT_BYTES_MAX).await?;
    let chunks = array.spec.chunks();
    let (first, tasks) = (chunks.start(part.chunk), chunks.tasks_of(part.chunk, 1));
    let report = ArrayReport { first, tasks, ..ArrayReport::default() };
    let mut records = of_report(&stored, &array.job, &report)
        .map_err(|error| Failure::BadData(error.to_string()))?;
    records.sort_unstable_by_key(|record| record.index);
    if records.len() == part.tasks as usize {
        Ok(records
            .into_iter()
            .map(|record| job.cipher.decrypt_record(&array.job, record))
            .collect::<Result<_, _>>()?)
    } else {
        Err(Failure::BadData(format!(
            "{} tasks were reported as done, but {} task records were found",
            part.tasks,
            records.len()
        )))
    }
}
