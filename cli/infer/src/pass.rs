//! Carries the micro-batches of one training step, or of one evaluation, through the stages of a
//! model, and checks the machines' receipts. This module does no I/O.
//!
//! All micro-batches are in flight at once, and each stage answers its calls in order. The buyer
//! keeps each stage's input, because the backward pass computes the forward pass again.

use crate::pipeline::{Sample, StageMachine};
use matrixai_answers::{PinnedModel, convert::float_bytes, evidence::EvidenceWriter};
use matrixai_language::{
    steps::pipeline::Sequence,
    transformer::{ExamplePlace, stage::StageAdapter},
};
use matrixai_proto::{
    bounded,
    v1::{self, training_call::Call},
};
use matrixai_protocol::{Hash, Sha256};
use prost::Message as _;
use std::{collections::VecDeque, mem};

const MALFORMED: &str = "it has sent a malformed result";

/// The call that a stage's next result answers, with the number of its micro-batch.
#[derive(Debug, Clone, Copy)]
enum Awaited {
    Adapter,
    Forward(usize),
    Backward(usize),
    Loss(usize),
    Gradient,
}

#[derive(Debug)]
struct StageTrace {
    machine: StageMachine,
    awaited: VecDeque<Awaited>,
    evidence: EvidenceWriter,
    sent: Sha256,
    /// The stage's input for each micro-batch whose backward pass is still to come.
    inputs: Vec<Vec<u8>>,
    /// The number of micro-batches whose last call has not been sent.
    remaining: usize,
    has_receipt: bool,
}

/// The results of a pass.
#[derive(Debug, Default)]
pub(crate) struct PassResults {
    /// The loss of each micro-batch in nats, and each stage's sum of integer gradients.
    pub(crate) losses: Vec<f64>,
    pub(crate) gradients: Vec<Vec<i32>>,
    pub(crate) samples: Vec<Sample>,
    /// Each stage's signed receipt.
    pub(crate) receipts: Vec<v1::StageReceipt>,
}

#[derive(Debug)]
pub(crate) struct TrainingPass<'a> {
    model: (&'a PinnedModel, &'a Hash),
    id: u32,
    /// The micro-batches, which have no place in an evaluation.
    batch: &'a [(Sequence, Option<ExamplePlace>)],
    stages: Vec<StageTrace>,
    /// The input that is to be sent, each for the stage with this number.
    pub(crate) outbox: Vec<(usize, v1::SequenceInput)>,
    pub(crate) results: PassResults,
}

impl<'a> TrainingPass<'a> {
    /// Starts a pass. Each stage comes with its adapter and with whether its pass is sampled for a
    /// check, which the machine cannot tell. A pass without micro-batches computes nothing, belongs
    /// to no step, and only makes the machines sign the adapter.
    pub(crate) fn new(
        model: (&'a PinnedModel, &'a Hash),
        id: u32,
        batch: &'a [(Sequence, Option<ExamplePlace>)],
        stages: Vec<(StageMachine, StageAdapter, bool)>,
    ) -> Self {
        let (losses, gradients) = (vec![0.0; batch.len()], vec![Vec::new(); stages.len()]);
        let receipts = vec![v1::StageReceipt::default(); stages.len()];
        let results = PassResults { losses, gradients, samples: Vec::new(), receipts };
        let mut pass = Self { model, id, batch, stages: Vec::new(), outbox: Vec::new(), results };
        for (stage, (machine, adapter, is_sampled)) in stages.into_iter().enumerate() {
            pass.stages.push(StageTrace {
                machine,
                awaited: VecDeque::new(),
                evidence: EvidenceWriter::new(is_sampled),
                sent: Sha256::new(),
                inputs: vec![Vec::new(); batch.len()],
                remaining: batch.len(),
                has_receipt: false,
            });
            let (id, start) = (id.into(), Some(v1::InferenceRequest::default()));
            pass.outbox.push((stage, v1::SequenceInput { id, start, ..Default::default() }));
            let state = v1::AdapterState {
                step: if batch.is_empty() { 0 } else { adapter.step },
                weights: float_bytes(&adapter.weights),
                second_moments: float_bytes(&adapter.second_moments),
                levels: float_bytes(&adapter.levels),
            };
            pass.call(stage, Awaited::Adapter, Call::Adapter(state));
            if batch.is_empty() {
                pass.close(stage);
            }
        }
        (0..batch.len()).for_each(|index| pass.forward(0, index, Vec::new()));
        pass
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.stages.iter().all(|trace| trace.has_receipt)
    }

    /// Returns a stage that owes a result or its receipt.
    pub(crate) fn awaited_stage(&self) -> usize {
        let owes = |of: &StageTrace| !of.awaited.is_empty() || of.remaining == 0 && !of.has_receipt;
        self.stages.iter().position(owes).unwrap_or(0)
    }

    fn call(&mut self, stage: usize, awaited: Awaited, call: Call) {
        let calls = vec![v1::TrainingCall { call: Some(call) }];
        let (hidden, trace) =
            (v1::TrainingCalls { calls }.encode_to_vec(), &mut self.stages[stage]);
        trace.evidence.push(&hidden);
        trace.awaited.push_back(awaited);
        let id = self.id.into();
        self.outbox.push((stage, v1::SequenceInput { id, hidden, ..Default::default() }));
    }

    /// Returns a stage's view of a micro-batch. Only the first stage is told the tokens, and only
    /// the last one the targets.
    fn stage_batch(&self, stage: usize, index: usize, hidden: Vec<u8>) -> v1::StageBatch {
        let (sequence, place) = &self.batch[index];
        let is_last = stage + 1 == self.stages.len();
        v1::StageBatch {
            tokens: if stage == 0 { sequence.tokens.clone() } else { Vec::new() },
            targets: if is_last { sequence.targets.clone() } else { Vec::new() },
            hidden,
            gradient: Vec::new(),
            position: place.map_or(0, |place| place.position),
            examples: place.map_or(0, |place| place.examples),
            loss_tokens: place.map_or(0, |place| place.loss_tokens as u64),
        }
    }

    fn forward(&mut self, stage: usize, index: usize, hidden: Vec<u8>) {
        let (is_last, trains) = (stage + 1 == self.stages.len(), self.batch[index].1.is_some());
        if trains {
            self.stages[stage].inputs[index].clone_from(&hidden);
            if is_last {
                return self.backward(stage, index, Vec::new());
            }
        }
        let batch = self.stage_batch(stage, index, hidden);
        match is_last {
            true => self.call(stage, Awaited::Loss(index), Call::Loss(batch)),
            false => self.call(stage, Awaited::Forward(index), Call::Forward(batch)),
        }
        if !trains {
            self.count_micro_batch(stage, false);
        }
    }

    fn backward(&mut self, stage: usize, index: usize, gradient: Vec<u8>) {
        let hidden = mem::take(&mut self.stages[stage].inputs[index]);
        let batch = v1::StageBatch { gradient, ..self.stage_batch(stage, index, hidden) };
        self.call(stage, Awaited::Backward(index), Call::Backward(batch));
        self.count_micro_batch(stage, true);
    }

    /// Notes that a stage has had its last call for a micro-batch, and closes it after the last
    /// one.
    fn count_micro_batch(&mut self, stage: usize, trains: bool) {
        self.stages[stage].remaining -= 1;
        if self.stages[stage].remaining > 0 {
            return;
        }
        if trains {
            self.call(stage, Awaited::Gradient, Call::Gradient(true));
        }
        self.close(stage);
    }

    fn close(&mut self, stage: usize) {
        let id = self.id.into();
        self.outbox.push((stage, v1::SequenceInput { id, close: true, ..Default::default() }));
    }

    /// Handles a stage's output for this pass.
    ///
    /// # Errors
    /// Returns the way in which the stage's machine has broken the protocol.
    pub(crate) fn on_output(
        &mut self,
        stage: usize,
        output: v1::SequenceOutput,
    ) -> Result<(), &'static str> {
        self.stages[stage].sent.update(&output.hidden);
        let decoded: v1::TrainingResults =
            bounded::decode(&output.hidden).map_err(|_| MALFORMED)?;
        decoded.results.into_iter().try_for_each(|result| self.on_result(stage, result))?;
        if output.signature.is_empty() {
            return Ok(());
        }
        let trace = &mut self.stages[stage];
        if trace.remaining > 0 || !trace.awaited.is_empty() || trace.has_receipt {
            return Err("it has sent its receipt at the wrong time");
        }
        let output_sha256 = mem::take(&mut trace.sent).finish().into();
        let answer = v1::Answer { output_sha256, ..Default::default() };
        let input = (mem::take(&mut trace.evidence), &v1::InferenceRequest::default(), &[][..]);
        let signed = (output.seal, output.signature);
        let (receipt, sample) = trace.machine.receipt(self.model, input, answer, signed)?;
        self.results.samples.extend(sample);
        self.results.receipts[stage] = receipt;
        trace.has_receipt = true;
        Ok(())
    }

    fn on_result(&mut self, stage: usize, result: v1::TrainingResult) -> Result<(), &'static str> {
        let v1::TrainingResult { values, loss } = result;
        let awaited = self.stages[stage].awaited.pop_front().ok_or(MALFORMED)?;
        let (words, is_last) = (values.as_chunks().0, stage + 1 == self.stages.len());
        let rows = match awaited {
            Awaited::Gradient => {
                self.results.gradients[stage] =
                    words.iter().copied().map(i32::from_le_bytes).collect();
                return Ok(());
            }
            Awaited::Backward(_) if stage == 0 => 0,
            Awaited::Forward(index) | Awaited::Backward(index) => self.batch[index].0.tokens.len(),
            Awaited::Adapter | Awaited::Loss(_) => 0,
        };
        // A bad array is refused here, so that the stage that would receive it is not blamed.
        if values.len() != 4 * rows * self.model.0.shape.width()
            || !words.iter().all(|word| f32::from_le_bytes(*word).is_finite())
            || !loss.is_finite()
        {
            return Err(MALFORMED);
        }
        if let (Awaited::Backward(index) | Awaited::Loss(index), true) = (awaited, is_last) {
            self.results.losses[index] = loss;
        }
        match awaited {
            Awaited::Forward(index) => self.forward(stage + 1, index, values),
            Awaited::Backward(index) if stage > 0 => self.backward(stage - 1, index, values),
            _ => {}
        }
        Ok(())
    }
}
