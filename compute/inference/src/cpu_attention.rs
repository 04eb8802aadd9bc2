//! The CPU's KV cache, and the division of a batch's attention among threads.

use crate::{
    backend::{AttentionLayer, Backend, SequenceChunk},
    cache_layout::KvShape,
};
use matrixai_kernels::{
    Stopped,
    exact::{
        Floats, InstructionSet, Matrix, MatrixMut, PAGE_TOKENS, PageLayout, PagedAttention,
        PoolScope,
    },
};
use std::{cmp::Reverse, mem::take, ops::Range};

/// The maximum number of tokens in an attention task. The number is a multiple of the kernel's
/// band of query rows, so that only the last task of a chunk has a partial band.
const TASK_TOKENS: usize = 48;
/// The number of query elements times keys below which a batch's attention stays on the calling
/// thread, because it takes no longer than handing it over.
const PARALLEL_COST_MIN: usize = 1 << 13;
/// The cost per element of rotating and storing, in matrix product operations.
const APPEND_OPS: usize = 48;

/// The pages of a KV cache. A page holds one [`PageLayout`] for each key-value head of each layer, or
/// the recurrent states of some heads.
#[derive(Debug)]
pub(crate) struct CpuKvPages {
    shape: KvShape,
    /// The pages by number. A page is empty until it is first written.
    pages: Vec<Floats>,
}

/// The attention of some tokens of a chunk, for some of the query heads of one key-value head.
struct AttentionTask<'a> {
    attention: PagedAttention<'a>,
    out: MatrixMut<'a>,
}

impl CpuKvPages {
    pub(crate) const fn new(shape: KvShape) -> Self {
        Self { shape, pages: Vec::new() }
    }

    /// Returns one head's part of the state in these pages.
    pub(crate) fn state(&self, pages: &[usize], slot: usize) -> &[f32] {
        let KvShape { slot_floats, slots_per_page, .. } = self.shape;
        &self.pages[pages[slot / slots_per_page]][slot % slots_per_page * slot_floats..]
            [..slot_floats]
    }

    /// Lends `work` some heads' parts of each of the `written` states, and the rest of the cache to read.
    pub(crate) fn with_states<'a, T>(
        &mut self,
        slots: Range<usize>,
        written: impl Iterator<Item = &'a [usize]>,
        work: impl for<'b> FnOnce(&'b Self, Vec<Vec<&'b mut [f32]>>) -> T,
    ) -> T {
        let KvShape { slot_floats, slots_per_page, .. } = self.shape;
        let used = slots.start / slots_per_page..slots.end.div_ceil(slots_per_page);
        let numbers: Vec<usize> = written.flat_map(|pages| &pages[used.clone()]).copied().collect();
        numbers.iter().for_each(|page| self.allocate(*page));
        let mut lent: Vec<Floats> =
            numbers.iter().map(|page| take(&mut self.pages[*page])).collect();
        let states = lent.chunks_mut(used.len()).map(|pages| {
            let all = pages
                .iter_mut()
                .flat_map(|page| page.chunks_exact_mut(slot_floats).take(slots_per_page));
            all.skip(slots.start % slots_per_page).take(slots.len()).collect()
        });
        let result = work(self, states.collect());
        numbers.into_iter().zip(lent).for_each(|(number, page)| self.pages[number] = page);
        result
    }

    /// Calls `prepare` with the position, queries, keys and values of each token, and then stores the
    /// token's keys and values. Each page that is written is one task.
    pub(crate) fn append<B: Backend>(
        &mut self,
        scope: &mut PoolScope<'_>,
        layer: &AttentionLayer<B>,
        batch: &[SequenceChunk<'_>],
        mut qkv: MatrixMut<'_>,
        prepare: impl Fn(InstructionSet, usize, [&mut [f32]; 3]) + Sync,
    ) -> Result<(), Stopped> {
        let AttentionLayer { key_heads, head_width, cache_offset, .. } = *layer;
        let (layout, key_columns) = (PageLayout { head_width }, key_heads * head_width);
        let mut writes = Vec::with_capacity(batch.len());
        for chunk in batch {
            let mut position = chunk.position;
            while position < chunk.end() {
                let tokens = (PAGE_TOKENS - position % PAGE_TOKENS).min(chunk.end() - position);
                let page = chunk.pages[position / PAGE_TOKENS];
                self.allocate(page);
                writes.push((page, position, qkv.take_rows(tokens)));
                position += tokens;
            }
        }
        // In ascending order, one pass over the pages can lend each of them to its task.
        writes.sort_unstable_by_key(|(page, ..)| *page);
        let (mut rest, mut first) = (self.pages.iter_mut(), 0);
        let tasks = writes.into_iter().map(|(number, position, rows)| {
            let page = number.checked_sub(first).and_then(|skipped| rest.nth(skipped));
            first = number + 1;
            (page.expect("only one chunk writes to a page"), position, rows)
        });
        scope.each(tasks, |thread, (page, position, mut rows)| {
            let page = &mut page[cache_offset..];
            for (row, position) in (0..rows.rows()).zip(position..) {
                let row = rows.row(row);
                let (queries, rest) = row.split_at_mut(row.len() - 2 * key_columns);
                let (keys, values) = rest.split_at_mut(key_columns);
                prepare(thread.instructions, position, [queries, keys, values]);
                let heads = keys.chunks_exact(head_width).zip(values.chunks_exact(head_width));
                for ((key, value), part) in heads.zip(page.chunks_exact_mut(layout.floats())) {
                    layout.store(part, position % PAGE_TOKENS, key, value);
                }
            }
            thread.record_ops(APPEND_OPS * rows.rows() * rows.columns())
        })
    }

    /// Writes the attention of every query to `out`.
    pub(crate) fn attend<B: Backend<Vector = Vec<f32>>>(
        &self,
        scope: &mut PoolScope<'_>,
        layer: &AttentionLayer<B>,
        batch: &[SequenceChunk<'_>],
        queries: Matrix<'_>,
        mut out: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let AttentionLayer { key_heads, head_width, .. } = *layer;
        let (layout, group_columns) = (PageLayout { head_width }, queries.columns() / key_heads);
        let page_tables = self.page_tables(layer, batch);
        // The query heads of a group share one read of the cache, so they are separated only if
        // threads would otherwise be idle.
        let bands: usize = batch.iter().map(|chunk| chunk.tokens.len().div_ceil(TASK_TOKENS)).sum();
        let splits = (scope.threads() / (bands * key_heads).max(1)).max(1);
        let task_columns = (group_columns / head_width).div_ceil(splits) * head_width;

        let mut tasks = Vec::with_capacity(bands * key_heads * splits);
        let (mut top, mut page_tables) = (0, &page_tables[..]);
        for chunk in batch {
            let (mut out, pages) = (out.take_rows(chunk.tokens.len()), page_count(chunk));
            for head in 0..key_heads {
                let (mut out, end) = (out.take_columns(group_columns), (head + 1) * group_columns);
                while out.columns() > 0 {
                    let first = end - out.columns();
                    let mut out = out.take_columns(task_columns);
                    for offset in (0..chunk.tokens.len()).step_by(TASK_TOKENS) {
                        let (out, top) = (out.take_rows(TASK_TOKENS), top + offset);
                        let attention = PagedAttention {
                            layout,
                            queries: queries
                                .part(top..top + out.rows(), first..first + out.columns()),
                            position: chunk.position + offset,
                            pages: &page_tables[head * pages..][..pages],
                            window: layer.window,
                            scale: layer.scale,
                            sinks: layer
                                .sinks
                                .as_ref()
                                .map_or(&[], |all| &all[first / head_width..]),
                        };
                        tasks.push(AttentionTask { attention, out });
                    }
                }
            }
            (top, page_tables) = (top + chunk.tokens.len(), &page_tables[key_heads * pages..]);
        }

        if tasks.iter().map(AttentionTask::cost).sum::<usize>() < PARALLEL_COST_MIN {
            return scope.each([tasks].into_iter(), |thread, tasks| {
                tasks.into_iter().try_for_each(|task| task.attention.forward(thread, task.out))
            });
        }
        // Starting with the longest tasks lets the threads finish at nearly the same time.
        tasks.sort_by_key(|task| Reverse(task.cost()));
        scope.each(tasks.into_iter(), |thread, task| task.attention.forward(thread, task.out))
    }

    pub(crate) fn copy_page(&mut self, from: usize, to: usize) {
        // No layer has written `from` if all of them are recurrent.
        self.allocate(from);
        self.allocate(to);
        let [from, to] = self.pages.get_disjoint_mut([from, to]).expect("the pages differ");
        to.copy_from_slice(from);
    }

    fn allocate(&mut self, page: usize) {
        if self.pages.len() <= page {
            self.pages.resize_with(page + 1, Floats::default);
        }
        if self.pages[page].is_empty() {
            self.pages[page] = Floats::zeros(self.shape.page_floats);
        }
    }

    /// Lists the parts of the pages that a layer reads, by chunk, key-value head and position.
    fn page_tables<B: Backend>(
        &self,
        layer: &AttentionLayer<B>,
        batch: &[SequenceChunk<'_>],
    ) -> Vec<&[f32]> {
        let AttentionLayer { key_heads, head_width, cache_offset, .. } = *layer;
        let floats = PageLayout { head_width }.floats();
        let mut parts = Vec::with_capacity(key_heads * batch.iter().map(page_count).sum::<usize>());
        for chunk in batch {
            for head in 0..key_heads {
                let pages = chunk.pages[..page_count(chunk)].iter();
                parts.extend(
                    pages.map(|page| &self.pages[*page][cache_offset + head * floats..][..floats]),
                );
            }
        }
        parts
    }
}

impl AttentionTask<'_> {
    /// Returns the number of query elements times the number of keys that they see.
    fn cost(&self) -> usize {
        let PagedAttention { position, window, .. } = self.attention;
        let keys = (position + self.out.rows()).min(if window == 0 { usize::MAX } else { window });
        self.out.rows() * self.out.columns() * keys
    }
}

fn page_count(chunk: &SequenceChunk<'_>) -> usize {
    chunk.end().div_ceil(PAGE_TOKENS)
}
