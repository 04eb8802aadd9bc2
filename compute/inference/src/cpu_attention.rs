//! The CPU's KV cache, and the division of a batch's attention among threads.

use crate::backend::{AttentionLayer, Backend, KvShape, SequenceChunk};
use matrixai_kernels::{
    Stopped,
    exact::{
        Floats, InstructionSet, Matrix, MatrixMut, PAGE_TOKENS, PageLayout, PagedAttention,
        PoolScope,
    },
};
use std::cmp::Reverse;

/// The maximum number of tokens in an attention task. The number is a multiple of the kernel's
/// band of query rows, so that only the last task of a chunk has a partial band.
const TASK_TOKENS: usize = 48;
/// The number of query elements times keys below which a batch's attention stays on the calling
/// thread, because it takes no longer than handing it over.
const PARALLEL_COST_MIN: usize = 1 << 13;
/// The cost per element of rotating and storing, in matrix product operations.
const APPEND_OPS: usize = 48;

/// The pages of a KV cache. A page holds one [`PageLayout`] for each key-value head of each layer.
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

    pub(crate) const fn page_bytes(shape: KvShape) -> u64 {
        (Self::page_floats(shape) * size_of::<f32>()) as u64
    }

    const fn page_floats(shape: KvShape) -> usize {
        shape.layers * shape.key_heads * PageLayout { head_width: shape.head_width }.floats()
    }

    pub(crate) const fn shape(&self) -> KvShape {
        self.shape
    }

    /// Calls `prepare` with the position, queries and keys of each token, and then stores the
    /// token's keys and values. Each page that is written is one task.
    pub(crate) fn append(
        &mut self,
        scope: &mut PoolScope<'_>,
        layer: usize,
        batch: &[SequenceChunk<'_>],
        mut qkv: MatrixMut<'_>,
        prepare: impl Fn(InstructionSet, usize, [&mut [f32]; 2]) + Sync,
    ) -> Result<(), Stopped> {
        let KvShape { key_heads, head_width, .. } = self.shape;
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
            let page = &mut page[layer * key_heads * layout.floats()..];
            for (row, position) in (0..rows.rows()).zip(position..) {
                let row = rows.row(row);
                let (queries, rest) = row.split_at_mut(row.len() - 2 * key_columns);
                let (keys, values) = rest.split_at_mut(key_columns);
                prepare(thread.instructions, position, [queries, keys]);
                let heads = keys.chunks_exact(head_width).zip(values.chunks_exact(head_width));
                for ((key, value), part) in heads.zip(page.chunks_exact_mut(layout.floats())) {
                    layout.store(part, position % PAGE_TOKENS, key, value);
                }
            }
            thread.record_ops(APPEND_OPS * rows.rows() * rows.columns())
        })
    }

    /// Writes the attention of every query to `out`.
    pub(crate) fn attend<B: Backend>(
        &self,
        scope: &mut PoolScope<'_>,
        layer: &AttentionLayer<B>,
        batch: &[SequenceChunk<'_>],
        queries: Matrix<'_>,
        mut out: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let KvShape { key_heads, head_width, .. } = self.shape;
        let (layout, group_columns) = (PageLayout { head_width }, queries.columns() / key_heads);
        let page_tables = self.page_tables(layer.cache_layer, batch);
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
        self.allocate(to);
        let [from, to] = self.pages.get_disjoint_mut([from, to]).expect("the pages differ");
        to.copy_from_slice(from);
    }

    fn allocate(&mut self, page: usize) {
        if self.pages.len() <= page {
            self.pages.resize_with(page + 1, Floats::default);
        }
        if self.pages[page].is_empty() {
            self.pages[page] = Floats::zeros(Self::page_floats(self.shape));
        }
    }

    /// Lists the parts of the pages that a layer reads, by chunk, key-value head and position.
    fn page_tables(&self, layer: usize, batch: &[SequenceChunk<'_>]) -> Vec<&[f32]> {
        let KvShape { key_heads, head_width, .. } = self.shape;
        let floats = PageLayout { head_width }.floats();
        let mut parts = Vec::with_capacity(key_heads * batch.iter().map(page_count).sum::<usize>());
        for chunk in batch {
            for head in layer * key_heads..(layer + 1) * key_heads {
                let pages = chunk.pages[..page_count(chunk)].iter();
                parts.extend(pages.map(|page| &self.pages[*page][head * floats..][..floats]));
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
