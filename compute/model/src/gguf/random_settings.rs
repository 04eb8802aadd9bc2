//! The metadata of a random model, under the keys that llama.cpp's converter uses.

use super::{
    architecture::{ARCHITECTURE_KEY, FileArchitecture, ROPE_TENSORS},
    decoder::{
        EXPERT_INNER, INNER, LOGIT_CAP, PER_LAYER_WIDTH, QUERY_BETA, SHARED_EXPERT_INNER,
        SHARED_LAYERS,
    },
    layers::{KEY_HEADS, LOCAL_BASE, LOCAL_HEAD_WIDTH, RECURRENT_LAYERS, WINDOW_PATTERN},
    rotary::{ORIGINAL_CONTEXT, UNROTATED_FACTOR},
    writer::GgufWriter,
};
use crate::{families::WindowRule, layer_kinds::usual_heads, plan::fraction};
use matrixai_kernels::exact::WeightFormat;
use matrixai_protocol::language::{
    Decoder, DecoderExtensions, DecoderFeatures, E12, ExpertStorage, Mixer, MixtureForm,
};

/// Returns the decoder with the features that it has in a file of this architecture.
pub(super) fn converted(architecture: FileArchitecture, decoder: &Decoder) -> Decoder {
    let mut features =
        DecoderFeatures { experts: decoder.features.experts, ..architecture.features() };
    if decoder.has_extended_layers() {
        features.attention_kinds.clone_from(&decoder.features.attention_kinds);
        features.layer_kinds.clone_from(&decoder.features.layer_kinds);
        *features.extensions = DecoderExtensions {
            nested: false,
            attention_gate: features.extensions.attention_gate,
            attention_sinks: features.extensions.attention_sinks,
            value_norm: features.extensions.value_norm,
            layer_scalars: features.extensions.layer_scalars,
            ..(*decoder.features.extensions).clone()
        };
        for mixer in &mut features.extensions.mixers {
            if let Mixer::DeltaNet(net) = mixer {
                net.is_converted = true;
            }
        }
        if let MixtureForm::Clamped { storage, .. } = &mut features.extensions.mixture {
            *storage = ExpertStorage::Separate;
        }
    }
    Decoder { features, ..decoder.clone() }
}

/// Returns a writer with the hyperparameters of a valid decoder that [`converted`] has returned.
pub(super) fn write(architecture: FileArchitecture, decoder: &Decoder, window: u32) -> GgufWriter {
    let mut integers = vec![
        ("context_length", decoder.positions),
        ("embedding_length", decoder.width),
        ("block_count", decoder.layers),
        (INNER, decoder.inner),
        ("attention.head_count", decoder.heads),
        (KEY_HEADS, decoder.key_heads),
        ("attention.key_length", decoder.head_width),
        ("attention.value_length", decoder.head_width),
        ("attention.sliding_window", window),
    ];
    if let Some(experts) = decoder.features.experts {
        integers.extend([("expert_count", experts.count), ("expert_used_count", experts.active)]);
    }
    let key = |hyperparameter| architecture.key(hyperparameter);
    let mut writer = with_integers(GgufWriter::default(), architecture, &integers)
        .text(ARCHITECTURE_KEY, architecture.gguf.name)
        .number(&key("attention.layer_norm_rms_epsilon"), fraction(decoder.norm_epsilon_e12) as f32)
        .number(&key("rope.freq_base"), decoder.rotary_base as f32);
    if architecture.gguf.has_rope_sections {
        let width = decoder.attention_kinds().iter().map(|kind| kind.rotary_width).max();
        let pairs = (width.unwrap_or(0) / 2).cast_signed();
        writer = writer.integers(&key("rope.dimension_sections"), &[pairs, 0, 0, 0]);
    }
    if decoder.has_extended_layers() {
        writer = with_layers(with_extensions(writer, architecture, decoder), architecture, decoder);
    }
    writer
}

fn with_integers(
    writer: GgufWriter,
    architecture: FileArchitecture,
    integers: &[(&str, u32)],
) -> GgufWriter {
    (integers.iter())
        .fold(writer, |writer, (name, value)| writer.integer(&architecture.key(name), *value))
}

fn with_extensions(
    mut writer: GgufWriter,
    architecture: FileArchitecture,
    decoder: &Decoder,
) -> GgufWriter {
    let (extensions, key) = (&decoder.features.extensions, |name| architecture.key(name));
    let mut integers = vec![
        (SHARED_LAYERS, extensions.shared_layers),
        (PER_LAYER_WIDTH, extensions.per_layer_width),
    ];
    integers.extend(decoder.features.experts.map(|_| (EXPERT_INNER, decoder.inner)));
    match extensions.mixture {
        MixtureForm::SharedExpert { inner } => integers.push((SHARED_EXPERT_INNER, inner)),
        MixtureForm::BesideDense { inner } => integers.push((INNER, inner)),
        MixtureForm::Plain | MixtureForm::Clamped { .. } => {}
    }
    if let Some(scaling) = extensions.query_scaling {
        writer = writer.number(&key(QUERY_BETA), fraction(scaling.beta_e12) as f32);
        integers.push((ORIGINAL_CONTEXT, scaling.period));
    }
    if extensions.shared_inner > 0 {
        let shapes = decoder.layer_shapes(decoder.all_layers());
        let sizes: Vec<_> = shapes.map(|shape| shape.inner.cast_signed()).collect();
        writer = writer.integers(&key(INNER), &sizes);
    }
    with_integers(writer, architecture, &integers)
        .number(&key(LOGIT_CAP), fraction(extensions.logit_cap_e12) as f32)
}

/// Writes the windows, the heads and the RoPE of the layers. RoPE scaling is stored as a tensor of
/// period factors, which is the only form that holds arbitrary factors.
fn with_layers(
    mut writer: GgufWriter,
    architecture: FileArchitecture,
    decoder: &Decoder,
) -> GgufWriter {
    let (family, key) = (architecture.family, |name| architecture.key(name));
    let (kinds, mut integers) = (decoder.attention_kinds(), Vec::new());
    let (mut is_sliding, mut is_recurrent, mut key_heads) = (Vec::new(), Vec::new(), Vec::new());
    let (mut local, mut global) = (None, None);
    for layer in decoder.all_layers() {
        let (kind, mixer) = (&kinds[decoder.layer_kind(layer)], decoder.mixer(layer));
        let heads = match mixer {
            Mixer::Attention(heads) => {
                let group = if kind.window > 0 { &mut local } else { &mut global };
                *group = Some((kind, heads));
                heads
            }
            Mixer::DeltaNet(net) => {
                integers.extend([
                    ("ssm.group_count", net.key_heads),
                    ("ssm.time_step_rank", net.value_heads),
                    ("ssm.state_size", net.key_width),
                    ("ssm.inner_size", net.values()),
                    ("ssm.conv_kernel", net.taps),
                ]);
                usual_heads(decoder)
            }
        };
        is_sliding.push(kind.window > 0);
        is_recurrent.push(matches!(mixer, Mixer::DeltaNet(_)));
        key_heads.push(heads.key_heads.cast_signed());
    }
    if matches!(family.windows, WindowRule::Pattern { .. }) {
        writer = writer.flags(&key(WINDOW_PATTERN), &is_sliding);
    }
    if family.linear_attention.is_some() {
        writer = writer.flags(&key(RECURRENT_LAYERS), &is_recurrent);
    }
    if let Some((kind, _)) = local {
        writer = writer.number(&key(LOCAL_BASE), kind.rotary_base as f32);
    }
    if family.global_head_width.is_some() {
        writer = writer.integers(&key(KEY_HEADS), &key_heads);
        let names = [LOCAL_HEAD_WIDTH, "attention.value_length_swa", "rope.dimension_count_swa"];
        integers.extend(names.map(|name| (name, decoder.head_width)));
    }
    if let Some((kind, heads)) = global.or(local) {
        integers.extend([
            ("attention.key_length", heads.head_width),
            ("attention.value_length", heads.head_width),
            ("rope.dimension_count", kind.rotary_width),
        ]);
        if kind.magnitude_e12 != E12 {
            let magnitude = fraction(kind.magnitude_e12) as f32;
            writer = writer.number(&key("rope.scaling.attn_factor"), magnitude);
        }
        let factor = |e12: &u64| if *e12 == 0 { UNROTATED_FACTOR } else { fraction(*e12) };
        let factors = kind.period_factors_e12.iter().map(factor);
        let bytes: Vec<u8> = factors.flat_map(|factor| (factor as f32).to_le_bytes()).collect();
        if !bytes.is_empty() {
            writer = writer.tensor(ROPE_TENSORS[0], &[bytes.len() / 4], WeightFormat::F32, &bytes);
        }
    }
    with_integers(writer, architecture, &integers)
}
