//! The JSON form of the results of an array job's tasks.

use matrixai_client::{Client, Result, array::task_index};
use matrixai_proto::v1;
use serde_json::{Value, json};

/// The maximum number of task results included in a job's JSON output.
const RESULTS_MAX: usize = 1_000;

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
        "task": task_index(task), "end": task.end, "code": task.code, "attempt": task.attempt, "started_us": task.started_us,
        "ran_us": task.ran_us, "cpu_us": task.cpu_us, "stdout": String::from_utf8_lossy(&task.stdout), "stdout_bytes": task.stdout_bytes,
        "stderr": String::from_utf8_lossy(&task.stderr), "stderr_bytes": task.stderr_bytes, "peak_kib": task.peak_kib,
        "machine": hex::encode(&task.machine), "files": files, "last_failed": failed,
    })
}

/// Returns the results of a job's first tasks as JSON.
pub(super) async fn results(client: &Client, job: &[u8]) -> Result<Value> {
    let (mut values, mut pages) = (Vec::<Value>::new(), client.task_records(job));
    while values.len() < RESULTS_MAX
        && let Some(records) = pages.next_page().await?
    {
        values.extend(records.iter().take(RESULTS_MAX - values.len()).map(record_json));
    }
    Ok(values.into())
}
