//! The kernel of products in int8 for Intel's AMX, which gives the bits of `reference::int8_dot`.
//!
//! A tile instruction computes the exact integer dot products of one group for 12 tokens and 16
//! outputs. AVX-512 then scales them and adds them up, while the tiles work on the next group.
//! Inline assembly is used because the intrinsics are not stable yet.
#![allow(unsafe_code, clippy::needless_range_loop)] // counted loops unroll into registers

use super::{
    activations::ActivationGroup,
    format::GROUP,
    integer_kernel::{TILE_REGISTERS, TileGroup},
    requantised::{BUNDLE_TOKENS, BundleKernel, Int8Block},
    words::{Words, x86::Avx512Words},
};
use crate::exact::packed::BLOCK;
use std::{arch::asm, mem::MaybeUninit};

type Register = Avx512Words<true>;
/// A token's sums or dot products for the outputs of a strip.
type Sums = [Register; TILE_REGISTERS];

/// The number of tokens in a tile. Tile registers are not renamed, so the two halves of a bundle
/// use different ones.
const TILE_TOKENS: usize = BUNDLE_TOKENS / 2;
const BLOCK_GROUPS: usize = BLOCK / GROUP;

/// The operand of `ldtilecfg`. Tiles 0 to 3 hold dot products, 4 and 5 activations, and 6 and 7 weights.
#[repr(C, align(64))]
struct TileConfiguration {
    /// The palette, followed by zeros.
    header: [u8; 16],
    row_bytes: [u16; 16],
    rows: [u8; 16],
}

static CONFIGURATION: TileConfiguration = {
    let (tokens, words) = (TILE_TOKENS as u8, GROUP as u8 / 4);
    TileConfiguration {
        header: 1_u128.to_le_bytes(),
        row_bytes: [64, 64, 64, 64, 32, 32, 64, 64, 0, 0, 0, 0, 0, 0, 0, 0],
        rows: [
            tokens, tokens, tokens, tokens, tokens, tokens, words, words, 0, 0, 0, 0, 0, 0, 0, 0,
        ],
    }
};

/// The products in tiles, which must be configured. Only [`multiply`] uses this type.
struct Tiles;

/// Extends the sums by the block's terms.
///
/// # Safety
/// `amx_support::is_available` must have returned true.
#[target_feature(enable = "avx512f,avx512bw,avx512vnni")]
pub(super) unsafe fn multiply(block: Int8Block<'_>) {
    // SAFETY: the caller guarantees that AMX is available, and the configuration is valid.
    unsafe { asm!("ldtilecfg [{}]", in(reg) &raw const CONFIGURATION, options(nostack, readonly)) };
    block.multiply::<Register, Tiles>();
    // SAFETY: AMX is available. Releasing the tiles makes context switches cheap again.
    unsafe { asm!("tilerelease", options(nostack, nomem)) };
}

impl BundleKernel<Register> for Tiles {
    const PREPARES_CODES: bool = false;

    #[inline(always)]
    fn add(weights: &[TileGroup<Register>], activations: &[ActivationGroup], sums: &mut [Sums]) {
        // A tile always reads 12 tokens, so a bundle that is not whole is padded.
        let (mut padded, tokens);
        let bundles: &[[ActivationGroup; BUNDLE_TOKENS]] = if sums.len() == BUNDLE_TOKENS {
            activations.as_chunks().0
        } else {
            (padded, tokens) =
                ([[ActivationGroup::default(); BUNDLE_TOKENS]; BLOCK_GROUPS], sums.len());
            for (to, x) in padded.iter_mut().zip(activations.chunks_exact(tokens)) {
                to[..tokens].copy_from_slice(x);
            }
            &padded
        };
        let (first_sums, second_sums) = sums.split_at_mut(TILE_TOKENS.min(sums.len()));
        let [mut first, mut second] = [const { MaybeUninit::<[Sums; TILE_TOKENS]>::uninit() }; 2];
        // The dot products of a group are scaled while the tiles work on the next one.
        for group in 0..=weights.len() {
            let current = weights.get(group).map(|weights| (weights, bundles[group].as_chunks().0));
            let earlier = group.checked_sub(1).map(|group| (&weights[group], &bundles[group]));
            // SAFETY: `multiply` has configured the tiles. `first` and `second` are read only for an
            // earlier group, whose dot products have been stored in them.
            unsafe {
                if let Some((weights, x)) = current {
                    load_weights(weights);
                    start::<0, 1, 4>(&x[0]);
                }
                if let Some((weights, x)) = earlier {
                    store::<2, 3>(&mut second);
                    add_scaled(weights, x, first.assume_init_ref(), first_sums);
                }
                if let Some((_, x)) = current {
                    start::<2, 3, 5>(&x[1]);
                    store::<0, 1>(&mut first);
                }
                if let Some((weights, x)) = earlier {
                    add_scaled(weights, &x[TILE_TOKENS..], second.assume_init_ref(), second_sums);
                }
            }
        }
    }
}

/// Adds the scaled dot products of one group to the sums of a tile's tokens.
#[inline(always)]
fn add_scaled(
    weights: &TileGroup<Register>,
    x: &[ActivationGroup],
    dots: &[Sums; TILE_TOKENS],
    sums: &mut [Sums],
) {
    let scales = [weights[0].0.scales[0], weights[1].0.scales[0]];
    for ((sums, dots), x) in sums.iter_mut().zip(dots).zip(&x[..TILE_TOKENS]) {
        for r in 0..TILE_REGISTERS {
            let scale = scales[r].mul(Register::splat_float(x.scale));
            sums[r] = scale.mul_add(dots[r].to_floats(), sums[r]);
        }
    }
}

/// Loads one group of a strip's weights into the tiles 6 and 7.
///
/// # Safety
/// The tiles must be configured.
#[inline(always)]
unsafe fn load_weights(weights: &TileGroup<Register>) {
    // SAFETY: each load reads eight registers of codes. The compiler does not use tile registers.
    unsafe {
        asm!(
            "tileloadd tmm6, [{first} + {step}]",
            "tileloadd tmm7, [{second} + {step}]",
            first = in(reg) weights[0].0.codes.as_ptr(),
            second = in(reg) weights[1].0.codes.as_ptr(),
            step = in(reg) size_of::<Register>(),
            options(nostack, readonly, preserves_flags),
        );
    }
}

/// Starts the dot products with the loaded weights in the tiles `LOW` and `HIGH`, with the activations
/// in tile `X`.
///
/// # Safety
/// The tiles must be configured.
#[inline(always)]
unsafe fn start<const LOW: u8, const HIGH: u8, const X: u8>(x: &[ActivationGroup; TILE_TOKENS]) {
    // SAFETY: the load reads the codes with which each activation group starts.
    unsafe {
        asm!(
            "tilezero tmm{low}",
            "tilezero tmm{high}",
            "tileloadd tmm{x}, [{tokens} + {step}]",
            "tdpbssd tmm{low}, tmm{x}, tmm6",
            "tdpbssd tmm{high}, tmm{x}, tmm7",
            low = const LOW,
            high = const HIGH,
            x = const X,
            tokens = in(reg) x.as_ptr(),
            step = in(reg) size_of::<ActivationGroup>(),
            options(nostack, readonly, preserves_flags),
        );
    }
}

/// Stores the dot products in the tiles `LOW` and `HIGH`.
///
/// # Safety
/// The tiles must be configured.
#[inline(always)]
unsafe fn store<const LOW: u8, const HIGH: u8>(dots: &mut MaybeUninit<[Sums; TILE_TOKENS]>) {
    // SAFETY: each tile has one register for each token, and the two are interleaved in `dots`.
    unsafe {
        asm!(
            "tilestored [{dots} + {step}], tmm{low}",
            "tilestored [{dots} + {step} + 64], tmm{high}",
            low = const LOW,
            high = const HIGH,
            dots = in(reg) dots.as_mut_ptr(),
            step = in(reg) size_of::<Sums>(),
            options(nostack, preserves_flags),
        );
    }
}
