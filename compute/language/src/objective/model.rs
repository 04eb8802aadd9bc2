//! The operations of which DPO and GRPO consist, with their inputs and results.

use crate::{tokens::Example, tree::TokenTree};
use matrixai_kernels::{Stopped, Throttle};
use matrixai_protocol::{
    Hash, Sha256,
    language::{ObjectiveTally, RewardAnswer, SampledGroup},
};
use matrixai_rewards::Scores;
use std::fmt;

/// An example of DPO or GRPO.
#[derive(Debug, Clone, Copy)]
pub struct ObjectiveExample<'a> {
    pub example: Example<'a>,
    /// The example's index in the dataset.
    pub index: usize,
    /// The seed of the sampling and of the reward programs.
    pub seed: Hash,
    /// The source of the buyer's rewards, with the example's step and its position in the batch.
    pub buyer: Option<(&'a dyn BuyerRewardSource, [u32; 2])>,
}

/// A supplier of the rewards that a job's buyer has signed.
pub trait BuyerRewardSource: fmt::Debug + Sync {
    /// Returns the answer to a group, and blocks until there is one.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the wait, or if no valid answer is available.
    fn answer(
        &self,
        group: SampledGroup,
        throttle: &mut dyn Throttle,
    ) -> Result<RewardAnswer, Stopped>;
}

/// The passes that a model makes over a tree.
#[derive(Debug, Clone, Copy)]
pub enum TreePass<'a> {
    /// A forward pass with the weights from which the training started.
    Reference,
    Forward,
    /// Both passes, which add the gradient of each answer's loss times its share to the example's.
    Backward(&'a [f32]),
}

/// The tokens that a model has sampled after a prompt.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Completion {
    pub ids: Vec<u32>,
    /// The negative log-probability of each token. It is NaN if the logits were not finite.
    pub losses: Vec<f32>,
}

/// The operations of which both objectives consist.
pub trait ObjectiveModel {
    type Error;

    /// Returns the loss of each token of the tree's answers.
    ///
    /// # Errors
    /// Fails if the computation is interrupted, as do the other operations.
    fn losses(&mut self, tree: &TokenTree<'_>, pass: TreePass<'_>)
    -> Result<Vec<f32>, Self::Error>;

    /// Samples `count` completions of each prompt.
    #[expect(clippy::missing_errors_doc, reason = "the first operation describes them")]
    fn sample(
        &mut self,
        prompts: &[ObjectiveExample<'_>],
        count: u32,
    ) -> Result<Vec<Vec<Completion>>, Self::Error>;

    /// Applies the rewards to the completions of a prompt.
    #[expect(clippy::missing_errors_doc, reason = "the first operation describes them")]
    fn score(
        &mut self,
        prompt: &ObjectiveExample<'_>,
        completions: &[Completion],
    ) -> Result<Scores, Self::Error>;

    /// Returns the error for a token whose log-probability differs between sampler and trainer.
    fn disagreement(&mut self) -> Self::Error;
}

/// The results of one example besides its gradient.
#[derive(Debug, Clone, Copy)]
pub struct ObjectiveOutcome {
    /// The example's loss, which is NaN if the model's outputs are not finite.
    pub loss: f64,
    pub tally: ObjectiveTally,
    /// The factor by which the accumulated gradient must still be multiplied.
    pub factor: Option<f32>,
    /// A hash of the tokens, log-probabilities and rewards, which nobody knows without computing them.
    pub witness: Hash,
}

/// The results of the examples on which a checkpoint is evaluated.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ObjectiveEvaluation {
    /// The mean loss of the examples whose rewards have not failed, or the largest loss if there are none.
    pub loss: f64,
    pub tally: ObjectiveTally,
}

impl ObjectiveExample<'_> {
    /// Returns the example's completions in the form in which the buyer scores them.
    #[must_use]
    pub fn group(&self, [step, position]: [u32; 2], completions: &[Completion]) -> SampledGroup {
        let completions = completions.iter().map(|completion| completion.ids.clone()).collect();
        SampledGroup { step, position, example: self.index as u32, completions }
    }
}

/// Converts the buyer's answer to scores. The buyer's computer has used all the fuel.
#[must_use]
pub fn buyer_scores(answer: RewardAnswer) -> Scores {
    let rewards_e6 = match answer {
        RewardAnswer::Scored(rewards_e6) => Ok(rewards_e6),
        RewardAnswer::Failed => Err("a reward has failed on the buyer's computer".to_owned()),
        RewardAnswer::Unanswered => Err("the buyer's rewards did not arrive in time".to_owned()),
    };
    Scores { rewards_e6, fuel: 0 }
}

impl Completion {
    /// Whether no further token follows.
    #[must_use]
    pub fn has_ended(&self, stop_ids: &[u32], max_tokens: u32) -> bool {
        self.ids.len() >= max_tokens as usize
            || self.ids.last().is_some_and(|id| stop_ids.contains(id))
            || self.losses.last().is_some_and(|loss| loss.is_nan())
    }
}

/// Returns the bits of a loss, in which all NaNs and both zeros are alike.
pub(super) fn loss_bits(loss: f32) -> u32 {
    if loss.is_nan() { u32::MAX } else { (loss + 0.0).to_bits() }
}

pub(super) fn hash_losses(hasher: &mut Sha256, losses: &[f32]) {
    losses.iter().for_each(|loss| hasher.update(&loss_bits(*loss).to_le_bytes()));
}
