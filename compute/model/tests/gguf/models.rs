//! Valid files give the right values, names and architectures.

use crate::support::{ARCHITECTURES, f32_bytes, load, small_decoder, small_model, values};
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::{
    gguf::{self, GgufWriter},
    plan::fraction,
    weights,
};
use matrixai_protocol::language::{AttentionKind, Decoder, E12, Projection};

fn decoder_of(writer: GgufWriter) -> Decoder {
    load(&writer.finish().into()).unwrap()
}

fn kinds_by_layer(decoder: &Decoder) -> Vec<AttentionKind> {
    let kinds = decoder.attention_kinds();
    (0..decoder.layers as usize).map(|layer| kinds[decoder.layer_kind(layer)].clone()).collect()
}

fn with_factors(writer: GgufWriter, name: &str, factors: [f32; 4]) -> GgufWriter {
    writer.tensor(name, &[4], WeightFormat::F32, &f32_bytes(&factors))
}

#[test]
fn every_format_has_the_values_of_the_gguf_package() {
    let tensors =
        weights::tensors(&include_bytes!("../data/formats.gguf").to_vec().into()).unwrap();
    assert_eq!(tensors.len(), 2 * WeightFormat::ALL.len());
    for ([stored, expected], format) in tensors.as_chunks().0.iter().zip(WeightFormat::ALL) {
        assert_eq!((stored.format, &expected.name), (format, &format!("{}.values", stored.name)));
        assert_eq!(values(stored).unwrap(), values(expected).unwrap(), "{format:?}");
    }
}

#[test]
fn a_plain_model_has_the_decoder_of_its_config_in_both_versions() {
    let biased = vec![Projection::Query, Projection::Key, Projection::Value];
    let decoder = Decoder { biased, tied: false, rotary_base: 1_000_000, ..small_decoder(2) };
    for (architecture, version) in [("llama", 2), ("qwen2", 3)] {
        let writer = gguf::random_model(architecture, &decoder, WeightFormat::Q8_0, 1).unwrap();
        let mut bytes = writer.finish();
        bytes[4] = version;
        assert_eq!(load(&bytes.into()).unwrap(), decoder);
    }
}

#[test]
fn random_models_have_small_weights_in_every_format() {
    let decoder = Decoder { width: 256, head_width: 64, inner: 256, ..small_decoder(1) };
    let embedding = |format| {
        let file = gguf::random_model("llama", &decoder, format, 7).unwrap().finish().into();
        load(&file).unwrap();
        values(&weights::tensors(&file).unwrap()[0]).unwrap()
    };
    for format in WeightFormat::ALL {
        let largest = embedding(format).iter().fold(0.0, |largest, x| x.abs().max(largest));
        assert!((0.04..0.3).contains(&largest), "{format:?}: {largest}");
    }
    for format in [WeightFormat::F16, WeightFormat::Bf16, WeightFormat::Q8_0] {
        assert_eq!(embedding(format), embedding(WeightFormat::F32), "{format:?}");
    }
}

#[test]
fn tensors_get_the_names_of_transformers() {
    for (architecture, stored, expected) in [
        ("llama", "ffn_norm", "post_attention_layernorm"),
        ("llama", "ffn_up", "mlp.up_proj"),
        ("qwen3", "attn_k_norm", "self_attn.k_norm"),
        ("gemma3", "ffn_norm", "pre_feedforward_layernorm"),
        ("gemma3", "post_attention_norm", "post_attention_layernorm"),
        ("gemma3", "post_ffw_norm", "post_feedforward_layernorm"),
        ("phi3", "attn_qkv", "self_attn.qkv_proj"),
        ("phi3", "ffn_up", "mlp.gate_up_proj"),
    ] {
        let writer = GgufWriter::default().text("general.architecture", architecture);
        let writer =
            writer.tensor(&format!("blk.12.{stored}.weight"), &[1], WeightFormat::F32, &[0; 4]);
        let tensors = weights::tensors(&writer.finish().into()).unwrap();
        assert_eq!(tensors[0].name, format!("model.layers.12.{expected}.weight"));
    }
}

#[test]
fn only_llama_and_smollm3_interleave_their_queries_and_keys() {
    let stored = [0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0];
    for architecture in ARCHITECTURES {
        for (name, shape) in [
            ("attn_q.weight", &[8, 1][..]),
            ("attn_k.weight", &[8, 1]),
            ("attn_k.bias", &[8]),
            ("attn_v.weight", &[8, 1]),
        ] {
            let writer = GgufWriter::default()
                .text("general.architecture", architecture)
                .integer(&format!("{architecture}.attention.key_length"), 4)
                .tensor(&format!("blk.0.{name}"), shape, WeightFormat::F32, &f32_bytes(&stored));
            let read = values(&weights::tensors(&writer.finish().into()).unwrap()[0]).unwrap();
            let is_interleaved =
                ["llama", "smollm3"].contains(&architecture) && name != "attn_v.weight";
            let restored = [0.0, 2.0, 1.0, 3.0, 4.0, 6.0, 5.0, 7.0];
            assert_eq!(
                read,
                if is_interleaved { restored } else { stored },
                "{architecture} {name}"
            );
        }
    }
}

#[test]
fn gemma_scales_only_its_global_layers() {
    let writer = |layers| {
        small_model("gemma3", layers)
            .integer("gemma3.attention.sliding_window", 512)
            .number("gemma3.rope.freq_base", 1e6)
            .text("gemma3.rope.scaling.type", "linear")
            .number("gemma3.rope.scaling.factor", 8.0)
    };
    let local = AttentionKind { window: 512, ..AttentionKind::full(8, 10_000) };
    let global =
        AttentionKind { period_factors_e12: vec![8 * E12; 4], ..AttentionKind::full(8, 1_000_000) };
    let decoder = decoder_of(writer(7));
    let mut expected = vec![local.clone(); 7];
    expected[5] = global.clone();
    assert_eq!(kinds_by_layer(&decoder), expected);
    let features = decoder.features;
    assert!(features.head_norms && features.output_norms && !features.norm_offset);
    assert!(features.gelu_gate && features.scaled_embedding && features.score_width == 0);
    let alternating = writer(2).integer("gemma3.attention.sliding_window_pattern", 2);
    assert_eq!(kinds_by_layer(&decoder_of(alternating)), [local, global]);
    let largest = Decoder { head_width: 16, ..small_decoder(62) };
    let largest = gguf::random_model("gemma3", &largest, WeightFormat::Q4_0, 1).unwrap();
    assert_eq!(decoder_of(largest).features.score_width, 8);
}

#[test]
fn every_fourth_layer_of_smollm3_has_no_rope() {
    let kinds = kinds_by_layer(&decoder_of(small_model("smollm3", 8)));
    let widths: Vec<u32> = kinds.iter().map(|kind| kind.rotary_width).collect();
    assert_eq!(widths, [8, 8, 8, 0, 8, 8, 8, 0]);
}

#[test]
fn stored_factors_stretch_the_periods() {
    let factors = [1.0, 1.5, 8.0, 32.0];
    let expected = vec![E12, 3 * E12 / 2, 8 * E12, 32 * E12];
    let llama = decoder_of(with_factors(small_model("llama", 1), "rope_freqs.weight", factors));
    assert_eq!(
        (llama.positions, &llama.attention_kinds()[0].period_factors_e12),
        (4096, &expected)
    );
    let phi = small_model("phi3", 1)
        .integer("phi3.rope.scaling.original_context_length", 1024)
        .integer("phi3.attention.sliding_window", 511)
        .number("phi3.rope.scaling.attn_factor", 1.19);
    let phi = with_factors(phi, "rope_factors_long.weight", [64.0; 4]);
    let phi = decoder_of(with_factors(phi, "rope_factors_short.weight", factors));
    let kind = AttentionKind {
        window: 511,
        period_factors_e12: expected,
        magnitude_e12: 119 * E12 / 100,
        ..AttentionKind::full(8, 10_000)
    };
    assert_eq!((phi.positions, phi.attention_kinds()), (1024, vec![kind]));
}

#[test]
fn yarn_interpolates_between_fast_and_slow_pairs() {
    let writer = small_model("qwen3", 1)
        .text("qwen3.rope.scaling.type", "yarn")
        .number("qwen3.rope.scaling.factor", 4.0)
        .integer("qwen3.rope.scaling.original_context_length", 1024);
    let kind = &decoder_of(writer).attention_kinds()[0];
    // The ramp runs from pair 0 to pair 3, so the frequencies shrink by 1, 3/4, 1/2 and 1/4.
    assert_eq!(kind.period_factors_e12, [E12, 4 * E12 / 3, 2 * E12, 4 * E12]);
    assert!((fraction(kind.magnitude_e12) - 1.138_629_436).abs() < 1e-9);
}
