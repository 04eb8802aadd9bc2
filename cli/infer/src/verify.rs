//! Verifies a batch's directory without a cluster.
//!
//! The requests and the output files are derived again from the input, the tokenizer and the
//! answers. Each answer is traced to a commitment in a record that the coordinators signed, or to a
//! signature of a machine in such a record. Chosen answers are then recomputed.

use crate::{
    batch::{ANSWERS_BYTES_MAX, Batch, BatchSettings, ERRORS, OUTPUT},
    local,
    records::{self, Records, finding},
};
use matrixai_answers::{convert::token_ids, hashes::request_hash};
use matrixai_client::{
    Error, Result,
    format::count,
    inference::InferenceSource,
    proof::{TrustAnchor, Verification, disputable, unproven},
    text,
    training::{InputReader, language::Pretrained},
};
use matrixai_kernels::{exact::ThreadPool, gpu::exact::ComputeDevice};
use matrixai_proto::v1;
use matrixai_protocol::{Hash, sha256};
use std::{collections::BTreeSet, path::Path};

/// The number of answers that are recomputed by default.
const SAMPLE_SIZE: usize = 16;

/// The answers that a verification recomputes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recomputation {
    Nothing,
    /// A few answers, drawn anew each time.
    Sample,
    /// The answers to the requests with these `custom_id`s.
    Requests(Vec<String>),
    Everything,
}

/// Verifies a batch. `open` finds the model, and is called only if answers are recomputed. The call
/// blocks.
///
/// # Errors
/// The findings are returned in any case. The second value is an error named `unproven` if the
/// proof is invalid.
pub fn verify(
    directory: &Path,
    anchor: &TrustAnchor,
    (recomputation, thread_pool): (&Recomputation, ThreadPool),
    open: impl FnOnce(&BatchSettings) -> Result<InferenceSource>,
) -> (Verification, Result<()>) {
    let mut found = Verification::default();
    let verdict = (|| {
        let batch = Batch::read(directory).map_err(|error| unproven(error.message()))?;
        check_files(&batch, &mut found)?;
        let records = check_records(&batch, anchor, &mut found)?;
        let mut receipts = batch.journal.answers.values().flat_map(|proven| &proven.stages);
        if *recomputation == Recomputation::Sample
            && Pretrained::base_listing(Some(&batch.settings().source), None, &InputReader::new(""))
                .is_some()
            && receipts.all(|stage| records.contains_key(&stage.job))
        {
            let text = "no answer was recomputed here, because the model is sold by use";
            found.unchecked.push(finding("answers", text));
            return Ok(());
        }
        let positions = choose(&batch, recomputation)?;
        if positions.is_empty() {
            found.unchecked.push(finding("answers", "no answer was recomputed on this computer"));
            return Ok(());
        }
        recompute((&batch, directory), &open(batch.settings())?, &positions, thread_pool)?;
        let text = format!(
            "{} recomputed here, with the same tokens and scores",
            count(positions.len() as u64, "answer")
        );
        found.confirmed.push(finding("answers", text));
        Ok(())
    })();
    (Verification { holds: verdict.is_ok(), ..found }, verdict)
}

fn answer_of(stage: &v1::StageReceipt) -> Result<&v1::Answer> {
    stage
        .sealed
        .as_ref()
        .and_then(|of| of.answer.as_ref())
        .ok_or_else(|| unproven("a receipt has no answer"))
}

fn check_files(batch: &Batch, found: &mut Verification) -> Result<()> {
    let hashes: Vec<Hash> = batch.sequences().map(request_hash).collect();
    for (position, proven) in &batch.journal.answers {
        let (mut next_layer, mut input) = (0, sha256(&[]).to_vec());
        for stage in &proven.stages {
            let (answer, request) = (answer_of(stage)?, hashes.get(*position as usize));
            let layers = answer
                .layers
                .filter(|layers| layers.first == next_layer && answer.input_sha256 == input);
            let layers =
                layers.filter(|_| request.is_some_and(|hash| hash[..] == answer.request_sha256));
            next_layer = layers
                .ok_or_else(|| {
                    unproven(format!("answer {position} belongs to another request or input"))
                })?
                .end;
            input.clone_from(&answer.output_sha256);
        }
        if next_layer != batch.pinned.model.all_layers().end {
            return Err(unproven(format!("answer {position} has not passed through all layers")));
        }
    }
    let (output, errors, totals) = batch.render();
    for (name, expected) in [(OUTPUT, output), (ERRORS, errors)] {
        let stored = text::bytes_of(&batch.path(name), ANSWERS_BYTES_MAX)
            .map_err(|error| unproven(error.message()))?;
        if stored != expected.as_bytes() {
            return Err(unproven(format!("`{name}` differs from what the answers give")));
        }
    }
    found.confirmed.push(finding(
        "requests",
        "each answer names the tokens, settings and grammar that its line of the input gives",
    ));
    let text = format!(
        "`{OUTPUT}` and `{ERRORS}` follow from the answers: {} of {} requests are answered",
        totals.answered, totals.requests
    );
    found.confirmed.push(finding("output", text));
    Ok(())
}

/// Checks the records of the batch's jobs, and that the machines have committed to its answers.
fn check_records(batch: &Batch, anchor: &TrustAnchor, found: &mut Verification) -> Result<Records> {
    let receipts: Vec<_> =
        batch.journal.answers.values().flat_map(|proven| &proven.stages).collect();
    let hint = "; `matrixai infer --out DIRECTORY` completes the batch";
    let records = records::read((&batch.path(""), hint), &batch.pinned, &receipts, anchor, found)?;
    let text = "the jobs name these weights, this tokenizer and this chat template";
    found.confirmed.extend((!records.is_empty()).then(|| finding("model", text)));
    let local = receipts.iter().filter(|stage| stage.job.is_empty()).count() as u64;
    if local > 0 && (anchor.cluster_id.is_some() || !anchor.coordinators.is_empty()) {
        return Err(unproven(format!("no cluster vouches for {}", count(local, "answer"))));
    }
    let text =
        format!("no cluster vouches for {} from the buyer's own computer", count(local, "answer"));
    found.unchecked.extend((local > 0).then(|| finding("origin", text)));
    records::check_commitments(&batch.pinned.model.key, &receipts, &records, "answer", found)?;
    Ok(records)
}

/// Returns the positions of the answers to recompute.
pub(crate) fn choose(batch: &Batch, recomputation: &Recomputation) -> Result<BTreeSet<u32>> {
    let mut answered: Vec<u32> = batch.journal.answers.keys().copied().collect();
    match recomputation {
        Recomputation::Nothing => answered.clear(),
        Recomputation::Everything => {}
        Recomputation::Sample => {
            // Whoever made the directory must not be able to foresee the sample.
            let seed = matrixai_client::transfer::random()?;
            answered.sort_by_cached_key(|position| sha256(&[&seed, &position.to_le_bytes()]));
            answered.truncate(SAMPLE_SIZE);
        }
        Recomputation::Requests(ids) => {
            answered.clear();
            for id in ids {
                let entry =
                    batch.entries.iter().find(|entry| entry.line.custom_id.as_ref() == Some(id));
                let positions = entry
                    .into_iter()
                    .flat_map(|of| &of.prepared)
                    .flat_map(|of| &of.sequences)
                    .map(|of| of.position);
                let before = answered.len();
                answered.extend(
                    positions.filter(|position| batch.journal.answers.contains_key(position)),
                );
                if answered.len() == before {
                    return Err(Error::usage(format!(
                        "the batch has no answer with the custom_id {id:?}"
                    )));
                }
            }
        }
    }
    Ok(answered.into_iter().collect())
}

/// Recomputes the answers at these positions, and returns the position of one that differs.
pub(crate) fn first_wrong(
    batch: &Batch,
    source: &InferenceSource,
    positions: &BTreeSet<u32>,
    thread_pool: ThreadPool,
) -> Result<Option<u32>> {
    if !source.is(&batch.pinned.model) {
        let error = Error::usage("the model's files are not those that answered the batch")
            .named("no_base_model");
        return Err(
            error.with_hint(": name them with --model, or skip the recomputation with --quick")
        );
    }
    let processor = local::load(
        &batch.pinned.model,
        (source, &batch.texts),
        (&ComputeDevice::Cpu, thread_pool, u64::MAX),
    )?;
    let inputs = batch.sequences().filter(|of| positions.contains(&of.position)).map(|request| {
        let tokens = batch.journal.answer(request.position).map(token_ids).unwrap_or_default();
        v1::SequenceInput {
            id: request.position.into(),
            start: Some(request.clone()),
            tokens,
            ..Default::default()
        }
    });
    let mut wrong = None;
    local::compute(processor, inputs.collect(), |ends| {
        let differs =
            |(id, end): &(u64, std::result::Result<matrixai_answers::Completed, String>)| {
                let claimed = batch.journal.answers.get(&(*id as u32));
                !claimed
                    .zip(end.as_ref().ok())
                    .is_some_and(|(claimed, computed)| agrees(claimed, computed))
            };
        wrong = ends.into_iter().find(differs).map(|(id, _)| id as u32);
        wrong.is_none()
    })
    .map_err(|error| Error::local("recompute", error))?;
    Ok(wrong)
}

fn recompute(
    (batch, directory): (&Batch, &Path),
    source: &InferenceSource,
    positions: &BTreeSet<u32>,
    thread_pool: ThreadPool,
) -> Result<()> {
    let wrong = first_wrong(batch, source, positions, thread_pool)?;
    let has_position = |of: &v1::InferenceRequest| Some(of.position) == wrong;
    match batch
        .entries
        .iter()
        .find(|entry| entry.prepared.iter().flat_map(|of| &of.sequences).any(has_position))
    {
        Some(entry) => {
            let error =
                unproven(format!("the model gives another answer to line {}", entry.line.number));
            let claimed = wrong.and_then(|position| batch.journal.answers.get(&position));
            let is_from_cluster =
                claimed.iter().flat_map(|of| &of.stages).any(|stage| !stage.job.is_empty());
            let option = entry
                .line
                .custom_id
                .as_ref()
                .map_or("--all".to_owned(), |id| format!("--answer={id}"));
            Err(if is_from_cluster { disputable(error, directory, &[&option]) } else { error })
        }
        None => Ok(()),
    }
}

/// Returns whether a claimed answer is the computed one. The seal of a whole model also covers the
/// logits, whereas that of a stage depends on how the model was split.
fn agrees(claimed: &v1::ProvenAnswer, computed: &matrixai_answers::Completed) -> bool {
    let Some((stage, sealed)) =
        claimed.stages.last().and_then(|stage| Some((stage, stage.sealed.as_ref()?)))
    else {
        return false;
    };
    let content = |of: &v1::Answer| v1::Answer {
        layers: None,
        input_sha256: Vec::new(),
        error: String::new(),
        ..of.clone()
    };
    let machine = stage.machine[..].try_into().unwrap_or([0; 20]);
    sealed.answer.as_ref().map(content) == Some(content(&computed.answer))
        && (claimed.stages.len() > 1 || sealed.seal == computed.opening.seal(&machine))
}
