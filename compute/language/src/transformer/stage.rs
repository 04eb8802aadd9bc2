//! A pipeline stage, which trains the LoRA adapters of a range of layers and loads no other layers.
//!
//! Every call is a pure function of its arguments and of the last [`StageAdapter`]. The backward
//! pass recomputes the forward pass, so micro-batches may arrive in any order, and another machine
//! can repeat or check any single call. A micro-batch is one sequence, because step-synchronous
//! training rounds the gradient of each example separately (protocol.md §2.10).
//!
//! Hidden states and gradients that are not finite are accepted, since honest stages produce them
//! when training diverges. The divergence then shows in the loss, as it does on one machine.

mod messages;

pub use messages::{
    BackwardOutput, BackwardStart, ForwardOutput, LossOutput, NO_TARGET, StageAdapter, StageError,
    StageInput,
};

use super::{
    ExamplePlace, ModelLoadError, Transformer, WRONG_FILES, WeightFile,
    layers::Layers,
    lora_plan,
    micro_batch::MicroBatch,
    pass::{OnStage, Pass},
    rounding::TensorLevel,
    store::ParameterStore,
    synchronous::GradientWork,
    witness::Witness,
};
use matrixai_kernels::{
    Stopped, Throttle, Unthrottled,
    exact::ThreadPool,
    gpu::exact::{ComputeDevice, DeviceError},
};
use matrixai_protocol::{language::LanguageSpec, spec::BATCH_MAX};
use std::ops::Range;

/// A range of a model's layers with their LoRA adapters. The first stage also has the embeddings,
/// and the last stage has the final norm and the output head.
#[derive(Debug)]
pub struct Stage {
    /// A model whose store holds only this stage's tensors. Of the optimiser's arrays, the first
    /// moments are never written and so take no physical memory.
    model: Transformer,
    layers: Range<usize>,
    /// The step of the adapter's weights, once they have been set.
    step: Option<u32>,
}

/// The forward and the backward pass of a micro-batch through a stage.
struct StageWork<'a> {
    input: (&'a MicroBatch, Option<&'a [f32]>),
    layers: &'a Range<usize>,
    start: BackwardStart<'a>,
    place: ExamplePlace,
}

impl GradientWork for StageWork<'_> {
    /// The gradient of the input, the loss and the witness of the forward pass.
    type Output = (Vec<f32>, Option<f64>, Witness);

    fn run<L: Layers>(
        self,
        pass: &mut Pass<'_, L>,
        on_stage: &mut OnStage<'_, L>,
    ) -> Result<Self::Output, Stopped> {
        let Self { input: (micro_batch, hidden), layers, start, place } = self;
        let mut witness = pass.layers_forward((micro_batch, hidden), layers, true)?;
        let loss = if let BackwardStart::Gradient(gradient) = start {
            pass.set_stream_gradient(gradient);
            None
        } else {
            let share = 1.0 / place.loss_tokens as f32;
            Some(pass.output_loss(micro_batch, Some(share), &mut witness)?)
        };
        pass.layers_backward(micro_batch, layers, on_stage)?;
        let gradient = if hidden.is_some() { pass.stream(true)? } else { Vec::new() };
        Ok((gradient, loss, witness))
    }
}

impl Stage {
    /// Loads a range of layers. `base` holds all of the spec's base model files in order, but only
    /// their headers and this stage's tensors are read. If a tied matrix is stored twice, the
    /// embedding is read. The files must not change while the stage exists.
    ///
    /// # Errors
    /// Fails if the spec is invalid or has no LoRA adapter, the range is empty or exceeds the
    /// model, the headers do not list exactly the model's tensors, or a weight of this stage is not
    /// finite.
    pub fn load(
        spec: &LanguageSpec,
        base: &[WeightFile],
        layers: Range<usize>,
        mut thread_pool: ThreadPool,
    ) -> Result<Self, ModelLoadError> {
        let (plan, count) = (lora_plan(spec)?, spec.decoder.layers as usize);
        if layers.is_empty() || layers.end > count {
            let reason = format!("{layers:?} is not a range of its {count} layers");
            return Err(ModelLoadError::Spec(reason));
        }
        if spec.base.as_ref().map_or(0, |base| base.files.len()) != base.len() {
            return Err(ModelLoadError::Spec(WRONG_FILES.into()));
        }
        let store = ParameterStore::of_layers(
            &plan,
            base,
            &layers,
            &mut thread_pool.scope(&mut Unthrottled),
        )?;
        let mut model = Transformer::assemble(spec, plan, store, thread_pool);
        model.rounder.offset = model.plan.adapter_ranges(&layers)[1].start;
        Ok(Self { model, layers, step: None })
    }

    /// Moves a stage that has no adapter yet to a device.
    ///
    /// # Errors
    /// Fails if the device fails or has too little memory.
    pub fn on_device(self, device: &ComputeDevice) -> Result<Self, DeviceError> {
        let model = self.model.without_activations(device);
        model.confirm().map(|()| Self { model, ..self })
    }

    /// Works like [`Transformer::confirm`].
    ///
    /// # Errors
    /// Returns the device's failure.
    pub fn confirm(&self) -> Result<(), DeviceError> {
        self.model.confirm()
    }

    /// Returns the number of adapter weights in this stage's layers.
    #[must_use]
    pub fn trainable_parameters(&self) -> usize {
        self.model.parameters()
    }

    /// Sets the adapter for all following calls.
    ///
    /// # Errors
    /// Fails without changing the stage if an array has the wrong length, a weight is not finite,
    /// or a moment or a level is negative or NaN.
    pub fn set_adapter(&mut self, adapter: &StageAdapter) -> Result<(), StageError> {
        let StageAdapter { step, weights, second_moments, levels } = adapter;
        check_length("adapter weights", weights.len(), self.trainable_parameters())?;
        check_length("second moments", second_moments.len(), self.trainable_parameters())?;
        check_length("levels", levels.len(), 2 * self.model.layout().len())?;
        require(weights.iter().all(|w| w.is_finite()), "an adapter weight is NaN or infinite")?;
        require(
            second_moments.iter().chain(levels).all(|&value| value >= 0.0),
            "a second moment or a level is negative or NaN",
        )?;
        self.model.set_parameters(weights);
        self.model.optimiser.moments[1].copy_from_slice(second_moments);
        for (to, &[floor, level]) in self.model.rounder.levels.iter_mut().zip(levels.as_chunks().0)
        {
            *to = TensorLevel { floor, level };
        }
        self.model.upload_optimiser();
        self.step = Some(*step);
        Ok(())
    }

    /// Computes the input of the next stage. The last stage needs no such call, because
    /// [`Stage::backward`] and [`Stage::loss`] include the forward pass.
    ///
    /// # Errors
    /// Fails if no adapter is set, the input is malformed, or the throttle cancels the computation.
    pub fn forward(
        &mut self,
        input: StageInput<'_>,
        throttle: &mut dyn Throttle,
    ) -> Result<ForwardOutput, StageError> {
        let (micro_batch, hidden) = self.micro_batch(input)?;
        with_pass!(self.model, throttle, |pass| {
            let witness = pass.layers_forward((&micro_batch, hidden), &self.layers, false)?;
            Ok(ForwardOutput { hidden: pass.stream(false)?, witness: witness.finish() })
        })
    }

    /// Evaluates a sequence in the last stage. `targets` holds the id that each token should
    /// predict, or [`NO_TARGET`].
    ///
    /// # Errors
    /// Fails like [`Stage::forward`], if the targets are malformed, and in any other stage.
    pub fn loss(
        &mut self,
        input: StageInput<'_>,
        targets: &[u32],
        throttle: &mut dyn Throttle,
    ) -> Result<LossOutput, StageError> {
        let (mut micro_batch, hidden) = self.micro_batch(input)?;
        self.add_targets(&mut micro_batch, targets)?;
        with_pass!(self.model, throttle, |pass| {
            let mut witness = pass.layers_forward((&micro_batch, hidden), &self.layers, false)?;
            let loss = pass.output_loss(&micro_batch, None, &mut witness)?;
            Ok(LossOutput { loss, witness: witness.finish() })
        })
    }

    /// Runs the forward and the backward pass, and adds the adapter's integer gradient to `sums`,
    /// which has [`Stage::trainable_parameters`] entries. The same `sums` may collect any of a
    /// step's micro-batches, so that a machine sends one gradient for all of them.
    ///
    /// # Errors
    /// Fails without changing `sums` if an argument is malformed, or the adapter is not that of the
    /// micro-batch's step. If the throttle cancels the computation, `sums` is invalid.
    pub fn backward(
        &mut self,
        input: StageInput<'_>,
        start: BackwardStart<'_>,
        place: ExamplePlace,
        sums: &mut [i32],
        throttle: &mut dyn Throttle,
    ) -> Result<BackwardOutput, StageError> {
        let (mut micro_batch, hidden) = self.micro_batch(input)?;
        match start {
            BackwardStart::Targets(targets) => self.add_targets(&mut micro_batch, targets)?,
            BackwardStart::Gradient(gradient) => {
                require(!self.is_last(), "the last stage needs targets instead of a gradient")?;
                let wanted = micro_batch.rows() * self.model.plan.stream().width();
                check_length("incoming gradients", gradient.len(), wanted)?;
            }
        }
        self.check_place(&place, micro_batch.targets.len())?;
        check_length("gradient sums", sums.len(), self.trainable_parameters())?;

        let work = StageWork { input: (&micro_batch, hidden), layers: &self.layers, start, place };
        let ((gradient, loss, mut witness), digests) =
            self.model.round(work, (&place, &[0; 32]), (sums, &mut |_, _| {}), throttle)?;
        witness.add_digest(&self.model.digest(digests)?);
        self.model.collect_sums(sums)?;
        Ok(BackwardOutput { gradient, loss, witness: witness.finish() })
    }

    /// Validates an input, and returns its micro-batch without targets and its hidden states.
    fn micro_batch<'a>(
        &self,
        input: StageInput<'a>,
    ) -> Result<(MicroBatch, Option<&'a [f32]>), StageError> {
        self.step.ok_or(StageError::NoAdapter)?;
        let (mut micro_batch, width) = (MicroBatch::default(), self.model.plan.stream().width());
        match input {
            StageInput::Tokens(ids) => {
                require(self.layers.start == 0, "only the first stage takes token ids")?;
                self.check_tokens(ids.len())?;
                ids.iter().try_for_each(|&id| self.check_id(id))?;
                micro_batch.push(ids, 0);
                Ok((micro_batch, None))
            }
            StageInput::Hidden(hidden) => {
                require(self.layers.start > 0, "the first stage takes token ids")?;
                let tokens = hidden.len().div_ceil(width);
                self.check_tokens(tokens)?;
                check_length("hidden states", hidden.len(), tokens * width)?;
                // Only the embedding reads the ids, so a later stage is never told them.
                micro_batch.push(&vec![0; tokens], 0);
                Ok((micro_batch, Some(hidden)))
            }
        }
    }

    fn add_targets(&self, micro_batch: &mut MicroBatch, targets: &[u32]) -> Result<(), StageError> {
        require(self.is_last(), "only the last stage takes targets")?;
        check_length("targets", targets.len(), micro_batch.rows())?;
        let counted = targets.iter().copied().enumerate().filter(|&(_, id)| id != NO_TARGET);
        micro_batch.targets.extend(counted);
        require(!micro_batch.targets.is_empty(), "no token has a target")?;
        micro_batch.targets.iter().try_for_each(|&(_, id)| self.check_id(id))
    }

    fn check_place(&self, place: &ExamplePlace, targets: usize) -> Result<(), StageError> {
        if let Some(held) = self.step.filter(|&held| held != place.step) {
            return Err(StageError::Step { found: place.step, held });
        }
        require(place.examples <= BATCH_MAX, "the batch has more examples than a job allows")?;
        require(place.position < place.examples, "the example's position is outside its batch")?;
        require(place.loss_tokens >= targets.max(1), "the batch has too few targets")
    }

    const fn check_tokens(&self, found: usize) -> Result<(), StageError> {
        let max = self.model.tokens_max;
        if found == 0 || found > max { Err(StageError::Tokens { found, max }) } else { Ok(()) }
    }

    const fn check_id(&self, id: u32) -> Result<(), StageError> {
        if id < self.model.plan.decoder.vocabulary { Ok(()) } else { Err(StageError::TokenId(id)) }
    }

    const fn is_last(&self) -> bool {
        self.layers.end == self.model.plan.decoder.layers as usize
    }
}

impl Transformer {
    /// Returns the part of the LoRA adapter that belongs to a valid range of layers.
    pub(crate) fn stage_adapter(&self, step: u32, layers: &Range<usize>) -> StageAdapter {
        let [levels, values] = self.plan.adapter_ranges(layers);
        let levels = self.rounder.levels[levels].iter();
        StageAdapter {
            step,
            weights: self.trained()[values.clone()].to_vec(),
            second_moments: self.optimiser.moments[1][values].to_vec(),
            levels: levels.flat_map(|tensor| [tensor.floor, tensor.level]).collect(),
        }
    }
}

const fn check_length(what: &'static str, found: usize, wanted: usize) -> Result<(), StageError> {
    if found == wanted { Ok(()) } else { Err(StageError::Length { what, found, wanted }) }
}

const fn require(condition: bool, reason: &'static str) -> Result<(), StageError> {
    if condition { Ok(()) } else { Err(StageError::Invalid(reason)) }
}
