//! Draws the initial values of a tensor that no file provides.

use matrixai_model::plan::Initialiser;
use matrixai_protocol::{Hash, philox::Draw};
use matrixai_training::init::mixture;

/// Initialises a tensor, using one word of the random stream per weight. `stream` is the tensor's
/// index among the trainable tensors.
pub(super) fn initialise(
    initialiser: Initialiser,
    seed: &Hash,
    stream: usize,
    numbers: &mut [f32],
) {
    initialise_from(initialiser, Draw::new(seed, stream as u32), numbers);
}

/// Works like [`initialise`], from any position of the random stream.
pub(super) fn initialise_from(initialiser: Initialiser, mut rng: Draw, numbers: &mut [f32]) {
    match initialiser {
        Initialiser::Loaded => {}
        Initialiser::Constant(value) => numbers.fill(value),
        Initialiser::Mixture { deviation } => numbers.fill_with(|| mixture(&mut rng, deviation)),
        // The values are the odd multiples of 2⁻²⁴ between −1 and 1, all of which are exact in f32.
        Initialiser::Uniform { bound } => numbers.fill_with(|| {
            (((rng.next_u32() >> 7) | 1) as i32 - (1 << 24)) as f32 / 16_777_216.0 * bound
        }),
    }
}
