//! The SIMD kernels for quantised weights, which give the bits of `reference`.
//!
//! A single token is multiplied with each group while that is in registers, and is limited by
//! memory bandwidth. For more tokens, one block of weights is unpacked into L1 and multiplied with
//! all of them in tiles. No repacked copy of a matrix exists in either case.
#![allow(unsafe_code, clippy::needless_range_loop)] // counted loops unroll into registers

use super::{
    activations::ActivationGroup,
    format::{GROUP, WeightFormat},
    unpack::{self, GroupSink, MXFP4_BIAS, Unpacked},
    words::{Prefetcher, ROWS_MAX, RowCursor, SignTerms, Words},
};
use crate::exact::matrix::MatrixMut;
use std::{mem::replace, slice};

/// The maximum number of tokens in one call. Their sums stay in L1, and their activations in L2.
pub(super) const TOKENS_MAX: usize = 128;
/// The size of a tile in registers of rows and in tokens. Its eight sums and their operands fit in
/// AVX2's 16 registers, and each broadcast of activations is used twice.
pub(super) const TILE_REGISTERS: usize = 2;
const TILE_TOKENS: usize = 4;
/// The number of tokens in a tile of AVX-512, whose sums take 16 of its 32 registers.
pub(super) const WIDE_TILE_TOKENS: usize = 8;
/// The largest number of groups in a block.
const BLOCK_GROUPS_MAX: usize = 8;
/// The distance in bytes at which each lane's weights are prefetched for a single token.
const PREFETCH_BYTES: usize = 512;

/// The running sums of a single token, and the activations that have not been multiplied yet.
struct TokenSums<'a, W> {
    sums: W,
    activations: slice::Iter<'a, ActivationGroup>,
}

/// One group of a tile's rows.
pub(super) type TileGroup<W> = [(Unpacked<W>, SignTerms<W>); TILE_REGISTERS];

/// The operands and sums of a tile while one group is multiplied.
struct Tile<'a, W, const TOKENS: usize> {
    group: &'a TileGroup<W>,
    x: &'a [ActivationGroup; TOKENS],
    partial: [[W; TILE_REGISTERS]; TOKENS],
    /// The integer dot products of the current run of weights, without `partial`.
    dots: [[W; TILE_REGISTERS]; TOKENS],
    sums: &'a mut [[W; TILE_REGISTERS]; TOKENS],
}

/// A sink that stores groups in one register position of consecutive tile groups.
struct TileWriter<'a, W> {
    groups: slice::IterMut<'a, TileGroup<W>>,
    register: usize,
    prefetcher: &'a mut Prefetcher,
}

/// Multiplies the rows in `weights` with the activations, and writes one row of `out` per token.
///
/// # Panics
/// Panics unless `out` has one column for each row of weights, and their number is a multiple of
/// `TILE_REGISTERS · W::ROWS`.
#[inline(always)]
pub(super) fn multiply<W: Words>(
    format: WeightFormat,
    weights: &[u8],
    activations: &[ActivationGroup],
    out: &mut MatrixMut<'_>,
) {
    let (block_weights, block_bytes) = format.block();
    let stride = activations.len() / out.rows() * GROUP / block_weights * block_bytes;
    assert!(weights.len() == out.columns() * stride);
    assert!(out.columns().is_multiple_of(TILE_REGISTERS * W::ROWS));
    if out.rows() == 1 {
        multiply_token::<W>(format, (weights, stride), activations, out.row(0));
    } else {
        multiply_tokens::<W>(format, (weights, stride), activations, out);
    }
}

/// Gives each lane a contiguous range of rows. A core reads several distant streams from memory
/// about 1.5 times as fast as a single one.
#[inline(always)]
fn multiply_token<W: Words>(
    format: WeightFormat,
    (weights, stride): (&[u8], usize),
    activations: &[ActivationGroup],
    out: &mut [f32],
) {
    let (lane_rows, mut results) = (out.len() / W::ROWS, [0.0; ROWS_MAX]);
    let mut at = RowCursor { first: weights.as_ptr(), stride: lane_rows * stride };
    for row in 0..lane_rows {
        let mut token = TokenSums { sums: W::splat(0), activations: activations.iter() };
        for _ in 0..stride / format.block().1 {
            // SAFETY: each lane has `lane_rows` rows of whole blocks, and `at` is at a block.
            unsafe { unpack::block(&mut token, format, at) };
            at = at.advanced(format.block().1);
        }
        token.sums.store(&mut results);
        for lane in 0..W::ROWS {
            out[lane * lane_rows + row] = results[lane];
        }
    }
}

#[inline(always)]
fn multiply_tokens<W: Words>(
    format: WeightFormat,
    (weights, stride): (&[u8], usize),
    activations: &[ActivationGroup],
    out: &mut MatrixMut<'_>,
) {
    let (zero, tokens, tile_rows) = (W::splat(0), out.rows(), TILE_REGISTERS * W::ROWS);
    let (block_groups, block_bytes) = (format.block().0 / GROUP, format.block().1);
    let sums = &mut [[zero; TILE_REGISTERS]; TOKENS_MAX][..tokens];
    let empty = (Unpacked::uniform([zero; 8], zero, zero), SignTerms::none());
    let mut groups = [[empty; TILE_REGISTERS]; BLOCK_GROUPS_MAX];
    let prefetcher = &mut Prefetcher(weights.as_ptr().wrapping_add(tile_rows * stride));
    for (index, rows) in weights.chunks_exact(tile_rows * stride).enumerate() {
        for (block, activations) in activations.chunks_exact(block_groups * tokens).enumerate() {
            for (register, rows) in rows.chunks_exact(W::ROWS * stride).enumerate() {
                let at = RowCursor { first: rows.as_ptr(), stride }.advanced(block * block_bytes);
                let mut writer = TileWriter { groups: groups.iter_mut(), register, prefetcher };
                // SAFETY: each of the `W::ROWS` rows has as many blocks as the activations.
                unsafe { unpack::block(&mut writer, format, at) };
            }
            for (group, activations) in groups.iter().zip(activations.chunks_exact(tokens)) {
                add_group(format, group, activations, sums);
            }
        }
        for (token, sums) in sums.iter_mut().enumerate() {
            let out = &mut out.row(token)[index * tile_rows..];
            for register in 0..TILE_REGISTERS {
                replace(&mut sums[register], zero).store(&mut out[register * W::ROWS..]);
            }
        }
    }
}

/// The activations of some tokens for one group, and those tokens' sums.
type Tokens<'a, W> = (&'a [ActivationGroup], &'a mut [[W; TILE_REGISTERS]]);

/// Extends the sums of all tokens by one group.
#[inline(always)]
pub(super) fn add_group<W: Words>(
    format: WeightFormat,
    group: &TileGroup<W>,
    activations: &[ActivationGroup],
    sums: &mut [[W; TILE_REGISTERS]],
) {
    let mut rest = (activations, sums);
    if W::ROWS == ROWS_MAX {
        rest = add_tiles::<W, WIDE_TILE_TOKENS>(format, group, rest);
    }
    // Q6_K keeps two sums for each row and token, so its tiles have half the tokens.
    rest = if format == WeightFormat::Q6K {
        add_tiles::<W, { TILE_TOKENS / 2 }>(format, group, rest)
    } else {
        add_tiles::<W, TILE_TOKENS>(format, group, rest)
    };
    add_tiles::<W, 1>(format, group, rest);
}

/// Extends the sums of as many tokens as fill whole tiles, and returns the others.
#[inline(always)]
fn add_tiles<'a, W: Words, const TOKENS: usize>(
    format: WeightFormat,
    group: &TileGroup<W>,
    (activations, sums): Tokens<'a, W>,
) -> Tokens<'a, W> {
    let ((tiles, rest), (x_tiles, x_rest)) = (sums.as_chunks_mut(), activations.as_chunks());
    for (sums, x) in tiles.iter_mut().zip(x_tiles) {
        add_tile::<W, TOKENS>(format, group, x, sums);
    }
    (x_rest, rest)
}

/// Extends the sums of a few tokens by one group.
#[inline(always)]
fn add_tile<W: Words, const TOKENS: usize>(
    format: WeightFormat,
    group: &TileGroup<W>,
    x: &[ActivationGroup; TOKENS],
    sums: &mut [[W; TILE_REGISTERS]; TOKENS],
) {
    // Without `black_box`, the compiler would try to keep all codes in registers across tiles.
    let (group, zeros) = (std::hint::black_box(group), [[W::splat(0); TILE_REGISTERS]; TOKENS]);
    let mut tile = Tile { group, x, partial: zeros, dots: zeros, sums };
    // The compiler does not unroll a loop with a body of this size.
    tile.add_register(format, 0);
    tile.add_register(format, 1);
    tile.add_register(format, 2);
    tile.add_register(format, 3);
    tile.add_register(format, 4);
    tile.add_register(format, 5);
    tile.add_register(format, 6);
    tile.add_register(format, 7);
}

/// Runs a statement for each token of a tile. The compiler does not unroll a loop over a wide tile,
/// whose sums would then be in memory.
macro_rules! each_token {
    ($t:ident in $tokens:ident => $body:expr) => {
        each_token!($t in $tokens, 0 1 2 3 4 5 6 7 => $body)
    };
    ($t:ident in $tokens:ident, $($index:literal)* => $body:expr) => {{
        const { assert!($tokens <= WIDE_TILE_TOKENS) };
        $(if $tokens > $index {
            let $t = $index;
            $body;
        })*
    }};
}

impl<W: Words, const TOKENS: usize> Tile<'_, W, TOKENS> {
    /// Multiplies register `j` of the codes, and completes the sums that end with it.
    #[inline(always)]
    fn add_register(&mut self, format: WeightFormat, j: usize) {
        let (run, is_signed) = (run_registers(format), format.is_signed());
        let terms = if is_signed { run } else { W::partial_sum_terms(code_bits(format)).min(run) };
        each_token!(t in TOKENS => self.add_products(is_signed, j, t));
        if (j + 1).is_multiple_of(terms) {
            each_token!(t in TOKENS => self.finish_partial_sums(format, j, t));
        }
    }

    #[inline(always)]
    fn add_products(&mut self, is_signed: bool, j: usize, t: usize) {
        let Self { group, x, partial, .. } = self;
        let codes = W::splat_codes(x[t].codes.as_chunks().0[j]);
        for r in 0..TILE_REGISTERS {
            let (weights, signs) = &group[r];
            let sum = if is_signed {
                let sum = if j == 0 { W::signed_start(signs, &x[t]) } else { partial[t][r] };
                sum.add_signed_products(weights.codes[j], signs.masks[j], codes)
            } else {
                partial[t][r].add_products(weights.codes[j], codes)
            };
            partial[t][r] = sum.pinned();
        }
    }

    #[inline(always)]
    fn finish_partial_sums(&mut self, format: WeightFormat, j: usize, t: usize) {
        let (Self { group, x, partial, dots, sums }, run) = (self, run_registers(format));
        for r in 0..TILE_REGISTERS {
            let sum = replace(&mut partial[t][r], W::splat(0));
            let sum = if format.is_signed() { sum } else { sum.finish_partial_sum() };
            dots[t][r] = dots[t][r].add_integers(sum);
            if (j + 1).is_multiple_of(run) {
                let dots = replace(&mut dots[t][r], W::splat(0));
                sums[t][r] = add_run(format, (&group[r].0, &x[t], j / run), dots, sums[t][r]);
            }
        }
    }
}

impl<W: Words> GroupSink<W> for TokenSums<'_, W> {
    #[inline(always)]
    fn prefetch(&mut self, at: RowCursor, _bytes: usize) {
        for lane in 0..W::ROWS {
            W::prefetch(
                at.advanced(PREFETCH_BYTES).first.wrapping_add(lane.wrapping_mul(at.stride)),
            );
        }
    }

    #[inline(always)]
    fn take(&mut self, format: WeightFormat, group: Unpacked<W>) {
        let Some(x) = self.activations.next() else { unreachable!("every group has activations") };
        if format.is_signed() {
            self.sums = add_run(format, (&group, x, 0), W::dot_signed(&group.codes, x), self.sums);
            return;
        }
        let run = run_registers(format);
        let terms = W::partial_sum_terms(code_bits(format)).min(run);
        for part in 0..8 / run {
            let mut dot = W::splat(0);
            for piece in 0..run / terms {
                let mut partial = W::splat(0);
                for term in 0..terms {
                    let j = part * run + piece * terms + term;
                    partial = partial
                        .add_products(group.codes[j], W::splat_codes(x.codes.as_chunks().0[j]));
                }
                dot = dot.add_integers(partial.finish_partial_sum());
            }
            self.sums = add_run(format, (&group, x, part), dot, self.sums);
        }
    }
}

impl<W: Words> GroupSink<W> for TileWriter<'_, W> {
    #[inline(always)]
    fn prefetch(&mut self, _at: RowCursor, bytes: usize) {
        self.prefetcher.advance::<W>(W::ROWS * bytes);
    }

    #[inline(always)]
    fn take(&mut self, format: WeightFormat, mut group: Unpacked<W>) {
        let Some(to) = self.groups.next() else { unreachable!("a block has at most eight groups") };
        if format.is_signed() {
            to[self.register].1 = W::prepare_signed(&mut group.codes);
        }
        to[self.register].0 = group;
    }
}

/// Extends the sums by the integer dot products of one run of weights that share a scale.
#[inline(always)]
fn add_run<W: Words>(
    format: WeightFormat,
    (group, x, part): (&Unpacked<W>, &ActivationGroup, usize),
    mut dots: W,
    sums: W,
) -> W {
    if format == WeightFormat::Mxfp4 {
        // The correction is −128 times the sum of the activations' codes, and 12 = 128/16 + 128/32.
        const { assert!(MXFP4_BIAS == 12) };
        let sum = W::splat(x.sign_correction.cast_unsigned());
        dots = dots.add_integers(sum.shift_right_signed(4).add_integers(sum.shift_right_signed(5)));
    }
    let sums = group.scales[part].mul(W::splat_float(x.scale)).mul_add(dots.to_floats(), sums);
    match format {
        _ if !format.has_offset() => sums,
        WeightFormat::Q6K => group.offsets[part].mul_add(W::splat_float(x.half_totals[part]), sums),
        _ => group.offsets[part].mul_add(W::splat_float(x.total), sums),
    }
}

/// Returns the number of registers whose codes share a scale.
#[inline(always)]
fn run_registers(format: WeightFormat) -> usize {
    if format == WeightFormat::Q6K { 4 } else { 8 }
}

/// Returns the number of bits in an unsigned code.
#[inline(always)]
const fn code_bits(format: WeightFormat) -> usize {
    match format {
        WeightFormat::Q4_0 | WeightFormat::Q4_1 | WeightFormat::Q4K => 4,
        WeightFormat::Q6K => 6,
        _ => 5,
    }
}
