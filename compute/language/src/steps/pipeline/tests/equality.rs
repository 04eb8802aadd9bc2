//! Tests that pipeline stages compute the bits of one machine, from their own tensors alone.

use super::fixtures::{Job, Pipeline, STEPS, language, weight_files};
use crate::{
    steps::{LocalTrainer, checkpoint::StepCheckpoint, pipeline::PipelineTrainer},
    transformer::{
        ExamplePlace, ModelLoadError, WeightFile,
        stage::{BackwardStart, Stage, StageError, StageInput},
        tests::support::{Tensor, bytes, gemma, gpt2, llama, noise, phi, tensors},
    },
};
use matrixai_kernels::{
    Stopped, Throttle, Unthrottled,
    exact::{InstructionSet, ThreadPool, WeightFormat},
};
use matrixai_model::{gguf, plan::HEAD_NAME};
use matrixai_protocol::{
    language::{Decoder, ModelFile, Projection::*},
    philox::Draw,
    steps::BLOCK_VALUES,
};
use std::{collections::BTreeSet, ops::Range};

const LENGTHS: [usize; 7] = [33, 1, 16, 7, 21, 9, 12];
const SPLITS: [&[usize]; 4] = [&[0, 3], &[0, 1, 3], &[0, 2, 3], &[0, 1, 2, 3]];

fn three_layers(mut decoder: Decoder) -> Decoder {
    let kinds = &mut decoder.features.layer_kinds;
    kinds.extend(kinds.first().copied());
    Decoder { layers: 3, ..decoder }
}

/// Compares the losses, the weights and the optimiser's state after every step.
fn check(job: &Job, base: &[WeightFile], adapter: Option<&WeightFile>, mut pipeline: Pipeline) {
    let (mut whole, mut local) = (job.whole(base, adapter), LocalTrainer::new(job.run()));
    let mut trainer = PipelineTrainer::new(job.run(), adapter, 2).unwrap();
    let (mut rng, [_, validation]) = (Draw::new(&[3; 32], 0), job.run().eval_examples());
    for step in 0..STEPS {
        let before = trainer.trained().to_vec();
        let wanted = local.step(&mut whole, step, &mut Unthrottled).unwrap();
        assert_eq!(pipeline.step(&mut trainer, &mut rng).0, wanted, "step {step}");
        assert!(trainer.checkpoint() == StepCheckpoint::of(&whole), "step {step}");
        assert!(wanted.finite && trainer.trained() != before);
        let loss = whole.loss(&validation, &mut Unthrottled).unwrap();
        assert_eq!(pipeline.validation_loss(&trainer), loss);
    }
    assert!(trainer.to_safetensors() == whole.to_safetensors());
}

/// Overwrites every tensor that a range of three layers does not need with NaNs.
fn only_layers(tensors: &[Tensor], layers: &Range<usize>, is_tied: bool) -> Vec<WeightFile> {
    let (is_first, is_last) = (layers.start == 0, layers.end == 3);
    let mut tensors = tensors.to_vec();
    for Tensor { name, bytes, .. } in &mut tensors {
        let is_needed = match name.split('.').find_map(|part| part.parse::<usize>().ok()) {
            Some(layer) => layers.contains(&layer),
            None if name.contains("wpe") => is_first,
            None if name.contains("wte") || name.contains("embed") => {
                is_first || (is_last && is_tied)
            }
            None => is_last && !(is_tied && name == HEAD_NAME),
        };
        if !is_needed {
            bytes.fill(0xFF);
        }
    }
    weight_files(&tensors)
}

#[test]
fn every_split_trains_like_one_machine_without_the_bytes_of_other_layers() {
    for (decoder, targets) in [
        (llama(), llama().projections()),
        (Decoder { tied: false, ..llama() }, vec![Value]),
        (gpt2(), gpt2().projections()),
        (gemma(), gemma().projections()),
        (phi(), vec![Query, Up]),
    ] {
        let decoder = three_layers(decoder);
        let (job, tensors) = (Job::new(language(&decoder, &targets), &LENGTHS), tensors(&decoder));
        for bounds in SPLITS {
            let stages = job.pipeline(bounds, |layers| only_layers(&tensors, layers, decoder.tied));
            check(&job, &weight_files(&tensors), None, stages);
        }
    }
}

#[test]
fn a_stage_does_not_read_the_second_copy_of_a_tied_matrix() {
    let decoder = three_layers(llama());
    let (job, mut tensors) = (Job::new(language(&decoder, &[Down]), &LENGTHS), tensors(&decoder));
    let embedding = tensors.iter().find(|tensor| tensor.name.contains("embed")).unwrap();
    tensors.push(Tensor { name: HEAD_NAME.into(), ..embedding.clone() });
    let stages = job.pipeline(&[0, 1, 2, 3], |layers| only_layers(&tensors, layers, true));
    check(&job, &weight_files(&tensors), None, stages);
}

#[test]
fn a_stage_checks_its_own_weights() {
    let decoder = three_layers(llama());
    let files = only_layers(&tensors(&decoder), &(1..2), true);
    let thread_pool = ThreadPool::new(InstructionSet::fastest(), 1);
    let loaded = Stage::load(&language(&decoder, &[Down]), &files, 1..3, thread_pool);
    assert!(matches!(loaded, Err(ModelLoadError::NotFinite(_))));
}

#[test]
fn long_sequences_and_adapters_of_several_blocks() {
    let decoder = three_layers(Decoder { inner: 301, ..llama() });
    let mut language = language(&decoder, &decoder.projections());
    language.lora.as_mut().unwrap().rank = 63;
    assert!(language.trainable_parameters() * 2 / 3 > BLOCK_VALUES as u64);
    let job = Job::new(language, &[600, 257, 5, 300, 290]);
    let base = weight_files(&tensors(&decoder));
    check(&job, &base, None, job.pipeline(&[0, 1, 3], |_| base.clone()));
}

#[test]
fn a_quantised_gguf_model() {
    let decoder = Decoder { width: 32, head_width: 8, inner: 64, ..three_layers(llama()) };
    let writer = gguf::random_model("llama", &decoder, WeightFormat::Q8_0, 1).unwrap();
    let base = vec![WeightFile::from(writer.finish())];
    let job = Job::new(language(&gguf::decoder(&base[0]).unwrap(), &[Query, Key, Down]), &LENGTHS);
    check(&job, &base, None, job.pipeline(&[0, 1, 2, 3], |_| base.clone()));
}

#[test]
fn training_continues_from_an_adapter_file() {
    let (mut language, base) = (language(&llama(), &[Key, Up]), weight_files(&tensors(&llama())));
    let mut earlier = Job::new(language.clone(), &LENGTHS).whole(&base, None);
    earlier.set_parameters(&noise(5, earlier.trained().len()));
    let file = ModelFile { name: "adapter_model.safetensors".into(), sha256: [0; 32], bytes: 1 };
    language.lora.as_mut().unwrap().start = Some(file);
    let job = Job::new(language, &LENGTHS);
    assert!(PipelineTrainer::new(job.run(), None, 1).is_err());
    let adapter = WeightFile::from(earlier.to_safetensors());
    check(&job, &base, Some(&adapter), job.pipeline(&[0, 1, 2], |_| base.clone()));
}

#[test]
fn every_machine_and_the_split_may_change_between_steps() {
    let decoder = three_layers(gemma());
    let job = Job::new(language(&decoder, &[Query, Down]), &LENGTHS);
    let (base, mut rng) = (weight_files(&tensors(&decoder)), Draw::new(&[4; 32], 0));
    let mut saved = job.trainer().checkpoint();
    for (step, bounds) in (0..STEPS).zip(SPLITS) {
        let mut trainer = job.trainer();
        trainer.restore(step, &saved).unwrap();
        // A false result is discarded before the step is computed properly.
        let (place, sums) = (trainer.micro_batches()[0].1, vec![9; trainer.trained().len()]);
        trainer.add_gradients(0..3, &[place], &sums).unwrap();
        trainer.add_loss(place, 1.0).unwrap();
        trainer.restart_step();
        job.pipeline(bounds, |_| base.clone()).step(&mut trainer, &mut rng);
        saved = trainer.checkpoint();
    }
    let mut whole = job.whole(&base, None);
    assert!(
        saved == LocalTrainer::new(job.run()).segment(&mut whole, 0, &mut Unthrottled).unwrap()
    );
}

#[test]
fn activations_that_overflow_diverge_as_on_one_machine() {
    let mut tensors = tensors(&llama());
    for tensor in tensors.iter_mut().filter(|tensor| tensor.name.contains("0.mlp")) {
        tensor.bytes = bytes(&vec![1e30; tensor.bytes.len() / 4]);
    }
    let (job, base) = (Job::new(language(&llama(), &[Up]), &LENGTHS), weight_files(&tensors));
    let (mut whole, mut trainer) = (job.whole(&base, None), job.trainer());
    let wanted = LocalTrainer::new(job.run()).step(&mut whole, 0, &mut Unthrottled).unwrap();
    let mut pipeline = job.pipeline(&[0, 1, 2], |_| base.clone());
    let (outcome, _) = pipeline.step(&mut trainer, &mut Draw::new(&[5; 32], 0));
    assert!(wanted.loss.is_nan() && outcome.loss.is_nan());
    assert!(trainer.checkpoint() == StepCheckpoint::of(&whole));
}

#[test]
fn witnesses_differ_between_calls_but_not_between_instruction_sets() {
    let decoder = three_layers(gemma());
    let job = Job::new(language(&decoder, &decoder.projections()), &LENGTHS);
    let base = weight_files(&tensors(&decoder));
    let witnesses = |instructions| {
        let stage = |layer: usize| {
            let (layers, thread_pool) = (layer..layer + 1, ThreadPool::new(instructions, 1));
            (layers.clone(), Stage::load(job.run().language, &base, layers, thread_pool).unwrap())
        };
        let mut pipeline = Pipeline((0..3).map(stage).collect());
        let (mut trainer, mut rng) = (job.trainer(), Draw::new(&[6; 32], 0));
        [(); 2].map(|()| pipeline.step(&mut trainer, &mut rng).1).concat()
    };
    let wanted = witnesses(InstructionSet::fastest());
    // Two steps have three micro-batches, with two forward and three backward calls each.
    assert_eq!(wanted.iter().collect::<BTreeSet<_>>().len(), 2 * 3 * 5);
    assert!(InstructionSet::available().all(|instructions| witnesses(instructions) == wanted));
}

/// A throttle that cancels after a number of ticks.
struct Countdown(usize);

impl Throttle for Countdown {
    fn tick(&mut self) -> Result<(), Stopped> {
        self.0 = self.0.checked_sub(1).ok_or(Stopped)?;
        Ok(())
    }

    fn threads(&self) -> usize {
        1
    }
}

#[test]
fn a_call_depends_on_its_arguments_but_not_on_earlier_or_cancelled_calls() {
    let decoder = three_layers(Decoder { inner: 1501, ..llama() });
    let job = Job::new(language(&decoder, &decoder.projections()), &LENGTHS);
    let base = weight_files(&tensors(&decoder));
    let adapter = job.trainer().stage_adapter(1..2).unwrap();
    let [hidden, gradient, other] = [1, 2, 3].map(|seed| noise(seed, 600 * 19));
    let backward = |stage: &mut Stage, gradient: &[f32], throttle: &mut dyn Throttle| {
        let place = ExamplePlace { step: 0, position: 1, examples: 3, loss_tokens: 40 };
        let (input, start) = (StageInput::Hidden(&hidden), BackwardStart::Gradient(gradient));
        let mut sums = vec![0; stage.trainable_parameters()];
        stage.backward(input, start, place, &mut sums, throttle).map(|output| (output, sums))
    };
    let [mut used, mut verifier] = [(); 2].map(|()| job.stage(&base, 1..2));
    used.set_adapter(&adapter).unwrap();
    verifier.set_adapter(&adapter).unwrap();
    let wanted = backward(&mut verifier, &gradient, &mut Unthrottled).unwrap();
    let mut ticks = 0;
    let finished = loop {
        match backward(&mut used, &other, &mut Countdown(ticks)) {
            Ok((output, _)) => break output,
            Err(error) => assert_eq!(error, StageError::Stopped(Stopped)),
        }
        used.forward(StageInput::Hidden(&other[..19]), &mut Unthrottled).unwrap();
        assert!(backward(&mut used, &gradient, &mut Unthrottled).unwrap() == wanted);
        ticks += 1 + ticks / 4;
    };
    assert!(ticks > 2, "the call was cancelled only {ticks} times");
    assert_ne!(finished.witness, wanted.0.witness);
}
