//! The cosines and sines of rotary position embeddings (RoPE; Su et al., arXiv 2104.09864). They
//! are computed in f64 with the pinned `libm`, so they are the same on every machine.

use crate::plan::fraction;
use matrixai_kernels::exact::InstructionSet;
use matrixai_protocol::language::{AttentionKind, QueryScaling};

/// The RoPE table of one attention configuration, which grows with the positions in use.
#[derive(Debug, Clone)]
pub struct RopeTable {
    /// The period of each pair, divided by 2π. It is empty for layers without RoPE.
    periods: Vec<f64>,
    magnitude: f64,
    /// For each position so far, the cosines of all pairs followed by their sines.
    angles: Vec<f32>,
}

impl RopeTable {
    #[must_use]
    pub fn new(kind: &AttentionKind) -> Self {
        let width = f64::from(kind.rotary_width);
        let periods = (0..kind.rotary_width as usize / 2).map(|pair| {
            let factor = match kind.period_factors_e12.get(pair) {
                Some(0) => f64::INFINITY,
                Some(e12) => fraction(*e12),
                None => 1.0,
            };
            libm::pow(kind.rotary_base as f64, 2.0 * pair as f64 / width) * factor
        });
        Self {
            periods: periods.collect(),
            magnitude: fraction(kind.magnitude_e12),
            angles: Vec::new(),
        }
    }

    /// Extends the table to the positions below `end`.
    pub fn extend_to(&mut self, end: usize) {
        let Some(known) = self.angles.len().checked_div(2 * self.periods.len()) else { return };
        for position in known..end {
            for function in [libm::cos, libm::sin] {
                let values = self.periods.iter().map(|period| function(position as f64 / period));
                self.angles.extend(values.map(|value| (value * self.magnitude) as f32));
            }
        }
    }

    /// Returns the cosines and then the sines of each position so far.
    #[must_use]
    pub fn angles(&self) -> &[f32] {
        &self.angles
    }

    /// Rotates the consecutive heads in `heads`. `sign` is 1, or −1 in the backward pass.
    ///
    /// # Panics
    /// Panics if the table has not been extended to this position.
    pub fn rotate(
        &self,
        instructions: InstructionSet,
        heads: &mut [f32],
        head_width: usize,
        position: usize,
        sign: f32,
    ) {
        let width = 2 * self.periods.len();
        let angles = &self.angles[position * width..][..width];
        if width == head_width {
            instructions.rope(heads, angles, sign);
        } else if width > 0 {
            for head in heads.chunks_mut(head_width) {
                instructions.rope(&mut head[..width], angles, sign);
            }
        }
    }
}

/// Returns the factor of the queries at a position.
#[must_use]
pub fn query_factor(scaling: QueryScaling, position: usize) -> f32 {
    let periods = position / scaling.period as usize;
    (1.0 + fraction(scaling.beta_e12) * libm::log(1.0 + periods as f64)) as f32
}
