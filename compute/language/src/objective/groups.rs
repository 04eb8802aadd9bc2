//! Group relative policy optimisation (Shao et al., arXiv 2402.03300, section 4.1).
//!
//! Every step samples from the weights that it updates, so the probability ratio is exactly 1 and
//! nothing is clipped. The gradient is that of the sampled tokens' losses times their advantages. All
//! tokens have the same divisor, which favours no length (Liu et al., arXiv 2503.20783).

use super::model::{
    Completion, ObjectiveExample, ObjectiveModel, ObjectiveOutcome, TreePass, hash_losses,
    loss_bits,
};
use crate::tree::TokenTree;
use matrixai_protocol::{
    Sha256,
    language::{GroupSettings, LanguageSpec, ObjectiveTally, REWARD_MAX, sampling_work},
};
use matrixai_rewards::Scores;

/// The amount, in millionths, that is added to the standard deviation of a group's rewards.
const DEVIATION_FLOOR_E6: f64 = 100.0;

pub(super) fn train<M: ObjectiveModel>(
    model: &mut M,
    (spec, settings): (&LanguageSpec, GroupSettings),
    example: &ObjectiveExample<'_>,
    batch: u32,
) -> Result<ObjectiveOutcome, M::Error> {
    let completions = model.sample(&[*example], settings.group)?.concat();
    let scores = model.score(example, &completions)?;
    let mut outcome = outcome(spec, example, &completions, &scores);
    let Some(rewards_e6) = scores.rewards_e6.ok().filter(|_| !outcome.loss.is_nan()) else {
        return Ok(outcome);
    };
    let divisor = f64::from(batch) * f64::from(settings.group) * f64::from(settings.max_tokens);
    let mut weighted = advantages(&completions, &rewards_e6).into_iter().peekable();
    while weighted.peek().is_some() {
        // A tree takes as many completions as the sequence length allows, and always has room for one.
        let mut tree = TokenTree { prompt: example.example.prompt(), answers: Vec::new() };
        let (mut shares, mut sampled) = (Vec::new(), Vec::new());
        while let Some((completion, advantage)) = weighted.next_if(|(next, _)| {
            shares.is_empty()
                || tree.prefix() + sampled.len() + next.ids.len() <= spec.sequence as usize
        }) {
            tree.answers.push(&completion.ids);
            shares.push((advantage / divisor) as f32);
            sampled.extend(completion.losses.iter().copied().map(loss_bits));
        }
        if !model.losses(&tree, TreePass::Backward(&shares))?.into_iter().map(loss_bits).eq(sampled)
        {
            return Err(model.disagreement());
        }
        outcome.tally.work += tree.rows() as u64;
    }
    Ok(outcome)
}

/// Returns each distinct completion with the sum of its copies' advantages, unless that is 0. An
/// advantage is the distance of a reward from the group's mean, in sample standard deviations.
pub(super) fn advantages<'a>(
    completions: &'a [Completion],
    rewards_e6: &[i64],
) -> Vec<(&'a Completion, f64)> {
    // The distances are multiplied by the group's size, so that they are integers.
    let (size, sum) = (rewards_e6.len() as i64, rewards_e6.iter().sum::<i64>());
    let (mut distinct, mut squares) = (Vec::<(&Completion, i64)>::new(), 0i128);
    for (completion, reward) in completions.iter().zip(rewards_e6) {
        let distance = size * reward - sum;
        squares += i128::from(distance).pow(2);
        match distinct.iter_mut().find(|(known, _)| known.ids == completion.ids) {
            Some((_, total)) => *total += distance,
            None => distinct.push((completion, distance)),
        }
    }
    let deviation = (squares as f64 / (size - 1) as f64).sqrt() + DEVIATION_FLOOR_E6 * size as f64;
    let kept = distinct.into_iter().filter(|(_, distance)| *distance != 0);
    kept.map(|(completion, distance)| (completion, distance as f64 / deviation)).collect()
}

/// Returns the outcome of the sampling and the rewards. A group whose reward has failed scores 0.
pub(super) fn outcome(
    spec: &LanguageSpec,
    ObjectiveExample { example, .. }: &ObjectiveExample<'_>,
    completions: &[Completion],
    scores: &Scores,
) -> ObjectiveOutcome {
    let (rewards_e6, mut witness) = (scores.rewards_e6.as_deref().unwrap_or(&[]), Sha256::new());
    for Completion { ids, losses } in completions {
        ids.iter().for_each(|id| witness.update(&id.to_le_bytes()));
        hash_losses(&mut witness, losses);
    }
    rewards_e6.iter().for_each(|reward| witness.update(&reward.to_le_bytes()));
    let score_e6 = rewards_e6.iter().sum::<i64>() / completions.len() as i64;
    let sampled = completions.iter().map(|completion| completion.ids.len() as u32).sum();
    let is_finite = completions.iter().flat_map(|of| &of.losses).all(|loss| !loss.is_nan());
    ObjectiveOutcome {
        loss: if is_finite { f64::from(REWARD_MAX) - score_e6 as f64 / 1e6 } else { f64::NAN },
        tally: ObjectiveTally {
            examples: 1,
            work: u64::from(sampling_work(example.tokens() as u32, sampled))
                + spec.fuel_work(scores.fuel),
            completions: completions.len() as u64,
            completion_tokens: sampled.into(),
            score_e6,
            separated: u64::from(rewards_e6.iter().any(|reward| *reward != rewards_e6[0])),
            failures: u64::from(scores.rewards_e6.is_err()),
        },
        factor: None,
        witness: witness.finish(),
    }
}
