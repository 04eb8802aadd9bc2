//! A model's parameter storage: the trainable parameters in one array, and frozen matrices that
//! stay in their files.

use super::{files, initialisation::initialise};
use matrixai_kernels::{
    Stopped,
    exact::{Factor, Floats, InstructionSet, Matrix, MatrixMut, PoolScope, Product},
};
use matrixai_model::plan::{Initialiser, Linear, Plan, TensorId, TensorInfo};
use matrixai_model::{
    ModelLoadError, WeightFile,
    weights::{self, StoredTensor},
};
use matrixai_protocol::Hash;
use std::{ops::Range, sync::Arc};

pub(super) const UNTHROTTLED: &str = "an unthrottled computation cannot be cancelled";

/// A trainable tensor, with its initial values if a file provides them.
type Source = (TensorId, Option<StoredTensor>);

#[derive(Debug)]
pub(super) struct ParameterStore {
    pub(super) layout: Vec<TensorInfo>,
    /// The id of each tensor in `layout`.
    pub(super) layout_ids: Vec<TensorId>,
    trained: Floats,
    /// The storage of each of the model's tensors, indexed as in the plan that lists them.
    pub(super) slots: Vec<Slot>,
    /// The frozen (untrained) tensors, named and ordered as in their weight files.
    frozen: Vec<(TensorId, TensorInfo)>,
    /// The tensors in the base model's files that the decoder does not use.
    unused: Vec<StoredTensor>,
}

/// The storage of one tensor. Forked models share everything but the trainable parameters.
#[derive(Debug, Clone)]
pub(super) enum Slot {
    /// A range of the trainable parameters.
    Trained(Range<usize>),
    /// A small frozen tensor, converted to f32: a norm, a bias or GPT-2's position embedding.
    Widened(Arc<[f32]>),
    /// A frozen linear layer or token embedding, in its file's format.
    Stored(StoredTensor),
    /// A tensor that is not loaded, because the store holds only a part of the model.
    Absent,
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
        let (frozen, trained) = if plan.base_tensors == plan.tensors.len() {
            (Vec::new(), sources(plan, 0..plan.base_tensors, base)?)
        } else {
            let adapters = adapter_sources(plan, adapter.as_slice())?;
            (weights::find(plan, 0..plan.base_tensors, base)?, adapters)
        };
        let mut unused = weights::list(base)?.concat();
        unused.retain(|tensor| weights::is_unused(&plan.decoder, &tensor.name));
        Ok(Self { unused, ..Self::assemble(plan, frozen, trained, seed, scope)? })
    }

    /// Works like [`ParameterStore::new`], but loads only the LoRA adapters.
    pub(super) fn of_adapters(
        plan: &Plan,
        adapter: Option<WeightFile>,
        seed: &Hash,
        scope: &mut PoolScope<'_>,
    ) -> Result<Self, ModelLoadError> {
        Self::assemble(plan, Vec::new(), adapter_sources(plan, adapter.as_slice())?, seed, scope)
    }

    /// Loads the tensors that a range of layers uses, and reads the values of no others. The caller
    /// must set the weights of the LoRA adapters. `scope` must be unthrottled.
    pub(super) fn of_layers(
        plan: &Plan,
        base: &[WeightFile],
        layers: &Range<usize>,
        scope: &mut PoolScope<'_>,
    ) -> Result<Self, ModelLoadError> {
        let (stages, sublayers) = (plan.backward_stages(), plan.sublayers.len());
        // The backward pass counts the final norm and an untied output head as parts of the last
        // sublayer, and reaches the embeddings after the first sublayer.
        let is_used = |id: TensorId| {
            let layer = (sublayers - 1).saturating_sub(stages[id]) / 2;
            layers.contains(&layer) || (id == plan.head.weight && 2 * layers.end == sublayers)
        };
        let mut frozen = weights::find_in_headers(plan, 0..plan.base_tensors, base)?;
        frozen.retain(|(id, _)| is_used(*id));
        let mut trained = adapter_sources(plan, &[])?;
        trained.retain(|(id, _)| is_used(*id));
        Self::assemble(plan, frozen, trained, &[0; 32], scope)
    }

    /// Holds only these tensors, whose values are not checked. The trainable ones are laid out in
    /// the given order.
    pub(super) fn of_tensors(
        plan: &Plan,
        frozen: Vec<(TensorId, StoredTensor)>,
        trained: &[(TensorId, StoredTensor)],
    ) -> Self {
        let (mut slots, mut values) = (vec![Slot::Absent; plan.tensors.len()], Vec::new());
        for (id, stored) in trained {
            let start = values.len();
            values.extend(widened(stored));
            slots[*id] = Slot::Trained(start..values.len());
        }
        frozen.into_iter().for_each(|(id, stored)| slots[id] = frozen_slot(plan, id, stored));
        let mut trained = Floats::zeros(values.len());
        trained.copy_from_slice(&values);
        Self {
            layout: Vec::new(),
            layout_ids: Vec::new(),
            trained,
            slots,
            frozen: Vec::new(),
            unused: Vec::new(),
        }
    }

    fn assemble(
        plan: &Plan,
        frozen: Vec<(TensorId, StoredTensor)>,
        trained: Vec<Source>,
        seed: &Hash,
        scope: &mut PoolScope<'_>,
    ) -> Result<Self, ModelLoadError> {
        let count = trained.iter().map(|(id, _)| plan.tensors[*id].range.len()).sum();
        // A failed allocation would abort the process, so a fallible one is tried first.
        Vec::<f32>::new()
            .try_reserve_exact(count)
            .map_err(|_| ModelLoadError::Memory(count as u64))?;
        let slots = vec![Slot::Absent; plan.tensors.len()];
        let mut store = Self {
            layout: Vec::new(),
            layout_ids: Vec::new(),
            trained: Floats::zeros(count),
            slots,
            frozen: Vec::new(),
            unused: Vec::new(),
        };
        for (id, stored) in trained {
            store.add_trained(plan, id, stored, seed)?;
        }
        check_finite(&frozen, scope)?;
        for (id, stored) in frozen {
            let tensor = TensorInfo { name: stored.name.clone(), ..plan.tensors[id].clone() };
            store.slots[id] = frozen_slot(plan, id, stored);
            store.frozen.push((id, tensor));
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
        self.slots[id] = Slot::Trained(tensor.range.clone());
        self.layout.push(tensor);
        self.layout_ids.push(id);
        Ok(())
    }

    /// Returns a store with these trainable parameters, which shares the frozen ones.
    pub(super) fn fork(&self, values: &[f32]) -> Self {
        let mut trained = Floats::zeros(self.trained.len());
        trained.copy_from_slice(values);
        Self {
            layout: self.layout.clone(),
            layout_ids: self.layout_ids.clone(),
            trained,
            slots: self.slots.clone(),
            frozen: self.frozen.clone(),
            unused: self.unused.clone(),
        }
    }

    /// Frees the memory of the trainable parameters, whose values a GPU has taken over.
    pub(super) fn release_trained(&mut self) {
        self.trained = Floats::zeros(self.trained.len());
    }

    /// Exchanges the trainable parameters with an array of the same length.
    pub(super) const fn swap_trained(&mut self, others: &mut Floats) {
        std::mem::swap(&mut self.trained, others);
    }

    /// Whether any frozen matrix is stored in a quantised format.
    pub(super) fn is_quantised(&self) -> bool {
        self.slots.iter().any(|slot| matches!(slot, Slot::Stored(of) if of.format.block().0 > 1))
    }

    pub(super) fn trained(&self) -> &[f32] {
        &self.trained
    }

    pub(super) fn trained_mut(&mut self) -> &mut [f32] {
        &mut self.trained
    }

    /// Returns the values of any tensor except a frozen linear layer or token embedding.
    pub(super) fn values(&self, id: TensorId) -> &[f32] {
        match &self.slots[id] {
            Slot::Trained(range) => &self.trained[range.clone()],
            Slot::Widened(values) => values,
            Slot::Stored(stored) => unreachable!("{} is not kept as f32", stored.name),
            Slot::Absent => unreachable!("tensor {id} is not loaded"),
        }
    }

    /// Copies one row of a matrix, which has as many columns as `to` has elements.
    pub(super) fn copy_row(&self, simd: InstructionSet, id: TensorId, row: usize, to: &mut [f32]) {
        match &self.slots[id] {
            Slot::Stored(stored) => simd.widen(&stored.matrix(), row, 0, to),
            _ => to.copy_from_slice(&self.values(id)[row * to.len()..][..to.len()]),
        }
    }

    /// Returns a tensor's slice of the gradients, or `None` if the tensor is frozen.
    pub(super) fn gradient<'g>(
        &self,
        id: TensorId,
        gradients: &'g mut [f32],
    ) -> Option<&'g mut [f32]> {
        match &self.slots[id] {
            Slot::Trained(range) => Some(&mut gradients[range.clone()]),
            Slot::Widened(_) | Slot::Stored(_) | Slot::Absent => None,
        }
    }

    /// Returns a linear layer's weight matrix W as inputs × outputs, for the forward pass.
    pub(super) fn forward(&self, linear: &Linear) -> Factor<'_> {
        self.factor(linear, !linear.is_input_major)
    }

    /// Returns W as outputs × inputs, for the backward pass.
    pub(super) fn backward(&self, linear: &Linear) -> Factor<'_> {
        self.factor(linear, linear.is_input_major)
    }

    /// Returns W in its stored layout, or the transpose of that.
    fn factor(&self, linear: &Linear, is_transposed: bool) -> Factor<'_> {
        match &self.slots[linear.weight] {
            Slot::Stored(stored) if is_transposed => Factor::StoredTransposed(stored.matrix()),
            Slot::Stored(stored) => Factor::Stored(stored.matrix()),
            _ => {
                let matrix = Matrix::new(self.values(linear.weight), stored_columns(linear));
                Factor::Plain(if is_transposed { matrix.transposed() } else { matrix })
            }
        }
    }

    /// Serialises values that have the layout of the trainable parameters.
    pub(super) fn to_safetensors(&self, trained: &[f32]) -> Vec<u8> {
        let mut file = files::header(&self.layout.iter().collect::<Vec<_>>());
        files::append(&mut file, trained);
        file
    }

    pub(super) fn to_merged_safetensors(
        &self,
        plan: &Plan,
        with_unused: bool,
        scope: &mut PoolScope<'_>,
    ) -> Result<Vec<u8>, Stopped> {
        if self.frozen.is_empty() {
            return Ok(self.to_safetensors(&self.trained));
        }
        let unused = if with_unused { &self.unused[..] } else { &[] };
        let listed =
            Vec::from_iter(unused.iter().map(|StoredTensor { name, shape, .. }| TensorInfo {
                name: name.clone(),
                shape: shape.clone(),
                range: 0..shape.iter().product(),
                initialiser: Initialiser::Loaded,
            }));
        let mut file = files::header(&Vec::from_iter(
            self.frozen.iter().map(|(_, tensor)| tensor).chain(&listed),
        ));
        for &(id, _) in &self.frozen {
            let Slot::Stored(stored) = &self.slots[id] else {
                files::append(&mut file, self.values(id));
                continue;
            };
            let mut weights = widened(stored);
            if let Some(linear) = plan.linears().find(|linear| linear.weight == id) {
                self.merge(linear, &mut weights, scope)?;
            }
            files::append(&mut file, &weights);
        }
        unused.iter().for_each(|tensor| files::append(&mut file, &tensor.values()));
        Ok(file)
    }

    /// Merges a LoRA adapter into its layer as fma(α / rank, B · A, W), in W's stored layout.
    pub(super) fn merge(
        &self,
        linear: &Linear,
        weights: &mut [f32],
        scope: &mut PoolScope<'_>,
    ) -> Result<(), Stopped> {
        let Some(adapter) = linear.adapter else { return Ok(()) };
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
        scope.multiply(product, MatrixMut::new(&mut change, stored_columns(linear)))?;
        scope.instructions().add_scaled(weights, adapter.scale, &change);
        Ok(())
    }
}

fn sources(
    plan: &Plan,
    wanted: Range<TensorId>,
    files: &[WeightFile],
) -> Result<Vec<Source>, ModelLoadError> {
    if files.is_empty() {
        return Ok(wanted.map(|id| (id, None)).collect());
    }
    Ok(weights::find(plan, wanted, files)?.into_iter().map(|(id, one)| (id, Some(one))).collect())
}

/// Returns the tensors of the LoRA adapters in the order of their use.
fn adapter_sources(plan: &Plan, files: &[WeightFile]) -> Result<Vec<Source>, ModelLoadError> {
    let mut adapters = sources(plan, plan.base_tensors..plan.tensors.len(), files)?;
    adapters.sort_unstable_by_key(|(id, _)| *id);
    Ok(adapters)
}

const fn stored_columns(linear: &Linear) -> usize {
    if linear.is_input_major { linear.outputs } else { linear.inputs }
}

fn frozen_slot(plan: &Plan, id: TensorId, stored: StoredTensor) -> Slot {
    let is_table = id == plan.embedding || plan.per_layer.is_some_and(|of| of.table == id);
    let is_matrix = is_table || plan.linears().any(|one| one.weight == id);
    if is_matrix { Slot::Stored(stored) } else { Slot::Widened(widened(&stored).into()) }
}

/// Converts a tensor to f32, whether or not its values are finite.
#[must_use]
pub fn widened(stored: &StoredTensor) -> Vec<f32> {
    stored.values()
}

/// Refuses the first tensor that has a NaN or an infinity. Each thread converts only one row at a
/// time, so the check's memory use does not grow with the model.
fn check_finite(
    tensors: &[(TensorId, StoredTensor)],
    scope: &mut PoolScope<'_>,
) -> Result<(), ModelLoadError> {
    let mut finite = vec![true; tensors.len()];
    let scanned = scope.each(tensors.iter().zip(&mut finite), |thread, ((_, stored), finite)| {
        let matrix = stored.matrix();
        let mut values = vec![0.0; matrix.columns()];
        *finite = (0..matrix.rows()).all(|row| {
            thread.instructions.widen(&matrix, row, 0, &mut values);
            // The fold has no early exit, so that the compiler vectorises it.
            values.iter().fold(true, |finite, value| finite & value.is_finite())
        });
        Ok(())
    });
    scanned.expect(UNTHROTTLED);
    match finite.iter().position(|finite| !finite) {
        Some(index) => Err(ModelLoadError::NotFinite(tensors[index].1.name.clone())),
        None => Ok(()),
    }
}
