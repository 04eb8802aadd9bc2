//! The `Storage` service, which describes an account's stored data.

use super::{artifacts, convert, read_access};
use crate::{artifacts::ArtifactStore, records::Reader, shared::Shared};
use matrixai_proto::v1::{self, storage_server::Storage};
use matrixai_state::ids::{AccountId, JobId};
use std::sync::Arc;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

/// The most items in one reply.
const ITEMS_MAX: usize = 10_000;

/// The implementation of the `Storage` gRPC service.
#[derive(Debug)]
pub(crate) struct StorageService {
    pub(crate) shared: Shared,
    /// A listing reads all jobs in the state, so only one is made at a time.
    pub(crate) listing: Arc<Semaphore>,
}

#[tonic::async_trait]
impl Storage for StorageService {
    async fn get_storage(
        &self,
        request: Request<v1::GetStorageRequest>,
    ) -> Result<Response<v1::GetStorageReply>, Status> {
        let (request, state) = (request.into_inner(), self.shared.view().await?);
        let account = AccountId(convert::id("account", &request.account)?);
        read_access::check_account(&state, request.claim.as_ref(), account)?;
        let overdue = state.storage_bill(account).filter(|bill| bill.overdue_ms.is_some());
        let (next_price_ms, next_price) = state.next_storage_price().unwrap_or_default();
        let mut reply = v1::GetStorageReply {
            bytes: self.shared.artifacts().usage_of(account).await.map_err(artifacts::status)?,
            quota_bytes: state.limits_of(account).storage_bytes,
            price: state.storage_price().to_string(),
            next_price: next_price.to_string(),
            next_price_ms,
            overdue: overdue.map(|bill| bill.owed).unwrap_or_default().to_string(),
            ..Default::default()
        };
        if !request.totals_only {
            let (permit, shared) =
                (Arc::clone(&self.listing).acquire_owned().await, self.shared.clone());
            let sizes = shared.artifacts().sizes(account).await.map_err(artifacts::status)?;
            let list = move |reader: &Reader<'_>| {
                let (_permit, keep_days) = (permit, shared.config().artifacts.keep_days);
                Ok(ArtifactStore::items(reader, (account, sizes), keep_days)?)
            };
            reply.items = self.shared.read_records(state, list).await?;
            reply.item_count = reply.items.len() as u64;
            reply.items.truncate(ITEMS_MAX);
        }
        Ok(Response::new(reply))
    }

    async fn list_volumes(
        &self,
        request: Request<v1::ListVolumesRequest>,
    ) -> Result<Response<v1::ListVolumesReply>, Status> {
        let (account, state) = (
            AccountId(convert::id("account", &request.get_ref().account)?),
            self.shared.view().await?,
        );
        let volumes = state.volumes_of(account).map(|row| {
            let users = |writable| {
                state
                    .volume_users(row.id)
                    .filter(|(_, writes)| *writes == writable)
                    .map(|(job, _)| job.0.into())
                    .collect()
            };
            v1::Volume {
                id: row.id.0.into(),
                name: row.name.clone(),
                version: row.version,
                manifest: row.manifest.map(Vec::from).unwrap_or_default(),
                bytes: row.bytes,
                updated_ms: row.updated_ms,
                writers: users(true),
                readers: users(false),
                key: state.volume_key(row.id).map(Into::into),
            }
        });
        Ok(Response::new(v1::ListVolumesReply { volumes: volumes.collect() }))
    }

    async fn get_urls(
        &self,
        request: Request<v1::GetUrlsRequest>,
    ) -> Result<Response<v1::GetUrlsReply>, Status> {
        let job = JobId(convert::id("job", &request.get_ref().job)?);
        let state = self.shared.with_job(self.shared.view().await?, job).await?;
        let signatures = state.bucket_signatures(job).map(Vec::from).unwrap_or_default();
        Ok(Response::new(v1::GetUrlsReply { signatures }))
    }
}
