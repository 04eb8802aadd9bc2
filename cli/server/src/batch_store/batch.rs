//! The state of one batch, from its creation to its result files.

use crate::{
    batch_lines::BatchLine,
    batch_store::quota::{ChargedBytes, Quota},
    error::{ApiError, ApiResult},
    limits::RETRY_WINDOW_SECONDS,
    request::batch::{BatchRequest, COMPLETION_WINDOW, Repetition},
};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tokio::sync::oneshot;

pub(super) struct Batch {
    request: BatchRequest,
    idempotency_key: Option<String>,
    nonce: String,
    created_at: i64,
    in_progress_at: Option<i64>,
    total: usize,
    completed: usize,
    failed: usize,
    usage: Usage,
    phase: Phase,
}

enum Phase {
    Unfinished(Results),
    Ended { ending: Ending, at: i64, output_file: Option<String>, error_file: Option<String> },
}

pub(super) enum Ending {
    Completed,
    Cancelled,
    Failed(ApiError),
}

/// The result files while they are being written.
struct Results {
    output: ChargedBytes,
    errors: ChargedBytes,
    /// The number of results that have been written.
    written: usize,
    /// The results that wait for an earlier one, because the files are in the order of the input.
    waiting: BTreeMap<usize, LineResult>,
    /// Dropping the sender stops the batch's runner, which cancels the requests in flight.
    _runner: oneshot::Sender<()>,
}

/// The outcome of one request of a batch.
pub(crate) struct LineResult {
    /// The position of the request in the batch, from 0.
    index: usize,
    /// The line of the result file, with its line ending.
    text: String,
    /// The tokens of the response, or `None` if the request has failed.
    usage: Option<Usage>,
}

#[derive(Clone, Copy, Default)]
struct Usage {
    input: u64,
    cached: u64,
    output: u64,
}

impl LineResult {
    pub(crate) fn new(
        (index, line): (usize, &BatchLine),
        nonce: &str,
        response: ApiResult<Value>,
    ) -> Self {
        let usage = response.as_ref().ok().map(|body| {
            let count = |path| body["usage"].pointer(path).and_then(Value::as_u64).unwrap_or(0);
            Usage {
                input: count("/prompt_tokens"),
                cached: count("/prompt_tokens_details/cached_tokens"),
                output: count("/completion_tokens"),
            }
        });
        Self { index, text: line.result(nonce, response) + "\n", usage }
    }
}

impl Batch {
    /// Returns a new batch, and a channel that closes when the batch ends.
    pub(super) fn new(
        (request, repetition): (BatchRequest, Repetition),
        quota: &Quota,
        nonce: &str,
        now: i64,
    ) -> (Self, oneshot::Receiver<()>) {
        let (runner, ended) = oneshot::channel();
        let results = Results {
            output: quota.buffer(),
            errors: quota.buffer(),
            written: 0,
            waiting: BTreeMap::new(),
            _runner: runner,
        };
        let idempotency_key = match repetition {
            Repetition::Key(key) => Some(key),
            Repetition::Retry | Repetition::None => None,
        };
        let batch = Self {
            request,
            idempotency_key,
            nonce: nonce.to_owned(),
            created_at: now,
            in_progress_at: None,
            total: 0,
            completed: 0,
            failed: 0,
            usage: Usage::default(),
            phase: Phase::Unfinished(results),
        };
        (batch, ended)
    }

    /// Returns whether a request repeats the one that created this batch, and refuses a request
    /// that has this batch's idempotency key with other parameters.
    pub(super) fn is_repeated_by(
        &self,
        request: &BatchRequest,
        repetition: &Repetition,
        now: i64,
    ) -> ApiResult<bool> {
        match repetition {
            Repetition::None => Ok(false),
            Repetition::Key(key) if self.idempotency_key.as_ref() != Some(key) => Ok(false),
            Repetition::Key(_) if self.request == *request => Ok(true),
            Repetition::Key(_) => {
                let message = "This `Idempotency-Key` has already created a batch with other \
                               parameters. Use a new key for a new batch.";
                Err(ApiError::new(409, "idempotency_key_reused", message))
            }
            // A client that cancels a batch and submits it again wants a new one, even if the first
            // attempt to submit it is lost.
            Repetition::Retry => Ok(self.request == *request
                && now - self.created_at <= RETRY_WINDOW_SECONDS
                && !self.is_cancelled()),
        }
    }

    pub(super) const fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended { .. })
    }

    pub(super) const fn is_cancelled(&self) -> bool {
        matches!(self.phase, Phase::Ended { ending: Ending::Cancelled, .. })
    }

    pub(super) const fn status(&self) -> &'static str {
        match &self.phase {
            Phase::Unfinished(_) if self.in_progress_at.is_none() => "validating",
            Phase::Unfinished(_) => "in_progress",
            Phase::Ended { ending: Ending::Completed, .. } => "completed",
            Phase::Ended { ending: Ending::Cancelled, .. } => "cancelled",
            Phase::Ended { ending: Ending::Failed(_), .. } => "failed",
        }
    }

    pub(super) const fn begin(&mut self, total: usize, now: i64) {
        if !self.has_ended() {
            (self.total, self.in_progress_at) = (total, Some(now));
        }
    }

    /// Adds a result unless the batch has ended, and returns the ending that is now due, if any.
    pub(super) fn record(&mut self, result: LineResult) -> Option<Ending> {
        let Phase::Unfinished(results) = &mut self.phase else { return None };
        if let Err(error) = results.file_for(&result).reserve(result.text.len()) {
            return Some(Ending::Failed(error));
        }
        match result.usage {
            Some(usage) => {
                self.completed += 1;
                self.usage.input += usage.input;
                self.usage.cached += usage.cached;
                self.usage.output += usage.output;
            }
            None => self.failed += 1,
        }
        results.waiting.insert(result.index, result);
        while let Some(next) = results.waiting.remove(&results.written) {
            results.write(&next);
        }
        (results.written == self.total).then_some(Ending::Completed)
    }

    /// Ends the batch unless it has ended already. `store` gets the kind, the contents and the
    /// nonce of each result file that is not empty, and returns the file's id.
    pub(super) fn end(
        &mut self,
        ending: Ending,
        at: i64,
        mut store: impl FnMut(&str, ChargedBytes, &str) -> String,
    ) {
        let Phase::Unfinished(results) = &mut self.phase else { return };
        while let Some((_, next)) = results.waiting.pop_first() {
            results.write(&next);
        }
        let files = [("output", &mut results.output), ("error", &mut results.errors)];
        let [output_file, error_file] = files.map(|(kind, content)| {
            (!content.as_ref().is_empty()).then(|| store(kind, content.take(), &self.nonce))
        });
        self.phase = Phase::Ended { ending, at, output_file, error_file };
    }

    /// Returns the `batch` object of the OpenAI API.
    pub(super) fn describe(&self, id: &str) -> Value {
        let Usage { input, cached, output } = self.usage;
        let (total, completed, failed) = (self.total, self.completed, self.failed);
        let mut batch = json!({
            "id": id,
            "object": "batch",
            "endpoint": self.request.endpoint,
            "input_file_id": self.request.input_file_id,
            "completion_window": COMPLETION_WINDOW,
            "metadata": self.request.metadata,
            "status": self.status(),
            "request_counts": { "total": total, "completed": completed, "failed": failed },
            "usage": {
                "input_tokens": input,
                "input_tokens_details": { "cached_tokens": cached },
                "output_tokens": output,
                "output_tokens_details": { "reasoning_tokens": 0 },
                "total_tokens": input + output,
            },
            "errors": null,
            "output_file_id": null,
            "error_file_id": null,
            "created_at": self.created_at,
            "in_progress_at": self.in_progress_at,
            "finalizing_at": null,
            "completed_at": null,
            "failed_at": null,
            "cancelling_at": null,
            "cancelled_at": null,
            "expires_at": null,
            "expired_at": null,
        });
        let Phase::Ended { ending, at, output_file, error_file } = &self.phase else {
            return batch;
        };
        (batch["output_file_id"], batch["error_file_id"]) = (json!(output_file), json!(error_file));
        // Ending a batch takes no time, so its transitional status is never visible.
        let times: &[&str] = match ending {
            Ending::Completed => &["finalizing_at", "completed_at"],
            Ending::Cancelled => &["cancelling_at", "cancelled_at"],
            Ending::Failed(ApiError { code, message, param, .. }) => {
                let error =
                    json!({ "code": code, "message": message, "param": param, "line": null });
                batch["errors"] = json!({ "object": "list", "data": [error] });
                &["failed_at"]
            }
        };
        times.iter().for_each(|time| batch[time] = json!(at));
        batch
    }
}

impl Results {
    const fn file_for(&mut self, result: &LineResult) -> &mut ChargedBytes {
        if result.usage.is_some() { &mut self.output } else { &mut self.errors }
    }

    fn write(&mut self, result: &LineResult) {
        self.file_for(result).push_reserved(result.text.as_bytes());
        self.written += 1;
    }
}
