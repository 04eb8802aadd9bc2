//! A pass of a stage that trains LoRA adapters, call by call (`matrixai_answers::training`).

use super::{
    decoder::{Bands, Decoder, sequence_loss},
    optimiser::{Layout, Moments},
    question::{Computation, Question},
    stream::Arithmetic,
    tensors,
};
use crate::{
    trace::{Computed, OrFailed as _, Tracer, exactly},
    value::{Value, floats, numbers},
};
use matrixai_language::transformer::{
    ExamplePlace,
    units::{BAND_ROWS, Witness, row_bits},
};
use matrixai_model::plan::Plan;
use matrixai_proto::v1::{self, training_call::Call};
use matrixai_protocol::{Sha256, language::LanguageSpec};
use prost::Message as _;
use std::mem::take;

/// A stage with the adapter of a pass.
struct Stage<'a> {
    question: &'a Question<'a>,
    decoder: Decoder<'a>,
    layout: &'a Layout,
    step: u32,
    moments: Moments,
}

pub(super) fn compute(
    t: &mut Tracer<'_>,
    question: &Question<'_>,
    spec: &LanguageSpec,
) -> Computed<Computation> {
    spec.lora.as_ref().or_failed()?;
    let plan = &Plan::of_training(spec);
    let mut ids = tensors::of_layers(plan, &question.layers);
    ids.retain(|id| *id >= plan.base_tensors);
    ids.sort_unstable();
    let (layout, base) =
        (&Layout::new(plan, ids, question.limits), question.base_tensors(t, plan)?);
    let (mut stage, mut sums, mut results, mut witness) =
        (None, Vec::new(), Vec::new(), Sha256::new());
    for (number, [call, first, second]) in
        calls(t, &question.received)?.as_chunks().0.iter().enumerate()
    {
        let (values, loss) =
            match v1::TrainingCall::decode(t.read(call)?.bytes()).or_failed()?.call.or_failed()? {
                Call::Adapter(v1::AdapterState { step, levels, .. }) => {
                    let tensors = layout.with_weights(
                        plan,
                        base.clone(),
                        &layout.split(t, "the adapter", first)?,
                    );
                    let (levels, second) = (
                        floats(levels).as_chunks().0.to_vec(),
                        layout.split(t, "the moments", second)?,
                    );
                    let (decoder, moments) = (
                        Decoder::new(plan, tensors, question.limits),
                        Moments::of_stage(levels, second),
                    );
                    (stage, sums) =
                        (Some(Stage { question, decoder, layout, step, moments }), layout.zeros());
                    (Value::zeros(0), 0.0)
                }
                Call::Gradient(_) => {
                    (t.join("the gradient", &std::mem::replace(&mut sums, layout.zeros()))?, 0.0)
                }
                call => {
                    let stage: &Stage<'_> = stage.as_ref().or_failed()?;
                    let mut outputs = t.group(format_args!("call {number}"), &|t| {
                        stage.call(t, &call, [first, second], &sums)
                    })?;
                    let [values, facts] =
                        exactly(outputs.split_off(outputs.len().saturating_sub(2)))?;
                    let facts = t.read(&facts)?;
                    let (loss, own) = facts.bytes().split_first_chunk().or_failed()?;
                    witness.update(own);
                    if let Call::Backward(_) = call {
                        sums = outputs;
                    }
                    (values, f64::from_le_bytes(*loss))
                }
            };
        results.push(t.map(format_args!("the result of call {number}"), &[&values], &|bytes| {
            let results = vec![v1::TrainingResult { values: bytes[0].bytes().to_vec(), loss }];
            Ok(v1::TrainingResults { results }.encode_to_vec())
        })?);
    }
    let output_sha256 = t.join("the results", &results)?.hash().into();
    Ok((v1::Answer { output_sha256, ..Default::default() }, witness.finish()))
}

/// Returns three values for each call: the call without its two large arrays, and those arrays.
fn calls(t: &mut Tracer<'_>, received: &Value) -> Computed<Vec<Value>> {
    t.unit(
        format_args!("the calls of the pass"),
        (std::slice::from_ref(received), 0),
        &|_, bytes| {
            let parts = |mut call: v1::TrainingCall| {
                let [first, second] = match &mut call.call {
                    Some(Call::Adapter(of)) => {
                        [take(&mut of.weights), take(&mut of.second_moments)]
                    }
                    Some(Call::Forward(of) | Call::Backward(of) | Call::Loss(of)) => {
                        [take(&mut of.hidden), take(&mut of.gradient)]
                    }
                    Some(Call::Gradient(_)) | None => Default::default(),
                };
                [call.encode_to_vec(), first, second]
            };
            Ok(v1::TrainingCalls::decode(bytes[0].bytes())
                .or_failed()?
                .calls
                .into_iter()
                .flat_map(parts)
                .collect())
        },
    )
}

impl Stage<'_> {
    /// Runs a call on one example. Returns the sums after a backward call, then the values of the
    /// result, and then its loss with the call's witness.
    fn call(
        &self,
        t: &mut Tracer<'_>,
        call: &Call,
        [hidden, gradient]: [&Value; 2],
        sums: &[Value],
    ) -> Computed<Vec<Value>> {
        let (Call::Forward(batch) | Call::Backward(batch) | Call::Loss(batch)) = call else {
            return None.or_failed();
        };
        let (decoder, layers, is_backward) =
            (&self.decoder, &self.question.layers, matches!(call, Call::Backward(_)));
        let band_bytes = 4 * BAND_ROWS * decoder.plan.stream().width();
        let x = if hidden.len() == 0 {
            decoder.begin(t, &batch.tokens, Arithmetic::Training)?
        } else {
            let bands = t.chunks("the hidden states", hidden, band_bytes)?;
            decoder.split(t, bands)?
        };
        let (pass, mut witness) = (decoder.forward(t, layers, x)?, Witness::new());
        for rows in &pass.witness {
            witness.add_rows(numbers(t.read(rows)?, u64::from_le_bytes));
        }
        let (mut output, mut loss) = (pass.output.clone(), 0.0);
        let mut gradients = self.layout.no_gradients(decoder.plan);
        let v1::StageBatch { position, examples, loss_tokens, .. } = *batch;
        let place =
            ExamplePlace { step: self.step, position, examples, loss_tokens: loss_tokens as usize };
        if is_backward && gradient.len() > 0 {
            let bands = t.chunks("the incoming gradient", gradient, band_bytes)?;
            output = decoder.split(t, bands)?;
        } else if !matches!(call, Call::Forward(_)) {
            let shares =
                is_backward.then(|| vec![1.0 / place.loss_tokens as f32; batch.targets.len()]);
            let (losses, g) = decoder.loss(
                t,
                (&output.residual, &batch.targets),
                shares.as_deref(),
                &mut gradients,
            )?;
            output = decoder.with_zeros(g);
            witness.add_rows(losses.chunks(1).map(row_bits));
            loss = sequence_loss(&losses);
        }
        let mut outputs = Vec::new();
        if is_backward {
            let g = decoder.backward(t, (layers, &pass), output, &mut gradients)?;
            (output, outputs) = (
                if hidden.len() == 0 { decoder.with_zeros(Bands::new()) } else { g },
                sums.to_vec(),
            );
            let offset = decoder.plan.adapter_ranges(layers)[1].start;
            let gradients = self.layout.complete(t, decoder.plan, &gradients)?;
            witness.add_digest(&self.layout.round(
                t,
                (&gradients, &self.moments),
                (&place, &[0; 32], offset),
                &mut outputs,
            )?);
        }
        // A stage aborts a pass whose loss is not finite.
        let loss = Some(loss).filter(|loss| loss.is_finite()).or_failed()?;
        let output = decoder.join(t, &output, Arithmetic::Training)?;
        outputs.extend([
            t.join("the result", &output)?,
            [&loss.to_le_bytes()[..], &witness.finish()].concat().into(),
        ]);
        Ok(outputs)
    }
}
