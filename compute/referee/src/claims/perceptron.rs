//! The claims about the training of an MLP: a segment, a reduction and the accuracy. One step of the
//! largest MLP fits the referee, so steps are not divided.

use super::rounds::outer_step;
use crate::{
    host::{Host, RefereeLimits},
    trace::{Computed, OrFailed as _, Step, Tracer, Unit, exactly, require},
    value::{Bytes, Value, exact_bytes, floats},
};
use matrixai_proto::v1;
use matrixai_protocol::training::{merkle_root, trace_leaf};
use matrixai_training::{
    Context,
    dataset::Dataset,
    model::correct,
    reduce::initial,
    segment::{TRACE_STRIDE, run_steps},
    throttle::{Stopped, ThrottleFn},
    weights::Weights,
};
use std::{ops::Range, sync::Arc};

pub(super) struct Perceptron<'a> {
    pub(super) context: &'a Context,
    pub(super) dataset: Value,
    pub(super) limits: RefereeLimits,
}

impl Perceptron<'_> {
    pub(super) fn segment(&self, t: &mut Tracer<'_>, claim: &v1::SegmentClaim) -> Computed<bool> {
        let (start, steps) =
            (self.open_weights(t, &claim.weights)?, self.context.spec.steps_per_round);
        let mut state = [start.clone(), t.zeros(start.len())?];
        let leaf = |step: u32, [weights, momentum]: &[Value; 2]| {
            trace_leaf(step.into(), &weights.hash(), &momentum.hash())
        };
        let mut trace = vec![leaf(0, &state)];
        for first in (0..steps).step_by(TRACE_STRIDE as usize) {
            let run = first..steps.min(first + TRACE_STRIDE);
            state = self.steps(t, claim, &state, &run)?;
            trace.push(leaf(run.end, &state));
        }
        let bytes = 4 * self.limits.chunk_values;
        let (from, to) = (
            t.chunks("the first weights", &start, bytes)?,
            t.chunks("the last weights", &state[0], bytes)?,
        );
        let mut delta = Vec::new();
        for (chunk, (from, to)) in from.iter().zip(&to).enumerate() {
            delta.push(t.map(
                format_args!("chunk {chunk} of the delta"),
                &[from, to],
                &|bytes| {
                    let pairs = floats(&bytes[0]).into_iter().zip(floats(&bytes[1]));
                    Ok(exact_bytes(&pairs.map(|(from, to)| from - to).collect::<Vec<_>>()))
                },
            )?);
        }
        Ok(claim.delta == t.join("the delta", &delta)?.hash()
            && (claim.trace_root.is_empty() || claim.trace_root == merkle_root(&trace)))
    }

    /// Takes the steps between two leaves of the trace, and returns the weights and the momentum.
    fn steps(
        &self,
        t: &mut Tracer<'_>,
        claim: &v1::SegmentClaim,
        state: &[Value; 2],
        run: &Range<u32>,
    ) -> Computed<[Value; 2]> {
        let spec = &self.context.spec;
        let take = |host: &mut Host<'_>, bytes: &[Bytes], steps: Range<u32>| {
            let (data, state) =
                (self.data(host, &bytes[0])?, [self.weights(&bytes[1])?, self.weights(&bytes[2])?]);
            let place = (claim.round, claim.virtual_worker);
            let after = paced(host, |throttle| {
                run_steps((self.context, &data), state.each_ref(), place, steps.clone(), throttle)
            });
            Ok(after?.map(|of| of.to_bytes()).into())
        };
        let inputs = |state: &[Value]| [std::slice::from_ref(&self.dataset), state].concat();
        let one_by_one = |t: &mut Tracer<'_>| {
            let (mut state, ops) =
                (state.to_vec(), spec.task_ops() / u64::from(spec.steps_per_round));
            for step in run.clone() {
                let name = format_args!("step {}", step + 1);
                state = t.unit(name, (&inputs(&state), ops), &|host, bytes| {
                    take(host, bytes, step..step + 1)
                })?;
            }
            Ok(state)
        };
        let at_once = Unit {
            inputs: &inputs(state),
            ops: 0,
            run: &|host, bytes| take(host, bytes, run.clone()),
        };
        let name = format_args!("steps {} to {}", run.start + 1, run.end);
        exactly(t.step(name, Step::Group(&one_by_one, Some(at_once)))?)
    }

    pub(super) fn reduction(
        &self,
        t: &mut Tracer<'_>,
        claim: &v1::ReductionClaim,
    ) -> Computed<bool> {
        let [weights, momentum] = match &claim.before {
            None => exactly(t.unit(format_args!("the initial weights"), (&[], 0), &|_, _| {
                Ok(<[Weights; 2]>::from(initial(self.context)).map(|of| of.to_bytes()).into())
            })?)?,
            Some(before) => {
                let state = [
                    self.open_weights(t, &before.weights)?,
                    self.open_weights(t, &before.optimiser)?,
                ];
                let (mut deltas, values) = (Vec::new(), self.limits.chunk_values);
                for delta in &claim.deltas {
                    let delta = self.open_weights(t, delta)?;
                    deltas.push(t.chunks("a delta", &delta, 4 * values)?);
                }
                let add = |delta: &[u8], sum: &mut [f32]| {
                    let delta = floats(delta);
                    sum.iter_mut().zip(&delta).for_each(|(sum, delta)| *sum += delta);
                    require(delta.iter().all(|value| value.is_finite()))
                };
                outer_step(t, (&self.context.spec, values), &state, (&deltas, &add))?.or_failed()?
            }
        };
        let after = claim.after.as_ref().or_failed()?;
        Ok(after.weights == weights.hash()
            && after.optimiser == momentum.hash()
            && self.count(t, &weights, false)? == [claim.watch_correct, claim.watch_total])
    }

    pub(super) fn accuracy(&self, t: &mut Tracer<'_>, claim: &v1::AccuracyClaim) -> Computed<bool> {
        let (first, last) =
            (self.open_weights(t, &claim.first)?, self.open_weights(t, &claim.last)?);
        Ok(self.count(t, &first, true)? == [claim.first_correct, claim.total]
            && self.count(t, &last, true)? == [claim.last_correct, claim.total])
    }

    /// Returns the number of correct predictions and the number of rows, either of the validation
    /// set or of the monitored rows.
    fn count(&self, t: &mut Tracer<'_>, weights: &Value, validates: bool) -> Computed<Vec<u32>> {
        let name = format_args!(
            "the accuracy on the {} rows",
            if validates { "validation" } else { "monitored" }
        );
        let [counts] = exactly(t.unit(
            name,
            (&[self.dataset.clone(), weights.clone()], 0),
            &|host, bytes| {
                let (data, weights) = (self.data(host, &bytes[0])?, self.weights(&bytes[1])?);
                let rows = if validates { &data.validation } else { &data.monitor };
                let hits =
                    paced(host, |throttle| correct(&self.context.spec, &weights, rows, throttle))?;
                Ok(vec![[hits, rows.len() as u32].map(u32::to_le_bytes).concat()])
            },
        )?)?;
        Ok(crate::value::numbers(t.read(&counts)?, u32::from_le_bytes))
    }

    fn open_weights(&self, t: &mut Tracer<'_>, hash: &[u8]) -> Computed<Value> {
        let weights = t.open(hash)?;
        require(weights.len() as u64 == 4 * self.context.spec.parameters()).map(|()| weights)
    }

    fn weights(&self, bytes: &Bytes) -> Computed<Weights> {
        Weights::from_bytes(&self.context.spec, bytes.bytes()).or_failed()
    }

    fn data(&self, host: &mut Host<'_>, bytes: &Bytes) -> Computed<Arc<Dataset>> {
        host.loaded(|_| Dataset::parse(bytes.bytes(), &self.context.spec).or_failed())
    }
}

/// Runs training code, which has a throttle of its own kind.
fn paced<T>(
    host: &mut Host<'_>,
    work: impl FnOnce(&mut ThrottleFn<'_>) -> Result<T, Stopped>,
) -> Computed<T> {
    let result = work(&mut || host.throttle.tick().map_err(|_| Stopped));
    Ok(result.map_err(|_| matrixai_kernels::Stopped)?)
}
