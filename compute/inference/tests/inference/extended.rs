//! Decoders with extended layers give the same bits in training, in any batch, from the prefix cache and in stages.

use crate::{
    agreement::check_in_precision,
    invariance::{SETTINGS, answers_of, hash},
    support::{LIMITS, Transcript, answer, greedy, lora, random_file, run, thread_pool, tokens},
};
use matrixai_inference::{
    EngineEvent, EngineLimits, GenerationRequest, InferenceEngine, Model, StageEngine, StageEvent,
    kv_cache_bytes,
};
use matrixai_kernels::{
    Stopped, Throttle, Unthrottled, exact::InstructionSet, gpu::exact::ComputeDevice,
};
use matrixai_model::{
    WeightFile,
    plan::{Plan, TensorInfo},
    samples::{dense_decoders, mixtures, random_safetensors},
};
use matrixai_protocol::language::{Decoder, Precision, Projection};

fn all_decoders() -> Vec<(&'static str, Decoder)> {
    [dense_decoders(), mixtures()].concat()
}

fn file(decoder: &Decoder) -> WeightFile {
    random_safetensors(&Plan::new(decoder, None).tensors, 0).into()
}

fn hybrid() -> Decoder {
    dense_decoders().swap_remove(1).1
}

fn engine(decoder: &Decoder, limits: EngineLimits) -> InferenceEngine {
    InferenceEngine::new(Model::load(decoder, &[file(decoder)]).unwrap(), thread_pool(2), limits)
        .unwrap()
}

#[test]
fn a_decoder_counts_the_parameters_that_its_plan_lists() {
    // The plan of MXFP4 counts bytes.
    for (name, decoder) in all_decoders().into_iter().filter(|(name, _)| !name.contains("MXFP4")) {
        let listed: usize =
            Plan::new(&decoder, None).tensors.iter().map(|tensor| tensor.range.len()).sum();
        assert_eq!(decoder.parameters(), listed as u64, "{name}");
    }
}

#[test]
fn extended_layers_have_the_logits_of_training() {
    for (_, decoder) in dense_decoders() {
        Precision::ALL
            .into_iter()
            .for_each(|precision| check_in_precision(&file(&decoder), &decoder, precision));
    }
}

#[test]
fn no_answer_depends_on_batches_threads_preemption_or_the_prefix_cache() {
    let mut hashes = Vec::new();
    for (name, decoder) in all_decoders() {
        let count = if name == "Gated DeltaNet" { 300 } else { 40 };
        let answers = |simd, setting, count| {
            answers_of(
                (&decoder, &file(&decoder)),
                [Projection::Query, Projection::Output],
                simd,
                setting,
                count,
            )
        };
        let expected = answers(InstructionSet::fastest(), SETTINGS[0], count);
        for setting in &SETTINGS[1..] {
            assert_eq!(
                hash(&answers(InstructionSet::fastest(), *setting, count)),
                hash(&expected),
                "{name} {setting:?}"
            );
        }
        for simd in InstructionSet::available().skip(1) {
            assert_eq!(
                hash(&answers(simd, SETTINGS[2], 4)),
                hash(&expected[..4]),
                "{name} {simd:?}"
            );
        }
        hashes.extend(expected);
    }
    assert_eq!(hash(&hashes), "1a2029358ac861c6f4ec1c569d4a9685896001368734626525bb6821a21b9df6");
}

#[test]
fn a_second_turn_resumes_shortly_before_the_end_of_the_first_prompt() {
    let limits = EngineLimits { context: 4_096, ..LIMITS };
    let (history, mut cached) = (tokens(0, 2_690), engine(&hybrid(), limits));
    // The template ends the first prompt with an opening tag, and drops that tag and the reasoning later.
    let first = [&history[..], &[1, 2]].concat();
    let second = [&history[..], &tokens(1, 40)].concat();
    let edited = [&history[..2_300], &tokens(2, 9)].concat();
    let again = [&history[..2_300], &tokens(3, 9)].concat();
    for (prompt, reused) in [(first, 0), (second, 2_624), (edited, 1_792), (again, 2_240)] {
        let mut turn = run(&mut cached, [greedy(prompt.clone(), 150)]);
        assert_eq!(turn.finished[0].1, reused);
        let mut fresh = engine(&hybrid(), EngineLimits { reuses_prefixes: false, ..limits });
        assert_eq!(turn.answers.pop_first().unwrap().1, answer(&mut fresh, greedy(prompt, 150)));
    }
}

#[test]
fn requests_that_arrive_together_share_their_system_prompt_from_the_third_on() {
    let requests = (0..6).map(|seed| greedy([tokens(9, 200), tokens(seed, 150)].concat(), 2));
    let finished = run(&mut engine(&hybrid(), LIMITS), requests).finished;
    assert_eq!(
        Vec::from_iter(finished.iter().map(|(_, cached)| *cached)),
        [0, 0, 128, 192, 192, 192]
    );
}

#[test]
fn the_memory_of_one_context_suffices_for_any_requests() {
    let limits = EngineLimits { kv_cache_bytes: kv_cache_bytes(&hybrid(), 256), ..LIMITS };
    let requests = || (0..5).map(|seed| greedy(tokens(seed % 2, 50 * seed as usize + 1), 55));
    let mut small = engine(&hybrid(), limits);
    assert_eq!(small.limits().context, 256);
    assert_eq!(
        run(&mut small, requests()).answers,
        run(&mut engine(&hybrid(), LIMITS), requests()).answers
    );
}

/// Cancels after a number of ticks, which grows so that every part of a pass is interrupted once.
struct Impatient {
    left: usize,
    patience: usize,
}

impl Throttle for Impatient {
    fn tick(&mut self) -> Result<(), Stopped> {
        if self.left == 0 {
            self.patience += 1;
            self.left = self.patience % 7;
            return Err(Stopped);
        }
        self.left -= 1;
        Ok(())
    }

    fn threads(&self) -> usize {
        2
    }
}

#[test]
fn wrong_guesses_and_cancelled_passes_leave_a_recurrent_state_intact() {
    // A bias towards three tokens makes the text repeat itself, but not exactly.
    let request = |seed| {
        let mut request = greedy([7, 7, 7, 7, 8].repeat(12), 200);
        (request.sampling.temperature, request.sampling.seed) = (1.0, seed);
        request.sampling.logit_bias = vec![(7, 12.0), (8, 9.0), (9, 8.0)];
        request
    };
    let (mut guessing, mut steps) = (engine(&hybrid(), LIMITS), 0);
    let expected =
        run(&mut engine(&hybrid(), LIMITS).without_speculation(), (0..2).map(request)).answers;
    let (mut transcript, mut throttle) =
        (Transcript::default(), Impatient { left: 0, patience: 0 });
    for seed in 0..2 {
        guessing.submit(request(seed)).unwrap();
    }
    while !guessing.is_idle() {
        transcript.step(&mut guessing, &mut throttle);
        steps += 1;
    }
    assert_eq!(transcript.answers, expected);
    assert!(
        transcript.stopped_steps > 10 && steps - transcript.stopped_steps < 190,
        "{steps} steps"
    );
}

#[test]
fn stages_give_the_answer_of_the_whole_model() {
    for (name, decoder) in all_decoders() {
        let (files, adapter) = ([file(&decoder)], lora(2, &[Projection::Query]));
        let load = |layers| {
            let mut model =
                Model::load_layers(&ComputeDevice::Cpu, &decoder, &files, layers).unwrap();
            let id = model.add_adapter(&adapter, &random_file(&decoder, Some(&adapter))).unwrap();
            (model, GenerationRequest { adapter: Some(id), ..greedy(tokens(5, 130), 4) })
        };
        let (whole, request) = load(0..3);
        let expected =
            answer(&mut InferenceEngine::new(whole, thread_pool(1), LIMITS).unwrap(), request)
                .logits_hash;
        for ranges in [&[0..1, 1..2, 2..3][..], &[0..2, 2..3], &[0..1, 1..3]] {
            let start = |(model, request)| {
                let mut stage = StageEngine::new(model, thread_pool(2), LIMITS).unwrap();
                (stage.start(request).unwrap(), stage)
            };
            let (mut stages, mut found) =
                (Vec::from_iter(ranges.iter().cloned().map(load).map(start)), None);
            for index in (0..ranges.len()).cycle().take(40) {
                for event in stages[index].1.step(&mut Unthrottled).unwrap() {
                    match event {
                        StageEvent::Hidden { request, rows } => {
                            stages[index + 1].1.push_hidden(request, &rows).unwrap()
                        }
                        StageEvent::Answer(EngineEvent::Token { request, token }) => {
                            stages[0].1.push_tokens(request, &[token.id]).unwrap()
                        }
                        StageEvent::Answer(EngineEvent::Finished { logits_hash, .. }) => {
                            found = Some(logits_hash)
                        }
                        StageEvent::Answer(EngineEvent::Prompt { .. }) => {}
                    }
                }
            }
            assert_eq!(found, Some(expected), "{name} in {ranges:?}");
        }
    }
}

#[test]
fn only_a_multimodal_models_other_towers_are_skipped() {
    let decoder = dense_decoders().swap_remove(0).1;
    let with = |extra: &str| {
        let mut tensors = Plan::new(&decoder, None).tensors;
        tensors.push(TensorInfo { name: extra.to_owned(), ..tensors[1].clone() });
        // Files of transformers 4 have the prefixes in the other order.
        tensors.iter_mut().for_each(|of| {
            of.name = of.name.replace("model.language_model.", "language_model.model.")
        });
        Model::load(&decoder, &[random_safetensors(&tensors, 0).into()])
            .map(drop)
            .map_err(|error| error.to_string())
    };
    assert_eq!(with("vision_tower.encoder.weight"), Ok(()));
    assert!(with("model.language_model.extra.weight").unwrap_err().contains("extra.weight"));
}
