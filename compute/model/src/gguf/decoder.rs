//! Derives a decoder's architecture from a GGUF file. Absent entries take llama.cpp's defaults, and
//! the choices that GGUF does not record come from the description of the model's family.

use super::{
    architecture::{EMBEDDING, OUTPUT},
    layers::{self, KEY_HEADS, LOCAL_HEAD_WIDTH},
    metadata::missing,
    rotary::{self, ORIGINAL_CONTEXT, to_e12},
    table::{GgufContents, PREDICTION_BLOCKS},
    value::{Result, refusal},
};
use crate::{families::GgufExperts, file::WeightFile};
use matrixai_kernels::exact::WeightFormat;
use matrixai_protocol::language::{
    Decoder, ExpertStorage, Experts, Family, MixtureForm, Projection, QueryScaling,
};

pub(super) const INNER: &str = "feed_forward_length";
pub(super) const EXPERT_INNER: &str = "expert_feed_forward_length";
pub(super) const SHARED_EXPERT_INNER: &str = "expert_shared_feed_forward_length";
pub(super) const LOGIT_CAP: &str = "final_logit_softcapping";
pub(super) const QUERY_BETA: &str = "attention.temperature_scale";
pub(super) const SHARED_LAYERS: &str = "attention.shared_kv_layers";
pub(super) const PER_LAYER_WIDTH: &str = "embedding_length_per_layer_input";
/// The hyperparameters of unsupported variants, which must be 0 if they are present.
const MUST_BE_ZERO: [&str; 3] =
    ["expert_shared_count", "attn_logit_softcapping", "attention.scale"];
/// The architectures that workers before rules version 7 know. This list never grows.
const OLDER_ARCHITECTURES: [&str; 8] =
    ["llama", "qwen2", "qwen3", "gemma3", "phi3", "smollm3", "qwen3moe", "olmoe"];
/// The key of files whose matrices expect a Hadamard transform of their inputs.
const HADAMARD: &str = "prism.hadamard.version";

/// Returns the validated architecture of the model in a GGUF file. No weights are read.
///
/// # Errors
/// Fails if the file is damaged, exceeds a limit, or describes an unsupported model.
pub fn decoder(file: &WeightFile) -> Result<Decoder> {
    decoder_of_parts(std::slice::from_ref(file))
}

/// Works like [`decoder`], for a model that may be split over several files.
///
/// # Errors
/// Also fails if a part is missing or out of order.
pub fn decoder_of_parts(files: &[WeightFile]) -> Result<Decoder> {
    let parts: Vec<_> = files.iter().map(|file| (file.bytes(), file.bytes().len())).collect();
    let contents = GgufContents::parse(&parts)?;
    let validate =
        |decoder: &Decoder| decoder.validate().map_err(|error| refusal(error.to_string()));
    refuse_variants(&contents)?;
    let mut decoder = dimensions(&contents)?;
    // The first validation bounds the loops over layers.
    validate(&decoder)?;
    let global = rotary::scaled_kind(&contents, &mut decoder)?;
    set_extensions(&contents, &mut decoder)?;
    layers::set_kinds(&contents, &mut decoder, &global)?;
    // Only an extension keeps a model from older workers, and this one changes no arithmetic.
    let needs_extension = !decoder.is_extended() && !is_readable_by_older_workers(&contents)?;
    decoder.features.extensions.nested = needs_extension || is_published_nested(&contents);
    validate(&decoder)?;
    Ok(decoder)
}

/// Returns whether adapters get the names of a multimodal model. GGUF does not record whether its source
/// was one, but every published model of these families is. The older architectures keep their names.
fn is_published_nested(contents: &GgufContents<'_>) -> bool {
    contents.architecture.family.multimodal_type.is_some()
        && !OLDER_ARCHITECTURES.contains(&contents.architecture.gguf.name)
}

/// Returns whether workers before rules version 7 can list the file's tensors.
fn is_readable_by_older_workers(contents: &GgufContents<'_>) -> Result<bool> {
    Ok(OLDER_ARCHITECTURES.contains(&contents.architecture.gguf.name)
        && contents.integer(PREDICTION_BLOCKS)?.unwrap_or(0) == 0
        && contents.tensors.iter().all(|tensor| tensor.format != WeightFormat::Mxfp4))
}

fn refuse_variants(contents: &GgufContents<'_>) -> Result<()> {
    MUST_BE_ZERO.iter().try_for_each(|name| contents.require_neutral(name, 0.0))?;
    if !contents.architecture.family.caps_logits {
        contents.require_neutral(LOGIT_CAP, 0.0)?;
    }
    if contents.metadata.flag(&contents.architecture.key("attention.causal"))? == Some(false) {
        return Err(refusal("its attention is not causal, so the model cannot generate text"));
    }
    if contents.metadata.integer(HADAMARD)?.is_some() {
        return Err(refusal(format!(
            "`{HADAMARD}` is set, but weights with a Hadamard transform are not supported: use a \
             file that was quantised without one"
        )));
    }
    Ok(())
}

fn dimensions(contents: &GgufContents<'_>) -> Result<Decoder> {
    let architecture = contents.architecture;
    let (heads, mut head_width) =
        (contents.required_integer("attention.head_count")?, contents.head_width()?);
    contents.require_neutral("attention.value_length", head_width.into())?;
    if architecture.family.global_head_width.is_some() {
        // As in `config.json`, the decoder's own heads are those of the sliding layers.
        head_width = contents.required_integer(LOCAL_HEAD_WIDTH)?;
        contents.require_neutral("attention.value_length_swa", head_width.into())?;
    }
    let embedding =
        contents.tensor(EMBEDDING).ok_or_else(|| refusal(format!("it has no `{EMBEDDING}`")))?;
    let epsilon = "attention.layer_norm_rms_epsilon";
    let epsilon = contents.number(epsilon)?.ok_or_else(|| missing(&architecture.key(epsilon)))?;
    let mut features = architecture.features();
    features.experts = experts(contents)?;
    if features.experts.is_some() {
        features.extensions.mixture = mixture_form(contents)?;
    }
    let biases = [
        (Projection::Query, "attn_q"),
        (Projection::Query, "attn_qkv"),
        (Projection::Key, "attn_k"),
        (Projection::Value, "attn_v"),
        (Projection::Output, "attn_output"),
        (Projection::Gate, "ffn_gate"),
        (Projection::Up, "ffn_up"),
        (Projection::Down, "ffn_down"),
    ];
    Ok(Decoder {
        family: Family::Llama,
        vocabulary: u32::try_from(embedding.shape[0]).unwrap_or(u32::MAX),
        positions: contents.required_integer("context_length")?,
        width: contents.required_integer("embedding_length")?,
        layers: contents.layers()?,
        heads,
        key_heads: layers::integer_of(contents, KEY_HEADS, 0)?.unwrap_or(heads),
        head_width,
        inner: match contents.integer(EXPERT_INNER)? {
            Some(width @ 1..) if features.experts.is_some() => width,
            _ => dense_inner(contents, 0)?,
        },
        norm_epsilon_e12: to_e12(epsilon),
        rotary_base: rotary::base(contents, "rope.freq_base")?,
        biased: (biases.into_iter())
            .filter(|(_, layer)| contents.tensor(&format!("blk.0.{layer}.bias")).is_some())
            .map(|(projection, _)| projection)
            .collect(),
        tied: contents.tensor(OUTPUT).is_none(),
        features,
    })
}

/// Returns the intermediate size of a layer's dense network.
fn dense_inner(contents: &GgufContents<'_>, layer: u32) -> Result<u32> {
    let inner = layers::integer_of(contents, INNER, layer as usize)?;
    inner.ok_or_else(|| missing(&contents.architecture.key(INNER)))
}

fn experts(contents: &GgufContents<'_>) -> Result<Option<Experts>> {
    let (count, normalises) = match contents.architecture.gguf.experts {
        GgufExperts::Always { normalises } => {
            (contents.required_integer("expert_count")?, normalises)
        }
        GgufExperts::Optional => match contents.integer("expert_count")? {
            Some(count @ 1..) => (count, true),
            _ => return Ok(None),
        },
        GgufExperts::Never => return contents.require_neutral("expert_count", 0.0).map(|()| None),
    };
    contents.require_neutral("expert_weights_scale", 1.0)?;
    Ok(Some(Experts { count, active: contents.required_integer("expert_used_count")?, normalises }))
}

fn mixture_form(contents: &GgufContents<'_>) -> Result<MixtureForm> {
    Ok(match contents.architecture.family.mixture.map(|of| of.form).unwrap_or_default() {
        MixtureForm::Plain => MixtureForm::Plain,
        MixtureForm::SharedExpert { .. } => {
            MixtureForm::SharedExpert { inner: contents.required_integer(SHARED_EXPERT_INNER)? }
        }
        MixtureForm::BesideDense { .. } => {
            MixtureForm::BesideDense { inner: dense_inner(contents, 0)? }
        }
        // GGUF records neither number, so the family's defaults apply.
        MixtureForm::Clamped { limit_e12, steepness_e12, .. } => {
            MixtureForm::Clamped { limit_e12, steepness_e12, storage: ExpertStorage::Separate }
        }
    })
}

/// Sets the scales, the cap, the shared layers and the per-layer embeddings that the family may have.
fn set_extensions(contents: &GgufContents<'_>, decoder: &mut Decoder) -> Result<()> {
    let (family, last) = (contents.architecture.family, decoder.layers - 1);
    if contents.architecture.gguf.layers_with_other_scale == Some(decoder.layers) {
        decoder.features.score_width = decoder.width / decoder.heads;
    }
    let extensions = &mut decoder.features.extensions;
    if family.caps_logits {
        extensions.logit_cap_e12 = to_e12(contents.number(LOGIT_CAP)?.unwrap_or(0.0).abs());
    }
    if family.scales_queries
        && let Some(beta) = contents.number(QUERY_BETA)?.filter(|beta| *beta != 0.0)
    {
        let period = contents.required_integer(ORIGINAL_CONTEXT)?;
        extensions.query_scaling = Some(QueryScaling { beta_e12: to_e12(beta), period });
    }
    if family.shares_layers {
        extensions.shared_layers = contents.integer(SHARED_LAYERS)?.unwrap_or(0);
        // The sizes of the layers in between are checked against the shapes of their tensors.
        let inner = dense_inner(contents, last)?;
        if inner != dense_inner(contents, 0)? {
            extensions.shared_inner = inner;
        }
    }
    if family.per_layer_width.is_some() {
        extensions.per_layer_width = contents.integer(PER_LAYER_WIDTH)?.unwrap_or(0);
    }
    Ok(())
}
