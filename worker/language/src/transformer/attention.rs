//! Multi-head attention over a micro-batch, with RoPE and with the heads distributed over threads.
//! Each input row holds the queries, keys and values of one token.

use super::{costs::LIGHT, micro_batch::MicroBatch};
use matrixai_kernels::{
    Stopped,
    exact::{AttentionHead, HeadGradients, Matrix, MatrixMut, PoolScope},
};
use matrixai_model::{plan::Plan, rope::RopeTable};
use std::ops::Range;

#[derive(Debug)]
pub(super) struct Attention {
    heads: usize,
    kv_heads: usize,
    head_dim: usize,
    score_scale: f32,
    kinds: Vec<LayerKind>,
    /// The index into `kinds` of each transformer block.
    layer_kinds: Vec<usize>,
}

/// The sliding window and the RoPE table that some of a model's layers share.
#[derive(Debug)]
struct LayerKind {
    window: usize,
    rope: Option<RopeTable>,
}

/// The KV cache of one sequence.
#[derive(Debug, Clone, Default)]
pub struct KvCache {
    pub(super) tokens: usize,
    /// The keys and values of each transformer block, with one row per token.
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
        let [heads, kv_heads, head_dim] =
            [decoder.heads, decoder.key_heads, decoder.head_width].map(|n| n as usize);
        let kinds = decoder.attention_kinds().into_iter().map(|kind| LayerKind {
            window: kind.window as usize,
            rope: (kind.rotary_width > 0).then(|| RopeTable::new(&kind)),
        });
        Self {
            heads,
            kv_heads,
            head_dim,
            score_scale: plan.score_scale(),
            kinds: kinds.collect(),
            layer_kinds: (0..decoder.layers as usize).map(|i| decoder.layer_kind(i)).collect(),
        }
    }

    /// Applies RoPE to the queries and keys of `qkv` in place, and writes the concatenated outputs
    /// of all heads. With a KV cache, the micro-batch must be a single sequence, whose keys and
    /// values are appended to the cache.
    pub(super) fn forward(
        &mut self,
        scope: &mut PoolScope<'_>,
        (layer, micro_batch): (usize, &MicroBatch),
        qkv: &mut [f32],
        kv_cache: Option<&mut Vec<f32>>,
        mut out: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        self.apply_rope(scope, (layer, micro_batch), qkv, 1.0)?;
        let kv_cache = kv_cache.map(|kv_cache| {
            let (_, new) = self.split(qkv, 0..micro_batch.rows());
            (0..new.rows()).for_each(|row| kv_cache.extend(new.row(row)));
            Matrix::new(kv_cache, new.columns())
        });
        let mut heads = Vec::new();
        for rows in &micro_batch.sequences {
            let ((queries, own), mut out) =
                (self.split(qkv, rows.clone()), out.take_rows(rows.len()));
            for head in 0..self.heads {
                heads.push((
                    self.inputs(layer, queries, kv_cache.unwrap_or(own), head),
                    out.take_columns(self.head_dim),
                ));
            }
        }
        scope.each(heads.into_iter(), |thread, (head, out)| head.forward(thread, out))
    }

    /// Runs the backward pass and writes the gradient of `qkv` before RoPE. `g` is the gradient of
    /// `out`.
    pub(super) fn backward(
        &mut self,
        scope: &mut PoolScope<'_>,
        (layer, micro_batch): (usize, &MicroBatch),
        [qkv, out, g]: [&[f32]; 3],
        to: &mut [f32],
    ) -> Result<(), Stopped> {
        let (width, shared) = (self.head_dim, self.heads / self.kv_heads);
        let (mut rest, mut parts) = (MatrixMut::new(to, self.row_width()), Vec::new());
        for rows in &micro_batch.sequences {
            let mut values = rest.take_rows(rows.len());
            let (mut queries, mut keys) = (
                values.take_columns(self.heads * width),
                values.take_columns(self.kv_heads * width),
            );
            for first in (0..self.heads).step_by(shared) {
                parts.push((
                    rows,
                    first,
                    queries.take_columns(shared * width),
                    keys.take_columns(width),
                    values.take_columns(width),
                ));
            }
        }
        // Heads that share keys and values must accumulate their gradients in order, so one thread
        // handles all of them.
        scope.each(
            parts.into_iter(),
            |thread, (rows, first, mut queries, mut keys, mut values)| {
                for row in 0..rows.len() {
                    keys.row(row).fill(0.0);
                    values.row(row).fill(0.0);
                }
                let inputs = self.split(qkv, rows.clone());
                (first..first + shared).try_for_each(|head| {
                    let [out, g] = [out, g].map(|all| {
                        Matrix::new(all, self.heads * width).part(rows.clone(), self.columns(head))
                    });
                    let (keys, values) =
                        (keys.part(0..rows.len(), 0..width), values.part(0..rows.len(), 0..width));
                    let to = HeadGradients { queries: queries.take_columns(width), keys, values };
                    self.inputs(layer, inputs.0, inputs.1, head).backward(thread, out, g, to)
                })
            },
        )?;
        self.apply_rope(scope, (layer, micro_batch), to, -1.0)
    }

    fn apply_rope(
        &mut self,
        scope: &mut PoolScope<'_>,
        (layer, micro_batch): (usize, &MicroBatch),
        qkv: &mut [f32],
        sign: f32,
    ) -> Result<(), Stopped> {
        let (row_width, head_dim) = (self.row_width(), self.head_dim);
        let Some(rope) = &mut self.kinds[self.layer_kinds[layer]].rope else { return Ok(()) };
        rope.extend_to(micro_batch.positions.iter().max().map_or(0, |last| last + 1));
        let rotated =
            MatrixMut::new(qkv, row_width).take_columns((self.heads + self.kv_heads) * head_dim);
        scope.rows([rotated], LIGHT, &|simd, row, [heads]| {
            rope.rotate(simd, heads, head_dim, micro_batch.positions[row], sign)
        })
    }

    /// Splits these rows of the attention input into a matrix of queries and a matrix of keys and
    /// values.
    fn split<'a>(&self, qkv: &'a [f32], rows: Range<usize>) -> (Matrix<'a>, Matrix<'a>) {
        let (all, queries) = (Matrix::new(qkv, self.row_width()), self.heads * self.head_dim);
        (all.part(rows.clone(), 0..queries), all.part(rows, queries..all.columns()))
    }

    fn inputs<'a>(
        &self,
        layer: usize,
        queries: Matrix<'a>,
        keys_and_values: Matrix<'a>,
        head: usize,
    ) -> AttentionHead<'a> {
        let kv_head = head / (self.heads / self.kv_heads);
        let of = |all: Matrix<'a>, head| all.part(0..all.rows(), self.columns(head));
        AttentionHead {
            queries: of(queries, head),
            keys: of(keys_and_values, kv_head),
            values: of(keys_and_values, self.kv_heads + kv_head),
            window: self.kinds[self.layer_kinds[layer]].window,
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
