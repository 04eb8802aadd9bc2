//! Adds the `block` inclusion proof to a training job's receipt, and verifies it offline.

use crate::{Client, Error, Result, ask, money::parse_mai};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_proto::v1;
use matrixai_protocol::blocks::TrainingReceipt;
use matrixai_state::blocks::light::{ProvenReceipt, verify as verify_receipt};
use matrixai_views::fraction;
use prost::Message as _;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The fields of a training job's receipt that its leaf in a block's Merkle tree commits to.
pub const COVERED_FIELDS: &str = "job, owner, state, closed_ms, dataset, model, proof.root, \
    escrow, \
                       accuracy, and machine, tasks and paid of shares";

/// Adds the proof of the containing block to a receipt, waiting up to `timeout` for the block to be
/// written.
///
/// # Errors
/// Fails if no block holds the receipt in time, or with the name `unproven` if the proof does not
/// match the receipt.
pub async fn add_block(
    client: &Client,
    job: &[u8],
    receipt: &mut Value,
    timeout: Duration,
) -> Result<ProvenReceipt> {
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
    Ok(proven)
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
    let claimed = claimed(receipt).ok_or_else(|| {
        unproven(format!("one of these is missing or malformed: {COVERED_FIELDS}"))
    })?;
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

pub(super) fn unproven(reason: impl std::fmt::Display) -> Error {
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

/// Verifies a receipt's block proof. The caller must check that the returned cluster id is one that
/// it trusts, because anybody can create a cluster.
///
/// # Errors
/// Fails with the name `unproven` if the receipt has no block proof or does not match it.
pub fn verify_block(receipt: &Value) -> Result<ProvenReceipt> {
    let text = receipt["block"]["proof"].as_str().ok_or_else(|| {
        unproven("it names no block")
            .with_hint("; `matrixai block receipt JOB` writes one that does")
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
    Ok(proven)
}
