//! Reads and writes a model's `config.json` in the formats of `transformers` 4 and 5. Absent
//! entries take that library's defaults.

mod experts;
mod layers;
mod llama;
mod nested;
mod refusals;
mod remaining;
mod rope;
mod writing;

pub(crate) use matrixai_model::families::DEFAULT_ROPE_THETA;
pub(crate) use nested::with_text_entries;

use crate::{
    entries::{Entries, file_text, object},
    error::{Result, TextError},
};
use matrixai_model::families::{FAMILIES, ModelFamily};
use matrixai_protocol::language::{Decoder, E12, Family};
use serde_json::{Value, json};

const DROPOUTS: [&str; 4] = ["attention_dropout", "attn_pdrop", "embd_pdrop", "resid_pdrop"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModelConfig {
    /// The validated decoder architecture.
    pub decoder: Decoder,
    /// Whether the config asks for dropout, which MatrixAI does not apply.
    pub dropout: bool,
}

impl ModelConfig {
    /// Parses a `config.json`.
    ///
    /// # Errors
    /// Names the entry that is missing, is out of range, or changes the computation in an
    /// unsupported way.
    pub fn parse(json: &str) -> Result<Self> {
        let mut entries = Entries::parse(json)?;
        let name = entries.text("model_type")?.unwrap_or_default();
        if FAMILIES.iter().any(|family| family.multimodal_type == Some(name.as_str())) {
            let (family, text) = nested::decoder_entries(entries, &name)?;
            let mut config = Self::of_family(text, family).map_err(|error| {
                TextError::new(format!("in `{}`, {error}", nested::TEXT_CONFIG))
            })?;
            config.decoder.features.extensions.nested = true;
            return Ok(config);
        }
        if let Some(family) = FAMILIES.iter().find(|family| family.model_type == name) {
            return Self::of_family(entries, family);
        }
        refusals::refuse_kinds(&mut entries, None)?;
        if name != "gpt2" {
            return Err(refusals::unknown_type(&name));
        }
        Self::checked(gpt2(&mut entries)?, entries)
    }

    fn of_family(mut entries: Entries, family: &ModelFamily) -> Result<Self> {
        refusals::refuse_kinds(&mut entries, Some(family))?;
        Self::checked(llama::read(&mut entries, family)?, entries)
    }

    /// Validates a decoder, and checks the entries that remain after it has been read.
    fn checked(decoder: Decoder, mut entries: Entries) -> Result<Self> {
        refusals::refuse_variants(&mut entries)?;
        decoder.validate().map_err(TextError::new)?;
        entries.require_one_of(
            "layer_types",
            &[json!(vec!["full_attention"; decoder.layers as usize])],
        )?;
        let dropout = entries.any_positive(&DROPOUTS)?;
        remaining::check_remaining(entries)?;
        Ok(Self { decoder, dropout })
    }
}

/// Returns the `config.json` of a decoder that uses `eos_id` as both its BOS and EOS token.
#[must_use]
pub fn config_json(decoder: &Decoder, eos_id: Option<u32>) -> String {
    let epsilon = decoder.norm_epsilon_e12 as f64 / E12 as f64;
    let mut config = match decoder.family {
        Family::Gpt2 => json!({
            "model_type": "gpt2", "architectures": ["GPT2LMHeadModel"], "activation_function": "gelu_new",
            "n_positions": decoder.positions, "n_embd": decoder.width, "n_layer": decoder.layers, "n_head": decoder.heads,
            "n_inner": decoder.inner, "layer_norm_epsilon": epsilon, "attn_pdrop": 0.0, "embd_pdrop": 0.0, "resid_pdrop": 0.0,
        }),
        Family::Llama => writing::entries(decoder),
    };
    config["vocab_size"] = json!(decoder.vocabulary);
    config["tie_word_embeddings"] = json!(decoder.tied);
    config["bos_token_id"] = json!(eos_id);
    config["eos_token_id"] = json!(eos_id);
    config["torch_dtype"] = json!("float32");
    file_text(config)
}

/// Rewrites a base model's `config.json` for its fine-tuned weights. These are f32, and
/// `transformers` would otherwise round them to the original `dtype`.
///
/// # Errors
/// Fails if the text is not a JSON object.
pub fn with_f32_dtype(json: &str) -> Result<String> {
    let mut config = object(json)?;
    for name in ["dtype", "torch_dtype"] {
        config.entry(name).and_modify(|dtype| *dtype = json!("float32"));
        if let Some(dtype) = config.get_mut(nested::TEXT_CONFIG).and_then(|of| of.get_mut(name)) {
            *dtype = json!("float32");
        }
    }
    // `auto_map` is removed, because it names Python files that the output directory does not
    // contain.
    config.remove("auto_map");
    Ok(file_text(Value::Object(config)))
}

fn gpt2(entries: &mut Entries) -> Result<Decoder> {
    entries.require_one_of(
        "activation_function",
        &[json!("gelu_new"), json!("gelu_pytorch_tanh"), json!("gelu_fast")],
    )?;
    entries.require_one_of("scale_attn_weights", &[json!(true)])?;
    let (width, heads) = (entries.required_integer("n_embd")?, entries.required_integer("n_head")?);
    Ok(Decoder {
        family: Family::Gpt2,
        vocabulary: entries.required_integer("vocab_size")?,
        positions: entries.integer("n_positions")?.unwrap_or(1024),
        width,
        layers: entries.required_integer("n_layer")?,
        heads,
        key_heads: heads,
        head_width: width / heads.max(1),
        inner: entries.integer("n_inner")?.unwrap_or(width.saturating_mul(4)),
        norm_epsilon_e12: entries.e12("layer_norm_epsilon")?.unwrap_or(E12 / 100_000),
        rotary_base: 0,
        biased: Family::Gpt2.projections().to_vec(),
        tied: entries.flag("tie_word_embeddings")?.unwrap_or(true),
        features: Default::default(),
    })
}
