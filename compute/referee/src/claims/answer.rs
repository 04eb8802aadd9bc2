//! The claim that a commitment contains the correct answer, or the correct part of a stage. This
//! module finds the inputs and compares the result, as `matrixai_answers::Processor` frames it.

use super::{encoder, generation, pass, question::Question};
use crate::{
    host::RefereeLimits,
    trace::{Computed, OrFailed as _, Tracer, exactly, require},
    value::{Value, encoded, numbers},
};
use matrixai_answers::{
    ModelShape, PinnedModel,
    convert::token_ids,
    hashes::{reported_answers, request_hash, result_hash, sealed_leaf, witness_hash},
};
use matrixai_proto::{bounded, v1};
use matrixai_protocol::{
    Hash,
    verification::{AnswerCommitment, AnswerOpening},
};
use prost::Message as _;
use std::ops::Range;

pub(super) fn holds(
    t: &mut Tracer<'_>,
    job: &[u8],
    claim: &v1::AnswerClaim,
    limits: RefereeLimits,
) -> Computed<bool> {
    let bundle = t.open(&claim.bundle)?;
    let bundle: v1::InferenceBundle = bounded::decode(t.read(&bundle)?.bytes()).or_failed()?;
    let model = &PinnedModel::of(&bundle).or_failed()?;
    let commitment =
        AnswerCommitment::try_from(claim.commitment.as_ref().or_failed()?).or_failed()?;
    let evidence = t.open(&commitment.evidence)?;
    let (question, leaf) = if claim.streamed {
        (streamed(t, model, &evidence, limits)?, commitment.root)
    } else {
        reported(t, (job, claim, &commitment), (&bundle, model), &evidence, limits)?
    };
    let (mut answer, inner) = match (&model.shape, &model.training) {
        (_, Some(spec)) => pass::compute(t, &question, spec)?,
        (ModelShape::Encoder(config), None) => encoder::compute(t, &question, config)?,
        (ModelShape::Decoder(decoder), None) => generation::compute(t, &question, decoder)?,
    };
    let Range { start, end } = question.layers;
    answer.layers = Some(v1::LayerRange { first: start as u32, end: end as u32 });
    (answer.request_sha256, answer.input_sha256) =
        (request_hash(&question.request).into(), question.received.hash().into());
    let result = result_hash(&model.key, &answer);
    let opening = AnswerOpening { result, witness: witness_hash(&model.key, &result, &inner) };
    Ok(opening.leaf(&commitment.prover, claim.task) == leaf)
}

/// Reads the evidence of an answer that was sent over a stream (`matrixai_answers::evidence`).
fn streamed<'a>(
    t: &mut Tracer<'_>,
    model: &'a PinnedModel,
    evidence: &Value,
    limits: RefereeLimits,
) -> Computed<Question<'a>> {
    let end = evidence.len().checked_sub(4).or_failed()?;
    let length = t.cut("the evidence", evidence, std::slice::from_ref(&(end..end + 4)))?;
    let length = numbers(t.read(&length[0])?, u32::from_le_bytes).pop().or_failed()?;
    let start = end.checked_sub(length as usize).or_failed()?;
    let [received, message] = exactly(t.cut("the evidence", evidence, &[0..start, start..end])?)?;
    let v1::Evidence { layers, request, tokens: draft } =
        bounded::decode(t.read(&message)?.bytes()).or_failed()?;
    let (layers, request) = layers.map(|of| of.first..of.end).zip(request).or_failed()?;
    require(!layers.is_empty() && layers.end <= model.all_layers().end)?;
    let is_stage = layers != model.all_layers() || model.training.is_some();
    let (layers, received) = (
        layers.start as usize..layers.end as usize,
        if is_stage { received } else { Value::zeros(0) },
    );
    Ok(Question { model, layers, request, draft, received, limits })
}

/// Reads a task of a batch, and the leaf of its answer. The step fails if the stored records are not
/// those of the commitment, and so does this function if the report bills more tokens than theirs.
fn reported<'a>(
    t: &mut Tracer<'_>,
    (job, claim, commitment): (&[u8], &v1::AnswerClaim, &AnswerCommitment),
    (bundle, model): (&v1::InferenceBundle, &'a PinnedModel),
    records: &Value,
    limits: RefereeLimits,
) -> Computed<(Question<'a>, Hash)> {
    let (task, first) = (claim.task as usize, commitment.first as usize);
    let outputs = t.unit(
        format_args!("the stored answers"),
        (std::slice::from_ref(records), 0),
        &|_, bytes| {
            let (answers, _) =
                reported_answers(&model.key, job, commitment, bytes[0].bytes()).or_failed()?;
            let sealed =
                task.checked_sub(first).and_then(|position| answers.get(position)).or_failed()?;
            let generated: usize =
                answers.iter().flat_map(|of| &of.answer).map(|of| of.tokens.len()).sum();
            let (leaf, draft) = (
                sealed_leaf(&model.key, claim.task, sealed),
                sealed.answer.as_ref().map(token_ids),
            );
            Ok(vec![
                leaf.or_failed()?.into(),
                encoded(&draft.or_failed()?, u32::to_le_bytes),
                (generated as u64).to_le_bytes().into(),
            ])
        },
    )?;
    let [leaf, draft, generated] = exactly(outputs)?;
    let needed = if claim.tokens.is_some() {
        first..first + commitment.count as usize
    } else {
        task..task + 1
    };
    let (mut counts, mut request, mut end) = (vec![generated], None, 0);
    for part in &bundle.parts {
        let tasks = end..end + part.positions.len();
        end = tasks.end;
        if tasks.start < needed.end && needed.start < tasks.end {
            let (name, part) =
                (format_args!("the requests from task {}", tasks.start), [t.open(&part.sha256)?]);
            let [own, prompts] = exactly(t.unit(name, (&part, 0), &|_, bytes| {
                let all = bounded::decode::<v1::InferenceRequests>(bytes[0].bytes())
                    .or_failed()?
                    .requests;
                let numbered = || tasks.clone().zip(&all);
                let own = numbered()
                    .find(|(number, _)| *number == task)
                    .map(|(_, of)| of.encode_to_vec());
                let prompts = numbered()
                    .filter(|(number, _)| needed.contains(number))
                    .map(|(_, of)| of.prompt.len() as u64);
                Ok(vec![own.unwrap_or_default(), prompts.sum::<u64>().to_le_bytes().into()])
            })?)?;
            counts.push(prompts);
            request = request.or(tasks.contains(&task).then_some(own));
        }
    }
    let mut tokens = 0u64;
    for count in &counts {
        tokens =
            tokens.saturating_add(numbers(t.read(count)?, u64::from_le_bytes).pop().or_failed()?);
    }
    require(claim.tokens.is_none_or(|billed| billed <= tokens))?;
    let request =
        v1::InferenceRequest::decode(t.read(&request.or_failed()?)?.bytes()).or_failed()?;
    let (layers, draft) =
        (0..model.all_layers().end as usize, numbers(t.read(&draft)?, u32::from_le_bytes));
    let question = Question { model, layers, request, draft, received: Value::zeros(0), limits };
    Ok((question, t.read(&leaf)?.bytes().try_into().or_failed()?))
}
