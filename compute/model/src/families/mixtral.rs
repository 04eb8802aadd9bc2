//! Mixtral.

use super::{BiasRule, MixtureDefaults, ModelFamily, WindowRule};
use matrixai_protocol::language::E12;

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "mixtral",
    class: "MixtralForCausalLM",
    biases: BiasRule::None,
    windows: WindowRule::All { default: 0, may_vary: false },
    positions: 131_072,
    key_heads: Some(8),
    norm_epsilon_e12: E12 / 100_000,
    rope_theta: 1_000_000,
    mixture: Some(MixtureDefaults::USUAL),
    ..ModelFamily::USUAL
};
