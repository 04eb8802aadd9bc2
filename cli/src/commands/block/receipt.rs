//! Reports which ledger block holds a training job's receipt.

use matrixai_client::{
    Client, Result,
    format::{count, short_id},
    receipt::{self, COVERED_FIELDS},
};
use serde_json::{Value, json};
use std::time::Duration;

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

/// Verifies a receipt's block proof. Returns the id of the cluster that it is proven for, and the
/// report as JSON and as text.
pub(crate) fn verify(receipt: &Value) -> Result<([u8; 32], Value, String)> {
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
