//! Applies the rewards `number` and `last-number` to replies, for `bench/peers/number_reward.py`.
//!
//! The standard input is a JSON array of pairs, each with a correct answer and a reply. The output has
//! an array for each reward, which holds whether the reply is rewarded, or `null` if a training would
//! leave the prompt out.

use matrixai_rewards::{CompletionText, ONE_E6, RewardRule, Rewards, ScoredGroup, WeightedReward};
use serde_json::json;
use std::{error::Error, io};

fn main() -> Result<(), Box<dyn Error>> {
    let pairs: Vec<(String, String)> = serde_json::from_reader(io::stdin().lock())?;
    let number = verdicts(&RewardRule::Number, &pairs)?;
    let last_number = verdicts(&RewardRule::LastNumber, &pairs)?;
    let output = json!({ "number": number, "last-number": last_number });
    Ok(serde_json::to_writer(io::stdout().lock(), &output)?)
}

fn verdicts(
    rule: &RewardRule,
    pairs: &[(String, String)],
) -> Result<Vec<Option<bool>>, Box<dyn Error>> {
    let reward = WeightedReward { weight_e6: ONE_E6, rule: rule.clone() };
    let rewards = Rewards::new(vec![reward], None)?;
    let mut verdicts = Vec::new();
    for (answer, reply) in pairs {
        let answers = [answer.as_str()];
        let completions =
            [CompletionText { text: reply.clone(), ids: Vec::new(), tokens: 1, finished: true }];
        let group = ScoredGroup {
            example: "{}",
            answers: &answers,
            completions: &completions,
            max_tokens: 1,
            fuel: 0,
            seed: [0; 32],
        };
        let scores =
            rewards.score(&group, &mut || true).map_err(|_| "the reward was interrupted")?;
        let is_rewarded = scores.rewards_e6? == [ONE_E6];
        verdicts.push(rule.suits(&answers).then_some(is_rewarded));
    }
    Ok(verdicts)
}
