//! Opens the keys of encrypted jobs, and refuses assignments with which a coordinator could reach their data
//! (`docs/decisions/0064-encrypted-jobs.md`).
//!
//! The worker caches prepared files, launchers and live output by job id. A coordinator could therefore send a
//! second assignment with the same id and another key or none. So each id is bound to one key while it is in use.

use crate::{agent::Array, sealer::Sealer};
use crate::{
    agent::{Assignment, Task},
    convert,
};
use matrixai_encryption::Cipher;
use matrixai_encryption::training_subject;
use matrixai_proto::v1::{self, assignment::Task as Wire, dispute_case::Claim};
use matrixai_protocol::array::{GangNetwork, Work};
use prost::Message as _;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// The time for which an id stays bound after its last assignment. It exceeds the lifetimes of all caches and streams.
const RETENTION: Duration = Duration::from_secs(120);

const CHANGED: &str = "the assignment of an encrypted job has parts that its buyer did not encrypt";
/// The reason of a machine that was enrolled after the job's submission. The fault is not the job's.
pub(crate) const LACKS_KEY: &str = "this machine does not have the key of the encrypted job yet";

/// The keys of the jobs that this machine runs or has just run. A job that is not encrypted has an empty one.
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
    /// Returns the key of an assignment that belongs to a job, and unmasks its hashes. The owner of an encrypted job is
    /// replaced with a secret id, so that no invented job shares the caches and directories of the buyer's encrypted jobs.
    ///
    /// # Errors
    /// Returns the reason why the assignment must not run.
    pub(crate) fn admit(
        &self,
        sealer: &Sealer,
        assignment: &mut Assignment,
    ) -> Result<Option<KeyUse>, &'static str> {
        let Some(job) = assignment.task.job() else { return Ok(None) };
        let mut cipher = Cipher::default();
        if let Some(encoded) = &assignment.encrypted {
            let mut wire = v1::Assignment::decode(&encoded[..]).map_err(|_| CHANGED)?;
            let encryption = wire.encryption.take().unwrap_or_default();
            let sealed = encryption.key.as_ref().ok_or(LACKS_KEY)?;
            let opened = sealer
                .open_job_key(sealed)
                .ok()
                .filter(|key| key.vault().is_some_and(|vault| vault[..] == encryption.vault));
            cipher =
                opened.ok_or("the job's key was changed, or was not sealed to this machine")?;
            check_terms(&cipher, &encryption, wire.task.as_ref())?;
            wire.task = cipher.mask().removed(wire.task);
            assignment.task = convert::assignment(wire).map_err(|_| CHANGED)?.task;
            let tenant = sealer.secret_id(&sealed.sender);
            match &mut assignment.task {
                Task::CheckAnswer(check) if check.listing.is_none() => check.owner = tenant,
                Task::Dispute(dispute) if dispute.listing.is_none() => dispute.owner = tenant,
                Task::CheckAnswer(_) | Task::Dispute(_) => return Err(CHANGED),
                task => {
                    if let Some(array) = task.array_mut() {
                        if array.private_vault() != cipher.vault() || !runs_only_its_bundle(array) {
                            return Err(CHANGED);
                        }
                        (array.owner, array.is_encrypted) = (tenant, true);
                    }
                }
            }
        }
        self.bind(job, cipher).map(Some).ok_or("another assignment of the same job had another key")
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

/// Checks that the buyer has ordered a task's model, and that the ledger states its consent to disputes truly. A machine
/// that refused a dispute which the ledger expects would lose it.
fn check_terms(
    cipher: &Cipher,
    encryption: &v1::JobEncryption,
    task: Option<&Wire>,
) -> Result<(), &'static str> {
    let of_training = |context: &Option<v1::TrainingContext>| {
        context.as_ref().and_then(|of| of.spec.as_ref()).map(training_subject)
    };
    let subject = match task {
        Some(Wire::Train(task)) => of_training(&task.context),
        Some(Wire::Reduce(task)) => of_training(&task.context),
        Some(Wire::Replay(task)) => of_training(&task.context),
        Some(Wire::Steps(task)) => of_training(&task.context),
        Some(Wire::CheckAnswer(task)) => Some(task.bundle.clone()),
        Some(Wire::Array(task))
            if matches!(
                task.program.as_ref().and_then(v1::Program::work),
                Some(Work::Inference | Work::Serving)
            ) =>
        {
            task.custody.as_ref().map(|of| of.bundle.clone())
        }
        Some(Wire::Dispute(_)) if !encryption.discloses => None,
        Some(Wire::Dispute(task)) => task.case.as_ref().and_then(|case| match &case.claim {
            Some(Claim::Answer(claim)) => case.spec.is_none().then(|| claim.bundle.clone()),
            _ => case.spec.as_ref().map(training_subject),
        }),
        // A program's bundle authenticates itself, and the remaining tasks load no model.
        _ => return Ok(()),
    };
    let terms = subject.and_then(|subject| cipher.decrypt_terms(&subject, &encryption.terms).ok());
    terms.filter(|terms| terms.discloses == encryption.discloses).map(drop).ok_or(CHANGED)
}

/// Whether all code, files and peers of a lease come from encrypted data. A coordinator writes everything else.
fn runs_only_its_bundle(array: &Array) -> bool {
    let program = &array.program;
    let has_own_peers = match &array.mesh {
        Some(mesh) => array.spec.gang && mesh.0 == GangNetwork::Private,
        None => !array.spec.gang && array.hosts.is_empty(),
    };
    matches!(program.work, Work::Bundle | Work::Wasm | Work::Inference | Work::Serving)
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
