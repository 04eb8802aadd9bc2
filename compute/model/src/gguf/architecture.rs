//! The architectures that GGUF files may name, and the translation of their tensor names to those
//! of `transformers`.

use super::{
    metadata::{GgufMetadata, missing},
    value::{Result, refusal},
};
use crate::{error::quoted, plan::HEAD_NAME};
use matrixai_protocol::language::DecoderFeatures;

pub(super) const ARCHITECTURE_KEY: &str = "general.architecture";
pub(super) const EMBEDDING: &str = "token_embd.weight";
pub(super) const OUTPUT: &str = "output.weight";
/// The tensors that hold RoPE's period factors instead of weights: those of Llama 3, and LongRoPE's
/// for short and long contexts.
pub(super) const ROPE_TENSORS: [&str; 3] =
    ["rope_freqs.weight", "rope_factors_short.weight", "rope_factors_long.weight"];

/// The tensors outside the blocks, by their names in GGUF and in `transformers`.
const MODEL_NAMES: [(&str, &str); 3] = [
    (EMBEDDING, "model.embed_tokens.weight"),
    ("output_norm.weight", "model.norm.weight"),
    (OUTPUT, HEAD_NAME),
];
/// The layers of a Llama block. [`GgufArchitecture::layer_names`] lists the exceptions.
const LAYER_NAMES: [(&str, &str); 17] = [
    ("attn_norm", "input_layernorm"),
    ("attn_q", "self_attn.q_proj"),
    ("attn_k", "self_attn.k_proj"),
    ("attn_v", "self_attn.v_proj"),
    ("attn_qkv", "self_attn.qkv_proj"),
    ("attn_q_norm", "self_attn.q_norm"),
    ("attn_k_norm", "self_attn.k_norm"),
    ("attn_output", "self_attn.o_proj"),
    ("ffn_norm", "post_attention_layernorm"),
    ("ffn_gate", "mlp.gate_proj"),
    ("ffn_up", "mlp.up_proj"),
    ("ffn_down", "mlp.down_proj"),
    ("ffn_gate_inp", "mlp.gate"),
    ("ffn_gate_exps", "mlp.experts.gate_proj"),
    ("ffn_up_exps", "mlp.experts.up_proj"),
    ("ffn_gate_up_exps", "mlp.experts.gate_up_proj"),
    ("ffn_down_exps", "mlp.experts.down_proj"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GgufArchitecture {
    /// Llama and the models that llama.cpp stores as Llama, such as Mistral, Mixtral and SmolLM2.
    Llama,
    Qwen2,
    Qwen3,
    Gemma3,
    Phi3,
    SmolLm3,
    Qwen3Moe,
    Olmoe,
}

impl GgufArchitecture {
    const ALL: [Self; 8] = [
        Self::Llama,
        Self::Qwen2,
        Self::Qwen3,
        Self::Gemma3,
        Self::Phi3,
        Self::SmolLm3,
        Self::Qwen3Moe,
        Self::Olmoe,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::Llama => "llama",
            Self::Qwen2 => "qwen2",
            Self::Qwen3 => "qwen3",
            Self::Gemma3 => "gemma3",
            Self::Phi3 => "phi3",
            Self::SmolLm3 => "smollm3",
            Self::Qwen3Moe => "qwen3moe",
            Self::Olmoe => "olmoe",
        }
    }

    pub(super) fn named(name: &str) -> Result<Self> {
        Self::ALL.into_iter().find(|known| known.name() == name).ok_or_else(|| {
            let advice = match name {
                "bert" | "gpt2" => "use this model's safetensors files instead".to_owned(),
                _ => format!("use a model of one of {}", Self::ALL.map(Self::name).join(", ")),
            };
            refusal(format!("its architecture `{}` is not supported: {advice}", quoted(name)))
        })
    }

    /// Returns the architecture of a model, from the metadata of its first file.
    pub(super) fn of(metadata: &GgufMetadata<'_>) -> Result<Self> {
        if let Some(kind) = metadata.text("general.type")?.filter(|kind| *kind != "model") {
            return Err(refusal(format!(
                "its type is `{}`: name the file that holds the language model itself",
                quoted(kind)
            )));
        }
        Self::named(metadata.text(ARCHITECTURE_KEY)?.ok_or_else(|| missing(ARCHITECTURE_KEY))?)
    }

    /// Returns the full metadata key of a hyperparameter.
    pub(super) fn key(self, hyperparameter: &str) -> String {
        format!("{}.{hyperparameter}", self.name())
    }

    /// Whether the converter reorders the rows of the query and key projections, so that RoPE
    /// rotates adjacent elements.
    pub(super) const fn interleaves_heads(self) -> bool {
        matches!(self, Self::Llama | Self::SmolLm3)
    }

    /// Returns the features that do not depend on hyperparameters. Gemma 3 has no `norm_offset`
    /// here, because the converter has already added 1 to its norm weights.
    pub(super) fn features(self) -> DecoderFeatures {
        let is_gemma = self == Self::Gemma3;
        DecoderFeatures {
            head_norms: is_gemma || matches!(self, Self::Qwen3 | Self::Qwen3Moe | Self::Olmoe),
            joint_head_norms: self == Self::Olmoe,
            output_norms: is_gemma,
            gelu_gate: is_gemma,
            scaled_embedding: is_gemma,
            fused_projections: self == Self::Phi3,
            ..DecoderFeatures::default()
        }
    }

    /// Lists a block's layers by their names in GGUF and in `transformers`. The first match counts.
    fn layer_names(self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let exceptions: &[_] = match self {
            Self::Gemma3 => &[
                ("post_attention_norm", "post_attention_layernorm"),
                ("ffn_norm", "pre_feedforward_layernorm"),
                ("post_ffw_norm", "post_feedforward_layernorm"),
            ],
            Self::Phi3 => &[("ffn_up", "mlp.gate_up_proj")],
            Self::Llama
            | Self::Qwen2
            | Self::Qwen3
            | Self::SmolLm3
            | Self::Qwen3Moe
            | Self::Olmoe => &[],
        };
        exceptions.iter().copied().chain(LAYER_NAMES)
    }

    /// Translates a tensor's name from GGUF to `transformers`.
    pub(super) fn transformers_name(self, name: &str) -> Option<String> {
        let usual =
            |name| translate(name, ["blk.", "model.layers."], MODEL_NAMES, self.layer_names());
        // Early files of Mixtral have a tensor for each expert, such as `blk.0.ffn_up.7.weight`.
        usual(name).or_else(|| {
            let (layer, expert) =
                name.strip_prefix("blk.")?.strip_suffix(".weight")?.rsplit_once('.')?;
            let ((block, projection), expert) =
                (layer.split_once(".ffn_")?, expert.parse::<u32>().ok()?);
            Some(format!("model.layers.{block}.mlp.experts.{expert}.{projection}_proj.weight"))
        })
    }

    /// Translates a tensor's name from `transformers` to GGUF.
    pub(super) fn gguf_name(self, name: &str) -> Option<String> {
        let swap = |(gguf, transformers)| (transformers, gguf);
        let layers = self.layer_names().map(swap);
        translate(name, ["model.layers.", "blk."], MODEL_NAMES.map(swap), layers)
    }
}

fn translate(
    name: &str,
    [from_prefix, to_prefix]: [&str; 2],
    model_names: [(&'static str, &'static str); 3],
    mut layer_names: impl Iterator<Item = (&'static str, &'static str)>,
) -> Option<String> {
    if let Some((_, to)) = model_names.into_iter().find(|(from, _)| *from == name) {
        return Some(to.to_owned());
    }
    let (block, rest) = name.strip_prefix(from_prefix)?.split_once('.')?;
    let (layer, parameter) = rest.rsplit_once('.')?;
    let (_, layer) = layer_names.find(|(from, _)| *from == layer)?;
    Some(format!("{to_prefix}{block}.{layer}.{parameter}"))
}
