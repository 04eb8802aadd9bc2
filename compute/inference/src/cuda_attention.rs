//! The GPU's KV cache with its recurrent states, and the preparation of the queries, keys and values.

use crate::{
    backend::{AttentionLayer, Backend, NormWeights, SequenceChunk},
    cache_layout::KvShape,
};
use matrixai_kernels::{
    exact::PAGE_TOKENS,
    gpu::exact::{
        DeviceArray, DeviceAttention, DeviceBatch, DeviceMatrix, DeviceNorm, DeviceStates,
        GpuStream, RecurrentSequence, StateSlots,
    },
};
use matrixai_model::rope::{RopeTable, query_factor};
use matrixai_protocol::language::{AttentionKind, QueryScaling};

/// A page is copied in rows of this many floats, because a grid cannot span the longest pages.
const COPY_COLUMNS: usize = 4_096;

/// A KV cache whose pages are all allocated at once, so that no step allocates. Layers and states have the
/// places within a page that they have on the CPU.
#[derive(Debug)]
pub(crate) struct CudaKvPages {
    shape: KvShape,
    pages: DeviceArray,
}

/// The tables of an attention configuration, which grow with the positions in use.
#[derive(Debug)]
pub(crate) struct CudaRope {
    table: RopeTable,
    angles: DeviceArray,
    /// The number of a head's elements that are rotated, which may be 0.
    width: usize,
    /// The factor of the queries in each period of a [`QueryScaling`].
    query_factors: DeviceArray,
}

impl CudaKvPages {
    pub(crate) fn new(on: &GpuStream, shape: KvShape, count: usize) -> Self {
        let mut pages = DeviceArray::default();
        on.fit(&mut pages, count * shape.page_floats);
        Self { shape, pages }
    }

    pub(crate) fn copy_page(&self, on: &GpuStream, from: usize, to: usize) {
        let floats = self.shape.page_floats;
        let whole = floats - floats % COPY_COLUMNS;
        for (part, columns) in [(0..whole, COPY_COLUMNS), (whole..floats, floats - whole)] {
            let [from, to] = [from, to].map(|page| {
                self.pages.slice(page * floats + part.start..page * floats + part.end, columns)
            });
            on.copy(from, to);
        }
    }

    /// Returns the places of the states of a layer whose first head has this slot.
    pub(crate) fn state_slots(&self, first: usize) -> StateSlots<'_> {
        let KvShape { page_floats, slot_floats, slots_per_page, .. } = self.shape;
        let cache = self.pages.matrix(page_floats);
        StateSlots { cache, first, floats: slot_floats, per_page: slots_per_page }
    }

    pub(crate) fn attention<'a, B: Backend<Vector = DeviceArray>>(
        &'a self,
        layer: &'a AttentionLayer<B>,
        batch: &'a DeviceBatch,
        qkv: DeviceMatrix<'a>,
    ) -> DeviceAttention<'a> {
        let AttentionLayer { cache_offset, key_heads, head_width, window, scale, .. } = *layer;
        let own = cache_offset..cache_offset + 2 * PAGE_TOKENS * key_heads * head_width;
        DeviceAttention {
            batch,
            qkv,
            cache: Some(self.pages.matrix(self.shape.page_floats).column_range(own)),
            key_heads,
            width: head_width,
            window,
            is_causal: true,
            scale,
            sinks: layer.sinks.as_ref().map(DeviceArray::row),
        }
    }

    /// Works like [`Backend::append_kv`].
    pub(crate) fn append<B: Backend<Vector = DeviceArray>>(
        &self,
        on: &GpuStream,
        (layer, rope): (&AttentionLayer<B>, &mut CudaRope),
        batch: &DeviceBatch,
        qkv: DeviceMatrix<'_>,
    ) {
        let keys = layer.key_heads * layer.head_width;
        let queries = qkv.columns() - 2 * keys;
        let parts = [0..queries, queries..queries + keys, queries + keys..qkv.columns()];
        for (norm, columns) in layer.head_norms.iter().zip(parts) {
            if let Some(norm) = norm {
                on.norm(&device_norm(norm), [qkv.column_range(columns); 2], None);
            }
        }
        let attention = self.attention(layer, batch, qkv);
        match rope.angles(on, batch.end()) {
            Some(angles) if layer.reads_keys() => {
                on.rope(batch, (qkv.column_range(0..queries), layer.head_width), angles, 1.0);
                on.store_kv(&attention);
            }
            Some(angles) => on.rope_and_store_kv(&attention, angles),
            None => on.store_kv(&attention),
        }
        if let Some(scaling) = layer.query_scaling {
            let factors = (rope.query_factors(on, scaling, batch.end()), scaling.period);
            on.scale_queries(batch, factors, qkv.column_range(0..queries));
        }
    }
}

impl CudaRope {
    pub(crate) fn new(kind: &AttentionKind) -> Self {
        Self {
            table: RopeTable::new(kind),
            angles: DeviceArray::default(),
            width: kind.rotary_width as usize,
            query_factors: DeviceArray::default(),
        }
    }

    /// Returns the angles of at least the positions below `end`, unless nothing is rotated.
    fn angles(&mut self, on: &GpuStream, end: usize) -> Option<DeviceMatrix<'_>> {
        if self.angles.len() < end * self.width {
            self.table.extend_to(end);
            on.upload(self.table.angles(), &mut self.angles);
        }
        (self.width > 0).then(|| self.angles.matrix(self.width))
    }

    /// Returns the factors of at least the periods of the positions below `end`.
    fn query_factors(
        &mut self,
        on: &GpuStream,
        scaling: QueryScaling,
        end: usize,
    ) -> DeviceMatrix<'_> {
        let starts = (0..end).step_by(scaling.period as usize);
        if self.query_factors.len() < starts.len() {
            let factors = Vec::from_iter(starts.map(|start| query_factor(scaling, start)));
            on.upload(&factors, &mut self.query_factors);
        }
        self.query_factors.row()
    }
}

/// Describes the recurrent states of a batch to the device, if it has any.
pub(crate) fn load_states<'a>(
    on: &GpuStream,
    batch: &[SequenceChunk<'a>],
    states: &mut DeviceStates,
) {
    let sequence = |&SequenceChunk { tokens, position, state, .. }: &SequenceChunk<'a>| {
        let checkpoints =
            state.checkpoints.iter().map(|of| (of.position - position, &of.pages[..]));
        RecurrentSequence {
            from: (position > 0).then_some(state.from),
            to: checkpoints.chain([(tokens.len(), state.to)]).collect(),
        }
    };
    if let Some(pages @ 1..) = batch.first().map(|chunk| chunk.state.to.len()) {
        on.load_states(batch.iter().map(sequence), pages, states);
    }
}

pub(crate) fn device_norm<B: Backend<Vector = DeviceArray>>(
    NormWeights { weight, bias, epsilon }: &NormWeights<B>,
) -> DeviceNorm<'_> {
    let bias = bias.as_ref().map(DeviceArray::row);
    DeviceNorm { weights: weight.row(), bias, epsilon: *epsilon, has_offset: false }
}
