//! Runs the calls with which a buyer trains the LoRA adapters of one stage.
//!
//! A *pass* is one sequence of calls, which begins with the adapter and usually covers one step.
//! Its results depend on nothing but its calls, so it is signed and checked like an answer.

use crate::convert::{float_bytes, floats};
use matrixai_kernels::{Stopped, Throttle};
use matrixai_language::transformer::{
    ExamplePlace,
    stage::{BackwardStart, Stage, StageAdapter, StageError, StageInput},
};
use matrixai_proto::{
    bounded,
    v1::{self, training_call::Call},
};
use matrixai_protocol::{Hash, Sha256};
use prost::Message as _;
use std::collections::VecDeque;

/// The reason for aborting a pass that has diverged. CPUs produce NaNs with different bits, so no
/// machine may commit to one.
pub const NOT_FINITE: &str = "a result is NaN or infinite";
/// The maximum size of a pass's calls in bytes, which leaves room in an artifact of evidence.
pub const PASS_BYTES_MAX: usize = 1_000 << 20;

/// The maximum number of a pass's calls, which bounds the evidence in a dispute about it.
const PASS_CALLS_MAX: usize = 1 << 15;

/// The id of a pass, and the encoded result of its next call or the reason for aborting it.
type CallOutcome = (u64, Result<Vec<u8>, String>);

/// A stage and its open passes, of which only the oldest advances.
#[derive(Debug)]
pub(crate) struct TrainingStage {
    pub(crate) stage: Stage,
    passes: VecDeque<Pass>,
}

#[derive(Debug, Default)]
struct Pass {
    id: u64,
    calls: VecDeque<v1::TrainingCall>,
    received_bytes: usize,
    received_calls: usize,
    /// The step of the pass's adapter, and the sum of its integer gradients.
    adapter: Option<(u32, Vec<i32>)>,
    witness: Sha256,
}

enum CallError {
    Stopped,
    Invalid(String),
}

impl From<StageError> for CallError {
    fn from(error: StageError) -> Self {
        match error {
            StageError::Stopped(_) => Self::Stopped,
            error => Self::Invalid(error.to_string()),
        }
    }
}

impl From<&str> for CallError {
    fn from(reason: &str) -> Self {
        Self::Invalid(reason.to_owned())
    }
}

impl TrainingStage {
    pub(crate) const fn new(stage: Stage) -> Self {
        Self { stage, passes: VecDeque::new() }
    }

    pub(crate) fn start(&mut self, id: u64) {
        self.passes.push_back(Pass { id, ..Pass::default() });
    }

    /// Appends encoded calls to a pass.
    pub(crate) fn push(&mut self, id: u64, bytes: &[u8]) -> Result<(), &'static str> {
        let Some(pass) = self.passes.iter_mut().find(|pass| pass.id == id) else { return Ok(()) };
        pass.received_bytes += bytes.len();
        if pass.received_bytes > PASS_BYTES_MAX {
            return Err("the calls of the pass are too large");
        }
        let decoded = bounded::decode::<v1::TrainingCalls>(bytes);
        let calls = decoded.map_err(|_| "the calls cannot be read")?.calls;
        pass.received_calls += calls.len();
        if pass.received_calls > PASS_CALLS_MAX {
            return Err("the pass has more than 32,768 calls");
        }
        pass.calls.extend(calls);
        Ok(())
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.passes.front().is_none_or(|pass| pass.calls.is_empty())
    }

    pub(crate) fn is_busy_with(&self, id: u64) -> bool {
        self.passes.iter().any(|pass| pass.id == id && !pass.calls.is_empty())
    }

    /// Ends a pass, and returns the hash of the inner activations of all its calls.
    pub(crate) fn remove(&mut self, id: u64) -> Option<Hash> {
        let index = self.passes.iter().position(|pass| pass.id == id)?;
        self.passes.remove(index).map(|pass| pass.witness.finish())
    }

    /// Runs the next call, if there is one.
    pub(crate) fn step(
        &mut self,
        throttle: &mut dyn Throttle,
    ) -> Result<Option<CallOutcome>, Stopped> {
        let Some(pass) = self.passes.front_mut() else { return Ok(None) };
        let Some(call) = pass.calls.pop_front() else { return Ok(None) };
        let outcome = match pass.run(&mut self.stage, call, throttle) {
            Ok(result) => Ok(v1::TrainingResults { results: vec![result] }.encode_to_vec()),
            Err(CallError::Invalid(reason)) => Err(reason),
            Err(CallError::Stopped) => return Err(Stopped),
        };
        Ok(Some((pass.id, outcome)))
    }
}

impl Pass {
    fn run(
        &mut self,
        stage: &mut Stage,
        call: v1::TrainingCall,
        throttle: &mut dyn Throttle,
    ) -> Result<v1::TrainingResult, CallError> {
        let values = |bytes: &[u8]| floats(bytes).ok_or("an array of the call is incomplete");
        let call = call.call.ok_or("the call is empty")?;
        if let Call::Adapter(v1::AdapterState { step, weights, second_moments, levels }) = call {
            let (weights, second_moments) = (values(&weights)?, values(&second_moments)?);
            let levels = values(&levels)?;
            stage.set_adapter(&StageAdapter { step, weights, second_moments, levels })?;
            self.adapter = Some((step, vec![0; stage.trainable_parameters()]));
            return Ok(v1::TrainingResult::default());
        }
        // The adapter of an earlier pass is not part of this one's evidence.
        let (step, sums) = self.adapter.as_mut().ok_or("the pass must begin with the adapter")?;
        let (Call::Forward(batch) | Call::Backward(batch) | Call::Loss(batch)) = &call else {
            let values = sums.iter().flat_map(|sum| sum.to_le_bytes()).collect();
            sums.fill(0);
            return Ok(v1::TrainingResult { values, loss: 0.0 });
        };
        let (hidden, gradient) = (values(&batch.hidden)?, values(&batch.gradient)?);
        let input = match hidden.is_empty() {
            true => StageInput::Tokens(&batch.tokens),
            false => StageInput::Hidden(&hidden),
        };
        let (output, loss, witness) = match call {
            Call::Forward(_) => {
                stage.forward(input, throttle).map(|of| (of.hidden, 0.0, of.witness))?
            }
            Call::Loss(_) => {
                let evaluated = stage.loss(input, &batch.targets, throttle)?;
                (Vec::new(), evaluated.loss, evaluated.witness)
            }
            _ => {
                let start = match gradient.is_empty() {
                    true => BackwardStart::Targets(&batch.targets),
                    false => BackwardStart::Gradient(&gradient),
                };
                let v1::StageBatch { position, examples, loss_tokens, .. } = *batch;
                let loss_tokens = loss_tokens as usize;
                let place = ExamplePlace { step: *step, position, examples, loss_tokens };
                let derived = stage.backward(input, start, place, sums, throttle)?;
                (derived.gradient, derived.loss.unwrap_or(0.0), derived.witness)
            }
        };
        let are_finite = |values: &[f32]| values.iter().all(|value| value.is_finite());
        if !loss.is_finite() || ![&hidden, &gradient, &output].iter().all(|of| are_finite(of)) {
            return Err(NOT_FINITE.into());
        }
        self.witness.update(&witness);
        Ok(v1::TrainingResult { values: float_bytes(&output), loss })
    }
}
