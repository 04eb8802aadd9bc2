//! The objectives DPO and GRPO (protocol.md §2.13). They are written once, over the operations of an
//! [`ObjectiveModel`], which a trainer runs at full speed and a referee as steps that can be disputed.

mod groups;
mod model;
mod pairs;
#[cfg(test)]
mod tests;

pub use matrixai_rewards::{Interrupted, Scores};
pub use model::{
    BuyerRewardSource, Completion, ObjectiveEvaluation, ObjectiveExample, ObjectiveModel,
    ObjectiveOutcome, TreePass, buyer_scores,
};

use matrixai_protocol::language::{LanguageSpec, Objective, ObjectiveTally, REWARD_MAX};

/// Accumulates the gradient of an example's part of the mean loss of a batch of `batch` examples.
///
/// # Errors
/// Returns the model's error.
///
/// # Panics
/// Panics if the spec has neither objective.
pub fn train<M: ObjectiveModel>(
    model: &mut M,
    spec: &LanguageSpec,
    (example, batch): (&ObjectiveExample<'_>, u32),
) -> Result<ObjectiveOutcome, M::Error> {
    match spec.options.objective {
        Objective::Dpo { beta_e12 } => {
            pairs::compare(model, (spec, beta_e12), example, Some(batch))
        }
        Objective::Grpo(settings) => groups::train(model, (spec, settings), example, batch),
        Objective::Sft => panic!("the cross-entropy of given tokens is not computed here"),
    }
}

/// Evaluates examples without gradients. GRPO samples one completion of each prompt.
///
/// # Errors
/// Returns the model's error.
pub fn evaluate<M: ObjectiveModel>(
    model: &mut M,
    spec: &LanguageSpec,
    examples: &[ObjectiveExample<'_>],
) -> Result<ObjectiveEvaluation, M::Error> {
    let mut outcomes = Vec::new();
    if let Objective::Dpo { beta_e12 } = spec.options.objective {
        for example in examples {
            outcomes.push(pairs::compare(model, (spec, beta_e12), example, None)?);
        }
    } else {
        for (example, completions) in examples.iter().zip(model.sample(examples, 1)?) {
            let scores = model.score(example, &completions)?;
            outcomes.push(groups::outcome(spec, example, &completions, &scores));
        }
    }
    let tally: ObjectiveTally = outcomes.iter().map(|outcome| outcome.tally).sum();
    // A failure must not pass for a better reward than a negative one.
    outcomes.retain(|outcome| outcome.tally.failures == 0 || outcome.loss.is_nan());
    let total = outcomes.iter().fold(0.0, |total, outcome| total + outcome.loss);
    let loss = if examples.is_empty() {
        // A job that evaluates no examples reports the reward 0 for its first checkpoint.
        f64::from(REWARD_MAX)
    } else if outcomes.is_empty() {
        2.0 * f64::from(REWARD_MAX)
    } else {
        total / outcomes.len() as f64
    };
    Ok(ObjectiveEvaluation { loss, tally })
}
