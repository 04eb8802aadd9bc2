//! Multi-head attention over a micro-batch, with RoPE and with each head's blocks of queries
//! distributed over threads. Each input row holds the queries, keys and values of one token.

use super::{
    costs::LIGHT,
    micro_batch::{MicroBatch, ROWS_MAX},
};
use matrixai_kernels::{
    Stopped,
    exact::{
        AttentionHead, BLOCK, Floats, HeadGradients, InstructionSet, Matrix, MatrixMut, PoolScope,
    },
};
use matrixai_model::{
    plan::Plan,
    rope::{RopeTable, query_factor},
};
use matrixai_protocol::language::{Mixer, QueryScaling};
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Mutex, PoisonError},
};

#[derive(Debug)]
pub(super) struct Attention {
    /// The attention of each kind of layer, or `None` for a kind that has another token mixer.
    kinds: Vec<Option<LayerAttention>>,
    /// The index into `kinds` of each transformer block.
    layer_kinds: Vec<usize>,
}

/// The heads, the sliding window and the RoPE table that some of a model's layers share.
#[derive(Debug)]
pub(super) struct LayerAttention {
    heads: usize,
    kv_heads: usize,
    head_dim: usize,
    score_scale: f32,
    window: usize,
    rope: RopeTable,
    query_scaling: Option<QueryScaling>,
}

/// A sequence's queries, and the keys and values that they see: those of any shared prefix, and its own.
#[derive(Clone, Copy)]
struct Path<'a> {
    queries: Matrix<'a>,
    prefix: Matrix<'a>,
    own: Matrix<'a>,
}

/// The KV cache of one sequence.
#[derive(Debug, Clone, Default)]
pub struct KvCache {
    pub(super) tokens: usize,
    /// The keys and values of each transformer block with one row per token, or its recurrent states.
    blocks: Vec<Vec<f32>>,
}

impl KvCache {
    /// Returns the number of tokens in the KV cache.
    #[must_use]
    pub const fn tokens(&self) -> usize {
        self.tokens
    }

    pub(super) fn block(&mut self, block: usize) -> &mut Vec<f32> {
        self.blocks.resize(self.blocks.len().max(block + 1), Vec::new());
        &mut self.blocks[block]
    }
}

impl Attention {
    pub(super) fn new(plan: &Plan) -> Self {
        let decoder = &plan.decoder;
        let kinds = decoder.attention_kinds().into_iter().enumerate().map(|(index, kind)| {
            let Mixer::Attention(heads) = decoder.mixer_of_kind(index) else { return None };
            Some(LayerAttention {
                heads: decoder.heads as usize,
                kv_heads: heads.key_heads as usize,
                head_dim: heads.head_width as usize,
                score_scale: plan.score_scale_of(heads.head_width),
                window: kind.window as usize,
                rope: RopeTable::new(&kind),
                query_scaling: decoder.features.extensions.query_scaling,
            })
        });
        Self {
            kinds: kinds.collect(),
            layer_kinds: decoder.all_layers().map(|i| decoder.layer_kind(i)).collect(),
        }
    }

    pub(super) fn of_layer(&mut self, layer: usize) -> &mut LayerAttention {
        self.kinds[self.layer_kinds[layer]].as_mut().expect("the layer has attention")
    }
}

impl LayerAttention {
    /// Writes the concatenated outputs of all heads, from queries and keys that have been rotated. With a KV
    /// cache, the micro-batch must be a single sequence, whose keys and values are appended to the cache.
    pub(super) fn forward(
        &self,
        scope: &mut PoolScope<'_>,
        micro_batch: &MicroBatch,
        qkv: &[f32],
        kv_cache: Option<&mut Vec<f32>>,
        mut out: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let kv_cache = kv_cache.map(|kv_cache| {
            let (_, new) = self.split(qkv, 0..micro_batch.rows());
            (0..new.rows()).for_each(|row| kv_cache.extend(new.row(row)));
            Matrix::new(kv_cache, new.columns())
        });
        let mut tasks = Vec::new();
        for rows in &micro_batch.sequences {
            let (past, (queries, own)) = (micro_batch.past(rows), self.split(qkv, rows.clone()));
            let path =
                Path { queries, prefix: self.split(qkv, 0..past).1, own: kv_cache.unwrap_or(own) };
            for block in query_blocks(past, rows.len()) {
                let mut out = out.take_rows(block.len());
                for head in 0..self.heads {
                    tasks.push((path, (head, block.clone()), out.take_columns(self.head_dim)));
                }
            }
        }
        // The later blocks take longest, so they start first.
        scope.each(tasks.into_iter().rev(), |thread, (path, part, out)| {
            self.inputs(path, part, &mut Default::default()).forward(thread, out)
        })
    }

    /// Runs the backward pass and writes the gradient of `qkv` after RoPE. `g` is the gradient of
    /// `out`.
    pub(super) fn backward(
        &self,
        scope: &mut PoolScope<'_>,
        micro_batch: &MicroBatch,
        saved: [&[f32]; 3],
        to: &mut [f32],
    ) -> Result<(), Stopped> {
        let (prefix, kv_width) = (micro_batch.prefix, 2 * self.kv_heads * self.head_dim);
        let mut keys_and_values = MatrixMut::new(to, self.row_width());
        let mut queries = keys_and_values.take_columns(self.heads * self.head_dim);
        let (plain, branches) = micro_batch.sequences.split_at(if prefix > 0 {
            1
        } else {
            micro_batch.sequences.len()
        });
        let mut gradients = Vec::new();
        let mut rest = keys_and_values.part(0..micro_batch.rows(), 0..kv_width);
        for rows in plain {
            gradients.push((rows, [queries.take_rows(rows.len()), rest.take_rows(rows.len())]));
        }
        self.sequences_backward(scope, saved, gradients)?;
        // Each branch has gradients of the prefix's keys and values. Only a few are held at a time,
        // and they are added to the prefix's own in order.
        for branches in branches.chunks(micro_batch.rows().max(ROWS_MAX) / prefix.max(1)) {
            let zeros = |rows: &Range<usize>| Floats::zeros((prefix + rows.len()) * kv_width);
            let mut paths: Vec<Floats> = branches.iter().map(zeros).collect();
            let gradients = branches.iter().zip(&mut paths).map(|(rows, path)| {
                (rows, [queries.take_rows(rows.len()), MatrixMut::new(path, kv_width)])
            });
            self.sequences_backward(scope, saved, gradients.collect())?;
            for (rows, path) in branches.iter().zip(&paths) {
                let (shared, own) = path.split_at(prefix * kv_width);
                for (row, terms) in shared.chunks(kv_width).enumerate() {
                    scope.instructions().add(keys_and_values.row(row), terms);
                }
                for (row, own) in rows.clone().zip(own.chunks(kv_width)) {
                    keys_and_values.row(row).copy_from_slice(own);
                }
            }
        }
        Ok(())
    }

    /// Writes the gradient of each sequence's queries, and that of the keys and values that it sees,
    /// which start with those of any prefix.
    fn sequences_backward(
        &self,
        scope: &mut PoolScope<'_>,
        [qkv, out, g]: [&[f32]; 3],
        gradients: Vec<(&Range<usize>, [MatrixMut<'_>; 2])>,
    ) -> Result<(), Stopped> {
        let (width, shared) = (self.head_dim, self.heads / self.kv_heads);
        let (mut sums, mut tasks) = (Vec::new(), Vec::new());
        for (rows, [mut queries, mut values]) in gradients {
            let past = values.rows() - rows.len();
            let mut keys = values.take_columns(self.kv_heads * width);
            for head in 0..self.heads {
                if head % shared == 0 {
                    let to = [keys.take_columns(width), values.take_columns(width)];
                    sums.push(Mutex::new(OrderedSums::new(to)));
                }
                let (mut queries, blocks) =
                    (queries.take_columns(width), query_blocks(past, rows.len()));
                for (turn, block) in (head % shared * blocks.len()..).zip(blocks) {
                    let (to, sum) = (queries.take_rows(block.len()), sums.len() - 1);
                    tasks.push(((rows, past, head, block), (sum, turn), to));
                }
            }
        }
        // Threads then work on different sums, so that few terms are held back.
        tasks.sort_by_key(|(_, (_, turn), _)| *turn);
        scope.each(tasks.into_iter(), |thread, ((rows, past, head, block), (sum, turn), to)| {
            let [out, g] = [out, g].map(|all| {
                let own = rows.start + block.start..rows.start + block.end;
                Matrix::new(all, self.heads * width).part(own, self.columns(head))
            });
            let sums = || sums[sum].lock().unwrap_or_else(PoisonError::into_inner);
            let (mut totals, seen) = (sums().take_totals(turn), past + block.end);
            let mut terms = [if totals.is_some() { 0 } else { seen * width }; 2].map(Floats::zeros);
            let [keys, values] = match &mut totals {
                Some(totals) => totals.each_mut().map(|all| all.part(0..seen, 0..width)),
                None => terms.each_mut().map(|all| MatrixMut::new(all, width)),
            };
            let ((queries, own), joined) = (self.split(qkv, rows.clone()), &mut Default::default());
            let path = Path { queries, prefix: self.split(qkv, 0..past).1, own };
            let inputs = self.inputs(path, (head, block), joined);
            inputs.backward(thread, out, g, HeadGradients { queries: to, keys, values })?;
            sums().add(thread.instructions, turn, terms, totals);
            Ok(())
        })
    }

    /// Applies RoPE to the queries and optionally to the keys in place, and then scales the queries. `sign` is
    /// 1, or −1 in the backward pass.
    pub(super) fn rotate(
        &mut self,
        scope: &mut PoolScope<'_>,
        micro_batch: &MicroBatch,
        qkv: &mut [f32],
        (sign, with_keys): (f32, bool),
    ) -> Result<(), Stopped> {
        self.rope.extend_to(micro_batch.positions.iter().max().map_or(0, |last| last + 1));
        let heads = self.heads + usize::from(with_keys) * self.kv_heads;
        let rotated = MatrixMut::new(qkv, self.row_width()).take_columns(heads * self.head_dim);
        scope.rows([rotated], LIGHT, &|simd, row, [heads]| {
            let position = micro_batch.positions[row];
            self.rope.rotate(simd, heads, self.head_dim, position, sign);
            if let Some(scaling) = self.query_scaling {
                simd.scale(
                    &mut heads[..self.heads * self.head_dim],
                    query_factor(scaling, position),
                );
            }
        })
    }

    /// Splits these rows of the attention input into a matrix of queries and a matrix of keys and
    /// values.
    fn split<'a>(&self, qkv: &'a [f32], rows: Range<usize>) -> (Matrix<'a>, Matrix<'a>) {
        let (all, queries) = (Matrix::new(qkv, self.row_width()), self.heads * self.head_dim);
        (all.part(rows.clone(), 0..queries), all.part(rows, queries..all.columns()))
    }

    /// Returns the inputs of one head for a block of the queries, and the keys up to its end. With a
    /// prefix, the keys and the values are copied to `joined`.
    fn inputs<'a>(
        &self,
        Path { queries, prefix, own }: Path<'a>,
        (head, block): (usize, Range<usize>),
        joined: &'a mut [Vec<f32>; 2],
    ) -> AttentionHead<'a> {
        let kv_head = head / (self.heads / self.kv_heads);
        let (seen, [keys, values]) = (own.rows() - queries.rows() + block.end, joined.each_mut());
        let [keys, values] =
            [(kv_head, keys), (self.kv_heads + kv_head, values)].map(|(of, joined)| {
                if prefix.rows() == 0 {
                    return own.part(0..seen, self.columns(of));
                }
                joined.reserve_exact((prefix.rows() + seen) * self.head_dim);
                for (part, rows) in [(prefix, prefix.rows()), (own, seen)] {
                    (0..rows).for_each(|row| joined.extend(&part.row(row)[self.columns(of)]));
                }
                Matrix::new(joined, self.head_dim)
            });
        AttentionHead {
            queries: queries.part(block, self.columns(head)),
            keys,
            values,
            window: self.window,
            scale: self.score_scale,
        }
    }

    const fn columns(&self, head: usize) -> Range<usize> {
        head * self.head_dim..(head + 1) * self.head_dim
    }

    const fn row_width(&self) -> usize {
        (self.heads + 2 * self.kv_heads) * self.head_dim
    }
}

/// The gradients of one head's keys and values. The definition adds the terms of the heads that share
/// them and of those heads' blocks of queries in order, so terms that are computed early are held back.
struct OrderedSums<'a> {
    /// The totals, unless the task whose turn it is adds to them in place.
    totals: Option<[MatrixMut<'a>; 2]>,
    next_turn: usize,
    early: BTreeMap<usize, [Floats; 2]>,
}

impl<'a> OrderedSums<'a> {
    fn new(mut totals: [MatrixMut<'a>; 2]) -> Self {
        for total in &mut totals {
            (0..total.rows()).for_each(|row| total.row(row).fill(0.0));
        }
        Self { totals: Some(totals), next_turn: 0, early: BTreeMap::new() }
    }

    /// Lends the totals to a task whose turn has come.
    fn take_totals(&mut self, turn: usize) -> Option<[MatrixMut<'a>; 2]> {
        self.totals.take_if(|_| turn == self.next_turn)
    }

    /// Ends a task, which has either computed separate terms or added to the totals that it returns.
    fn add(
        &mut self,
        simd: InstructionSet,
        turn: usize,
        terms: [Floats; 2],
        totals: Option<[MatrixMut<'a>; 2]>,
    ) {
        self.early.insert(turn, terms);
        self.totals = self.totals.take().or(totals);
        while let Some(terms) = self.early.remove(&self.next_turn) {
            for (total, terms) in self.totals.iter_mut().flatten().zip(&terms) {
                for (row, terms) in terms.chunks(total.columns()).enumerate() {
                    simd.add(total.row(row), terms);
                }
            }
            self.next_turn += 1;
        }
    }
}

/// Divides the queries of a sequence that starts at position `past` into the blocks in which sums over
/// them are accumulated. A block ends at the same positions as it would without a shared prefix.
fn query_blocks(past: usize, rows: usize) -> impl ExactSizeIterator<Item = Range<usize>> {
    let skipped = past % BLOCK;
    let block =
        move |start: usize| start.saturating_sub(skipped)..rows.min(start + BLOCK - skipped);
    (0..skipped + rows).step_by(BLOCK).map(block)
}
