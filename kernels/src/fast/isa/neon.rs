//! The kernels for NEON with the dot product extension, which Arm server cores have had since 2019
//! (Neoverse N1: Graviton 2, Ampere Altra) and Apple's since 2020.
//!
//! `sdot` adds four exact products of signed bytes to each of 4 sums. A tile is 6 rows by 4
//! vectors, and its 24 sums, 4 vectors of B and one broadcast of A fit in the 32 registers. A step
//! takes 10 loads and 24 multiplications.
//!
//! Roofline of a core with two 128-bit pipes at f GHz: 64f Gop/s for bytes (2 * 4 * 4 * 2), and 16f
//! Gflop/s for floats with FMA or 8f without. Cores with four pipes (Neoverse V1, Apple) do twice
//! that. Input generation and digests use the reference code, at 1 to 2 ns per byte or element,
//! which is a tenth of an `igemm` of size 1024.
//!
//! This code has so far run only under QEMU, never on real hardware: see
//! `kernels/tests/aarch64.sh`.

use std::arch::aarch64::*;
use std::arch::asm;

use super::{Arithmetic, BYTES, FUSED, Isa, PITCH, ROUNDED, Strip};

/// The number of 32-bit lanes in a vector.
const LANES: usize = 4;
const VECTORS: usize = 4;
const COLUMNS: usize = LANES * VECTORS;

/// A token that proves that this CPU supports NEON and its dot product extension.
#[derive(Debug, Clone, Copy)]
pub(in crate::fast) struct Neon(());

impl Neon {
    pub(in crate::fast) fn detect() -> Option<Self> {
        let has = std::arch::is_aarch64_feature_detected!("neon")
            && std::arch::is_aarch64_feature_detected!("dotprod");
        has.then_some(Self(()))
    }
}

// SAFETY of every call below: only `detect` creates a `Neon`, and it has found the CPU features
// that the functions are compiled for.
#[allow(unsafe_code)]
impl Isa for Neon {
    const NAME: &'static str = "neon";
    const COLUMNS: usize = COLUMNS;
    const WORD_BYTES: usize = 4;

    fn pack_a(self, bytes: &[i8], words: &mut [u32; PITCH]) -> u32 {
        for (word, bytes) in words.iter_mut().zip(bytes.chunks(4)) {
            *word = word_of(bytes);
        }
        0
    }

    fn pack_b(self, rows: &[i8], k: usize, panel: &mut [u32]) {
        for (column, row) in rows.chunks_exact(k).enumerate() {
            for (word, bytes) in panel.iter_mut().skip(column).step_by(COLUMNS).zip(row.chunks(4)) {
                *word = word_of(bytes);
            }
        }
    }

    fn multiply(self, arithmetic: Arithmetic, strip: &Strip<'_>, c: &mut [u32]) {
        // SAFETY: a `Neon` exists only if the CPU features that this call needs were detected.
        unsafe {
            match arithmetic {
                Arithmetic::Bytes => multiply::<BYTES>(strip, c),
                Arithmetic::Rounded => multiply::<ROUNDED>(strip, c),
                Arithmetic::Fused => multiply::<FUSED>(strip, c),
            }
        }
    }

    #[inline]
    fn prefetch(self, word: &u64) {
        // SAFETY: a prefetch is only a hint and changes nothing. Inline assembly is used because
        // the intrinsic is not stable yet.
        unsafe {
            asm!("prfm pldl1keep, [{0}]", in(reg) word, options(readonly, nostack, preserves_flags))
        }
    }

    fn peak(self, arithmetic: Arithmetic, steps: u64) -> u64 {
        // SAFETY: a `Neon` exists only if the CPU features that this call needs were detected.
        unsafe {
            match arithmetic {
                Arithmetic::Bytes => peak::<BYTES>(steps) * 4,
                Arithmetic::Rounded => peak::<ROUNDED>(steps),
                Arithmetic::Fused => peak::<FUSED>(steps),
            }
        }
    }
}

/// Packs up to four bytes into a word, padding with zeros.
fn word_of(bytes: &[i8]) -> u32 {
    u32::from_le_bytes([0, 1, 2, 3].map(|at| bytes.get(at).map_or(0, |&byte| byte as u8)))
}

#[inline]
#[target_feature(enable = "neon")]
#[allow(unsafe_code)]
fn load(words: &[u32; LANES]) -> uint32x4_t {
    // SAFETY: the reference covers 16 readable bytes.
    unsafe { vld1q_u32(words.as_ptr()) }
}

#[inline]
#[target_feature(enable = "neon")]
#[allow(unsafe_code)]
fn store(words: &mut [u32; LANES], value: uint32x4_t) {
    // SAFETY: the reference covers 16 writable bytes.
    unsafe { vst1q_u32(words.as_mut_ptr(), value) }
}

/// Multiplies one broadcast word of A with 4 words of B and adds the products to `sum`.
#[inline]
#[target_feature(enable = "neon,dotprod")]
#[allow(unsafe_code)]
fn step<const ARITHMETIC: u8>(sum: uint32x4_t, a: uint32x4_t, b: uint32x4_t) -> uint32x4_t {
    let (floats, x, y) =
        (vreinterpretq_f32_u32(sum), vreinterpretq_f32_u32(a), vreinterpretq_f32_u32(b));
    match ARITHMETIC {
        BYTES => {
            let mut sum = sum;
            // SAFETY: the instruction accesses only these registers. Inline assembly is used
            // because the intrinsic is not stable yet.
            unsafe {
                asm!("sdot {sum:v}.4s, {a:v}.16b, {b:v}.16b", sum = inout(vreg) sum, a = in(vreg) a, b = in(vreg) b,
                    options(pure, nomem, nostack, preserves_flags));
            }
            sum
        }
        FUSED => vreinterpretq_u32_f32(vfmaq_f32(floats, x, y)),
        _ => vreinterpretq_u32_f32(vaddq_f32(floats, vmulq_f32(x, y))),
    }
}

#[target_feature(enable = "neon,dotprod")]
fn multiply<const ARITHMETIC: u8>(strip: &Strip<'_>, c: &mut [u32]) {
    let (mut a, mut c) = (strip.a, c);
    let b = strip.b.as_chunks::<COLUMNS>().0;
    // The last rows of the matrix product, which do not fill a whole tile, use smaller tiles.
    loop {
        let rows = if let Some(a) = a.first_chunk() {
            tile::<6, ARITHMETIC>(a, b, c, strip)
        } else if let Some(a) = a.first_chunk() {
            tile::<4, ARITHMETIC>(a, b, c, strip)
        } else if let Some(a) = a.first_chunk() {
            tile::<1, ARITHMETIC>(a, b, c, strip)
        } else {
            return;
        };
        a = &a[rows..];
        c = &mut c[rows * strip.stride..];
    }
}

/// Computes one tile of the matrix product and returns its number of rows.
#[inline]
#[target_feature(enable = "neon,dotprod")]
fn tile<const ROWS: usize, const ARITHMETIC: u8>(
    a: &[[u32; PITCH]; ROWS],
    b: &[[u32; COLUMNS]],
    c: &mut [u32],
    strip: &Strip<'_>,
) -> usize {
    let mut sums = [[vdupq_n_u32(0); VECTORS]; ROWS];
    for (row, sums) in sums.iter_mut().enumerate() {
        let words = c[row * strip.stride + strip.column..][..COLUMNS].as_chunks().0;
        *sums = [load(&words[0]), load(&words[1]), load(&words[2]), load(&words[3])];
    }
    // Limiting the loop to the row length of A lets the compiler drop the bounds checks.
    for (q, b) in b.iter().take(PITCH).enumerate() {
        let b = b.as_chunks().0;
        let b: [uint32x4_t; VECTORS] = [load(&b[0]), load(&b[1]), load(&b[2]), load(&b[3])];
        for row in 0..ROWS {
            let a = vdupq_n_u32(a[row][q]);
            for vector in 0..VECTORS {
                sums[row][vector] = step::<ARITHMETIC>(sums[row][vector], a, b[vector]);
            }
        }
    }
    for (row, sums) in sums.iter().enumerate() {
        let words = c[row * strip.stride + strip.column..][..COLUMNS].as_chunks_mut().0;
        for (words, sum) in words.iter_mut().zip(sums) {
            store(words, *sum);
        }
    }
    ROWS
}

/// The number of accumulators in the peak benchmark. Every product involves an accumulator, so that
/// none can be hoisted out of the loop.
const CHAINS: usize = 24;

/// Runs the peak benchmark and returns the number of float operations. The count for bytes is four
/// times that.
#[target_feature(enable = "neon,dotprod")]
fn peak<const ARITHMETIC: u8>(steps: u64) -> u64 {
    // The factor is small enough that float sums neither overflow nor underflow.
    let factor = vreinterpretq_u32_f32(vdupq_n_f32(std::hint::black_box(1e-9)));
    let mut sums = [vreinterpretq_u32_f32(vdupq_n_f32(1.0)); CHAINS];
    for _ in 0..steps {
        for sum in &mut sums {
            *sum = step::<ARITHMETIC>(*sum, *sum, factor);
        }
    }
    std::hint::black_box(sums);
    steps * (CHAINS * LANES * 2) as u64
}
