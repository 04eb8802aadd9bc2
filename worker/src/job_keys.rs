//! Opens the keys of encrypted jobs, and refuses assignments with which a coordinator could reach their data
//! (`docs/decisions/0064-encrypted-jobs.md`).
//!
//! The worker caches prepared files, launchers and live output by job id. A coordinator could therefore send a
//! second assignment with the same id and another key or none. So each id is bound to one key while it is in use.

use crate::{agent::Array, sealer::Sealer};
use matrixai_encryption::Cipher;
use matrixai_protocol::array::{GangNetwork, Work};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// The time for which an id stays bound after its last assignment. It exceeds the lifetimes of all caches and streams.
const RETENTION: Duration = Duration::from_secs(120);

/// The keys of the array jobs that this machine runs or has just run. A job that is not encrypted has an empty one.
#[derive(Debug, Clone, Default)]
pub(crate) struct JobKeys(Arc<Mutex<BTreeMap<[u8; 20], Binding>>>);

#[derive(Debug)]
struct Binding {
    cipher: Cipher,
    assignments: usize,
    released: Instant,
}

/// An assignment's use of its job's key.
#[derive(Debug)]
pub(crate) struct KeyUse {
    pub(crate) cipher: Cipher,
    keys: JobKeys,
    job: [u8; 20],
}

impl JobKeys {
    /// Returns the key of an assignment. For an encrypted job, it replaces the owner with a secret id, so that no
    /// invented job shares the caches and directories of the buyer's encrypted jobs.
    ///
    /// # Errors
    /// Returns the reason why the assignment must not run.
    pub(crate) fn admit(&self, sealer: &Sealer, array: &mut Array) -> Result<KeyUse, &'static str> {
        let mut cipher = Cipher::default();
        if let Some(sealed) = &array.key {
            let opened =
                sealer.open_job_key(sealed).ok().filter(|key| key.vault() == array.private_vault());
            cipher =
                opened.ok_or("the job's key was changed, or was not sealed to this machine")?;
            if !runs_only_its_bundle(array) {
                return Err(
                    "the assignment of an encrypted job has parts that its buyer did not encrypt",
                );
            }
            array.owner = sealer.secret_id(&sealed.sender);
        }
        self.bind(array.job, cipher).ok_or("another assignment of the same job had another key")
    }

    fn bind(&self, job: [u8; 20], cipher: Cipher) -> Option<KeyUse> {
        let mut all = self.all();
        let binding = all.entry(job).or_insert_with(|| Binding {
            cipher: cipher.clone(),
            assignments: 0,
            released: Instant::now(),
        });
        (binding.cipher.vault() == cipher.vault()).then(|| {
            binding.assignments += 1;
            KeyUse { cipher, keys: self.clone(), job }
        })
    }

    /// Returns the key of a job, or `None` if this machine does not work for it.
    pub(crate) fn find(&self, job: &[u8]) -> Option<Cipher> {
        self.all().get(job).map(|binding| binding.cipher.clone())
    }

    /// Forgets the keys that are no longer needed, for as long as the worker runs.
    pub(crate) async fn expire(self) {
        loop {
            tokio::time::sleep(RETENTION / 4).await;
            self.all().retain(|_, binding| {
                binding.assignments > 0 || binding.released.elapsed() < RETENTION
            });
        }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<[u8; 20], Binding>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for KeyUse {
    fn drop(&mut self) {
        if let Some(binding) = self.keys.all().get_mut(&self.job) {
            (binding.assignments, binding.released) = (binding.assignments - 1, Instant::now());
        }
    }
}

/// Whether all code, files and peers of a lease come from encrypted data. A coordinator writes everything else.
fn runs_only_its_bundle(array: &Array) -> bool {
    let program = &array.program;
    let has_own_peers = match &array.mesh {
        Some(mesh) => array.spec.gang && mesh.0 == GangNetwork::Private,
        None => !array.spec.gang && array.hosts.is_empty(),
    };
    program.work == Work::Bundle
        && array.custody.as_ref().is_some_and(|custody| custody.bundle.is_some())
        && program.env.is_empty()
        && program.inputs.is_empty()
        && program.outputs.is_empty()
        && array.listings.is_empty()
        && has_own_peers
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_job_keeps_its_first_key_even_after_its_assignments_have_ended() {
        let (keys, key) = (JobKeys::default(), Cipher::new([1; 32]));
        drop(keys.bind([1; 20], key.clone()).unwrap());
        assert!(
            keys.bind([1; 20], Cipher::default()).is_none()
                && keys.bind([1; 20], Cipher::new([2; 32])).is_none()
        );
        assert!(keys.bind([1; 20], key.clone()).is_some());
        // An invented plain job must not leave anything in the caches that the real one then uses.
        drop(keys.bind([2; 20], Cipher::default()).unwrap());
        assert!(keys.bind([2; 20], key).is_none());
    }
}
