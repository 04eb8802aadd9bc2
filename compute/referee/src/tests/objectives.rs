//! Results of DPO and GRPO, and the ways in which a member could cheat in GRPO.

use super::{
    CHALLENGER, DEFENDER, SMALL, Work,
    buyer::FickleBuyer,
    losers,
    models::{Model, gpt2, llama, random_ids},
    play,
    trainings::{Job, Prover, claims_with_prover, step_claims},
};
use crate::FlippedBit;
use matrixai_kernels::{Unthrottled, exact::WeightFormat};
use matrixai_language::{
    objective::ObjectiveExample,
    rounds::run::TrainingRun,
    steps::share::Share,
    tokens::{Example, PromptRecord, RewardData, TokenDataset},
    transformer::{PlacedExample, Transformer},
};
use matrixai_proto::v1::dispute_case::Claim;
use matrixai_protocol::{
    language::{BuyerRewards, E12, GroupSettings, LanguageSpec, Lora, Objective, TrainingOptions},
    spec::{self, TrainingSpec},
};
use matrixai_rewards::{ONE_E6, RewardRule, Rewards, WeightedReward};
use matrixai_training::Context;

pub(super) const GRPO: Objective =
    Objective::Grpo(GroupSettings { group: 3, max_tokens: 3, fuel: 0 });

/// Returns a member's shares and the last checkpoint of each of five trainings.
pub(super) fn all() -> Vec<Work> {
    let dpo = Objective::Dpo { beta_e12: E12 / 2 };
    let mut all = Vec::new();
    for (mut model, objective, has_adapter) in [
        (Model::untrained("gpt2", gpt2()).saved(), dpo, false),
        (Model::gguf("gemma3", WeightFormat::F32), dpo, true),
        (Model::untrained("gpt2", gpt2()).saved(), GRPO, true),
        (Model::gguf("llama", WeightFormat::Q4_0).with_options(), GRPO, true),
    ] {
        let lora = has_adapter.then(|| model.adapter(3));
        let name = format!("{} with {}", model.name, objective.as_str());
        all.extend(step_claims(&name, job(&model, lora, objective)).into_iter().skip(3));
    }
    let signed = step_claims("llama with a buyer's rewards", buyer_job(FickleBuyer::terms()));
    all.extend(signed.into_iter().skip(3));
    all
}

/// Returns five prompts or pairs. Half of the tokens have a text that gets the reward `pattern`.
fn dataset(objective: Objective, pattern: &str) -> TokenDataset {
    let example = |(seed, length): (u32, usize)| -> (Vec<u32>, Vec<bool>) {
        let prompt = random_ids(seed, length);
        let rest = match objective {
            Objective::Dpo { .. } => {
                vec![(5, true), (seed, true), (prompt[length - 1], false), (9, true)]
            }
            Objective::Sft | Objective::Grpo(_) => vec![(0, true)],
        };
        prompt.into_iter().map(|id| (id, false)).chain(rest).unzip()
    };
    let examples: Vec<_> = (0..).zip([4, 1, 6, 3, 5]).map(example).collect();
    let examples = examples.iter().map(|(ids, loss_mask)| Example { ids, loss_mask });
    let tokens = TokenDataset::new(examples, 1, [0; 32]).unwrap();
    if objective.groups().is_none() {
        return tokens;
    }
    let reward = WeightedReward { weight_e6: ONE_E6, rule: RewardRule::Regex(pattern.to_owned()) };
    let records = vec![PromptRecord { json: "", title: "", answers: Vec::new() }; 5];
    let texts = (0..300).map(|id| ["a", "b"][id % 2]);
    let data = RewardData::new(
        Rewards::new(vec![reward], None).unwrap(),
        records,
        texts,
        Vec::from_iter(0..60),
    );
    tokens.with_reward_data(data.unwrap()).unwrap()
}

pub(super) fn job(model: &Model, lora: Option<Lora>, objective: Objective) -> Job {
    let (tokens, mut files) = (dataset(objective, "^a"), model.files.clone());
    let mut language = LanguageSpec {
        base: model.base.clone(),
        // The longest prompt has room for only one whole completion at a time.
        sequence: 10,
        mean_tokens: tokens.mean_tokens(),
        watched: 2,
        options: TrainingOptions { objective, ..model.options },
        ..LanguageSpec::untrained(model.decoder.clone(), lora)
    };
    (language.schedule.peak_e12, language.schedule.steps) = (E12 / 100, 4);
    let adapter = language.adapter().map(|file| files.by_hash[&file.sha256].clone());
    files.add(tokens.to_bytes());
    let spec =
        TrainingSpec::of_language(language, &tokens.to_bytes(), 3, 11).step_synchronous(false, 2);
    let context = Context { spec, job: [8; 20], beacon: [5; 32] };
    let run = TrainingRun::new(&context, &tokens);
    let loaded = Transformer::from_files(
        run.language,
        &model.weights(),
        adapter.as_ref(),
        &run.weights_seed(),
        1,
    );
    Job { model: loaded.unwrap(), context, tokens, files }
}

fn grpo_job() -> Job {
    let mut model = Model::untrained("llama", llama(32)).saved();
    let lora = Some(model.adapter(3));
    job(&model, lora, GRPO)
}

fn buyer_job(terms: BuyerRewards) -> Job {
    let mut job = grpo_job();
    let spec::Model::Language(language) = &mut job.context.spec.model else { unreachable!() };
    language.options.buyer_rewards = Some(terms);
    job
}

/// The units of every token must give what the sampler does, although honest players rarely run them.
#[test]
fn a_wrong_bit_in_any_kind_of_unit_of_a_group_loses() {
    let work = step_claims("llama", grpo_job()).swap_remove(3);
    let leaves = work.leaves();
    let deepest = leaves.iter().map(Vec::len).max().unwrap();
    let draws = leaves.iter().rfind(|path| path.len() == deepest);
    // The first of these is the choice of the example, whose first bit only an evaluation uses.
    let of_example = leaves.iter().filter(|path| path.len() == deepest - 2).skip(1).take(2);
    for path in draws.into_iter().chain(of_example) {
        let fault = FlippedBit { path: path.clone(), bit: 0 };
        let mut players = [work.player(&work.honest, None), work.player(&work.honest, Some(fault))];
        let findings = play((&work.honest, SMALL), &mut players, CHALLENGER);
        assert_eq!(losers(&findings), [false, true], "{findings:?}");
        assert_eq!(findings.len(), path.len() + 1, "{findings:?}");
    }
}

#[test]
fn a_member_that_picks_samples_uses_an_old_adapter_or_inflates_a_reward_loses() {
    let add = |share: &mut Share, model: &mut Transformer, example: PlacedExample<'_>| {
        share.add(model, example, &mut |_, _| {}, &mut Unthrottled).unwrap();
    };
    let (initial, generous) = (grpo_job().model.trained().to_vec(), dataset(GRPO, ""));
    let picks: &Prover<'_> = &|share, model, placed| {
        let PlacedExample::Objective(example, place, tokens) = placed else { unreachable!() };
        add(
            share,
            model,
            PlacedExample::Objective(ObjectiveExample { seed: [1; 32], ..example }, place, tokens),
        );
    };
    let is_stale: &Prover<'_> = &|share, model, placed| {
        let current = model.trained().to_vec();
        model.set_parameters(&initial);
        add(share, model, placed);
        model.set_parameters(&current);
    };
    let inflates: &Prover<'_> = &|share, model, placed| {
        let PlacedExample::Objective(example, place, _) = placed else { unreachable!() };
        add(share, model, PlacedExample::Objective(example, place, &generous));
    };
    for prover in [picks, is_stale, inflates] {
        let mut work = claims_with_prover("a cheat", grpo_job(), prover).swap_remove(3);
        let Some(Claim::Shares(claim)) = &mut work.honest.claim else { unreachable!() };
        claim.fingerprints.clear();
        let mut players = [DEFENDER, CHALLENGER].map(|_| work.player(&work.honest, None));
        assert_eq!(losers(&play((&work.honest, SMALL), &mut players, DEFENDER)), [true, false]);
    }
}

/// The buyer signs other rewards whenever it is asked again, and its answer to a challenger is not an input.
#[test]
fn only_the_rewards_that_the_buyer_has_signed_for_a_share_decide_about_it() {
    let terms = FickleBuyer::terms();
    let add = |share: &mut Share, model: &mut Transformer, example: PlacedExample<'_>| {
        share.add(model, example, &mut |_, _| {}, &mut Unthrottled).unwrap();
    };
    let picks: &Prover<'_> = &|share, model, placed| {
        let PlacedExample::Objective(example, place, tokens) = placed else { unreachable!() };
        let picked = ObjectiveExample { seed: [1; 32], ..example };
        add(share, model, PlacedExample::Objective(picked, place, tokens));
    };
    let ignores: &Prover<'_> = &|share, model, placed| {
        let PlacedExample::Objective(example, place, tokens) = placed else { unreachable!() };
        // The share records the first answer, and is computed with a second one.
        add(&mut Share::new(model.parameters()), model, placed);
        let other = FickleBuyer::new([8; 20]);
        let buyer = example.buyer.map(|(_, at)| (&other as _, at));
        add(
            share,
            model,
            PlacedExample::Objective(ObjectiveExample { buyer, ..example }, place, tokens),
        );
    };
    let honest: &Prover<'_> = &add;
    let other_key = BuyerRewards { key: [9; 32], ..terms };
    for (terms, prover, loses) in [
        (terms, honest, false),
        (other_key, honest, true),
        (terms, picks, true),
        (terms, ignores, true),
    ] {
        let work = claims_with_prover("a member", buyer_job(terms), prover).swap_remove(3);
        let mut players = [DEFENDER, CHALLENGER].map(|_| work.player(&work.honest, None));
        assert_eq!(losers(&play((&work.honest, SMALL), &mut players, DEFENDER)), [loses, !loses]);
    }
}
