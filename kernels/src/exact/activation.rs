//! The choice among the activation functions of `rows`.

use super::lanes::InstructionSet;

/// The activation function of a feed-forward network. A gated function reads the gates followed by
/// the values that they multiply, so its output is half as wide as its input. The numbers of the
/// variants are those of the CUDA kernels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Activation {
    /// GELU in its tanh approximation.
    Gelu,
    SwiGlu,
    GeGlu,
    /// The exact form of GELU, which has no backward pass.
    GeluErf,
}

impl Activation {
    /// Returns the width of the output for an input of this width.
    #[must_use]
    pub const fn output_width(self, input: usize) -> usize {
        if matches!(self, Self::SwiGlu | Self::GeGlu) { input / 2 } else { input }
    }

    /// Applies the function to a row.
    pub fn forward(self, simd: InstructionSet, x: &[f32], y: &mut [f32]) {
        match self {
            Self::Gelu => simd.gelu(x, y),
            Self::SwiGlu => simd.swiglu(x, y),
            Self::GeGlu => simd.geglu(x, y),
            Self::GeluErf => {
                y.copy_from_slice(x);
                simd.gelu_erf(y);
            }
        }
    }

    /// Replaces a row of the input with its gradient, given the output's gradient `g`.
    ///
    /// # Panics
    /// Panics for [`Activation::GeluErf`], which only inference uses.
    pub fn backward(self, simd: InstructionSet, x: &mut [f32], g: &[f32]) {
        match self {
            Self::Gelu => simd.gelu_backward(x, g),
            Self::SwiGlu => simd.swiglu_backward(x, g),
            Self::GeGlu => simd.geglu_backward(x, g),
            Self::GeluErf => unreachable!("no model is trained with this function"),
        }
    }
}
