//! The architectures with extended layers are read as llama.cpp's converter writes them.

use crate::support::{f32_bytes, load, small_decoder, values};
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::{
    gguf::{self, GgufWriter},
    plan::fraction,
    weights,
};
use matrixai_protocol::language::{
    AttentionHeads, AttentionKind, Decoder, DeltaNet, E12, ExpertStorage, Experts, Mixer,
    MixtureForm, QueryScaling,
};

const EXPERTS: Experts = Experts { count: 2, active: 1, normalises: true };

fn attention(key_heads: u32, head_width: u32, values_from_keys: bool) -> Mixer {
    Mixer::Attention(AttentionHeads { key_heads, head_width, values_from_keys })
}

/// Returns a decoder whose layers alternate between two kinds.
fn alternating(layers: u32, kinds: [AttentionKind; 2]) -> Decoder {
    let mut decoder = small_decoder(layers);
    decoder.features.attention_kinds = kinds.into();
    decoder.features.layer_kinds = (0..layers).map(|layer| layer % 2).collect();
    decoder
}

fn with_experts(mut decoder: Decoder, form: MixtureForm) -> Decoder {
    (decoder.features.experts, decoder.features.extensions.mixture) = (Some(EXPERTS), form);
    decoder
}

/// Returns small models of each architecture, with the features that their files have.
pub(crate) fn models() -> [(&'static str, Decoder); 6] {
    let full = |width| AttentionKind::full(width, 10_000);
    let mut ministral = small_decoder(1);
    ministral.features.extensions.query_scaling =
        Some(QueryScaling { beta_e12: E12 / 10, period: 1024 });

    let mut qwen = alternating(2, [full(0), full(4)]);
    let net = DeltaNet {
        key_heads: 2,
        value_heads: 4,
        key_width: 4,
        value_width: 8,
        taps: 4,
        is_converted: true,
    };
    (qwen.features.head_norms, qwen.features.extensions.attention_gate) = (true, true);
    qwen.features.extensions.mixers = vec![Mixer::DeltaNet(net), attention(2, 8, false)];

    let gemma = |layers| {
        let local = AttentionKind { window: 16, ..AttentionKind::full(8, 100) };
        let period_factors_e12 = vec![E12, E12, 0, 0, 0, 0, 0, 0];
        let global = AttentionKind { period_factors_e12, ..full(16) };
        let mut gemma = alternating(layers, [local, global]);
        let features = &mut gemma.features;
        (features.head_norms, features.output_norms, features.score_width) = (true, true, 1);
        (features.gelu_gate, features.scaled_embedding) = (true, true);
        (features.extensions.value_norm, features.extensions.layer_scalars) = (true, true);
        features.extensions.mixers = vec![attention(2, 8, false), attention(1, 16, true)];
        features.extensions.logit_cap_e12 = 30 * E12;
        gemma
    };
    let mut sharing = gemma(4);
    let extensions = &mut sharing.features.extensions;
    (extensions.shared_layers, extensions.shared_inner, extensions.per_layer_width) = (2, 64, 32);

    let mut gpt_oss = alternating(2, [AttentionKind { window: 16, ..full(8) }, full(8)]);
    gpt_oss.features.extensions.attention_sinks = true;
    let clamped = MixtureForm::Clamped {
        limit_e12: 7 * E12,
        steepness_e12: 1_702_000_000_000,
        storage: ExpertStorage::Separate,
    };
    [
        ("mistral3", ministral),
        ("qwen35", qwen.clone()),
        ("qwen35moe", with_experts(qwen, MixtureForm::SharedExpert { inner: 64 })),
        ("gemma4", sharing),
        ("gemma4", with_experts(gemma(2), MixtureForm::BesideDense { inner: 64 })),
        ("gpt-oss", with_experts(gpt_oss, clamped)),
    ]
}

pub(crate) fn file(architecture: &str, decoder: &Decoder) -> GgufWriter {
    gguf::random_model(architecture, decoder, WeightFormat::Mxfp4, 1).unwrap()
}

fn model(architecture: &str) -> GgufWriter {
    file(architecture, &models().into_iter().find(|(name, _)| *name == architecture).unwrap().1)
}

#[test]
fn every_architecture_gives_its_decoder_and_has_all_its_tensors() {
    for (architecture, mut decoder) in models() {
        // An adapter must load onto the published model, which is multimodal except for gpt-oss.
        decoder.features.extensions.nested = architecture != "gpt-oss";
        assert_eq!(load(&file(architecture, &decoder).finish().into()).unwrap(), decoder);
    }
}

#[test]
fn a_file_that_older_workers_cannot_read_has_an_extension() {
    for (architecture, format, is_extended) in [
        ("qwen3vl", WeightFormat::Q4_0, true),
        ("mistral3", WeightFormat::Q4_0, true),
        ("llama", WeightFormat::Mxfp4, true),
        ("llama", WeightFormat::Q4_0, false),
    ] {
        let writer = gguf::random_model(architecture, &small_decoder(2), format, 1).unwrap();
        let decoder = load(&writer.finish().into()).unwrap();
        assert_eq!((decoder.is_extended(), decoder.has_extended_layers()), (is_extended, false));
    }
}

#[test]
fn tensors_get_the_names_of_transformers() {
    for (architecture, stored, expected) in [
        ("qwen35", "attn_qkv.weight", "linear_attn.in_proj_qkv.weight"),
        ("qwen35", "attn_gate.weight", "linear_attn.in_proj_z.weight"),
        ("qwen35", "ssm_a", "linear_attn.A_log"),
        ("qwen35", "ssm_alpha.weight", "linear_attn.in_proj_a.weight"),
        ("qwen35", "ssm_dt.bias", "linear_attn.dt_bias"),
        ("qwen35moe", "post_attention_norm.weight", "post_attention_layernorm.weight"),
        ("qwen35moe", "ffn_gate_inp_shexp.weight", "mlp.shared_expert_gate.weight"),
        ("gemma4", "ffn_gate_inp.weight", "router.proj.weight"),
        ("gemma4", "ffn_gate_inp.scale", "router.scale"),
        ("gemma4", "ffn_down_exps.scale", "router.per_expert_scale"),
        ("gemma4", "layer_output_scale.weight", "layer_scalar"),
        ("gpt-oss", "attn_sinks.weight", "self_attn.sinks"),
        ("gpt-oss", "ffn_gate_inp.bias", "mlp.router.bias"),
    ] {
        let writer = GgufWriter::default().text("general.architecture", architecture);
        let writer = writer.tensor(&format!("blk.3.{stored}"), &[1], WeightFormat::F32, &[0; 4]);
        let tensors = weights::tensors(&writer.finish().into()).unwrap();
        assert_eq!(tensors[0].name, format!("model.layers.3.{expected}"));
    }
}

#[test]
fn concatenated_projections_are_separated() {
    let tensors = |stored: &str, rows: usize| {
        let bytes = f32_bytes(&[1.0, 2.0, 3.0, 4.0][..rows]);
        let writer = GgufWriter::default()
            .text("general.architecture", "qwen35")
            .integer("qwen35.ssm.inner_size", 1)
            .integer("qwen35.ssm.time_step_rank", 2)
            .tensor(&format!("blk.0.{stored}.weight"), &[rows, 1], WeightFormat::F32, &bytes);
        weights::tensors(&writer.finish().into())
    };
    for (stored, names, rows) in
        [("attn_qkv_gate", ["qkv", "z"], 3), ("ssm_beta_alpha", ["b", "a"], 2)]
    {
        let (parts, expected) = (tensors(stored, 4).unwrap(), [1.0, 2.0, 3.0, 4.0]);
        assert_eq!(parts.len(), 2);
        for ((part, name), own) in parts.iter().zip(names).zip(expected.chunks(rows)) {
            assert_eq!(part.name, format!("model.layers.0.linear_attn.in_proj_{name}.weight"));
            assert_eq!(values(part).unwrap(), own);
        }
    }
    assert!(tensors("ssm_beta_alpha", 2).unwrap_err().to_string().contains("more than 2 rows"));
}

#[test]
fn blocks_for_multi_token_prediction_are_left_out() {
    let predicting = model("qwen35")
        .integer("qwen35.block_count", 3)
        .integer("qwen35.nextn_predict_layers", 1)
        .flags("qwen35.attention.recurrent_layers", &[true, false, false])
        .tensor("blk.2.nextn.enorm.weight", &[1], WeightFormat::F32, &[0; 4])
        .tensor("blk.2.attn_norm.weight", &[1], WeightFormat::F32, &[0; 4]);
    let [with, without] =
        [predicting, model("qwen35")].map(|of| load(&of.finish().into()).unwrap());
    assert_eq!(with, without);
}

#[test]
fn yarn_follows_the_family() {
    let kinds = |architecture: &str, multiplier: f32| {
        let key = |name: &str| format!("{architecture}.rope.scaling.{name}");
        let writer = model(architecture)
            .text(&key("type"), "yarn")
            .number(&key("factor"), 4.0)
            .number(&key("yarn_log_multiplier"), multiplier)
            .integer(&key("original_context_length"), 1024);
        load(&writer.finish().into()).unwrap().attention_kinds()
    };
    let ministral = &kinds("mistral3", 1.0)[0];
    assert_eq!((ministral.period_factors_e12[1], ministral.magnitude_e12), (4 * E12 / 3, E12));
    // Without rounding, the ramp runs from pair 0.707 to pair 2.212, in both kinds of layer.
    for kind in kinds("gpt-oss", 0.0) {
        assert!((fraction(kind.period_factors_e12[1]) - 1.171).abs() < 1e-3, "{kind:?}");
    }
}

#[test]
fn inconsistent_settings_are_refused() {
    for (writer, reason) in [
        (model("qwen35").integer("qwen35.ssm.time_step_rank", 0), "must be a multiple"),
        (model("qwen35").integer("qwen35.nextn_predict_layers", 9), "layers"),
        (model("qwen35").flags("qwen35.attention.recurrent_layers", &[true]), "for each layer"),
        (model("gemma4").integers("gemma4.attention.head_count_kv", &[2]), "for each layer"),
        (model("gemma4").integer("gemma4.attention.shared_kv_layers", 3), "shared_layers"),
        (model("gemma4").integer("gemma4.rope.dimension_count", u32::MAX), "more than a head has"),
        (model("gpt-oss").number("gpt-oss.rope.freq_base_swa", 50.0), "freq_base_swa"),
    ] {
        let error = load(&writer.finish().into()).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
