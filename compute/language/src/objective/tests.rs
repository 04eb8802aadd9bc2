//! Tests of both objectives on small models with random weights.
#![allow(clippy::unwrap_used)]

use super::{groups::advantages, *};
use crate::{
    rounds::run::TrainingRun,
    steps::{LocalTrainer, apply, checkpoint::StepCheckpoint, share::Share},
    tokens::{Example, PromptRecord, RewardData, TokenDataset},
    transformer::{
        Transformer, initial_weights,
        tests::support::{SEED, Tensor, file, gemma, gpt2, llama, noise, phi, spec},
        units::draw_token,
    },
    tree::TokenTree,
};
use matrixai_kernels::{Unthrottled, exact::InstructionSet};
use matrixai_protocol::{
    language::{Decoder, E12, GroupSettings, Precision},
    philox::Draw,
    spec::TrainingSpec,
};
use matrixai_rewards::{ONE_E6, RewardRule, Rewards, WeightedReward};
use matrixai_training::Context;

const DPO: Objective = Objective::Dpo { beta_e12: E12 / 10 };
const GRPO: Objective = Objective::Grpo(GroupSettings { group: 6, max_tokens: 5, fuel: 0 });

struct Job {
    context: Context,
    tokens: TokenDataset,
    base: Vec<u8>,
}

/// Builds a job whose prompts end before, at and after the end of a page of the KV cache. A pair prefers
/// token 1 to token 2, and a completion is rewarded if it begins with one of the first eight tokens.
fn job(decoder: Decoder, objective: Objective, precision: Precision, rule: RewardRule) -> Job {
    let example = |(seed, length): (u32, usize)| -> (Vec<u32>, Vec<bool>) {
        let prompt: Vec<u32> =
            noise(seed, length).iter().map(|x| (x.abs() * 1e6) as u32 % 37).collect();
        let rest = match objective {
            Objective::Dpo { .. } => {
                vec![(1, true), (7, true), (prompt[length - 1], false), (2, true)]
            }
            Objective::Sft | Objective::Grpo(_) => vec![(0, true)],
        };
        prompt.into_iter().map(|id| (id, false)).chain(rest).unzip()
    };
    let examples: Vec<_> = (1..).zip([1, 3, 62, 64, 70, 5, 8, 4]).map(example).collect();
    let examples = examples.iter().map(|(ids, loss_mask)| Example { ids, loss_mask });
    let mut tokens = TokenDataset::new(examples, 0, [0; 32]).unwrap();
    if objective.groups().is_some() {
        let rewards = Rewards::new(vec![WeightedReward { weight_e6: ONE_E6, rule }], None).unwrap();
        let records = vec![PromptRecord { json: "{}", title: "title", answers: vec!["a"] }; 8];
        let texts = (0..37).map(|id| if id < 8 { "a" } else { "b" });
        tokens = tokens
            .with_reward_data(RewardData::new(rewards, records, texts, vec![35, 36]).unwrap())
            .unwrap();
    }
    let mut language = spec(decoder.clone(), 1, &decoder.projections());
    (language.options.objective, language.options.precision) = (objective, precision);
    (language.sequence, language.mean_tokens, language.watched) = (80, tokens.mean_tokens(), 8);
    (language.schedule.peak_e12, language.schedule.steps) = (E12 / 50, 64);
    let (layout, weights) = initial_weights(&decoder, &SEED);
    let tensors = layout.into_iter().map(|of| Tensor {
        // Larger weights than the initial ones let an adapter change the logits.
        bytes: weights[of.range].iter().flat_map(|weight| (3.0 * weight).to_le_bytes()).collect(),
        name: of.name,
        shape: of.shape,
        dtype: safetensors::Dtype::F32,
    });
    let spec =
        TrainingSpec::of_language(language, &tokens.to_bytes(), 4, 7).step_synchronous(true, 8);
    assert_eq!(
        TokenDataset::parse(&tokens.to_bytes(), spec.language().unwrap()).as_ref(),
        Ok(&tokens)
    );
    Job {
        context: Context { spec, job: [0; 20], beacon: [0; 32] },
        tokens,
        base: file(&tensors.collect::<Vec<_>>()),
    }
}

fn usual(decoder: Decoder, objective: Objective) -> Job {
    job(decoder, objective, Precision::F32, RewardRule::Regex("^a".to_owned()))
}

impl Job {
    fn run(&self) -> TrainingRun<'_> {
        TrainingRun::new(&self.context, &self.tokens)
    }

    fn model(&self, threads: usize) -> Transformer {
        Transformer::new(self.run().language, &[&self.base], None, &SEED, threads).unwrap()
    }

    /// Takes steps, and returns the model with each step's loss and tally.
    fn train(&self, steps: u32) -> (Transformer, Vec<f64>, Vec<ObjectiveTally>) {
        let (mut model, mut trainer) = (self.model(2), LocalTrainer::new(self.run()));
        let losses =
            (0..steps).map(|step| trainer.step(&mut model, step, &mut Unthrottled).unwrap().loss);
        let losses = losses.collect();
        (model, losses, trainer.tallies().to_vec())
    }

    fn evaluate(&self, model: &mut Transformer) -> ObjectiveEvaluation {
        model
            .evaluate_objective(
                &self.tokens,
                &self.run().objective_eval_examples(),
                &mut Unthrottled,
            )
            .unwrap()
    }
}

#[test]
fn dpo_starts_at_ln_2_and_learns_to_rank_the_pairs() {
    let job = usual(llama(), DPO);
    let (mut model, losses, tallies) = job.train(24);
    assert!((losses[0] - std::f64::consts::LN_2).abs() < 1e-6 && tallies[0].score_e6 == 0);
    let ObjectiveEvaluation { loss, tally } = job.evaluate(&mut model);
    assert!(
        loss < 0.66 && tally.separated == 8 && tally.completion_tokens == 24,
        "{loss} {tally:?}"
    );
    assert_eq!(job.evaluate(&mut model.fork(1)).loss, loss, "a fork has the same reference");
}

#[test]
fn grpo_raises_the_reward() {
    let job = usual(llama(), GRPO);
    let (_, losses, tallies) = job.train(32);
    let reward = |steps: &[ObjectiveTally]| {
        steps.iter().map(|of| of.score_e6).sum::<i64>() as f64 / (4e6 * steps.len() as f64)
    };
    // Chance gives 8/37, and an adapter of rank 1 can about double that. Both means have errors below 0.03.
    assert!(reward(&tallies[..8]) < 0.3 && reward(&tallies[8..]) > 0.4, "{tallies:?}");
    assert!((losses[0] - (1000.0 - tallies[0].score_e6 as f64 / 4e6)).abs() < 1e-5);
    let language = job.run().language;
    assert!(
        tallies.iter().all(|tally| tally.work < 4 * language.work_max() && tally.completions == 24)
    );
}

#[test]
fn the_sampler_and_the_trainer_agree_in_every_family_and_precision() {
    for decoder in [llama(), gpt2(), gemma(), phi()] {
        for precision in Precision::ALL {
            let job = job(decoder.clone(), GRPO, precision, RewardRule::Regex("a".to_owned()));
            let (model, ..) = job.train(4);
            assert!(
                model.sampling_report().unwrap().compared_tokens > 100,
                "{:?}",
                model.sampling_report()
            );
        }
    }
}

#[test]
fn any_division_of_the_steps_gives_the_same_weights() {
    for objective in [DPO, GRPO] {
        let (job, mut draw) = (usual(gemma(), objective), Draw::new(&[1; 32], 0));
        let mut first = job.model(1);
        let (second, third) = (first.fork_in_turns(1), job.model(3).recomputing());
        let mut models = [first, second, third];
        let (expected, _, tallies) = job.train(5);
        for step in 0..5 {
            let (batch, mut total, mut tally) =
                (job.run().sampler().batch(step.into(), 0), Vec::new(), Vec::new());
            let mut shares = models.each_ref().map(|model| Share::new(model.parameters()));
            for position in (0..4).rev() {
                let machine = draw.below(3) as usize;
                shares[machine]
                    .add_deferred(&mut models[machine], batch.placed(position), &mut Unthrottled)
                    .unwrap();
            }
            total.extend(
                (0..expected.parameters())
                    .map(|at| shares.iter().map(|of| of.sums()[at]).sum::<i32>()),
            );
            tally.extend(shares.iter().map(|share| share.record([0; 20], [0; 32]).0.tally));
            assert_eq!(tally.into_iter().sum::<ObjectiveTally>(), tallies[step as usize]);
            for model in &mut models {
                apply(&job.run(), model, step, &mut total.clone(), &mut Unthrottled).unwrap();
            }
        }
        assert!(
            models.iter().all(|model| StepCheckpoint::of(model) == StepCheckpoint::of(&expected))
        );
    }
}

#[test]
fn a_completion_does_not_depend_on_the_prompts_that_are_sampled_with_it() {
    let job = usual(llama(), GRPO);
    let (mut model, prompts) = (job.model(2), job.run().objective_eval_examples());
    let together = model.sample(&job.tokens, (&prompts, 1), &mut Unthrottled).unwrap();
    for (prompt, together) in prompts.iter().zip(together) {
        let group = model.sample(&job.tokens, (&[*prompt], 6), &mut Unthrottled).unwrap().concat();
        assert!(group[0] == together[0] && group[0] != group[1]);
    }
}

#[test]
fn groups_whose_reward_fails_are_counted_and_teach_nothing() {
    // The module is valid and does nothing, so its output has no rewards.
    let module = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x05\x03\x01\0\x01\x07\x13\x02\x06_start\0\0\x06memory\x02\0\x0a\x04\x01\x02\0\x0b";
    let objective = Objective::Grpo(GroupSettings { group: 2, max_tokens: 2, fuel: 100_000_000 });
    let job = job(llama(), objective, Precision::F32, RewardRule::Module(module.to_vec()));
    let (model, losses, tallies) = job.train(1);
    assert_eq!((losses[0], tallies[0].failures, tallies[0].separated), (1000.0, 4, 0));
    assert!(model.moments()[0].iter().all(|moment| *moment == 0.0));
    assert!(
        model.sampling_report().unwrap().failure.as_ref().unwrap().starts_with("reward 1 failed")
    );
}

#[test]
fn weights_that_are_not_finite_give_a_loss_that_is_not() {
    for objective in [DPO, GRPO] {
        let job = usual(llama(), objective);
        let mut model = job.model(1);
        model.set_parameters(&vec![f32::MAX; model.parameters()]);
        assert!(job.evaluate(&mut model).loss.is_nan());
        assert!(
            LocalTrainer::new(job.run())
                .step(&mut model, 0, &mut Unthrottled)
                .unwrap()
                .loss
                .is_nan()
        );
    }
}

/// A model whose trainer differs from its sampler in the last bit.
struct Drifting;

impl ObjectiveModel for Drifting {
    type Error = &'static str;

    fn losses(&mut self, _: &TokenTree<'_>, _: TreePass<'_>) -> Result<Vec<f32>, Self::Error> {
        Ok(vec![1.0, 1f32.next_up()])
    }

    fn sample(
        &mut self,
        _: &[ObjectiveExample<'_>],
        _: u32,
    ) -> Result<Vec<Vec<Completion>>, Self::Error> {
        Ok(vec![[1, 2].map(|id| Completion { ids: vec![id], losses: vec![1.0] }).into()])
    }

    fn score(&mut self, _: &ObjectiveExample<'_>, _: &[Completion]) -> Result<Scores, Self::Error> {
        Ok(Scores { rewards_e6: Ok(vec![0, ONE_E6]), fuel: 0 })
    }

    fn disagreement(&mut self) -> Self::Error {
        "disagreement"
    }
}

#[test]
fn one_differing_bit_of_a_log_probability_stops_the_step() {
    let job = usual(llama(), GRPO);
    let outcome = train(&mut Drifting, job.run().language, (&job.run().evaluated_example(0), 4));
    assert_eq!(outcome.unwrap_err(), "disagreement");
}

#[test]
fn advantages_are_standardised_and_equal_completions_are_merged() {
    let completions = [1, 2, 1, 3, 4].map(|id| Completion { ids: vec![id], losses: vec![0.0] });
    let of = |rewards: [i64; 5]| -> Vec<(u32, f64)> {
        let weighted = advantages(&completions, &rewards.map(|reward| reward * ONE_E6)).into_iter();
        weighted.map(|(of, advantage)| (of.ids[0], (advantage * 1e3).round() / 1e3)).collect()
    };
    // The mean is 1, and so is the sample standard deviation.
    assert_eq!(of([2, 0, 2, 1, 0]), [(1, 2.0), (2, -1.0), (4, -1.0)]);
    assert_eq!(of([3; 5]), []);
}

#[test]
fn tokens_are_drawn_with_their_probabilities() {
    let (logits, mut counts) = ([0.0, -90.0, std::f32::consts::LN_2 * 2.0, 0.0], [0i32; 4]);
    for position in 0..6_000 {
        let (id, loss) =
            draw_token(InstructionSet::fastest(), &logits, &SEED, (position % 7, position));
        assert!((loss - [1.7918, 0.0, 0.4055, 1.7918][id as usize]).abs() < 1e-3);
        counts[id as usize] += 1;
    }
    assert!(
        counts.iter().zip([1_000, 0, 4_000, 1_000]).all(|(count, mean)| (count - mean).abs() < 120),
        "{counts:?}"
    );
}

#[test]
fn datasets_of_another_objective_are_refused_and_corruption_never_panics() {
    let (pairs, prompts) = (usual(llama(), DPO), usual(llama(), GRPO));
    for (data, job) in [(&pairs, &prompts), (&prompts, &pairs)] {
        assert!(TokenDataset::parse(&data.tokens.to_bytes(), job.run().language).is_err());
        let bytes = job.tokens.to_bytes();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1 << (at % 8);
            let Ok(tokens) = TokenDataset::parse(&changed, job.run().language) else { continue };
            if let Some(data) = tokens.reward_data() {
                assert!(
                    (0..8).all(|index| data.record(index).answers.len() < 9)
                        && data.text(&[0, 34]).tokens > 0
                );
            }
        }
    }
}
