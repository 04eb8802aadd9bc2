//! A batch of sequences on the device, and the launches of its attention (`cuda/exact/heads.cuh`,
//! `attention.cuh` and `decoding.cuh`).

use super::arrays::{DeviceArray, DeviceMatrix, dimension};
use super::rows::{half_warps, strips};
use super::stream::{GpuStream, THREADS};
use crate::exact::PAGE_TOKENS;

/// The number of queries, keys and elements of a head in a tile.
const SIDE: usize = 64;
/// The number of rows up to which a sequence counts as decoding, which includes drafted tokens.
const DECODING_ROWS_MAX: usize = 8;

/// Consecutive tokens of one sequence.
#[derive(Debug, Clone, Copy)]
pub struct BatchSequence<'a> {
    pub tokens: &'a [u32],
    /// The position of the first token, which is 0 without a KV cache.
    pub position: usize,
    /// The sequence's page table, which is empty without a KV cache.
    pub pages: &'a [usize],
}

/// The lists that describe a batch to the kernels. Activations have one row for each token.
#[derive(Debug, Default)]
pub struct DeviceBatch {
    /// The ids and positions of all rows, four words for each sequence, and with a KV cache the
    /// slots of all rows and the page tables.
    lists: DeviceArray<u32>,
    rows: usize,
    sequences: usize,
    /// The largest number of rows in a sequence.
    rows_max: usize,
    /// The largest position, plus one.
    end: usize,
    /// The number of pages that the KV cache must have, and of sequences up to the last that has
    /// a single row.
    pages_needed: usize,
    decoding: usize,
}

/// The attention of one layer. A row of `qkv` holds a token's queries, keys and values.
#[derive(Debug, Clone, Copy)]
pub struct DeviceAttention<'a> {
    pub batch: &'a DeviceBatch,
    pub qkv: DeviceMatrix<'a>,
    /// The layer's part of a KV cache, with one row of 128 · `key_heads` · `width` values per page.
    pub cache: Option<DeviceMatrix<'a>>,
    pub key_heads: usize,
    /// The width of a head.
    pub width: usize,
    /// The number of tokens that a query sees, including its own, or 0 for no limit.
    pub window: usize,
    pub is_causal: bool,
    /// The factor of the scores.
    pub scale: f32,
    /// The sink of each query head, which is a score without a value. Only inference has sinks.
    pub sinks: Option<DeviceMatrix<'a>>,
}

/// The arrays in which the kernels keep their intermediate results.
#[derive(Debug, Default)]
pub struct AttentionScratch {
    pub(super) statistics: DeviceArray,
    pub(super) scores: DeviceArray,
}

#[derive(Clone, Copy)]
#[repr(C)]
struct HeadsArgument<'a> {
    qkv: DeviceMatrix<'a>,
    cache: DeviceMatrix<'a>,
    sequences: u64,
    pages: u64,
    /// The numbers of heads and key-value heads, the width, the window and whether it is causal.
    sizes: [u32; 5],
    scale: f32,
}

impl DeviceBatch {
    #[must_use]
    pub const fn rows(&self) -> usize {
        self.rows
    }

    /// Returns the position that follows the batch's last one.
    #[must_use]
    pub const fn end(&self) -> usize {
        self.end
    }

    #[must_use]
    pub fn ids(&self) -> DeviceMatrix<'_, u32> {
        self.lists.slice(0..self.rows, 1)
    }

    #[must_use]
    pub fn positions(&self) -> DeviceMatrix<'_, u32> {
        self.lists.slice(self.rows..2 * self.rows, 1)
    }

    /// Returns the addresses of the sequences, the slots and the page tables.
    fn addresses(&self) -> [u64; 3] {
        let slots = 2 * self.rows + 4 * self.sequences;
        [2 * self.rows, slots, slots + self.rows].map(|at| self.lists.address() + 4 * at as u64)
    }
}

impl<'a> DeviceAttention<'a> {
    const fn heads(&self) -> usize {
        self.qkv.columns() / self.width - 2 * self.key_heads
    }

    fn argument(&self, out: DeviceMatrix<'_>) -> HeadsArgument<'a> {
        let Self { batch, qkv, cache, key_heads, width, window, is_causal, scale, .. } = *self;
        let has_shape =
            [qkv.rows(), out.rows()] == [batch.rows; 2] && out.columns() == self.heads() * width;
        assert!(has_shape && self.heads().is_multiple_of(key_heads), "the shapes agree");
        self.check_cache();
        let [sequences, _, pages] = batch.addresses();
        let sizes = [self.heads(), key_heads, width, window, is_causal.into()].map(dimension);
        HeadsArgument { qkv, cache: cache.unwrap_or_default(), sequences, pages, sizes, scale }
    }

    fn check_cache(&self) {
        let (needed, page) =
            (self.batch.pages_needed, 2 * PAGE_TOKENS * self.key_heads * self.width);
        let suits = |cache: DeviceMatrix<'_>| {
            (1..=cache.rows()).contains(&needed) && cache.columns() == page
        };
        assert!(self.cache.map_or(needed == 0, suits), "the KV cache has the batch's pages");
    }

    /// Returns the grid of the tiled kernels, with `parts` blocks for each tile of a head.
    fn tiles(&self, heads: usize, parts: usize) -> [usize; 3] {
        let is_needed = self.cache.is_none() || self.batch.rows_max > 1;
        [
            usize::from(is_needed) * self.batch.rows_max.div_ceil(SIDE),
            heads * parts,
            self.batch.sequences,
        ]
    }
}

impl GpuStream {
    /// Replaces the lists of a batch. Either all sequences have page tables, or none.
    pub fn load_batch<'a>(
        &self,
        sequences: impl IntoIterator<Item = BatchSequence<'a>>,
        batch: &mut DeviceBatch,
    ) {
        let [mut ids, mut positions, mut heads, mut slots, mut tables] = [const { Vec::new() }; 5];
        *batch = DeviceBatch { lists: std::mem::take(&mut batch.lists), ..DeviceBatch::default() };
        for BatchSequence { tokens, position, pages } in sequences {
            let own = position..position + tokens.len();
            heads.extend([ids.len(), tokens.len(), position, tables.len()].map(dimension));
            ids.extend_from_slice(tokens);
            positions.extend(own.clone().map(dimension));
            batch.sequences += 1;
            (batch.rows_max, batch.end) = (batch.rows_max.max(own.len()), batch.end.max(own.end));
            if pages.is_empty() {
                continue;
            }
            let pages = &pages[..own.end.div_ceil(PAGE_TOKENS)];
            slots.extend(
                own.map(|at| dimension(pages[at / PAGE_TOKENS] * PAGE_TOKENS + at % PAGE_TOKENS)),
            );
            tables.extend(pages.iter().copied().map(dimension));
            batch.pages_needed =
                pages.iter().fold(batch.pages_needed, |most, page| most.max(page + 1));
            if tokens.len() == 1 {
                batch.decoding = batch.sequences;
            }
        }
        batch.rows = ids.len();
        assert!(slots.is_empty() || slots.len() == batch.rows, "all sequences have pages, or none");
        self.upload(&[ids, positions, heads, slots, tables].concat(), &mut batch.lists);
        self.set_decoding(batch.pages_needed > 0 && batch.rows_max <= DECODING_ROWS_MAX);
    }

    /// Applies RoPE to the heads in `x`. A row of `angles` holds one position's cosines and then its
    /// sines. `sign` is 1, or −1 in the backward pass.
    pub fn rope(
        &self,
        batch: &DeviceBatch,
        (x, width): (DeviceMatrix<'_>, usize),
        angles: DeviceMatrix<'_>,
        sign: f32,
    ) {
        assert!(
            batch.end <= angles.rows() && angles.columns() <= width,
            "the table suits the batch"
        );
        let (pairs, positions) = (x.columns() / width * angles.columns() / 2, batch.positions());
        let (width, positions) = (dimension(width), positions.list(x.rows()));
        let grid = [x.rows(), pairs.div_ceil(THREADS), 1];
        self.launch("exact_rope", grid, &[&x, &width, &angles, &positions, &sign]);
    }

    /// Appends the batch's keys and values to the KV cache.
    pub fn store_kv(&self, attention: &DeviceAttention<'_>) {
        let DeviceAttention { batch, qkv, cache, width, .. } = *attention;
        attention.check_cache();
        assert!(cache.is_some() && qkv.rows() == batch.rows, "the shapes agree");
        let kv = qkv.column_range(attention.heads() * width..qkv.columns());
        let (slots, cache) = (batch.addresses()[1], cache.unwrap_or_default());
        self.launch("exact_store_kv", strips(kv), &[&kv, &dimension(width), &slots, &cache]);
    }

    /// Writes the concatenated outputs of all heads. A KV cache must already hold the batch's tokens.
    pub fn attend(
        &self,
        attention: &DeviceAttention<'_>,
        scratch: &mut AttentionScratch,
        out: DeviceMatrix<'_>,
    ) {
        let (argument, heads, batch) =
            (attention.argument(out), attention.heads(), attention.batch);
        let statistics = self.statistics(attention, &argument, scratch);
        let (grid, absent) = (
            attention.tiles(heads, attention.width.div_ceil(SIDE)),
            DeviceMatrix::<f32>::default(),
        );
        self.launch("exact_attend", grid, &[&argument, &statistics, &absent, &out]);
        if batch.decoding > 0 {
            let scores = self.shaped(&mut scratch.scores, batch.decoding * heads, batch.end);
            self.launch(
                "exact_attend_one",
                [heads, batch.decoding, 1],
                &[&argument, &scores, &out],
            );
        }
    }

    /// Writes the gradient of `qkv`, given the output of [`GpuStream::attend`] and its gradient. The
    /// attention must be causal and have no KV cache.
    pub fn attend_backward(
        &self,
        attention: &DeviceAttention<'_>,
        scratch: &mut AttentionScratch,
        [out, g]: [DeviceMatrix<'_>; 2],
        to: DeviceMatrix<'_>,
    ) {
        let DeviceAttention { qkv, cache, key_heads, width, is_causal, .. } = *attention;
        assert!(
            is_causal && cache.is_none() && g.shape() == out.shape() && to.shape() == qkv.shape()
        );
        let (argument, heads) = (attention.argument(out), attention.heads());
        let (statistics, mut first) = (self.statistics(attention, &argument, scratch), 0);
        let grid = half_warps(out.rows() * heads);
        self.launch("exact_attention_means", grid, &[&out, &g, &dimension(heads), &statistics]);
        for (kernel, heads) in [
            ("exact_query_gradient", heads),
            ("exact_key_gradient", key_heads),
            ("exact_value_gradient", key_heads),
        ] {
            let to = to.column_range(first..first + heads * width);
            first += heads * width;
            let grid = attention.tiles(heads, width.div_ceil(SIDE));
            self.launch(kernel, grid, &[&argument, &statistics, &g, &to]);
        }
    }

    /// Computes the softmax's maximum and total for each query, and returns their address.
    fn statistics(
        &self,
        attention: &DeviceAttention<'_>,
        argument: &HeadsArgument<'_>,
        scratch: &mut AttentionScratch,
    ) -> u64 {
        let heads = attention.heads();
        let statistics =
            self.shaped(&mut scratch.statistics, attention.batch.rows * heads, 3).address;
        self.launch(
            "exact_attention_statistics",
            attention.tiles(heads, 1),
            &[argument, &statistics],
        );
        statistics
    }
}
