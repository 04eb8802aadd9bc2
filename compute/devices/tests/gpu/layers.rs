//! Mixtures of experts and extended layers give the CPU's logits, however their tokens are batched.

use crate::support::{assert_agreement, driver, mock_gpu};
use matrixai_devices::{ComputeDevice, DeviceError, trials::Trial};
use matrixai_inference::{
    EngineEvent, EngineLimits, GenerationRequest, InferenceEngine, Model, Sampling, SequenceChunk,
    StateAccess, StateCheckpoint,
};
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, ThreadPool, WeightFormat},
};
use matrixai_model::{
    ModelLoadError, WeightFile,
    gguf::{self, GgufWriter},
    samples::{dense_decoders, mixtures},
    weights,
};
use matrixai_protocol::{
    Hash,
    language::{Decoder, DecoderFeatures, DeltaNet, Experts, Mixer},
};

const LIMITS: EngineLimits = EngineLimits {
    context: 200,
    kv_cache_bytes: u64::MAX,
    batch_sequences: 3,
    batch_tokens: 50,
    reuses_prefixes: true,
};

fn samples() -> impl Iterator<Item = Trial> {
    dense_decoders().into_iter().chain(mixtures()).map(Trial::of_sample)
}

fn sample(name: &str) -> Trial {
    samples().find(|trial| trial.name.ends_with(&format!("with {name}"))).unwrap()
}

/// Returns a Llama of one layer whose feed-forward network is a mixture.
fn plain_mixture(count: u32, active: u32, width: u32) -> Trial {
    let experts = Some(Experts { count, active, normalises: active > 1 });
    let features = DecoderFeatures { experts, ..Default::default() };
    let decoder = Decoder { width, inner: width, features, ..Trial::llama().decoder };
    Trial::of_sample(("plain experts", decoder))
}

fn thread_pool() -> ThreadPool {
    ThreadPool::new(InstructionSet::fastest(), 1)
}

fn load(device: &ComputeDevice, decoder: &Decoder, file: &WeightFile) -> Model {
    Model::load_layers(device, decoder, std::slice::from_ref(file), decoder.all_layers()).unwrap()
}

fn tokens(seed: u32, count: usize) -> Vec<u32> {
    (seed..).map(|n| n * n / 3 % 37).take(count).collect()
}

/// Returns the bits of some values, with all NaNs alike.
fn bits(values: &[f32]) -> Vec<u32> {
    values.iter().map(|value| if value.is_nan() { u32::MAX } else { value.to_bits() }).collect()
}

/// Returns a chunk without an adapter, whose last token has an output.
fn chunk<'a>(
    (tokens, position): (&'a [u32], usize),
    pages: &'a [usize],
    [from, to]: [&'a [usize]; 2],
) -> SequenceChunk<'a> {
    let state = StateAccess { from, to, checkpoints: &[] };
    SequenceChunk { tokens, position, pages, adapter: None, outputs: 1, state }
}

/// Runs a batch, and returns the logits of each chunk's outputs.
fn logits(model: &mut Model, batch: &[SequenceChunk<'_>]) -> Vec<u32> {
    let (mut thread_pool, mut throttle) = (thread_pool(), Unthrottled);
    let scope = &mut thread_pool.scope(&mut throttle);
    model.forward(scope, batch, None).unwrap();
    let rows = Vec::from_iter(0..batch.iter().map(|chunk| chunk.outputs).sum());
    bits(model.logits(scope, &rows).unwrap())
}

/// Reserves three pages for keys and values, and returns the pages of some states.
fn states<const N: usize>(model: &mut Model) -> [Vec<usize>; N] {
    let pages = model.state_pages();
    model.reserve_pages(3 + N * pages);
    std::array::from_fn(|state| (3 + state * pages..).take(pages).collect())
}

/// Returns the logits of a prompt's every token, and then those of one decoded token.
fn prefill_and_decode(model: &mut Model, prompt: &[u32]) -> [Vec<u32>; 2] {
    let [a, b] = states(model);
    let whole = SequenceChunk { outputs: prompt.len(), ..chunk((prompt, 0), &[0, 1], [&[], &a]) };
    [whole, chunk((&[5], prompt.len()), &[0, 1], [&a, &b])].map(|one| logits(model, &[one]))
}

fn check_file(name: &str, (decoder, file): (&Decoder, &WeightFile), prompt_tokens: usize) {
    assert_agreement(name, |device| {
        let found = prefill_and_decode(&mut load(device, decoder, file), &tokens(1, prompt_tokens));
        assert!(!found.concat().contains(&u32::MAX), "the logits of {name} are numbers");
        found
    });
}

/// Returns the weights of a trial in f32, after `change` has seen each tensor's name and values.
fn changed(trial: &Trial, change: impl Fn(&str, &mut [f32])) -> WeightFile {
    let file = trial.weights();
    let mut bytes = file.bytes().to_vec();
    for tensor in weights::tensors(&file).unwrap() {
        let mut values = tensor.values();
        change(&tensor.name, &mut values);
        bytes.splice(tensor.range(), values.into_iter().flat_map(f32::to_le_bytes));
    }
    bytes.into()
}

fn greedy(prompt: Vec<u32>, tokens_max: u32) -> GenerationRequest {
    let sampling = Sampling { temperature: 0.0, ..Sampling::default() };
    GenerationRequest { prompt, tokens_max, sampling, hashes_logits: true, ..Default::default() }
}

/// Runs all requests, and returns the number of cached tokens and the hash of each, and the number of steps.
fn drain(engine: &mut InferenceEngine) -> (Vec<(usize, Hash)>, usize) {
    let (mut ends, mut steps) = (Vec::new(), 0);
    while !engine.is_idle() {
        steps += 1;
        for event in engine.step(&mut Unthrottled).unwrap() {
            if let EngineEvent::Finished { cached_tokens, logits_hash, .. } = event {
                ends.push((cached_tokens, logits_hash));
            }
        }
    }
    (ends, steps)
}

#[test]
fn every_kind_of_layer_in_a_batch_of_prefill_and_decoding_with_and_without_an_adapter() {
    for trial in samples() {
        let trial = Trial { has_adapter: true, ..trial };
        let (file, lora, text) = (trial.weights(), trial.spec().lora.unwrap(), tokens(2, 12));
        assert_agreement(&trial.name, |device| {
            let mut model = load(device, &trial.decoder, &file);
            let adapter = Some(model.add_adapter(&lora, &trial.adapter(&lora)).unwrap());
            let [a, b, c, d, e] = states(&mut model);
            // The first chunks are shorter than the convolution, and one has no output.
            let first = [
                SequenceChunk { adapter, ..chunk((&text[..2], 0), &[0], [&[], &a]) },
                SequenceChunk { outputs: 0, ..chunk((&text[3..4], 0), &[1], [&[], &b]) },
            ];
            let second = [
                SequenceChunk { outputs: 2, ..chunk((&text[4..], 1), &[1], [&b, &c]) },
                SequenceChunk { adapter, ..chunk((&text[2..3], 2), &[0], [&a, &d]) },
                chunk((&text[..2], 0), &[2], [&[], &e]),
            ];
            let third = [chunk((&text[..1], 9), &[1], [&c, &a])];
            [&first[..], &second, &third].map(|batch| logits(&mut model, batch))
        });
    }
}

#[test]
fn int8_precision() {
    for name in ["converted Gated DeltaNet", "experts beside a dense network"] {
        let trial = Trial { lengths: vec![3], ..sample(name) };
        let in_f32 = Trial { has_adapter: true, ..trial.clone() }.generate(&ComputeDevice::Cpu);
        let trial = trial.in_int8();
        assert_ne!(trial.generate(&ComputeDevice::Cpu), in_f32);
        assert_agreement(&trial.name, |device| trial.generate(device).unwrap());
    }
}

#[test]
fn experts_in_floating_point_and_quantised_formats() {
    for (architecture, format) in [
        ("llama", WeightFormat::Bf16),
        ("qwen3moe", WeightFormat::Q4_0),
        ("olmoe", WeightFormat::Q8_0),
        ("qwen3moe", WeightFormat::Q4K),
    ] {
        let width = format.block().0.max(32) as u32;
        let shape = Decoder { head_width: width / 2, ..plain_mixture(3, 2, width).decoder };
        let file = gguf::random_model(architecture, &shape, format, 1).unwrap().finish().into();
        let name = format!("{architecture} in {format:?}");
        check_file(&name, (&gguf::decoder(&file).unwrap(), &file), 3);
    }
}

#[test]
fn experts_with_several_segments_and_more_experts_than_threads() {
    for (count, active, prompt_tokens) in [(3, 2, 70), (4, 4, 33), (7, 1, 9), (300, 5, 3)] {
        let trial = plain_mixture(count, active, 8);
        let decoder = Decoder { positions: 128, ..trial.decoder.clone() };
        check_file(&format!("{active} of {count}"), (&decoder, &trial.weights()), prompt_tokens);
    }
}

#[test]
fn a_tie_between_experts_goes_to_the_lower_index() {
    // The experts 1, 3 and 5 have one logit, and the others have its negative.
    let trial = plain_mixture(6, 2, 8);
    let file = changed(&trial, |name, values| {
        if name.contains("mlp.gate.") {
            let signs = (0..).map(|index| if index / 8 % 2 == 0 { -0.5 } else { 0.5 });
            values.iter_mut().zip(signs).for_each(|(value, sign)| *value = sign);
        } else if name.contains("experts.4.") || name.contains("experts.5.") {
            values.fill(f32::NAN);
        }
    });
    check_file("ties", (&trial.decoder, &file), 9);
}

#[test]
fn a_token_whose_router_gives_nan_does_not_disturb_the_others() {
    // Token 0 makes all logits of the router NaN. A NaN in the router's matrix spoils one logit of every token.
    let trial = plain_mixture(5, 2, 8);
    let trial = Trial { decoder: Decoder { tied: false, ..trial.decoder }, ..trial };
    for (tensor, index, expected) in
        [("embed_tokens", 0, [false, true, false]), ("mlp.gate.", 8, [true; 3])]
    {
        let file = changed(&trial, |name, values| {
            if name.contains(tensor) {
                values[index] = f32::NAN;
            }
        });
        assert_agreement(tensor, |device| {
            let mut model = load(device, &trial.decoder, &file);
            model.reserve_pages(3);
            let (ids, pages) = ([7, 0, 9], [0, 1, 2]);
            let batch = [0, 1, 2].map(|n| chunk((&ids[n..=n], 0), &pages[n..=n], [&[]; 2]));
            let found = logits(&mut model, &batch);
            assert!(found.chunks(37).map(|row| row.contains(&u32::MAX)).eq(expected));
            found
        });
    }
}

/// Returns an early kind of GGUF file, which has a tensor for each of two experts, and its decoder.
fn with_separate_experts(formats: [WeightFormat; 2]) -> (Decoder, WeightFile) {
    let mut writer = GgufWriter::default()
        .text("general.architecture", "llama")
        .number("llama.attention.layer_norm_rms_epsilon", 1e-5);
    for (key, value) in [
        ("context_length", 64),
        ("embedding_length", 32),
        ("feed_forward_length", 32),
        ("block_count", 1),
        ("attention.head_count", 2),
        ("expert_count", 2),
        ("expert_used_count", 2),
    ] {
        writer = writer.integer(&format!("llama.{key}"), value);
    }
    let others = [("token_embd", &[37, 32][..]), ("blk.0.ffn_gate_inp", &[2, 32])]
        .into_iter()
        .chain(["output_norm", "blk.0.attn_norm", "blk.0.ffn_norm"].map(|name| (name, &[32][..])));
    let mut tensors =
        Vec::from_iter(others.map(|(name, shape)| (name.into(), shape, WeightFormat::F32)));
    for part in ["q", "k", "v", "output"] {
        tensors.push((format!("blk.0.attn_{part}"), &[32, 32], WeightFormat::F32));
    }
    for (expert, format) in formats.into_iter().enumerate() {
        let name = |part| format!("blk.0.ffn_{part}.{expert}");
        tensors.extend(["gate", "up", "down"].map(|part| (name(part), &[32, 32][..], format)));
    }
    for (name, shape, format) in tensors {
        // These bytes give numbers below 2 in every format.
        let length = shape.iter().product::<usize>() / 32 * format.row_bytes(32).unwrap();
        let bytes = Vec::from_iter((0..length).map(|at| 0x3b + (at % 5) as u8));
        writer = writer.tensor(&format!("{name}.weight"), shape, format, &bytes);
    }
    let file = writer.finish().into();
    (gguf::decoder(&file).unwrap(), file)
}

#[test]
fn experts_of_one_layer_may_mix_floating_point_formats_but_not_quantised_ones() {
    let (decoder, file) = with_separate_experts([WeightFormat::F16, WeightFormat::Bf16]);
    check_file("floats", (&decoder, &file), 2);
    let Some(driver) = driver() else { return };
    let (decoder, file) = with_separate_experts([WeightFormat::Q4_0, WeightFormat::Q8_0]);
    let (device, files) = (ComputeDevice::Gpu(mock_gpu(&driver)), [file]);
    assert!(Model::load(&decoder, &files).is_ok());
    let error = Model::load_layers(&device, &decoder, &files, 0..1).unwrap_err();
    assert!(matches!(error, ModelLoadError::MixedExperts(_)), "{error}");
}

/// Returns a model with one Gated DeltaNet of this shape, and one attention layer.
fn with_delta_net(value_heads: u32, [key_width, value_width]: [u32; 2], taps: u32) -> Trial {
    let mut trial = sample("Gated DeltaNet");
    let Decoder { layers, features, .. } = &mut trial.decoder;
    (*layers, features.layer_kinds) = (2, vec![0, 1]);
    let (key_heads, is_converted) = (1, false);
    let net = DeltaNet { key_heads, value_heads, key_width, value_width, taps, is_converted };
    features.extensions.mixers[0] = Mixer::DeltaNet(net);
    trial
}

#[test]
fn a_gated_delta_net_with_more_warps_than_multiprocessors() {
    let trial = with_delta_net(40, [128, 128], 4);
    check_file("160 warps", (&trial.decoder, &trial.weights()), 2);
}

#[test]
fn checkpoints_within_a_chunk_continue_like_the_chunk() {
    // The first shape has its state in registers, and the last spans several segments and blocks in shared memory.
    for (key_width, value_width, taps) in [(128, 40, 4), (3, 5, 1), (200, 33, 8)] {
        let trial = with_delta_net(2, [key_width, value_width], taps);
        let (file, text) = (trial.weights(), tokens(3, 38));
        assert_agreement(&format!("keys of {key_width}"), |device| {
            let mut model = load(device, &trial.decoder, &file);
            let [early, late, end, next] = states(&mut model);
            let checkpoints = [(2, &early), (37, &late)]
                .map(|(position, pages)| StateCheckpoint { position, pages: pages.clone() });
            let mut whole =
                SequenceChunk { outputs: 36, ..chunk((&text[..37], 0), &[0], [&[], &end]) };
            whole.state.checkpoints = &checkpoints;
            let all = logits(&mut model, &[whole]);
            let [from_end, from_late, from_early] =
                [(37, &end), (37, &late), (2, &early)].map(|(at, from)| {
                    logits(&mut model, &[chunk((&text[at..=at], at), &[0], [from, &next])])
                });
            assert!(from_late == from_end && from_early == all[37..74]);
            (all, from_end)
        });
    }
}

#[test]
fn an_engine_resumes_from_the_prefix_cache_and_discards_wrong_guesses() {
    let mut trial = sample("Gated DeltaNet");
    let Decoder { layers, positions, features, .. } = &mut trial.decoder;
    (*layers, *positions, features.layer_kinds) = (2, 200, vec![0, 1]);
    let history = [7, 7, 7, 7, 8].repeat(17);
    let request = |ending: &[u32], tokens_max| {
        // A bias towards three tokens makes the text repeat itself, but not exactly.
        let mut request = greedy([&history, ending].concat(), tokens_max);
        request.sampling.temperature = 1.0;
        request.sampling.logit_bias = vec![(7, 12.0), (8, 9.0), (9, 8.0)];
        request
    };
    assert_agreement("turns", |device| {
        let model = load(device, &trial.decoder, &trial.weights());
        let mut engine = InferenceEngine::new(model, thread_pool(), LIMITS).unwrap();
        let [(first, _), (second, steps)] = [request(&[1], 1), request(&[7, 7], 50)].map(|one| {
            engine.submit(one).unwrap();
            drain(&mut engine)
        });
        assert!(second[0].0 == 64 && (20..50).contains(&steps), "{second:?} in {steps} steps");
        (first, second)
    });
}

#[test]
fn stages_pass_the_same_hidden_states() {
    // The last layer of the second model takes its keys and values from the first stage.
    for trial in [sample("a shared expert"), sample("channels")] {
        let (files, text) = ([trial.weights()], tokens(4, 5));
        assert_agreement(&trial.name, |device| {
            let mut stages = [0..1, 1..2, 2..3].map(|layers| {
                let mut model = Model::load_layers(device, &trial.decoder, &files, layers).unwrap();
                (states::<2>(&mut model), model)
            });
            let (mut thread_pool, mut throttle, mut found) =
                (thread_pool(), Unthrottled, Vec::new());
            let scope = &mut thread_pool.scope(&mut throttle);
            for (pass, part) in [0..4, 4..5].into_iter().enumerate() {
                let mut input: Option<Vec<f32>> = None;
                for (states, model) in &mut stages {
                    let states = [&states[pass][..], &states[1 - pass]];
                    let batch = [chunk((&text[part.clone()], part.start), &[0], states)];
                    model.forward(scope, &batch, input.as_deref()).unwrap();
                    let [hidden, update] = model.hidden_states().unwrap();
                    found.extend([bits(hidden), bits(update)]);
                    input = Some(hidden.to_vec());
                }
                found.push(bits(stages[2].1.logits(scope, &[0]).unwrap()));
            }
            found
        });
    }
}

#[test]
fn no_step_allocates_and_decoding_replays_one_graph_whatever_the_routes() {
    let Some(driver) = driver() else { return };
    let device = ComputeDevice::Gpu(mock_gpu(&driver));
    for name in
        ["scaled queries", "a shared expert", "experts beside a dense network", "experts in MXFP4"]
    {
        let trial = Trial { has_adapter: true, lengths: vec![4, 1], ..sample(name) };
        let (mut engine, mut step) = (trial.engine(&device, 2).unwrap(), 0);
        // The last request scores its prompt, and is decoded alone from step 2 on. That step may compare
        // the variants of its new products, and the next one is launched directly.
        engine
            .submit(GenerationRequest { scores_prompt: true, ..greedy(tokens(5, 7), 7) })
            .unwrap();
        while !engine.is_idle() {
            let before = driver.traffic().unwrap();
            engine.step(&mut Unthrottled).unwrap();
            let after = driver.traffic().unwrap();
            assert_eq!(after.allocations, before.allocations, "{name}, step {step}");
            let found = [
                after.synchronisations - before.synchronisations,
                after.launches - before.launches,
                after.node_updates - before.node_updates,
            ];
            let is_replayed = matches!(found, [1, 1..=3, 0]);
            assert!(step < 4 || is_replayed, "{name}, step {step}: {found:?}");
            step += 1;
        }
        assert_eq!(step, 7);
    }
}

#[test]
fn a_small_cache_still_holds_one_context_with_its_states() {
    let trial = Trial { lengths: vec![2], ..sample("a shared expert") };
    let Some(driver) = driver() else { return };
    let device = ComputeDevice::Gpu(mock_gpu(&driver));
    let start = |bytes: u64| {
        driver.inject(&format!("memory {bytes}")).unwrap();
        trial.engine(&device, 1)
    };
    // The search ends with hardly more memory than the engine needs.
    let (mut failing, mut working) = (0, 64 << 20);
    while working - failing > 1_024 {
        let middle = u64::midpoint(failing, working);
        match start(middle) {
            Ok(_) => working = middle,
            Err(DeviceError::OutOfMemory) => failing = middle,
            Err(error) => panic!("{error}"),
        }
    }
    let mut engine = start(working).unwrap();
    let mut expected = trial.engine(&ComputeDevice::Cpu, 1).unwrap();
    assert_eq!(engine.step(&mut Unthrottled), expected.step(&mut Unthrottled));
    assert!(engine.is_idle());
}
