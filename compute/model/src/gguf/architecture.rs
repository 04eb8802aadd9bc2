//! The architecture that a GGUF file names, and the translation of its tensor names to those of
//! `transformers`.

use super::{
    metadata::{GgufMetadata, missing},
    value::{Result, refusal},
};
use crate::{
    error::quoted,
    families::{GgufArchitecture, ModelFamily, gguf_architectures},
    plan::HEAD_NAME,
};
use matrixai_protocol::language::DecoderFeatures;

pub(super) const ARCHITECTURE_KEY: &str = "general.architecture";
pub(super) const EMBEDDING: &str = "token_embd.weight";
pub(super) const OUTPUT: &str = "output.weight";
/// The tensors that hold RoPE's period factors instead of weights: those of Llama 3 or of
/// proportional RoPE, and LongRoPE's for short and long contexts.
pub(super) const ROPE_TENSORS: [&str; 3] =
    ["rope_freqs.weight", "rope_factors_short.weight", "rope_factors_long.weight"];

/// A name in one format, and the corresponding name in the other.
type NamePair = (&'static str, &'static str);

/// The tensors outside the blocks, by their names in GGUF and in `transformers`.
const MODEL_NAMES: [NamePair; 6] = [
    (EMBEDDING, "model.embed_tokens.weight"),
    ("output_norm.weight", "model.norm.weight"),
    (OUTPUT, HEAD_NAME),
    ("per_layer_token_embd.weight", "model.embed_tokens_per_layer.weight"),
    ("per_layer_model_proj.weight", "model.per_layer_model_projection.weight"),
    ("per_layer_proj_norm.weight", "model.per_layer_projection_norm.weight"),
];
/// The modules and single tensors of a block, for every kind of layer. A family lists its
/// exceptions in [`GgufArchitecture::tensor_names`].
const LAYER_NAMES: &[NamePair] = &[
    ("attn_norm", "input_layernorm"),
    ("attn_q", "self_attn.q_proj"),
    ("attn_k", "self_attn.k_proj"),
    ("attn_v", "self_attn.v_proj"),
    ("attn_qkv", "self_attn.qkv_proj"),
    ("attn_q_norm", "self_attn.q_norm"),
    ("attn_k_norm", "self_attn.k_norm"),
    ("attn_sinks.weight", "self_attn.sinks"),
    ("attn_output", "self_attn.o_proj"),
    ("attn_gate", "linear_attn.in_proj_z"),
    ("ssm_beta", "linear_attn.in_proj_b"),
    ("ssm_alpha", "linear_attn.in_proj_a"),
    ("ssm_conv1d", "linear_attn.conv1d"),
    ("ssm_a", "linear_attn.A_log"),
    ("ssm_dt.bias", "linear_attn.dt_bias"),
    ("ssm_norm", "linear_attn.norm"),
    ("ssm_out", "linear_attn.out_proj"),
    ("ffn_norm", "post_attention_layernorm"),
    ("ffn_gate", "mlp.gate_proj"),
    ("ffn_up", "mlp.up_proj"),
    ("ffn_down", "mlp.down_proj"),
    ("ffn_gate_inp", "mlp.gate"),
    ("ffn_gate_exps", "mlp.experts.gate_proj"),
    ("ffn_up_exps", "mlp.experts.up_proj"),
    ("ffn_gate_up_exps", "mlp.experts.gate_up_proj"),
    ("ffn_down_exps", "mlp.experts.down_proj"),
    ("ffn_gate_inp_shexp", "mlp.shared_expert_gate"),
    ("ffn_gate_shexp", "mlp.shared_expert.gate_proj"),
    ("ffn_up_shexp", "mlp.shared_expert.up_proj"),
    ("ffn_down_shexp", "mlp.shared_expert.down_proj"),
    ("pre_ffw_norm_2", "pre_feedforward_layernorm_2"),
    ("post_ffw_norm_1", "post_feedforward_layernorm_1"),
    ("post_ffw_norm_2", "post_feedforward_layernorm_2"),
    ("inp_gate", "per_layer_input_gate"),
    ("proj", "per_layer_projection"),
    ("post_norm", "post_per_layer_input_norm"),
    ("layer_output_scale.weight", "layer_scalar"),
];

/// A supported architecture together with its family.
#[derive(Debug, Clone, Copy)]
pub(super) struct FileArchitecture {
    pub(super) family: &'static ModelFamily,
    pub(super) gguf: &'static GgufArchitecture,
}

impl FileArchitecture {
    pub(super) fn named(name: &str) -> Result<Self> {
        if let Some((family, gguf)) = gguf_architectures().find(|(_, gguf)| gguf.name == name) {
            return Ok(Self { family, gguf });
        }
        let known: Vec<_> = gguf_architectures().map(|(_, gguf)| gguf.name).collect();
        let advice = match name {
            "bert" | "gpt2" => "use this model's safetensors files instead".to_owned(),
            _ => format!("use a model of one of {}", known.join(", ")),
        };
        Err(refusal(format!("its architecture `{}` is not supported: {advice}", quoted(name))))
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
        format!("{}.{hyperparameter}", self.gguf.name)
    }

    /// Returns the features that do not depend on hyperparameters. There is never a `norm_offset`,
    /// because the converter has already added 1 to the norm weights.
    pub(super) fn features(self) -> DecoderFeatures {
        DecoderFeatures { norm_offset: false, ..self.family.block.features() }
    }

    fn layer_names(self) -> impl Iterator<Item = NamePair> {
        self.gguf.tensor_names.iter().chain(LAYER_NAMES).copied()
    }

    /// Translates a tensor's name from GGUF to `transformers`.
    pub(super) fn transformers_name(self, name: &str) -> Option<String> {
        let usual =
            |name| translate(name, ["blk.", "model.layers."], &MODEL_NAMES, self.layer_names());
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
        translate(name, ["model.layers.", "blk."], &MODEL_NAMES.map(swap), layers)
    }
}

/// A pair in `layer_names` translates the tensor of that name, and the parameters of the module of
/// that name.
fn translate(
    name: &str,
    [from_prefix, to_prefix]: [&str; 2],
    model_names: &[NamePair],
    mut layer_names: impl Iterator<Item = NamePair>,
) -> Option<String> {
    if let Some((_, to)) = model_names.iter().find(|(from, _)| *from == name) {
        return Some((*to).to_owned());
    }
    let (block, rest) = name.strip_prefix(from_prefix)?.split_once('.')?;
    let module = rest.rsplit_once('.').map_or(rest, |(module, _)| module);
    let (from, to) = layer_names.find(|(from, _)| *from == rest || *from == module)?;
    Some(format!("{to_prefix}{block}.{to}{}", &rest[from.len()..]))
}
