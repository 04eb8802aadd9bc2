//! `cluster evidence` and `cluster recover`, with which operators continue without a coordinator that has lied.

use super::{CliContext, artifact, verify::EVIDENCE_FIELD};
use crate::{args::RecoverArgs, output};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_client::{Error, Result, proof};
use matrixai_coordinator::{
    certification::verify_equivocation,
    recovery::{self, Evidence, Recovered, Report, Reported},
};
use matrixai_proto::v1::{self, cluster_client::ClusterClient};
use matrixai_protocol::Hash;
use prost::Message as _;
use serde_json::{Value, json};
use std::{collections::BTreeSet, fs::File, io::Read as _, path::Path, time::Duration};

/// The maximum size of a report in bytes. It holds 32 MiB of certified entries, and the uncertified ones.
const REPORT_BYTES_MAX: u64 = 512 << 20;
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks every coordinator for a proof of equivocation, and saves the first valid one.
pub(super) async fn save_evidence(context: &CliContext, out: &Path) -> Result<()> {
    let client = context.client().await?;
    let members = client.status().await?.nodes.into_iter().map(|node| node.grpc);
    let addresses: BTreeSet<String> = members.chain(client.addresses().iter().cloned()).collect();
    let ask = async |address: &String| {
        let mut cluster = ClusterClient::new(client.channel(address).ok()?);
        let status =
            tokio::time::timeout(STATUS_TIMEOUT, cluster.get_status(v1::GetStatusRequest {})).await;
        Some(status.ok()?.ok()?.into_inner().equivocations)
    };
    let proofs =
        futures::future::join_all(addresses.iter().map(ask)).await.into_iter().flatten().flatten();
    let mut files =
        proofs.map(|proof| json!({ EVIDENCE_FIELD: STANDARD.encode(proof.encode_to_vec()) }));
    let found = files.find_map(|file| {
        Some((verify(&file).ok().filter(|(id, ..)| *id == client.cluster_id())?, file))
    });
    let ((_, mut value, text), file) = found.ok_or_else(|| {
        Error::refused("no coordinator has evidence that another one has lied").named("no_evidence")
    })?;
    artifact::write(out, format!("{file}\n").as_bytes())?;
    value["file"] = json!(out);
    output::show(context.format, &value, || {
        format!("{text}\nThe evidence is in {}.", out.display())
    });
    Ok(())
}

/// Verifies an evidence file. Returns its cluster's id, and the report as JSON and as text.
pub(super) fn verify(file: &Value) -> Result<(Hash, Value, String)> {
    let (key, (cluster_id, evidence)) = decode(file)?;
    let (term, index) = evidence.place();
    let value = json!({ "lie": "equivocation", "term": term, "index": index, "signers": [key] });
    let text = format!(
        "Misbehaviour is proven. The coordinator of key {key} has signed two different entries for index {index} of term {term}."
    );
    Ok((cluster_id, value, text))
}

/// Returns the accused key in hex, the cluster's id and the verified evidence.
fn decode(file: &Value) -> Result<(String, (Hash, Evidence))> {
    let unproven = |reason: &str| {
        Error::refused(format!("no misbehaviour is proven: {reason}")).named("unproven")
    };
    let bytes = file[EVIDENCE_FIELD].as_str().and_then(|text| STANDARD.decode(text).ok());
    let proof: Option<v1::Equivocation> =
        bytes.and_then(|bytes| matrixai_proto::bounded::decode(&bytes).ok());
    let proof =
        proof.ok_or_else(|| unproven("the file is not one that `cluster evidence` has written"))?;
    Ok((hex::encode(&proof.key), verify_equivocation(&proof).map_err(|reason| unproven(&reason))?))
}

/// Writes this coordinator's report or, given all reports, starts the new era.
pub(super) fn recover(context: &CliContext, args: &RecoverArgs) -> Result<()> {
    let read = |file: &Path| Ok::<_, Error>(decode(&proof::read_receipt_file(file)?)?.1.1);
    let evidence = args.evidence.as_deref().map(read).transpose()?;
    let refusal = |reason: String| Error::refused(reason).named("cannot_recover");
    if args.reports.is_empty() {
        let Reported { report, accused, remaining } =
            recovery::report(&args.data, evidence.as_ref()).map_err(refusal)?;
        let file =
            args.out.clone().unwrap_or_else(|| format!("node-{}.report", report.voter()).into());
        artifact::write(&file, &report.to_bytes())?;
        let value = json!({ "report": file, "node": report.voter(), "index": report.index(), "accused": accused, "remaining": remaining });
        let remaining: Vec<String> = remaining.iter().map(u64::to_string).collect();
        output::show(context.format, &value, || {
            format!(
                "Node {accused} is convicted. This coordinator has stopped at entry {}, and its report is in {}.\nSend that file to the other operators. Then repeat this command with one --report for each of the nodes {}.",
                report.index(),
                file.display(),
                remaining.join(", ")
            )
        });
        return Ok(());
    }
    let reports = args.reports.iter().map(|file| read_report(file)).collect::<Result<Vec<_>>>()?;
    let Recovered { era, index, tolerates, snapshot, old_files } =
        recovery::recover(&args.data, evidence.as_ref(), &reports).map_err(refusal)?;
    let era = hex::encode(era);
    let value = json!({ "era": era, "index": index, "tolerates": tolerates, "snapshot": snapshot, "old_files": old_files });
    output::show(context.format, &value, || {
        format!(
            "The cluster continues after entry {index} in era {era}, and now tolerates {tolerates} dishonest coordinators.\nCheck that the other operators have the same era, and start the coordinator. Its old log is in {}, and the first snapshot of the era is {}.",
            old_files.display(),
            snapshot.display()
        )
    });
    Ok(())
}

fn read_report(file: &Path) -> Result<Report> {
    let mut bytes = Vec::new();
    let read =
        File::open(file).and_then(|opened| opened.take(REPORT_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|error| Error::usage(format!("{} cannot be read: {error}", file.display())))?;
    let report = Report::from_bytes(&bytes).filter(|report| report.voter() != 0);
    report.ok_or_else(|| {
        Error::usage(format!(
            "{} is not a report that `cluster recover` has written",
            file.display()
        ))
    })
}
