//! The SIMD implementation of K4 `qmlp`. See the reference for its definition and `product` for the
//! blocking. All threads first pack the weights of several layers, and then each thread takes its
//! own samples through those layers.
//!
//! Roofline: the product is that of `igemm` (205 Gop/s on an AVX2 core at 3.2 GHz; 130 Top/s on a
//! T4, 624 on an A100, 661 on an RTX 4090 and 1979 on an H100). It does 2b operations per byte of
//! weights, which are generated and packed once; at 256 samples that takes a tenth of the time on a
//! CPU. Class S (8.6 Gop) takes 42 ms on that core, 66 us on a T4, and 14, 13 and 4 us on the other
//! GPUs.

use super::isa::{Arithmetic, Isa};
use super::product::{
    Block, Layout, OPS_PER_DIGESTED_VALUE, aligned, block_rows, fill_bytes, products_at_once,
};
use super::thread_group::ThreadGroup;
use crate::fill::Tensor;
use crate::throttle::Stopped;

pub(super) fn rows<I: Isa>(
    isa: I,
    key: [u32; 2],
    (batch, width): (usize, usize),
    (depth, shift): (u32, u32),
    thread_group: &mut ThreadGroup<'_>,
) -> Result<Vec<u64>, Stopped> {
    let layout = Layout::<I>::new(Arithmetic::Bytes, width);
    let layer_words = layout.b_words(width);
    let together = products_at_once(layer_words, thread_group.threads());
    let height = block_rows(batch, thread_group.threads());
    let mut x = vec![0i8; batch * width];
    let mut digests = vec![0u64; batch];
    let mut scratch = Vec::new();
    for first in (0..depth).step_by(together) {
        let layers = together.min((depth - first) as usize);
        let weights = aligned(&mut scratch, layers * layer_words);
        let panels = weights.chunks_mut(layer_words).zip(first..).flat_map(|(weights, layer)| {
            let columns = (0..width).step_by(I::COLUMNS);
            weights
                .chunks_mut(layout.b_panel())
                .zip(columns)
                .map(move |(panel, at)| (layer, at, panel))
        });
        thread_group.each(panels, Vec::new, |rows, (layer, at, panel), ticker| {
            rows.resize(I::COLUMNS.min(width - at) * width, 0);
            fill_bytes(isa, &Tensor::new(key, 2, layer), (at * width) as u64, rows, ticker)?;
            isa.pack_b(rows, width, panel);
            Ok(())
        })?;
        let samples = x
            .chunks_mut(height * width)
            .zip(digests.chunks_mut(height))
            .zip((0..batch).step_by(height));
        let scratch = || (Block::default(), Vec::new());
        thread_group.each(samples, scratch, |(a, c), ((x, digests), at), ticker| {
            if first == 0 {
                fill_bytes(isa, &Tensor::new(key, 0, 0), (at * width) as u64, x, ticker)?;
            }
            for weights in weights.chunks(layer_words) {
                layout.pack_a_bytes(isa, x, a);
                layout.multiply(isa, a, (weights, width), c, ticker, |group, _| {
                    for (y, sums) in x.chunks_exact_mut(width).zip(group.rows()) {
                        isa.activate(sums, shift, &mut y[group.column..]);
                    }
                    Ok(())
                })?;
            }
            if first as usize + layers == depth as usize {
                for ((digest, y), row) in
                    digests.iter_mut().zip(x.chunks_exact(width)).zip(at as u64..)
                {
                    c.clear();
                    c.extend(y.iter().map(|&value| i32::from(value) as u32));
                    *digest = isa.row_digest(row, 0, c);
                    ticker.record_ops(width as u64 * OPS_PER_DIGESTED_VALUE)?;
                }
            }
            Ok(())
        })?;
    }
    Ok(digests)
}
