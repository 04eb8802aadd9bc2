//! The kernels for AVX2 with FMA, which Intel servers have had since 2013 and AMD servers
//! since 2017.
//!
//! Bytes are widened to i16 during packing and multiplied with `vpmaddwd`, which sums two exact
//! products into 32 bits. `vpmaddubsw` would do four at once, but it saturates at 2^15, which 255 *
//! 127 * 2 exceeds.
//!
//! A tile is 6 rows by 2 vectors. Its 12 sums, 2 vectors of B, one broadcast of A and one product
//! fill the 16 registers. Each step takes 8 loads and 12 multiplications (and 12 additions without
//! FMA), which is 6 cycles on the two multipliers and 4 on the two load ports.
//!
//! Roofline of a core at f GHz: 64f Gop/s for bytes (2 * 16 * 2) and 32f Gflop/s for floats with
//! FMA. Without FMA it is the same on Zen, which has separate ports for additions, and half on
//! Intel.

use std::arch::x86_64::*;

use matrixai_protocol::philox::GOLDEN;

use super::x86::Level;
use super::{Arithmetic, BYTES, FUSED, Isa, LINE, PITCH, ROUNDED, Strip};
use crate::cpu::activate;
use crate::fill::{MULTIPLIER_A, MULTIPLIER_B, Tensor, to_bytes, to_float};

/// The number of 32-bit lanes in a vector.
const LANES: usize = 8;
const VECTORS: usize = 2;
const COLUMNS: usize = LANES * VECTORS;
/// The number of bytes in a vector.
const WIDTH: usize = 32;

/// A token that proves that this CPU supports AVX2, FMA and BMI2.
#[derive(Debug, Clone, Copy)]
pub(in crate::fast) struct Avx2(());

impl Avx2 {
    pub(in crate::fast) fn detect() -> Option<Self> {
        Level::Avx2.is_detected().then_some(Self(()))
    }
}

// SAFETY of every call below: only `detect` creates an `Avx2`, and it has found the CPU features
// that the functions are compiled for.
#[allow(unsafe_code)]
impl Isa for Avx2 {
    const NAME: &'static str = "avx2";
    const COLUMNS: usize = COLUMNS;
    const WORD_BYTES: usize = 2;

    fn fill_bytes(self, tensor: &Tensor, number: u64, out: &mut [[i8; 16]]) {
        // SAFETY: an `Avx2` exists only if the CPU features that this call needs were detected.
        unsafe { fill_bytes(tensor, number, out) }
    }

    fn fill_floats(self, tensor: &Tensor, number: u64, out: &mut [[u32; 4]]) {
        // SAFETY: an `Avx2` exists only if the CPU features that this call needs were detected.
        unsafe { fill_floats(tensor, number, out) }
    }

    fn row_digest(self, row: u64, column: u64, values: &[u32]) -> u64 {
        // SAFETY: an `Avx2` exists only if the CPU features that this call needs were detected.
        unsafe { row_digest(row, column, values) }
    }

    fn activate(self, sums: &[u32], shift: u32, out: &mut [i8]) {
        // SAFETY: an `Avx2` exists only if the CPU features that this call needs were detected.
        unsafe { activate_all(sums, shift, out) }
    }

    fn pack_a(self, bytes: &[i8], words: &mut [u32; PITCH]) -> u32 {
        // SAFETY: an `Avx2` exists only if the CPU features that this call needs were detected.
        unsafe { pack_a(bytes, words) }
        0
    }

    fn pack_b(self, rows: &[i8], k: usize, panel: &mut [u32]) {
        // SAFETY: an `Avx2` exists only if the CPU features that this call needs were detected.
        unsafe { pack_b::<COLUMNS>(rows, k, panel) }
    }

    fn multiply(self, arithmetic: Arithmetic, strip: &Strip<'_>, c: &mut [u32]) {
        // SAFETY: an `Avx2` exists only if the CPU features that this call needs were detected.
        unsafe {
            match arithmetic {
                Arithmetic::Bytes => multiply::<BYTES>(strip, c),
                Arithmetic::Rounded => multiply::<ROUNDED>(strip, c),
                Arithmetic::Fused => multiply::<FUSED>(strip, c),
            }
        }
    }

    fn run<R>(self, work: impl FnOnce() -> R) -> R {
        // SAFETY: an `Avx2` exists only if the CPU features that this call needs were detected.
        unsafe { run(work) }
    }

    #[inline]
    fn prefetch(self, word: &u64) {
        // SAFETY: every x86-64 CPU has this instruction.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(word).cast()) }
    }

    fn peak(self, arithmetic: Arithmetic, steps: u64) -> u64 {
        // SAFETY: an `Avx2` exists only if the CPU features that this call needs were detected.
        unsafe {
            match arithmetic {
                Arithmetic::Bytes => peak::<BYTES>(steps) * 2,
                Arithmetic::Rounded => peak::<ROUNDED>(steps),
                Arithmetic::Fused => peak::<FUSED>(steps),
            }
        }
    }
}

#[inline]
#[target_feature(enable = "avx2")]
#[allow(unsafe_code)]
fn load(words: &[u32; LANES]) -> __m256i {
    // SAFETY: the reference covers 32 readable bytes, and the load needs no alignment.
    unsafe { _mm256_loadu_si256(words.as_ptr().cast()) }
}

#[inline]
#[target_feature(enable = "avx2")]
#[allow(unsafe_code)]
fn store(words: &mut [u32; LANES], value: __m256i) {
    // SAFETY: the reference covers 32 writable bytes, and the store needs no alignment.
    unsafe { _mm256_storeu_si256(words.as_mut_ptr().cast(), value) }
}

#[target_feature(enable = "avx2,bmi2")]
fn run<R>(work: impl FnOnce() -> R) -> R {
    work()
}

/// Multiplies one broadcast word of A with 8 words of B and adds the products to `sum`.
#[inline]
#[target_feature(enable = "avx2,fma")]
fn step<const ARITHMETIC: u8>(sum: __m256i, a: __m256i, b: __m256i) -> __m256i {
    let (floats, x, y) = (_mm256_castsi256_ps(sum), _mm256_castsi256_ps(a), _mm256_castsi256_ps(b));
    match ARITHMETIC {
        BYTES => _mm256_add_epi32(sum, _mm256_madd_epi16(a, b)),
        FUSED => _mm256_castps_si256(_mm256_fmadd_ps(x, y, floats)),
        _ => _mm256_castps_si256(_mm256_add_ps(floats, _mm256_mul_ps(x, y))),
    }
}

#[target_feature(enable = "avx2,fma")]
fn multiply<const ARITHMETIC: u8>(strip: &Strip<'_>, c: &mut [u32]) {
    let (mut a, mut c) = (strip.a, c);
    let b = strip.b.as_chunks::<COLUMNS>().0;
    let mut ahead = strip.next.chunks(b.len() * LINE);
    // The last rows of the matrix product, which do not fill a whole tile, use smaller tiles.
    loop {
        let next = ahead.next().unwrap_or_default();
        let rows = if let Some(a) = a.first_chunk() {
            tile::<6, ARITHMETIC>(a, b, c, strip, next)
        } else if let Some(a) = a.first_chunk() {
            tile::<4, ARITHMETIC>(a, b, c, strip, next)
        } else if let Some(a) = a.first_chunk() {
            tile::<2, ARITHMETIC>(a, b, c, strip, next)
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
#[target_feature(enable = "avx2,fma")]
#[allow(unsafe_code)]
fn tile<const ROWS: usize, const ARITHMETIC: u8>(
    a: &[[u32; PITCH]; ROWS],
    b: &[[u32; COLUMNS]],
    c: &mut [u32],
    strip: &Strip<'_>,
    next: &[u32],
) -> usize {
    let mut sums = [[_mm256_setzero_si256(); VECTORS]; ROWS];
    for (row, sums) in sums.iter_mut().enumerate() {
        let words = c[row * strip.stride + strip.column..][..COLUMNS].as_chunks().0;
        *sums = [load(&words[0]), load(&words[1])];
    }
    // Prefetch one cache line of the next panel per step. If there is none, prefetch the same valid
    // line repeatedly, which is nearly free. An empty slice points at no page, and some CPUs walk
    // the page tables for every prefetch of such an address.
    let (next, prefetch_step) =
        if next.is_empty() { (strip.b.as_ptr(), 0) } else { (next.as_ptr(), LINE) };
    // Limiting the loop to the row length of A lets the compiler drop the bounds checks.
    for (q, b) in b.iter().take(PITCH).enumerate() {
        // SAFETY: a prefetch has no observable effect, whatever the address. Newer compilers treat
        // it as safe.
        #[allow(unused_unsafe)]
        unsafe {
            _mm_prefetch::<_MM_HINT_T1>(next.wrapping_add(q * prefetch_step).cast())
        };
        let b = b.as_chunks().0;
        let b: [__m256i; VECTORS] = [load(&b[0]), load(&b[1])];
        for row in 0..ROWS {
            let a = _mm256_set1_epi32(a[row][q] as i32);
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

/// Packs a row of A as widened pairs. The compiler auto-vectorises this portable code.
#[target_feature(enable = "avx2")]
pub(super) fn pack_a(bytes: &[i8], words: &mut [u32; PITCH]) {
    let word = |low: i8, high: i8| {
        u32::from(i16::from(low) as u16) | u32::from(i16::from(high) as u16) << 16
    };
    let (pairs, last) = bytes.as_chunks::<2>();
    for (out, &[low, high]) in words.iter_mut().zip(pairs) {
        *out = word(low, high);
    }
    if let Some(&last) = last.first() {
        words[pairs.len()] = word(last, 0);
    }
}

/// Packs a panel of B, transposing and widening 8 rows by 32 bytes at a time. AVX-512 without VNNI
/// also uses this function, with its wider panels.
#[target_feature(enable = "avx2")]
#[allow(unsafe_code)]
pub(super) fn pack_b<const PANEL_COLUMNS: usize>(rows: &[i8], k: usize, panel: &mut [u32]) {
    // These shuffles move bytes 0 and 1, or 2 and 3, of every lane into the upper halves of 16-bit
    // values, which an arithmetic shift then widens.
    let first = _mm256_set1_epi32(0x01ff_00ff);
    let second = _mm256_set1_epi32(0x03ff_02ff);
    let lane = _mm256_setr_epi32(
        0,
        0x0404_0404,
        0x0808_0808,
        0x0c0c_0c0c,
        0,
        0x0404_0404,
        0x0808_0808,
        0x0c0c_0c0c,
    );
    let (first, second) = (_mm256_or_si256(first, lane), _mm256_or_si256(second, lane));
    for (block, words) in panel.chunks_mut(WIDTH / 2 * PANEL_COLUMNS).enumerate() {
        let from = block * WIDTH;
        for (rows, group) in rows.chunks(LANES * k).zip(0..) {
            let mut lanes = [_mm256_setzero_si256(); LANES];
            for (lane, row) in lanes.iter_mut().zip(rows.chunks_exact(k)) {
                let mut bytes = [0; WIDTH];
                match row[from..].first_chunk() {
                    Some(whole) => bytes = *whole,
                    None => bytes[..k - from].copy_from_slice(&row[from..]),
                }
                // SAFETY: the array has 32 readable bytes, and the load needs no alignment.
                *lane = unsafe { _mm256_loadu_si256(bytes.as_ptr().cast()) };
            }
            let widened = transpose(lanes).map(|four| {
                [first, second]
                    .map(|order| _mm256_srai_epi16::<8>(_mm256_shuffle_epi8(four, order)))
            });
            for (words, pairs) in
                words.as_chunks_mut::<PANEL_COLUMNS>().0.iter_mut().zip(widened.as_flattened())
            {
                store(&mut words.as_chunks_mut().0[group], *pairs);
            }
        }
    }
}

/// Transposes an 8 x 8 matrix of words.
#[inline]
#[target_feature(enable = "avx2")]
fn transpose(rows: [__m256i; LANES]) -> [__m256i; LANES] {
    // Work in 128-bit halves: words 4h + j of rows 4g to 4g + 3 become half h of the vector
    // fours[g][j].
    let fours: [[__m256i; 4]; 2] = std::array::from_fn(|g| {
        let [a, b, c, d] = [rows[4 * g], rows[4 * g + 1], rows[4 * g + 2], rows[4 * g + 3]];
        let (ab, cd) = (_mm256_unpacklo_epi32(a, b), _mm256_unpacklo_epi32(c, d));
        let (ab_high, cd_high) = (_mm256_unpackhi_epi32(a, b), _mm256_unpackhi_epi32(c, d));
        [
            _mm256_unpacklo_epi64(ab, cd),
            _mm256_unpackhi_epi64(ab, cd),
            _mm256_unpacklo_epi64(ab_high, cd_high),
            _mm256_unpackhi_epi64(ab_high, cd_high),
        ]
    });
    let mut transposed = rows;
    for j in 0..4 {
        transposed[j] = _mm256_permute2x128_si256::<0x20>(fours[0][j], fours[1][j]);
        transposed[4 + j] = _mm256_permute2x128_si256::<0x31>(fours[0][j], fours[1][j]);
    }
    transposed
}

/// Applies the `qmlp` activation. The compiler auto-vectorises this portable code.
#[target_feature(enable = "avx2")]
fn activate_all(sums: &[u32], shift: u32, out: &mut [i8]) {
    for (out, &sum) in out.iter_mut().zip(sums) {
        *out = activate(sum as i32, shift);
    }
}

/// The number of blocks that `philox` generates at once, from two vectors of four counters.
const BLOCKS: usize = 8;

/// Runs ten Philox rounds on blocks `number..number + 8` and returns vectors of two blocks each.
/// Each 64-bit lane holds a word in its lower half. The upper half is irrelevant, because the
/// multiplication reads only lower halves.
#[inline]
#[target_feature(enable = "avx2")]
fn philox(tensor: &Tensor, number: u64) -> [__m256i; BLOCKS / 2] {
    let wide = |x: u32| _mm256_set1_epi64x(i64::from(x));
    let number = |lane: u64| number.wrapping_add(lane) as i64;
    // With the counters in this order, the unpacking below yields the blocks in ascending order.
    let counters = [
        _mm256_setr_epi64x(number(0), number(2), number(1), number(3)),
        _mm256_setr_epi64x(number(4), number(6), number(5), number(7)),
    ];
    let (by_a, by_b) = (wide(MULTIPLIER_A), wide(MULTIPLIER_B));
    let (stream, index) = (wide(tensor.stream), wide(tensor.tensor));
    let mut state =
        counters.map(|counter| [counter, _mm256_srli_epi64::<32>(counter), stream, index]);
    for [k0, k1] in tensor.round_keys() {
        let (k0, k1) = (wide(k0), wide(k1));
        for words in &mut state {
            let [c0, c1, c2, c3] = *words;
            let (a, b) = (_mm256_mul_epu32(c0, by_a), _mm256_mul_epu32(c2, by_b));
            *words = [
                _mm256_xor_si256(_mm256_xor_si256(_mm256_srli_epi64::<32>(b), c1), k0),
                b,
                _mm256_xor_si256(_mm256_xor_si256(_mm256_srli_epi64::<32>(a), c3), k1),
                a,
            ];
        }
    }
    let halves = state.map(|[c0, c1, c2, c3]| {
        let low = _mm256_blend_epi32::<0b1010_1010>(c0, _mm256_slli_epi64::<32>(c1));
        let high = _mm256_blend_epi32::<0b1010_1010>(c2, _mm256_slli_epi64::<32>(c3));
        [_mm256_unpacklo_epi64(low, high), _mm256_unpackhi_epi64(low, high)]
    });
    [halves[0][0], halves[0][1], halves[1][0], halves[1][1]]
}

#[target_feature(enable = "avx2")]
#[allow(unsafe_code)]
fn fill_bytes(tensor: &Tensor, number: u64, out: &mut [[i8; 16]]) {
    let (whole, rest) = out.as_chunks_mut::<BLOCKS>();
    let mut number = number;
    for blocks in whole {
        for (out, pair) in blocks.as_chunks_mut::<2>().0.iter_mut().zip(philox(tensor, number)) {
            // SAFETY: `out` covers 32 writable bytes, and the store needs no alignment.
            unsafe { _mm256_storeu_si256(out.as_mut_ptr().cast(), pair) }
        }
        number = number.wrapping_add(BLOCKS as u64);
    }
    for (out, number) in rest.iter_mut().zip(number..) {
        *out = to_bytes(tensor.block(number));
    }
}

#[target_feature(enable = "avx2")]
#[allow(unsafe_code)]
fn fill_floats(tensor: &Tensor, number: u64, out: &mut [[u32; 4]]) {
    let (whole, rest) = out.as_chunks_mut::<BLOCKS>();
    let mut number = number;
    for blocks in whole {
        for (out, pair) in blocks.as_chunks_mut::<2>().0.iter_mut().zip(philox(tensor, number)) {
            let mantissas =
                _mm256_or_si256(_mm256_srli_epi32::<9>(pair), _mm256_set1_epi32(0x3f80_0000));
            let floats = _mm256_sub_ps(_mm256_castsi256_ps(mantissas), _mm256_set1_ps(1.5));
            // SAFETY: `out` covers 32 writable bytes, and the store needs no alignment.
            unsafe { _mm256_storeu_si256(out.as_mut_ptr().cast(), _mm256_castps_si256(floats)) }
        }
        number = number.wrapping_add(BLOCKS as u64);
    }
    for (out, number) in rest.iter_mut().zip(number..) {
        *out = tensor.block(number).map(|word| to_float(word).to_bits());
    }
}

/// Multiplies each 64-bit lane by a constant with wrapping, using three 32-bit multiplications.
#[inline]
#[target_feature(enable = "avx2")]
fn mul_constant(z: __m256i, constant: u64) -> __m256i {
    let (low, high) =
        (_mm256_set1_epi64x(constant as i64), _mm256_set1_epi64x((constant >> 32) as i64));
    let cross = _mm256_add_epi64(
        _mm256_mul_epu32(_mm256_srli_epi64::<32>(z), low),
        _mm256_mul_epu32(z, high),
    );
    _mm256_add_epi64(_mm256_mul_epu32(z, low), _mm256_slli_epi64::<32>(cross))
}

/// Applies the `mix64` bit mixer to four 64-bit SIMD lanes.
#[inline]
#[target_feature(enable = "avx2")]
fn mix64(z: __m256i) -> __m256i {
    let z = mul_constant(_mm256_xor_si256(z, _mm256_srli_epi64::<30>(z)), 0xbf58_476d_1ce4_e5b9);
    let z = mul_constant(_mm256_xor_si256(z, _mm256_srli_epi64::<27>(z)), 0x94d0_49bb_1331_11eb);
    _mm256_xor_si256(z, _mm256_srli_epi64::<31>(z))
}

#[target_feature(enable = "avx2")]
fn row_digest(row: u64, column: u64, values: &[u32]) -> u64 {
    let (whole, rest) = values.as_chunks::<LANES>();
    let first = (row << 32 | column).wrapping_mul(GOLDEN);
    let position = |lane: u64| first.wrapping_add(lane.wrapping_mul(GOLDEN)) as i64;
    let mut low = _mm256_setr_epi64x(position(0), position(1), position(2), position(3));
    let mut high = _mm256_setr_epi64x(position(4), position(5), position(6), position(7));
    let step = _mm256_set1_epi64x(GOLDEN.wrapping_mul(LANES as u64) as i64);
    let mut sums = [_mm256_setzero_si256(); 2];
    for values in whole {
        let values = load(values);
        let z = _mm256_xor_si256(low, _mm256_cvtepu32_epi64(_mm256_castsi256_si128(values)));
        sums[0] = _mm256_add_epi64(sums[0], mix64(z));
        let z =
            _mm256_xor_si256(high, _mm256_cvtepu32_epi64(_mm256_extracti128_si256::<1>(values)));
        sums[1] = _mm256_add_epi64(sums[1], mix64(z));
        (low, high) = (_mm256_add_epi64(low, step), _mm256_add_epi64(high, step));
    }
    let sum = _mm256_add_epi64(sums[0], sums[1]);
    let lanes = [
        _mm256_extract_epi64::<0>(sum),
        _mm256_extract_epi64::<1>(sum),
        _mm256_extract_epi64::<2>(sum),
        _mm256_extract_epi64::<3>(sum),
    ];
    let done = (values.len() - rest.len()) as u64;
    let rest = crate::digest::of_words(row, column.wrapping_add(done), rest);
    lanes.iter().fold(rest, |sum, &lane| sum.wrapping_add(lane as u64))
}

/// The number of accumulators in the peak benchmark. With the factor and a product they use 15 of
/// the 16 registers, enough to hide the 6-cycle latency of a multiplication and an addition. Every
/// product involves an accumulator, so that none can be hoisted out of the loop.
const ACCUMULATORS: usize = 13;

/// Runs the peak benchmark and returns the number of float operations. The count for bytes is twice
/// that.
#[target_feature(enable = "avx2,fma")]
fn peak<const ARITHMETIC: u8>(steps: u64) -> u64 {
    // The factor is small enough that float sums neither overflow nor underflow.
    let factor = _mm256_castps_si256(_mm256_set1_ps(std::hint::black_box(1e-9)));
    let mut sums = [_mm256_castps_si256(_mm256_set1_ps(1.0)); ACCUMULATORS];
    for _ in 0..steps {
        for sum in &mut sums {
            *sum = step::<ARITHMETIC>(*sum, *sum, factor);
        }
    }
    std::hint::black_box(sums);
    steps * (ACCUMULATORS * LANES * 2) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the packed layout of AVX-512 without VNNI, also on CPUs that cannot run that product.
    #[test]
    #[allow(unsafe_code, clippy::print_stderr)]
    fn panels_of_32_columns_hold_widened_pairs() {
        const WIDE: usize = 32;
        if Avx2::detect().is_none() {
            return eprintln!("SKIPPED: this CPU has no AVX2");
        }
        for (columns, k) in [(1, 1), (32, 64), (17, 33), (31, 95), (25usize, 258usize)] {
            let rows: Vec<i8> =
                (0..columns * k).map(|at| (at.wrapping_mul(2_654_435_761) >> 7) as i8).collect();
            let mut panel = vec![0; k.div_ceil(2) * WIDE];
            // SAFETY: AVX2 was detected above.
            unsafe { pack_b::<WIDE>(&rows, k, &mut panel) };
            for (column, row) in rows.chunks(k).enumerate() {
                let packed = (0..k).map(|q| (panel[q / 2 * WIDE + column] >> (q % 2 * 16)) as i16);
                assert!(
                    packed.eq(row.iter().map(|&byte| i16::from(byte))),
                    "column {column} of {columns}, k = {k}"
                );
            }
        }
    }
}
