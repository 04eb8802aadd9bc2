//! The operations of DPO and GRPO on a model's device.

use super::{
    Transformer,
    objective_state::{ObjectiveState, SamplingReport, ScoredSample},
};
use crate::{
    objective::{
        self, Completion, ObjectiveEvaluation, ObjectiveExample, ObjectiveModel, ObjectiveOutcome,
        Scores, TreePass, buyer_scores,
    },
    tokens::{RewardData, TokenDataset},
    tree::TokenTree,
};
use matrixai_kernels::{Stopped, Throttle, gpu::exact::DeviceError};
use matrixai_rewards::{CompletionText, Interrupted};

/// A model during one example or evaluation.
struct Trainer<'a> {
    model: &'a mut Transformer,
    reward_data: Option<&'a RewardData>,
    throttle: &'a mut dyn Throttle,
}

impl Transformer {
    /// Evaluates the weights on examples of DPO or GRPO from `tokens`, and leaves them unchanged.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation or the model fails.
    ///
    /// # Panics
    /// Panics if the model has neither objective.
    pub fn evaluate_objective(
        &mut self,
        tokens: &TokenDataset,
        examples: &[ObjectiveExample<'_>],
        throttle: &mut dyn Throttle,
    ) -> Result<ObjectiveEvaluation, Stopped> {
        let spec = self.objective().spec.clone();
        let trainer = &mut Trainer { model: self, reward_data: tokens.reward_data(), throttle };
        objective::evaluate(trainer, &spec, examples)
    }

    /// Samples `count` completions of each of some prompts from `tokens`.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation or the model fails.
    ///
    /// # Panics
    /// Panics if the model's objective is not GRPO, or if `count` exceeds the size of a group.
    pub fn sample(
        &mut self,
        tokens: &TokenDataset,
        (prompts, count): (&[ObjectiveExample<'_>], u32),
        throttle: &mut dyn Throttle,
    ) -> Result<Vec<Vec<Completion>>, Stopped> {
        Trainer { model: self, reward_data: tokens.reward_data(), throttle }.sample(prompts, count)
    }

    /// Returns the facts about the sampling so far, if the model is trained with DPO or GRPO.
    #[must_use]
    pub fn sampling_report(&self) -> Option<&SamplingReport> {
        self.objective.as_ref().map(|state| &state.report)
    }

    /// Accumulates the gradient of an example, apart from the outcome's factor.
    pub(super) fn train_objective(
        &mut self,
        tokens: &TokenDataset,
        example: (&ObjectiveExample<'_>, u32),
        throttle: &mut dyn Throttle,
    ) -> Result<ObjectiveOutcome, Stopped> {
        let spec = self.objective().spec.clone();
        let trainer = &mut Trainer { model: self, reward_data: tokens.reward_data(), throttle };
        objective::train(trainer, &spec, example)
    }

    fn objective(&mut self) -> &mut ObjectiveState {
        self.objective.as_mut().expect("the model is trained with DPO or GRPO")
    }

    fn swap_reference(&mut self) {
        match (&mut self.gpu, &mut self.objective) {
            (Some(gpu), _) => gpu.swap_reference(),
            (None, Some(state)) => self.store.swap_trained(&mut state.reference),
            (None, None) => {}
        }
    }

    /// Samples completions of as many of the prompts as the sampler holds at once.
    fn sample_some(
        &mut self,
        (prompts, count): (&[ObjectiveExample<'_>], u32),
        stop_ids: &[u32],
        throttle: &mut dyn Throttle,
    ) -> Result<Vec<Completion>, Stopped> {
        self.objective().load_sampler()?;
        let mut sampler = self.objective().sampler.take().expect("the sampler is loaded");
        if !sampler.has_weights(self.trained()) {
            let (file, state) = (self.to_safetensors().into(), self.objective());
            sampler.set_adapter(&state.spec, file).map_err(|error| state.fail_to_load(error))?;
        }
        let prompts = &prompts[..sampler.capacity(prompts, count)];
        let completions =
            sampler.sample(&mut self.thread_pool.scope(throttle), (prompts, count), stop_ids);
        if let Some(failure) = sampler.model.device_failure() {
            return Err(self.objective().fail(failure.clone()));
        }
        self.objective().sampler = Some(sampler);
        completions
    }
}

impl ObjectiveModel for Trainer<'_> {
    type Error = Stopped;

    fn losses(&mut self, tree: &TokenTree<'_>, kind: TreePass<'_>) -> Result<Vec<f32>, Stopped> {
        let shares = if let TreePass::Backward(shares) = kind { Some(shares) } else { None };
        let is_reference = matches!(kind, TreePass::Reference);
        is_reference.then(|| self.model.swap_reference());
        let losses = self.model.in_turn(self.throttle, |model, throttle| {
            with_pass!(model, throttle, |pass| pass.tree_losses(tree, shares))
        });
        is_reference.then(|| self.model.swap_reference());
        if self.reward_data.is_some() {
            self.model.objective().report.compared_tokens +=
                losses.as_ref().map_or(0, Vec::len) as u64;
        }
        losses
    }

    fn sample(
        &mut self,
        prompts: &[ObjectiveExample<'_>],
        count: u32,
    ) -> Result<Vec<Vec<Completion>>, Stopped> {
        let (stop_ids, mut groups) =
            (self.reward_data.map_or(&[][..], RewardData::stop_ids), Vec::new());
        while groups.len() < prompts.len() {
            let rest = (&prompts[groups.len()..], count);
            let completions = self.model.in_turn(self.throttle, |model, throttle| {
                model.sample_some(rest, stop_ids, throttle)
            })?;
            groups.extend(completions.chunks(count as usize).map(<[Completion]>::to_vec));
        }
        Ok(groups)
    }

    fn score(
        &mut self,
        prompt: &ObjectiveExample<'_>,
        completions: &[Completion],
    ) -> Result<Scores, Stopped> {
        let (data, state) =
            (self.reward_data.expect("the dataset was checked"), self.model.objective());
        let texts: Vec<CompletionText> = completions.iter().map(|of| data.text(&of.ids)).collect();
        let scores = if let Some((source, place)) = prompt.buyer {
            buyer_scores(source.answer(prompt.group(place, completions), self.throttle)?)
        } else {
            let proceed = &mut || self.throttle.tick().is_ok();
            match data.score((prompt.index, prompt.seed), &texts, state.settings(), proceed) {
                Ok(scores) => scores,
                Err(Interrupted::Cancelled) => return Err(Stopped),
                Err(failure) => return Err(state.fail(DeviceError::Host(failure.to_string()))),
            }
        };
        let reward_e6 =
            |index: usize| scores.rewards_e6.as_ref().ok().map(|rewards| rewards[index]);
        let mut shown = Vec::from_iter(0..texts.len());
        shown.sort_by_key(|index| std::cmp::Reverse(reward_e6(*index)));
        shown.drain(1..shown.len().max(2) - 1);
        let sample = |index: usize| ScoredSample {
            prompt: data.record(prompt.index).title.to_owned(),
            completion: texts[index].text.clone(),
            reward_e6: reward_e6(index),
        };
        state.report.samples = shown.into_iter().map(sample).collect();
        if let Err(reason) = &scores.rewards_e6 {
            state.report.failure = Some(reason.clone());
        }
        Ok(scores)
    }

    fn disagreement(&mut self) -> Stopped {
        let reason = "this machine's sampler and trainer give a token different log-probabilities";
        self.model.objective().fail(DeviceError::Host(reason.to_owned()))
    }
}
