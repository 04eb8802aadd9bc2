//! The kernels for AVX-512, which Intel servers have had since 2017 (Skylake), with VNNI since 2019
//! (Cascade Lake), and AMD servers since 2022 (Zen 4).
//!
//! Only int8 products need VNNI. Without it they are packed as for AVX2 and multiplied with
//! `vpmaddwd`, at a quarter of the roofline below. Floats, input generation, digests and `memwalk`
//! use the same code on both kinds of CPU.
//!
//! `vpdpbusd` adds four products of an unsigned and a signed byte to each of 16 sums, exactly
//! modulo 2^32. B is packed with 128 added, which makes it unsigned, and the sums of a row start at
//! -128 times the sum of A's row: (b + 128) * a - 128 * a.
//!
//! A tile is 12 rows by 2 vectors. Its 24 sums, 2 vectors of B and one broadcast of A fit in the 32
//! registers. A step takes 14 loads and 24 multiplications (and 24 additions for floats without
//! FMA), which is 12 cycles on two multipliers and 7 on two load ports.
//!
//! Roofline of a core with two 512-bit multipliers at f GHz: 256f Gop/s for bytes (2 * 16 * 4 * 2)
//! and 64f Gflop/s for floats with FMA. Without FMA it is 32f on Intel, where additions use the
//! same two ports. With one multiplier, or Zen 4's 256-bit units, all values are halved.

mod products;

use std::arch::x86_64::*;

use matrixai_protocol::philox::GOLDEN;

use super::x86::Level;
use super::{Arithmetic, BYTES, FUSED, Isa, PITCH, ROUNDED, Strip, avx2};
use crate::cpu::activate;
use crate::fill::{MULTIPLIER_A, MULTIPLIER_B, Tensor};
use products::{bw, vnni};

/// The number of 32-bit lanes in a vector.
const LANES: usize = 16;
const VECTORS: usize = 2;
const COLUMNS: usize = LANES * VECTORS;
/// The number of bytes in a vector.
const WIDTH: usize = 64;

/// A token that proves that this CPU supports AVX-512 (F, BW, DQ, VL), AVX2, FMA and BMI2, and also
/// VNNI if the parameter is true.
#[derive(Debug, Clone, Copy)]
pub(in crate::fast) struct Avx512<const VNNI: bool>(());

impl<const VNNI: bool> Avx512<VNNI> {
    pub(in crate::fast) fn detect() -> Option<Self> {
        let level = if VNNI { Level::Avx512Vnni } else { Level::Avx512 };
        level.is_detected().then_some(Self(()))
    }
}

// SAFETY of every call below: only `detect` creates an `Avx512`, and it has found the CPU features
// that the functions are compiled for. The functions that are compiled for VNNI (`pack_a` and the
// module `vnni`) are called only if `VNNI` is true.
#[allow(unsafe_code)]
impl<const VNNI: bool> Isa for Avx512<VNNI> {
    const NAME: &'static str = if VNNI { "avx512" } else { "avx512bw" };
    const COLUMNS: usize = COLUMNS;
    const WORD_BYTES: usize = if VNNI { 4 } else { 2 };

    fn fill_bytes(self, tensor: &Tensor, number: u64, out: &mut [[i8; 16]]) {
        // SAFETY: an `Avx512` exists only if the CPU features that this call needs were detected.
        unsafe { fill_bytes(tensor, number, out) }
    }

    fn fill_floats(self, tensor: &Tensor, number: u64, out: &mut [[u32; 4]]) {
        // SAFETY: an `Avx512` exists only if the CPU features that this call needs were detected.
        unsafe { fill_floats(tensor, number, out) }
    }

    fn row_digest(self, row: u64, column: u64, values: &[u32]) -> u64 {
        // SAFETY: an `Avx512` exists only if the CPU features that this call needs were detected.
        unsafe { row_digest(row, column, values) }
    }

    fn activate(self, sums: &[u32], shift: u32, out: &mut [i8]) {
        // SAFETY: an `Avx512` exists only if the CPU features that this call needs were detected.
        unsafe { activate_all(sums, shift, out) }
    }

    fn pack_a(self, bytes: &[i8], words: &mut [u32; PITCH]) -> u32 {
        // SAFETY: an `Avx512` exists only if its CPU features were detected, and code that needs
        // VNNI runs only if `VNNI` is true.
        unsafe {
            if VNNI {
                return pack_a(bytes, words);
            }
            avx2::pack_a(bytes, words);
        }
        0
    }

    fn pack_b(self, rows: &[i8], k: usize, panel: &mut [u32]) {
        // SAFETY: an `Avx512` exists only if its CPU features were detected, and code that needs
        // VNNI runs only if `VNNI` is true.
        unsafe {
            if VNNI { pack_b(rows, k, panel) } else { avx2::pack_b::<COLUMNS>(rows, k, panel) }
        }
    }

    fn multiply(self, arithmetic: Arithmetic, strip: &Strip<'_>, c: &mut [u32]) {
        // SAFETY: an `Avx512` exists only if its CPU features were detected, and code that needs
        // VNNI runs only if `VNNI` is true.
        unsafe {
            match arithmetic {
                Arithmetic::Bytes if VNNI => vnni::multiply::<BYTES>(strip, c),
                Arithmetic::Bytes => bw::multiply::<BYTES>(strip, c),
                Arithmetic::Rounded => bw::multiply::<ROUNDED>(strip, c),
                Arithmetic::Fused => bw::multiply::<FUSED>(strip, c),
            }
        }
    }

    fn run<R>(self, work: impl FnOnce() -> R) -> R {
        // SAFETY: an `Avx512` exists only if the CPU features that this call needs were detected.
        unsafe { run(work) }
    }

    #[inline]
    fn prefetch(self, word: &u64) {
        // SAFETY: every x86-64 CPU has this instruction.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(word).cast()) }
    }

    fn peak(self, arithmetic: Arithmetic, steps: u64) -> u64 {
        // SAFETY: an `Avx512` exists only if its CPU features were detected, and code that needs
        // VNNI runs only if `VNNI` is true.
        unsafe {
            match arithmetic {
                Arithmetic::Bytes if VNNI => vnni::peak::<BYTES>(steps) * 4,
                Arithmetic::Bytes => bw::peak::<BYTES>(steps) * 2,
                Arithmetic::Rounded => bw::peak::<ROUNDED>(steps),
                Arithmetic::Fused => bw::peak::<FUSED>(steps),
            }
        }
    }
}

#[inline]
#[target_feature(enable = "avx512f")]
#[allow(unsafe_code)]
fn load(words: &[u32; LANES]) -> __m512i {
    // SAFETY: the reference covers 64 readable bytes, and the load needs no alignment.
    unsafe { _mm512_loadu_si512(words.as_ptr().cast()) }
}

#[inline]
#[target_feature(enable = "avx512f")]
#[allow(unsafe_code)]
fn store(words: &mut [u32; LANES], value: __m512i) {
    // SAFETY: the reference covers 64 writable bytes, and the store needs no alignment.
    unsafe { _mm512_storeu_si512(words.as_mut_ptr().cast(), value) }
}

#[target_feature(enable = "avx512f,bmi2")]
fn run<R>(work: impl FnOnce() -> R) -> R {
    work()
}

#[target_feature(enable = "avx512f,avx512bw,avx512vl,avx512vnni")]
#[allow(unsafe_code)]
fn pack_a(bytes: &[i8], words: &mut [u32; PITCH]) -> u32 {
    let mut sum = _mm512_setzero_si512();
    for (bytes, words) in bytes.chunks(WIDTH).zip(words.as_chunks_mut().0) {
        let mask = u64::MAX >> (WIDTH - bytes.len());
        // SAFETY: the mask limits the load to the bytes of the slice.
        let values = unsafe { _mm512_maskz_loadu_epi8(mask, bytes.as_ptr()) };
        store(words, values);
        sum = _mm512_dpbusd_epi32(sum, _mm512_set1_epi8(1), values);
    }
    _mm512_reduce_add_epi32(sum).wrapping_mul(-128) as u32
}

/// Packs a panel of B, transposing 16 rows by 16 words at a time.
#[target_feature(enable = "avx512f,avx512bw,avx512vl")]
#[allow(unsafe_code)]
fn pack_b(rows: &[i8], k: usize, panel: &mut [u32]) {
    let plus_128 = _mm512_set1_epi8(i8::MIN);
    for (block, words) in panel.chunks_mut(LANES * COLUMNS).enumerate() {
        let from = block * WIDTH;
        let mask = u64::MAX >> (WIDTH - WIDTH.min(k - from));
        for (rows, group) in rows.chunks(LANES * k).zip(0..) {
            let mut lanes = [_mm512_setzero_si512(); LANES];
            for (lane, row) in lanes.iter_mut().zip(rows.chunks_exact(k)) {
                // SAFETY: the mask limits the load to the bytes of the row.
                *lane = unsafe { _mm512_maskz_loadu_epi8(mask, row[from..].as_ptr()) };
            }
            for (words, transposed) in
                words.as_chunks_mut::<COLUMNS>().0.iter_mut().zip(transpose(lanes))
            {
                store(&mut words.as_chunks_mut().0[group], _mm512_xor_si512(transposed, plus_128));
            }
        }
    }
}

/// Transposes a 16 x 16 matrix of words.
#[inline]
#[target_feature(enable = "avx512f")]
fn transpose(rows: [__m512i; LANES]) -> [__m512i; LANES] {
    // Work in 128-bit quarters: words 4q + j of rows 4g to 4g + 3 become quarter q of the vector
    // fours[g][j].
    let fours: [[__m512i; 4]; 4] = std::array::from_fn(|g| {
        let [a, b, c, d] = [rows[4 * g], rows[4 * g + 1], rows[4 * g + 2], rows[4 * g + 3]];
        let (ab, cd) = (_mm512_unpacklo_epi32(a, b), _mm512_unpacklo_epi32(c, d));
        let (ab_high, cd_high) = (_mm512_unpackhi_epi32(a, b), _mm512_unpackhi_epi32(c, d));
        [
            _mm512_unpacklo_epi64(ab, cd),
            _mm512_unpackhi_epi64(ab, cd),
            _mm512_unpacklo_epi64(ab_high, cd_high),
            _mm512_unpackhi_epi64(ab_high, cd_high),
        ]
    });
    let mut transposed = rows;
    for j in 0..4 {
        let [a, b, c, d] = [fours[0][j], fours[1][j], fours[2][j], fours[3][j]];
        let (ab, cd) = (_mm512_shuffle_i32x4::<0x44>(a, b), _mm512_shuffle_i32x4::<0x44>(c, d));
        let (ab_high, cd_high) =
            (_mm512_shuffle_i32x4::<0xee>(a, b), _mm512_shuffle_i32x4::<0xee>(c, d));
        transposed[j] = _mm512_shuffle_i32x4::<0x88>(ab, cd);
        transposed[4 + j] = _mm512_shuffle_i32x4::<0xdd>(ab, cd);
        transposed[8 + j] = _mm512_shuffle_i32x4::<0x88>(ab_high, cd_high);
        transposed[12 + j] = _mm512_shuffle_i32x4::<0xdd>(ab_high, cd_high);
    }
    transposed
}

/// Applies the `qmlp` activation. The compiler auto-vectorises this portable code.
#[target_feature(enable = "avx512f,avx512bw,avx512vl")]
fn activate_all(sums: &[u32], shift: u32, out: &mut [i8]) {
    for (out, &sum) in out.iter_mut().zip(sums) {
        *out = activate(sum as i32, shift);
    }
}

/// The number of blocks that `philox` generates at once. Four vectors of eight counters are enough
/// to hide the latency of a multiplication.
const BLOCKS: usize = 32;

/// Runs ten Philox rounds on blocks `number..number + 32` and returns vectors of four blocks each.
/// Each 64-bit lane holds a word in its lower half. The upper half is irrelevant, because the
/// multiplication reads only lower halves.
#[inline]
#[target_feature(enable = "avx512f")]
fn philox(tensor: &Tensor, number: u64) -> [__m512i; BLOCKS / 4] {
    const XOR: i32 = 0x96;
    let wide = |x: u32| _mm512_set1_epi64(i64::from(x));
    let (by_a, by_b) = (wide(MULTIPLIER_A), wide(MULTIPLIER_B));
    let (stream, index) = (wide(tensor.stream), wide(tensor.tensor));
    // With the counters in this order, the unpacking below yields the blocks in ascending order.
    let order = _mm512_setr_epi64(0, 4, 1, 5, 2, 6, 3, 7);
    let mut state: [[__m512i; 4]; BLOCKS / 8] = std::array::from_fn(|vector| {
        let counter = _mm512_add_epi64(
            _mm512_set1_epi64(number.wrapping_add(8 * vector as u64) as i64),
            order,
        );
        [counter, _mm512_srli_epi64::<32>(counter), stream, index]
    });
    for [k0, k1] in tensor.round_keys() {
        let (k0, k1) = (wide(k0), wide(k1));
        for words in &mut state {
            let [c0, c1, c2, c3] = *words;
            let (a, b) = (_mm512_mul_epu32(c0, by_a), _mm512_mul_epu32(c2, by_b));
            *words = [
                _mm512_ternarylogic_epi64::<XOR>(_mm512_srli_epi64::<32>(b), c1, k0),
                b,
                _mm512_ternarylogic_epi64::<XOR>(_mm512_srli_epi64::<32>(a), c3, k1),
                a,
            ];
        }
    }
    let mut out = [_mm512_setzero_si512(); BLOCKS / 4];
    for (out, [c0, c1, c2, c3]) in out.as_chunks_mut::<2>().0.iter_mut().zip(state) {
        let odd = 0b1010_1010_1010_1010;
        let low = _mm512_mask_blend_epi32(odd, c0, _mm512_slli_epi64::<32>(c1));
        let high = _mm512_mask_blend_epi32(odd, c2, _mm512_slli_epi64::<32>(c3));
        *out = [_mm512_unpacklo_epi64(low, high), _mm512_unpackhi_epi64(low, high)];
    }
    out
}

/// Returns the mask of the lanes that `blocks` Philox blocks occupy.
#[inline]
fn lane_mask(blocks: usize) -> __mmask16 {
    u16::MAX >> (LANES - 4 * blocks)
}

#[target_feature(enable = "avx512f")]
#[allow(unsafe_code)]
fn fill_bytes(tensor: &Tensor, number: u64, out: &mut [[i8; 16]]) {
    for (blocks, number) in out.chunks_mut(BLOCKS).zip((number..).step_by(BLOCKS)) {
        for (out, four) in blocks.chunks_mut(4).zip(philox(tensor, number)) {
            // SAFETY: the mask limits the store to the blocks of `out`, and the store needs no
            // alignment.
            unsafe { _mm512_mask_storeu_epi32(out.as_mut_ptr().cast(), lane_mask(out.len()), four) }
        }
    }
}

#[target_feature(enable = "avx512f")]
#[allow(unsafe_code)]
fn fill_floats(tensor: &Tensor, number: u64, out: &mut [[u32; 4]]) {
    for (blocks, number) in out.chunks_mut(BLOCKS).zip((number..).step_by(BLOCKS)) {
        for (out, four) in blocks.chunks_mut(4).zip(philox(tensor, number)) {
            let mantissas =
                _mm512_or_si512(_mm512_srli_epi32::<9>(four), _mm512_set1_epi32(0x3f80_0000));
            let floats = _mm512_sub_ps(_mm512_castsi512_ps(mantissas), _mm512_set1_ps(1.5));
            // SAFETY: the mask limits the store to the blocks of `out`, and the store needs no
            // alignment.
            unsafe { _mm512_mask_storeu_ps(out.as_mut_ptr().cast(), lane_mask(out.len()), floats) }
        }
    }
}

/// Applies the `mix64` bit mixer to eight 64-bit SIMD lanes.
#[inline]
#[target_feature(enable = "avx512f,avx512dq")]
fn mix64(z: __m512i) -> __m512i {
    let times = |z, constant: u64| _mm512_mullo_epi64(z, _mm512_set1_epi64(constant as i64));
    let z = times(_mm512_xor_si512(z, _mm512_srli_epi64::<30>(z)), 0xbf58_476d_1ce4_e5b9);
    let z = times(_mm512_xor_si512(z, _mm512_srli_epi64::<27>(z)), 0x94d0_49bb_1331_11eb);
    _mm512_xor_si512(z, _mm512_srli_epi64::<31>(z))
}

/// Computes a partial row digest. Even and odd columns use separate vectors, so that values need
/// not move between lanes.
#[target_feature(enable = "avx512f,avx512dq")]
fn row_digest(row: u64, column: u64, values: &[u32]) -> u64 {
    const AND_XOR: i32 = 0x6a;
    let (whole, rest) = values.as_chunks::<LANES>();
    let first = (row << 32 | column).wrapping_mul(GOLDEN);
    let position = |lane: u64| first.wrapping_add(lane.wrapping_mul(GOLDEN)) as i64;
    let mut even = _mm512_setr_epi64(
        position(0),
        position(2),
        position(4),
        position(6),
        position(8),
        position(10),
        position(12),
        position(14),
    );
    let mut odd = _mm512_add_epi64(even, _mm512_set1_epi64(GOLDEN as i64));
    let step = _mm512_set1_epi64(GOLDEN.wrapping_mul(LANES as u64) as i64);
    let low = _mm512_set1_epi64(i64::from(u32::MAX));
    let mut sums = [_mm512_setzero_si512(); 2];
    for values in whole {
        let values = load(values);
        let z = _mm512_ternarylogic_epi64::<AND_XOR>(values, low, even);
        sums[0] = _mm512_add_epi64(sums[0], mix64(z));
        let z = _mm512_xor_si512(_mm512_srli_epi64::<32>(values), odd);
        sums[1] = _mm512_add_epi64(sums[1], mix64(z));
        (even, odd) = (_mm512_add_epi64(even, step), _mm512_add_epi64(odd, step));
    }
    let sum = _mm512_reduce_add_epi64(_mm512_add_epi64(sums[0], sums[1])) as u64;
    let done = (values.len() - rest.len()) as u64;
    sum.wrapping_add(crate::digest::of_words(row, column.wrapping_add(done), rest))
}
