//! The state of one batch, from its creation to its result files.

use crate::{
    batch_lines::BatchLine,
    batch_store::quota::{ChargedBytes, Quota},
    error::{ApiError, ApiResult},
    limits::RETRY_WINDOW_SECONDS,
    request::batch::{BatchRequest, COMPLETION_WINDOW, Repetition},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tokio::sync::oneshot;

#[derive(Serialize, Deserialize)]
pub(super) struct Batch {
    pub(super) request: BatchRequest,
    idempotency_key: Option<String>,
    nonce: String,
    created_at: i64,
    in_progress_at: Option<i64>,
    total: usize,
    completed: usize,
    failed: usize,
    usage: Usage,
    /// The results so far, until the batch has an end.
    #[serde(skip)]
    results: Option<Results>,
    end: Option<BatchEnd>,
}

#[derive(Serialize, Deserialize)]
struct BatchEnd {
    ending: Ending,
    at: i64,
    output_file: Option<String>,
    error_file: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Ending {
    Completed,
    Cancelled,
    /// The value is the error in the form in which a batch lists it.
    Failed(Value),
}

impl From<&ApiError> for Ending {
    fn from(ApiError { code, message, param, .. }: &ApiError) -> Self {
        Self::Failed(json!({ "code": code, "message": message, "param": param, "line": null }))
    }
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
#[derive(Serialize, Deserialize)]
pub(crate) struct LineResult {
    /// The position of the request in the batch, from 0.
    pub(super) index: usize,
    /// The line of the result file, with its line ending.
    text: String,
    /// The tokens of the response, or `None` if the request has failed.
    usage: Option<Usage>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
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
    /// Returns a new batch, which takes results after [`Self::start`].
    pub(super) fn new(
        (request, repetition): (BatchRequest, Repetition),
        nonce: &str,
        now: i64,
    ) -> Self {
        let idempotency_key = match repetition {
            Repetition::Key(key) => Some(key),
            Repetition::Retry | Repetition::None => None,
        };
        Self {
            request,
            idempotency_key,
            nonce: nonce.to_owned(),
            created_at: now,
            in_progress_at: None,
            total: 0,
            completed: 0,
            failed: 0,
            usage: Usage::default(),
            results: None,
            end: None,
        }
    }

    /// Lets the batch take results from the first on, and returns a channel that closes when it ends.
    pub(super) fn start(&mut self, quota: &Quota) -> oneshot::Receiver<()> {
        let ((runner, ended), waiting) = (oneshot::channel(), BTreeMap::new());
        self.results = Some(Results {
            output: quota.buffer(),
            errors: quota.buffer(),
            written: 0,
            waiting,
            _runner: runner,
        });
        (self.completed, self.failed, self.usage) = Default::default();
        ended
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
        self.end.is_some()
    }

    pub(super) const fn is_cancelled(&self) -> bool {
        matches!(self.end, Some(BatchEnd { ending: Ending::Cancelled, .. }))
    }

    pub(super) const fn status(&self) -> &'static str {
        match &self.end {
            None if self.in_progress_at.is_none() => "validating",
            None => "in_progress",
            Some(BatchEnd { ending: Ending::Completed, .. }) => "completed",
            Some(BatchEnd { ending: Ending::Cancelled, .. }) => "cancelled",
            Some(BatchEnd { ending: Ending::Failed(_), .. }) => "failed",
        }
    }

    pub(super) const fn begin(&mut self, total: usize, now: i64) {
        if !self.has_ended() && self.in_progress_at.is_none() {
            (self.total, self.in_progress_at) = (total, Some(now));
        }
    }

    /// Adds a result unless the batch has ended, and returns the ending that is now due, if any.
    pub(super) fn record(&mut self, result: LineResult) -> Option<Ending> {
        let results = self.results.as_mut()?;
        if let Err(error) = results.file_for(&result).reserve(result.text.len()) {
            return Some(Ending::from(&error));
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
        let Some(mut results) = self.results.take() else { return };
        while let Some((_, next)) = results.waiting.pop_first() {
            results.write(&next);
        }
        let files = [("output", &mut results.output), ("error", &mut results.errors)];
        let [output_file, error_file] = files.map(|(kind, content)| {
            (!content.as_ref().is_empty()).then(|| store(kind, content.take(), &self.nonce))
        });
        self.end = Some(BatchEnd { ending, at, output_file, error_file });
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
        let Some(BatchEnd { ending, at, output_file, error_file }) = &self.end else {
            return batch;
        };
        (batch["output_file_id"], batch["error_file_id"]) = (json!(output_file), json!(error_file));
        // Ending a batch takes no time, so its transitional status is never visible.
        let times: &[&str] = match ending {
            Ending::Completed => &["finalizing_at", "completed_at"],
            Ending::Cancelled => &["cancelling_at", "cancelled_at"],
            Ending::Failed(error) => {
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
