//! Adds the `block` inclusion proof to a training job's receipt, and verifies it offline.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_client::{
    Client, Error, Result, ask,
    format::{count, short_id},
    money::parse_mai,
};
use matrixai_coordinator::{
    blocks::{ProvenReceipt, verify_receipt},
    views::fraction,
};
use matrixai_proto::v1;
use matrixai_protocol::blocks::TrainingReceipt;
use prost::Message as _;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The fields of a receipt that its Merkle leaf commits to.
const COVERED: &str = "job, owner, state, closed_ms, dataset, model, proof.root, escrow, \
                       accuracy, and machine, tasks and paid of shares";

/// Adds the proof of the containing block to a receipt, waiting up to `timeout` for the block to be
/// written. Returns a line of text about the block.
pub(crate) async fn add_block(
    client: &Client,
    job: &[u8],
    receipt: &mut Value,
    timeout: Duration,
) -> Result<String> {
    let started = Instant::now();
    let proof = loop {
        let request = v1::ProveReceiptRequest { job: job.to_vec() };
        match ask!(client, blocks_client::BlocksClient.prove_receipt, request) {
            Err(error) if error.name() == "failed_precondition" && started.elapsed() < timeout => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            proof => break proof?,
        }
    };
    let proven = proven(&proof, receipt)?;
    receipt["block"] = block(&proof, &proven);
    let (number, writer) = (proven.header.number, short_id(&proven.writer.0));
    Ok(format!("Block     {number} holds this receipt; machine {writer} wrote it first\n"))
}

fn block(proof: &v1::ReceiptProof, proven: &ProvenReceipt) -> Value {
    json!({
        "number": proven.header.number,
        "machine": proven.writer.to_string(),
        "hash": hex::encode(proven.header.hash(&proven.cluster_id)),
        "cluster_id": hex::encode(proven.cluster_id),
        "proof": STANDARD.encode(proof.encode_to_vec()),
    })
}

fn proven(proof: &v1::ReceiptProof, receipt: &Value) -> Result<ProvenReceipt> {
    let claimed = claimed(receipt)
        .ok_or_else(|| unproven(format!("one of these is missing or malformed: {COVERED}")))?;
    let ([first, last, total], shown) = (claimed.accuracy, &receipt["accuracy"]);
    // Users read the fractions, so they are checked too, with a tolerance because a float may not
    // round-trip exactly through text.
    let matches_count = |name: &str, correct| {
        shown[name].as_f64().is_some_and(|of| (of - fraction(correct, total)).abs() < 1e-9)
    };
    if !matches_count("first", first)
        || !matches_count("last", last)
        || shown["validation_rows"] != total
    {
        return Err(unproven("`accuracy` does not match its counts"));
    }
    verify_receipt(proof, &claimed).map_err(unproven)
}

fn unproven(reason: impl std::fmt::Display) -> Error {
    Error::refused(format!("the receipt is not proven: {reason}")).named("unproven")
}

/// Extracts the fields that a block commits to from a receipt's JSON.
fn claimed(receipt: &Value) -> Option<TrainingReceipt> {
    let bytes = |value: &Value| hex::decode(value.as_str()?).ok();
    let money = |value: &Value| parse_mai(value.as_str()?).ok();
    let count = |value: &Value| u32::try_from(value.as_u64()?).ok();
    let share = |share: &Value| {
        Some((bytes(&share["machine"])?, count(&share["tasks"])?, money(&share["paid"])?))
    };
    let (escrow, accuracy) = (&receipt["escrow"], &receipt["accuracy"]);
    Some(TrainingReceipt {
        job: bytes(&receipt["job"])?,
        owner: bytes(&receipt["owner"])?,
        state: receipt["state"].as_str()?.to_owned(),
        closed_ms: receipt["closed_ms"].as_u64()?,
        dataset: bytes(&receipt["dataset"])?,
        model: bytes(&receipt["model"])?,
        proof_root: bytes(&receipt["proof"]["root"])?,
        escrow: [
            money(&escrow["held"])?,
            money(&escrow["paid"])?,
            money(&escrow["fees"])?,
            money(&escrow["refunded"])?,
        ],
        accuracy: [
            count(&accuracy["first_correct"])?,
            count(&accuracy["last_correct"])?,
            count(&accuracy["total"])?,
        ],
        shares: receipt["shares"].as_array()?.iter().map(share).collect::<Option<_>>()?,
    })
}

/// Verifies a receipt's block proof. Returns the id of the cluster that it is proven for, and the
/// report as JSON and as text.
pub(crate) fn verify(receipt: &Value) -> Result<([u8; 32], Value, String)> {
    let text = receipt["block"]["proof"].as_str().ok_or_else(|| {
        unproven("it names no block; `matrixai block receipt JOB` writes one that does")
    })?;
    let proof = STANDARD
        .decode(text)
        .ok()
        .and_then(|bytes| matrixai_proto::bounded::decode::<v1::ReceiptProof>(&bytes).ok());
    let proof = proof.ok_or_else(|| unproven("`block.proof` is malformed"))?;
    let proven = proven(&proof, receipt)?;
    if receipt["block"] != block(&proof, &proven) {
        return Err(unproven("`block` does not match its proof"));
    }
    let ((signed, all), number, writer) = (proven.signers, proven.header.number, proven.writer);
    let value = json!({
        "job": receipt["job"], "block": number, "machine": writer.to_string(),
        "signed_by": signed, "coordinators": all, "handovers": proven.handovers,
    });
    let text = format!(
        "Signed    by {signed} of its {all} coordinators, {} after the genesis\nCovers    \
         {COVERED}\nThe receipt is in block {number}, which machine {writer} wrote.",
        count(proven.handovers as u64, "handover")
    );
    Ok((proven.cluster_id, value, text))
}
