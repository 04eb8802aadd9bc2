//! `verify`: a receipt, or an auditor's proof, checked with nothing but the file.

use super::{Desk, block::receipt};
use crate::{
    args::VerifyArgs,
    error::{CliError, Result},
    output, proof,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_coordinator::witness::{self, ProvenLie};
use matrixai_proto::v1;
use serde_json::{Value, json};

pub(crate) fn run(desk: &Desk, args: &VerifyArgs) -> Result<()> {
    let file = proof::read_receipt_file(&args.file)?;
    let (cluster_id, mut value, text) = match file["contradiction"].as_str() {
        Some(proof) => {
            lie(proof).map_err(|why| CliError::refused(format!("no lie is proven: {why}")).named("unproven"))?
        }
        None => receipt::verify(&file)?,
    };
    let cluster = hex::encode(cluster_id);
    if let Some(wanted) = args.cluster_id.filter(|wanted| *wanted != cluster_id) {
        return Err(
            CliError::refused(format!("it is of cluster {cluster}, not of {}", hex::encode(wanted))).named("unproven")
        );
    }
    (value["verified"], value["cluster_id"]) = (json!(true), json!(cluster));
    let known = if args.cluster_id.is_some() { "" } else { " (compare it, or name it with --cluster-id)" };
    output::show(desk.format, &value, || format!("Cluster   {cluster}{known}\n{text}"));
    Ok(())
}

fn lie(proof: &str) -> std::result::Result<([u8; 32], Value, String), String> {
    let proof =
        STANDARD.decode(proof).ok().and_then(|bytes| matrixai_proto::bounded::decode::<v1::Contradiction>(&bytes).ok());
    let ProvenLie { cluster_id, lie } = witness::verify(&proof.ok_or("`contradiction` is malformed")?)?;
    let [first, second] = lie.signers.map(hex::encode);
    let text = format!(
        "First     signed by the coordinator of key {first}\nSecond    signed by the coordinator of key {second}\n\
         A lie is proven ({}). {}",
        lie.kind, lie.sentence
    );
    Ok((cluster_id, json!({ "lie": lie.kind, "index": lie.index, "signers": [first, second] }), text))
}
