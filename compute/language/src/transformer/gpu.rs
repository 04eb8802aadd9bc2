//! The state of a model that trains on a GPU. Its weights, optimiser state, integer gradients and
//! activations stay on the device, and the host gets a copy only when it asks for one.

mod layers;

use super::{
    micro_batch::ROWS_MAX,
    pass::{Activations, Pass},
    rounding::TensorLevel,
    store::{ParameterStore, Slot},
};
use crate::{tokens::Example, tree::TokenTree};
use layers::{Frozen, GpuLayers, GpuScratch, GpuTensors};
use matrixai_kernels::{
    Stopped, Throttle, Unthrottled,
    exact::AdamStep,
    gpu::exact::{DeviceArray, DeviceError, DeviceParameters, ExactGpu, ExampleDither, GpuStream},
};
use matrixai_model::{plan::Plan, rope::RopeTable};
use std::sync::{Arc, OnceLock};

#[derive(Debug)]
pub(super) struct GpuModel {
    gpu: ExactGpu,
    on: GpuStream,
    /// The frozen tensors by id, which forked models share.
    frozen: Arc<[Frozen]>,
    parameters: DeviceParameters,
    /// The weights of DPO's reference model.
    reference: DeviceArray,
    scratch: GpuScratch,
    activations: Activations<DeviceArray>,
    /// The maximum number of tokens in a sequence.
    tokens_max: usize,
    /// Whether a step has begun but not finished, so that the gradients hold partial sums.
    begun: bool,
    /// The host's copies, which are made on demand and dropped when the device's values change.
    weights: OnceLock<Vec<f32>>,
    optimiser: OnceLock<HostOptimiser>,
}

/// A copy of AdamW's moments and of the tensors' levels.
#[derive(Debug)]
pub(super) struct HostOptimiser {
    pub(super) moments: [Vec<f32>; 2],
    pub(super) levels: Vec<TensorLevel>,
}

impl GpuModel {
    /// Copies a model's frozen tensors to a GPU. The caller must set its weights.
    pub(super) fn new(
        gpu: &ExactGpu,
        plan: &Plan,
        store: &ParameterStore,
        tokens_max: usize,
    ) -> Self {
        let on = gpu.stream();
        let frozen = store.slots.iter().map(|slot| match slot {
            Slot::Widened(values) => Frozen::Widened(on.array(values)),
            Slot::Stored(stored) => Frozen::Stored(on.weights(&stored.matrix())),
            Slot::Trained(_) | Slot::Absent => Frozen::Elsewhere,
        });
        let frozen = frozen.collect();
        Self::assemble((gpu.clone(), on), (plan, store), frozen, tokens_max)
    }

    /// Returns a model on the same GPU that shares the frozen tensors. The caller must set its weights.
    pub(super) fn fork(&self, plan: &Plan, store: &ParameterStore) -> Self {
        let device = (self.gpu.clone(), self.on.fork());
        Self::assemble(device, (plan, store), Arc::clone(&self.frozen), self.tokens_max)
    }

    fn assemble(
        (gpu, on): (ExactGpu, GpuStream),
        (plan, store): (&Plan, &ParameterStore),
        frozen: Arc<[Frozen]>,
        tokens_max: usize,
    ) -> Self {
        let mut scratch = GpuScratch::default();
        if let Slot::Trained(range) = &store.slots[plan.embedding] {
            scratch.embedded = on.zeros(range.len());
        }
        for kind in plan.decoder.attention_kinds() {
            let mut table = RopeTable::new(&kind);
            table.extend_to(tokens_max);
            scratch.kinds.push((
                kind.window as usize,
                kind.rotary_width as usize,
                on.array(table.angles()),
            ));
        }
        Self {
            parameters: on.parameters(store.layout.iter().map(|tensor| tensor.range.len())),
            gpu,
            on,
            frozen,
            reference: DeviceArray::default(),
            scratch,
            activations: Activations::default(),
            tokens_max,
            begun: false,
            weights: OnceLock::new(),
            optimiser: OnceLock::new(),
        }
    }

    /// Allocates the activations of the largest micro-batches of a whole model, so that no step
    /// allocates, and a lack of memory shows before any work is taken on.
    pub(super) fn reserve(&mut self, plan: &Plan, store: &ParameterStore) {
        let (ids, loss_mask) = (vec![0; self.tokens_max + 1], vec![true; self.tokens_max + 1]);
        let short = Example { ids: &ids[..2], loss_mask: &loss_mask[..2] };
        self.on.set_rehearsing(true);
        // The stream records any failure.
        if plan.options.objective.is_sft() {
            for batch in [vec![short; ROWS_MAX], vec![Example { ids: &ids, loss_mask: &loss_mask }]]
            {
                self.pass((plan, store), &mut Unthrottled).loss(&batch, true).ok();
            }
        } else {
            let longest = self.tokens_max.min(plan.decoder.positions as usize);
            let (prompt, answers) = (&ids[..longest.min(2)], &ids[..self.tokens_max.max(2) - 1]);
            let tree = TokenTree { prompt, answers: answers.chunks(longest.max(2) - 1).collect() };
            let shares = vec![1.0; tree.answers.len()];
            self.pass((plan, store), &mut Unthrottled).tree_losses(&tree, Some(&shares)).ok();
        }
        self.on.set_rehearsing(false);
    }

    pub(super) fn pass<'a>(
        &'a mut self,
        (plan, store): (&'a Plan, &'a ParameterStore),
        throttle: &'a mut dyn Throttle,
    ) -> Pass<'a, GpuLayers<'a>> {
        let Self { on, frozen, parameters, scratch, activations, .. } = self;
        let tensors = GpuTensors { plan, store, frozen, parameters };
        Pass { plan, layers: GpuLayers { on, tensors, scratch, throttle }, buffers: activations }
    }

    /// Swaps the model's activations with others, once its queued work no longer uses them.
    pub(super) fn exchange_activations(&mut self, others: &mut Activations<DeviceArray>) {
        // The stream records any failure.
        self.on.synchronise().ok();
        std::mem::swap(&mut self.activations, others);
    }

    pub(super) fn failure(&self) -> Option<&DeviceError> {
        self.on.failure()
    }

    /// Waits for the model's work, and repeats the device's known-answer tests.
    pub(super) fn confirm(&self) -> Result<(), DeviceError> {
        self.gpu.confirm_work(&self.on)
    }

    /// Returns the trainable weights. After a failure, which the stream records, they are zeros.
    pub(super) fn weights(&self) -> &[f32] {
        self.weights.get_or_init(|| self.download(&self.parameters.weights))
    }

    pub(super) fn optimiser(&self) -> &HostOptimiser {
        self.optimiser.get_or_init(|| {
            let levels = self.download(&self.parameters.levels);
            HostOptimiser {
                moments: self.parameters.moments.each_ref().map(|moment| self.download(moment)),
                levels: levels
                    .chunks(2)
                    .map(|of| TensorLevel { floor: of[0], level: of[1] })
                    .collect(),
            }
        })
    }

    fn download(&self, array: &DeviceArray) -> Vec<f32> {
        let mut values = vec![0.0; array.len()];
        self.on.download([array.whole(&mut values)]).ok();
        values
    }

    pub(super) fn set_weights(&mut self, weights: &[f32]) {
        assert_eq!(
            weights.len(),
            self.parameters.weights.len(),
            "there is one value per parameter"
        );
        self.on.upload(weights, &mut self.parameters.weights);
        self.weights.take();
    }

    pub(super) fn set_reference(&mut self, weights: &[f32]) {
        self.on.upload(weights, &mut self.reference);
    }

    /// Exchanges the weights with the reference's. A second call must follow before any update.
    pub(super) fn swap_reference(&mut self) {
        std::mem::swap(&mut self.parameters.weights, &mut self.reference);
    }

    pub(super) fn set_optimiser(&mut self, moments: [&[f32]; 2], levels: &[TensorLevel]) {
        for (values, moment) in moments.into_iter().zip(&mut self.parameters.moments) {
            self.on.upload(values, moment);
        }
        let levels: Vec<f32> = levels.iter().flat_map(|of| [of.floor, of.level]).collect();
        self.on.upload(&levels, &mut self.parameters.levels);
        self.optimiser.take();
    }

    pub(super) fn reset_optimiser(&mut self) {
        let DeviceParameters { moments: [first, second], levels, .. } = &self.parameters;
        [first, second, levels].into_iter().for_each(|array| self.on.fill(array, 0));
        self.optimiser.take();
    }

    /// Starts to accumulate gradients, clearing any that an unfinished step has left.
    pub(super) fn begin(&mut self) {
        if std::mem::replace(&mut self.begun, true) {
            self.on.fill(&self.parameters.gradients, 0);
            self.on.fill(&self.scratch.embedded, 0);
        }
    }

    /// Adds the accumulated gradient to the integer sums on the device.
    pub(super) fn round(&mut self, dither: ExampleDither) {
        self.on.round_gradients(&self.parameters, dither);
        self.begun = false;
    }

    /// Returns each tensor's digest of the last rounded gradient.
    pub(super) fn digests(&self) -> Result<Vec<u32>, Stopped> {
        let mut digests = vec![0; self.parameters.digests.len()];
        self.on.download([self.parameters.digests.whole(&mut digests)])?;
        Ok(digests)
    }

    /// Moves the device's integer sums to the host, where they are added to `sums`.
    pub(super) fn collect_sums(&mut self, sums: &mut [i32]) -> Result<(), Stopped> {
        let mut own = vec![0; sums.len()];
        self.on.download([self.parameters.sums.whole(&mut own)])?;
        sums.iter_mut().zip(own).for_each(|(sum, own)| *sum = sum.wrapping_add(own));
        self.discard_sums();
        Ok(())
    }

    pub(super) fn discard_sums(&mut self) {
        self.on.fill(&self.parameters.sums, 0);
    }

    pub(super) fn set_sums(&mut self, total: &[i32]) {
        self.on.upload(total, &mut self.parameters.sums);
    }

    /// Takes an AdamW step, and returns whether all weights are still finite. If `examples` is
    /// given, the gradient is the integer total of so many, and else the accumulated one.
    pub(super) fn update(
        &mut self,
        (step, clip_norm): (AdamStep, Option<f32>),
        examples: Option<u32>,
    ) -> Result<bool, Stopped> {
        match examples {
            Some(examples) => self.on.apply_total((&self.parameters, examples), &step, clip_norm),
            None => self.on.adamw(&self.parameters, &step, clip_norm),
        }
        (self.begun, self.weights, self.optimiser) = Default::default();
        let mut diverged = [0];
        self.on.download([self.parameters.diverged.whole(&mut diverged)])?;
        Ok(diverged == [0])
    }
}
