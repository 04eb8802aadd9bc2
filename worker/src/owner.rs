//! Verifies that the machine's owner has signed a program, for a worker with `programs = "owner"`.
//!
//! The evidence is the envelope that submitted the job. The worker learns the owner's keys once, together with the
//! jobs that are older than such evidence. From then on it follows only signed changes of those keys, and the
//! signed grants by which they let members submit jobs.

use crate::{
    agent::Array,
    coordinators::{Backoff, Coordinator, Coordinators},
    identity::write_atomically,
    sealer::Sealer,
};
use matrixai_encryption::ownership::delegations;
use matrixai_proto::{
    bounded, decode_strict,
    endorsement::REPLY_BYTES_MAX,
    envelope::{self, COMMANDS, STREAM_OPEN},
    v1::{self, command::Kind, witness_client::WitnessClient},
};
use matrixai_protocol::{
    Hash,
    array::{Custody, Program, Work},
    ids::{account_id, machine_id},
    sha256,
};
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

/// The name of the file in the data directory that holds the baseline.
const FILE: &str = "owner";
/// The number of verified programs and input files above which they are forgotten, and verified again.
const VERIFIED_MAX: usize = 100_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The statements that the owner is known to have signed.
#[derive(Debug, Default)]
struct Signed {
    /// The owner's keys and recovery keys since the baseline. Earlier ones stay, because their jobs continue.
    keys: BTreeSet<Vec<u8>>,
    account: Vec<u8>,
    /// The expiry of each delegated key that may submit jobs, in ledger ms. Such a key changes no other keys.
    delegates: BTreeMap<Vec<u8>, u64>,
    /// The digests of programs, and the hashes of appended input lines.
    digests: BTreeSet<Hash>,
}

impl Signed {
    fn new(baseline: &v1::OwnerBaseline) -> Self {
        let mut signed = Self {
            keys: baseline.keys.iter().cloned().collect(),
            account: baseline.account.clone(),
            ..Self::default()
        };
        baseline.jobs.iter().for_each(|job| signed.add_job(job.clone()));
        signed
    }

    fn add_job(&mut self, job: v1::SubmitArray) {
        let wire = job.program.unwrap_or_default();
        let (checkpoint, custody) =
            (wire.checkpoint.clone(), job.custody.map(Custody::try_from).transpose());
        let (Ok(program), Ok(custody)) = (Program::try_from(wire), custody) else { return };
        let has_dependencies = !(job.files_of.is_empty()
            && job.files_of_commands.is_empty()
            && job.each_of.is_empty()
            && job.each_of_command.is_none());
        self.digests.insert(digest(&program, &checkpoint, custody.as_ref(), has_dependencies));
        self.digests.extend(program.more_lines.iter().map(|(_, lines)| *lines));
    }

    /// Adds what these envelopes say, as far as the owner has signed them. A change of the key may come after
    /// the envelopes that the new key has signed.
    fn add(&mut self, cluster: &Hash, encoded: &[Vec<u8>]) {
        let is_command = |of: &v1::Envelope| of.cluster_id == cluster && of.method == COMMANDS;
        let mut waiting: Vec<v1::Envelope> = encoded
            .iter()
            .filter_map(|bytes| decode_strict(bytes).ok())
            .filter(is_command)
            .collect();
        let mut has_grants = false;
        while let Some(at) = waiting.iter().position(|of| self.keys.contains(&of.key)) {
            for command in commands_of(&waiting.swap_remove(at)) {
                match command {
                    Kind::RotateKey(rotation) => drop(self.keys.insert(rotation.new_key)),
                    // One recovery key may serve several accounts.
                    Kind::RecoverAccount(recovery) if recovery.account == self.account => {
                        self.keys.extend([recovery.new_key, recovery.recovery_key]);
                    }
                    Kind::GrantAccess(_) => has_grants = true,
                    other => self.add_work(other),
                }
            }
        }
        if waiting.is_empty() && !has_grants {
            return;
        }
        let delegated = delegations(cluster, |key| self.keys.contains(key), encoded);
        self.delegates.extend(
            delegated
                .into_iter()
                .filter(|(_, of)| of.submits)
                .map(|(key, of)| (key, of.expires_ms)),
        );
        waiting.retain(|of| self.delegates.contains_key(&of.key));
        waiting.iter().flat_map(commands_of).for_each(|command| self.add_work(command));
    }

    fn add_work(&mut self, command: Kind) {
        match command {
            Kind::SubmitArray(job) => self.add_job(*job),
            Kind::AppendTasks(append) => self.digests.extend(Hash::try_from(append.lines).ok()),
            _ => {}
        }
    }

    /// Returns whether a key may open a shell at this ledger time.
    fn may_connect(&self, key: &[u8], now_ms: u64) -> bool {
        self.keys.contains(key)
            || self.delegates.get(key).is_some_and(|expires_ms| now_ms < *expires_ms)
    }

    fn covers(&self, array: &Array) -> bool {
        let (program, checkpoint) =
            (&array.program, array.checkpoint.as_ref().map_or("", |of| &of.dir));
        let has_dependencies = !program.files_of.is_empty() || program.each_of.is_some();
        self.digests.contains(&digest(
            program,
            checkpoint,
            array.custody.as_deref(),
            has_dependencies,
        )) && program.more_lines.iter().all(|(_, lines)| self.digests.contains(lines))
    }
}

/// Returns the commands of an envelope, or none if its signature is invalid.
fn commands_of(signed: &v1::Envelope) -> Vec<Kind> {
    let batch = envelope::verify(signed)
        .ok()
        .and_then(|_| bounded::decode::<v1::Batch>(&signed.payload).ok());
    batch.unwrap_or_default().commands.into_iter().filter_map(|command| command.kind).collect()
}

/// Returns the hash of what a job runs, without the parts that the ledger fills in.
fn digest(
    program: &Program,
    checkpoint: &str,
    custody: Option<&Custody>,
    has_dependencies: bool,
) -> Hash {
    let program = v1::Program {
        files_of: Vec::new(),
        each_of: None,
        more_lines: Vec::new(),
        checkpoint: checkpoint.to_owned(),
        ..program.into()
    };
    let job = v1::SubmitArray {
        program: Some(program),
        custody: custody.map(Into::into),
        ..Default::default()
    };
    sha256(&[b"MatrixAI/owners-program/v1", &[has_dependencies.into()], &job.encode_to_vec()])
}

/// The check of the owner's signatures.
#[derive(Debug)]
pub(crate) struct OwnerCheck {
    coordinators: Arc<Coordinators>,
    sealer: Arc<Sealer>,
    file: PathBuf,
    /// The baseline and what has been verified since. There is none while the coordinators keep no envelopes.
    known: Mutex<Option<(v1::OwnerBaseline, Signed)>>,
}

impl OwnerCheck {
    /// Starts the check. It asks for the baseline at once, so that no coordinator can choose the moment.
    pub(crate) fn start(
        coordinators: &Arc<Coordinators>,
        sealer: &Arc<Sealer>,
        data: &Path,
    ) -> Arc<Self> {
        let file = data.join(FILE);
        let saved =
            fs::read(&file).ok().and_then(|bytes| v1::OwnerBaseline::decode(bytes.as_slice()).ok());
        let known = Mutex::new(saved.map(|baseline| (baseline.clone(), Signed::new(&baseline))));
        let check = Arc::new(Self {
            coordinators: Arc::clone(coordinators),
            sealer: Arc::clone(sealer),
            file,
            known,
        });
        let weak = Arc::downgrade(&check);
        tokio::spawn(async move {
            let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
            while let Some(check) = weak.upgrade()
                && !check.has_baseline().await
            {
                drop(check);
                sleep(backoff.next()).await;
            }
        });
        check
    }

    fn known(&self) -> MutexGuard<'_, Option<(v1::OwnerBaseline, Signed)>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn ask(
        &self,
        coordinator: &Coordinator,
        job: &[u8],
        is_fresh: bool,
    ) -> Result<v1::GetAuthorisationsReply, Status> {
        let machine = machine_id(self.sealer.cluster_id(), &self.sealer.machine_key()).to_vec();
        let mut witness = WitnessClient::new(coordinator.channel.clone())
            .max_decoding_message_size(4 * REPLY_BYTES_MAX);
        let call = witness.get_authorisations(v1::GetAuthorisationsRequest {
            machine,
            job: job.to_vec(),
            is_fresh,
        });
        Ok(timeout(CALL_TIMEOUT, call)
            .await
            .map_err(|_| Status::unavailable("no answer"))??
            .into_inner())
    }

    /// Returns whether there is a baseline, after asking each coordinator for one if necessary.
    async fn has_baseline(&self) -> bool {
        for coordinator in self.coordinators.preferred_first() {
            if self.known().is_some() {
                break;
            }
            let Some(baseline) =
                self.ask(&coordinator, &[], true).await.ok().and_then(|reply| reply.baseline)
            else {
                continue;
            };
            let mut known = self.known();
            if known.is_none() {
                if let Err(error) = write_atomically(&self.file, &baseline.encode_to_vec(), 0o600) {
                    tracing::warn!(%error, "failed to save the owner's keys");
                }
                *known = Some((baseline.clone(), Signed::new(&baseline)));
            }
        }
        self.known().is_some()
    }

    /// Asks the coordinators for a job's envelopes until a condition holds. Returns false once one of them has
    /// answered and none has sent enough.
    async fn proves(&self, job: &[u8], holds: impl Fn(&Signed) -> bool) -> bool {
        let is_proven = || self.known().as_ref().is_none_or(|(_, signed)| holds(signed));
        let (mut backoff, mut is_fresh) = (Backoff::new(PAUSE_MIN, CALL_TIMEOUT), false);
        self.has_baseline().await;
        while !is_proven() {
            let mut is_answered = false;
            for coordinator in self.coordinators.preferred_first() {
                let reply = self.ask(&coordinator, job, is_fresh).await;
                is_answered |=
                    reply.as_ref().err().is_none_or(|status| status.code() == Code::Unimplemented);
                if let (Ok(reply), Some((baseline, signed))) = (reply, &mut *self.known()) {
                    if signed.digests.len() + signed.delegates.len() > VERIFIED_MAX {
                        *signed = Signed::new(baseline);
                    }
                    signed.add(self.sealer.cluster_id(), &reply.envelopes);
                }
                if is_proven() {
                    return true;
                }
            }
            match std::mem::replace(&mut is_fresh, true) {
                true if is_answered => return false,
                true => sleep(backoff.next()).await,
                false => {}
            }
        }
        true
    }

    /// Returns whether a lease runs no native code, or code that the owner has signed.
    pub(crate) async fn allows(&self, array: &Array) -> bool {
        let is_native = matches!(array.program.work, Work::Command(_) | Work::Bundle);
        // Nothing runs for a guest on such a worker, and the setting explains that better.
        !is_native || array.guest || self.proves(&array.job, |signed| signed.covers(array)).await
    }

    /// Returns whether the owner has signed the claim of an offer that would open a shell.
    pub(crate) async fn admits(&self, offer: &v1::StreamOffer) -> bool {
        let claim = offer.claim.clone().unwrap_or_default();
        let signer = offer.signed_claim.as_ref().filter(|of| {
            of.cluster_id == self.sealer.cluster_id()
                && of.method == STREAM_OPEN
                && bounded::decode(&of.payload).is_ok_and(|signed: v1::StreamClaim| signed == claim)
                && envelope::verify(of).is_ok()
        });
        let key = signer.and_then(|of| <[u8; 32]>::try_from(of.key.as_slice()).ok());
        // The grants of a delegated key are kept under the id that its own account would have.
        let subject =
            key.map_or(claim.job, |key| account_id(self.sealer.cluster_id(), &key).into());
        let now_ms = self.sealer.ledger_ms();
        self.proves(&subject, |signed| key.is_some_and(|key| signed.may_connect(&key, now_ms)))
            .await
    }
}
