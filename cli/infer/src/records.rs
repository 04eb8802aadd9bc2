//! Checks machines' receipts against the records of their jobs, which the coordinators have signed.
//! The proofs of batches and of trainings in stages both keep these records in `proof/jobs`.

use crate::market::PinnedBundle;
use matrixai_answers::hashes::{committed_tree, sealed_leaf};
use matrixai_client::encryption::HashMask;
use matrixai_client::{
    Result,
    format::{count, short_id},
    proof::{CheckFinding, RecordKind, SignedRecord, TrustAnchor, Verification, unproven},
    text,
};
use matrixai_proto::{bounded, v1};
use matrixai_protocol::{
    Hash, array::BUNDLE_BYTES_MAX, blocks::is_signed, sha256, verification::AnswerCommitment,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

const JOBS: &str = "proof/jobs";
/// The name of a job's bundle in its directory.
pub(crate) const BUNDLE: &str = "bundle.pb";

/// Each job's record, the id of the cluster whose coordinators have signed it, and the mask on its hashes.
pub(crate) type Records = BTreeMap<Vec<u8>, (v1::InferenceRecord, Hash, HashMask)>;

/// Returns the directory of a job's bundle and signed record.
pub(crate) fn job_directory(directory: &Path, job: &[u8]) -> PathBuf {
    directory.join(JOBS).join(hex::encode(job))
}

pub(crate) fn finding(check: &'static str, text: impl Into<String>) -> CheckFinding {
    CheckFinding { check, text: text.into() }
}

/// Reads the record of each job that the receipts name, and checks that it is signed and belongs to
/// the pinned bundle. `hint` tells the user how to obtain a missing record.
pub(crate) fn read(
    (directory, hint): (&Path, &str),
    pinned: &PinnedBundle,
    receipts: &[&v1::StageReceipt],
    anchor: &TrustAnchor,
    found: &mut Verification,
) -> Result<Records> {
    let jobs: BTreeSet<&Vec<u8>> =
        receipts.iter().map(|stage| &stage.job).filter(|job| !job.is_empty()).collect();
    let (mut records, mut signers) = (Records::new(), None);
    for job in jobs {
        let directory = job_directory(directory, job);
        if !directory.exists() {
            let text = format!("job {} has no signed record yet", short_id(job));
            return Err(unproven(text).with_hint(hint));
        }
        let signed = SignedRecord::read(&directory, RecordKind::Inference)?;
        signers = Some(signed.check(anchor)?);
        let cluster = hex::encode(signed.cluster_id());
        let record: v1::InferenceRecord = signed.job()?;
        let bytes = text::bytes_of(&directory.join(BUNDLE), BUNDLE_BYTES_MAX)
            .map_err(|error| unproven(error.message()))?;
        let bundle = bounded::decode::<v1::InferenceBundle>(&bytes)
            .ok()
            .filter(|_| record.bundle == signed.mask.apply(sha256(&[&bytes])));
        let is_own = bundle
            .is_some_and(|of| v1::InferenceBundle { parts: Vec::new(), ..of } == pinned.bundle);
        if !is_own
            || record.job != *job
            || *found.cluster_id.get_or_insert(cluster.clone()) != cluster
        {
            return Err(unproven(format!(
                "the record of job {} belongs to other work",
                short_id(job)
            )));
        }
        records.insert(job.clone(), (record, signed.cluster_id(), signed.mask));
    }
    found.job = records.keys().next().filter(|_| records.len() == 1).map(hex::encode);
    found.confirmed.extend(signers.map(|signers| finding("signatures", signers)));
    Ok(records)
}

/// Checks that the machines have committed to the receipts, and that no check has contradicted
/// them. `key` is the model's key, and `noun` names the contents of a receipt in the findings.
pub(crate) fn check_commitments(
    key: &Hash,
    receipts: &[&v1::StageReceipt],
    records: &Records,
    noun: &str,
    found: &mut Verification,
) -> Result<()> {
    let (mut reported, mut in_house) = (BTreeMap::new(), 0);
    let summaries = || records.values().flat_map(|(record, ..)| &record.summary);
    for stage in receipts.iter().copied() {
        let Some((record, cluster, _)) = records.get(&stage.job) else { continue };
        let machine = short_id(&stage.machine);
        if summaries()
            .any(|of| of.rejected.contains(&stage.machine) || of.disputed.contains(&stage.machine))
        {
            return Err(unproven(format!("a check has contradicted machine {machine}")));
        }
        if stage.signature.is_empty() {
            reported.insert((&stage.job, stage.task), stage);
        } else if is_signed_receipt(key, (record, cluster), stage) != Some(true) {
            return Err(unproven(format!("machine {machine} has not signed one of its {noun}s")));
        }
    }
    for (job, (record, ..)) in records {
        for report in &record.reports {
            let commitment = AnswerCommitment::try_from(report).map_err(unproven)?;
            let tasks = commitment.first..commitment.first.saturating_add(commitment.count);
            let stages: Vec<_> = tasks.filter_map(|task| reported.remove(&(job, task))).collect();
            let own = stages.iter().filter(|stage| stage.machine == commitment.prover);
            let answers: Vec<_> = own.filter_map(|stage| stage.sealed.clone()).collect();
            if !stages.is_empty() && committed_tree(key, &commitment, &answers).is_none() {
                return Err(unproven(format!(
                    "answers differ from the commitment of machine {}",
                    short_id(&commitment.prover)
                )));
            }
        }
        let owner = |id: &[u8]| {
            record.machines.iter().find(|machine| machine.id == id).map(|machine| &machine.owner)
        };
        for check in record.checks.iter().filter(|check| check.verdict == "equal") {
            let prover = check.commitment.as_ref().map_or(&[][..], |of| &of.prover);
            let terms = record.summary.as_ref().and_then(|summary| summary.terms);
            let may_be_in_house =
                terms.is_some_and(|of| of.verifier_wait_s == 0) && prover != check.verifier;
            match owner(prover).zip(owner(&check.verifier)) {
                Some((prover, verifier)) if prover != verifier => {}
                Some(_) if may_be_in_house => in_house += 1,
                _ => return Err(unproven("a check was not made by a machine of another owner")),
            }
        }
    }
    if !reported.is_empty() {
        return Err(unproven("an answer is in no report of its job"));
    }
    if !records.is_empty() {
        let sampled = format!("sampled {noun}");
        found.confirmed.push(finding(
            "commitments",
            format!("the machines have committed to exactly these {noun}s"),
        ));
        let (equal, unchecked) = summaries().fold((0, 0), |(equal, unchecked), of| {
            (equal + u64::from(of.equal), unchecked + u64::from(of.unchecked))
        });
        let equal = equal.saturating_sub(in_house);
        let text = format!(
            "machines of the same owner, which are not independent, checked {}",
            count(in_house, &sampled)
        );
        found.unchecked.extend((in_house > 0).then(|| finding("in-house", text)));
        let text = format!("machines of other owners confirmed {}", count(equal, &sampled));
        if equal > 0 { &mut found.confirmed } else { &mut found.unchecked }
            .push(finding("checks", text));
        let text = format!("no machine could check {}", count(unchecked, &sampled));
        found.unchecked.extend((unchecked > 0).then(|| finding("sample", text)));
    }
    Ok(())
}

fn is_signed_receipt(
    key: &Hash,
    (record, cluster): (&v1::InferenceRecord, &Hash),
    stage: &v1::StageReceipt,
) -> Option<bool> {
    let machine = record.machines.iter().find(|machine| machine.id == stage.machine)?;
    let (prover, evidence) =
        (stage.machine[..].try_into().ok()?, stage.evidence[..].try_into().ok()?);
    let root = sealed_leaf(key, 0, stage.sealed.as_ref()?)?;
    let statement = AnswerCommitment { prover, first: 0, count: 1, root, evidence }
        .statement(cluster, stage.job[..].try_into().ok()?);
    Some(is_signed(machine.key[..].try_into().ok()?, &statement, &stage.signature))
}
