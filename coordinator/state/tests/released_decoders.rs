//! The sizes, prices and stored bytes of the decoders that data format 6 has released. They are part of the
//! rules. The expected values follow from the formulas of that release, in which all layers are equal.
#![allow(clippy::unwrap_used)]

use matrixai_protocol::language::{
    Decoder, DecoderFeatures, E12, Experts, Family, GroupSettings, LanguageSpec, Lora, Objective,
    Precision, Projection, TrainingOptions,
};

fn llama(dimensions: [u32; 7], tied: bool, features: DecoderFeatures) -> Decoder {
    let [vocabulary, width, layers, heads, key_heads, head_width, inner] = dimensions;
    Decoder {
        family: Family::Llama,
        vocabulary,
        positions: 1_024,
        width,
        layers,
        heads,
        key_heads,
        head_width,
        inner,
        norm_epsilon_e12: 1,
        rotary_base: 100,
        biased: Vec::new(),
        tied,
        features,
    }
}

/// Checks the number of parameters, and the operations per token and the memory of three trainings. They are
/// full fine-tuning, LoRA in int8 with recomputation, and GRPO.
#[track_caller]
fn check(decoder: &Decoder, parameters: u64, expected: [(u64, u64); 3]) {
    decoder.validate().unwrap();
    let lora = Lora { rank: 16, alpha_e12: E12, targets: decoder.projections(), start: None };
    let plain = TrainingOptions::default();
    let objective = Objective::Grpo(GroupSettings { group: 4, max_tokens: 100, fuel: 0 });
    let trainings = [
        (None, plain),
        (
            Some(lora.clone()),
            TrainingOptions { precision: Precision::Int8, recompute: true, ..plain },
        ),
        (Some(lora), TrainingOptions { objective, ..plain }),
    ];
    let found = trainings.map(|(lora, options)| {
        let untrained = LanguageSpec::untrained(decoder.clone(), lora);
        let spec = LanguageSpec { sequence: 1_000, mean_tokens: 300, options, ..untrained };
        (spec.token_ops(), spec.memory_bytes())
    });
    assert_eq!((decoder.parameters(), found), (parameters, expected));
}

#[test]
fn dense_decoders_keep_their_parameters_operations_and_memory() {
    let plain = DecoderFeatures::default;
    let gpt2 = Decoder {
        family: Family::Gpt2,
        rotary_base: 0,
        biased: Family::Gpt2.projections().to_vec(),
        ..llama([50_257, 768, 12, 12, 12, 64, 3_072], true, plain())
    };
    check(
        &gpt2,
        124_439_808,
        [(757_780_992, 5_991_944_448), (344_679_936, 390_883_968), (530_402_304, 1_279_887_312)],
    );
    let qwen2 = Decoder {
        biased: vec![Projection::Query, Projection::Key, Projection::Value],
        ..llama([151_936, 896, 24, 14, 2, 64, 4_864], true, plain())
    };
    check(
        &qwen2,
        494_032_768,
        [
            (3_002_474_496, 22_386_571_264),
            (1_363_148_800, 981_780_864),
            (2_080_243_712, 3_109_955_264),
        ],
    );
    let norms = DecoderFeatures { head_norms: true, output_norms: true, ..plain() };
    let gemma3 = llama([262_144, 1_152, 26, 4, 1, 256, 6_912], true, norms);
    check(
        &gemma3,
        999_885_952,
        [
            (6_046_433_280, 44_425_209_856),
            (2_658_500_608, 1_544_994_176),
            (4_141_178_880, 5_174_908_992),
        ],
    );
    let fused = DecoderFeatures { fused_projections: true, ..plain() };
    let phi3 = llama([32_064, 3_072, 32, 32, 32, 96, 8_192], false, fused);
    check(
        &phi3,
        3_821_079_552,
        [
            (22_511_222_784, 160_216_129_536),
            (10_700_587_008, 1_966_252_416),
            (15_276_441_600, 9_906_904_256),
        ],
    );
}

#[test]
fn a_mixture_of_experts_keeps_its_parameters_and_its_stored_bytes() {
    let features = DecoderFeatures {
        head_norms: true,
        joint_head_norms: true,
        experts: Some(Experts { count: 64, active: 8, normalises: false }),
        ..Default::default()
    };
    let olmoe = llama([50_304, 2_048, 16, 16, 16, 128, 1_024], false, features.clone());
    assert_eq!((olmoe.parameters(), olmoe.multiplied()), (6_919_161_856, 1_178_861_568));

    let small = llama([100, 32, 2, 4, 2, 8, 64], true, features);
    // The variant holds the family, the features, the experts and `joint_head_norms`.
    let variant = [3, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 64, 8, 0, 1];
    let dimensions = [100, 0x80, 0x08, 32, 2, 4, 2, 8, 64, 1, 100, 0, 1];
    assert_eq!(postcard::to_vec(&small).unwrap(), [&variant[..], &dimensions].concat());
}
