//! The embedding of a text by an encoder, or the score of a pair by a cross-encoder, layer by layer.

use super::{
    question::{Computation, Question, engine_failure, refusal},
    tensors::{self, Tensor},
};
use crate::{
    trace::{Computed, OrFailed as _, Tracer, exactly, require},
    value::{Bytes, Value, exact_bytes, floats},
};
use matrixai_answers::convert::fits;
use matrixai_inference::units::{distinct_word_ids, encoder_part, encoder_score, pool};
use matrixai_kernels::exact::{InstructionSet, Matrix};
use matrixai_model::{
    encoder::{EncoderConfig, RELATIVE_BIAS},
    weights::StoredTensor,
};
use matrixai_proto::v1::{self, AnswerEnd};

const WORD_EMBEDDINGS: &str = "embeddings.word_embeddings.weight";

pub(super) fn compute(
    t: &mut Tracer<'_>,
    question: &Question<'_>,
    config: &EncoderConfig,
) -> Computed<Computation> {
    require(question.is_first() && question.is_last())?;
    let text = &question.request.prompt;
    let is_known = (1..=config.sequence_max as usize).contains(&text.len())
        && text.iter().all(|id| *id < config.input_ids());
    if !is_known || !fits(&question.request, &question.draft, question.model.context) {
        return Ok(refusal());
    }
    let (all, mut state) = (load(t, question, config)?, [Value::zeros(0), Value::zeros(0)]);
    let select = |is_used: &dyn Fn(&str) -> bool| -> Vec<&Tensor> {
        all.iter().filter(|tensor| is_used(config.features.stem(&tensor.format.name))).collect()
    };
    let has_bias = config.features.relative_buckets > 0;
    for part in 0..=config.layers {
        let (name, prefix) = match part.checked_sub(1) {
            None => ("the embeddings".to_owned(), "embeddings.".to_owned()),
            Some(layer) => (format!("layer {layer}"), format!("encoder.layer.{layer}.")),
        };
        let used = select(&|stem| {
            stem.starts_with(&prefix) || (has_bias && part > 0 && stem.starts_with(RELATIVE_BIAS))
        });
        let inputs: Vec<Value> =
            used.iter().flat_map(|tensor| &tensor.tiles).chain([&state[0]]).cloned().collect();
        state = exactly(t.unit(format_args!("{name}"), (&inputs, 0), &|host, bytes| {
            let input = (&text[..], &floats(&bytes[used.len()])[..]);
            let outputs =
                encoder_part(&mut host.scope(), (config, stored(&used, bytes)), part, input);
            Ok(outputs.map_err(engine_failure)?.map(|of| exact_bytes(&of)).into())
        })?)?;
    }
    let head = select(&|stem| config.features.is_in_head(stem));
    let inputs: Vec<&Value> =
        head.iter().flat_map(|tensor| &tensor.tiles).chain([&state[0]]).collect();
    let is_scored = config.features.head.is_some();
    let name = if is_scored { "the classification head" } else { "the pooling" };
    let embedding = t.map(format_args!("{name}"), &inputs, &|bytes| {
        let (simd, hidden) = (InstructionSet::fastest(), floats(&bytes[head.len()]));
        let hidden = Matrix::new(&hidden, config.width as usize);
        let embedding = if is_scored {
            encoder_score(simd, (config, stored(&head, bytes)), hidden).map(|score| vec![score])
        } else {
            pool(config, simd, hidden)
        };
        Ok(exact_bytes(&embedding.map_err(engine_failure)?))
    })?;
    let embedding = floats(t.read(&embedding)?);
    Ok((
        v1::Answer { embedding, end: AnswerEnd::Stop.into(), ..Default::default() },
        state[1].hash(),
    ))
}

/// Returns the model's tensors, each as one tile. The word embeddings of an extended encoder are
/// reduced to the rows that the text uses, so that no unit has the whole table as its input.
fn load(
    t: &mut Tracer<'_>,
    question: &Question<'_>,
    config: &EncoderConfig,
) -> Computed<Vec<Tensor>> {
    let is_tiled = |format: &StoredTensor| {
        config.is_extended() && config.features.stem(&format.name) == WORD_EMBEDDINGS
    };
    let tile_rows = (question.limits.chunk_values / config.width as usize).max(1);
    let ids = distinct_word_ids(config, &question.request.prompt);
    let ids: Vec<usize> = ids.into_iter().map(|id| id as usize).collect();
    let by_tile = || ids.chunk_by(|a, b| a / tile_rows == b / tile_rows);
    let (files, mut wanted) = (question.files(t)?, Vec::new());
    for (file, format) in tensors::list(t, &files)? {
        let tiles = if is_tiled(&format) {
            require(format.shape == [config.vocabulary as usize, config.width as usize])?;
            let offset = |tile: usize| (tile * tile_rows).min(format.shape[0]) * format.row_bytes();
            let tiles = by_tile().map(|ids| ids[0] / tile_rows);
            tiles.map(|tile| offset(tile)..offset(tile + 1)).collect()
        } else {
            Vec::from_iter(std::iter::once(0..format.range().len()))
        };
        wanted.push((file, format, tiles));
    }
    let mut all = tensors::extract(t, &files, wanted)?;
    for table in all.iter_mut().filter(|tensor| is_tiled(&tensor.format)) {
        let (row_bytes, mut found) = (table.format.row_bytes(), Vec::new());
        for (ids, tile) in by_tile().zip(&table.tiles) {
            let name = format_args!("the lookup of embeddings in tile {}", ids[0] / tile_rows);
            found.push(t.map(name, &[tile], &|bytes| {
                let row = |id: &usize| bytes[0].bytes().chunks_exact(row_bytes).nth(id % tile_rows);
                Ok(ids.iter().map(row).collect::<Option<Vec<_>>>().or_failed()?.concat())
            })?);
        }
        table.tiles = vec![t.join("the word embeddings of the text", &found)?];
    }
    Ok(all)
}

/// Gives tensors the values that a unit has received as its first inputs.
fn stored(tensors: &[&Tensor], bytes: &[Bytes]) -> Vec<StoredTensor> {
    let with_bytes = tensors.iter().zip(bytes);
    with_bytes.map(|(tensor, bytes)| tensor.format.with_bytes(bytes.clone())).collect()
}
