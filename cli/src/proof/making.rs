//! `proof make`: everything that a settled training leaves, from the cluster into a folder.

use super::{
    attestation::{SignedRecord, TrustAnchor},
    folder::{ModelFolder, PICTURE, RECEIPT, place},
    model::{HubAccess, ProvenModel, buyers_exhibits},
    picture::Picture,
    readme, receipt, settlement, transcript,
};
use crate::{
    client::Client,
    convert,
    error::{CliError, Result},
    output,
    result::evaluation::Evaluation,
    transfer,
};
use matrixai_proof::audit::{self, Exhibit, Transcript};
use matrixai_proto::v1;
use serde_json::Value;
use std::path::Path;

/// Files that are fetched at a time.
const FETCHES_MAX: usize = 4;

#[derive(Debug)]
pub(crate) struct ProvenReceipt {
    /// As in `receipt.json`.
    pub(crate) value: Value,
    /// Lines for people, to stand below the receipt's page.
    pub(crate) conditions: String,
}

/// The job that a folder's receipt names.
pub(crate) fn job_of(folder: &Path) -> Option<Vec<u8>> {
    convert::id(receipt::read(&ModelFolder(folder.to_owned())).ok()?["job"].as_str()?).ok()
}

/// Writes a settled training's model, proof, picture and receipt into a folder. Files of the proof that are there are not fetched again.
pub(crate) async fn make(client: &Client, job: &v1::Job, folder: &Path) -> Result<ProvenReceipt> {
    if !settlement::is_accepted(job) {
        let what = if job.array.is_some() { "no training" } else { &job.state };
        let why = format!("only a settled training has a proof, and job {} is {what}", output::short(&job.id));
        return Err(CliError::refused(why).named("no_proof"));
    }
    let (folder, signed) = (ModelFolder(folder.to_owned()), SignedRecord::gather(client, &job.id).await?);
    if let Err(error) = signed.check(&TrustAnchor::default()) {
        output::note(&format!("`matrixai proof make` can ask for signatures again. As it is, {error}."));
    }
    let transcript = transcript::of(signed.cluster_id(), &signed.job()?)?;
    fetch(client, &folder, &transcript.data()).await?;
    let mut exhibits = audit::exhibits(&transcript, &folder.evidence())?;
    exhibits.extend(transcript.context.spec.language().into_iter().flat_map(buyers_exhibits));
    for some in exhibits.chunks(FETCHES_MAX) {
        futures::future::try_join_all(some.iter().map(|exhibit| fetch(client, &folder, exhibit))).await?;
    }
    signed.write(&folder)?;
    let writing = tokio::task::spawn_blocking({
        let (folder, job) = (folder.clone(), job.clone());
        move || write_model(&folder, &job, &transcript)
    });
    let (value, evaluation) = writing.await.map_err(|error| CliError::local("write the model", error))??;
    folder.write(RECEIPT, format!("{value:#}\n").as_bytes())?;
    let conditions = match output::is_fitted() {
        true => format!(
            "Checks    {}\n          `matrixai proof show {}`\n",
            receipt::conditions_gist(&value),
            folder.0.display()
        ),
        false => format!("\n{}\n", receipt::conditions_text(&value)),
    };
    Ok(ProvenReceipt { conditions: evaluation + &conditions, value })
}

async fn fetch(client: &Client, folder: &ModelFolder, exhibit: &Exhibit) -> Result<()> {
    if exhibit.read(&folder.evidence()).is_ok() {
        return Ok(());
    }
    folder.write(&place(exhibit), &transfer::get(client, &exhibit.sha256).await?)
}

/// Writes the model, its README and the picture. Returns the receipt, and the evaluation as text.
fn write_model(folder: &ModelFolder, job: &v1::Job, transcript: &Transcript) -> Result<(Value, String)> {
    let evidence = folder.evidence();
    let mut model = ProvenModel::open(folder, transcript, &evidence, HubAccess::Online)?;
    model.write(folder)?;
    readme::write(folder, model.usage())?;
    let (conditions, curves) = model.examiner().conditions()?;
    folder.write(PICTURE, Picture::new(&curves, transcript.context.spec.language().is_some()).svg().as_bytes())?;
    let evaluation = model.evaluation();
    Ok((receipt::of(job, &conditions, evaluation), evaluation.map(Evaluation::text).unwrap_or_default()))
}
