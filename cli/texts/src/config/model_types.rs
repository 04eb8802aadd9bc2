//! The Llama-style model types as data: the features of each, and the values that `transformers`
//! assumes for entries that its `config.json` omits.

use matrixai_protocol::language::{DecoderFeatures, E12};

pub(crate) const DEFAULT_ROPE_THETA: u64 = 10_000;

#[derive(Debug)]
pub(super) struct ModelType {
    /// The value of `model_type`.
    pub(super) name: &'static str,
    /// The class of `transformers` that loads the model.
    pub(super) architecture: &'static str,
    pub(super) block: Block,
    pub(super) biases: Biases,
    pub(super) windows: Windows,
    /// The default of `max_position_embeddings`.
    pub(super) positions: u32,
    /// The default of `original_max_position_embeddings`, if the type has one.
    pub(super) original_positions: Option<u32>,
    /// The default of `num_key_value_heads`, if it is not the number of heads.
    pub(super) key_heads: Option<u32>,
    /// The default of `head_dim`, if it is not the width divided by the number of heads.
    pub(super) head_width: Option<u32>,
    pub(super) norm_epsilon_e12: u64,
    pub(super) tied: bool,
    pub(super) rope_theta: u64,
    /// The default of `rope_local_base_freq`, if sliding layers have RoPE parameters of their own.
    pub(super) local_rope_theta: Option<u64>,
    /// The default of `query_pre_attn_scalar`, if the type has that entry.
    pub(super) score_width: Option<u32>,
    /// The default of `no_rope_layer_interval`, if some layers have no RoPE.
    pub(super) no_rope_interval: Option<u32>,
    /// Whether `partial_rotary_factor` may be below 1.
    pub(super) has_partial_rope: bool,
    /// The values of `rope_type` that this type treats as `longrope`.
    pub(super) longrope_aliases: &'static [&'static str],
    pub(super) mixture: Option<MixtureDefaults>,
}

/// The defaults of a type whose feed-forward networks are mixtures of experts.
#[derive(Debug, Clone, Copy)]
pub(super) struct MixtureDefaults {
    /// The defaults of `num_experts` and of `num_experts_per_tok`.
    pub(super) count: u32,
    pub(super) active: u32,
    /// Whether the type normalises whatever `norm_topk_prob` says.
    pub(super) always_normalises: bool,
    /// The default of `moe_intermediate_size`, if that entry gives the width of an expert.
    pub(super) inner: Option<u32>,
    pub(super) joint_head_norms: bool,
}

/// The flags of [`DecoderFeatures`] that a model type always has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Block {
    pub(super) head_norms: bool,
    pub(super) output_norms: bool,
    pub(super) norm_offset: bool,
    pub(super) gelu_gate: bool,
    pub(super) scaled_embedding: bool,
    pub(super) fused_projections: bool,
}

/// The projections that may have a bias.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Biases {
    None,
    /// The queries, keys and values always have one.
    QueryKeyValue,
    /// `attention_bias` decides.
    Attention,
    /// `attention_bias` and `mlp_bias` decide.
    AttentionAndMlp,
}

/// The layers that use `sliding_window` if the config has no `layer_types`. `default` is the window
/// if `sliding_window` is absent, and 0 stands for none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Windows {
    None,
    /// Every layer uses it. `may_vary` tells whether `layer_types` can exempt some.
    All {
        default: u32,
        may_vary: bool,
    },
    /// With `use_sliding_window`, the layers from `max_window_layers` on use it.
    Later {
        default: u32,
        first: u32,
    },
    /// All but the last of every `sliding_window_pattern` layers use it.
    Pattern {
        default: u32,
        period: u32,
    },
    /// With `use_sliding_window`, every layer uses it.
    Optional {
        default: u32,
    },
    /// With `use_sliding_window`, the layers without RoPE use it.
    WithoutRope,
}

const PLAIN: Block = Block {
    head_norms: false,
    output_norms: false,
    norm_offset: false,
    gelu_gate: false,
    scaled_embedding: false,
    fused_projections: false,
};

const LLAMA: ModelType = ModelType {
    name: "llama",
    architecture: "LlamaForCausalLM",
    block: PLAIN,
    biases: Biases::AttentionAndMlp,
    windows: Windows::None,
    positions: 2048,
    original_positions: None,
    key_heads: None,
    head_width: None,
    norm_epsilon_e12: E12 / 1_000_000,
    tied: false,
    rope_theta: DEFAULT_ROPE_THETA,
    local_rope_theta: None,
    score_width: None,
    no_rope_interval: None,
    has_partial_rope: false,
    longrope_aliases: &[],
    mixture: None,
};

const MIXTRAL_EXPERTS: MixtureDefaults = MixtureDefaults {
    count: 8,
    active: 2,
    always_normalises: true,
    inner: None,
    joint_head_norms: false,
};

const QWEN2: ModelType = ModelType {
    name: "qwen2",
    architecture: "Qwen2ForCausalLM",
    biases: Biases::QueryKeyValue,
    windows: Windows::Later { default: 4096, first: 28 },
    positions: 32_768,
    ..LLAMA
};

/// All types. A decoder's `config.json` is written with the first one that can describe it.
pub(super) static MODEL_TYPES: [ModelType; 10] = [
    LLAMA,
    QWEN2,
    ModelType {
        name: "qwen3",
        architecture: "Qwen3ForCausalLM",
        block: Block { head_norms: true, ..PLAIN },
        biases: Biases::Attention,
        key_heads: Some(32),
        head_width: Some(128),
        ..QWEN2
    },
    ModelType {
        name: "mistral",
        architecture: "MistralForCausalLM",
        biases: Biases::None,
        windows: Windows::All { default: 4096, may_vary: true },
        positions: 131_072,
        key_heads: Some(8),
        ..LLAMA
    },
    ModelType {
        name: "gemma3_text",
        architecture: "Gemma3ForCausalLM",
        block: Block {
            head_norms: true,
            output_norms: true,
            norm_offset: true,
            gelu_gate: true,
            scaled_embedding: true,
            fused_projections: false,
        },
        biases: Biases::Attention,
        windows: Windows::Pattern { default: 4096, period: 6 },
        positions: 131_072,
        key_heads: Some(4),
        head_width: Some(256),
        tied: true,
        rope_theta: 1_000_000,
        local_rope_theta: Some(DEFAULT_ROPE_THETA),
        score_width: Some(256),
        ..LLAMA
    },
    ModelType {
        name: "phi3",
        architecture: "Phi3ForCausalLM",
        block: Block { fused_projections: true, ..PLAIN },
        biases: Biases::None,
        windows: Windows::All { default: 0, may_vary: false },
        positions: 4096,
        original_positions: Some(4096),
        norm_epsilon_e12: E12 / 100_000,
        has_partial_rope: true,
        longrope_aliases: &["su", "yarn"],
        ..LLAMA
    },
    ModelType {
        name: "smollm3",
        architecture: "SmolLM3ForCausalLM",
        windows: Windows::WithoutRope,
        positions: 32_768,
        key_heads: Some(4),
        tied: true,
        rope_theta: 2_000_000,
        no_rope_interval: Some(4),
        ..LLAMA
    },
    ModelType {
        name: "mixtral",
        architecture: "MixtralForCausalLM",
        biases: Biases::None,
        windows: Windows::All { default: 0, may_vary: false },
        positions: 131_072,
        key_heads: Some(8),
        norm_epsilon_e12: E12 / 100_000,
        rope_theta: 1_000_000,
        mixture: Some(MIXTRAL_EXPERTS),
        ..LLAMA
    },
    ModelType {
        name: "qwen3_moe",
        architecture: "Qwen3MoeForCausalLM",
        block: Block { head_norms: true, ..PLAIN },
        biases: Biases::Attention,
        windows: Windows::Optional { default: 4096 },
        positions: 32_768,
        key_heads: Some(4),
        mixture: Some(MixtureDefaults {
            count: 128,
            active: 8,
            always_normalises: false,
            inner: Some(768),
            ..MIXTRAL_EXPERTS
        }),
        ..LLAMA
    },
    ModelType {
        name: "olmoe",
        architecture: "OlmoeForCausalLM",
        block: Block { head_norms: true, ..PLAIN },
        biases: Biases::Attention,
        positions: 4096,
        norm_epsilon_e12: E12 / 100_000,
        mixture: Some(MixtureDefaults {
            count: 64,
            active: 8,
            always_normalises: false,
            joint_head_norms: true,
            ..MIXTRAL_EXPERTS
        }),
        ..LLAMA
    },
];

impl Block {
    pub(super) const fn of(features: &DecoderFeatures) -> Self {
        let DecoderFeatures {
            head_norms,
            output_norms,
            norm_offset,
            gelu_gate,
            scaled_embedding,
            fused_projections,
            ..
        } = *features;
        Self {
            head_norms,
            output_norms,
            norm_offset,
            gelu_gate,
            scaled_embedding,
            fused_projections,
        }
    }

    pub(super) fn features(self) -> DecoderFeatures {
        let Self {
            head_norms,
            output_norms,
            norm_offset,
            gelu_gate,
            scaled_embedding,
            fused_projections,
        } = self;
        DecoderFeatures {
            head_norms,
            output_norms,
            norm_offset,
            gelu_gate,
            scaled_embedding,
            fused_projections,
            ..DecoderFeatures::default()
        }
    }

    /// Returns the entry that names the gate's activation function, and its accepted values.
    pub(super) const fn activation(self) -> (&'static str, [&'static str; 2]) {
        if self.gelu_gate {
            ("hidden_activation", ["gelu_pytorch_tanh", "gelu_new"])
        } else {
            ("hidden_act", ["silu", "swish"])
        }
    }
}
