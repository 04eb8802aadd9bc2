//! Renders proofs of training and the results of their verification.

mod conditions;
mod record;
mod show;
pub(crate) mod wasm;

pub(crate) use matrixai_client::proof::job_of;
pub(crate) use show::show;

use crate::result::{self, ReceiptExtras};
use matrixai_client::{
    Client, Result,
    proof::{self, CheckFinding, SavedProof, Verification},
};
use matrixai_proto::v1;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// A saved proof, prepared for printing.
#[derive(Debug)]
pub(crate) struct ProofReport {
    /// The contents of `receipt.json`.
    pub(crate) value: Value,
    /// The receipt as text.
    pub(crate) text: String,
}

/// Writes the model and proof of a settled training job into a directory. `model` is the path under
/// which the receipt names the model: the directory, or a file in it. `local_weights` are the
/// weight files that were uploaded with the job, if their paths are known.
pub(crate) async fn make(
    client: &Client,
    job: &v1::Job,
    directory: &Path,
    model: &Path,
    local_weights: &[PathBuf],
) -> Result<ProofReport> {
    let SavedProof { receipt, evaluation } =
        proof::make_with_local_weights(client, job, directory, local_weights).await?;
    let extras = ReceiptExtras {
        evaluation: evaluation.as_ref(),
        model: Some(model),
        tolerates: client.tolerates(),
        proof: Some(directory),
        failed_conditions: conditions::failed(&receipt),
        upheld_challenge: client.upheld_challenge(&job.id).await,
    };
    Ok(ProofReport { text: result::receipt_text_with(job, &extras), value: receipt })
}

/// Renders the findings of a verification.
pub(crate) fn verification_text(found: &Verification) -> String {
    let ids = [("Cluster", &found.cluster_id), ("Job", &found.job)];
    let mut lines: Vec<String> =
        ids.iter().filter_map(|(name, id)| Some(format!("{name:9}{}", id.as_ref()?))).collect();
    for (title, checks) in [("\nConfirmed", &found.confirmed), ("\nNot checked", &found.unchecked)]
    {
        lines.extend((!checks.is_empty()).then(|| title.to_owned()));
        lines.extend(
            checks.iter().map(|CheckFinding { check, text }| format!("  {check:12}{text}")),
        );
    }
    lines.extend(found.holds.then(|| "\nThe proof holds.".to_owned()));
    lines.join("\n")
}
