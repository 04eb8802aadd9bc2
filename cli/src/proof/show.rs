//! Implements `proof show`, which prints a model directory's claims with a plot, without verifying
//! them.

use super::{conditions, record};
use crate::output::{self, Format};
use matrixai_client::{Result, proof::ProofClaims};
use serde_json::json;
use std::path::Path;

pub(crate) fn show(path: &Path, format: Format) -> Result<()> {
    let claims = ProofClaims::read(path)?;
    let ProofClaims { job, transcript, curves, .. } = &claims;
    let mut value = claims.receipt.clone();
    // A read-only model directory is still shown, but its plot is not saved.
    let plot_path = claims.save_plot().map(|path| path.display().to_string());
    let lines = [
        format!("Job       {} {:?}", hex::encode(&job.id), job.name),
        format!("Cluster   {}", hex::encode(transcript.cluster_id)),
        format!("Root      {}", hex::encode(transcript.committed.root)),
        record::text(&claims),
        claims.plot().text(),
        conditions::table(&value),
        format!(
            "Picture   {}",
            plot_path.clone().unwrap_or_else(|error| error.message_with_hint())
        ),
        "These are the directory's unverified claims; `matrixai proof verify` checks them."
            .to_owned(),
    ];
    value["cluster_id"] = hex::encode(transcript.cluster_id).into();
    value["picture"] = plot_path.ok().into();
    value["curves"] = json!({
        "rounds": curves.rounds, "loss": curves.loss, "held_back_loss": curves.validation_loss,
        "steps": curves.steps, "distances": curves.distances,
    });
    if !curves.reward.is_empty() {
        value["curves"]["reward"] = json!(curves.reward);
        value["curves"]["held_back_reward"] = json!(curves.validation_reward);
    }
    output::show(format, &value, || lines.join("\n"));
    Ok(())
}
