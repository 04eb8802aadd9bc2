//! Reads the saves of a workspace's kept directory (`docs/decisions/0049-workspaces.md`).

use crate::{Client, Error, JobState, Result};
use matrixai_encryption::Cipher;
use matrixai_proto::{bounded, v1};
use matrixai_protocol::checkpoint::{
    self, MANIFEST_BYTES_MAX, SAVE_FAILED, SAVE_RECOVERED, SET_BYTES_MAX,
};
use std::time::Duration;

/// The interval at which an ending workspace is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The longest wait for the end of a closed job's rental, which is kept longer only for verifiers.
const RENTAL_END_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of bytes at the end of a workspace's log that are searched for a failed save.
const LOG_TAIL_BYTES: u64 = 32 << 10;

/// Whether the job with this bundle is a workspace, whose task has no command of its own.
pub fn is_workspace(bundle: &v1::Bundle) -> bool {
    bundle.interaction.is_some_and(|interaction| !interaction.runs_command)
}

/// Returns the figures of a job's newest save or checkpoint, or `None` if it has none.
pub fn newest_save(job: &v1::Job) -> Option<&v1::CheckpointFigures> {
    job.array.as_ref()?.checkpoint.as_ref().filter(|figures| figures.tasks > 0)
}

impl Client {
    /// Returns the line of a running workspace's log that says why its saves currently fail, or
    /// `None` if they succeed or its machine cannot be asked. The text comes from that machine.
    pub async fn save_failure(&self, id: &[u8]) -> Option<String> {
        let part = v1::OutputPart { stderr: true, from: 0, newest: LOG_TAIL_BYTES };
        let log = self.running_output(id, 0, part).await.ok()??;
        current_failure(&String::from_utf8_lossy(&log.bytes)).map(str::to_owned)
    }

    /// Returns a job once its newest save can no longer be replaced by a final one. A job that has
    /// closed is waited for until its machine has left it, for at most its grace period and 30 s.
    /// `on_wait` is called if that takes more than a second. An open job is returned at once.
    ///
    /// # Errors
    /// Fails if the job does not exist or the cluster is unreachable.
    pub async fn wait_for_final_save(&self, id: &[u8], on_wait: impl FnOnce()) -> Result<v1::Job> {
        let job = self.job(id).await?;
        if JobState::of(&job).is_open() || job.array.is_none() {
            return Ok(job);
        }
        // `Array.leased` cannot tell, because it is 0 as soon as the job has closed.
        let request = v1::ExplainArrayRequest { job: id.to_vec() };
        let (mut on_wait, mut waited) = (Some(on_wait), Duration::ZERO);
        while !self.explain_array(&request).await?.leases.is_empty() {
            if let Some(on_wait) = on_wait.take_if(|_| waited >= Duration::from_secs(1)) {
                on_wait();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            waited += POLL_INTERVAL;
        }
        self.job(id).await
    }

    /// Waits for at most 10 s until the machine that a closed job has rented is back on the market.
    /// The ledger ends a rental one entry after the job's last lease.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn wait_for_rental_end(&self, job: &v1::Job) -> Result<()> {
        let is_open = |of: &v1::Agreement| of.order == job.id && of.closed.is_empty();
        let mut waited = Duration::ZERO;
        while waited < RENTAL_END_TIMEOUT
            && self.list_orders(job.owner.clone(), false).await?.agreements.iter().any(is_open)
        {
            tokio::time::sleep(POLL_INTERVAL).await;
            waited += POLL_INTERVAL;
        }
        Ok(())
    }

    /// Downloads the manifest of a job's save, and decrypts it if the job is encrypted. Its sizes are
    /// consistent, but its paths are as a machine has reported them.
    ///
    /// # Errors
    /// Fails if the cluster is too old to name the manifest or no longer stores it, if this key may
    /// not read it, or if it is invalid. It also fails like [`Self::job_cipher`].
    pub async fn fetch_job_manifest(
        &self,
        job: &[u8],
        save: &v1::CheckpointFigures,
    ) -> Result<v1::Checkpoint> {
        self.decrypt_manifest(&self.job_cipher(job).await?, save).await
    }

    /// Downloads and decrypts a part of a save. The result starts with the part's header.
    pub(crate) async fn download_save_part(
        &self,
        cipher: &Cipher,
        part: &v1::CheckpointPart,
    ) -> Result<Vec<u8>> {
        let bytes_max = cipher
            .stored_bytes(u64::from(checkpoint::PART_BYTES_MAX) + checkpoint::HEAD_BYTES as u64);
        Ok(cipher.decrypt_part(self.download_at_most(&part.sha256, bytes_max).await?)?)
    }

    pub(crate) async fn decrypt_manifest(
        &self,
        cipher: &Cipher,
        save: &v1::CheckpointFigures,
    ) -> Result<v1::Checkpoint> {
        if save.manifest.is_empty() {
            return Err(Error::refused("this cluster is too old to download a workspace's save")
                .with_hint(": upgrade its coordinators, or open the save with `rent --from`"));
        }
        let artifact = cipher
            .decrypt_manifest(self.download_at_most(&save.manifest, MANIFEST_BYTES_MAX).await?)?;
        let is_consistent = |manifest: &v1::Checkpoint| {
            let bytes = manifest.files.iter().map(|file| file.bytes).fold(0, u64::saturating_add);
            let parts: u64 = manifest.parts.iter().map(|part| u64::from(part.bytes)).sum();
            bytes == parts && bytes <= SET_BYTES_MAX
        };
        checkpoint::read(&artifact)
            .and_then(|(_, encoded)| bounded::decode(encoded).ok())
            .filter(is_consistent)
            .ok_or_else(|| Error::refused("the machine stored an invalid manifest for the save"))
    }
}

fn current_failure(log: &str) -> Option<&str> {
    let is_change = |line: &&str| line.contains(SAVE_FAILED) || line.ends_with(SAVE_RECOVERED);
    log.lines().rfind(is_change).filter(|line| line.contains(SAVE_FAILED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_counts_until_a_save_succeeds() {
        let (failed, saved) = (format!("a {SAVE_FAILED} full"), format!("a {SAVE_RECOVERED}"));
        assert_eq!(current_failure(&format!("{saved}\n{failed}\nother\n")), Some(&failed[..]));
        assert_eq!(current_failure(&format!("{failed}\n{saved}\n")), None);
        assert_eq!(current_failure(""), None);
    }
}
