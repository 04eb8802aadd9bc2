//! The CUDA back end. Weights keep their file's format in the GPU's memory, and a step copies only
//! token ids and page tables to the device, and logits or hidden states back.

use crate::{
    backend::{
        AttentionLayer, Backend, EmbeddingWeights, LinearWeights, LoraWeights, NormWeights,
        SequenceChunk,
    },
    cache_layout::KvShape,
    cuda_attention::{CudaKvPages, CudaRope, device_norm, load_states},
    cuda_experts::{CudaMixture, CudaMixtureScratch},
    experts::MixtureWeights,
};
use matrixai_kernels::{
    Stopped,
    exact::{Activation, DeltaHead, PoolScope},
    gpu::exact::{
        AttentionScratch, BatchSequence, DeviceArray, DeviceAttention, DeviceBatch, DeviceDeltaNet,
        DeviceError, DeviceMatrix, DeviceProduct, DeviceStates, DeviceWeights, ExactGpu, GpuStream,
        ProductOutput,
    },
};
use matrixai_model::{ModelLoadError, weights::StoredTensor};
use matrixai_protocol::language::{AttentionKind, Precision};
use std::{array, ops::Range, sync::Arc};

#[derive(Debug)]
pub(crate) struct CudaBackend {
    gpu: ExactGpu,
    pub(crate) on: GpuStream,
    precision: Precision,
    pub(crate) batch: DeviceBatch,
    pub(crate) states: DeviceStates,
    /// The rows that are being gathered.
    rows: DeviceArray<u32>,
    /// The rows that are kept of a buffer, or the queries, keys and values of a Gated DeltaNet.
    pub(crate) spare: DeviceArray,
    quantised: DeviceArray<u32>,
    /// The products A · x of a LoRA adapter.
    low_rank: DeviceArray,
    attention: AttentionScratch,
    mixture: CudaMixtureScratch,
    /// The host's copies of the buffers that were last read.
    copies: [Vec<f32>; 2],
}

#[derive(Debug, Default)]
pub(crate) struct CudaBuffer {
    values: DeviceArray,
    columns: usize,
}

impl CudaBuffer {
    pub(crate) fn matrix(&self) -> DeviceMatrix<'_> {
        self.values.matrix(self.columns)
    }
}

impl CudaBackend {
    pub(crate) fn new(gpu: &ExactGpu) -> Self {
        Self {
            gpu: gpu.clone(),
            on: gpu.stream(),
            precision: Precision::F32,
            batch: DeviceBatch::default(),
            states: DeviceStates::default(),
            rows: DeviceArray::default(),
            spare: DeviceArray::default(),
            quantised: DeviceArray::default(),
            low_rank: DeviceArray::default(),
            attention: AttentionScratch::default(),
            mixture: CudaMixtureScratch::default(),
            copies: Default::default(),
        }
    }

    pub(crate) fn reshape<'a>(
        &self,
        out: &'a mut CudaBuffer,
        rows: usize,
        columns: usize,
    ) -> DeviceMatrix<'a> {
        out.columns = columns;
        self.on.shaped(&mut out.values, rows, columns)
    }

    fn load_rows(&mut self, rows: &[usize]) {
        self.on.upload(&Vec::from_iter(rows.iter().map(|row| *row as u32)), &mut self.rows);
    }

    /// Notices a cancellation or a failure. Every sublayer ends with an addition, which is often enough.
    fn poll(&self, scope: &mut PoolScope<'_>) -> Result<(), Stopped> {
        scope.tick()?;
        self.on.failure().map_or(Ok(()), |_| Err(Stopped))
    }
}

impl Backend for CudaBackend {
    type Matrix = Arc<DeviceWeights>;
    type Vector = DeviceArray;
    type Buffer = CudaBuffer;
    type Rope = CudaRope;
    type KvPages = CudaKvPages;
    type Mixture = CudaMixture;
    type DeltaHeads = DeviceDeltaNet;

    fn failure(&self) -> Option<&DeviceError> {
        self.on.failure()
    }

    fn confirm(&self) -> Result<(), DeviceError> {
        self.gpu.confirm_work(&self.on)
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(self.on.free_bytes())
    }

    fn set_rehearsing(&mut self, is_rehearsing: bool) {
        self.on.set_rehearsing(is_rehearsing);
    }

    fn set_precision(&mut self, precision: Precision) {
        self.precision = precision;
    }

    fn load_matrix(&mut self, tensor: &StoredTensor) -> Arc<DeviceWeights> {
        Arc::new(self.on.weights(&tensor.matrix()))
    }

    fn load_mixture(&mut self, weights: MixtureWeights) -> Result<CudaMixture, ModelLoadError> {
        CudaMixture::load(&self.on, &weights)
    }

    fn load_delta_heads(&mut self, heads: Vec<DeltaHead>) -> DeviceDeltaNet {
        self.on.delta_net(&heads)
    }

    fn load_vector(&mut self, values: &[f32]) -> DeviceArray {
        self.on.array(values)
    }

    fn new_rope(&self, kind: &AttentionKind) -> CudaRope {
        CudaRope::new(kind)
    }

    fn new_kv_pages(&self, shape: KvShape, count: usize) -> CudaKvPages {
        CudaKvPages::new(&self.on, shape, count)
    }

    fn copy_page(&mut self, cache: &mut CudaKvPages, from: usize, to: usize) {
        cache.copy_page(&self.on, from, to);
    }

    fn write(&mut self, values: &[f32], columns: usize, out: &mut CudaBuffer) {
        out.columns = columns;
        self.on.upload(values, &mut out.values);
    }

    fn read<'a, const N: usize>(
        &'a mut self,
        buffers: [&'a CudaBuffer; N],
    ) -> Result<[&'a [f32]; N], Stopped> {
        let mut copies = self.copies.iter_mut();
        self.on.download(buffers.map(|CudaBuffer { values, .. }| {
            let copy = copies.next().expect("at most two buffers are read at once");
            copy.resize(values.len(), 0.0);
            values.whole(copy)
        }))?;
        Ok(array::from_fn(|index| &self.copies[index][..]))
    }

    fn gather(&mut self, x: &CudaBuffer, rows: &[usize], out: &mut CudaBuffer) {
        assert!(rows.iter().all(|row| *row < x.matrix().rows()), "the rows exist");
        let out = self.reshape(out, rows.len(), x.columns);
        // The list is allocated in either case, so that a rehearsal reserves it.
        self.on.fit(&mut self.rows, rows.len());
        // A decoding step takes its rows in order, and an upload would split its CUDA graph.
        if rows.iter().copied().eq(0..rows.len()) {
            return self.on.copy(x.matrix().row_range(0..rows.len()), out);
        }
        self.load_rows(rows);
        self.on.copy_rows((x.matrix(), Some(self.rows.matrix(1))), (out, None));
    }

    fn keep_rows(&mut self, buffers: Vec<&mut CudaBuffer>, rows: &[usize]) {
        self.load_rows(rows);
        for buffer in buffers {
            let (x, columns) = (buffer.matrix(), buffer.columns);
            assert!(rows.iter().all(|row| *row < x.rows()), "the rows exist");
            let kept = self.on.shaped(&mut self.spare, rows.len(), columns);
            self.on.copy_rows((x, Some(self.rows.matrix(1))), (kept, None));
            self.on.copy(kept, self.on.shaped(&mut buffer.values, rows.len(), columns));
        }
    }

    fn begin_batch(&mut self, batch: &[SequenceChunk<'_>]) {
        let sequence = |&SequenceChunk { tokens, position, pages, .. }| BatchSequence {
            tokens,
            position,
            pages,
        };
        self.on.load_batch(batch.iter().map(sequence), &mut self.batch);
        load_states(&self.on, batch, &mut self.states);
    }

    fn embed(
        &mut self,
        weights: &EmbeddingWeights<Self>,
        batch: &[SequenceChunk<'_>],
        out: &mut CudaBuffer,
    ) {
        let (table, mut ids) = (weights.tokens.view(), batch.iter().flat_map(|chunk| chunk.tokens));
        assert!(ids.all(|id| (*id as usize) < table.rows()), "the tokens exist");
        let out = self.reshape(out, self.batch.rows(), table.columns());
        self.on.embed(table, self.batch.ids(), (weights.scale.unwrap_or(1.0), false), out);
        if let Some(token_type) = &weights.token_type {
            self.on.add(token_type.row(), out);
        }
        if let Some(table) = weights.positions.as_ref().map(|table| table.view()) {
            assert!(self.batch.end() <= table.rows(), "the positions exist");
            self.on.embed(table, self.batch.positions(), (1.0, true), out);
        }
    }

    fn norm(
        &mut self,
        _: &mut PoolScope<'_>,
        weights: &NormWeights<Self>,
        x: &CudaBuffer,
        out: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        let x = x.matrix();
        self.on.norm(&device_norm(weights), [x, self.reshape(out, x.rows(), x.columns())], None);
        Ok(())
    }

    fn norm_in_place(
        &mut self,
        _: &mut PoolScope<'_>,
        weights: &NormWeights<Self>,
        x: &mut CudaBuffer,
        _: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        self.on.norm(&device_norm(weights), [x.matrix(); 2], None);
        Ok(())
    }

    fn linear(
        &mut self,
        _: &mut PoolScope<'_>,
        weights: &LinearWeights<Self>,
        x: &CudaBuffer,
        out: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        let (x, mut first) = (x.matrix(), 0);
        let placed = weights.matrices.iter().map(|matrix| {
            let (matrix, bias) =
                (matrix.view(), weights.biases.iter().find(|(at, _)| *at == first));
            let columns = first
                ..first + if weights.is_input_major { matrix.columns() } else { matrix.rows() };
            first = columns.end;
            (columns, (matrix, bias.map(|(_, bias)| bias.row())))
        });
        let placed: Vec<_> = placed.collect();
        let out = self.reshape(out, x.rows(), first);
        if self.precision == Precision::Int8 {
            for (columns, (matrix, bias)) in placed {
                let (factor, out) = ((matrix, !weights.is_input_major), out.column_range(columns));
                self.on.multiply_int8(x, factor, bias, &mut self.quantised, out);
            }
        } else if weights.is_input_major {
            for (columns, (matrix, bias)) in placed {
                let product = DeviceProduct::of(x, matrix, false);
                self.on.multiply(
                    product,
                    ProductOutput::Overwrite(bias),
                    out.column_range(columns),
                );
            }
        } else {
            self.on.project(
                x,
                placed.into_iter().map(|(_, layer)| layer),
                &mut self.quantised,
                out,
            );
        }
        Ok(())
    }

    fn add_lora(
        &mut self,
        _: &mut PoolScope<'_>,
        weights: &LoraWeights<Self>,
        rows: Range<usize>,
        x: &CudaBuffer,
        out: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        let (a, b, first) = (weights.a.view(), weights.b.view(), weights.first_column);
        let low_rank = self.on.shaped(&mut self.low_rank, rows.len(), a.rows());
        let out = out.matrix().row_range(rows.clone()).column_range(first..first + b.rows());
        let reduced = DeviceProduct::of(x.matrix().row_range(rows), a, true);
        self.on.multiply(reduced, ProductOutput::Overwrite(None), low_rank);
        self.on.multiply(
            DeviceProduct::of(low_rank, b, true),
            ProductOutput::AddScaled(weights.scale),
            out,
        );
        Ok(())
    }

    fn mix_experts(
        &mut self,
        _: &mut PoolScope<'_>,
        mixture: &CudaMixture,
        inputs: [&CudaBuffer; 2],
        out: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        let [residual, x] = inputs.map(CudaBuffer::matrix);
        let out = self.reshape(out, x.rows(), x.columns());
        mixture.mix(&self.on, [residual, x], (&mut self.mixture, &mut self.quantised), out);
        Ok(())
    }

    fn activate(
        &mut self,
        _: &mut PoolScope<'_>,
        function: Activation,
        x: &CudaBuffer,
        out: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        let x = x.matrix();
        self.on.activate(
            function,
            x,
            self.reshape(out, x.rows(), function.output_width(x.columns())),
        );
        Ok(())
    }

    fn add(
        &mut self,
        scope: &mut PoolScope<'_>,
        x: &CudaBuffer,
        out: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        self.on.add(x.matrix(), out.matrix());
        self.poll(scope)
    }

    fn add_and_norm(
        &mut self,
        scope: &mut PoolScope<'_>,
        weights: &NormWeights<Self>,
        (update, x): (&CudaBuffer, &mut CudaBuffer),
        out: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        let x = x.matrix();
        let out = self.reshape(out, x.rows(), x.columns());
        self.on.add_and_norm(&device_norm(weights), [update.matrix(), x, out]);
        self.poll(scope)
    }

    fn append_kv(
        &mut self,
        _: &mut PoolScope<'_>,
        (layer, rope): (&AttentionLayer<Self>, &mut CudaRope),
        _: &[SequenceChunk<'_>],
        qkv: &mut CudaBuffer,
        cache: &mut CudaKvPages,
    ) -> Result<(), Stopped> {
        cache.append(&self.on, (layer, rope), &self.batch, qkv.matrix());
        Ok(())
    }

    fn attend(
        &mut self,
        _: &mut PoolScope<'_>,
        (layer, cache): (&AttentionLayer<Self>, &CudaKvPages),
        _: &[SequenceChunk<'_>],
        qkv: &CudaBuffer,
        out: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        let attention = cache.attention(layer, &self.batch, qkv.matrix());
        let columns = qkv.columns - 2 * attention.key_heads * attention.width;
        let out = self.reshape(out, self.batch.rows(), columns);
        self.on.attend(&attention, &mut self.attention, out);
        Ok(())
    }

    fn attend_bidirectionally(
        &mut self,
        _: &mut PoolScope<'_>,
        (heads, scale): (usize, f32),
        _: &[SequenceChunk<'_>],
        qkv: &CudaBuffer,
        out: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        let (batch, qkv, width) = (&self.batch, qkv.matrix(), qkv.columns / 3 / heads);
        let out = self.reshape(out, batch.rows(), heads * width);
        let attention = DeviceAttention {
            batch,
            qkv,
            cache: None,
            key_heads: heads,
            width,
            window: 0,
            is_causal: false,
            scale,
            sinks: None,
        };
        self.on.attend(&attention, &mut self.attention, out);
        Ok(())
    }
}
