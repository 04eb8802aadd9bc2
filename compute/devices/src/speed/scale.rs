//! The model on whose shapes speeds are measured.

use crate::trials::Trial;
use matrixai_protocol::language::Decoder;

/// The size of the measured work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpeedScale {
    /// The shapes of Llama 3 8B.
    Full,
    /// Tiny shapes for the mock driver, whose times are simulated and say nothing about a real GPU.
    Simulated,
}

impl SpeedScale {
    /// Returns the number of tokens in a prefill and in a training step.
    #[must_use]
    pub const fn prompt_tokens(self) -> usize {
        match self {
            Self::Full => 512,
            Self::Simulated => 8,
        }
    }

    /// Returns the number of runs, of which the fastest counts. The first runs allocate memory and
    /// build a CUDA graph.
    pub(super) const fn runs(self) -> usize {
        match self {
            Self::Full => 5,
            Self::Simulated => 1,
        }
    }

    pub(super) fn decoder(self) -> Decoder {
        let (vocabulary, positions, width, layers, heads, key_heads, head_width, inner) = match self
        {
            Self::Full => (128_256, 1_024, 4_096, 32, 32, 8, 128, 14_336),
            Self::Simulated => (32, 64, 256, 1, 8, 1, 32, 256),
        };
        Decoder {
            vocabulary,
            positions,
            width,
            layers,
            heads,
            key_heads,
            head_width,
            inner,
            tied: false,
            ..Trial::llama().decoder
        }
    }
}
