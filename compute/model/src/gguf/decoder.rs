//! Derives a decoder's architecture from a GGUF file. Absent entries take llama.cpp's defaults, and
//! the choices that GGUF does not record follow that program's model code.

use super::{
    architecture::{EMBEDDING, GgufArchitecture, OUTPUT},
    metadata::missing,
    rotary::{self, to_e12},
    table::GgufContents,
    value::{GgufValue, Result, refusal},
};
use crate::file::WeightFile;
use matrixai_protocol::language::{
    AttentionKind, Decoder, DecoderFeatures, Experts, Family, Projection,
};

/// The hyperparameters of unsupported variants, which must be 0 if they are present.
const MUST_BE_ZERO: [&str; 4] =
    ["expert_shared_count", "attn_logit_softcapping", "final_logit_softcapping", "attention.scale"];
/// The default period of Gemma 3's layers: five with a sliding window, and then one without.
const GEMMA_WINDOW_PERIOD: u32 = 6;
/// The number of layers of Gemma 3 27B, the only size whose scores are not scaled by its head
/// width.
const GEMMA_27B_LAYERS: u32 = 62;
/// The period of SmolLM3's layers: three with RoPE, and then one without.
const SMOLLM_ROPE_PERIOD: u32 = 4;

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
    let mut decoder = dimensions(&contents)?;
    // The first validation bounds the loops over layers and RoPE's pairs.
    validate(&decoder)?;
    let global = rotary::scaled_kind(&contents, &mut decoder)?;
    set_attention(&contents, &mut decoder, global)?;
    validate(&decoder)?;
    Ok(decoder)
}

fn dimensions(contents: &GgufContents<'_>) -> Result<Decoder> {
    let architecture = contents.architecture;
    MUST_BE_ZERO.iter().try_for_each(|name| contents.require_neutral(name, 0.0))?;
    if contents.metadata.flag(&architecture.key("attention.causal"))? == Some(false) {
        return Err(refusal("its attention is not causal, so the model cannot generate text"));
    }
    let (heads, head_width) =
        (contents.required_integer("attention.head_count")?, contents.head_width()?);
    contents.require_neutral("attention.value_length", head_width.into())?;
    let embedding =
        contents.tensor(EMBEDDING).ok_or_else(|| refusal(format!("it has no `{EMBEDDING}`")))?;
    let epsilon = "attention.layer_norm_rms_epsilon";
    let epsilon = contents.number(epsilon)?.ok_or_else(|| missing(&architecture.key(epsilon)))?;
    let experts = experts(contents)?;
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
        layers: contents.required_integer("block_count")?,
        heads,
        key_heads: contents.integer("attention.head_count_kv")?.unwrap_or(heads),
        head_width,
        inner: match contents.integer("expert_feed_forward_length")? {
            Some(width @ 1..) if experts.is_some() => width,
            _ => contents.required_integer("feed_forward_length")?,
        },
        norm_epsilon_e12: to_e12(epsilon),
        rotary_base: rotary::base(contents, "rope.freq_base")?,
        biased: (biases.into_iter())
            .filter(|(_, layer)| contents.tensor(&format!("blk.0.{layer}.bias")).is_some())
            .map(|(projection, _)| projection)
            .collect(),
        tied: contents.tensor(OUTPUT).is_none(),
        features: DecoderFeatures { experts, ..architecture.features() },
    })
}

fn experts(contents: &GgufContents<'_>) -> Result<Option<Experts>> {
    let count = match contents.architecture {
        GgufArchitecture::Qwen3Moe | GgufArchitecture::Olmoe => {
            contents.required_integer("expert_count")?
        }
        GgufArchitecture::Llama => match contents.integer("expert_count")? {
            Some(count @ 1..) => count,
            _ => return Ok(None),
        },
        _ => return contents.require_neutral("expert_count", 0.0).map(|()| None),
    };
    contents.require_neutral("expert_weights_scale", 1.0)?;
    let (active, normalises) = (
        contents.required_integer("expert_used_count")?,
        contents.architecture != GgufArchitecture::Olmoe,
    );
    Ok(Some(Experts { count, active, normalises }))
}

/// Gives each layer its attention kind. `global` is the kind of a layer without a sliding window.
fn set_attention(
    contents: &GgufContents<'_>,
    decoder: &mut Decoder,
    global: AttentionKind,
) -> Result<()> {
    let (layers, window) = (decoder.layers, contents.integer("attention.sliding_window")?);
    let per_layer: Vec<AttentionKind> = match contents.architecture {
        GgufArchitecture::Qwen2
        | GgufArchitecture::Qwen3
        | GgufArchitecture::Qwen3Moe
        | GgufArchitecture::Olmoe => vec![global; layers as usize],
        // llama.cpp ignores these windows, but the models were trained with them.
        GgufArchitecture::Llama | GgufArchitecture::Phi3 => {
            let window = window.filter(|window| *window < decoder.positions).unwrap_or(0);
            vec![AttentionKind { window, ..global }; layers as usize]
        }
        GgufArchitecture::SmolLm3 => {
            let unrotated = AttentionKind::full(0, decoder.rotary_base);
            let kind = |layer: u32| {
                if layer.is_multiple_of(SMOLLM_ROPE_PERIOD) { &unrotated } else { &global }.clone()
            };
            (1..=layers).map(kind).collect()
        }
        GgufArchitecture::Gemma3 => {
            if layers == GEMMA_27B_LAYERS {
                decoder.features.score_width = decoder.width / decoder.heads;
            }
            // RoPE scaling applies only to the global layers.
            let base = rotary::base(contents, "rope.freq_base_swa")?;
            let window = window.unwrap_or(0);
            let local = AttentionKind { window, ..AttentionKind::full(global.rotary_width, base) };
            let kind = |is_local| if is_local && window > 0 { &local } else { &global }.clone();
            windowed_layers(contents, layers)?.into_iter().map(kind).collect()
        }
    };
    let plain = AttentionKind::full(decoder.head_width, decoder.rotary_base);
    if per_layer.iter().all(|kind| *kind == plain) {
        return Ok(());
    }
    let kinds = &mut decoder.features.attention_kinds;
    for kind in per_layer {
        let index = kinds.iter().position(|known| *known == kind).unwrap_or(kinds.len());
        if index == kinds.len() {
            kinds.push(kind);
        }
        decoder.features.layer_kinds.push(index as u32);
    }
    Ok(())
}

/// Returns for each of Gemma 3's layers whether it has a sliding window.
fn windowed_layers(contents: &GgufContents<'_>, layers: u32) -> Result<Vec<bool>> {
    let periodic =
        |period: u32| (1..=layers).map(|layer| !layer.is_multiple_of(period)).collect::<Vec<_>>();
    let key = contents.architecture.key("attention.sliding_window_pattern");
    let pattern = contents.metadata.typed(&key, "a period, or a flag for each layer", |value| {
        let listed = || value.list(GgufValue::flag).filter(|flags| flags.len() == layers as usize);
        value.integer().map(periodic).or_else(listed)
    })?;
    Ok(pattern.unwrap_or_else(|| periodic(GEMMA_WINDOW_PERIOD)))
}
