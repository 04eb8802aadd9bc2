//! The types in which a family is described. A default is the value that `transformers` assumes for
//! an entry that a `config.json` omits.

use matrixai_protocol::language::{DecoderExtensions, DecoderFeatures, DeltaNet, E12, MixtureForm};

pub const DEFAULT_ROPE_THETA: u64 = 10_000;

#[derive(Debug)]
pub struct ModelFamily {
    /// The `model_type` of the decoder on its own.
    pub model_type: &'static str,
    /// The `model_type` of the multimodal model that has the decoder as its `text_config`.
    pub multimodal_type: Option<&'static str>,
    /// The class of `transformers` that loads the decoder.
    pub class: &'static str,
    pub block: BlockFeatures,
    pub biases: BiasRule,
    pub windows: WindowRule,
    /// The defaults of the dimensions. Without them, a config must state all dimensions.
    pub sizes: Option<DefaultSizes>,
    /// The default of `max_position_embeddings`.
    pub positions: u32,
    /// The default of `original_max_position_embeddings`, if the family has one.
    pub original_positions: Option<u32>,
    /// The default of `num_key_value_heads`, if it is not the number of heads.
    pub key_heads: Option<u32>,
    /// The default of `head_dim`, if it is not the width divided by the number of heads.
    pub head_width: Option<u32>,
    /// The default of `global_head_dim`, if the layers without a window have heads of their own.
    pub global_head_width: Option<u32>,
    pub norm_epsilon_e12: u64,
    pub tied: bool,
    pub rope_theta: u64,
    /// The default of `rope_local_base_freq`, if sliding layers have RoPE parameters of their own.
    pub local_rope_theta: Option<u64>,
    /// The default of `rope_parameters`, as JSON.
    pub rope_parameters: &'static str,
    pub partial_rope: PartialRope,
    /// The values of `rope_type` that this family treats as `longrope`.
    pub longrope_aliases: &'static [&'static str],
    /// The default of `no_rope_layer_interval`, if some layers have no RoPE.
    pub no_rope_interval: Option<u32>,
    /// The default of `query_pre_attn_scalar`, if the family has that entry.
    pub score_width: Option<u32>,
    /// Whether the RoPE parameters may have `llama_4_scaling_beta`.
    pub scales_queries: bool,
    /// Whether the family has `final_logit_softcapping`.
    pub caps_logits: bool,
    /// Whether the family has `num_kv_shared_layers` and `use_double_wide_mlp`.
    pub shares_layers: bool,
    /// The default of `hidden_size_per_layer_input`, if the family has per-layer embeddings.
    pub per_layer_width: Option<u32>,
    pub linear_attention: Option<LinearAttention>,
    pub mixture: Option<MixtureDefaults>,
    /// The entries that do not affect text. They may occur in the config, in its `text_config` and
    /// in its RoPE parameters.
    pub ignored: &'static [&'static str],
    /// The entries that only state a property of the family, each with its accepted values as a
    /// JSON list.
    pub fixed: &'static [(&'static str, &'static str)],
    /// The family's GGUF architecture. A family that is stored as another one has none.
    pub gguf: Option<GgufArchitecture>,
}

/// The defaults of `vocab_size`, `hidden_size`, `intermediate_size`, `num_hidden_layers` and
/// `num_attention_heads`.
#[derive(Debug, Clone, Copy)]
pub struct DefaultSizes {
    pub vocabulary: u32,
    pub width: u32,
    pub inner: u32,
    pub layers: u32,
    pub heads: u32,
}

/// The flags of [`DecoderFeatures`] and [`DecoderExtensions`] that a family always has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockFeatures {
    pub head_norms: bool,
    pub joint_head_norms: bool,
    pub output_norms: bool,
    pub norm_offset: bool,
    pub gelu_gate: bool,
    pub scaled_embedding: bool,
    pub fused_projections: bool,
    pub attention_gate: bool,
    pub attention_sinks: bool,
    pub value_norm: bool,
    pub layer_scalars: bool,
    /// Whether attention scores have the factor 1.
    pub unscaled_scores: bool,
}

/// The projections that may have a bias.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BiasRule {
    None,
    /// The queries, keys and values always have one.
    QueryKeyValue,
    /// `attention_bias` decides, and has this default.
    Attention {
        default: bool,
    },
    /// `attention_bias` and `mlp_bias` decide.
    AttentionAndMlp,
}

/// The layers that use `sliding_window` if the config has no `layer_types`. `default` is the window
/// if `sliding_window` is absent, and 0 stands for none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WindowRule {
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
    /// All but the last of every `sliding_window_pattern` layers use it. With `exempts_last`, the
    /// model's last layer never does, whatever `layer_types` says.
    Pattern {
        default: u32,
        period: u32,
        exempts_last: bool,
    },
    /// With `use_sliding_window`, every layer uses it.
    Optional {
        default: u32,
    },
    /// With `use_sliding_window`, the layers without RoPE use it.
    WithoutRope,
}

/// The meaning of a `partial_rotary_factor` below 1.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum PartialRope {
    Unsupported,
    /// RoPE treats this fraction of each head as a smaller head.
    Leading {
        default: f64,
    },
    /// With the `rope_type` `proportional`, the pairs and periods are those of the whole head, but
    /// only this fraction of the pairs is rotated.
    Proportional,
}

/// The defaults of a family in which some layers are Gated DeltaNets.
#[derive(Debug, Clone, Copy)]
pub struct LinearAttention {
    /// The default of `full_attention_interval`. The last of every so many layers has attention.
    pub interval: u32,
    pub net: DeltaNet,
}

/// The defaults of a family whose feed-forward networks are mixtures of experts.
#[derive(Debug, Clone, Copy)]
pub struct MixtureDefaults {
    /// The flag that enables the experts, if the family also has dense models.
    pub switch: Option<&'static str>,
    /// The default of `num_experts`.
    pub count: u32,
    /// The entry that has the number of experts for each token, and its default.
    pub active: (&'static str, u32),
    /// Whether the family normalises whatever `norm_topk_prob` says.
    pub always_normalises: bool,
    /// The default of `moe_intermediate_size`, if that entry gives the width of an expert.
    pub inner: Option<u32>,
    /// The form, with the defaults of its numbers.
    pub form: MixtureForm,
}

/// The way in which llama.cpp's converter stores a family. The converter always adds the offset of
/// 1 to norm weights that have one.
#[derive(Debug)]
pub struct GgufArchitecture {
    /// The value of `general.architecture`.
    pub name: &'static str,
    /// A block's modules or tensors that are named unlike Llama's, by their names in GGUF and in
    /// `transformers`. The first match counts.
    pub tensor_names: &'static [(&'static str, &'static str)],
    /// Whether the converter reorders the rows of the query and key projections, so that RoPE
    /// rotates adjacent elements.
    pub interleaves_heads: bool,
    /// Whether `attention.sliding_window` applies to every layer. llama.cpp ignores such a window,
    /// but the models were trained with it.
    pub windows_all_layers: bool,
    pub experts: GgufExperts,
    /// The number of layers of the one size whose `query_pre_attn_scalar`, which GGUF does not
    /// record, is the width divided by the number of heads.
    pub layers_with_other_scale: Option<u32>,
    /// Whether YaRN's ramp always starts and ends at whole pairs.
    pub truncates_yarn: bool,
    /// Whether llama.cpp needs `rope.dimension_sections`, which has no effect on text.
    pub has_rope_sections: bool,
    /// The tokens that end an answer, besides those that do so in every family.
    pub end_tokens: &'static [&'static str],
    /// The tokens that end an answer in other families, but not in this one.
    pub continuing_tokens: &'static [&'static str],
    /// The special tokens that the converter stores as ordinary added tokens.
    pub special_tokens: &'static [&'static str],
    /// Whether the role markers absorb the whitespace after them.
    pub markers_strip_space: bool,
}

/// Whether the files of an architecture have experts. `normalises` tells whether the probabilities
/// of a token's experts are divided by their sum, which GGUF does not record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GgufExperts {
    Never,
    /// A positive `expert_count` enables them, and they are normalised.
    Optional,
    Always {
        normalises: bool,
    },
}

impl ModelFamily {
    /// The values that a family has unless it states others.
    pub(super) const USUAL: Self = Self {
        model_type: "",
        multimodal_type: None,
        class: "",
        block: BlockFeatures::PLAIN,
        biases: BiasRule::AttentionAndMlp,
        windows: WindowRule::None,
        sizes: None,
        positions: 2048,
        original_positions: None,
        key_heads: None,
        head_width: None,
        global_head_width: None,
        norm_epsilon_e12: E12 / 1_000_000,
        tied: false,
        rope_theta: DEFAULT_ROPE_THETA,
        local_rope_theta: None,
        rope_parameters: "{}",
        partial_rope: PartialRope::Unsupported,
        longrope_aliases: &[],
        no_rope_interval: None,
        score_width: None,
        scales_queries: false,
        caps_logits: false,
        shares_layers: false,
        per_layer_width: None,
        linear_attention: None,
        mixture: None,
        ignored: &[],
        fixed: &[],
        gguf: None,
    };
}

impl MixtureDefaults {
    /// The values that a mixture has unless it states others, which are Mixtral's.
    pub(super) const USUAL: Self = Self {
        switch: None,
        count: 8,
        active: ("num_experts_per_tok", 2),
        always_normalises: true,
        inner: None,
        form: MixtureForm::Plain,
    };
}

impl GgufArchitecture {
    /// Returns an architecture without any exceptions.
    #[must_use]
    pub const fn usual(name: &'static str) -> Self {
        Self {
            name,
            tensor_names: &[],
            interleaves_heads: false,
            windows_all_layers: false,
            experts: GgufExperts::Never,
            layers_with_other_scale: None,
            truncates_yarn: true,
            has_rope_sections: false,
            end_tokens: &[],
            continuing_tokens: &[],
            special_tokens: &[],
            markers_strip_space: false,
        }
    }
}

impl BlockFeatures {
    /// The flags of a Llama block.
    pub(super) const PLAIN: Self = Self {
        head_norms: false,
        joint_head_norms: false,
        output_norms: false,
        norm_offset: false,
        gelu_gate: false,
        scaled_embedding: false,
        fused_projections: false,
        attention_gate: false,
        attention_sinks: false,
        value_norm: false,
        layer_scalars: false,
        unscaled_scores: false,
    };

    /// Returns the features that have these flags and nothing else.
    #[must_use]
    pub fn features(self) -> DecoderFeatures {
        DecoderFeatures {
            head_norms: self.head_norms,
            joint_head_norms: self.joint_head_norms,
            output_norms: self.output_norms,
            norm_offset: self.norm_offset,
            gelu_gate: self.gelu_gate,
            scaled_embedding: self.scaled_embedding,
            fused_projections: self.fused_projections,
            score_width: self.unscaled_scores.into(),
            extensions: Box::new(DecoderExtensions {
                attention_gate: self.attention_gate,
                attention_sinks: self.attention_sinks,
                value_norm: self.value_norm,
                layer_scalars: self.layer_scalars,
                ..DecoderExtensions::default()
            }),
            ..DecoderFeatures::default()
        }
    }

    /// Returns the entry that names the gate's activation function, and its accepted values.
    #[must_use]
    pub const fn activation(self) -> (&'static str, [&'static str; 2]) {
        if self.gelu_gate {
            ("hidden_activation", ["gelu_pytorch_tanh", "gelu_new"])
        } else {
            ("hidden_act", ["silu", "swish"])
        }
    }
}
