//! The proof of a training in stages, which is saved in the adapter's directory.
//!
//! | file in `proof/` | contents |
//! |---|---|
//! | `stages.json` | the number of steps, and the hashes of the files that no signature covers |
//! | `model.pb` | the bundle of the serving jobs, which names the base model by its hashes |
//! | `spec.pb`, `data`, `metadata.json` | the training's specification, tokens and text files |
//! | `start` | the adapter from which the training continues, if there is one |
//! | `passes.pb` | each stage's signed receipt for every step, and for the delivered weights |
//! | `checkpoint-weights`, `checkpoint-optimiser` | the state before the last step |
//! | `weights` | the delivered weights |
//! | `jobs/ID/` | each job's bundle and the ledger's signed record |
//!
//! The ledger knows such a training only as serving jobs. The bundle's salt therefore commits to the
//! specification and the text files, so that the signed records cover them too.

use crate::{
    journal::{self, Journal, replace},
    market::{PinnedBundle, checks_of},
    records::{BUNDLE, job_directory},
};
use matrixai_client::{
    Client, Error, JobState, Result,
    format::short_id,
    proof::{RecordKind, SignedRecord, unproven, write_staged_readme},
    text,
    training::language::{LanguageJob, STAGES_MANIFEST},
    transfer,
};
use matrixai_language::steps::checkpoint::StepCheckpoint;
use matrixai_proto::v1;
use matrixai_protocol::{ARTIFACT_BYTES_MAX, sha256};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fs, io, path::Path, time::Duration};
use tokio::time::{Instant, sleep};

pub(crate) const MODEL: &str = "proof/model.pb";
pub(crate) const SPEC: &str = "proof/spec.pb";
pub(crate) const DATA: &str = "proof/data";
pub(crate) const METADATA: &str = "proof/metadata.json";
pub(crate) const START: &str = "proof/start";
pub(crate) const WEIGHTS: &str = "proof/weights";
pub(crate) const PASSES: &str = "proof/passes.pb";
const CHECKPOINT: [&str; 2] = ["proof/checkpoint-weights", "proof/checkpoint-optimiser"];
/// The version of the directory's format.
const FORMAT: u32 = 1;
/// The maximum size in bytes of a file that holds tensors or receipts, and of the manifest.
pub(crate) const FILE_BYTES_MAX: u64 = 16 * ARTIFACT_BYTES_MAX;
const MANIFEST_BYTES_MAX: u64 = 4 << 10;
/// The number of random bytes with which a salt begins.
const NONCE_BYTES: usize = 16;
/// The time for which the end of a released job and of its checks is awaited.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Manifest {
    format: u32,
    /// The number of steps that lead to the delivered weights.
    pub(crate) steps: u32,
    /// The SHA-256 of the receipts and of the checkpoint's two files, in hex. They distinguish a
    /// damaged file from a false result.
    passes: String,
    checkpoint: [String; 2],
}

/// The evidence that a training collects while it runs.
#[derive(Debug, Default)]
pub struct TrainingEvidence {
    /// The stages' receipts for each step.
    steps: Vec<Vec<v1::StageReceipt>>,
    /// The state before the latest step.
    latest: Option<StepCheckpoint>,
    /// The lowest validation loss, the number of steps that led to it, and the state before the
    /// last of them. Early stopping delivers those weights.
    best: Option<(f64, usize, StepCheckpoint)>,
    /// The stages' receipts for the delivered weights. There are none if the machines were lost.
    pub(crate) delivery: Vec<v1::StageReceipt>,
}

/// Returns whether a directory holds the proof of a training in stages. A later training job that
/// has replaced the adapter leaves a receipt, and its proof takes precedence.
#[must_use]
pub fn is_staged_training_directory(directory: &Path) -> bool {
    directory.join(STAGES_MANIFEST).exists() && !directory.join("receipt.json").exists()
}

impl PinnedBundle {
    /// Pins the base model of a training, with a salt that commits to the training's inputs.
    ///
    /// # Errors
    /// Fails if the model exceeds a limit.
    pub fn for_training(model: v1::InferenceModel, job: &LanguageJob) -> Result<Self> {
        let salt = salt(&transfer::random()?, &encoded_spec(job), &job.metadata().to_bytes());
        let bundle = v1::InferenceBundle { salt, model: Some(model), parts: Vec::new() };
        Self::of(bundle, transfer::random()?)
    }

    /// Returns whether the salt commits to this encoded specification and these text files.
    pub(crate) fn commits_to(&self, spec: &[u8], metadata: &[u8]) -> bool {
        let nonce = self.bundle.salt.first_chunk();
        nonce.is_some_and(|nonce| salt(nonce, spec, metadata) == self.bundle.salt)
    }
}

impl TrainingEvidence {
    /// Records the step with this index, which started from `before`. Step 0 begins a new training.
    pub(crate) fn add_step(
        &mut self,
        index: u32,
        before: StepCheckpoint,
        receipts: Vec<v1::StageReceipt>,
    ) {
        if index == 0 {
            *self = Self::default();
        }
        self.steps.push(receipts);
        self.latest = Some(before);
    }

    /// Records the validation loss after the latest step.
    pub(crate) fn add_validation_loss(&mut self, loss: f64) {
        if self.best.as_ref().is_none_or(|(best, ..)| loss < *best) {
            self.best = self.latest.clone().map(|before| (loss, self.steps.len(), before));
        }
    }

    /// Writes the proof of `weights`, which are the result of `steps` steps, without the ledger's
    /// records. [`save_training_records`] adds those once the jobs have ended.
    ///
    /// # Errors
    /// Fails if a file cannot be written, or if the weights are neither the latest nor the best.
    pub fn write(
        &self,
        directory: &Path,
        (job, pinned): (&LanguageJob, &PinnedBundle),
        initial_adapter: Option<&[u8]>,
        (steps, weights): (u32, &[f32]),
    ) -> Result<()> {
        let best = self.best.as_ref().filter(|(_, at, _)| *at == steps as usize);
        let latest = self.latest.as_ref().filter(|_| self.steps.len() == steps as usize);
        let before = latest.or(best.map(|(.., before)| before)).ok_or_else(|| {
            Error::refused(format!("the proof cannot be saved: step {steps} has no checkpoint"))
        })?;
        let delivery = Some(&self.delivery).filter(|receipts| !receipts.is_empty());
        let passes: Vec<_> = (0..)
            .zip(self.steps[..steps as usize].iter().chain(delivery))
            .map(|(position, stages)| v1::ProvenAnswer { position, stages: stages.clone() })
            .collect();
        let passes = journal::encode(passes.iter());
        let checkpoint = [&before.weights, &before.optimiser].map(|bytes| hex_hash(bytes));
        let manifest = Manifest { format: FORMAT, steps, passes: hex_hash(&passes), checkpoint };
        let write = |name: &str, bytes: &[u8]| replace(&directory.join(name), bytes).map(drop);
        let write_all = || -> io::Result<()> {
            if directory.join(STAGES_MANIFEST).exists() {
                fs::remove_dir_all(directory.join("proof"))?;
            }
            fs::create_dir_all(directory.join("proof"))?;
            write(MODEL, &pinned.bundle.encode_to_vec())?;
            write(SPEC, &encoded_spec(job))?;
            write(DATA, &job.tokens().to_bytes())?;
            write(METADATA, &job.metadata().to_bytes())?;
            initial_adapter.map_or(Ok(()), |bytes| write(START, bytes))?;
            write(PASSES, &passes)?;
            write(CHECKPOINT[0], &before.weights)?;
            write(CHECKPOINT[1], &before.optimiser)?;
            write(WEIGHTS, &matrixai_answers::convert::float_bytes(weights))?;
            write(STAGES_MANIFEST, &serde_json::to_vec_pretty(&manifest)?)
        };
        write_all().map_err(|error| write_error(directory, error))?;
        write_staged_readme(directory)
    }
}

impl Manifest {
    pub(crate) fn read(directory: &Path) -> Result<Self> {
        let bytes = read(directory, STAGES_MANIFEST, MANIFEST_BYTES_MAX)?;
        let manifest: Self = serde_json::from_slice(&bytes)
            .map_err(|error| unproven(format!("`{STAGES_MANIFEST}` is malformed: {error}")))?;
        if manifest.format != FORMAT {
            return Err(unproven("another version of MatrixAI has written it"));
        }
        Ok(manifest)
    }

    /// Reads the receipts of the steps, followed by those of the delivered weights if there are any.
    pub(crate) fn passes(&self, directory: &Path) -> Result<Vec<Vec<v1::StageReceipt>>> {
        let bytes = read_hashed(directory, PASSES, &self.passes)?;
        let passes = Journal::read(&bytes).answers;
        let is_complete = self.steps > 0
            && passes.len().checked_sub(self.steps as usize).is_some_and(|further| further <= 1)
            && passes.keys().copied().eq(0..passes.len() as u32);
        if !is_complete {
            return Err(unproven(format!("`{PASSES}` does not hold one record for each step")));
        }
        Ok(passes.into_values().map(|pass| pass.stages).collect())
    }

    /// Reads the state before the last step.
    pub(crate) fn checkpoint(&self, directory: &Path) -> Result<StepCheckpoint> {
        let [weights, optimiser] =
            [0, 1].map(|part| read_hashed(directory, CHECKPOINT[part], &self.checkpoint[part]));
        Ok(StepCheckpoint { weights: weights?, optimiser: optimiser? })
    }
}

/// Completes the proof in a directory with the signed record of each job that computed a step, and
/// returns the ids of those jobs.
///
/// # Errors
/// Fails if the cluster is unreachable, a job is still open, or the directory cannot be written.
pub async fn save_training_records(client: &Client, directory: &Path) -> Result<Vec<Vec<u8>>> {
    let passes = Manifest::read(directory)?.passes(directory)?;
    let jobs: BTreeSet<Vec<u8>> = passes.into_iter().flatten().map(|stage| stage.job).collect();
    let bundle = read(directory, MODEL, ARTIFACT_BYTES_MAX)?;
    for job in &jobs {
        wait_until_closed(client, job).await?;
        let target = job_directory(directory, job);
        let (client, _) = client.open_model_job(&client.job(job).await?).await?;
        let record = SignedRecord::collect_for_proof(&client, job, RecordKind::Inference).await?;
        record.write(&target)?;
        replace(&target.join(BUNDLE), &bundle).map_err(|error| write_error(directory, error))?;
    }
    Ok(jobs.into_iter().collect())
}

async fn wait_until_closed(client: &Client, id: &[u8]) -> Result<()> {
    let deadline = Instant::now() + CLOSING_TIMEOUT;
    loop {
        let job = client.job(id).await?;
        if !JobState::of(&job).is_open() && checks_of(&job).open == 0 {
            return Ok(());
        }
        if Instant::now() > deadline {
            let text = format!("job {} or one of its checks is still open", short_id(id));
            return Err(Error::refused(text).named("no_proof"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads a file of a proof, which does not hold without it.
pub(crate) fn read(directory: &Path, name: &str, bytes_max: u64) -> Result<Vec<u8>> {
    text::bytes_of(&directory.join(name), bytes_max).map_err(|error| unproven(error.message()))
}

/// Reads a file of a proof that must have this SHA-256, in hex.
pub(crate) fn read_hashed(directory: &Path, name: &str, hash: &str) -> Result<Vec<u8>> {
    let bytes = Some(read(directory, name, FILE_BYTES_MAX)?).filter(|of| hex_hash(of) == hash);
    bytes.ok_or_else(|| unproven(format!("`{name}` does not have the recorded hash")))
}

fn hex_hash(bytes: &[u8]) -> String {
    hex::encode(sha256(&[bytes]))
}

fn encoded_spec(job: &LanguageJob) -> Vec<u8> {
    v1::TrainingSpec::from(job.spec()).encode_to_vec()
}

fn salt(nonce: &[u8; NONCE_BYTES], spec: &[u8], metadata: &[u8]) -> Vec<u8> {
    let inputs = [sha256(&[spec]), sha256(&[metadata])];
    [&nonce[..], &sha256(&[b"MatrixAI/PoT/stages/v1", nonce, inputs.as_flattened()])].concat()
}

fn write_error(directory: &Path, error: io::Error) -> Error {
    Error::local(&format!("write the proof in {}", directory.display()), error)
}
