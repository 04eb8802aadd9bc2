//! Fetches the inputs from which a disputed answer is computed again.

use super::{JobModel, PART_BYTES_MAX, files};
use crate::{
    agent::Dispute,
    run::{failure::Failure, job::Job},
};
use matrixai_answers::evidence;
use matrixai_model::WeightFile;
use matrixai_proto::v1;
use matrixai_protocol::{
    ARTIFACT_BYTES_MAX, Hash, array::BUNDLE_BYTES_MAX, verification::AnswerCommitment,
};
use std::collections::BTreeMap;

/// Returns the bundle, the evidence, the requests and the model's files, by their hashes.
pub(in crate::run) async fn inputs(
    job: &Job,
    task: &Dispute,
    claim: &v1::AnswerClaim,
) -> Result<BTreeMap<Hash, WeightFile>, Failure> {
    let hash = |bytes: &[u8]| Hash::try_from(bytes).map_err(Failure::bad_data);
    let commitment = AnswerCommitment::try_from(&claim.commitment.clone().unwrap_or_default())
        .map_err(Failure::bad_data)?;
    let bundle = hash(&claim.bundle)?;
    let fetched = JobModel::fetch(job, &bundle, task.listing, task.agreement).await?;
    let (model, mut needed) = (
        &fetched.model,
        vec![(bundle, BUNDLE_BYTES_MAX), (commitment.evidence, ARTIFACT_BYTES_MAX)],
    );
    let (first, mut end) = (commitment.first as usize, 0);
    for part in fetched.parts.iter().filter(|_| !claim.streamed) {
        let start = end;
        end += part.positions.len();
        if start < first + commitment.count as usize && first < end {
            needed.push((hash(&part.sha256)?, PART_BYTES_MAX));
        }
    }
    let mut inputs = BTreeMap::new();
    for (hash, bytes_max) in needed {
        inputs.insert(
            hash,
            job.artifacts.map(&hash, bytes_max).await.map_err(Failure::from_download)?,
        );
    }
    let stage =
        claim.streamed.then(|| evidence::read(inputs[&commitment.evidence].bytes())).flatten();
    let layers = stage.map_or(model.all_layers(), |(layers, _)| layers);
    let reader = fetched.listing.as_ref().map_or(job, |listing| &listing.reader);
    let adapter_reader = if fetched.extends_listing { job } else { reader };
    let files = files::fetch((reader, adapter_reader), model, &layers).await?;
    inputs.insert(model.texts.sha256, adapter_reader.fetch_mapped(&model.texts).await?);
    for (named, file) in
        [(&model.merged_adapter, files.merged_adapter), (&model.adapter, files.adapter)]
    {
        inputs.extend(named.as_ref().map(|(_, named)| named.sha256).zip(file));
    }
    for piece in model.pieces_of(&layers) {
        let range = piece.offset as usize..(piece.offset + piece.bytes) as usize;
        inputs.insert(hash(&piece.sha256)?, files.weights[piece.file as usize].slice(range));
    }
    if model.pieces.is_empty() {
        inputs.extend(model.weights.files.iter().map(|file| file.sha256).zip(files.weights));
    }
    Ok(inputs)
}
