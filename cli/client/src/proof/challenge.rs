//! Finds the result of a training in rounds that its buyer can prove to be wrong.

use super::{
    attestation::{RecordKind, SignedRecord},
    directory::ModelDirectory,
    model::{HubAccess, ProvenModel, map_initial_weights},
    transcript,
    verify::ReplayDepth,
};
use crate::{Error, Notice, Observer, Result, disputes::Challenge};
use matrixai_model::WeightFile;
use matrixai_proof::{
    ConditionKind,
    audit::{self, ProofAuditor, ProofError, Transcript},
};
use matrixai_proto::v1::open_dispute::Claim;
use std::{collections::BTreeMap, path::Path};

/// Recomputes a training as `proof verify` does, and returns the first result that differs. The call
/// blocks.
///
/// # Errors
/// Fails if the directory is damaged, or its job cannot be challenged.
pub fn find_difference(
    directory: &Path,
    depth: ReplayDepth,
    observer: &dyn Observer,
) -> Result<Option<Challenge>> {
    let directory = ModelDirectory(directory.to_owned());
    let signed = SignedRecord::read(&directory.0, RecordKind::Training)?;
    let transcript = transcript::of(&signed)?;
    let (spec, evidence) = (&transcript.context.spec, directory.evidence());
    if spec.sync.is_step() {
        let text = "the gradients of a step-synchronous job can be disputed only while it runs";
        return Err(Error::refused(text).named("cannot_dispute"));
    }
    transcript::check_chain(&signed)?;
    let mut model = ProvenModel::open(&directory, &transcript, &evidence, HubAccess::Online)?;
    let mut recomputed = Vec::new();
    let result = match first_flaw(&transcript, model.auditor(), depth, observer, &mut recomputed) {
        Ok(()) => return Ok(None),
        Err(ProofError::Delta(segment) | ProofError::Trace(segment)) => {
            recomputed.truncate(1);
            Claim::Segment(segment)
        }
        Err(ProofError::Start) => Claim::Checkpoint(0),
        Err(ProofError::Checkpoint(round) | ProofError::Excerpt(round)) => Claim::Checkpoint(round),
        Err(ProofError::Metrics(round)) if spec.language().is_some() => Claim::Checkpoint(round),
        Err(flaw) => return Err(flaw.into()),
    };
    let uploads: Vec<WeightFile> = recomputed.into_iter().map(Into::into).collect();
    let mut inputs = BTreeMap::new();
    for file in
        audit::evidence_files(&transcript, &evidence)?.into_iter().chain([transcript.data()])
    {
        inputs.insert(file.sha256, file.read(&evidence)?.into());
    }
    if let Some(language) = spec.language() {
        let base = language
            .base
            .iter()
            .flat_map(|base| base.files.iter().map(|file| (base.hub.as_ref(), file)));
        for (hub, file) in base.chain(language.adapter().map(|file| (None, file))) {
            inputs.insert(
                file.sha256,
                map_initial_weights(&directory, hub, file, HubAccess::Online)?,
            );
        }
    }
    Ok(Some(Challenge { job: transcript.context.job, result, inputs, uploads }))
}

/// Returns the first flaw as an error. `recomputed` receives the inputs of the flawed result if no
/// coordinator needs to have them.
fn first_flaw(
    transcript: &Transcript,
    auditor: &mut dyn ProofAuditor,
    depth: ReplayDepth,
    observer: &dyn Observer,
    recomputed: &mut Vec<Vec<u8>>,
) -> std::result::Result<(), ProofError> {
    let (spec, (conditions, _)) = (&transcript.context.spec, auditor.conditions()?);
    if conditions
        .iter()
        .any(|condition| condition.kind == ConditionKind::Start && condition.failed())
    {
        return Err(ProofError::Start);
    }
    observer.notice(Notice::Replaying { segments: transcript.replayed_segments().len() as u64 });
    audit::replay(transcript, auditor)?;
    // A false checkpoint can be disputed only with the checkpoint and the deltas before it.
    let metrics = auditor.check_metrics();
    if depth == ReplayDepth::Everything || metrics.is_err() {
        observer.notice(Notice::Recomputing { segments: spec.segments() });
        auditor.recompute_keeping(recomputed)?;
    }
    metrics
}
