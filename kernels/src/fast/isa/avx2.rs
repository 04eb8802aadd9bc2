//! AVX2 with FMA: every x86-64 server since 2013 and 2017.
//!
//! Bytes are widened to i16 when they are packed and multiplied by `vpmaddwd`, two exact products summed into 32 bits.
//! (`vpmaddubsw` would do four at once, but its pairs saturate at 2^15: 255 * 127 * 2 is more.)
//!
//! A tile is 6 rows by 2 vectors: 12 sums, 2 vectors of B, one broadcast of A and one product are the 16 registers. Each
//! step takes 8 loads and 12 multiplications (with 12 additions where not fused): 6 cycles of the two multipliers, 4 of
//! the two load ports.
//!
//! Roofline of a core at f GHz: bytes 64f Gop/s (2 * 16 * 2), floats fused 32f Gflop/s, unfused the same on Zen, whose
//! additions have ports of their own, half on Intel.

use std::arch::x86_64::*;

use matrixai_protocol::philox::GOLDEN;

use super::x86::Level;
use super::{Arithmetic, BYTES, FUSED, Isa, LINE, PITCH, ROUNDED, Strip};
use crate::cpu::activate;
use crate::fill::{MULTIPLIER_A, MULTIPLIER_B, Tensor, to_bytes, to_float};

/// Lanes of 32 bits in a vector.
const LANES: usize = 8;
const VECTORS: usize = 2;
const COLUMNS: usize = LANES * VECTORS;
/// Bytes in a vector.
const WIDTH: usize = 32;

/// Proof that this processor has AVX2, FMA and BMI2.
#[derive(Debug, Clone, Copy)]
pub(in crate::fast) struct Avx2(());

impl Avx2 {
    pub(in crate::fast) fn detect() -> Option<Self> {
        Level::Avx2.is_detected().then_some(Self(()))
    }
}

// SAFETY of every call below: `detect` is the only way to an `Avx2`, and found the features that they are compiled for.
#[allow(unsafe_code)]
impl Isa for Avx2 {
    const NAME: &'static str = "avx2";
    const COLUMNS: usize = COLUMNS;
    const WORD_BYTES: usize = 2;

    fn fill_bytes(self, tensor: &Tensor, number: u64, out: &mut [[i8; 16]]) {
        // SAFETY: see above.
        unsafe { fill_bytes(tensor, number, out) }
    }

    fn fill_floats(self, tensor: &Tensor, number: u64, out: &mut [[u32; 4]]) {
        // SAFETY: see above.
        unsafe { fill_floats(tensor, number, out) }
    }

    fn row_digest(self, row: u64, column: u64, values: &[u32]) -> u64 {
        // SAFETY: see above.
        unsafe { row_digest(row, column, values) }
    }

    fn activate(self, sums: &[u32], shift: u32, out: &mut [i8]) {
        // SAFETY: see above.
        unsafe { activate_all(sums, shift, out) }
    }

    fn pack_a(self, bytes: &[i8], words: &mut [u32; PITCH]) -> u32 {
        // SAFETY: see above.
        unsafe { pack_a(bytes, words) }
        0
    }

    fn pack_b(self, rows: &[i8], k: usize, panel: &mut [u32]) {
        // SAFETY: see above.
        unsafe { pack_b::<COLUMNS>(rows, k, panel) }
    }

    fn multiply(self, arithmetic: Arithmetic, strip: &Strip<'_>, c: &mut [u32]) {
        // SAFETY: see above.
        unsafe {
            match arithmetic {
                Arithmetic::Bytes => multiply::<BYTES>(strip, c),
                Arithmetic::Rounded => multiply::<ROUNDED>(strip, c),
                Arithmetic::Fused => multiply::<FUSED>(strip, c),
            }
        }
    }

    fn run<R>(self, work: impl FnOnce() -> R) -> R {
        // SAFETY: see above.
        unsafe { run(work) }
    }

    #[inline]
    fn fetch(self, word: &u64) {
        // SAFETY: every x86-64 has this instruction.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(word).cast()) }
    }

    fn peak(self, arithmetic: Arithmetic, steps: u64) -> u64 {
        // SAFETY: see above.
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
    // SAFETY: 32 bytes are there to be read; the load need not be aligned.
    unsafe { _mm256_loadu_si256(words.as_ptr().cast()) }
}

#[inline]
#[target_feature(enable = "avx2")]
#[allow(unsafe_code)]
fn store(words: &mut [u32; LANES], value: __m256i) {
    // SAFETY: 32 bytes are there to be written; the store need not be aligned.
    unsafe { _mm256_storeu_si256(words.as_mut_ptr().cast(), value) }
}

#[target_feature(enable = "avx2,bmi2")]
fn run<R>(work: impl FnOnce() -> R) -> R {
    work()
}

/// What the arithmetic does with one word of A, 8 of B and their sums.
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
    // Smaller tiles for the last rows.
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

/// Returns how many rows it did.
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
    // One line a step, as long as there are any; then the same one again, which costs next to nothing.
    // An empty slice points at no page, and some processors walk the page tables for every prefetch of that.
    let (next, pace) = if next.is_empty() { (strip.b.as_ptr(), 0) } else { (next.as_ptr(), LINE) };
    // Never more than a row of A has: that spares the loop its checks.
    for (q, b) in b.iter().take(PITCH).enumerate() {
        // SAFETY: a prefetch reads nothing that the program sees, from whatever address. (Newer compilers know.)
        #[allow(unused_unsafe)]
        unsafe {
            _mm_prefetch::<_MM_HINT_T1>(next.wrapping_add(q * pace).cast())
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

/// Plain code, that the compiler makes vectors of.
#[target_feature(enable = "avx2")]
pub(super) fn pack_a(bytes: &[i8], words: &mut [u32; PITCH]) {
    let word = |low: i8, high: i8| u32::from(i16::from(low) as u16) | u32::from(i16::from(high) as u16) << 16;
    let (pairs, last) = bytes.as_chunks::<2>();
    for (out, &[low, high]) in words.iter_mut().zip(pairs) {
        *out = word(low, high);
    }
    if let Some(&last) = last.first() {
        words[pairs.len()] = word(last, 0);
    }
}

/// 8 rows by 32 bytes at a time, turned and widened. AVX-512 without VNNI uses this too, with its wider panels.
#[target_feature(enable = "avx2")]
#[allow(unsafe_code)]
pub(super) fn pack_b<const PANEL_COLUMNS: usize>(rows: &[i8], k: usize, panel: &mut [u32]) {
    // Bytes 0 and 1, or 2 and 3, of every lane to the upper halves of 16 bits, from where a shift widens them.
    let first = _mm256_set1_epi32(0x01ff_00ff);
    let second = _mm256_set1_epi32(0x03ff_02ff);
    let lane = _mm256_setr_epi32(0, 0x0404_0404, 0x0808_0808, 0x0c0c_0c0c, 0, 0x0404_0404, 0x0808_0808, 0x0c0c_0c0c);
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
                // SAFETY: 32 bytes are there to be read; the load need not be aligned.
                *lane = unsafe { _mm256_loadu_si256(bytes.as_ptr().cast()) };
            }
            let widened = turn(lanes)
                .map(|four| [first, second].map(|order| _mm256_srai_epi16::<8>(_mm256_shuffle_epi8(four, order))));
            for (words, pairs) in words.as_chunks_mut::<PANEL_COLUMNS>().0.iter_mut().zip(widened.as_flattened()) {
                store(&mut words.as_chunks_mut().0[group], *pairs);
            }
        }
    }
}

/// Word i of every vector, as vector i.
#[inline]
#[target_feature(enable = "avx2")]
fn turn(rows: [__m256i; LANES]) -> [__m256i; LANES] {
    // In halves of 128 bits: words 4h + j of rows 4g to 4g + 3 are half h of the vector fours[g][j].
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
    let mut turned = rows;
    for j in 0..4 {
        turned[j] = _mm256_permute2x128_si256::<0x20>(fours[0][j], fours[1][j]);
        turned[4 + j] = _mm256_permute2x128_si256::<0x31>(fours[0][j], fours[1][j]);
    }
    turned
}

/// Plain code, that the compiler makes vectors of.
#[target_feature(enable = "avx2")]
fn activate_all(sums: &[u32], shift: u32, out: &mut [i8]) {
    for (out, &sum) in out.iter_mut().zip(sums) {
        *out = activate(sum as i32, shift);
    }
}

/// Blocks that `philox` makes at once: two vectors of four counters.
const BLOCKS: usize = 8;

/// Ten rounds on blocks `number..number + 8`, in vectors of two blocks each. A lane of 64 bits holds a word in its
/// lower half; what is in the upper half never matters, as the multiplication reads only the lower ones.
#[inline]
#[target_feature(enable = "avx2")]
fn philox(tensor: &Tensor, number: u64) -> [__m256i; BLOCKS / 2] {
    let wide = |x: u32| _mm256_set1_epi64x(i64::from(x));
    let number = |lane: u64| number.wrapping_add(lane) as i64;
    // In this order the halves below come out in the order of their blocks.
    let counters = [
        _mm256_setr_epi64x(number(0), number(2), number(1), number(3)),
        _mm256_setr_epi64x(number(4), number(6), number(5), number(7)),
    ];
    let (by_a, by_b) = (wide(MULTIPLIER_A), wide(MULTIPLIER_B));
    let (stream, index) = (wide(tensor.stream), wide(tensor.tensor));
    let mut state = counters.map(|counter| [counter, _mm256_srli_epi64::<32>(counter), stream, index]);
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
            // SAFETY: 32 bytes are there to be written; the store need not be aligned.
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
            let mantissas = _mm256_or_si256(_mm256_srli_epi32::<9>(pair), _mm256_set1_epi32(0x3f80_0000));
            let floats = _mm256_sub_ps(_mm256_castsi256_ps(mantissas), _mm256_set1_ps(1.5));
            // SAFETY: 32 bytes are there to be written; the store need not be aligned.
            unsafe { _mm256_storeu_si256(out.as_mut_ptr().cast(), _mm256_castps_si256(floats)) }
        }
        number = number.wrapping_add(BLOCKS as u64);
    }
    for (out, number) in rest.iter_mut().zip(number..) {
        *out = tensor.block(number).map(|word| to_float(word).to_bits());
    }
}

/// Low halves of products with a constant, from three products of 32 bits.
#[inline]
#[target_feature(enable = "avx2")]
fn times(z: __m256i, constant: u64) -> __m256i {
    let (low, high) = (_mm256_set1_epi64x(constant as i64), _mm256_set1_epi64x((constant >> 32) as i64));
    let cross = _mm256_add_epi64(_mm256_mul_epu32(_mm256_srli_epi64::<32>(z), low), _mm256_mul_epu32(z, high));
    _mm256_add_epi64(_mm256_mul_epu32(z, low), _mm256_slli_epi64::<32>(cross))
}

/// `mix64` of four lanes.
#[inline]
#[target_feature(enable = "avx2")]
fn mix64(z: __m256i) -> __m256i {
    let z = times(_mm256_xor_si256(z, _mm256_srli_epi64::<30>(z)), 0xbf58_476d_1ce4_e5b9);
    let z = times(_mm256_xor_si256(z, _mm256_srli_epi64::<27>(z)), 0x94d0_49bb_1331_11eb);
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
        let z = _mm256_xor_si256(high, _mm256_cvtepu32_epi64(_mm256_extracti128_si256::<1>(values)));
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

/// Sums of the register loops: with the factor and a product all 16 registers but one, enough to hide the 6 cycles of a
/// multiplication and an addition. Every product is with a sum, so that none can be moved out of the loop.
const CHAINS: usize = 13;

/// Returns the operations on floats; on bytes they are twice as many.
#[target_feature(enable = "avx2,fma")]
fn peak<const ARITHMETIC: u8>(steps: u64) -> u64 {
    // As floats small enough that the sums neither overflow nor vanish.
    let factor = _mm256_castps_si256(_mm256_set1_ps(std::hint::black_box(1e-9)));
    let mut sums = [_mm256_castps_si256(_mm256_set1_ps(1.0)); CHAINS];
    for _ in 0..steps {
        for sum in &mut sums {
            *sum = step::<ARITHMETIC>(*sum, *sum, factor);
        }
    }
    std::hint::black_box(sums);
    steps * (CHAINS * LANES * 2) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The layout that AVX-512 without VNNI multiplies, checked on processors that cannot run that product.
    #[test]
    #[allow(unsafe_code, clippy::print_stderr)]
    fn panels_of_32_columns_hold_widened_pairs() {
        const WIDE: usize = 32;
        if Avx2::detect().is_none() {
            return eprintln!("SKIPPED: this processor has no AVX2");
        }
        for (columns, k) in [(1, 1), (32, 64), (17, 33), (31, 95), (25usize, 258usize)] {
            let rows: Vec<i8> = (0..columns * k).map(|at| (at.wrapping_mul(2_654_435_761) >> 7) as i8).collect();
            let mut panel = vec![0; k.div_ceil(2) * WIDE];
            // SAFETY: AVX2 was detected above.
            unsafe { pack_b::<WIDE>(&rows, k, &mut panel) };
            for (column, row) in rows.chunks(k).enumerate() {
                let packed = (0..k).map(|q| (panel[q / 2 * WIDE + column] >> (q % 2 * 16)) as i16);
                assert!(packed.eq(row.iter().map(|&byte| i16::from(byte))), "column {column} of {columns}, k = {k}");
            }
        }
    }
}
