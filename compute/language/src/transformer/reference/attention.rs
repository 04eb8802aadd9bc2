//! The reference implementation of causal attention and RoPE.

use super::{
    layers::columns,
    sums::{Matrix, add_product, dot, softmax},
};
use matrixai_protocol::language::AttentionKind;

/// Causal grouped-query attention, in which `heads / kv_heads` heads share their keys and values.
/// Each input row holds queries, keys and values.
#[derive(Clone)]
pub(crate) struct Attention {
    pub(crate) heads: usize,
    pub(crate) kv_heads: usize,
    pub(crate) head_dim: usize,
    /// The scores are divided by the square root of this number.
    pub(crate) score_width: usize,
    /// The layer's sliding window and RoPE.
    pub(crate) kind: AttentionKind,
}

impl Attention {
    fn width(&self) -> usize {
        (self.heads + 2 * self.kv_heads) * self.head_dim
    }

    /// Returns the queries, keys and values that a head uses.
    fn parts(&self, qkv: &[f32], head: usize) -> [Vec<f32>; 3] {
        let group = head / (self.heads / self.kv_heads);
        [head, self.heads + group, self.heads + self.kv_heads + group]
            .map(|part| columns(qkv, self.width(), part * self.head_dim, self.head_dim))
    }

    /// Applies RoPE to the queries and keys, rotating each pair (i, i + d/2) by the angle position
    /// / (base^(2i/d) · factor i), where d is the rotary width.
    pub(crate) fn apply_rope(&self, qkv: &mut [f32], backwards: bool) {
        let AttentionKind {
            rotary_width, rotary_base, ref period_factors_e12, magnitude_e12, ..
        } = self.kind;
        let (width, half) = (self.width(), rotary_width as usize / 2);
        for (position, row) in qkv.chunks_exact_mut(width).enumerate() {
            for i in 0..half {
                let factor = period_factors_e12.get(i).map_or(1.0, |&e12| e12 as f64 / 1e12);
                let period =
                    libm::pow(rotary_base as f64, 2.0 * i as f64 / f64::from(rotary_width));
                let angle = position as f64 / (period * factor);
                let [sin, cos] = [libm::sin(angle), libm::cos(angle)]
                    .map(|x| (x * (magnitude_e12 as f64 / 1e12)) as f32);
                let sin = if backwards { -sin } else { sin };
                for head in 0..self.heads + self.kv_heads {
                    let (a, b) = (head * self.head_dim + i, head * self.head_dim + i + half);
                    (row[a], row[b]) = (row[a] * cos - row[b] * sin, row[b] * cos + row[a] * sin);
                }
            }
        }
    }

    /// Returns the concatenated outputs of all heads, and each head's attention weights (position ×
    /// position).
    pub(crate) fn forward(&self, qkv: &[f32]) -> (Vec<f32>, Vec<Vec<f32>>) {
        let length = qkv.len() / self.width();
        let scale = 1.0 / (self.score_width as f32).sqrt();
        let mut out = vec![0.0; length * self.heads * self.head_dim];
        let mut weights = Vec::new();
        for head in 0..self.heads {
            let [q, k, v] = self.parts(qkv, head);
            let mut p = vec![0.0; length * length];
            add_product(
                Matrix::new(&q, self.head_dim),
                Matrix::new(&k, self.head_dim).transposed(),
                &mut p,
            );
            for (position, row) in p.chunks_exact_mut(length).enumerate() {
                // Masked keys get the weight +0. Every sum starts at +0, so skipping them gives the
                // same bits.
                let (seen, later) = row.split_at_mut(position + 1);
                seen.iter_mut().for_each(|x| *x *= scale);
                // Keys before the window keep their places in the softmax's lanes and in the
                // blocks of the sum over keys.
                if self.kind.window > 0 {
                    seen[..(position + 1).saturating_sub(self.kind.window as usize)]
                        .fill(f32::NEG_INFINITY);
                }
                softmax(seen);
                later.fill(0.0);
            }
            let mut o = vec![0.0; length * self.head_dim];
            add_product(Matrix::new(&p, length), Matrix::new(&v, self.head_dim), &mut o);
            self.put(&o, head, self.heads * self.head_dim, &mut out);
            weights.push(p);
        }
        (out, weights)
    }

    pub(crate) fn backward(
        &self,
        qkv: &[f32],
        out: &[f32],
        weights: &[Vec<f32>],
        g: &[f32],
    ) -> Vec<f32> {
        let length = qkv.len() / self.width();
        let scale = 1.0 / (self.score_width as f32).sqrt();
        let mut d_qkv = vec![0.0; qkv.len()];
        let (mut dk, mut dv) = (Vec::new(), Vec::new());
        for (head, p) in weights.iter().enumerate() {
            let [q, k, v] = self.parts(qkv, head);
            let [o, g] = [out, g].map(|x| {
                columns(x, self.heads * self.head_dim, head * self.head_dim, self.head_dim)
            });
            let g_matrix = Matrix::new(&g, self.head_dim);
            let mut ds = vec![0.0; length * length];
            add_product(g_matrix, Matrix::new(&v, self.head_dim).transposed(), &mut ds);
            for (position, (ds, p)) in
                ds.chunks_exact_mut(length).zip(p.chunks_exact(length)).enumerate()
            {
                let here = position * self.head_dim..(position + 1) * self.head_dim;
                let d = dot(&g[here.clone()], &o[here]);
                let (seen, later) = ds.split_at_mut(position + 1);
                seen.iter_mut().zip(p).for_each(|(ds, p)| *ds = p * (*ds - d) * scale);
                later.fill(0.0);
            }
            let ds = Matrix::new(&ds, length);
            let mut dq = vec![0.0; length * self.head_dim];
            add_product(ds, Matrix::new(&k, self.head_dim), &mut dq);
            self.put(&dq, head, self.width(), &mut d_qkv);

            // The heads of a group accumulate into the same key and value gradients, one after
            // another.
            let shared = self.heads / self.kv_heads;
            if head % shared == 0 {
                (dk, dv) = (vec![0.0; length * self.head_dim], vec![0.0; length * self.head_dim]);
            }
            add_product(ds.transposed(), Matrix::new(&q, self.head_dim), &mut dk);
            add_product(Matrix::new(p, length).transposed(), g_matrix, &mut dv);
            if head % shared == shared - 1 {
                self.put(&dk, self.heads + head / shared, self.width(), &mut d_qkv);
                self.put(&dv, self.heads + self.kv_heads + head / shared, self.width(), &mut d_qkv);
            }
        }
        d_qkv
    }

    /// Replaces the queries (`part` 0) or the keys (`part` 1) of every row with a function of them.
    pub(crate) fn replace(
        &self,
        qkv: &mut [f32],
        part: usize,
        function: impl FnOnce(&[f32]) -> Vec<f32>,
    ) {
        let (first, count) =
            (part * self.heads * self.head_dim, [self.heads, self.kv_heads][part] * self.head_dim);
        let result = function(&columns(qkv, self.width(), first, count));
        for (from, to) in result.chunks_exact(count).zip(qkv.chunks_exact_mut(self.width())) {
            to[first..first + count].copy_from_slice(from);
        }
    }

    fn put(&self, from: &[f32], part: usize, width: usize, to: &mut [f32]) {
        for (from, to) in from.chunks_exact(self.head_dim).zip(to.chunks_exact_mut(width)) {
            to[part * self.head_dim..][..self.head_dim].copy_from_slice(from);
        }
    }
}
