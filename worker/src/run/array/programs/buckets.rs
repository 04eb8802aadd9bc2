//! Transfers a job's inputs and outputs directly from and to its owner's buckets. The machine has only
//! presigned URLs, and they pass the same address rules as the layers of images.

use super::prepare_error::PrepareError;
use crate::{
    agent::Array,
    artifacts::blocking,
    config::Config,
    run::{failure::Failure, job::Job},
};
use matrixai_buckets::{BucketError, SignedTransfers, Transport, UploadBody};
use matrixai_encryption::DataRole;
use matrixai_proto::{
    bounded,
    v1::{BucketInput, BucketTransfers, GetUrlsRequest, storage_client::StorageClient},
};
use matrixai_protocol::{Hash, array::BUNDLE_BYTES_MAX};
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout},
};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The bounds on the time between two questions for renewed signatures, in seconds.
const REFRESH_S: [u32; 2] = [1, 600];

/// Returns the transport that enforces the address rules of a machine's owner.
pub(super) fn rules(config: &Config) -> Transport {
    Transport::guarded(&config.containers.open_networks, &config.buckets.endpoints)
}

/// One job's access to its buckets.
#[derive(Debug)]
pub(super) struct BucketAccess {
    job: Job,
    id: [u8; 20],
    is_verified: bool,
    transfers: SignedTransfers,
    /// The artifact with the signatures in use, and the time at which it was known to be the newest.
    current: Mutex<Option<(Hash, Instant)>>,
}

impl BucketAccess {
    pub(super) fn new(
        job: &Job,
        array: &Array,
        rules: &Transport,
        transfers: BucketTransfers,
    ) -> Arc<Self> {
        Arc::new(Self {
            job: job.clone(),
            id: array.job,
            is_verified: array.verified,
            transfers: SignedTransfers::new(transfers, rules.clone()),
            current: Mutex::default(),
        })
    }

    pub(super) fn inputs(&self) -> &[BucketInput] {
        &self.transfers.plan().inputs
    }

    pub(super) fn input_bytes(&self) -> u64 {
        self.inputs().iter().map(|input| input.bytes).fold(0, u64::saturating_add)
    }

    pub(super) fn has_output(&self) -> bool {
        self.transfers.plan().output.is_some()
    }

    /// Fills the empty files below `root` with the inputs, and makes them read-only if asked to.
    pub(super) async fn download(
        self: &Arc<Self>,
        root: &Path,
        read_only: bool,
    ) -> Result<(), PrepareError> {
        let (this, root) = (Arc::clone(self), root.to_owned());
        let result = self.transfer(move |proceed| {
            this.transfers.download(&root, proceed)?;
            let mut paths =
                this.inputs().iter().filter(|_| read_only).map(|input| root.join(&input.path));
            paths
                .try_for_each(|path| fs::set_permissions(path, Permissions::from_mode(0o444)))
                .map_err(BucketError::Local)
        });
        result.await?.map_err(|error| match error {
            BucketError::Local(error) => {
                Failure::Internal(format!("store an input: {}", error.kind())).into()
            }
            // A failed task would differ from its rerun, and cost an honest machine its pay. The
            // reason is public, so it names no object.
            BucketError::Unreachable(_) if self.is_verified => {
                Failure::internal("the job's bucket cannot be reached from this machine").into()
            }
            _ if self.is_verified => {
                Failure::Rejected("its bucket no longer supplies an input as it was submitted")
                    .into()
            }
            error => PrepareError::Tasks(format!("an input cannot be downloaded: {error}")),
        })
    }

    /// Stores an output of the task with this index, and returns its `s3://` URL.
    pub(super) async fn upload(
        self: &Arc<Self>,
        index: u64,
        path: String,
        body: UploadBody,
    ) -> Result<Result<String, BucketError>, Failure> {
        let this = Arc::clone(self);
        self.transfer(move |proceed| this.transfers.upload(index, &path, &body, proceed)).await
    }

    /// Runs a blocking transfer with current signatures. It is told to stop if this future is dropped.
    async fn transfer<T: Send + 'static>(
        &self,
        work: impl FnOnce(&(dyn Fn() -> bool + Sync)) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        self.refresh().await?;
        let alive = Arc::new(());
        let wanted = Arc::downgrade(&alive);
        let mut working = std::pin::pin!(blocking(move || work(&|| wanted.strong_count() > 0)));
        loop {
            tokio::select! {
                result = &mut working => return Ok(result),
                () = sleep(self.refresh_interval()) => self.refresh().await?,
            }
        }
    }

    /// Returns the time between two questions for renewed signatures. It follows the current ones,
    /// which expire early if the credentials that signed them do.
    fn refresh_interval(&self) -> Duration {
        let seconds = (self.transfers.lifetime_s() / 8).clamp(REFRESH_S[0], REFRESH_S[1]);
        Duration::from_secs(seconds.into())
    }

    /// Loads the newest signatures, unless that was done within the refresh interval.
    async fn refresh(&self) -> Result<(), Failure> {
        let mut current = self.current.lock().await;
        if current.is_some_and(|(_, at)| at.elapsed() < self.refresh_interval()) {
            return Ok(());
        }
        let unreadable =
            || Failure::bad_data("the signatures of the job's bucket URLs cannot be read");
        let known = current.map(|(hash, _)| hash);
        let first = Hash::try_from(self.transfers.plan().signatures.as_slice())
            .map_err(|_| unreadable())?;
        let newest = self.renewal().await.or(known).unwrap_or(first);
        if known != Some(newest) {
            let bytes = self.job.fetch_uncached(DataRole::Urls, &newest, BUNDLE_BYTES_MAX).await?;
            self.transfers.sign(bounded::decode(&bytes).map_err(|_| unreadable())?);
        }
        *current = Some((newest, Instant::now()));
        Ok(())
    }

    /// Asks the coordinators for the artifact with renewed signatures.
    async fn renewal(&self) -> Option<Hash> {
        for coordinator in self.job.env.coordinators.preferred_first() {
            let mut client = StorageClient::new(coordinator.channel.clone());
            if let Ok(Ok(reply)) =
                timeout(CALL_TIMEOUT, client.get_urls(GetUrlsRequest { job: self.id.into() })).await
            {
                return reply.into_inner().signatures.try_into().ok();
            }
        }
        None
    }
}
