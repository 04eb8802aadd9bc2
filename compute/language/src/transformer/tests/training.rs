//! Tests that whole training steps match the reference bit for bit, with every instruction set and
//! any number of threads.

use super::support::*;
use crate::{
    tokens::Example,
    transformer::{
        KvCache, Transformer,
        reference::{
            layers::{Tensors, cross_entropy},
            model::{Config, Model, Sequence},
            optimiser::{AdamW, Settings},
        },
    },
};
use matrixai_kernels::{
    Stopped, Throttle, Unthrottled,
    exact::{InstructionSet, ThreadPool},
};
use matrixai_protocol::language::{Decoder, E12, Family, LanguageSpec, Precision, Projection::*};

pub(super) const RATE: f32 = 0.01;
const STEPS: usize = 2;

/// The losses, and the digests of the weights and of both moments.
type Outcome = (Vec<f64>, [String; 3]);

pub(super) fn config(decoder: &Decoder) -> Config {
    Config {
        family: decoder.family,
        layers: decoder.layers as usize,
        width: decoder.width as usize,
        heads: decoder.heads as usize,
        kv_heads: decoder.key_heads as usize,
        head_dim: decoder.head_width as usize,
        hidden: decoder.inner as usize,
        vocabulary: decoder.vocabulary as usize,
        positions: decoder.positions as usize,
        epsilon: 1e-5,
        rotary_base: decoder.rotary_base,
        features: decoder.features.clone(),
        tied: decoder.tied,
        lora: (3, 7.0),
        precision: Precision::F32,
    }
}

/// Returns the names of all tensors, the trainable tensors of `start`, and the frozen tensors.
pub(super) fn reference_model(
    spec: &LanguageSpec,
    start: &Transformer,
) -> (Vec<String>, Tensors, Tensors) {
    let (mut names, trained): (Vec<_>, Tensors) = start
        .layout()
        .iter()
        .map(|place| (place.name.clone(), start.trained()[place.range.clone()].to_vec()))
        .unzip();
    let mut frozen = Tensors::new();
    for tensor in spec.lora.iter().flat_map(|_| tensors(&spec.decoder)) {
        names.push(tensor.name);
        frozen.push(tensor.bytes.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect());
    }
    (names, trained, frozen)
}

pub(super) fn sequence(Example { ids, loss_mask: counted }: &Example<'_>) -> Sequence {
    Sequence {
        inputs: ids[..ids.len() - 1].iter().map(|&id| id as usize).collect(),
        targets: (1..ids.len()).map(|i| counted[i].then_some(ids[i] as usize)).collect(),
    }
}

pub(super) fn settings(spec: &LanguageSpec) -> Settings {
    let clip = (spec.optimiser.clip_norm_e12 > 0).then_some(0.1);
    Settings { rate: RATE.into(), beta_1: 0.9, beta_2: 0.999, epsilon: 1e-8, decay: 0.01, clip }
}

/// Trains with the reference implementation, starting from the weights of `start`.
fn reference_outcome(spec: &LanguageSpec, start: &Transformer, batch: &[Example<'_>]) -> Outcome {
    let (names, mut trained, frozen) = reference_model(spec, start);
    let batch: Vec<_> = batch.iter().map(sequence).collect();
    let (mut optimiser, mut losses) = (AdamW::new(settings(spec), &trained), Vec::new());
    for _ in 0..STEPS {
        let all = [&trained[..], &frozen].concat();
        let config = Config { precision: spec.options.precision, ..config(&spec.decoder) };
        let (loss, mut gradients) =
            Model::new(config, &names, &all).unwrap().gradients(&all, &batch);
        gradients.truncate(trained.len());
        assert!(optimiser.step(&mut trained, &gradients));
        losses.push(loss);
    }
    (losses, [trained, optimiser.first, optimiser.second].map(|tensors| digest(&tensors.concat())))
}

fn train(model: &mut Transformer, batch: &[Example<'_>]) -> Outcome {
    let mut losses = Vec::new();
    for _ in 0..STEPS {
        losses.push(model.loss(batch, &mut Unthrottled).unwrap());
        let step = model.step(batch, RATE, &mut Unthrottled).unwrap();
        assert!(step.finite && Some(&step.loss) == losses.last());
    }
    (losses, [model.trained(), model.moments()[0], model.moments()[1]].map(digest))
}

pub(super) fn model(spec: &LanguageSpec, thread_pool: ThreadPool) -> Transformer {
    let base = spec.base.as_ref().map(|_| file(&tensors(&spec.decoder)));
    Transformer::with_thread_pool(spec, base.as_deref().as_slice(), None, &SEED, thread_pool)
        .unwrap()
}

pub(super) fn usual(spec: &LanguageSpec) -> Transformer {
    model(spec, ThreadPool::new(InstructionSet::fastest(), 2))
}

pub(super) fn clipped(mut spec: LanguageSpec) -> LanguageSpec {
    spec.optimiser.clip_norm_e12 = E12 / 10;
    spec
}

/// Compares all implementations with the reference, with and without recomputation. `known` is a
/// prefix of the weights' digest and must never change, because stored proofs depend on these bits.
pub(super) fn check(spec: &LanguageSpec, lengths: &[usize], known: &str) {
    let texts = Texts::new(&spec.decoder, lengths);
    let reference_outcome = reference_outcome(spec, &usual(spec), &texts.batch());
    for instructions in InstructionSet::available() {
        for threads in if instructions.has_fma() { 1..=3 } else { 2..=2 } {
            let mut spec = spec.clone();
            spec.options.recompute = threads == 2;
            let mut model = model(&spec, ThreadPool::new(instructions, threads));
            assert_eq!(model.parameters() as u64, spec.trainable_parameters());
            assert_eq!(
                train(&mut model, &texts.batch()),
                reference_outcome,
                "{instructions:?} on {threads} threads"
            );
        }
    }
    assert_eq!(&reference_outcome.1[0][..32], known);
}

#[test]
fn llama_from_scratch() {
    check(&spec(llama(), 0, &[]), &[33, 1, 16, 7], "90e4f94943b4832cd250f24fec45387c");
}

#[test]
fn gpt2_from_scratch() {
    check(&spec(gpt2(), 0, &[]), &[33, 1, 16, 7], "410b18d2b9d0121be0b6d49a91849fe8");
}

#[test]
fn sequences_longer_than_a_block_and_batches_larger_than_a_micro_batch() {
    let decoder = Decoder { layers: 1, heads: 2, key_heads: 1, ..llama() };
    check(&spec(decoder, 1, &[]), &[550, 290, 70, 131, 40], "2659f382d00932c515a9b016ab10d921");
}

#[test]
fn gpt2_with_a_vocabulary_longer_than_a_piece_and_clipping() {
    check(
        &clipped(spec(Decoder { vocabulary: 4203, inner: 401, ..gpt2() }, 1, &[])),
        &[13, 22],
        "03503ea813d27c644b8c20d6762c7a83",
    );
}

#[test]
fn layers_wider_than_a_block_with_biases_and_an_own_head() {
    let (biased, tied) = (vec![Query, Key, Value], false);
    let decoder = Decoder {
        layers: 1,
        width: 261,
        inner: 270,
        heads: 1,
        key_heads: 1,
        head_width: 258,
        biased,
        tied,
        features: Default::default(),
        ..llama()
    };
    check(&spec(decoder, 1, &[]), &[7, 4], "d9067513f3b65b64a3640f1ea3fd7224");
}

#[test]
fn adapters_on_all_of_gpt2() {
    check(
        &spec(Decoder { inner: 300, ..gpt2() }, 1, Family::Gpt2.projections()),
        &[21, 30],
        "69659535c610096da624a07f971e310d",
    );
}

#[test]
fn adapters_on_parts_of_llama_with_clipping() {
    let decoder = Decoder { vocabulary: 300, tied: false, ..llama() };
    check(
        &clipped(spec(decoder, 1, &[Query, Value, Up, Down])),
        &[45, 12, 3],
        "3aaff4c2a3d0a017693947fac4daefbf",
    );
}

pub(super) fn in_int8(decoder: Decoder) -> LanguageSpec {
    let mut spec = spec(decoder.clone(), 1, &decoder.projections());
    spec.options.precision = Precision::Int8;
    spec
}

#[test]
fn adapters_in_int8_on_every_family() {
    let wide = Decoder { layers: 3, width: 70, inner: 300, vocabulary: 530, ..llama() };
    check(&in_int8(wide), &[45, 12, 3], "7657be0aba0ccbe0b12e2319ab06ce24");
    check(&in_int8(gpt2()), &[21, 30], "ceb20d8528d050d92f9e0fcd53050215");
    check(&in_int8(gemma()), &[21, 30], "6b7083ae6583bd89b275f49847166c9e");
    check(&in_int8(phi()), &[560, 9], "0387201e711df562462f164f9304165a");
}

#[test]
fn models_that_share_their_activations_compute_at_the_same_time_with_the_same_bits() {
    let spec = in_int8(llama());
    let texts = [&[33, 1, 16][..], &[50, 7]].map(|lengths| Texts::new(&spec.decoder, lengths));
    let expected = texts.each_ref().map(|texts| train(&mut usual(&spec), &texts.batch()));
    let mut first = usual(&spec);
    let mut second = first.fork_in_turns(2);
    let found = std::thread::scope(|threads| {
        let other = threads.spawn(|| train(&mut second, &texts[1].batch()));
        [train(&mut first, &texts[0].batch()), other.join().unwrap()]
    });
    assert_eq!(found, expected);
    for model in [first, second] {
        assert_eq!(format!("{:?}", model.activations), format!("{:?}", usual(&spec).activations));
    }
}

#[test]
fn restart_clears_a_cancellation_at_any_tick_and_a_divergence() {
    struct Ticks(u32);
    impl Throttle for Ticks {
        fn tick(&mut self) -> Result<(), Stopped> {
            self.0.checked_sub(1).map(|left| self.0 = left).ok_or(Stopped)
        }
    }
    let spec = spec(Decoder { width: 128, inner: 300, ..llama() }, 0, &[]);
    let (mut model, texts) = (usual(&spec), Texts::new(&spec.decoder, &[100, 90, 80]));
    let (start, batch) = (model.trained().to_vec(), texts.batch());
    let unbroken = train(&mut model, &batch);
    let mut ticks = 0;
    while model.step(&batch, RATE, &mut Ticks(ticks)).is_err() {
        model.restart(&start);
        assert_eq!(train(&mut model, &batch), unbroken, "stopped at tick {ticks}");
        ticks += 1 + ticks / 4;
    }
    assert!(ticks >= 2);
    assert!((0..3).any(|_| !model.step(&batch, f32::MAX, &mut Unthrottled).unwrap().finite));
    assert_eq!(
        model.step(&batch, RATE, &mut Unthrottled).unwrap().loss.to_bits(),
        f64::NAN.to_bits()
    );
    model.restart(&start);
    assert_eq!(train(&mut model, &batch), unbroken);
}

#[test]
fn generation_with_a_kv_cache_matches_the_training_logits() {
    for spec in [spec(gpt2(), 1, &[]), spec(llama(), 1, &[Key, Down]), spec(gemma(), 1, &[])] {
        let (mut model, texts) = (usual(&spec), Texts::new(&spec.decoder, &[530]));
        let (ids, counted) =
            (texts.batch()[0].ids, (0..=530).map(|i| i == 530).collect::<Vec<_>>());
        // A training step follows each pass, and the next pass must see the new weights.
        for at_once in [530, 1, 77] {
            let (mut kv_cache, mut logits) = (KvCache::default(), Vec::new());
            let mut fresh = usual(&spec);
            fresh.restart(model.trained());
            ids[..530].chunks(at_once).for_each(|ids| logits = model.logits(&mut kv_cache, ids));
            let loss =
                fresh.loss(&[Example { ids, loss_mask: &counted }], &mut Unthrottled).unwrap();
            assert_eq!(
                (f64::from(cross_entropy(&mut logits, ids[530] as usize, 1.0)), kv_cache.tokens()),
                (loss, 530)
            );
            model.step(&texts.batch(), RATE, &mut Unthrottled).unwrap();
        }
    }
}
