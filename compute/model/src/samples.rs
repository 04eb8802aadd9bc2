//! Tiny decoders that together have every kind of extended layer, with seeded weights, for tests and for a
//! GPU's self-test.

use crate::{
    expert_names,
    plan::{Initialiser, TensorInfo},
};
use matrixai_protocol::{
    language::{
        AttentionHeads, AttentionKind, Decoder, DecoderExtensions, DecoderFeatures, DeltaNet, E12,
        ExpertStorage, Experts, Family, Mixer, MixtureForm, QueryScaling,
    },
    philox::Draw,
};

/// Returns the decoders that can be trained, each with a name. All have three layers of width 32.
#[must_use]
pub fn dense_decoders() -> Vec<(&'static str, Decoder)> {
    let query_scaling = Some(QueryScaling { beta_e12: E12 / 2, period: 3 });
    vec![
        (
            "scaled queries",
            decoder(
                DecoderFeatures::default(),
                DecoderExtensions { nested: true, query_scaling, ..Default::default() },
            ),
        ),
        ("Gated DeltaNet", hybrid(false)),
        ("converted Gated DeltaNet", hybrid(true)),
        ("channels", with_channels()),
    ]
}

/// Returns a mixture of experts of each form, with a name.
#[must_use]
pub fn mixtures() -> Vec<(&'static str, Decoder)> {
    let with_experts = |mut decoder: Decoder, form| {
        decoder.features.experts = Some(Experts { count: 5, active: 2, normalises: true });
        (decoder.features.extensions.mixture, decoder.features.extensions.shared_inner) = (form, 0);
        decoder
    };
    let clamped = |storage| {
        let sinks = decoder(
            DecoderFeatures::default(),
            DecoderExtensions { attention_sinks: true, ..Default::default() },
        );
        with_experts(
            sinks,
            MixtureForm::Clamped { limit_e12: E12 / 2, steepness_e12: 2 * E12, storage },
        )
    };
    vec![
        ("a shared expert", with_experts(hybrid(false), MixtureForm::SharedExpert { inner: 24 })),
        (
            "experts beside a dense network",
            with_experts(with_channels(), MixtureForm::BesideDense { inner: 24 }),
        ),
        ("clamped experts", clamped(ExpertStorage::Separate)),
        ("transposed experts", clamped(ExpertStorage::InputMajor)),
        ("experts in MXFP4", clamped(ExpertStorage::Mxfp4)),
    ]
}

fn decoder(features: DecoderFeatures, extensions: DecoderExtensions) -> Decoder {
    Decoder {
        family: Family::Llama,
        vocabulary: 300,
        positions: 4_096,
        width: 32,
        layers: 3,
        heads: 4,
        key_heads: 2,
        head_width: 8,
        inner: 32,
        norm_epsilon_e12: 1_000_000,
        rotary_base: 100,
        biased: Vec::new(),
        tied: false,
        features: DecoderFeatures { extensions: extensions.into(), ..features },
    }
}

/// Returns gated attention between two Gated DeltaNets. A state takes several pages, one of them partly.
fn hybrid(is_converted: bool) -> Decoder {
    let net = DeltaNet {
        key_heads: 2,
        value_heads: 6,
        key_width: 8,
        value_width: 20,
        taps: 4,
        is_converted,
    };
    let attention = AttentionHeads { key_heads: 2, head_width: 8, values_from_keys: false };
    let features = DecoderFeatures {
        head_norms: true,
        norm_offset: !is_converted,
        attention_kinds: vec![AttentionKind::full(0, 100), AttentionKind::full(4, 100)],
        layer_kinds: vec![0, 1, 0],
        ..Default::default()
    };
    let mixers = vec![Mixer::DeltaNet(net), Mixer::Attention(attention)];
    decoder(features, DecoderExtensions { mixers, attention_gate: true, ..Default::default() })
}

/// Returns a decoder with per-layer embeddings, whose last layer uses the keys and values of its first.
fn with_channels() -> Decoder {
    let partial = AttentionKind {
        period_factors_e12: vec![E12, E12, 0, 0, 0, 0],
        ..AttentionKind::full(12, 100)
    };
    let features = DecoderFeatures {
        head_norms: true,
        output_norms: true,
        gelu_gate: true,
        scaled_embedding: true,
        score_width: 1,
        attention_kinds: vec![partial, AttentionKind { window: 5, ..AttentionKind::full(8, 100) }],
        layer_kinds: vec![0, 1, 0],
        ..Default::default()
    };
    let heads = [(1, 12, true), (2, 8, false)];
    let extensions = DecoderExtensions {
        mixers: heads
            .map(|(key_heads, head_width, values_from_keys)| {
                Mixer::Attention(AttentionHeads { key_heads, head_width, values_from_keys })
            })
            .into(),
        value_norm: true,
        shared_layers: 1,
        shared_inner: 48,
        per_layer_width: 6,
        layer_scalars: true,
        logit_cap_e12: 2 * E12,
        ..Default::default()
    };
    Decoder { tied: true, ..decoder(features, extensions) }
}

/// Returns a safetensors file whose values lie within ¼ of those with which the tensors are initialised.
#[must_use]
pub fn random_safetensors(tensors: &[TensorInfo], seed: u32) -> Vec<u8> {
    let (mut entries, mut data, mut draw) = (Vec::new(), Vec::new(), Draw::new(&[4; 32], seed));
    for TensorInfo { name, shape, range, initialiser } in tensors {
        let (start, words) = (data.len(), range.clone().map(|_| draw.next_u32()));
        let mean = if let Initialiser::Constant(mean) = initialiser { *mean } else { 0.0 };
        let dtype = if expert_names::is_mxfp4_part(name) {
            // These scales give weights of at most 6 · 2⁻⁴.
            data.extend(words.map(|word| {
                if name.ends_with("scales") { 122 + word as u8 % 2 } else { word as u8 }
            }));
            "U8"
        } else {
            data.extend(
                words.flat_map(|word| (mean + f32::from(word as i16) / 131_072.0).to_le_bytes()),
            );
            "F32"
        };
        entries.push(format!(
            r#""{name}":{{"dtype":"{dtype}","shape":{shape:?},"data_offsets":[{start},{}]}}"#,
            data.len()
        ));
    }
    let header = format!("{{{}}}", entries.join(","));
    [&(header.len() as u64).to_le_bytes()[..], header.as_bytes(), &data].concat()
}
