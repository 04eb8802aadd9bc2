//! Downloads the model and proof of a settled training job into a directory.

use super::{
    attestation::{RecordKind, SignedRecord},
    directory::{ModelDirectory, PICTURE, RECEIPT, evidence_path},
    initial_weights,
    model::{HubAccess, ProvenModel, metadata_evidence},
    plot::Plot,
    readme, receipt, settlement, transcript,
};
use crate::{
    Client, Error, Notice, Result, convert, format::short_id, model::Evaluation,
    training::language::mark_output_directory,
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use matrixai_proof::audit::{self, EvidenceFile, Transcript};
use matrixai_proto::v1;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The maximum number of concurrent downloads.
const FETCHES_MAX: usize = 4;

/// The result of [`make`].
#[derive(Debug)]
pub struct SavedProof {
    /// The contents of `receipt.json`, which include the proof's conditions.
    pub receipt: Value,
    /// The evaluation of an MLP. A language model has none.
    pub evaluation: Option<Evaluation>,
}

/// Returns the id of the training job that the receipt in a model directory names.
pub fn job_of(directory: &Path) -> Option<Vec<u8>> {
    convert::id(receipt::read(&ModelDirectory(directory.to_owned())).ok()?["job"].as_str()?).ok()
}

/// Writes the model, proof, plot and receipt of a settled training job into a directory. Evidence
/// files that are already present are not downloaded again.
///
/// # Errors
/// Fails with the name `no_proof` unless the job is a settled training job. Also fails if the
/// client's key may not read the job, or if the directory holds an unrelated model.
pub async fn make(client: &Client, job: &v1::Job, directory: &Path) -> Result<SavedProof> {
    make_with_local_weights(client, job, directory, &[]).await
}

/// Works like [`make`], but copies the job's uploaded weight files from `local_weights` instead of
/// downloading them. The paths must be in the order of
/// [`LanguageJob::uploads`](crate::training::language::LanguageJob::uploads). A file that is
/// missing or has changed is downloaded.
///
/// # Errors
/// Fails in the same cases as [`make`].
pub async fn make_with_local_weights(
    client: &Client,
    job: &v1::Job,
    directory: &Path,
    local_weights: &[PathBuf],
) -> Result<SavedProof> {
    if let Some(array) = &job.array {
        crate::array::refuse_model_job(array, "it has no proof of training")?;
    }
    if !settlement::is_accepted(job) {
        let state = if job.array.is_some() { "not a training job" } else { &job.state };
        let reason = format!(
            "only a settled training job or a job in the virtual machine has such a proof, and job \
             {} is {state}",
            short_id(&job.id)
        );
        return Err(Error::refused(reason).named("no_proof"));
    }
    crate::storage::refuse_deleted(job)?;
    let client = &client.open_model_job(job).await?.0;
    let (directory, signed) = (
        ModelDirectory(directory.to_owned()),
        SignedRecord::collect_for_proof(client, &job.id, RecordKind::Training).await?,
    );
    let transcript = transcript::of(&signed)?;
    let language = transcript.context.spec.language();
    if language.is_some() {
        mark_output_directory(&directory.0)
            .map_err(|error| Error::local(&format!("write {}", directory.0.display()), error))?;
    }
    fetch(client, &directory, &transcript.data()).await?;
    let mut evidence_files = audit::evidence_files(&transcript, &directory.evidence())?;
    evidence_files.extend(language.and_then(metadata_evidence));
    // Files with the same hash share their partial download, so repetitions wait for the first.
    let mut hashes = std::collections::BTreeSet::new();
    let (distinct, repeated): (Vec<_>, Vec<_>) =
        evidence_files.iter().partition(|file| hashes.insert(file.sha256));
    let fetches: Vec<_> = distinct
        .into_iter()
        .map(|evidence_file| fetch(client, &directory, evidence_file))
        .collect();
    stream::iter(fetches).buffer_unordered(FETCHES_MAX).try_collect::<()>().await?;
    for evidence_file in repeated {
        fetch(client, &directory, evidence_file).await?;
    }
    if let Some(language) = language {
        initial_weights::store(client, &directory, language, local_weights).await?;
    }
    signed.write(&directory.0)?;
    // The signed record leaves out the readers, which can change after the job has closed.
    let writing = tokio::task::spawn_blocking({
        let (directory, job) = (directory.clone(), v1::Job { readers: Vec::new(), ..job.clone() });
        move || write_model(&directory, &job, &transcript)
    });
    let (mut value, evaluation) =
        writing.await.map_err(|error| Error::local("write the model", error))??;
    if let Err(error) = crate::receipt::add_signatures(client, &job.id, &mut value).await {
        client.observer().notice(Notice::TooFewSignatures(error));
    }
    let value = matrixai_views::sorted(value);
    directory.write(RECEIPT, format!("{value:#}\n").as_bytes())?;
    Ok(SavedProof { receipt: value, evaluation })
}

async fn fetch(
    client: &Client,
    directory: &ModelDirectory,
    evidence_file: &EvidenceFile,
) -> Result<()> {
    if evidence_file.read(&directory.evidence()).is_ok() {
        return Ok(());
    }
    let path = directory.0.join(evidence_path(evidence_file));
    client.download_to(&evidence_file.sha256, evidence_file.bytes_max, &path).await.map(drop)
}

/// Writes the model, its README and the plot. Returns the receipt and the evaluation.
fn write_model(
    directory: &ModelDirectory,
    job: &v1::Job,
    transcript: &Transcript,
) -> Result<(Value, Option<Evaluation>)> {
    let evidence = directory.evidence();
    let mut model = ProvenModel::open(directory, transcript, &evidence, HubAccess::Online)?;
    model.write(directory)?;
    readme::write(directory, model.usage())?;
    let (conditions, curves) = model.auditor().conditions()?;
    directory.write(PICTURE, Plot::new(&curves, &transcript.context.spec).svg().as_bytes())?;
    let evaluation = model.evaluation();
    Ok((receipt::of(job, &conditions, evaluation), evaluation.cloned()))
}
