//! The softmax of a row and its backward pass (§2.9), in as few passes over the row as its
//! definition allows.

use super::{
    lanes::{LANES, Lanes, Window, sweep, vectorised},
    rows::{PIECE, exp, fold},
};

vectorised! {
    /// Replaces the first `seen` elements of a row with the softmax of `scale` times them, and the
    /// rest with +0. The row's length must be a multiple of 16, and `scale` must be positive.
    /// Returns the largest scaled element and the sum of the exponentials.
    pub fn softmax<V>(row: &mut [f32], seen: usize, scale: f32) -> (f32, f32) {
        let (top, total) = exponentiate::<V>(row, (0, seen), scale);
        normalise::<V>(&mut row[..seen.next_multiple_of(LANES)], total);
        (top, total)
    }

    /// Works like [`Self::softmax`], but does not divide by the sum. The row starts after `skipped`
    /// masked elements, which are a multiple of 16.
    pub(super) fn exponentiate<V>(row: &mut [f32], skipped_and_seen: (usize, usize), scale: f32) -> (f32, f32) {
        exponentiate::<V>(row, skipped_and_seen, scale)
    }

    /// Divides whole vectors of the results of [`Self::exponentiate`] by their sum.
    pub(super) fn normalise<V>(row: &mut [f32], total: f32) {
        normalise::<V>(row, total);
    }

    /// The backward pass of softmax for some results of [`Self::exponentiate`], given the `factors`
    /// total, mean and scale. It writes P = powers / total to `weights`, and turns dP in `slopes` into
    /// dS = (P · (dP − mean)) · scale. Both consist of whole vectors, and are padded with +0.
    pub(super) fn softmax_backward<V>(powers: &[f32], factors: [f32; 3], weights: &mut [f32], slopes: &mut [f32]) {
        let [total, mean, scale] = factors;
        let divisor = Divisor::<V>::new(total);
        sweep!(powers.len(), at => {
            // The next block of keys follows.
            V::prefetch(powers.as_ptr().wrapping_add(at.start + powers.len()));
            let (whole, p) = (Window { length: LANES, ..at }, divisor.divide(at.load(powers)));
            let slope = p * (whole.load::<V>(slopes) - V::splat(mean)) * V::splat(scale);
            whole.store(at.padded(p, 0.0), weights);
            whole.store(at.padded(slope, 0.0), slopes);
        });
        let end = powers.len().next_multiple_of(LANES);
        if end < weights.len() {
            weights[end..].fill(0.0);
            slopes[end..].fill(0.0);
        }
    }
}

/// The sum of a softmax's exponentials, with its correctly rounded reciprocal.
#[derive(Clone, Copy)]
struct Divisor<V> {
    negated: V,
    reciprocal: V,
}

impl<V: Lanes> Divisor<V> {
    #[inline(always)]
    fn new(total: f32) -> Self {
        Self { negated: V::splat(-total), reciprocal: V::splat(1.0 / total) }
    }

    /// Returns the bits of the IEEE quotient, several times as fast as some CPUs divide. The first
    /// correction leaves an error below one unit in the last place, and the second then rounds
    /// correctly (Markstein, IBM J. Res. Dev. 34(1), 1990). Nothing underflows, because an
    /// exponential is +0 or at least e⁻⁴⁰, and the divisor lies between 1 and the row's length.
    #[inline(always)]
    fn divide(self, x: V) -> V {
        let mut quotient = x * self.reciprocal;
        for _ in 0..2 {
            quotient = quotient.mul_add(self.negated, x).mul_add(self.reciprocal, quotient);
        }
        quotient
    }
}

#[inline(always)]
fn normalise<V: Lanes>(row: &mut [f32], total: f32) {
    let divisor = Divisor::<V>::new(total);
    for x in row.as_chunks_mut().0 {
        *x = divisor.divide(V::from_array(*x)).to_array();
    }
}

#[inline(always)]
fn exponentiate<V: Lanes>(
    row: &mut [f32],
    (skipped, seen): (usize, usize),
    scale: f32,
) -> (f32, f32) {
    let (row, later) = row.split_at_mut(seen.next_multiple_of(LANES));
    let (mut vectors, scale) = (row.as_chunks_mut::<LANES>().0, V::splat(scale));
    // The scale is positive, so the padding stays −∞.
    if let Some(last) = vectors.last_mut() {
        let window = Window { start: 0, length: (seen - 1) % LANES + 1 };
        *last = window.padded(V::from_array(*last), f32::NEG_INFINITY).to_array();
    }
    let (top, mut total) = (largest(vectors, scale), 0.0);
    let mut room = (PIECE - skipped % PIECE) / LANES;
    while !vectors.is_empty() {
        let (piece, mut lanes);
        ((piece, vectors), lanes) = (vectors.split_at_mut(room.min(vectors.len())), V::splat(0.0));
        for x in piece {
            let power = exp(V::from_array(*x) * scale - V::splat(top));
            (*x, lanes) = (power.to_array(), lanes + power);
        }
        (total, room) = (total + fold(lanes), PIECE / LANES);
    }
    if !later.is_empty() {
        later.fill(0.0);
    }
    (top, total)
}

/// Returns the largest scaled element, ignoring NaN.
#[inline(always)]
fn largest<V: Lanes>(vectors: &[[f32; LANES]], scale: V) -> f32 {
    let (mut tops, (quads, rest)) = ([V::splat(f32::NEG_INFINITY); 4], vectors.as_chunks::<4>());
    for quad in quads {
        for (top, x) in tops.iter_mut().zip(quad) {
            *top = larger(*top, V::from_array(*x) * scale);
        }
    }
    let mut top = larger(larger(tops[0], tops[1]), larger(tops[2], tops[3]));
    for x in rest {
        top = larger(top, V::from_array(*x) * scale);
    }
    for half in [8, 4, 2, 1] {
        top = larger(top, top.upper(half));
    }
    top.to_array()[0]
}

/// Returns the lane-wise maximum, ignoring a NaN in `x`.
#[inline(always)]
fn larger<V: Lanes>(top: V, x: V) -> V {
    top.if_below(x, x, top)
}

#[cfg(test)]
mod tests {
    use crate::exact::InstructionSet;
    use matrixai_protocol::philox::Draw;

    #[test]
    fn normalising_gives_the_bits_of_a_division() {
        let mut rng = Draw::new(&[1; 32], 0);
        let mut number = |exponent: u32| f32::from_bits(exponent << 23 | rng.next_u32() >> 9);
        let mut powers: Vec<f32> = (0..4096).map(|i| number(68 + i % 59)).collect();
        powers[..3].copy_from_slice(&[0.0, 1.0, 1.0_f32.next_down()]);
        let extremes = [1.0, 1.0_f32.next_up(), 2.0_f32.next_down(), 16_777_215.0];
        for total in (0..300).map(|i| number(127 + i % 24)).chain(extremes) {
            for simd in InstructionSet::available() {
                let mut row = powers.clone();
                simd.normalise(&mut row, total);
                let is_equal = |(ours, x): (&f32, &f32)| ours.to_bits() == (x / total).to_bits();
                assert!(row.iter().zip(&powers).all(is_equal), "{total}, {simd:?}");
            }
        }
    }
}
