//! A batch of sequences on the device, and the launches of its attention (`cuda/exact/heads.cuh`,
//! `attention.cuh` and `decoding.cuh`).

use std::iter;

use super::arrays::{DeviceArray, DeviceMatrix, dimension};
use super::launch_list::THREADS;
use super::rows::{half_warps, has_quads, strips};
use super::stream::GpuStream;
use crate::exact::PAGE_TOKENS;

/// The number of rows of a tile, and of the elements of a head that a block sums when it decodes.
const SIDE: usize = 64;
/// The number of a head's elements in a tile.
const SPAN: usize = 128;
/// The number of keys whose values one chain of FMAs sums, and the pages that hold them.
const CHAIN: usize = 256;
const CHAIN_PAGES: usize = CHAIN / PAGE_TOKENS;
/// The number of query heads for which a decoded token reads a key-value head once.
const GROUP_HEADS: usize = 16;
/// The number of words of a `KeyBlock` in `decoding.cuh`.
const KEY_BLOCK_WORDS: usize = 8;
/// The number of rows up to which a batch with a KV cache is decoded row by row. Such a batch usually
/// has guessed tokens, and a tile with so few rows would take a whole context's keys in one block.
const SPLIT_ROWS_MAX: usize = 16;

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
    /// slots of all rows, the key blocks of single rows and the page tables of the other sequences.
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
    /// The number of key blocks. Only this changes in the arguments of a sequence's decoding steps.
    key_blocks: usize,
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
    /// The attention weights of decoded tokens, followed by the sum of each key block's values.
    pub(super) scores: DeviceArray,
}

#[derive(Clone, Copy)]
#[repr(C)]
struct HeadsArgument<'a> {
    qkv: DeviceMatrix<'a>,
    cache: DeviceMatrix<'a>,
    sequences: u64,
    pages: u64,
    sinks: u64,
    statistics: u64,
    /// The numbers of heads and key-value heads, the width, the window, whether it is causal and
    /// whether all operands are aligned.
    sizes: [u32; 6],
    padding: u32,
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

    /// Returns the number of key blocks to allocate for. A rehearsal of the longest context then also
    /// covers the batches that are split into rows.
    fn key_blocks_max(&self) -> usize {
        self.key_blocks.max(SPLIT_ROWS_MAX * self.end.div_ceil(CHAIN))
    }

    /// Returns the addresses of the sequences, the slots, the key blocks and the page tables.
    fn addresses(&self) -> [u64; 4] {
        let slots = 2 * self.rows + 4 * self.sequences;
        let blocks = (slots + self.rows).next_multiple_of(4);
        let tables = blocks + KEY_BLOCK_WORDS * self.key_blocks;
        [2 * self.rows, slots, blocks, tables].map(|at| self.lists.address() + 4 * at as u64)
    }
}

impl<'a> DeviceAttention<'a> {
    const fn heads(&self) -> usize {
        self.qkv.columns() / self.width - 2 * self.key_heads
    }

    /// Returns the kernels' argument. `operands` are their matrices besides `qkv` and the cache.
    fn argument(&self, statistics: u64, operands: &[DeviceMatrix<'_>]) -> HeadsArgument<'a> {
        let Self { batch, qkv, cache, key_heads, width, window, is_causal, scale, sinks } = *self;
        let (heads, [sequences, .., pages]) = (self.heads(), batch.addresses());
        let has_rows = operands.iter().chain([&qkv]).all(|matrix| matrix.rows() == batch.rows);
        assert!(has_rows && heads.is_multiple_of(key_heads), "the shapes agree");
        self.check_cache();
        let mut all = operands.iter().chain([&qkv]).chain(&cache);
        let is_aligned = width.is_multiple_of(4) && all.all(has_quads);
        let sizes = [heads, key_heads, width, window, is_causal.into(), is_aligned.into()];
        HeadsArgument {
            qkv,
            cache: cache.unwrap_or_default(),
            sequences,
            pages,
            sinks: sinks.map_or(0, |sinks| sinks.list(heads)),
            statistics,
            sizes: sizes.map(dimension),
            padding: 0,
            scale,
        }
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
        let tiles = usize::from(is_needed) * self.batch.rows_max.div_ceil(SIDE);
        [heads * parts, tiles, self.batch.sequences]
    }
}

impl GpuStream {
    /// Replaces the lists of a batch. Either all sequences have page tables, or none.
    pub fn load_batch<'a>(
        &self,
        sequences: impl IntoIterator<Item = BatchSequence<'a>>,
        batch: &mut DeviceBatch,
    ) {
        let [mut ids, mut positions, mut heads, mut slots, mut blocks, mut tables] =
            [const { Vec::new() }; 6];
        *batch = DeviceBatch { lists: std::mem::take(&mut batch.lists), ..DeviceBatch::default() };
        for BatchSequence { tokens, position, pages } in split_if_short(sequences) {
            let own = position..position + tokens.len();
            let (row, is_decoded) = (ids.len(), tokens.len() == 1 && !pages.is_empty());
            let table = if is_decoded { batch.key_blocks } else { tables.len() };
            heads.extend([row, tokens.len(), position, table].map(dimension));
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
            batch.pages_needed =
                pages.iter().fold(batch.pages_needed, |most, page| most.max(page + 1));
            if !is_decoded {
                tables.extend(pages.iter().copied().map(dimension));
                continue;
            }
            for (index, chain) in pages.chunks(CHAIN_PAGES).enumerate() {
                let chain = chain.iter().copied().chain(iter::repeat(0)).take(CHAIN_PAGES);
                blocks.extend(chain.chain([index * CHAIN, position, row, 0]).map(dimension));
            }
            (batch.decoding, batch.key_blocks) = (batch.sequences, blocks.len() / KEY_BLOCK_WORDS);
        }
        batch.rows = ids.len();
        assert!(slots.is_empty() || slots.len() == batch.rows, "all sequences have pages, or none");
        let mut lists = [ids, positions, heads, slots].concat();
        if batch.pages_needed > 0 {
            // The kernels load key blocks in aligned quads.
            lists.resize(lists.len().next_multiple_of(4), 0);
            let rows = batch.rows.max(SPLIT_ROWS_MAX);
            let words_max = 8 * rows + KEY_BLOCK_WORDS * batch.key_blocks_max() + tables.len();
            self.fit(&mut batch.lists, words_max);
            lists.extend(blocks.into_iter().chain(tables));
        }
        self.upload(&lists, &mut batch.lists);
        self.set_decoding(batch.pages_needed > 0 && batch.rows_max == 1);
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
        self.append_kv(attention, DeviceMatrix::default());
    }

    /// Applies [`GpuStream::rope`] to the queries and keys and then [`GpuStream::store_kv`], in one
    /// launch.
    pub fn rope_and_store_kv(&self, attention: &DeviceAttention<'_>, angles: DeviceMatrix<'_>) {
        let suits = attention.batch.end <= angles.rows() && angles.columns() <= attention.width;
        assert!(suits, "the table suits the batch");
        self.append_kv(attention, angles);
    }

    /// Writes the concatenated outputs of all heads. A KV cache must already hold the batch's tokens.
    pub fn attend(
        &self,
        attention: &DeviceAttention<'_>,
        scratch: &mut AttentionScratch,
        out: DeviceMatrix<'_>,
    ) {
        let argument = self.statistics(attention, scratch, &[out]);
        let grid = attention.tiles(attention.heads(), attention.width.div_ceil(SPAN));
        self.launch("exact_attend", grid, &[&argument, &out]);
        if attention.batch.decoding > 0 {
            self.attend_decoded(attention, &argument, &mut scratch.scores, out);
        }
    }

    /// Writes the gradient of `qkv`, given the output of [`GpuStream::attend`] and its gradient. The
    /// attention must be causal and have neither a KV cache nor sinks.
    pub fn attend_backward(
        &self,
        attention: &DeviceAttention<'_>,
        scratch: &mut AttentionScratch,
        [out, g]: [DeviceMatrix<'_>; 2],
        to: DeviceMatrix<'_>,
    ) {
        let DeviceAttention { qkv, cache, width, is_causal, sinks, .. } = *attention;
        assert!(is_causal && cache.is_none() && sinks.is_none(), "the layer can be trained");
        assert!(g.shape() == out.shape() && to.shape() == qkv.shape(), "the shapes agree");
        let (argument, heads) =
            (self.statistics(attention, scratch, &[out, g, to]), attention.heads());
        self.launch(
            "exact_attention_means",
            half_warps(out.rows() * heads),
            &[&out, &g, &dimension(heads), &argument.statistics],
        );
        let grid = attention.tiles(qkv.columns() / width, width.div_ceil(SPAN));
        self.launch("exact_attention_gradients", grid, &[&argument, &g, &to]);
    }

    fn append_kv(&self, attention: &DeviceAttention<'_>, angles: DeviceMatrix<'_>) {
        assert!(attention.cache.is_some(), "the layer has a KV cache");
        let (argument, batch) = (attention.argument(0, &[]), attention.batch);
        let (positions, slots) = (batch.positions().address, batch.addresses()[1]);
        let grid = strips(attention.qkv);
        self.launch("exact_store_kv", grid, &[&argument, &angles, &positions, &slots]);
    }

    /// Computes the statistics of the softmax for all queries but decoded ones, and returns the
    /// kernels' argument. The first of the `operands` is the output.
    fn statistics<'a>(
        &self,
        attention: &DeviceAttention<'a>,
        scratch: &mut AttentionScratch,
        operands: &[DeviceMatrix<'_>],
    ) -> HeadsArgument<'a> {
        let heads = attention.heads();
        assert_eq!(operands[0].columns(), heads * attention.width, "the shapes agree");
        let statistics = self.shaped(&mut scratch.statistics, attention.batch.rows * heads, 4);
        let argument = attention.argument(statistics.address, operands);
        self.launch("exact_attention_statistics", attention.tiles(heads, 1), &[&argument]);
        argument
    }

    /// Writes the outputs of the sequences that have a single row and a KV cache.
    fn attend_decoded(
        &self,
        attention: &DeviceAttention<'_>,
        argument: &HeadsArgument<'_>,
        scratch: &mut DeviceArray,
        out: DeviceMatrix<'_>,
    ) {
        let DeviceAttention { batch, key_heads, width, .. } = *attention;
        let (heads, count, blocks) = (attention.heads(), batch.key_blocks, batch.addresses()[2]);
        let split = heads * count * CHAIN;
        self.fit(scratch, batch.key_blocks_max() * heads * (CHAIN + width));
        self.fit(scratch, split + count * out.columns());
        let scores = scratch.slice(0..split, count * CHAIN);
        let sums = scratch.slice(split..scratch.len(), out.columns());
        let groups = key_heads * (heads / key_heads).div_ceil(GROUP_HEADS);
        let grid = [count * CHAIN_PAGES, groups, 1];
        self.launch("exact_score_pages", grid, &[argument, &blocks, &scores]);
        self.launch("exact_softmax_one", [batch.decoding, heads, 1], &[argument, &scores]);
        let grid = [count, groups, width.div_ceil(SIDE)];
        self.launch("exact_attend_one", grid, &[argument, &blocks, &scores, &sums]);
        let grid = [batch.decoding, strips(out)[1], 1];
        self.launch("exact_join_chains", grid, &[argument, &sums, &out]);
    }
}

/// Turns each row of a short batch with a KV cache into a sequence of its own. That changes no result,
/// because all rows are stored in the cache before any of them attends.
fn split_if_short<'a>(
    sequences: impl IntoIterator<Item = BatchSequence<'a>>,
) -> Vec<BatchSequence<'a>> {
    let sequences: Vec<_> = sequences.into_iter().collect();
    let rows: usize = sequences.iter().map(|sequence| sequence.tokens.len()).sum();
    if rows > SPLIT_ROWS_MAX || sequences.iter().any(|sequence| sequence.pages.is_empty()) {
        return sequences;
    }
    let split = |BatchSequence { tokens, position, pages }: BatchSequence<'a>| {
        let rows = tokens.chunks(1).zip(position..);
        rows.map(move |(tokens, position)| BatchSequence { tokens, position, pages })
    };
    sequences.into_iter().flat_map(split).collect()
}
