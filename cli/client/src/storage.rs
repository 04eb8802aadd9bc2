//! An account's stored data: how much there is, and how it is freed.

use crate::{Client, Error, Result, ask, format};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};

/// Fails if a job's owner has deleted its data.
///
/// # Errors
/// The error has the name `job_deleted`.
pub fn refuse_deleted(job: &v1::Job) -> Result<()> {
    let deleted = || {
        Error::refused(format!(
            "the data of job {} was deleted with `job delete`, or by the network's administrators",
            format::short_id(&job.id)
        ))
        .named("job_deleted")
    };
    (job.deleted_ms == 0).then_some(()).ok_or_else(deleted)
}

impl Client {
    /// Returns the jobs, listings and volumes for which a coordinator stores the signer's data.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or too old, or if the client reads with another key.
    pub async fn storage(&self, signer: &Signer) -> Result<v1::GetStorageReply> {
        self.ask_storage(signer, false).await
    }

    async fn ask_storage(&self, signer: &Signer, totals_only: bool) -> Result<v1::GetStorageReply> {
        let account = self.own_account(signer).await?;
        let request =
            v1::GetStorageRequest { claim: self.read_claim(&account).await?, account, totals_only };
        ask!(self, storage_client::StorageClient.get_storage, request.clone())
    }

    /// Refuses new jobs of an account whose quota is full, because their outputs could not be stored.
    /// A cluster that cannot tell is not asked further, since it refuses the uploads themselves.
    pub(crate) async fn check_quota(&self, signer: &Signer) -> Result<()> {
        let Ok(totals) = self.ask_storage(signer, true).await else { return Ok(()) };
        if totals.quota_bytes == 0 || totals.bytes < totals.quota_bytes {
            return Ok(());
        }
        let [used, quota] = [totals.bytes, totals.quota_bytes].map(format::bytes);
        Err(Error::refused(format!("the account stores {used}, and its quota is {quota}"))
            .named("storage_exceeded")
            .with_hint(": `matrixai storage list` shows what can be deleted"))
    }

    /// Deletes the inputs, outputs, logs and checkpoints of a closed job on all coordinators. They stay
    /// for as long as the job's pay can be disputed, or a listing or an open job needs them.
    ///
    /// # Errors
    /// Fails if the job is open or belongs to another account.
    pub async fn delete_job(&self, signer: &Signer, job: &[u8]) -> Result<()> {
        self.submit_one(signer, Kind::DeleteJob(v1::DeleteJob { job: job.to_vec() }))
            .await
            .map(drop)
    }
}
