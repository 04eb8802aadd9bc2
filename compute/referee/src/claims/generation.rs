//! The answer of a decoder or of one of its stages, in one teacher-forced pass over the claimed tokens.

use super::{
    decoder::{Bands, Decoder, interleave, whole},
    experts,
    question::{Computation, Question, engine_failure, refusal},
    stream::{Arithmetic, Stream},
    sublayer::sublayer_unit,
    tensors::{self, tile_rows},
};
use crate::{
    chain::Chain,
    host::{Host, host_failure},
    trace::{Computed, Halt, OrFailed as _, Tracer, exactly, require},
    value::{Bytes, Value, exact_bytes, floats, ranges},
};
use matrixai_answers::{
    convert::{append, engine_request, fits, wire_end, wire_token},
    text::PROCESS_FAILED,
};
use matrixai_inference::{GenerationRequest, units};
use matrixai_language::transformer::units::BAND_ROWS;
use matrixai_model::plan::Plan;
use matrixai_proto::v1::{self, AnswerEnd};
use matrixai_protocol::language;
use prost::Message as _;
use std::ops::Range;

struct Generation<'a> {
    question: &'a Question<'a>,
    decoder: Decoder<'a>,
    /// The model's text files, if the request has rules that this stage applies.
    texts: Vec<Value>,
}

pub(super) fn compute(
    t: &mut Tracer<'_>,
    question: &Question<'_>,
    shape: &language::Decoder,
) -> Computed<Computation> {
    let Question { model, request, draft, limits, .. } = question;
    let is_whole = question.is_first() && question.is_last();
    let plain = || engine_request(request, draft.clone());
    let plan = &Plan::new(shape, model.adapter.as_ref().map(|(lora, _)| lora));
    let has_rules = request.rules.is_some() && question.is_last();
    let texts = has_rules.then(|| t.open(&model.texts.sha256)).transpose()?.into_iter().collect();
    let decoder = Decoder::new(plan, Default::default(), *limits);
    let mut generation = Generation { question, decoder, texts };
    let is_valid = fits(request, draft, model.context)
        && plain().check(model.context, shape.vocabulary).is_ok();
    if !is_valid || !generation.accepts_rules(t)? {
        // A stage aborts such a sequence, and commits to nothing.
        return require(is_whole).map(|()| refusal());
    }
    generation.decoder.tensors = question.base_tensors(t, plan)?;
    if let Some(adapter) = &model.adapter {
        generation.decoder.tensors.extend(question.adapter_tensors(t, plan, adapter)?);
    }
    let (row_bytes, positions) =
        (4 * plan.stream().width(), units::output_positions(plain(), model.context));
    let tokens = [&request.prompt[..], draft].concat();
    let received =
        if question.is_first() { tokens.len() } else { question.received.len() / row_bytes };
    let rows = if question.is_last() { received.min(positions.end) } else { received };
    let x = if question.is_first() {
        generation.decoder.begin(t, &tokens[..rows], Arithmetic::Inference)?
    } else {
        let bands = t.cut(
            "the received hidden states",
            &question.received,
            &ranges(rows * row_bytes, BAND_ROWS * row_bytes),
        )?;
        generation.decoder.split(t, bands)?
    };
    let (hidden, update) = generation.layers(t, x)?;
    if !question.is_last() {
        let hidden = generation.decoder.join(t, &hidden, Arithmetic::Inference)?;
        let output_sha256 = t.join("the hidden states", &hidden)?.hash().into();
        return Ok((
            v1::Answer { output_sha256, ..Default::default() },
            t.join("the witness", &update)?.hash(),
        ));
    }
    let (mut answer, inner) =
        generation.outputs(t, &hidden.residual, positions.start..rows, positions.is_empty())?;
    if answer.end() != AnswerEnd::None {
        return Ok((answer, inner.digest()));
    }
    // A machine must generate for as long as it has input, so only a stage's answer can lack an end.
    require(!is_whole && received == rows)?;
    if answer.prompt_scores.len() < request.prompt.len() {
        answer.prompt_scores.clear();
    }
    Ok((answer, [0; 32]))
}

impl Generation<'_> {
    /// Returns the engine's request, or `None` if its rules cannot be enforced. `texts` holds the
    /// contents of [`Generation::texts`].
    fn request(&self, host: &mut Host<'_>, texts: &[Bytes]) -> Computed<Option<GenerationRequest>> {
        let Question { request, draft, .. } = self.question;
        let mut plain = engine_request(request, draft.clone());
        if let Some((rules, texts)) = request.rules.as_ref().zip(texts.first()) {
            let constraints = host.text_constraints(texts, self.decoder.plan.decoder.vocabulary)?;
            plain.constraint = match constraints.constraint(rules, &request.prompt) {
                Err(error) if error == PROCESS_FAILED => return Err(host_failure(error)),
                Err(_) => return Ok(None),
                Ok(constraint) => Some(constraint),
            };
        }
        Ok(Some(plain))
    }

    fn accepts_rules(&self, t: &mut Tracer<'_>) -> Computed<bool> {
        let run = |host: &mut Host<'_>, texts: &[Bytes]| {
            Ok(self.request(host, texts)?.iter().map(|_| Vec::new()).collect())
        };
        Ok(self.texts.is_empty()
            || !t.unit(format_args!("the request's grammar"), (&self.texts, 0), &run)?.is_empty())
    }

    /// Returns the hidden states after the stage's layers, and the last sublayer's output.
    fn layers(&self, t: &mut Tracer<'_>, mut x: Stream) -> Computed<(Stream, Bands)> {
        let (decoder, layers, mut update) = (&self.decoder, &self.question.layers, Vec::new());
        for index in 2 * layers.start..2 * layers.end {
            let sublayer = &decoder.plan.sublayers[index];
            // The last sublayer is a feed-forward network, so each of its units has one band.
            let is_witnessed = index + 1 == 2 * layers.end && !self.question.is_last();
            for (name, part) in decoder.parts_of(index, x.residual.len()) {
                let (name, inputs) = (format_args!("{name}"), x.part(&part, sublayer.channel())?);
                let mut outputs = match &sublayer.mixture {
                    Some(mixture) => {
                        t.group(name, &|t| experts::compute(t, decoder, (index, mixture), &inputs))?
                    }
                    None => {
                        sublayer_unit(t, name, (decoder, index), (&inputs, None), is_witnessed)?
                    }
                };
                let output =
                    (is_witnessed || sublayer.mixture.is_some()).then(|| outputs.pop()).flatten();
                update.extend(output.filter(|_| is_witnessed));
                x.replace(&part, sublayer.channel(), &outputs)?;
            }
        }
        Ok((x, update))
    }

    /// Scores and samples tokens from the hidden states at these positions. Returns the answer, and
    /// the hash state of the logits from which its tokens were sampled.
    fn outputs(
        &self,
        t: &mut Tracer<'_>,
        hidden: &[Value],
        positions: Range<usize>,
        ends_at_once: bool,
    ) -> Computed<(v1::Answer, Chain)> {
        let (mut answer, mut chain) = (v1::Answer::default(), Value::from(Chain::new().encode()));
        let within = |band: usize| {
            positions.start.max(band * BAND_ROWS)..positions.end.min((band + 1) * BAND_ROWS)
        };
        let bands = (0..hidden.len()).map(within).filter(|rows| !rows.is_empty());
        for rows in bands.chain(ends_at_once.then_some(0..0)) {
            let name = format_args!(
                "the tokens after positions {} to {}",
                rows.start,
                rows.end.saturating_sub(1)
            );
            let part;
            [part, chain] = exactly(t.group(name, &|t| {
                self.sample(t, hidden.get(rows.start / BAND_ROWS), &rows, &chain)
            })?)?;
            append(&mut answer, v1::Answer::decode(t.read(&part)?.bytes()).or_failed()?);
            if answer.end() != AnswerEnd::None {
                break;
            }
        }
        Ok((answer, Chain::decode(t.read(&chain)?.bytes()).or_failed()?))
    }

    fn sample(
        &self,
        t: &mut Tracer<'_>,
        band: Option<&Value>,
        rows: &Range<usize>,
        chain: &Value,
    ) -> Computed<Vec<Value>> {
        let (decoder, plan, mut inputs) = (&self.decoder, self.decoder.plan, Vec::new());
        let (vocabulary, skipped) = (plan.head.outputs, rows.start % BAND_ROWS * plan.width());
        let columns = if band.is_some() {
            ranges(vocabulary, tile_rows(plan, decoder.limits))
        } else {
            Vec::new()
        };
        for tile in 0..columns.len() {
            let tiles =
                [whole(tensors::of_final_norm(plan)), vec![(plan.head.weight, tile)]].concat();
            let values =
                tiles.iter().map(|tile| decoder.value(*tile)).chain([band.cloned().or_failed()]);
            let values: Vec<Value> = values.collect::<Computed<_>>()?;
            inputs.extend(t.unit(
                format_args!("tile {tile} of the output layer"),
                (&values, 0),
                &|host, bytes| {
                    let (model, x) =
                        ((plan, decoder.stored(&tiles, bytes)), floats(&bytes[tiles.len()]));
                    let logits = units::logits(
                        &mut host.scope(),
                        model,
                        &x[skipped..][..rows.len() * plan.width()],
                    );
                    Ok(vec![exact_bytes(&logits.map_err(engine_failure)?)])
                },
            )?);
        }
        inputs.extend([chain].into_iter().chain(&self.texts).cloned());
        t.unit(format_args!("the sampling"), (&inputs, 0), &|host, bytes| {
            let (mut logits, (tiles, rest)) =
                (vec![0.0; rows.len() * vocabulary], bytes.split_at(columns.len()));
            interleave(tiles, &columns, (&mut logits, vocabulary));
            let request =
                (self.request(host, &rest[1..])?.or_failed()?, self.question.model.context);
            let sampled = units::sample(request, rows.start, (&logits, vocabulary));
            let mut part = match sampled.finish.map(wire_end) {
                Some(Err(error)) if error == PROCESS_FAILED => return Err(host_failure(error)),
                Some(Err(_)) => return Err(Halt::Failed),
                // The wording of an error may differ between builds, and no hash covers it.
                Some(Ok(end)) => v1::Answer { error: String::new(), ..end },
                None => v1::Answer::default(),
            };
            part.prompt_scores = sampled.prompt_scores.iter().map(wire_token).collect();
            part.tokens = sampled.tokens.iter().map(wire_token).collect();
            let scored = (self.question.request.prompt.len() - 1).saturating_sub(rows.start);
            let mut chain = Chain::decode(rest[0].bytes()).or_failed()?;
            let hashed = logits.chunks(vocabulary).skip(scored).take(part.tokens.len());
            hashed.for_each(|row| chain.absorb(&exact_bytes(row)));
            Ok(vec![part.encode_to_vec(), chain.encode()])
        })
    }
}
