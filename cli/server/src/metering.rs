//! The interface through which a gateway limits and records the requests of one API key.

use crate::error::ApiError;
use std::time::{Duration, Instant};

/// The limits and the usage record of one tenant.
pub trait UsageMeter: Send + Sync {
    /// Returns whether the tenant may see and use a model.
    fn permits(&self, model: &str) -> bool;

    /// Admits a request, and returns the function that records its end.
    ///
    /// # Errors
    /// Refuses a request that would exceed a limit.
    fn admit(&self, demand: &TokenDemand<'_>) -> Result<RecordUsage, ApiError>;
}

pub type RecordUsage = Box<dyn FnOnce(TokenUse) + Send>;

/// The size of a request that is about to start.
#[derive(Debug, Clone, Copy)]
pub struct TokenDemand<'a> {
    pub model: &'a str,
    pub prompt_tokens: u64,
    /// The most tokens that all its answers together may have, and that the longest one may have.
    pub answer_tokens_max: u64,
    pub longest_answer: u64,
    pub is_batch: bool,
}

/// The tokens of a request that has ended, or whose client has left.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TokenUse {
    /// The prompt's tokens, or 0 if the request failed before its first output.
    pub prompt_tokens: u64,
    pub answer_tokens: u64,
    pub has_failed: bool,
    /// The time from the request's admission to its first output.
    pub first_output: Option<Duration>,
}

/// The usage of a running request, which is recorded at the latest when this value is dropped.
pub(crate) struct Charge {
    record: Option<RecordUsage>,
    started: Instant,
    used: TokenUse,
}

impl Charge {
    pub(crate) fn new(
        meter: Option<&dyn UsageMeter>,
        demand: &TokenDemand<'_>,
    ) -> Result<Self, ApiError> {
        let record = meter.map(|meter| meter.admit(demand)).transpose()?;
        let used = TokenUse { prompt_tokens: demand.prompt_tokens, ..TokenUse::default() };
        Ok(Self { record, started: Instant::now(), used })
    }

    pub(crate) fn add_output(&mut self, tokens: usize) {
        self.used.first_output.get_or_insert_with(|| self.started.elapsed());
        self.used.answer_tokens += tokens as u64;
    }

    /// Records the request as failed, and returns its error.
    pub(crate) fn fail(&mut self, error: ApiError) -> ApiError {
        self.used.has_failed = true;
        if self.used.first_output.is_none() {
            self.used.prompt_tokens = 0;
        }
        self.finish();
        error
    }

    /// Records the request, so that its client cannot see the end before the limits do.
    pub(crate) fn finish(&mut self) {
        if let Some(record) = self.record.take() {
            record(self.used);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.finish();
    }
}
