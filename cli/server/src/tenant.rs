//! A party that uses the server. `serve` has one, and a gateway has one for each API key. Tenants share
//! only the models: each has its own queue, files, batches, stored responses and cached prefixes.

use crate::{
    batch_store::BatchStore,
    error::{ApiError, ApiResult},
    limits::BATCHES_RUNNING_MAX,
    metering::UsageMeter,
    records::RecordDirectory,
    response_store::ResponseStore,
};
use std::{fmt, sync::Arc};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of a gateway's tenant's requests that are parsed and tokenized at the same time, which is
/// less than the number of threads that do so.
const PREPARING_MAX: usize = 2;

/// The keys and the pages of a gateway.
pub trait TenantDirectory: Send + Sync {
    /// Returns the tenant that has this API key.
    fn authenticate(&self, key: &str) -> Option<Arc<Tenant>>;

    fn all(&self) -> Vec<Arc<Tenant>>;

    /// Returns the status page, as HTML, with what this tenant may see.
    fn page(&self, tenant: &Tenant) -> String;

    /// Returns the metrics in Prometheus's text format, unless this tenant may not read them.
    fn metrics(&self, tenant: &Tenant) -> Option<String>;

    /// Counts a response with this HTTP status.
    fn count_response(&self, status: u16);
}

/// The number of a tenant's requests that may be running or waiting, and the number of sequences that its
/// batches may have in flight.
#[derive(Debug, Clone, Copy)]
pub struct TenantQueues {
    pub requests_max: usize,
    pub batch_sequences_max: usize,
}

pub struct Tenant {
    pub name: String,
    /// The number by which engines tell tenants apart, which is 0 for the only tenant of `serve`.
    pub(crate) number: u64,
    pub(crate) batches: BatchStore,
    pub(crate) responses: ResponseStore,
    pub(crate) meter: Option<Box<dyn UsageMeter>>,
    /// The free slots of the queue. Every job holds a slot, which bounds the channels of jobs.
    slots: Arc<Semaphore>,
    requests_max: usize,
    pub(crate) preparing: Arc<Semaphore>,
    /// One permit for each batch that may run. A running batch holds a parsed copy of its input.
    pub(crate) running_batches: Semaphore,
    /// One permit for each sequence of a batch that may be in flight. The semaphore is fair, so the
    /// running batches take turns.
    pub(crate) batch_sequences: Arc<Semaphore>,
    pub(crate) batch_sequences_max: u16,
}

impl Tenant {
    pub(crate) fn only(queues: TenantQueues, batches: BatchStore) -> Self {
        let requests_max = queues.requests_max.min(Semaphore::MAX_PERMITS);
        let batch_sequences_max =
            u16::try_from(queues.batch_sequences_max).unwrap_or(u16::MAX).max(1);
        Self {
            name: String::new(),
            number: 0,
            batches,
            responses: ResponseStore::default(),
            meter: None,
            slots: Arc::new(Semaphore::new(requests_max)),
            requests_max,
            preparing: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
            running_batches: Semaphore::new(BATCHES_RUNNING_MAX),
            batch_sequences: Arc::new(Semaphore::new(batch_sequences_max.into())),
            batch_sequences_max,
        }
    }

    /// Opens the tenant of a gateway whose files, batches and responses are in `directory`. `number` must be
    /// unique and not 0. Records that cannot be read are reported to the directory, and left out.
    #[must_use]
    pub fn open(
        (name, number): (&str, u64),
        directory: &RecordDirectory,
        queues: TenantQueues,
        meter: Box<dyn UsageMeter>,
    ) -> Self {
        let now = chrono::Utc::now().timestamp();
        Self {
            name: name.to_owned(),
            number,
            responses: ResponseStore::open(directory.child("responses"), now),
            meter: Some(meter),
            preparing: Arc::new(Semaphore::new(PREPARING_MAX)),
            ..Self::only(queues, BatchStore::open(directory.child("batches"), now))
        }
    }

    /// Cancels the unfinished batches, whose results so far are kept.
    pub fn cancel_batches(&self) {
        self.batches.cancel_all(chrono::Utc::now().timestamp());
    }

    /// Deletes the stored responses that have expired.
    pub fn expire(&self) {
        self.responses.at(chrono::Utc::now().timestamp()).expire();
    }

    /// Returns the number of requests that are running or waiting, apart from those of batches.
    #[must_use]
    pub fn requests(&self) -> usize {
        self.requests_max - self.slots.available_permits()
    }

    pub(crate) fn permits(&self, model: &str) -> bool {
        self.meter.as_ref().is_none_or(|meter| meter.permits(model))
    }

    /// Takes a slot in the queue, or refuses at once if there is none.
    pub(crate) fn admit(&self) -> ApiResult<OwnedSemaphorePermit> {
        self.slots.clone().try_acquire_owned().map_err(|_| {
            let message =
                format!("The queue is full, with {} requests. Try again later.", self.requests_max);
            ApiError::new(429, "queue_full", message)
        })
    }
}

impl fmt::Debug for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tenant").field("name", &self.name).finish_non_exhaustive()
    }
}
