//! DPO and GRPO give the CPU's weights, tallies and evaluations.

use crate::support::assert_agreement;
use matrixai_devices::trials::Trial;
use matrixai_kernels::{Unthrottled, exact::WeightFormat};
use matrixai_language::{
    objective::ObjectiveExample,
    steps::{checkpoint::StepCheckpoint, share::Share},
    tokens::{Example, PromptRecord, RewardData, TokenDataset},
    transformer::{ExamplePlace, PlacedExample},
};
use matrixai_protocol::{
    language::{E12, GroupSettings, Objective},
    sha256,
};
use matrixai_rewards::{ONE_E6, RewardRule, Rewards, WeightedReward};

const DPO: Objective = Objective::Dpo { beta_e12: E12 / 10 };
const GRPO: Objective = Objective::Grpo(GroupSettings { group: 3, max_tokens: 3, fuel: 0 });

fn dataset(trial: &Trial) -> TokenDataset {
    let example = |prompt: Vec<u32>| -> (Vec<u32>, Vec<bool>) {
        let rest = match trial.options.objective {
            Objective::Dpo { .. } => {
                vec![(1, true), (7, true), (prompt[prompt.len() - 1], false), (2, true)]
            }
            Objective::Sft | Objective::Grpo(_) => vec![(0, true)],
        };
        prompt.into_iter().map(|id| (id, false)).chain(rest).unzip()
    };
    let examples: Vec<_> = trial.texts().into_iter().map(example).collect();
    let tokens = TokenDataset::new(
        examples.iter().map(|(ids, loss_mask)| Example { ids, loss_mask }),
        0,
        [0; 32],
    );
    if trial.options.objective == DPO {
        return tokens.unwrap();
    }
    let reward = WeightedReward { weight_e6: ONE_E6, rule: RewardRule::Regex("^a".to_owned()) };
    let records = vec![PromptRecord { json: "", title: "", answers: Vec::new() }; examples.len()];
    let texts = (0..37).map(|id| ["a", "b"][id % 2]);
    let data =
        RewardData::new(Rewards::new(vec![reward], None).unwrap(), records, texts, vec![3, 4, 5]);
    tokens.unwrap().with_reward_data(data.unwrap()).unwrap()
}

#[test]
fn both_objectives_in_every_kind_of_model() {
    let adapted = |trial| Trial { has_adapter: true, ..trial };
    for (mut trial, objective, lengths) in [
        (Trial::gpt2(), DPO, vec![9, 1]),
        // The answers continue a block of queries that the prompt has begun, and the next one.
        (adapted(Trial::llama()), DPO, vec![256]),
        (adapted(Trial::gemma()), GRPO, vec![7, 1, 3]),
        (Trial::stored(WeightFormat::Q4_0).in_int8(), GRPO, vec![66, 4]),
    ] {
        trial.decoder.positions = lengths[0] as u32 + 8;
        (trial.options.objective, trial.lengths) = (objective, lengths);
        let (tokens, examples) = (dataset(&trial), trial.lengths.len());
        let example = |index: usize, step: u32| ObjectiveExample {
            example: tokens.example(index),
            index,
            seed: sha256(&[&[index as u8, step as u8]]),
            buyer: None,
        };
        assert_agreement(&trial.name, |device| {
            let mut model = trial.trainer().on_device(device).unwrap();
            let (mut share, mut records) = (Share::new(model.parameters()), Vec::new());
            for step in 0..2 {
                share.restart([3; 32]);
                for index in 0..examples {
                    let place = ExamplePlace {
                        step,
                        position: index as u32,
                        examples: examples as u32,
                        loss_tokens: 1,
                    };
                    let placed = PlacedExample::Objective(example(index, step), place, &tokens);
                    share.add_deferred(&mut model, placed, &mut Unthrottled).unwrap();
                }
                share.collect(&mut model).unwrap();
                records.push((
                    share.record([0; 20], [0; 32]),
                    share.sums().iter().any(|sum| *sum != 0),
                ));
                model
                    .apply_total((share.sums_mut(), examples as u32), 0.01, &mut Unthrottled)
                    .unwrap();
            }
            assert!(records.iter().any(|(_, has_gradient)| *has_gradient), "{}", trial.name);
            let evaluation = model.fork_in_turns(1).evaluate_objective(
                &tokens,
                &[example(0, 9)],
                &mut Unthrottled,
            );
            let StepCheckpoint { weights, optimiser } = StepCheckpoint::of(&model);
            model.confirm().unwrap();
            (records, evaluation.unwrap(), sha256(&[&weights, &optimiser]))
        });
    }
}
