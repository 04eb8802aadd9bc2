//! The client's side of LoRA training in pipeline stages. The client holds the adapter and the
//! optimiser but no base weights, and gets the same bits as a [`super::LocalTrainer`].
//!
//! A step has four parts:
//!
//! 1. Each [`Stage`](crate::transformer::stage::Stage) gets its [`PipelineTrainer::stage_adapter`].
//! 2. Each of the [`PipelineTrainer::micro_batches`] goes forward through the stages and then
//!    backward. The client keeps each stage's input, which the backward pass needs again.
//! 3. The results go to [`PipelineTrainer::add_gradients`] and [`PipelineTrainer::add_loss`].
//! 4. [`PipelineTrainer::finish_step`] updates the adapter.
//!
//! Gradients and losses are summed as integers, so neither the order of the results nor the
//! division of the layers matters, and both may change within a step.

#[cfg(test)]
mod tests;

use super::{apply, checkpoint::StepCheckpoint, nats};
use crate::{
    rounds::run::{BatchSampler, TrainingRun},
    tokens::Example,
    transformer::{
        BadCheckpoint, ExamplePlace, ModelLoadError, StepOutcome, Transformer, WeightFile,
        stage::{NO_TARGET, StageAdapter},
    },
};
use matrixai_kernels::Unthrottled;
use matrixai_protocol::steps::gradient_limit;
use std::ops::Range;

/// An example in the form that the stages take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sequence {
    /// The input of the first stage.
    pub tokens: Vec<u32>,
    /// The id that each token should predict, or [`NO_TARGET`], for the last stage.
    pub targets: Vec<u32>,
}

/// The reason why a [`PipelineTrainer`] has refused a call. A refused call changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PipelineError {
    #[error("{0:?} is not a range of the model's layers")]
    Layers(Range<usize>),
    #[error("the result belongs to step {found}, but the training is at step {current}")]
    Step { found: u32, current: u32 },
    #[error("the step has no micro-batch {0}")]
    Position(u32),
    #[error("the result of micro-batch {0} has already been added")]
    Duplicate(u32),
    #[error("the result has {found} values, but {wanted} are needed")]
    Length { found: usize, wanted: usize },
    #[error("a gradient is larger than its micro-batches can produce")]
    Magnitude,
    #[error("the step cannot be finished, because a result of micro-batch {0} is missing")]
    Missing(u32),
    #[error("the training has already taken all its steps")]
    Finished,
}

/// Trains a LoRA adapter with the gradients that pipeline stages compute.
#[derive(Debug)]
pub struct PipelineTrainer<'a> {
    training_run: TrainingRun<'a>,
    sampler: BatchSampler<'a>,
    /// The adapter and its optimiser, in a model without base weights.
    model: Transformer,
    step: u32,
    batch: Vec<Example<'a>>,
    /// The sum of the integer gradients that have been added in this step.
    total: Vec<i32>,
    /// The results of each of the step's micro-batches.
    received: Vec<Received>,
}

#[derive(Debug)]
struct Received {
    place: ExamplePlace,
    /// Whether the gradient of each layer has been added.
    layers: Vec<bool>,
    /// The micro-batch's part of the step's loss, in [`matrixai_protocol::steps::LOSS_UNITS`].
    loss: Option<u64>,
}

impl From<&Example<'_>> for Sequence {
    fn from(example: &Example<'_>) -> Self {
        let next = example.ids.iter().zip(example.loss_mask).skip(1);
        Self {
            tokens: example.ids[..example.tokens()].to_vec(),
            targets: next.map(|(&id, &counts)| if counts { id } else { NO_TARGET }).collect(),
        }
    }
}

impl<'a> PipelineTrainer<'a> {
    /// Starts a job at step 0. `adapter` is the file from which the spec continues, if it names
    /// one. The optimiser uses at most `threads` threads.
    ///
    /// # Errors
    /// Fails if the model's spec is invalid, the job is not step-synchronous or trains no LoRA
    /// adapter, or the file does not hold exactly the adapter's tensors with finite values.
    pub fn new(
        training_run: TrainingRun<'a>,
        adapter: Option<&WeightFile>,
        threads: usize,
    ) -> Result<Self, ModelLoadError> {
        if !training_run.spec.sync.is_step() {
            let reason = "training in pipeline stages must be step-synchronous";
            return Err(ModelLoadError::Spec(reason.into()));
        }
        let seed = training_run.weights_seed();
        let model = Transformer::without_base(training_run.language, adapter, &seed, threads)?;
        let mut trainer = Self {
            training_run,
            sampler: training_run.sampler(),
            total: vec![0; model.parameters()],
            model,
            step: 0,
            batch: Vec::new(),
            received: Vec::new(),
        };
        trainer.restart_step();
        Ok(trainer)
    }

    /// Returns the number of finished steps, which is also the index of the current step.
    #[must_use]
    pub const fn step(&self) -> u32 {
        self.step
    }

    /// Returns the current step's micro-batches, of which there are none after the last step.
    #[must_use]
    pub fn micro_batches(&self) -> Vec<(Sequence, ExamplePlace)> {
        let places = self.received.iter().map(|received| received.place);
        self.batch.iter().map(Sequence::from).zip(places).collect()
    }

    /// Returns the current adapter of a range of layers.
    ///
    /// # Errors
    /// Fails if the range is empty or exceeds the model.
    pub fn stage_adapter(&self, layers: Range<usize>) -> Result<StageAdapter, PipelineError> {
        self.check_layers(&layers)?;
        Ok(self.model.stage_adapter(self.step, &layers))
    }

    /// Adds the sum of the integer gradients that a stage has computed for the micro-batches at
    /// `places`.
    ///
    /// # Errors
    /// Fails if the range or a place is not part of the current step, one of the gradients has been
    /// added before, or `sums` has the wrong length or an impossible value.
    pub fn add_gradients(
        &mut self,
        layers: Range<usize>,
        places: &[ExamplePlace],
        sums: &[i32],
    ) -> Result<(), PipelineError> {
        self.check_layers(&layers)?;
        let mut is_named = vec![false; self.received.len()];
        for place in places {
            let index = self.index_of(place)?;
            if std::mem::replace(&mut is_named[index], true)
                || self.received[index].layers[layers.clone()].contains(&true)
            {
                return Err(PipelineError::Duplicate(place.position));
            }
        }
        let before = |layer| self.training_run.language.adapter_parameters(0..layer) as usize;
        let total = &mut self.total[before(layers.start)..before(layers.end)];
        if sums.len() != total.len() {
            return Err(PipelineError::Length { found: sums.len(), wanted: total.len() });
        }
        // Within this limit, the total of a whole batch cannot overflow.
        let limit = gradient_limit(self.training_run.spec.batch) * places.len() as i32;
        if !sums.iter().all(|sum| (-limit..=limit).contains(sum)) {
            return Err(PipelineError::Magnitude);
        }
        total.iter_mut().zip(sums).for_each(|(total, sum)| *total += sum);
        for place in places {
            self.received[place.position as usize].layers[layers.clone()].fill(true);
        }
        Ok(())
    }

    /// Adds the loss that the last stage's backward pass has returned for a micro-batch, in nats.
    ///
    /// # Errors
    /// Fails if the place is not part of the current step, or its loss has been added before.
    pub fn add_loss(&mut self, place: ExamplePlace, loss: f64) -> Result<(), PipelineError> {
        let index = self.index_of(&place)?;
        let received = &mut self.received[index];
        if received.loss.is_some() {
            return Err(PipelineError::Duplicate(place.position));
        }
        received.loss = Some(received.place.loss_units(loss));
        Ok(())
    }

    /// Updates the adapter and begins the next step. The outcome's loss is NaN if an example's loss
    /// is not finite.
    ///
    /// # Errors
    /// Fails if a gradient or a loss is missing, or the job has no further step.
    pub fn finish_step(&mut self) -> Result<StepOutcome, PipelineError> {
        if self.received.is_empty() {
            return Err(PipelineError::Finished);
        }
        let losses = self.received.iter().map(|Received { place, layers, loss }| {
            loss.filter(|_| !layers.contains(&false)).ok_or(PipelineError::Missing(place.position))
        });
        let units = losses.sum::<Result<u64, _>>()?;
        let Self { training_run, model, step, total, .. } = self;
        let finite = apply(training_run, model, *step, total, &mut Unthrottled)
            .expect("an unthrottled computation cannot be cancelled");
        self.step += 1;
        self.restart_step();
        Ok(StepOutcome { loss: nats(units), finite })
    }

    /// Discards all results of the current step, for example after a check has found a false one.
    pub fn restart_step(&mut self) {
        self.total.fill(0);
        self.batch.clear();
        if self.step < self.training_run.spec.steps() {
            self.batch = self.sampler.batch(self.step.into(), 0).to_vec();
        }
        let (first, layers) = (ExamplePlace::new(self.step, &self.batch, 0), self.layer_count());
        let empty = |position| Received {
            place: ExamplePlace { position, ..first },
            layers: vec![false; layers],
            loss: None,
        };
        self.received = (0..first.examples).map(empty).collect();
    }

    /// Returns the sequences on which the validation loss is evaluated.
    #[must_use]
    pub fn validation_sequences(&self) -> Vec<Sequence> {
        let [_, validation] = self.training_run.eval_examples();
        validation.iter().map(Sequence::from).collect()
    }

    /// Returns the mean validation loss per target in nats, or NaN without a validation set.
    /// `losses` holds the last stage's loss for each of the
    /// [`PipelineTrainer::validation_sequences`], in their order.
    ///
    /// # Errors
    /// Fails if there is not exactly one loss per sequence.
    pub fn validation_loss(&self, losses: &[f64]) -> Result<f64, PipelineError> {
        let [_, validation] = self.training_run.eval_examples();
        if losses.len() != validation.len() {
            return Err(PipelineError::Length { found: losses.len(), wanted: validation.len() });
        }
        let targets: usize = validation.iter().map(Example::loss_tokens).sum();
        let mean = losses.iter().fold(0.0, |total, loss| total + loss) / targets as f64;
        // The NaN is canonicalised, because CPUs produce NaNs with different bits.
        Ok(if mean.is_nan() { f64::NAN } else { mean })
    }

    /// Returns the adapter's weights, as [`Transformer::trained`] does.
    #[must_use]
    pub fn trained(&self) -> &[f32] {
        self.model.trained()
    }

    /// Returns the adapter as a model without base weights, which can be saved but not run.
    pub const fn adapter_model(&mut self) -> &mut Transformer {
        &mut self.model
    }

    /// Serialises the adapter as an `adapter_model.safetensors`.
    #[must_use]
    pub fn to_safetensors(&self) -> Vec<u8> {
        self.model.to_safetensors()
    }

    /// Saves the adapter and the optimiser's state at the start of the current step.
    #[must_use]
    pub fn checkpoint(&self) -> StepCheckpoint {
        StepCheckpoint::of(&self.model)
    }

    /// Returns to the start of `step`, at which `checkpoint` was saved.
    ///
    /// # Errors
    /// Fails without changing the trainer if the checkpoint belongs to an adapter of another size.
    pub fn restore(&mut self, step: u32, checkpoint: &StepCheckpoint) -> Result<(), BadCheckpoint> {
        checkpoint.restore(&mut self.model)?;
        self.step = step;
        self.restart_step();
        Ok(())
    }

    const fn layer_count(&self) -> usize {
        self.training_run.language.decoder.layers as usize
    }

    fn check_layers(&self, layers: &Range<usize>) -> Result<(), PipelineError> {
        let is_valid = !layers.is_empty() && layers.end <= self.layer_count();
        if is_valid { Ok(()) } else { Err(PipelineError::Layers(layers.clone())) }
    }

    fn index_of(&self, place: &ExamplePlace) -> Result<usize, PipelineError> {
        if place.step != self.step {
            return Err(PipelineError::Step { found: place.step, current: self.step });
        }
        let index = place.position as usize;
        let is_known = self.received.get(index).is_some_and(|received| received.place == *place);
        if is_known { Ok(index) } else { Err(PipelineError::Position(place.position)) }
    }
}
