//! The CPU back end. Weight matrices stay in their memory-mapped files, apart from the copies in int8.

use crate::{
    backend::{
        AttentionLayer, Backend, EmbeddingWeights, LinearWeights, LoraWeights, NormWeights,
        SequenceChunk,
    },
    cache_layout::KvShape,
    cpu_attention::CpuKvPages,
    cpu_bidirectional::BidirectionalAttention,
    experts::{MixtureScratch, MixtureWeights},
};
use matrixai_kernels::{
    Stopped,
    exact::{
        Activation, DeltaHead, Factor, Floats, InstructionSet, Matrix, MatrixMut, PoolScope,
        Product, ProjectionScratch, StoredMatrix, WeightFormat,
    },
};
use matrixai_model::{
    ModelLoadError,
    rope::{RopeTable, query_factor},
    weights::StoredTensor,
};
use matrixai_protocol::language::{AttentionKind, Precision};
use std::{collections::BTreeMap, mem::swap, ops::Range};

/// The cost per element in matrix product operations, from which the thread pool decides whether a
/// row operation is worth dividing. `LIGHT` applies to additions, and `HEAVY` to non-linear
/// functions.
pub(crate) const LIGHT: usize = 24;
pub(crate) const HEAVY: usize = 80;
/// The number of elements that one task normalises, which takes a few microseconds.
const NORM_TASK_ELEMENTS: usize = 1 << 14;

/// The back end that computes on the thread pool of each operation's scope.
#[derive(Debug, Default)]
pub(crate) struct CpuBackend {
    precision: Precision,
    /// In int8, the quantised copies of floating-point matrices by their names, where one is possible.
    requantised: BTreeMap<String, Option<Vec<u8>>>,
    projection: ProjectionScratch,
    /// The products A · x and B · A · x of a LoRA adapter.
    lora: [CpuBuffer; 2],
    /// One row for each task of a norm, or one position embedding.
    row_scratch: Floats,
    bidirectional: BidirectionalAttention,
    mixture: MixtureScratch,
}

/// A matrix of activations, which keeps its allocation from step to step.
#[derive(Debug, Default)]
pub(crate) struct CpuBuffer {
    pub(crate) values: Floats,
    columns: usize,
}

impl CpuBuffer {
    pub(crate) fn matrix(&self) -> Matrix<'_> {
        Matrix::new(&self.values, self.columns)
    }

    pub(crate) fn matrix_mut(&mut self) -> MatrixMut<'_> {
        MatrixMut::new(&mut self.values, self.columns)
    }

    /// Changes the buffer's shape, after which its contents are arbitrary.
    pub(crate) fn reshape(&mut self, rows: usize, columns: usize) -> MatrixMut<'_> {
        self.columns = columns;
        MatrixMut::new(self.values.fit(rows * columns), columns)
    }
}

impl Backend for CpuBackend {
    type Matrix = StoredTensor;
    type Vector = Vec<f32>;
    type Buffer = CpuBuffer;
    type Rope = RopeTable;
    type KvPages = CpuKvPages;
    type Mixture = MixtureWeights;
    type DeltaHeads = Vec<DeltaHead>;

    fn set_precision(&mut self, precision: Precision) {
        self.precision = precision;
    }

    fn load_matrix(&mut self, tensor: &StoredTensor) -> StoredTensor {
        tensor.clone()
    }

    fn load_mixture(&mut self, weights: MixtureWeights) -> Result<MixtureWeights, ModelLoadError> {
        Ok(weights)
    }

    fn load_delta_heads(&mut self, heads: Vec<DeltaHead>) -> Vec<DeltaHead> {
        heads
    }

    fn load_vector(&mut self, values: &[f32]) -> Vec<f32> {
        values.to_vec()
    }

    fn new_rope(&self, kind: &AttentionKind) -> RopeTable {
        RopeTable::new(kind)
    }

    fn new_kv_pages(&self, shape: KvShape, _: usize) -> CpuKvPages {
        CpuKvPages::new(shape)
    }

    fn copy_page(&mut self, cache: &mut CpuKvPages, from: usize, to: usize) {
        cache.copy_page(from, to);
    }

    fn write(&mut self, values: &[f32], columns: usize, out: &mut CpuBuffer) {
        out.reshape(values.len() / columns, columns);
        out.values.copy_from_slice(values);
    }

    fn read<'a, const N: usize>(
        &'a mut self,
        buffers: [&'a CpuBuffer; N],
    ) -> Result<[&'a [f32]; N], Stopped> {
        Ok(buffers.map(|buffer| &buffer.values[..]))
    }

    fn gather(&mut self, x: &CpuBuffer, rows: &[usize], out: &mut CpuBuffer) {
        let (x, mut out) = (x.matrix(), out.reshape(rows.len(), x.columns));
        for (to, from) in rows.iter().enumerate() {
            out.row(to).copy_from_slice(x.row(*from));
        }
    }

    fn keep_rows(&mut self, buffers: Vec<&mut CpuBuffer>, rows: &[usize]) {
        for CpuBuffer { values, columns } in buffers {
            for (to, from) in rows.iter().enumerate() {
                values.copy_within(from * *columns..(from + 1) * *columns, to * *columns);
            }
            values.fit(rows.len() * *columns);
        }
    }

    fn embed(
        &mut self,
        weights: &EmbeddingWeights<Self>,
        batch: &[SequenceChunk<'_>],
        out: &mut CpuBuffer,
    ) {
        let (simd, table) = (InstructionSet::fastest(), weights.tokens.matrix());
        let rows = batch.iter().map(|chunk| chunk.tokens.len()).sum();
        let mut out = out.reshape(rows, table.columns());
        let tokens = batch.iter().flat_map(|chunk| chunk.tokens.iter().zip(chunk.position..));
        for (row, (id, position)) in tokens.enumerate() {
            let out = out.row(row);
            simd.widen(&table, *id as usize, 0, out);
            if let Some(scale) = weights.scale {
                simd.scale(out, scale);
            }
            if let Some(token_type) = &weights.token_type {
                simd.add(out, token_type);
            }
            if let Some(positions) = &weights.positions {
                let widened = self.row_scratch.fit(out.len());
                simd.widen(&positions.matrix(), position, 0, widened);
                simd.add(out, widened);
            }
        }
    }

    fn norm(
        &mut self,
        scope: &mut PoolScope<'_>,
        weights: &NormWeights<Self>,
        x: &CpuBuffer,
        out: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        let (rows, width) = (x.matrix().rows(), x.columns);
        let height = NORM_TASK_ELEMENTS.div_ceil(width);
        out.reshape(rows, width);
        let bands = x.values.chunks(height * width).zip(out.values.chunks_mut(height * width));
        let scratch = self.row_scratch.fit(bands.len() * width).chunks_mut(width);
        scope.each(bands.zip(scratch), |thread, ((x, out), scratch)| {
            for (x, out) in x.chunks_exact(width).zip(out.chunks_exact_mut(width)) {
                normalise(thread.instructions, weights, x, scratch, out);
            }
            thread.record_ops(2 * LIGHT * x.len())
        })
    }

    fn norm_in_place(
        &mut self,
        scope: &mut PoolScope<'_>,
        weights: &NormWeights<Self>,
        x: &mut CpuBuffer,
        spare: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        self.norm(scope, weights, x, spare).map(|()| swap(x, spare))
    }

    fn linear(
        &mut self,
        scope: &mut PoolScope<'_>,
        weights: &LinearWeights<Self>,
        x: &CpuBuffer,
        out: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        let x = x.matrix();
        let matrices: Vec<_> = weights.matrices.iter().map(StoredTensor::matrix).collect();
        if self.precision == Precision::Int8 {
            let (factor, outputs): (fn(_) -> _, fn(&_) -> _) = match weights.is_input_major {
                true => (Factor::Stored, StoredMatrix::columns),
                false => (Factor::StoredTransposed, StoredMatrix::rows),
            };
            let out = out.reshape(x.rows(), matrices.iter().map(outputs).sum());
            for tensor in weights.matrices.iter().filter(|of| !of.format.is_quantised()) {
                if !weights.is_input_major && !self.requantised.contains_key(&tensor.name) {
                    self.requantised
                        .insert(tensor.name.clone(), scope.requantise(&tensor.matrix())?);
                }
            }
            let fastest = weights.matrices.iter().zip(matrices).map(|(tensor, matrix)| {
                let copy = self.requantised.get(&tensor.name).and_then(Option::as_deref);
                copy.map_or(matrix, |copy| {
                    StoredMatrix::new(WeightFormat::Int8, copy, matrix.columns())
                })
            });
            let factors: Vec<_> = fastest.map(factor).collect();
            scope.multiply_int8(x, &factors, out, &mut self.projection)?;
        } else if weights.is_input_major {
            let mut out = out.reshape(x.rows(), matrices.iter().map(|one| one.columns()).sum());
            for matrix in matrices {
                let product = Product::new(x, Factor::Stored(matrix));
                scope.multiply(product, out.take_columns(matrix.columns()))?;
            }
        } else {
            let out = out.reshape(x.rows(), matrices.iter().map(|one| one.rows()).sum());
            scope.project(x, &matrices, out, &mut self.projection)?;
        }
        if weights.biases.is_empty() {
            return Ok(());
        }
        scope.rows([out.matrix_mut()], LIGHT, &|simd, _, [out]| {
            for (first, bias) in &weights.biases {
                simd.add(&mut out[*first..][..bias.len()], bias);
            }
        })
    }

    fn add_lora(
        &mut self,
        scope: &mut PoolScope<'_>,
        weights: &LoraWeights<Self>,
        rows: Range<usize>,
        x: &CpuBuffer,
        out: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        let Self { projection, lora: [low_rank, change], .. } = self;
        let (a, b) = (weights.a.matrix(), weights.b.matrix());
        let x = x.matrix().part(rows.clone(), 0..x.columns);
        scope.project(x, &[a], low_rank.reshape(x.rows(), a.rows()), projection)?;
        scope.project(low_rank.matrix(), &[b], change.reshape(x.rows(), b.rows()), projection)?;
        let (change, first) = (change.matrix(), weights.first_column);
        scope.rows(
            [out.matrix_mut().part(rows, first..first + b.rows())],
            LIGHT,
            &|simd, row, [out]| simd.add_scaled(out, weights.scale, change.row(row)),
        )
    }

    fn mix_experts(
        &mut self,
        scope: &mut PoolScope<'_>,
        mixture: &MixtureWeights,
        inputs: [&CpuBuffer; 2],
        out: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        let [residual, x] = inputs.map(CpuBuffer::matrix);
        let routes = self.mixture.route(scope, &mixture.router, [residual, x])?;
        out.reshape(x.rows(), x.columns());
        out.values.fill(0.0);
        let experts = (|expert: u32| mixture.expert(expert as usize), mixture.gate);
        self.mixture.add_outputs(scope, experts, (x, &routes), out.matrix_mut())
    }

    fn activate(
        &mut self,
        scope: &mut PoolScope<'_>,
        function: Activation,
        x: &CpuBuffer,
        out: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        let x = x.matrix();
        let out = out.reshape(x.rows(), function.output_width(x.columns()));
        scope.rows([out], HEAVY, &|simd, row, [out]| function.forward(simd, x.row(row), out))
    }

    fn add(
        &mut self,
        scope: &mut PoolScope<'_>,
        x: &CpuBuffer,
        out: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        let x = x.matrix();
        scope.rows([out.matrix_mut()], LIGHT, &|simd, row, [out]| simd.add(out, x.row(row)))
    }

    fn append_kv(
        &mut self,
        scope: &mut PoolScope<'_>,
        (layer, rope): (&AttentionLayer<Self>, &mut RopeTable),
        batch: &[SequenceChunk<'_>],
        qkv: &mut CpuBuffer,
        cache: &mut CpuKvPages,
    ) -> Result<(), Stopped> {
        rope.extend_to(batch.iter().map(SequenceChunk::end).max().unwrap_or(0));
        let rotated = if layer.reads_keys() { 1 } else { 2 };
        cache.append(scope, layer, batch, qkv.matrix_mut(), |simd, position, parts| {
            for (index, heads) in parts.into_iter().enumerate() {
                if let Some(norm) = &layer.head_norms[index] {
                    normalise_heads(simd, norm, heads);
                }
                if index < rotated {
                    rope.rotate(simd, heads, layer.head_width, position, 1.0);
                }
                if let Some(scaling) = layer.query_scaling.filter(|_| index == 0) {
                    simd.scale(heads, query_factor(scaling, position));
                }
            }
        })
    }

    fn attend(
        &mut self,
        scope: &mut PoolScope<'_>,
        (layer, cache): (&AttentionLayer<Self>, &CpuKvPages),
        batch: &[SequenceChunk<'_>],
        qkv: &CpuBuffer,
        out: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        let qkv = qkv.matrix();
        let (rows, columns) = (qkv.rows(), qkv.columns() - 2 * layer.key_heads * layer.head_width);
        cache.attend(scope, layer, batch, qkv.part(0..rows, 0..columns), out.reshape(rows, columns))
    }

    fn attend_bidirectionally(
        &mut self,
        scope: &mut PoolScope<'_>,
        heads: (usize, f32),
        batch: &[SequenceChunk<'_>],
        qkv: &CpuBuffer,
        out: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        let qkv = qkv.matrix();
        self.bidirectional.attend(
            scope,
            batch,
            heads,
            qkv,
            out.reshape(qkv.rows(), qkv.columns() / 3),
        )
    }
}

fn normalise(
    simd: InstructionSet,
    weights: &NormWeights<CpuBackend>,
    x: &[f32],
    scratch: &mut [f32],
    out: &mut [f32],
) {
    simd.norm(x, &weights.weight, weights.bias.is_some(), weights.epsilon, scratch, out);
    if let Some(bias) = &weights.bias {
        simd.add(out, bias);
    }
}

/// Normalises each of the consecutive heads in place.
fn normalise_heads(simd: InstructionSet, weights: &NormWeights<CpuBackend>, heads: &mut [f32]) {
    let width = weights.weight.len();
    let mut scratch = vec![0.0; 2 * width];
    let (input, scratch) = scratch.split_at_mut(width);
    for head in heads.chunks_exact_mut(width) {
        input.copy_from_slice(head);
        normalise(simd, weights, input, scratch, head);
    }
}
