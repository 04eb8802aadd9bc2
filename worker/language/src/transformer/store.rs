//! A model's parameter storage: the trainable parameters in one array, and frozen matrices packed
//! for matrix products.

use super::{files, initialisation::initialise};
use matrixai_kernels::{
    Stopped,
    exact::{Factor, Floats, Matrix, MatrixMut, Packed, PoolScope, Product},
};
use matrixai_model::plan::{Initialiser, Linear, Plan, TensorId, TensorInfo};
use matrixai_model::{
    ModelLoadError, WeightFile,
    weights::{self, StoredTensor},
};
use matrixai_protocol::Hash;
use std::{ops::Range, sync::Arc};

pub(super) const UNTHROTTLED: &str = "an unthrottled computation cannot be cancelled";

#[derive(Debug)]
pub(super) struct ParameterStore {
    pub(super) layout: Vec<TensorInfo>,
    /// The id of each tensor in `layout`.
    pub(super) layout_ids: Vec<TensorId>,
    trained: Floats,
    /// The storage of each of the model's tensors, indexed as in the plan that lists them.
    slots: Vec<Slot>,
    /// The frozen (untrained) tensors, named and ordered as in their weight files.
    frozen: Vec<(TensorId, TensorInfo)>,
}

/// The storage of one tensor. Forked models share everything but the trainable parameters.
#[derive(Debug, Clone, Default)]
struct Slot {
    trained: Option<Range<usize>>,
    /// A frozen tensor in its stored layout. It is empty if only matrix products read the tensor.
    plain: Arc<[f32]>,
    /// W packed as inputs × outputs. Frozen layers always have it, and trainable layers have it
    /// during generation.
    forward: Option<Arc<Packed>>,
    /// The packed transpose of W, which frozen layers have from the first training step on.
    backward: Option<Arc<Packed>>,
}

impl ParameterStore {
    /// Loads the parameters, and initialises from `seed` the tensors that have no file. `scope`
    /// must be unthrottled.
    pub(super) fn new(
        plan: &Plan,
        base: &[WeightFile],
        adapter: Option<WeightFile>,
        seed: &Hash,
        scope: &mut PoolScope<'_>,
    ) -> Result<Self, ModelLoadError> {
        let sources = |wanted: Range<TensorId>,
                       files|
         -> Result<Vec<(TensorId, Option<StoredTensor>)>, ModelLoadError> {
            if <[_]>::is_empty(files) {
                return Ok(wanted.map(|id| (id, None)).collect());
            }
            Ok(weights::find(plan, wanted, files)?
                .into_iter()
                .map(|(id, stored)| (id, Some(stored)))
                .collect())
        };
        let (frozen, trained) = if plan.base_tensors == plan.tensors.len() {
            (Vec::new(), sources(0..plan.base_tensors, base)?)
        } else {
            let mut adapters = sources(plan.base_tensors..plan.tensors.len(), adapter.as_slice())?;
            adapters.sort_unstable_by_key(|(id, _)| *id);
            (weights::find(plan, 0..plan.base_tensors, base)?, adapters)
        };
        let count = trained.iter().map(|(id, _)| plan.tensors[*id].range.len()).sum();
        // A failed allocation would abort the process, so a fallible one is tried first.
        Vec::<f32>::new()
            .try_reserve_exact(count)
            .map_err(|_| ModelLoadError::Memory(count as u64))?;
        let slots = plan.tensors.iter().map(|_| Slot::default()).collect();
        let mut store = Self {
            layout: Vec::new(),
            layout_ids: Vec::new(),
            trained: Floats::zeros(count),
            slots,
            frozen: Vec::new(),
        };
        for (id, stored) in trained {
            store.add_trained(plan, id, stored, seed)?;
        }
        let mut scratch = Floats::default();
        for (id, stored) in frozen {
            let (slot, values) = (&mut store.slots[id], scratch.fit(plan.tensors[id].range.len()));
            stored.widen(values)?;
            let linear = plan.linears().find(|linear| linear.weight == id);
            slot.forward = linear
                .map(|linear| Arc::new(scope.pack(by_inputs(linear, values)).expect(UNTHROTTLED)));
            if linear.is_none() || id == plan.embedding {
                slot.plain = Arc::from(&*values);
            }
            store.frozen.push((id, TensorInfo { name: stored.name, ..plan.tensors[id].clone() }));
        }
        Ok(store)
    }

    fn add_trained(
        &mut self,
        plan: &Plan,
        id: TensorId,
        stored: Option<StoredTensor>,
        seed: &Hash,
    ) -> Result<(), ModelLoadError> {
        let (mut tensor, start) =
            (plan.tensors[id].clone(), self.layout.last().map_or(0, |last| last.range.end));
        tensor.range = start..start + tensor.range.len();
        let values = &mut self.trained[tensor.range.clone()];
        if let Some(stored) = stored {
            stored.widen(values)?;
            tensor.initialiser = Initialiser::Loaded;
            if id < plan.base_tensors {
                tensor.name = stored.name;
            }
        }
        initialise(tensor.initialiser, seed, self.layout.len(), values);
        self.slots[id].trained = Some(tensor.range.clone());
        self.layout.push(tensor);
        self.layout_ids.push(id);
        Ok(())
    }

    /// Returns a store with a copy of the trainable parameters, which shares the frozen ones.
    pub(super) fn fork(&self) -> Self {
        let mut trained = Floats::zeros(self.trained.len());
        trained.copy_from_slice(&self.trained);
        Self {
            layout: self.layout.clone(),
            layout_ids: self.layout_ids.clone(),
            trained,
            slots: self.slots.clone(),
            frozen: self.frozen.clone(),
        }
    }

    pub(super) fn trained(&self) -> &[f32] {
        &self.trained
    }

    /// Returns the trainable parameters for writing, and drops their packed copies, which would
    /// become stale.
    pub(super) fn trained_mut(&mut self) -> &mut [f32] {
        self.slots
            .iter_mut()
            .filter(|slot| slot.trained.is_some())
            .for_each(|slot| slot.forward = None);
        &mut self.trained
    }

    /// Returns the values of any tensor except a frozen layer's matrix.
    pub(super) fn values(&self, id: TensorId) -> &[f32] {
        self.slots[id].trained.clone().map_or(&self.slots[id].plain, |range| &self.trained[range])
    }

    /// Returns a tensor's slice of the gradients, or `None` if the tensor is frozen.
    pub(super) fn gradient<'g>(
        &self,
        id: TensorId,
        gradients: &'g mut [f32],
    ) -> Option<&'g mut [f32]> {
        self.slots[id].trained.clone().map(|range| &mut gradients[range])
    }

    /// Returns a linear layer's weight matrix W as inputs × outputs, for the forward pass.
    pub(super) fn forward(&self, linear: &Linear) -> Factor<'_> {
        let plain = || Factor::Plain(by_inputs(linear, self.values(linear.weight)));
        self.slots[linear.weight].forward.as_deref().map_or_else(plain, Factor::Packed)
    }

    /// Returns W as outputs × inputs, for the backward pass. [`ParameterStore::pack_for_training`]
    /// must have been called.
    pub(super) fn backward(&self, linear: &Linear) -> Factor<'_> {
        let plain = || Factor::Plain(by_inputs(linear, self.values(linear.weight)).transposed());
        self.slots[linear.weight].backward.as_deref().map_or_else(plain, Factor::Packed)
    }

    pub(super) fn pack_for_training(&mut self, scope: &mut PoolScope<'_>) -> Result<(), Stopped> {
        for slot in &mut self.slots {
            if let Slot { trained: None, forward: Some(forward), backward: None, .. } = slot {
                slot.backward = Some(Arc::new(scope.transpose(forward)?));
            }
        }
        Ok(())
    }

    /// Packs all weight matrices in advance, because for a single token packing takes longer than
    /// the multiplication.
    pub(super) fn pack_for_generating(
        &mut self,
        plan: &Plan,
        scope: &mut PoolScope<'_>,
    ) -> Result<(), Stopped> {
        for linear in plan.linears() {
            if let Factor::Plain(matrix) = self.forward(linear) {
                self.slots[linear.weight].forward = Some(Arc::new(scope.pack(matrix)?));
            }
        }
        Ok(())
    }

    pub(super) fn to_safetensors(&self) -> Vec<u8> {
        let mut file = files::header(&self.layout.iter().collect::<Vec<_>>());
        files::append(&mut file, &self.trained);
        file
    }

    pub(super) fn to_merged_safetensors(
        &self,
        plan: &Plan,
        scope: &mut PoolScope<'_>,
    ) -> Result<Vec<u8>, Stopped> {
        if self.frozen.is_empty() {
            return Ok(self.to_safetensors());
        }
        let mut file =
            files::header(&self.frozen.iter().map(|(_, tensor)| tensor).collect::<Vec<_>>());
        for &(id, _) in &self.frozen {
            match plan
                .linears()
                .find(|linear| linear.weight == id)
                .zip(self.slots[id].forward.as_ref())
            {
                Some((linear, packed)) if id != plan.embedding => {
                    files::append(&mut file, &self.merged(linear, packed, scope)?)
                }
                _ => files::append(&mut file, self.values(id)),
            }
        }
        Ok(file)
    }

    /// Merges a LoRA adapter into its layer as fma(α / rank, B · A, W), in W's stored layout.
    fn merged(
        &self,
        linear: &Linear,
        packed: &Packed,
        scope: &mut PoolScope<'_>,
    ) -> Result<Vec<f32>, Stopped> {
        let columns = if linear.is_input_major { linear.outputs } else { linear.inputs };
        let mut weights = vec![0.0; linear.inputs * linear.outputs];
        for (i, row) in weights.chunks_exact_mut(columns).enumerate() {
            for (j, weight) in row.iter_mut().enumerate() {
                *weight = if linear.is_input_major { packed.at(i, j) } else { packed.at(j, i) };
            }
        }
        if let Some(adapter) = linear.adapter {
            let (a, b) = (
                Matrix::new(self.values(adapter.a), linear.inputs),
                Matrix::new(self.values(adapter.b), adapter.rank),
            );
            let product = if linear.is_input_major {
                Product::of(a.transposed(), b.transposed())
            } else {
                Product::of(b, a)
            };
            let mut change = vec![0.0; weights.len()];
            scope.multiply(product, MatrixMut::new(&mut change, columns))?;
            scope.instructions().add_scaled(&mut weights, adapter.scale, &change);
        }
        Ok(weights)
    }
}

fn by_inputs<'a>(linear: &Linear, stored: &'a [f32]) -> Matrix<'a> {
    if linear.is_input_major {
        Matrix::new(stored, linear.outputs)
    } else {
        Matrix::new(stored, linear.inputs).transposed()
    }
}
