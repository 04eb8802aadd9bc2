//! Tests the families with extensions against the recorded results of `transformers`, and their
//! adapters.

use super::recorded;
use crate::{
    adapter::{self, AdapterConfig},
    config::ModelConfig,
    tests::experts::{self, scores_with},
};
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::{families::FAMILIES, gguf};
use matrixai_protocol::language::{
    AttentionKind, Decoder, E12, ExpertStorage, Lora, Mixer, MixtureForm, Projection,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

type Ablation = fn(&mut Decoder);

/// Changes to a decoder that leave its tensors as they are.
const ABLATIONS: [(&str, Ablation); 6] = [
    ("the windows", |decoder| {
        decoder.features.attention_kinds.iter_mut().for_each(|kind| kind.window = 0);
    }),
    ("RoPE scaling", |decoder| {
        decoder
            .features
            .attention_kinds
            .iter_mut()
            .for_each(|kind| kind.period_factors_e12.clear());
    }),
    ("the query scaling", |decoder| decoder.features.extensions.query_scaling = None),
    ("the logit cap", |decoder| decoder.features.extensions.logit_cap_e12 = 0),
    ("the scale of the scores", |decoder| decoder.features.score_width = 0),
    ("the clamp", |decoder| {
        if let MixtureForm::Clamped { limit_e12, .. } = &mut decoder.features.extensions.mixture {
            *limit_e12 = 100 * E12;
        }
    }),
];

fn parse(config: &Value) -> Decoder {
    ModelConfig::parse(&config.to_string()).unwrap().decoder
}

fn named(name: &str) -> Decoder {
    parse(&recorded("scores").iter().find(|family| family["name"] == name).unwrap()["config"])
}

/// Returns the type of a config's decoder.
fn model_type(config: &Value) -> &Value {
    &config.get("text_config").unwrap_or(config)["model_type"]
}

#[test]
fn every_family_is_recorded() {
    let mut all = recorded("config");
    all.extend(serde_json::from_str::<Vec<Value>>(experts::EXPECTED).unwrap());
    for family in FAMILIES {
        let name = family.model_type;
        assert!(all.iter().any(|of| model_type(&of["config"]) == name), "{name}");
    }
}

#[test]
fn every_extended_family_has_the_scores_of_transformers() {
    for family in recorded("scores") {
        let (name, decoder) = (&family["name"], parse(&family["config"]));
        assert_eq!(parse(&family["saved"]), decoder, "{name} as transformers saves it");
        assert_eq!(serde_json::from_value::<Decoder>(json!(decoder)).unwrap(), decoder);
        let expected: [f32; 23] = serde_json::from_value(family["scores"].clone()).unwrap();
        let tensors: BTreeMap<String, Vec<usize>> =
            serde_json::from_value(family["tensors"].clone()).unwrap();
        let gap = |decoder: &Decoder| {
            let scores = scores_with(decoder, tensors.clone());
            assert_eq!(scores.len(), expected.len());
            scores.iter().zip(expected).map(|(a, b)| (a - b).abs()).max_by(f32::total_cmp).unwrap()
        };
        // For Gated DeltaNets, the rounding errors of `transformers` alone reach 2e-5.
        // Products with MXFP4 round their activations to 8 bits, which `transformers` does not.
        let is_quantised = matches!(
            decoder.features.extensions.mixture,
            MixtureForm::Clamped { storage: ExpertStorage::Mxfp4, .. }
        );
        let tolerance = if is_quantised { 3e-3 } else { 1e-4 };
        assert!(gap(&decoder) < tolerance, "{name}: {}", gap(&decoder));
        for (what, ablate) in ABLATIONS {
            let mut other = decoder.clone();
            ablate(&mut other);
            assert!(other == decoder || gap(&other) > 10.0 * tolerance, "{name} without {what}");
        }
    }
}

#[test]
fn a_gguf_file_gives_the_decoder_of_the_config() {
    for family in recorded("scores") {
        let (name, mut decoder) = (&family["name"], parse(&family["config"]));
        let own =
            FAMILIES.iter().find(|of| model_type(&family["config"]) == of.model_type).unwrap();
        let Some(architecture) = own.gguf.as_ref().filter(|_| decoder.has_extended_layers()) else {
            continue;
        };
        let file = gguf::random_model(architecture.name, &decoder, WeightFormat::F32, 1).unwrap();
        let mut read = gguf::decoder(&file.finish().into()).unwrap();
        let features = &mut decoder.features;
        (features.norm_offset, features.extensions.nested) = (false, own.multimodal_type.is_some());
        for mixer in &mut features.extensions.mixers {
            if let Mixer::DeltaNet(net) = mixer {
                net.is_converted = true;
            }
        }
        // GGUF does not record the limit, and has the numbers of RoPE scaling in f32.
        if let MixtureForm::Clamped { limit_e12, storage, .. } = &mut features.extensions.mixture {
            (*limit_e12, *storage) = (7 * E12, ExpertStorage::Separate);
        }
        for kind in features.attention_kinds.iter_mut().chain(&mut read.features.attention_kinds) {
            let AttentionKind { period_factors_e12, magnitude_e12, .. } = kind;
            for e12 in period_factors_e12.iter_mut().chain([magnitude_e12]) {
                *e12 = (*e12 + E12 / 200) / (E12 / 100);
            }
        }
        assert_eq!(read, decoder, "{name}");
    }
}

#[test]
fn an_adapter_of_a_multimodal_model_selects_only_its_decoder() {
    let decoder = named("qwen3_5 nested");
    let written = |targets| {
        let lora = Lora { rank: 2, alpha_e12: E12, targets, start: None };
        adapter::config_json(&lora, &decoder, "a/b", None)
    };
    let config: Value = written(vec![Projection::Query, Projection::DeltaOutput]).parse().unwrap();
    assert_eq!(
        config["target_modules"],
        r"model\.language_model\.layers\.\d+\.(self_attn\.q_proj|linear_attn\.out_proj)"
    );
    let read = AdapterConfig::parse(&written(decoder.projections())).unwrap();
    assert_eq!(adapter::targets(&decoder, &read.targets).unwrap(), Projection::ALL);
}

#[test]
fn the_targets_of_other_programs_are_resolved_or_refused_by_name() {
    let (qwen, gemma) = (named("qwen3_5"), named("gemma4 E2B nested"));
    let resolve = |decoder: &Decoder, name: &str| adapter::targets(decoder, &[name.to_owned()]);
    assert_eq!(resolve(&qwen, "in_proj_a").unwrap(), [Projection::DeltaDecay]);
    assert_eq!(
        adapter::names(&qwen, &Projection::ALL[7..]),
        ["in_proj_qkv", "in_proj_z", "in_proj_b", "in_proj_a", "out_proj"]
    );
    for name in ["in_proj_qkv", "per_layer_input_gate", "vision_tower.layers.0.self_attn.q_proj"] {
        assert!(resolve(&gemma, name).unwrap_err().to_string().contains(name));
    }
    // Unsloth selects modules with a regular expression of its own, and may adapt the towers too.
    let config = json!({ "target_modules": "(?:.*?(?:vision|language).*?(?:q_proj|up_proj).*?)" });
    assert!(AdapterConfig::parse(&config.to_string()).unwrap().targets.is_empty());
    let tensors = [
        "base_model.model.model.vision_tower.encoder.layers.0.mlp.up_proj.lora_A.weight",
        "base_model.model.model.language_model.layers.0.self_attn.q_proj.lora_A.weight",
        "base_model.model.language_model.model.layers.0.self_attn.v_proj.lora_A.weight",
    ];
    let modules = adapter::modules_of_tensors(tensors.into_iter());
    assert_eq!(adapter::targets(&gemma, &modules).unwrap(), [Projection::Query, Projection::Value]);
}
