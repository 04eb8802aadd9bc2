//! What a client signs with, and by which time: reads of private things carry a claim, which must cost no call of its own.

use super::{Client, EXPIRY_MS};
use crate::error::{CliError, Result};
use matrixai_proto::{
    envelope::{self, Signer},
    v1,
};
use prost::Message as _;
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tonic::Status;

/// How long a reading of the ledger's time is used. It runs twice as fast as ours at most, which leaves an envelope four minutes.
const TIME_KEPT: Duration = Duration::from_secs(30);

/// The ledger's time as it was last read, and when that was.
#[derive(Debug, Clone, Default)]
pub(super) struct KnownTime(Arc<Mutex<Option<(u64, Instant)>>>);

impl KnownTime {
    pub(super) fn set(&self, now_ms: Option<u64>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = now_ms.map(|now_ms| (now_ms, Instant::now()));
    }

    fn get(&self) -> Option<u64> {
        let known = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.filter(|(_, read)| read.elapsed() < TIME_KEPT).map(|(now_ms, _)| now_ms)
    }
}

impl Client {
    /// The same, reading what is private as the account of this key.
    pub(crate) fn reading_as(mut self, signer: &Signer) -> Self {
        self.reader = Signer::from_seed(*signer.seed()).ok().map(Arc::new);
        self
    }

    /// A signed envelope that expires a few minutes after the cluster's own time.
    pub(crate) async fn seal(&self, signer: &Signer, method: &str, payload: Vec<u8>) -> Result<v1::Envelope> {
        let now_ms = match self.time.get() {
            Some(now_ms) => now_ms,
            None => self.ledger_ms().await?,
        };
        let id = envelope::random().map_err(|error| CliError::local("draw a command id", error))?;
        Ok(signer.seal(self.cluster_id, method, id, now_ms.saturating_add(EXPIRY_MS), payload))
    }

    /// Has the ledger's time read anew: an envelope was found to have expired.
    pub(crate) fn forget_time(&self) {
        self.time.set(None);
    }

    /// Says who reads an artifact or a job's tasks; none without a key.
    pub(crate) async fn read_claim(&self, subject: &[u8]) -> Result<Option<v1::Envelope>> {
        let Some(signer) = &self.reader else { return Ok(None) };
        let payload = v1::ReadClaim { subject: subject.to_vec(), job: Vec::new() }.encode_to_vec();
        self.seal(signer, envelope::READ, payload).await.map(Some)
    }

    /// What is said to somebody who may not read something.
    pub(crate) fn denial(&self, status: &Status) -> CliError {
        let keyless = if self.reader.is_none() { "; no key was read, and --key names yours" } else { "" };
        CliError::refused(format!("{}{keyless}", status.message())).named("permission_denied")
    }

    /// Checks that what is stored in a vault stays private. An earlier coordinator skips fields that it does not know, and would
    /// publish it.
    ///
    /// # Errors
    /// Named `cluster_too_old`, with what else would do in the words of `otherwise`.
    pub(crate) async fn check_keeps_private(&self, otherwise: &str) -> Result<()> {
        if self.keeps_private || self.status().await?.keeps_private {
            return Ok(());
        }
        let why = format!(
            "this cluster is of an earlier version, without private jobs, containers and secrets, so nothing was sent: upgrade all its \
             coordinators{otherwise}"
        );
        Err(CliError::refused(why).named("cluster_too_old"))
    }
}
