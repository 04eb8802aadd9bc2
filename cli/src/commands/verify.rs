//! `verify`: checks a receipt or an auditor's proof using only the file itself.

use super::{CliContext, block::receipt};
use crate::{args::VerifyArgs, output};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_client::{Error, Result, money::parse_mai, proof};
#[cfg(coordinator)]
use matrixai_coordinator::witness::{self, ProvenEquivocation};
use matrixai_proto::v1;
use serde_json::{Value, json};

/// The field of an evidence file that holds the encoded proof.
pub(super) const EVIDENCE_FIELD: &str = "equivocation";

pub(crate) fn run(context: &CliContext, args: &VerifyArgs) -> Result<()> {
    let file = proof::read_receipt_file(&args.file)?;
    let (cluster_id, mut value, mut text) = match file["contradiction"].as_str() {
        Some(proof) => with_coordinator!(verify_contradiction(proof).map_err(|reason| {
            Error::refused(format!("no misbehaviour is proven: {reason}")).named("unproven")
        }))?,
        None if file.get(EVIDENCE_FIELD).is_some() => {
            with_coordinator!(super::recovery::verify(&file))?
        }
        None => receipt::verify(&file)?,
    };
    if value.get("job").is_some() && is_in_house(&file) {
        value["in_house"] = true.into();
        text.push_str("\nThe job ran in-house, so no independent machine has checked its work.");
    }
    let cluster = hex::encode(cluster_id);
    if let Some(wanted) = args.cluster_id.filter(|wanted| *wanted != cluster_id) {
        return Err(Error::refused(format!(
            "the file is from cluster {cluster}, not from {}",
            hex::encode(wanted)
        ))
        .named("unproven"));
    }
    (value["verified"], value["cluster_id"]) = (json!(true), json!(cluster));
    let known = if args.cluster_id.is_some() {
        ""
    } else {
        " (compare this id, or require one with --cluster-id)"
    };
    output::show(context.format, &value, || format!("Cluster   {cluster}{known}\n{text}"));
    Ok(())
}

/// Returns whether a receipt is that of an in-house training. A block does not cover the field `in_house`, but it covers
/// the escrow, and no other training settles without any money.
fn is_in_house(receipt: &Value) -> bool {
    let held = receipt["escrow"]["held"].as_str().and_then(|amount| parse_mai(amount).ok());
    receipt["in_house"] == true || receipt["state"] == "settled" && held == Some(0)
}

#[cfg(coordinator)]
fn verify_contradiction(proof: &str) -> std::result::Result<([u8; 32], Value, String), String> {
    let proof = STANDARD
        .decode(proof)
        .ok()
        .and_then(|bytes| matrixai_proto::bounded::decode::<v1::Contradiction>(&bytes).ok());
    let ProvenEquivocation { cluster_id, equivocation: misbehaviour } =
        witness::verify(&proof.ok_or("`contradiction` is malformed")?)?;
    let [first, second] = misbehaviour.signers.map(hex::encode);
    let text = format!(
        "First     signed by the coordinator of key {first}\nSecond    signed by the coordinator \
         of key {second}\nMisbehaviour is proven ({}). {}",
        misbehaviour.kind, misbehaviour.explanation
    );
    Ok((
        cluster_id,
        json!({ "lie": misbehaviour.kind, "index": misbehaviour.index, "signers": [first, second] }),
        text,
    ))
}
