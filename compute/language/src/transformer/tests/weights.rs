//! Tests weight initialisation, saving, and the loading of third-party and invalid files.

use super::support::*;
use crate::transformer::{Initialiser, KvCache, ModelLoadError, Transformer, initial_weights};
use matrixai_kernels::Unthrottled;
use matrixai_protocol::{
    language::{Decoder, Projection},
    philox::Draw,
};
use safetensors::{Dtype, SafeTensors};

fn mean_square(numbers: &[f32]) -> f32 {
    numbers.iter().map(|x| x * x).sum::<f32>() / numbers.len() as f32
}

#[test]
fn initial_weights_have_the_declared_scale() {
    let decoder = Decoder { inner: 2000, ..gpt2() };
    let (layout, numbers) = initial_weights(&decoder, &SEED);
    let model = open(&spec(decoder.clone(), 0, &[]), &[]).unwrap();
    assert!(
        model.layout() == layout
            && model.trained() == numbers
            && initial_weights(&decoder, &[8; 32]).1 != numbers
    );
    let tensor = |end| {
        &numbers[layout.iter().find(|index| index.name.ends_with(end)).unwrap().range.clone()]
    };
    for (end, square) in [
        ("c_fc.weight", 4e-4),
        ("mlp.c_proj.weight", 1e-4),
        ("ln_f.weight", 1.0),
        ("c_fc.bias", 0.0),
    ] {
        assert!((mean_square(tensor(end)) - square).abs() <= 0.02 * square, "{end}");
    }
    assert_ne!(tensor("0.mlp.c_fc.weight"), tensor("1.mlp.c_fc.weight"));

    let adapted =
        open(&spec(decoder.clone(), 1, &[Projection::Down]), &[&file(&tensors(&decoder))]).unwrap();
    let [a, b] = [0, 1].map(|i| &adapted.trained()[adapted.layout()[i].range.clone()]);
    assert_eq!(
        adapted.layout()[0].name,
        "base_model.model.transformer.h.0.mlp.c_proj.lora_A.weight"
    );
    assert!(
        a.iter().all(|a| a * a * 2000.0 <= 1.0) && (mean_square(a) * 6000.0 - 1.0).abs() < 0.05
    );
    assert!(a.iter().sum::<f32>().abs() < 4.0 && b.iter().all(|b| b.to_bits() == 0));
}

#[test]
fn shards_bare_names_buffers_and_a_tied_head_under_either_name_are_read() {
    let mut all = tensors(&gpt2());
    let expected: Vec<u8> = all.iter().flat_map(|tensor| tensor.bytes.clone()).collect();
    all.iter_mut().for_each(|tensor| tensor.name = tensor.name.replace("transformer.", ""));
    let embedding = all.pop().unwrap();
    let head = Tensor { name: "lm_head.weight".into(), ..embedding.clone() };
    all.push(Tensor {
        name: "h.0.attn.bias".into(),
        shape: vec![2, 2],
        dtype: Dtype::BOOL,
        bytes: vec![1; 4],
    });
    for last in [vec![embedding.clone()], vec![head.clone()], vec![embedding, head]] {
        let model = open(&spec(gpt2(), 2, &[]), &[&file(&all), &file(&last)]).unwrap();
        assert!(bytes(model.trained()) == expected);
        assert_eq!(
            (&*model.layout()[0].name, model.layout()[0].initialiser),
            ("h.0.attn.c_attn.bias", Initialiser::Loaded)
        );
    }
}

#[test]
fn half_precision_is_converted_exactly() {
    let halves = [
        (
            Dtype::F16,
            [0x3c00_u16, 0x8000, 0x0001, 0xfbff],
            [1.0, -0.0, 1.0 / 16_777_216.0, -65504.0],
        ),
        (Dtype::BF16, [0x3f80, 0x8000, 0x3e20, 0xc2f7], [1.0, -0.0, 0.15625, -123.5]),
    ];
    for (dtype, bits, numbers) in halves {
        let mut all = tensors(&llama());
        for tensor in &mut all {
            tensor.bytes = bits
                .iter()
                .cycle()
                .take(tensor.bytes.len() / 4)
                .flat_map(|bits| bits.to_le_bytes())
                .collect();
            tensor.dtype = dtype;
        }
        let spec = spec(llama(), 1, &[]);
        assert_eq!(bytes(&open(&spec, &[&file(&all)]).unwrap().trained()[..4]), bytes(&numbers));
        all[0].bytes[..2].fill(0xff);
        assert_eq!(
            open(&spec, &[&file(&all)]).unwrap_err(),
            ModelLoadError::NotFinite(all[0].name.clone())
        );
    }
}

#[test]
fn frozen_half_precision_weights_train_like_their_f32_values() {
    for decoder in [gpt2(), gemma(), phi()] {
        let (mut narrow, mut wide) = (tensors(&decoder), tensors(&decoder));
        for (narrow, wide) in narrow.iter_mut().zip(&mut wide) {
            narrow.dtype = Dtype::BF16;
            narrow.bytes = wide.bytes.chunks(4).flat_map(|word| [word[2], word[3]]).collect();
            wide.bytes.chunks_mut(4).for_each(|word| word[..2].fill(0));
        }
        let (spec, texts) =
            (spec(decoder.clone(), 1, &[Projection::Up]), Texts::new(&decoder, &[9, 20]));
        let [narrow, wide] = [narrow, wide].map(|all| {
            let mut model =
                Transformer::from_files(&spec, &[file(&all).into()], None, &SEED, 2).unwrap();
            for _ in 0..2 {
                model.step(&texts.batch(), 0.01, &mut Unthrottled).unwrap();
            }
            model.to_merged_safetensors()
        });
        assert!(narrow == wide);
    }
}

#[test]
fn a_frozen_weight_that_is_not_finite_is_refused() {
    let (spec, clean) = (spec(phi(), 1, &[Projection::Up]), tensors(&phi()));
    for (index, value) in (0..clean.len()).zip([f32::NAN, f32::INFINITY].into_iter().cycle()) {
        let mut all = clean.clone();
        *all[index].bytes.last_chunk_mut().unwrap() = value.to_le_bytes();
        assert_eq!(
            open(&spec, &[&file(&all)]).unwrap_err(),
            ModelLoadError::NotFinite(all[index].name.clone())
        );
    }
}

#[test]
fn saved_models_and_adapters_come_back_and_merging_keeps_the_logits() {
    for decoder in
        [Decoder { inner: 300, ..gpt2() }, Decoder { tied: false, ..llama() }, gemma(), phi()]
    {
        let whole = spec(decoder.clone(), 1, &[]);
        let scratch = open(&spec(decoder.clone(), 0, &[]), &[]).unwrap();
        let base = scratch.to_safetensors();
        assert_eq!(
            SafeTensors::read_metadata(&base).unwrap().1.metadata().as_ref().unwrap()["format"],
            "pt"
        );
        assert!(open(&whole, &[&base]).unwrap().trained() == scratch.trained());

        let spec = spec(decoder.clone(), 1, &decoder.projections());
        let mut adapted = open(&spec, &[&base]).unwrap();
        assert!(adapted.to_merged_safetensors() == base, "a new adapter changes nothing");
        adapted.restart(
            &noise(1, spec.trainable_parameters() as usize)
                .iter()
                .map(|x| x / 8.0)
                .collect::<Vec<_>>(),
        );
        // The library writes the tensors in a different order, as PEFT does.
        let sorted = safetensors::serialize(
            SafeTensors::deserialize(&adapted.to_safetensors()).unwrap().tensors(),
            None,
        )
        .unwrap();
        assert!(
            Transformer::new(&spec, &[&base], Some(&sorted), &SEED, 1).unwrap().trained()
                == adapted.trained()
        );
        let merged = open(&whole, &[&adapted.to_merged_safetensors()]).unwrap();
        let [apart, merged] =
            [adapted, merged].map(|mut model| model.logits(&mut KvCache::default(), &[3, 1, 4]));
        assert!(apart.iter().zip(merged).all(|(a, b)| (a - b).abs() < 1e-5));
    }
}

#[test]
fn wrong_tensors_are_refused_by_name() {
    let refusal = |change: &dyn Fn(&mut Vec<Tensor>)| {
        let mut all = tensors(&llama());
        change(&mut all);
        open(&spec(llama(), 1, &[]), &[&file(&all)]).unwrap_err()
    };
    let copy = |name: &str, of: usize| {
        refusal(&|all| all.push(Tensor { name: name.into(), ..all[of].clone() }))
    };
    let name = || "model.embed_tokens.weight".to_owned();
    assert_eq!(refusal(&|all| drop(all.remove(0))), ModelLoadError::Missing(name()));
    assert_eq!(
        refusal(&|all| all[0].dtype = Dtype::I32),
        ModelLoadError::Dtype { name: name(), dtype: "I32".into() }
    );
    assert_eq!(
        refusal(&|all| all[0].shape.reverse()),
        ModelLoadError::Shape { name: name(), found: "[19, 37]".into(), wanted: vec![37, 19] }
    );
    assert_eq!(copy("embed_tokens.weight", 0), ModelLoadError::Duplicate(name()));
    assert_eq!(copy("q_norm\x1b", 0), ModelLoadError::Unknown("q_norm\u{fffd}".into()));
    assert_eq!(copy("lm_head.weight", 1), ModelLoadError::Untied);
    assert!(matches!(open(&spec(llama(), 1, &[]), &[]), Err(ModelLoadError::Spec(_))));
}

#[test]
fn a_header_that_claims_all_addresses_is_refused() {
    let size = u64::MAX / 8;
    let entry = |i: u64| {
        format!(
            r#""{i}":{{"dtype":"U8","shape":[{size}],"data_offsets":[{},{}]}}"#,
            i * size,
            (i + 1) * size
        )
    };
    let header = format!("{{{}}}", (0..8).map(entry).collect::<Vec<_>>().join(","));
    let file = [&(header.len() as u64).to_le_bytes(), header.as_bytes()].concat();
    assert!(matches!(open(&spec(llama(), 1, &[]), &[&file]), Err(ModelLoadError::File(_))));
}

#[test]
fn damaged_files_never_panic() {
    let spec = spec(Decoder { layers: 1, ..llama() }, 1, &[]);
    let (whole, mut rng, mut refused) = (file(&tensors(&spec.decoder)), Draw::new(&SEED, 0), 0);
    let header = 8 + u64::from_le_bytes(*whole.first_chunk().unwrap());
    for round in 0..1500 {
        let (mut file, index) = (whole.clone(), rng.below(header) as usize);
        match round % 3 {
            0 => file.truncate(2 * index),
            1 => file[index] = rng.next_u32() as u8,
            _ => file[index] = b'0' + rng.below(10) as u8,
        }
        refused += u32::from(open(&spec, &[&file]).is_err());
    }
    assert!(refused > 1400, "{refused}");
}
