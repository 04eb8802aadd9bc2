//! The SIMD implementation of K1 `igemm`. See the reference for its definition and `product` for
//! the blocking.
//!
//! Roofline: the kernel does 2mnkT operations and is compute bound on all hardware from n = 1024 (n
//! / 3 operations per byte). An AVX2 core at f GHz does 64f Gop/s (two `vpmaddwd` of 16 pairs per
//! cycle), or 205 at 3.2 GHz. The data sheet dense int8 Top/s are 130 for a T4, 624 for an A100,
//! 661 for an RTX 4090 and 1979 for an H100 SXM. On these five devices, class S (34.4 Gop) takes
//! 0.17 s, 0.26 ms, 0.06 ms, 0.05 ms and 0.02 ms.

use super::isa::{Arithmetic, Isa};
use super::product::{Layout, aligned, fill_bytes, products_at_once};
use super::thread_group::ThreadGroup;
use crate::fill::Tensor;
use crate::throttle::Stopped;

pub(super) fn rows<I: Isa>(
    isa: I,
    key: [u32; 2],
    (m, n, k): (usize, usize, usize),
    times: u32,
    thread_group: &mut ThreadGroup<'_>,
) -> Result<Vec<u64>, Stopped> {
    let layout = Layout::<I>::new(Arithmetic::Bytes, k);
    let b_words = layout.b_words(n);
    let together = products_at_once(b_words, thread_group.threads());
    let mut digests = vec![0u64; m * times as usize];
    let mut scratch = Vec::new();
    for (digests, first) in digests.chunks_mut(m * together).zip((0..times).step_by(together)) {
        let products = digests.len() / m;
        let b = aligned(&mut scratch, products * b_words);
        let panels = b.chunks_mut(b_words).zip(first..).flat_map(|(b, t)| {
            b.chunks_mut(layout.b_panel())
                .zip((0..n).step_by(I::COLUMNS))
                .map(move |(panel, at)| (t, at, panel))
        });
        thread_group.each(panels, Vec::new, |rows, (t, at, panel), ticker| {
            rows.resize(I::COLUMNS.min(n - at) * k, 0);
            fill_bytes(isa, &Tensor::new(key, 1, t), (at * k) as u64, rows, ticker)?;
            isa.pack_b(rows, k, panel);
            Ok(())
        })?;
        layout.digest_products(
            isa,
            (m, n),
            (first, b),
            digests,
            thread_group,
            |t, at, height, rows, a, ticker| {
                rows.resize(height * k, 0);
                fill_bytes(isa, &Tensor::new(key, 0, t), (at * k) as u64, rows, ticker)?;
                layout.pack_a_bytes(isa, rows, a);
                Ok(())
            },
        )?;
    }
    Ok(digests)
}
