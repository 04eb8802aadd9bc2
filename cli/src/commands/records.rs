//! The result records of an array job's tasks, as reported by their machines.

use matrixai_client::{Client, Error, Result, ask};
use matrixai_proto::{records::of_report, v1};
use prost::Message as _;
use serde_json::{Value, json};

/// The number of reports requested per RPC.
const REPORTS_PER_PAGE: u32 = 100;
/// A page of records ends early once it has about this many bytes, so that memory holds few
/// artifacts at a time.
const PAGE_BYTES: usize = 8 << 20;
/// The maximum number of task results included in a job's JSON output.
const RESULTS_MAX: usize = 1_000;

/// Returns the index that the task's program was given, which differs from its position if the job
/// has explicit indices.
pub(super) fn display_index(task: &v1::TaskRecord) -> u64 {
    task.stands_for.unwrap_or(task.index)
}

/// Returns a task's result as JSON.
pub(super) fn record_json(task: &v1::TaskRecord) -> Value {
    let failed = task.last_failed.as_ref().map(|before| {
        json!({
            "attempt": before.attempt, "end": before.end, "code": before.code, "ran_us": before.ran_us,
            "stdout": String::from_utf8_lossy(&before.stdout), "stderr": String::from_utf8_lossy(&before.stderr),
        })
    });
    let file = |file: &v1::OutputFile| json!({ "path": file.path, "bytes": file.bytes, "sha256": hex::encode(&file.sha256), "problem": file.problem, "kind": file.kind, "target": file.target });
    let files: Vec<Value> = task.outputs.iter().map(file).collect();
    json!({
        "task": display_index(task), "end": task.end, "code": task.code, "attempt": task.attempt, "started_us": task.started_us,
        "ran_us": task.ran_us, "stdout": String::from_utf8_lossy(&task.stdout), "stdout_bytes": task.stdout_bytes,
        "stderr": String::from_utf8_lossy(&task.stderr), "stderr_bytes": task.stderr_bytes, "peak_kib": task.peak_kib,
        "machine": hex::encode(&task.machine), "files": files, "last_failed": failed,
    })
}

/// Returns the results of a job's first tasks as JSON.
pub(super) async fn results(client: &Client, job: &[u8]) -> Result<Value> {
    let (mut values, mut from): (Vec<Value>, u64) = (Vec::new(), 0);
    while values.len() < RESULTS_MAX
        && let Some((records, next)) = records(client, job, from, |_| true).await?
    {
        values.extend(records.iter().take(RESULTS_MAX - values.len()).map(record_json));
        from = next;
    }
    Ok(values.into())
}

/// Fetches the next page of task records, starting at position `from`, and the position to continue
/// at; `None` after the last page.
pub(super) async fn records(
    client: &Client,
    job: &[u8],
    from: u64,
    wanted: impl Fn(&v1::ArrayReport) -> bool,
) -> Result<Option<(Vec<v1::TaskRecord>, u64)>> {
    if from == u64::MAX {
        return Ok(None);
    }
    let request = v1::ListReportsRequest { job: job.to_vec(), from, limit: REPORTS_PER_PAGE };
    let reply = ask!(client, jobs_client::JobsClient.list_reports, request.clone())?;
    let (mut tasks, mut bytes) = (Vec::new(), 0);
    for report in reply.reports.iter().filter(|report| wanted(report)) {
        if bytes >= PAGE_BYTES {
            return Ok(Some((tasks, report.first)));
        }
        let records =
            records_of(client, job, report).await?.into_iter().filter(|task| task.index >= from);
        tasks.extend(
            records.inspect(|task| bytes += size_of::<v1::TaskRecord>() + task.encoded_len()),
        );
    }
    Ok(Some((tasks, if reply.next == 0 { u64::MAX } else { reply.next })))
}

/// Fetches the task records of one report; empty if none were stored.
pub(super) async fn records_of(
    client: &Client,
    job: &[u8],
    report: &v1::ArrayReport,
) -> Result<Vec<v1::TaskRecord>> {
    if report.records.is_empty() {
        return Ok(Vec::new());
    }
    let bytes = client.download(&report.records).await?;
    of_report(&bytes, job, report)
        .map_err(|error| Error::refused(format!("a machine's records cannot be read: {error}")))
}

pub(super) fn succeeded(task: &v1::TaskRecord) -> bool {
    task.end == "exited" && task.code == 0
}
