//! Phi-3, Phi-3.5 and Phi-4-mini.

use super::{BiasRule, BlockFeatures, GgufArchitecture, ModelFamily, PartialRope, WindowRule};
use matrixai_protocol::language::E12;

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "phi3",
    class: "Phi3ForCausalLM",
    block: BlockFeatures { fused_projections: true, ..BlockFeatures::PLAIN },
    biases: BiasRule::None,
    windows: WindowRule::All { default: 0, may_vary: false },
    positions: 4096,
    original_positions: Some(4096),
    norm_epsilon_e12: E12 / 100_000,
    partial_rope: PartialRope::Leading { default: 1.0 },
    longrope_aliases: &["su", "yarn"],
    gguf: Some(GgufArchitecture {
        tensor_names: &[("ffn_up", "mlp.gate_up_proj")],
        windows_all_layers: true,
        markers_strip_space: true,
        ..GgufArchitecture::usual("phi3")
    }),
    ..ModelFamily::USUAL
};
