//! Signing of envelopes and read claims. The ledger time is cached, so that a claim for a private
//! read needs no extra RPC.

use super::{Client, EXPIRY_MS, rpc::key_refusal};
use crate::{Error, Result};
use matrixai_proto::{
    envelope::{self, Signer},
    membership::Membership,
    v1,
};
use prost::Message as _;
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tonic::Status;

/// How long the ledger time is cached. Ledger time runs at most twice as fast as local time, so an
/// envelope still has four minutes to live.
const TIME_CACHE_TTL: Duration = Duration::from_secs(30);

/// The last ledger time that was read, and the local instant of that read.
#[derive(Debug, Clone, Default)]
pub(super) struct CachedLedgerTime(Arc<Mutex<Option<(u64, Instant)>>>);

impl CachedLedgerTime {
    pub(super) fn set(&self, now_ms: Option<u64>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) =
            now_ms.map(|now_ms| (now_ms, Instant::now()));
    }

    fn get(&self) -> Option<u64> {
        let known = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.filter(|(_, read)| read.elapsed() < TIME_CACHE_TTL).map(|(now_ms, _)| now_ms)
    }
}

impl Client {
    /// Sets the key whose account is used to read private data, and anything in a closed network.
    pub fn with_reader(self, signer: &Signer) -> Self {
        self.with_recovery_key(signer, &[])
    }

    /// Lets the recovery key of an account read in a closed network.
    pub fn with_recovery_key(mut self, signer: &Signer, account: &[u8]) -> Self {
        // Clones of this client keep their own reader.
        self.membership = Membership::default();
        self.membership.set(signer, self.cluster_id, account);
        self.reader = Signer::from_seed(*signer.seed()).ok().map(Arc::new);
        self
    }

    /// Signs an envelope that expires a few minutes after the current ledger time.
    ///
    /// # Errors
    /// Fails if the ledger time is not cached and the cluster is unreachable.
    pub async fn seal(
        &self,
        signer: &Signer,
        method: &str,
        payload: Vec<u8>,
    ) -> Result<v1::Envelope> {
        let now_ms = match self.time.get() {
            Some(now_ms) => now_ms,
            None => self.ledger_ms().await?,
        };
        let id =
            envelope::random().map_err(|error| Error::local("generate a command id", error))?;
        Ok(signer.seal(self.cluster_id, method, id, now_ms.saturating_add(EXPIRY_MS), payload))
    }

    /// Discards the cached ledger time, after an envelope turned out to have expired.
    pub fn invalidate_time(&self) {
        self.time.set(None);
    }

    /// Signs a claim that identifies the reader of an artifact or of a job's tasks; `None` if the
    /// client has no key.
    ///
    /// # Errors
    /// Fails like [`Self::seal`].
    pub(crate) async fn read_claim(&self, subject: &[u8]) -> Result<Option<v1::Envelope>> {
        let Some(signer) = &self.reader else { return Ok(None) };
        let payload = v1::ReadClaim { subject: subject.to_vec(), job: Vec::new() }.encode_to_vec();
        self.seal(signer, envelope::READ, payload).await.map(Some)
    }

    /// Builds the error for a read that the cluster denied.
    pub(crate) fn denial(&self, status: &Status) -> Error {
        let keyless =
            if self.reader.is_none() { "; no key was read, so give yours with --key" } else { "" };
        key_refusal(status).unwrap_or_else(|| {
            Error::refused(status.message()).with_hint(keyless).named("permission_denied")
        })
    }

    /// Checks that the cluster keeps the contents of a vault private. An older coordinator ignores
    /// unknown fields and would publish them.
    ///
    /// # Errors
    /// Returns an error named `cluster_too_old`, whose hint is `alternative`.
    pub async fn require_private_jobs(&self, alternative: &str) -> Result<()> {
        if self.supports_private_jobs || self.status().await?.keeps_private {
            return Ok(());
        }
        let reason = "nothing was sent, because this cluster runs an earlier version without \
            private jobs, \
             containers and secrets: upgrade all its coordinators";
        Err(Error::refused(reason).with_hint(alternative).named("cluster_too_old"))
    }
}
