//! The claims about a language model's training in rounds, a segment and a reduction, and the outer
//! step, which an MLP shares.

use super::{
    decoder::Gradients,
    language::{Language, hashes, loss_tokens},
};
use crate::{
    host::{Host, host_failure},
    trace::{Computed, OrFailed as _, Step, Tracer, Unit, exactly, require},
    value::{Bytes, Value, exact_bytes, floats, numbers, ranges},
};
use matrixai_language::{
    rounds::{delta, run::TrainingRun},
    steps::checkpoint::StepCheckpoint,
};
use matrixai_proto::v1;
use matrixai_protocol::{
    Hash,
    reading::{CheckpointReading, stride},
    sha256,
    spec::TrainingSpec,
    training::{merkle_root, trace_leaf},
};
use matrixai_training::{reduce, weights::Weights};
use std::sync::PoisonError;

/// A function that adds a chunk of a delta to a sum.
type AddDelta<'a> = dyn Fn(&[u8], &mut [f32]) -> Computed<()> + 'a;

/// One step of a segment.
struct InnerStep<'a> {
    model: &'a Language<'a>,
    claim: &'a v1::SegmentClaim,
    /// The number of the segment's earlier steps.
    done: u32,
    /// The weights and the optimiser's state before the step.
    state: &'a [Value; 2],
}

pub(super) fn segment(
    t: &mut Tracer<'_>,
    model: &Language<'_>,
    claim: &v1::SegmentClaim,
) -> Computed<bool> {
    // Members compute checkpoint 0 themselves, whatever hash the ledger has for it.
    let start = if claim.round == 0 { model.initial_weights(t)? } else { t.open(&claim.weights)? };
    let (steps, mut trace) = (model.context.spec.steps_per_round, Vec::new());
    let is_claimed = |delta: Hash, trace: &[Hash]| {
        claim.delta == delta
            && (claim.trace_root.is_empty() || claim.trace_root == merkle_root(trace))
    };
    require(start.len() == 4 * model.layout.values())?;
    let mut state = [start.clone(), model.layout.initial_state(t)?];
    for done in 0..steps {
        let [weights, optimiser, finite] =
            InnerStep { model, claim, done, state: &state }.take(t)?;
        state = [weights, optimiser];
        if t.read(&finite)?.bytes() != [1] {
            trace.push(trace_leaf(done.into(), &[0; 32], &[0; 32]));
            return Ok(is_claimed(sha256(&[&delta::diverged(done)]), &trace));
        }
        let is_traced = (done + 1).is_multiple_of(stride(steps)) || done + 1 == steps;
        if is_traced && !claim.trace_root.is_empty() {
            trace.push(state_leaf(t, model, &state, done + 1)?);
        }
    }
    let bytes = 4 * model.limits.chunk_values.next_multiple_of(delta::GROUP);
    let (from, to) = (
        t.chunks("the first weights", &start, bytes)?,
        t.chunks("the last weights", &state[0], bytes)?,
    );
    let mut parts = vec![vec![delta::kind(model.spec)].into()];
    for (index, (from, to)) in from.iter().zip(&to).enumerate() {
        parts.push(t.map(format_args!("chunk {index} of the delta"), &[from, to], &|bytes| {
            let mut payload = Vec::new();
            delta::append_payload(model.spec, &floats(&bytes[0]), &floats(&bytes[1]), &mut payload);
            Ok(payload)
        })?);
    }
    Ok(is_claimed(t.join("the delta", &parts)?.hash(), &trace))
}

impl InnerStep<'_> {
    /// Returns the outputs of `Layout::update`.
    fn take(&self, t: &mut Tracer<'_>) -> Computed<[Value; 3]> {
        let model = self.model;
        let inputs: Vec<Value> = self
            .state
            .iter()
            .chain(model.files())
            .cloned()
            .chain(model.data(t, &(self.number()..self.number() + 1))?)
            .collect();
        let shortcut =
            Unit { inputs: &inputs, ops: 0, run: &|host, bytes| self.at_once(host, bytes) };
        exactly(t.step(
            format_args!("step {}", self.done + 1),
            Step::Group(&|t| self.by_example(t), Some(shortcut)),
        )?)
    }

    /// Returns the number of the step among all steps of its virtual worker.
    fn number(&self) -> u64 {
        u64::from(self.claim.round) * u64::from(self.model.context.spec.steps_per_round)
            + u64::from(self.done)
    }

    fn rate(&self) -> f32 {
        self.model.schedule().rate(self.claim.round, self.done)
    }

    fn by_example(&self, t: &mut Tracer<'_>) -> Computed<Vec<Value>> {
        let (model, layout) = (self.model, &self.model.layout);
        let batch = model.batch(t, self.number(), self.claim.virtual_worker)?;
        let weights = layout.split(t, "the weights", &self.state[0])?;
        let (decoder, share) = (model.decoder(&weights), 1.0 / loss_tokens(&batch) as f32);
        let mut gradients = layout.no_gradients(&model.plan);
        for (position, example) in batch.iter().enumerate() {
            let sums = t.group(format_args!("example {position}"), &|t| {
                let mut gradients = gradients.clone();
                model.pass(t, (&decoder, example), Some(share), &mut gradients)?;
                Ok(gradients.into_values().collect())
            })?;
            gradients = gradients.into_keys().zip(sums).collect::<Gradients>();
        }
        let (gradients, moments) =
            (layout.complete(t, &model.plan, &gradients)?, layout.moments(t, &self.state[1])?);
        let outputs = layout.update(
            t,
            (model.spec.optimiser, self.rate(), false),
            (&weights, &moments),
            &gradients,
        )?;
        let is_finite = t.read(&outputs[2])?.bytes() == [1];
        Ok(if is_finite { outputs } else { vec![Value::zeros(0); 3] })
    }

    /// Takes the step with the code and on the device of an undisputed training.
    fn at_once(&self, host: &mut Host<'_>, bytes: &[Bytes]) -> Computed<Vec<Vec<u8>>> {
        let (model, (files, data)) = (self.model, bytes[2..].split_at(self.model.files().count()));
        let tokens = model.tokens_of(host, data, &(self.number()..self.number() + 1))?;
        let transformer = model.transformer(host, files)?;
        let transformer = &mut *transformer.lock().unwrap_or_else(PoisonError::into_inner);
        transformer.restore(bytes[0].bytes(), bytes[1].bytes()).or_failed()?;
        let batch = TrainingRun::new(model.context, &tokens)
            .sampler()
            .batch(self.number(), self.claim.virtual_worker);
        let outcome = transformer.step(&batch, self.rate(), host.throttle);
        transformer.confirm().map_err(host_failure)?;
        // The bits of weights that are not finite are unspecified, so they are not listed.
        if !outcome?.finite {
            return Ok(vec![Vec::new(); 3]);
        }
        let StepCheckpoint { weights, optimiser } = StepCheckpoint::of(transformer);
        Ok(vec![weights, optimiser, vec![1]])
    }
}

/// Returns the leaf of a segment's trace after this many steps.
fn state_leaf(
    t: &mut Tracer<'_>,
    model: &Language<'_>,
    state: &[Value; 2],
    steps: u32,
) -> Computed<Hash> {
    let roots = t.group(format_args!("the hash of the state after step {steps}"), &|t| {
        let (header, bytes) = (model.layout.header_bytes(), state[0].len());
        let moments = t.cut(
            "the optimiser's state",
            &state[1],
            &[header..header + bytes, header + bytes..header + 2 * bytes],
        )?;
        let root = |array: &Value| {
            let leaves = model.leaves(t, array)?;
            t.map(format_args!("a Merkle root"), &[&leaves], &|bytes| {
                Ok(merkle_root(hashes(&bytes[0])).into())
            })
        };
        [&state[0]].into_iter().chain(&moments).map(root).collect()
    })?;
    let [weights, first, second] = exactly(roots)?.map(|root| t.read(&root));
    let (weights, moments) =
        (weights?.bytes().try_into().or_failed()?, sha256(&[first?.bytes(), second?.bytes()]));
    Ok(trace_leaf(steps.into(), &weights, &moments))
}

pub(super) fn reduction(
    t: &mut Tracer<'_>,
    model: &Language<'_>,
    claim: &v1::ReductionClaim,
) -> Computed<bool> {
    let mut state = match claim.before.as_ref().filter(|_| claim.round > 1) {
        Some(before) => [t.open(&before.weights)?, t.open(&before.optimiser)?],
        None => [model.initial_weights(t)?, t.zeros(4 * model.layout.values())?],
    };
    let (mut diverged_at, mut deltas) = (None::<u32>, Vec::new());
    let values = model.limits.chunk_values.next_multiple_of(delta::GROUP);
    let offset = |values: usize| 1 + delta::payload_bytes(model.spec, values as u64) as usize;
    let chunks = ranges(model.layout.values(), values)
        .into_iter()
        .map(|of| offset(of.start)..offset(of.end));
    let parts: Vec<_> = std::iter::once(0..1).chain(chunks).collect();
    for hash in &claim.deltas {
        let delta = t.open(hash)?;
        if delta.len() == delta::diverged(0).len() {
            let bytes = t.read(&delta)?;
            require(delta::is_divergence(bytes.bytes()))?;
            diverged_at = numbers(&bytes.bytes()[1..], u32::from_le_bytes)
                .into_iter()
                .chain(diverged_at)
                .min();
            continue;
        }
        require(delta.len() as u64 == delta::bytes(model.spec))?;
        let mut parts = t.cut("a delta", &delta, &parts)?;
        require(t.read(&parts.remove(0))?.bytes() == [delta::kind(model.spec)])?;
        deltas.push(parts);
    }
    if claim.round > 0 && diverged_at.is_none() {
        let add = |payload: &[u8], sum: &mut [f32]| {
            delta::add_payload(model.spec, payload, sum).or_failed()
        };
        match outer_step(t, (&model.context.spec, values), &state, (&deltas, &add))? {
            Some(next) => state = next,
            None => diverged_at = Some(model.context.spec.steps_per_round),
        }
    }
    let (after, reading) = claim.after.as_ref().zip(claim.reading.clone()).or_failed()?;
    Ok(after.weights == state[0].hash()
        && after.optimiser == state[1].hash()
        && CheckpointReading::try_from(reading).or_failed()?
            == model.evaluate(t, &state[0], (None, diverged_at))?)
}

/// Applies the outer optimiser to chunks of `values` weights, given the chunks of each delta. Returns
/// the weights and the momentum, or `None` if they are not finite.
pub(super) fn outer_step(
    t: &mut Tracer<'_>,
    (spec, values): (&TrainingSpec, usize),
    [weights, momentum]: &[Value; 2],
    (deltas, add): (&[Vec<Value>], &AddDelta<'_>),
) -> Computed<Option<[Value; 2]>> {
    require([weights, momentum].iter().all(|of| of.len() as u64 == 4 * spec.parameters()))?;
    let (weights, momentum) = (
        t.chunks("the weights", weights, 4 * values)?,
        t.chunks("the momentum", momentum, 4 * values)?,
    );
    let mut next: [Vec<Value>; 2] = Default::default();
    for (index, (weights, momentum)) in weights.iter().zip(&momentum).enumerate() {
        let outputs = t.group(format_args!("chunk {index} of the next checkpoint"), &|t| {
            let mut sum = Value::zeros(weights.len());
            for (worker, delta) in deltas.iter().enumerate() {
                sum = t.map(
                    format_args!("the addition of delta {worker}"),
                    &[&sum, &delta[index]],
                    &|bytes| {
                        let mut sum = floats(&bytes[0]);
                        add(bytes[1].bytes(), &mut sum).map(|()| exact_bytes(&sum))
                    },
                )?;
            }
            t.unit(
                format_args!("the outer optimiser's step"),
                (&[weights.clone(), momentum.clone(), sum], 0),
                &|_, bytes| {
                    let [weights, momentum] =
                        [0, 1].map(|input| Weights::new(floats(&bytes[input])));
                    let next = reduce::outer_step(spec, &weights, &momentum, &floats(&bytes[2]));
                    Ok(next
                        .map(|(weights, momentum)| vec![weights.to_bytes(), momentum.to_bytes()])
                        .unwrap_or_default())
                },
            )
        })?;
        if outputs.is_empty() {
            return Ok(None);
        }
        next.iter_mut().zip(outputs).for_each(|(chunks, chunk)| chunks.push(chunk));
    }
    Ok(Some([t.join("the weights", &next[0])?, t.join("the momentum", &next[1])?]))
}
