//! The matrix product in AVX-512, compiled once with VNNI and once without.
//!
//! The compiler may use any enabled feature anywhere in a function: with VNNI it would also fuse
//! `vpmaddwd` and `vpaddd` into `vpdpwssd`. Target features cannot depend on a generic parameter,
//! so a macro makes the two copies.

use std::arch::x86_64::*;

use super::super::{BYTES, FUSED, LINE, PITCH, Strip};
use super::{COLUMNS, LANES, VECTORS, load, store};

/// The number of accumulators in the peak benchmark, which is more than two multipliers can have in
/// flight. Every product involves an accumulator, so that none can be hoisted out of the loop.
const CHAINS: usize = 24;

/// Defines `multiply` and `peak` for these target features, around the `dot` of the calling module.
macro_rules! products {
    ($features:literal) => {
        /// Multiplies one broadcast word of A with 16 words of B and adds the products to `sum`.
        #[inline]
        #[target_feature(enable = $features)]
        fn step<const ARITHMETIC: u8>(sum: __m512i, a: __m512i, b: __m512i) -> __m512i {
            let (floats, x, y) =
                (_mm512_castsi512_ps(sum), _mm512_castsi512_ps(a), _mm512_castsi512_ps(b));
            match ARITHMETIC {
                BYTES => dot(sum, a, b),
                FUSED => _mm512_castps_si512(_mm512_fmadd_ps(x, y, floats)),
                _ => _mm512_castps_si512(_mm512_add_ps(floats, _mm512_mul_ps(x, y))),
            }
        }

        #[target_feature(enable = $features)]
        pub(in super::super) fn multiply<const ARITHMETIC: u8>(strip: &Strip<'_>, c: &mut [u32]) {
            let (mut a, mut c) = (strip.a, c);
            let b = strip.b.as_chunks::<COLUMNS>().0;
            let mut ahead = strip.next.chunks(b.len() * LINE);
            // The last rows of the matrix product, which do not fill a whole tile, use smaller
            // tiles.
            loop {
                let next = ahead.next().unwrap_or_default();
                let rows = if let Some(a) = a.first_chunk() {
                    tile::<12, ARITHMETIC>(a, b, c, strip, next)
                } else if let Some(a) = a.first_chunk() {
                    tile::<8, ARITHMETIC>(a, b, c, strip, next)
                } else if let Some(a) = a.first_chunk() {
                    tile::<4, ARITHMETIC>(a, b, c, strip, next)
                } else if let Some(a) = a.first_chunk() {
                    tile::<1, ARITHMETIC>(a, b, c, strip, next)
                } else {
                    return;
                };
                a = &a[rows..];
                c = &mut c[rows * strip.stride..];
            }
        }

        /// Computes one tile of the matrix product and returns its number of rows.
        #[inline]
        #[target_feature(enable = $features)]
        #[allow(unsafe_code)]
        fn tile<const ROWS: usize, const ARITHMETIC: u8>(
            a: &[[u32; PITCH]; ROWS],
            b: &[[u32; COLUMNS]],
            c: &mut [u32],
            strip: &Strip<'_>,
            next: &[u32],
        ) -> usize {
            let mut sums = [[_mm512_setzero_si512(); VECTORS]; ROWS];
            for (row, sums) in sums.iter_mut().enumerate() {
                let words = c[row * strip.stride + strip.column..][..COLUMNS].as_chunks().0;
                *sums = [load(&words[0]), load(&words[1])];
            }
            // Prefetch one cache line of the next panel per step. If there is none, prefetch the
            // same valid line repeatedly, which is nearly free. An empty slice points at no page,
            // and some CPUs walk the page tables for every prefetch of such an address.
            let (next, prefetch_step) =
                if next.is_empty() { (strip.b.as_ptr(), 0) } else { (next.as_ptr(), LINE) };
            // Limiting the loop to the row length of A lets the compiler drop the bounds checks.
            for (q, b) in b.iter().take(PITCH).enumerate() {
                // SAFETY: a prefetch has no observable effect, whatever the address. Newer
                // compilers treat it as safe.
                #[allow(unused_unsafe)]
                unsafe {
                    _mm_prefetch::<_MM_HINT_T1>(next.wrapping_add(q * prefetch_step).cast())
                };
                let b = b.as_chunks().0;
                let b: [__m512i; VECTORS] = [load(&b[0]), load(&b[1])];
                for row in 0..ROWS {
                    let a = _mm512_set1_epi32(a[row][q] as i32);
                    for vector in 0..VECTORS {
                        sums[row][vector] = step::<ARITHMETIC>(sums[row][vector], a, b[vector]);
                    }
                }
            }
            for (row, sums) in sums.iter().enumerate() {
                let words = c[row * strip.stride + strip.column..][..COLUMNS].as_chunks_mut().0;
                store(&mut words[0], sums[0]);
                store(&mut words[1], sums[1]);
            }
            ROWS
        }

        /// Runs the peak benchmark and returns the number of float operations. The count for bytes
        /// is `WORD_BYTES` times that.
        #[target_feature(enable = $features)]
        pub(in super::super) fn peak<const ARITHMETIC: u8>(steps: u64) -> u64 {
            // The factor is small enough that float sums neither overflow nor underflow.
            let factor = _mm512_castps_si512(_mm512_set1_ps(std::hint::black_box(1e-9)));
            let mut sums = [_mm512_castps_si512(_mm512_set1_ps(1.0)); CHAINS];
            for _ in 0..steps {
                for sum in &mut sums {
                    *sum = step::<ARITHMETIC>(*sum, *sum, factor);
                }
            }
            std::hint::black_box(sums);
            steps * (CHAINS * LANES * 2) as u64
        }
    };
}

pub(super) mod vnni {
    use super::*;

    /// Adds four products of a signed byte of `a` and an unsigned byte of `b` to each sum.
    #[inline]
    #[target_feature(enable = "avx512f,avx512vnni")]
    fn dot(sum: __m512i, a: __m512i, b: __m512i) -> __m512i {
        _mm512_dpbusd_epi32(sum, b, a)
    }

    products!("avx512f,avx512vnni");
}

/// The copy that is compiled without VNNI. Float products use it on every CPU.
pub(super) mod bw {
    use super::*;

    /// Adds two products of bytes that were widened to i16 to each sum.
    #[inline]
    #[target_feature(enable = "avx512f,avx512bw")]
    fn dot(sum: __m512i, a: __m512i, b: __m512i) -> __m512i {
        _mm512_add_epi32(sum, _mm512_madd_epi16(a, b))
    }

    products!("avx512f,avx512bw");
}
