//! The choices of how a language model's training is computed (§2.9).

use super::{BuyerRewards, Objective};
use serde::{Deserialize, Serialize};

/// The arithmetic of the matrix products with frozen weights.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Precision {
    /// The weights are widened to f32.
    #[default]
    F32,
    /// Both factors are quantised to 8 bits in groups of 32 terms, whose sums are exact integers.
    Int8,
}

/// The options of a training. Workers before rules version 6 support only the default value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrainingOptions {
    pub precision: Precision,
    /// Whether the forward pass keeps only each layer's input, from which the backward pass
    /// recomputes the layer's activations (Chen et al., arXiv 1604.06174). No result depends on it.
    pub recompute: bool,
    /// The encoding of a [`crate::spec::TrainingSpec`] stores the objective beside this struct.
    #[serde(skip)]
    pub objective: Objective,
    /// Whether the job's dataset is an index whose training examples are in further artifacts. The encoding
    /// stores this beside the struct too.
    #[serde(skip)]
    pub sharded: bool,
    /// The terms on which the buyer supplies the rewards of GRPO. The encoding stores them beside the
    /// struct too.
    #[serde(skip)]
    pub buyer_rewards: Option<BuyerRewards>,
}

impl Precision {
    pub const ALL: [Self; 2] = [Self::F32, Self::Int8];

    /// Returns the name in messages, job files and options.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::F32 => "f32",
            Self::Int8 => "int8",
        }
    }

    /// Returns the number of operations in this precision that are billed as one.
    #[must_use]
    pub const fn speed_up(self) -> u64 {
        match self {
            Self::F32 => 1,
            Self::Int8 => 2,
        }
    }
}

impl TrainingOptions {
    /// Whether workers and verifiers of earlier releases can run a training with these options.
    #[must_use]
    pub fn is_default(self) -> bool {
        self == Self::default()
    }
}
