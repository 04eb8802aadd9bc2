//! A GPT-2 or Llama-style decoder that trains with bit-identical results on every machine (§2.9).
//!
//! `reference` defines those results in plain loops and is compiled only for tests. The other
//! modules compute them with the SIMD kernels or on a GPU.

/// Evaluates an expression with a pass on the model's device, whose type depends on that device.
macro_rules! with_pass {
    ($model:expr, $throttle:expr, |$pass:ident| $work:expr) => {
        if let Some(gpu) = &mut $model.gpu {
            let $pass = &mut gpu.pass((&$model.plan, &$model.store), $throttle);
            $work
        } else {
            let $pass = &mut $model.cpu_pass($throttle).0;
            $work
        }
    };
}

mod attention;
mod buffers;
mod costs;
mod cpu;
mod extended;
mod files;
mod gpu;
mod initialisation;
mod layers;
mod micro_batch;
mod objective_state;
mod objectives;
mod optimiser;
mod pass;
#[cfg(test)]
mod reference;
mod rounding;
mod sampler;
mod sharing;
pub mod stage;
mod store;
mod synchronous;
#[cfg(test)]
pub(crate) mod tests;
mod turns;
pub mod units;
mod witness;

pub use attention::KvCache;
pub use matrixai_model::{
    ModelLoadError, WeightFile,
    plan::{Initialiser, TensorInfo},
};
pub use objective_state::{SamplingReport, ScoredSample};
pub use optimiser::BadCheckpoint;
pub use rounding::{ExampleOutcome, ExamplePlace, PlacedExample};
pub use sharing::ActivationTurns;

use crate::tokens::Example;
use attention::Attention;
use cpu::{CpuLayers, CpuScratch};
use gpu::GpuModel;
use matrixai_kernels::{
    Stopped, Throttle, Unthrottled,
    exact::{Floats, InstructionSet, ThreadPool},
    gpu::exact::{ComputeDevice, DeviceError},
};
use matrixai_model::plan::Plan;
use matrixai_protocol::{
    Hash,
    language::{Decoder, LanguageSpec},
};
use objective_state::ObjectiveState;
use optimiser::Optimiser;
use pass::{Activations, Pass, mean_loss};
use rounding::{Rounder, TensorLevel};
use std::collections::BTreeMap;
use store::{ParameterStore, UNTHROTTLED};

const WRONG_FILES: &str = "the given files are not those that its spec names";

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct StepOutcome {
    /// The mean loss per token before the training step updated the weights, in nats.
    pub loss: f64,
    /// Whether all weights are finite after the update. If not, training has diverged and the
    /// weights' bits are unspecified.
    pub finite: bool,
}

/// A transformer model with its optimiser and thread pool.
///
/// Methods that take token ids panic if an id is outside the vocabulary or a sequence exceeds
/// GPT-2's learned positions: see [`crate::tokens::TokenDataset::check_against`].
///
/// On a GPU and in GRPO, `Stopped` may also mean that the model has failed. Nothing that such a model has
/// computed may be signed or saved until [`Transformer::confirm`] has succeeded.
#[derive(Debug)]
pub struct Transformer {
    plan: Plan,
    store: ParameterStore,
    optimiser: Optimiser,
    rounder: Rounder,
    attention: Attention,
    activations: Activations<Floats>,
    scratch: CpuScratch,
    thread_pool: ThreadPool,
    /// The maximum number of tokens in a sequence.
    tokens_max: usize,
    /// The model's state on a GPU. If there is one, the weights, moments and levels above are unused.
    gpu: Option<Box<GpuModel>>,
    /// The activations that the model shares with another, in place of its own.
    turns: Option<ActivationTurns>,
    objective: Option<Box<ObjectiveState>>,
}

impl Transformer {
    /// Loads a model. `base` holds the contents of the spec's base model files in order, and
    /// `adapter` that of its adapter; the caller must have verified their hashes. Weights that the
    /// files do not provide are initialised from `seed`. The model uses at most `threads` threads,
    /// and no more than a throttle allows.
    ///
    /// # Errors
    /// Fails if the spec is invalid, or the files do not hold exactly the model's tensors with
    /// finite values.
    pub fn new(
        spec: &LanguageSpec,
        base: &[&[u8]],
        adapter: Option<&[u8]>,
        seed: &Hash,
        threads: usize,
    ) -> Result<Self, ModelLoadError> {
        Self::with_thread_pool(
            spec,
            base,
            adapter,
            seed,
            ThreadPool::new(InstructionSet::fastest(), threads),
        )
    }

    /// Works like [`Transformer::new`], but with the caller's thread pool.
    ///
    /// # Errors
    /// Fails in the same cases as [`Transformer::new`].
    pub fn with_thread_pool(
        spec: &LanguageSpec,
        base: &[&[u8]],
        adapter: Option<&[u8]>,
        seed: &Hash,
        thread_pool: ThreadPool,
    ) -> Result<Self, ModelLoadError> {
        let copy = |bytes: &[u8]| WeightFile::from(bytes.to_vec());
        let base: Vec<_> = base.iter().copied().map(copy).collect();
        Self::load(spec, &base, adapter.map(copy).as_ref(), seed, thread_pool)
    }

    /// Works like [`Transformer::new`], but does not copy the files. Frozen matrices are multiplied
    /// straight from them, so the files must not change while the model exists.
    ///
    /// # Errors
    /// Fails in the same cases as [`Transformer::new`].
    pub fn from_files(
        spec: &LanguageSpec,
        base: &[WeightFile],
        adapter: Option<&WeightFile>,
        seed: &Hash,
        threads: usize,
    ) -> Result<Self, ModelLoadError> {
        Self::load(spec, base, adapter, seed, ThreadPool::new(InstructionSet::fastest(), threads))
    }

    fn load(
        spec: &LanguageSpec,
        base: &[WeightFile],
        adapter: Option<&WeightFile>,
        seed: &Hash,
        mut thread_pool: ThreadPool,
    ) -> Result<Self, ModelLoadError> {
        spec.validate().map_err(|error| ModelLoadError::Spec(error.to_string()))?;
        if spec.base.as_ref().map_or(0, |base| base.files.len()) != base.len()
            || (spec.adapter().is_some() && adapter.is_none())
        {
            return Err(ModelLoadError::Spec(WRONG_FILES.into()));
        }
        let plan = Plan::of_training(spec);
        let store = ParameterStore::new(
            &plan,
            base,
            adapter.cloned(),
            seed,
            &mut thread_pool.scope(&mut Unthrottled),
        )?;
        let objective = ObjectiveState::new(spec, base, &store)?;
        Ok(Self { objective, ..Self::assemble(spec, plan, store, thread_pool) })
    }

    /// Loads only a model's LoRA adapter and its optimiser. The result can apply a step's total,
    /// and can be saved and restored, but panics in a forward pass.
    pub(crate) fn without_base(
        spec: &LanguageSpec,
        adapter: Option<&WeightFile>,
        seed: &Hash,
        threads: usize,
    ) -> Result<Self, ModelLoadError> {
        let plan = lora_plan(spec)?;
        if spec.adapter().is_some() && adapter.is_none() {
            return Err(ModelLoadError::Spec(WRONG_FILES.into()));
        }
        let mut thread_pool = ThreadPool::new(InstructionSet::fastest(), threads);
        let store = ParameterStore::of_adapters(
            &plan,
            adapter.cloned(),
            seed,
            &mut thread_pool.scope(&mut Unthrottled),
        )?;
        Ok(Self::assemble(spec, plan, store, thread_pool))
    }

    fn assemble(
        spec: &LanguageSpec,
        plan: Plan,
        store: ParameterStore,
        thread_pool: ThreadPool,
    ) -> Self {
        Self {
            optimiser: Optimiser::new(spec.optimiser, store.trained().len()),
            rounder: Rounder::new(&plan, &store),
            attention: Attention::new(&plan),
            activations: Activations::default(),
            scratch: Default::default(),
            plan,
            store,
            thread_pool,
            tokens_max: spec.sequence as usize,
            gpu: None,
            turns: None,
            objective: None,
        }
    }

    /// Makes a model that is not on a GPU yet recompute its activations, whatever its spec says. No
    /// result changes.
    #[must_use]
    pub fn recomputing(mut self) -> Self {
        self.plan.options.recompute = true;
        self
    }

    /// Moves a model that has taken no step to a device. Its sequences may then have at most the
    /// spec's number of tokens. A model with layers that GPUs cannot train stays on the CPU.
    ///
    /// # Errors
    /// Fails if the device fails or has too little memory.
    pub fn on_device(self, device: &ComputeDevice) -> Result<Self, DeviceError> {
        let mut model = self.without_activations(device);
        if let Some(gpu) = &mut model.gpu {
            gpu.reserve(&model.plan, &model.store);
        }
        if let Some(state) = &mut model.objective {
            let device = if model.gpu.is_some() { device.clone() } else { ComputeDevice::Cpu };
            (state.device, state.sampler) = (device, None);
            // The state records any failure.
            state.load_sampler().ok();
        }
        model.confirm().map(|()| model)
    }

    fn without_activations(mut self, device: &ComputeDevice) -> Self {
        let gpu = device.gpu().filter(|_| self.plan.decoder.trains_on_gpu());
        let model = gpu.map(|gpu| GpuModel::new(gpu, &self.plan, &self.store, self.tokens_max));
        self.gpu = model.map(Box::new);
        self.upload_weights();
        self.upload_reference();
        self
    }

    fn upload_reference(&mut self) {
        if let Some((gpu, state)) = self.gpu.as_mut().zip(self.objective.as_ref()) {
            gpu.set_reference(&state.reference);
        }
    }

    /// Hands the store's trainable parameters over to the GPU, if there is one.
    fn upload_weights(&mut self) {
        if let Some(gpu) = &mut self.gpu {
            gpu.set_weights(self.store.trained());
            self.store.release_trained();
        }
    }

    /// Hands the optimiser's moments and the levels over to the GPU, if there is one.
    fn upload_optimiser(&mut self) {
        if let Some(gpu) = &mut self.gpu {
            gpu.set_optimiser(
                self.optimiser.moments.each_ref().map(|of| &of[..]),
                &self.rounder.levels,
            );
            self.optimiser.release_moments();
        }
    }

    /// Checks that the model's GPU or sampler has not failed, and repeats a GPU's known-answer tests.
    ///
    /// # Errors
    /// Returns the device's failure. The model is then unusable.
    pub fn confirm(&self) -> Result<(), DeviceError> {
        self.gpu.as_deref().map_or(Ok(()), GpuModel::confirm)?;
        self.device_failure().cloned().map_or(Ok(()), Err)
    }

    /// Returns the failure that has made the model's GPU or sampler stop.
    #[must_use]
    pub fn device_failure(&self) -> Option<&DeviceError> {
        let of_gpu = self.gpu.as_ref().and_then(|gpu| gpu.failure());
        of_gpu.or_else(|| self.objective.as_ref()?.failure.as_ref())
    }

    #[must_use]
    pub const fn is_on_gpu(&self) -> bool {
        self.gpu.is_some()
    }

    /// Returns the number of trainable parameters.
    #[must_use]
    pub fn parameters(&self) -> usize {
        self.store.trained().len()
    }

    /// Returns the layout of the trainable tensors within [`Transformer::trained`]. They are named
    /// and ordered as in the base model's files. Tensors trained from scratch and LoRA tensors have
    /// the names that `transformers` and PEFT use, in the order of their use.
    #[must_use]
    pub fn layout(&self) -> &[TensorInfo] {
        &self.store.layout
    }

    /// Returns the trainable parameters. A GPU's are copied to the host if they have changed.
    #[must_use]
    pub fn trained(&self) -> &[f32] {
        self.gpu.as_deref().map_or(self.store.trained(), GpuModel::weights)
    }

    /// Returns AdamW's first and second moments.
    #[must_use]
    pub fn moments(&self) -> [&[f32]; 2] {
        match &self.gpu {
            Some(gpu) => gpu.optimiser().moments.each_ref().map(Vec::as_slice),
            None => self.optimiser.moments.each_ref().map(|moment| &moment[..]),
        }
    }

    /// Sets the trainable parameters and resets the optimiser's moments and step count. This clears
    /// all effects of a cancelled or diverged step.
    ///
    /// # Panics
    /// Panics if `trained` has the wrong length.
    pub fn restart(&mut self, trained: &[f32]) {
        self.set_parameters(trained);
        if let Some(gpu) = &mut self.gpu {
            gpu.reset_optimiser();
            self.optimiser.powers = [1.0; 2];
        }
        self.optimiser.restart();
        self.rounder.levels.fill(TensorLevel::default());
    }

    /// Sets the trainable parameters but keeps the optimiser's moments. A cluster never does this;
    /// `examples/rounds.rs` in `matrixai-texts` measures what it would gain.
    ///
    /// # Panics
    /// Panics if `trained` has the wrong length.
    pub fn set_parameters(&mut self, trained: &[f32]) {
        match &mut self.gpu {
            Some(gpu) => gpu.set_weights(trained),
            None => self.store.trained_mut().copy_from_slice(trained),
        }
    }

    /// Takes one AdamW step on the batch's mean loss per unmasked token.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the step. Some weights may have been updated by
    /// then, so call [`Transformer::restart`] next.
    pub fn step(
        &mut self,
        batch: &[Example<'_>],
        rate: f32,
        throttle: &mut dyn Throttle,
    ) -> Result<StepOutcome, Stopped> {
        self.begin();
        let loss = self.in_turn(throttle, |model, throttle| {
            with_pass!(model, throttle, |pass| pass.loss(batch, true))
        })?;
        let finite = match &mut self.gpu {
            Some(gpu) => gpu.update(self.optimiser.advance(rate), None)?,
            None => self.optimiser.finish(
                &mut self.store,
                rate,
                &mut self.thread_pool.scope(throttle),
            )?,
        };
        Ok(StepOutcome { loss, finite })
    }

    /// Returns the mean loss per unmasked token in nats, or NaN if all tokens are masked. The
    /// weights are not changed.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    pub fn loss(
        &mut self,
        examples: &[Example<'_>],
        throttle: &mut dyn Throttle,
    ) -> Result<f64, Stopped> {
        // A model that shares its activations gives them up after each example.
        let (together, mut total) = (if self.turns.is_some() { 1 } else { usize::MAX }, 0.0);
        for examples in examples.chunks(together) {
            total += self.in_turn(throttle, |model, throttle| {
                with_pass!(model, throttle, |pass| pass.loss_sum(
                    examples,
                    None,
                    &mut |_, _| Ok(())
                ))
            })?;
        }
        Ok(mean_loss(total, examples))
    }

    /// Serialises the trainable tensors as f32 in layout order, as a `model.safetensors` or an
    /// `adapter_model.safetensors`.
    #[must_use]
    pub fn to_safetensors(&self) -> Vec<u8> {
        self.store.to_safetensors(self.trained())
    }

    /// Serialises the whole model as f32, with the LoRA adapters merged into their layers. The tensors of
    /// a vision or audio tower are included, so that the file still suits the model's configuration.
    #[must_use]
    pub fn to_merged_safetensors(&self) -> Vec<u8> {
        self.merged(true)
    }

    /// Works like [`Transformer::to_merged_safetensors`], but leaves out everything besides the decoder.
    #[must_use]
    pub fn to_merged_decoder(&self) -> Vec<u8> {
        self.merged(false)
    }

    fn merged(&self, with_towers: bool) -> Vec<u8> {
        let mut thread_pool = ThreadPool::new(InstructionSet::fastest(), 1);
        let downloaded = self.gpu.as_ref().map(|gpu| self.store.fork(gpu.weights()));
        (downloaded.as_ref().unwrap_or(&self.store))
            .to_merged_safetensors(
                &self.plan,
                with_towers,
                &mut thread_pool.scope(&mut Unthrottled),
            )
            .expect(UNTHROTTLED)
    }

    /// Appends `ids` to the KV cache and returns the logits of the next token. These are the
    /// logits of training, against which the much faster `matrixai-inference` is tested.
    ///
    /// # Panics
    /// Panics if `ids` is empty, or if the model is on a GPU.
    pub fn logits(&mut self, kv_cache: &mut KvCache, ids: &[u32]) -> Vec<f32> {
        assert!(!ids.is_empty(), "logits follow a token");
        assert!(self.gpu.is_none(), "only the CPU has this KV cache");
        let (position, throttle) = (kv_cache.tokens, &mut Unthrottled);
        kv_cache.tokens += ids.len();
        let (mut pass, ..) = self.cpu_pass(throttle);
        pass.layers.kv_cache = Some(kv_cache);
        pass.logits(ids, position).expect(UNTHROTTLED)
    }

    /// Starts to accumulate gradients, clearing any that an unfinished step has left.
    fn begin(&mut self) {
        match &mut self.gpu {
            Some(gpu) => gpu.begin(),
            None => self.optimiser.begin(),
        }
    }

    /// Returns a pass on the CPU, with the rounder and the second moments that its gradient needs.
    fn cpu_pass<'a>(
        &'a mut self,
        throttle: &'a mut dyn Throttle,
    ) -> (Pass<'a, CpuLayers<'a>>, &'a Rounder, &'a [f32]) {
        let Self {
            plan,
            store,
            optimiser,
            rounder,
            attention,
            activations,
            scratch,
            thread_pool,
            ..
        } = self;
        let layers = CpuLayers {
            plan,
            scope: thread_pool.scope(throttle),
            store,
            gradients: &mut optimiser.gradients,
            scratch,
            attention,
            kv_cache: None,
            embedded: BTreeMap::new(),
        };
        (Pass { plan, layers, buffers: activations }, rounder, &optimiser.moments[1])
    }
}

/// Returns the layout and initial weights of a valid decoder that is trained from scratch, exactly
/// as [`Transformer::new`] initialises them.
#[must_use]
pub fn initial_weights(decoder: &Decoder, seed: &Hash) -> (Vec<TensorInfo>, Vec<f32>) {
    let (mut layout, mut numbers) =
        (Plan::new(decoder, None).tensors, vec![0.0; decoder.parameters() as usize]);
    let mut start = 0;
    for (stream, tensor) in layout.iter_mut().enumerate() {
        tensor.range = start..start + tensor.range.len();
        initialisation::initialise(
            tensor.initialiser,
            seed,
            stream,
            &mut numbers[tensor.range.clone()],
        );
        start = tensor.range.end;
    }
    (layout, numbers)
}

/// Validates a spec for training in pipeline stages, and returns its plan.
fn lora_plan(spec: &LanguageSpec) -> Result<Plan, ModelLoadError> {
    spec.validate().map_err(|error| ModelLoadError::Spec(error.to_string()))?;
    let is_supported = spec.lora.is_some() && spec.options.objective.is_sft();
    is_supported.then(|| Plan::of_training(spec)).ok_or_else(|| {
        let reason =
            "only LoRA adapters can be trained in pipeline stages, and not with DPO or GRPO";
        ModelLoadError::Spec(reason.into())
    })
}
