//! Test fixtures: small LoRA jobs, and a client that relays micro-batches between their stages.

use crate::{
    rounds::run::TrainingRun,
    steps::pipeline::{PipelineTrainer, Sequence},
    tokens::TokenDataset,
    transformer::{
        ExamplePlace, StepOutcome, Transformer, WeightFile,
        stage::{BackwardStart, Stage, StageInput},
        tests::support::{Tensor, Texts, file, spec},
    },
};
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, ThreadPool},
};
use matrixai_protocol::{
    Hash,
    language::{Decoder, E12, LanguageSpec, Projection},
    philox::Draw,
    spec::TrainingSpec,
};
use matrixai_training::Context;
use std::ops::Range;

pub(super) const STEPS: u32 = 4;

pub(super) struct Job {
    pub(super) context: Context,
    pub(super) tokens: TokenDataset,
}

/// The stages of a model, each with its range of layers.
pub(super) struct Pipeline(pub(super) Vec<(Range<usize>, Stage)>);

/// A micro-batch on its way through the stages.
struct InFlight {
    sequence: Sequence,
    place: ExamplePlace,
    /// The outputs of the stages that the forward pass has left.
    hidden: Vec<Vec<f32>>,
    /// The incoming gradient, once the backward pass has begun.
    gradient: Option<Vec<f32>>,
}

/// Returns the spec of a LoRA job with gradient clipping and a changing learning rate.
pub(super) fn language(decoder: &Decoder, targets: &[Projection]) -> LanguageSpec {
    let mut language = spec(decoder.clone(), 1, targets);
    language.optimiser.clip_norm_e12 = E12 / 10;
    language.schedule.peak_e12 = E12 / 50;
    (language.schedule.steps, language.schedule.warmup_steps) = (STEPS, 2);
    language.watched = 2;
    language
}

pub(super) fn weight_files(tensors: &[Tensor]) -> Vec<WeightFile> {
    vec![file(tensors).into()]
}

impl Job {
    /// Builds a job with batches of 3 from texts of these lengths, of which the last two are the
    /// validation set.
    pub(super) fn new(language: LanguageSpec, lengths: &[usize]) -> Self {
        let texts = Texts::new(&language.decoder, lengths);
        let tokens = TokenDataset::new(texts.batch(), 2, [9; 32]).unwrap();
        let spec =
            TrainingSpec::of_language(language, &tokens.to_bytes(), 3, 7).step_synchronous(true, 8);
        Self { context: Context { spec, job: [0; 20], beacon: [0; 32] }, tokens }
    }

    pub(super) fn run(&self) -> TrainingRun<'_> {
        TrainingRun::new(&self.context, &self.tokens)
    }

    pub(super) fn whole(&self, base: &[WeightFile], adapter: Option<&WeightFile>) -> Transformer {
        let run = self.run();
        Transformer::from_files(run.language, base, adapter, &run.weights_seed(), 1).unwrap()
    }

    pub(super) fn trainer(&self) -> PipelineTrainer<'_> {
        PipelineTrainer::new(self.run(), None, 1).unwrap()
    }

    pub(super) fn stage(&self, base: &[WeightFile], layers: Range<usize>) -> Stage {
        let thread_pool = ThreadPool::new(InstructionSet::fastest(), 2);
        Stage::load(self.run().language, base, layers, thread_pool).unwrap()
    }

    /// Loads the stages between consecutive `bounds`, each from the files that `base` gives it.
    pub(super) fn pipeline(
        &self,
        bounds: &[usize],
        base: impl Fn(&Range<usize>) -> Vec<WeightFile>,
    ) -> Pipeline {
        let ranges = bounds.windows(2).map(|pair| pair[0]..pair[1]);
        Pipeline(
            ranges.map(|layers| (layers.clone(), self.stage(&base(&layers), layers))).collect(),
        )
    }
}

impl Pipeline {
    pub(super) fn send_adapters(&mut self, trainer: &PipelineTrainer<'_>) {
        for (layers, stage) in &mut self.0 {
            stage.set_adapter(&trainer.stage_adapter(layers.clone()).unwrap()).unwrap();
        }
    }

    /// Takes a step with all micro-batches in flight, of which `rng` picks the next one to advance.
    /// Returns the witnesses of all calls too.
    pub(super) fn step(
        &mut self,
        trainer: &mut PipelineTrainer<'_>,
        rng: &mut Draw,
    ) -> (StepOutcome, Vec<Hash>) {
        self.send_adapters(trainer);
        let start =
            |(sequence, place)| InFlight { sequence, place, hidden: Vec::new(), gradient: None };
        let mut in_flight: Vec<_> = trainer.micro_batches().into_iter().map(start).collect();
        let mut pending: Vec<_> = (self.0.iter())
            .map(|(_, stage)| (Vec::new(), vec![0; stage.trainable_parameters()]))
            .collect();
        let (last, mut witnesses) = (self.0.len() - 1, Vec::new());
        while !in_flight.is_empty() {
            let chosen = rng.below(in_flight.len() as u64) as usize;
            let InFlight { sequence, place, hidden, gradient } = &mut in_flight[chosen];
            let index = hidden.len();
            let ((layers, stage), (places, sums)) = (&mut self.0[index], &mut pending[index]);
            let input = input(sequence, hidden.last());
            if gradient.is_none() && index < last {
                let output = stage.forward(input, &mut Unthrottled).unwrap();
                hidden.push(output.hidden);
                witnesses.push(output.witness);
                continue;
            }
            let targets = BackwardStart::Targets(&sequence.targets);
            let start = gradient.as_deref().map_or(targets, BackwardStart::Gradient);
            let output = stage.backward(input, start, *place, sums, &mut Unthrottled).unwrap();
            witnesses.push(output.witness);
            places.push(*place);
            // A machine may send its sum after any number of micro-batches.
            if rng.below(2) == 0 {
                trainer.add_gradients(layers.clone(), &std::mem::take(places), sums).unwrap();
                sums.fill(0);
            }
            if let Some(loss) = output.loss {
                trainer.add_loss(*place, loss).unwrap();
            }
            *gradient = Some(output.gradient);
            if hidden.pop().is_none() {
                in_flight.swap_remove(chosen);
            }
        }
        for ((layers, _), (places, sums)) in self.0.iter().zip(pending) {
            trainer.add_gradients(layers.clone(), &places, &sums).unwrap();
        }
        (trainer.finish_step().unwrap(), witnesses)
    }

    pub(super) fn validation_loss(&mut self, trainer: &PipelineTrainer<'_>) -> f64 {
        self.send_adapters(trainer);
        let ((_, last), earlier) = self.0.split_last_mut().unwrap();
        let loss = |sequence: &Sequence| {
            let hidden = earlier.iter_mut().fold(None, |hidden, (_, stage)| {
                let output = stage.forward(input(sequence, hidden.as_ref()), &mut Unthrottled);
                Some(output.unwrap().hidden)
            });
            let input = input(sequence, hidden.as_ref());
            last.loss(input, &sequence.targets, &mut Unthrottled).unwrap().loss
        };
        let losses: Vec<f64> = trainer.validation_sequences().iter().map(loss).collect();
        trainer.validation_loss(&losses).unwrap()
    }
}

fn input<'a>(sequence: &'a Sequence, hidden: Option<&'a Vec<f32>>) -> StageInput<'a> {
    hidden.map_or(StageInput::Tokens(&sequence.tokens), |hidden| StageInput::Hidden(hidden))
}
