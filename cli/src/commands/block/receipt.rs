//! Adds the coordinators' signatures and the proof of a block to a receipt, and reports what they prove.

use crate::{output, result::tolerance_line};
use matrixai_client::{
    Client, Error, Result,
    format::{count, short_id},
    receipt::{self, COVERED_FIELDS},
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, time::Duration};

/// Adds the proof of the containing block to a receipt, waiting up to `timeout` for the block to be
/// written. Returns a line of text about the block.
pub(crate) async fn add_block(
    client: &Client,
    job: &[u8],
    receipt: &mut Value,
    timeout: Duration,
) -> Result<String> {
    let proven = receipt::add_block(client, job, receipt, timeout).await?;
    let (number, writer) = (proven.header.number, short_id(&proven.writer.0));
    Ok(format!("Block     {number} holds this receipt; machine {writer} wrote it first\n"))
}

/// Adds the coordinators' signatures to the receipt of a closed job. The receipt is useful without them, so a
/// failure is only reported.
pub(crate) async fn add_signatures(client: &Client, job: &[u8], receipt: &mut Value) {
    if let Err(error) = receipt::add_signatures(client, job, receipt).await {
        output::note(&format!("`matrixai verify` cannot check this receipt yet, because {error}."));
    }
}

/// Verifies a receipt's signatures and its block proof, of which it needs at least one. Returns the id of the
/// cluster that it is proven for, and the report as JSON and as text.
pub(crate) fn verify(receipt: &Value) -> Result<([u8; 32], Value, String)> {
    let Some(signed) = receipt::verify_signatures(receipt)? else { return verify_block(receipt) };
    let (cluster_id, mut value, text) = if receipt.get("block").is_some() {
        verify_block(receipt)?
    } else {
        let (signers, all) = signed.signers;
        let value = json!({ "job": receipt["job"], "signed_by": signers, "coordinators": all, "handovers": signed.handovers, "unsigned_fields": signed.unsigned_fields });
        // The names of unsigned fields are anybody's text.
        let list = |names: &BTreeSet<String>| {
            names
                .iter()
                .map(|name| format!("{:.40}", name.escape_debug().to_string()))
                .collect::<Vec<_>>()
                .join(", ")
        };
        let text = format!(
            "Signed    by {signers} of its {all} coordinators, {} after the genesis\nCovers    {}\nUnsigned  {}\nThe coordinators have signed that job {} is {}.",
            count(signed.handovers as u64, "handover"),
            list(&signed.fields),
            list(&signed.unsigned_fields),
            receipt["job"].as_str().unwrap_or_default(),
            receipt["state"].as_str().unwrap_or_default().escape_debug()
        );
        (signed.cluster_id, value, text)
    };
    if cluster_id != signed.cluster_id {
        return Err(Error::refused(
            "the receipt's block and its signatures are from different clusters",
        )
        .named("unproven"));
    }
    value["tolerates"] = signed.tolerates.into();
    Ok((cluster_id, value, format!("{}{text}", tolerance_line(signed.tolerates))))
}

fn verify_block(receipt: &Value) -> Result<([u8; 32], Value, String)> {
    let proven = receipt::verify_block(receipt)?;
    let ((signed, all), number, writer) = (proven.signers, proven.header.number, proven.writer);
    let value = json!({
        "job": receipt["job"], "block": number, "machine": writer.to_string(),
        "signed_by": signed, "coordinators": all, "handovers": proven.handovers,
    });
    let text = format!(
        "Signed    by {signed} of its {all} coordinators, {} after the genesis\nCovers    \
         {COVERED_FIELDS}\nThe receipt is in block {number}, which machine {writer} wrote.",
        count(proven.handovers as u64, "handover")
    );
    Ok((proven.cluster_id, value, text))
}
