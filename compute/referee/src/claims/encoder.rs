//! The embedding of a text by a BERT encoder, layer by layer.

use super::{
    question::{Computation, Question, engine_failure, refusal},
    tensors,
};
use crate::{
    trace::{Computed, Tracer, exactly, require},
    value::{Value, exact_bytes, floats},
};
use matrixai_answers::convert::fits;
use matrixai_inference::units::{encoder_part, pool};
use matrixai_kernels::exact::{InstructionSet, Matrix};
use matrixai_model::encoder::EncoderConfig;
use matrixai_proto::v1::{self, AnswerEnd};

pub(super) fn compute(
    t: &mut Tracer<'_>,
    question: &Question<'_>,
    config: &EncoderConfig,
) -> Computed<Computation> {
    require(question.is_first() && question.is_last())?;
    let text = &question.request.prompt;
    let is_known = (1..=config.sequence_max as usize).contains(&text.len())
        && text.iter().all(|id| *id < config.vocabulary);
    if !is_known || !fits(&question.request, &question.draft, question.model.context) {
        return Ok(refusal());
    }
    let files = question.files(t)?;
    let whole = |(file, format): (usize, matrixai_model::weights::StoredTensor)| {
        let tiles = Vec::from_iter(std::iter::once(0..format.range().len()));
        (file, format, tiles)
    };
    let listed = tensors::list(t, &files)?.into_iter().map(whole).collect();
    let (all, mut state) =
        (tensors::extract(t, &files, listed)?, [Value::zeros(0), Value::zeros(0)]);
    for part in 0..=config.layers {
        let (name, prefix) = match part.checked_sub(1) {
            None => ("the embeddings".to_owned(), "embeddings.".to_owned()),
            Some(layer) => (format!("layer {layer}"), format!("encoder.layer.{layer}.")),
        };
        let stem = |name: &'_ str| name.strip_prefix("bert.").unwrap_or(name).starts_with(&prefix);
        let used: Vec<_> = all.iter().filter(|tensor| stem(&tensor.format.name)).collect();
        let inputs: Vec<Value> =
            used.iter().flat_map(|tensor| &tensor.tiles).chain([&state[0]]).cloned().collect();
        state = exactly(t.unit(format_args!("{name}"), (&inputs, 0), &|host, bytes| {
            let stored = used
                .iter()
                .zip(bytes)
                .map(|(tensor, bytes)| tensor.format.with_bytes(bytes.clone()));
            let input = (&text[..], &floats(&bytes[used.len()])[..]);
            let outputs = encoder_part(&mut host.scope(), (config, stored.collect()), part, input);
            Ok(outputs.map_err(engine_failure)?.map(|of| exact_bytes(&of)).into())
        })?)?;
    }
    let embedding = t.map(format_args!("the pooling"), &[&state[0]], &|bytes| {
        let pooled = pool(
            config,
            InstructionSet::fastest(),
            Matrix::new(&floats(&bytes[0]), config.width as usize),
        );
        Ok(exact_bytes(&pooled.map_err(engine_failure)?))
    })?;
    let embedding = floats(t.read(&embedding)?);
    Ok((
        v1::Answer { embedding, end: AnswerEnd::Stop.into(), ..Default::default() },
        state[1].hash(),
    ))
}
