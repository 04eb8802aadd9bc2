//! The SIMD implementation of K2 `fgemm`. See the reference for its definition and `product` for
//! the blocking. Vectors run along the rows of C, and blocks of the inner dimension are processed
//! in order, storing and reloading each f32 accumulator, so no bit changes.
//!
//! Roofline: the kernel does 2mnkT operations and is compute bound (n / 6 operations per byte). An
//! AVX2 core at f GHz does 32f Gflop/s, or 102 at 3.2 GHz. Without FMA it does the same on Zen (two
//! multipliers and two adders) and half on Intel (two shared ports). The data sheet fp32 Tflop/s
//! with FMA are 8.1 for a T4, 19.5 for an A100, 82.6 for an RTX 4090 and 66.9 for an H100, and half
//! without. Tensor cores are unusable, because full mantissas must be rounded in order. On these
//! five devices, class S (17.2 Gflop) with FMA takes 0.17 s, 2.1 ms, 0.9 ms, 0.2 ms and 0.3 ms.

use super::isa::{Arithmetic, Isa};
use super::product::{Layout, aligned, fill_floats, products_at_once};
use super::thread_group::ThreadGroup;
use crate::fill::Tensor;
use crate::throttle::{Stopped, ThrottleTicker};

/// The number of columns of B that are generated together. Each row of B is filled in runs of this
/// many floats.
const RUN: usize = 256;

pub(super) fn rows<I: Isa>(
    isa: I,
    key: [u32; 2],
    (m, n, k): (usize, usize, usize),
    (times, fma): (u32, bool),
    thread_group: &mut ThreadGroup<'_>,
) -> Result<Vec<u64>, Stopped> {
    let layout = Layout::<I>::new(if fma { Arithmetic::Fused } else { Arithmetic::Rounded }, k);
    let b_words = layout.b_words(n);
    let together = products_at_once(b_words, thread_group.threads());
    let mut digests = vec![0u64; m * times as usize];
    let mut scratch = Vec::new();
    for (digests, first) in digests.chunks_mut(m * together).zip((0..times).step_by(together)) {
        let products = digests.len() / m;
        let b = aligned(&mut scratch, products * b_words);
        let strips = b.chunks_mut(b_words).zip(first..).flat_map(|(b, t)| {
            let panels = b.chunks_mut(RUN / I::COLUMNS * layout.b_panel());
            panels.zip((0..n).step_by(RUN)).map(move |(panels, at)| (t, at, panels))
        });
        thread_group.each(strips, Vec::new, |run, (t, at, panels), ticker| {
            run.resize(RUN.min(n - at), 0);
            pack_columns(
                isa,
                &Tensor::new(key, 1, t),
                (n, at),
                run,
                (panels, layout.b_panel()),
                ticker,
            )
        })?;
        layout.digest_products(
            isa,
            (m, n),
            (first, b),
            digests,
            thread_group,
            |t, at, height, rows, a, ticker| {
                rows.resize(height * k, 0);
                fill_floats(isa, &Tensor::new(key, 0, t), (at * k) as u64, rows, ticker)?;
                layout.pack_a_floats(rows, a);
                Ok(())
            },
        )?;
    }
    Ok(digests)
}

/// Generates `run.len()` columns of B[k][n], starting at column `at`, and packs them as panels.
fn pack_columns<I: Isa>(
    isa: I,
    tensor: &Tensor,
    (n, at): (usize, usize),
    run: &mut [u32],
    (panels, panel_words): (&mut [u32], usize),
    ticker: &mut ThrottleTicker<'_>,
) -> Result<(), Stopped> {
    for q in 0..panel_words / I::COLUMNS {
        fill_floats(isa, tensor, (q * n + at) as u64, run, ticker)?;
        for (panel, values) in panels.chunks_exact_mut(panel_words).zip(run.chunks(I::COLUMNS)) {
            panel[q * I::COLUMNS..][..values.len()].copy_from_slice(values);
        }
    }
    Ok(())
}
