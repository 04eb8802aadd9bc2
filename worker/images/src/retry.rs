//! The retry policy for registry requests: which failures are retried, and with what backoff.

use crate::error::ImageError;
use std::{fmt, io, sync::Arc, thread, time::Duration};

/// The delay before the first retry. It doubles each time, so six retries wait 31.5 s in total.
const FIRST_DELAY: Duration = Duration::from_millis(500);
pub(crate) const RETRIES_MAX: u32 = 6;
/// The maximum total backoff of a registry request that makes no progress, regardless of
/// `Retry-After`.
const WAITING_MAX: Duration = Duration::from_secs(120);

/// The function with which a client waits before a retry. The default sleeps.
#[derive(Clone)]
pub struct RetrySleep(Arc<Wait>);

type Wait = dyn Fn(Duration, &ImageError) -> bool + Send + Sync;

impl RetrySleep {
    /// Wraps `wait`, which receives the delay and the failure that caused it, and returns `false`
    /// to give up.
    pub fn new(wait: impl Fn(Duration, &ImageError) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(wait))
    }
}

impl Default for RetrySleep {
    fn default() -> Self {
        Self::new(|time, _| {
            thread::sleep(time);
            true
        })
    }
}

impl fmt::Debug for RetrySleep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RetrySleep")
    }
}

/// A request to an image registry that failed.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{error}")]
pub(crate) struct Failure {
    pub(crate) error: ImageError,
    pub(crate) cause: Cause,
    pub(crate) retry_after: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Another attempt would fail in the same way.
    Permanent,
    /// HTTP 401, 403 or 404. Credentials might help, since some registries hide private images
    /// behind a 404.
    Denied,
    /// The registry answered HTTP 429 (rate limit), which reveals nothing about the image.
    RateLimit,
    /// The registry answered HTTP 408 or a 5xx server error.
    Server,
    /// The connection to the registry could not be made, or broke.
    Connection,
}

impl Failure {
    pub(crate) fn new(cause: Cause, text: String) -> Self {
        Self { error: ImageError(text), cause, retry_after: None }
    }

    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.cause, Cause::RateLimit | Cause::Server | Cause::Connection)
    }
}

impl From<ImageError> for Failure {
    fn from(error: ImageError) -> Self {
        Self { error, cause: Cause::Permanent, retry_after: None }
    }
}

/// Whether reading a blob failed because its registry is unavailable or rate-limited, so that a
/// later attempt may succeed.
pub fn is_transient(error: &io::Error) -> bool {
    error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Failure>())
        .is_some_and(Failure::is_transient)
}

/// The backoff state of one request since it last made progress.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    retries: u32,
    waited: Duration,
}

impl Backoff {
    /// Waits before the next attempt. Returns `false` if the request should not be retried.
    pub(crate) fn wait(&mut self, failure: &Failure, retries_max: u32, pause: &RetrySleep) -> bool {
        if !failure.is_transient() || self.retries >= retries_max {
            return false;
        }
        let time = failure.retry_after.unwrap_or_default().max(FIRST_DELAY * (1 << self.retries));
        self.retries += 1;
        self.waited = self.waited.saturating_add(time);
        self.waited <= WAITING_MAX && (pause.0)(time, &failure.error)
    }
}
