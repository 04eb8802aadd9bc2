//! The integer weights from which a token is sampled. A large vocabulary needs tens of thousands of
//! exponentials for each token, so they are computed without branches, which lets the compiler
//! vectorise them.

use super::lanes::vectorised;
use std::{f64::consts::LOG2_E, marker::PhantomData};

/// Tokens whose log-probability is at least this far below the best token's are never sampled.
pub const GAP_MAX: usize = 20;
/// The weight of the best token. The weights of the largest vocabulary, 2²⁰, sum to at most 2⁶³.
pub const WEIGHT_ONE: f64 = (1u64 << 43) as f64;
/// The number of histogram bins per unit of gap.
pub const BINS_PER_GAP: usize = 16;

/// Adding 2⁵² to a smaller non-negative integer moves it into the bits of the significand.
const INTEGER_SHIFT: f64 = (1u64 << 52) as f64;
/// The two parts of ln 2, and the coefficients of the polynomial, in `libm::exp`.
const LN2_HIGH: f64 = f64::from_bits(0x3fe6_2e42_fee0_0000);
const LN2_LOW: f64 = f64::from_bits(0x3dea_39ef_3579_3c76);
const P: [f64; 5] = [
    f64::from_bits(0x3fc5_5555_5555_553e),
    f64::from_bits(0xbf66_c16c_16be_bd93),
    f64::from_bits(0x3f11_566a_af25_de2c),
    f64::from_bits(0xbebb_bd41_c5d2_6bf1),
    f64::from_bits(0x3e66_3769_72be_a4d0),
];
/// The bounds of the branches of `libm::exp`, which are about 2⁻²⁸, 0.5 · ln 2 and 1.5 · ln 2.
const LINEAR_END: f64 = f64::from_bits(0x3e30_0001 << 32);
const UNREDUCED_END: f64 = f64::from_bits(0x3fd6_2e43 << 32);
const HALVED_END: f64 = f64::from_bits(0x3ff0_a2b2 << 32);

vectorised! {
    /// Writes each token's weight ⌊`WEIGHT_ONE` · exp(−gap)⌋ and its bin ⌊`BINS_PER_GAP` · gap⌋.
    ///
    /// The high half of a rank holds the bits of the token's distance from the best logit as an f32.
    /// The gap is that distance over the temperature, and must be at least 0 and below [`GAP_MAX`].
    pub fn sampling_weights<V>(ranks: &[u64], temperature: f64, weights: &mut [u64], bins: &mut [u16]) {
        // The loop works on f64, so it needs only the vector type's target features.
        let _ = PhantomData::<V>;
        for ((rank, weight), bin) in ranks.iter().zip(weights).zip(bins) {
            let gap = f64::from(f32::from_bits((rank >> 32) as u32)) / temperature;
            *weight = integer_part(exp_of_negative(gap) * WEIGHT_ONE);
            *bin = integer_part(gap * BINS_PER_GAP as f64) as u16;
        }
    }
}

/// Rounds a number from 0 to 2⁵² down. A cast would saturate, which prevents vectorisation.
#[inline(always)]
fn integer_part(value: f64) -> u64 {
    (value.trunc() + INTEGER_SHIFT).to_bits() ^ INTEGER_SHIFT.to_bits()
}

/// Returns the bits of `libm::exp(-gap)`, by the same operations in the same order.
#[inline(always)]
fn exp_of_negative(gap: f64) -> f64 {
    let halvings = if gap < HALVED_END { 1.0 } else { (LOG2_E * gap + 0.5).trunc() };
    let halvings = if gap < UNREDUCED_END { 0.0 } else { halvings };
    let (high, low) = (halvings * LN2_HIGH - gap, -halvings * LN2_LOW);
    let x = high - low;
    let xx = x * x;
    let c = x - xx * (P[0] + xx * (P[1] + xx * (P[2] + xx * (P[3] + xx * P[4]))));
    let reduced = 1.0 + (x * c / (2.0 - c) - low + high);
    let scaled = f64::from_bits(reduced.to_bits().wrapping_sub(integer_part(halvings) << 52));
    if gap < LINEAR_END { 1.0 - gap } else { scaled }
}
