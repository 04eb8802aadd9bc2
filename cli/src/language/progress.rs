//! The loop of a training that this process drives: steps, progress lines and early stopping.

use super::{interrupt::Interrupt, line};
use crate::{
    output,
    tracking::{Figures, StepRecord, Tracker},
};
use indicatif::{ProgressBar, ProgressStyle};
use matrixai_client::{Error, Result, duration, format::count};
use matrixai_language::{
    objective::ObjectiveEvaluation,
    rounds::run::TrainingRun,
    tokens::Example,
    transformer::{StepOutcome, Transformer},
};
use matrixai_protocol::language::{Objective, ObjectiveTally};
use matrixai_views::{ObjectiveKind, ObjectiveProgress, sample_line};
use std::{
    mem,
    time::{Duration, Instant},
};

/// The number of progress lines that a training job prints. With early stopping, the validation
/// loss is evaluated for each line.
const PROGRESS_LINES: u32 = 20;
/// The maximum number of steps whose tokens are counted for a plan.
const COUNTED_STEPS_MAX: u64 = 100_000;

/// The least ratio of the time of the steps to that of the optional evaluations of DPO and GRPO.
const EVALUATION_FACTOR: u32 = 10;
/// The number of consecutive groups with a failed reward at which a training is interrupted.
const FAILED_GROUPS_MAX: u64 = 32;

/// The place where a training's steps are computed.
pub(super) trait StepSource {
    /// Takes the step with this index, counted from 0, on its batch.
    fn step(&mut self, index: u32, batch: &[Example<'_>]) -> Result<StepOutcome>;
    /// Returns the mean loss per target on the validation examples, in nats.
    fn validation_loss(&mut self, examples: &[Example<'_>]) -> Result<f64>;
    /// Returns the tally of the latest step of DPO or GRPO.
    fn tally(&self) -> ObjectiveTally {
        ObjectiveTally::default()
    }
    /// Evaluates the weights in DPO or GRPO, or returns `None` if the source has neither.
    fn evaluate_objective(&mut self) -> Option<Result<ObjectiveEvaluation>> {
        None
    }
    /// Returns the model that holds the trained weights.
    fn model(&mut self) -> &mut Transformer;
    /// Lets the source save a checkpoint between two steps.
    fn between_steps(&mut self, _: &TrainingProgress) {}
}

/// The progress of a training.
#[derive(Default)]
pub(super) struct TrainingProgress {
    /// The loss of each step, measured before the step's update.
    pub(super) losses: Vec<f64>,
    /// The number of input tokens processed. `time` counts only the time spent in training steps.
    pub(super) tokens: u64,
    pub(super) time: Duration,
    /// The step that produced the model's current weights. `validation_loss` is the validation loss
    /// of those weights.
    pub(super) weights_step: u32,
    pub(super) validation_loss: Option<f64>,
    pub(super) diverged: bool,
    pub(super) interrupted: bool,
    /// The reason why the machines could not go on, which also counts as an interruption.
    pub(super) failure: Option<Error>,
    pub(super) best: Option<BestCheckpoint>,
    /// The figures of DPO or GRPO.
    pub(super) objective: Option<ObjectiveProgress>,
}

/// The weights with the lowest validation loss so far.
pub(super) struct BestCheckpoint {
    pub(super) step: u32,
    pub(super) loss: f64,
    pub(super) trained: Vec<f32>,
}

impl TrainingProgress {
    /// Returns the progress of a training that has not begun.
    pub(super) fn new(training_run: TrainingRun<'_>) -> Self {
        let kind = match training_run.language.options.objective {
            Objective::Sft => None,
            Objective::Dpo { .. } => Some(ObjectiveKind::Dpo),
            Objective::Grpo(_) => Some(ObjectiveKind::Grpo),
        };
        let is_held_out = training_run.tokens.validation_len() > 0;
        let objective = |kind| ObjectiveProgress {
            kind,
            evaluations: Vec::new(),
            is_held_out,
            steps: Vec::new(),
        };
        Self { objective: kind.map(objective), ..Self::default() }
    }

    /// Takes the steps that remain after this progress, which the source's model must have made.
    pub(super) fn run(
        self,
        training_run: TrainingRun<'_>,
        source: &mut impl StepSource,
        interrupt: &Interrupt,
        tracker: &mut Tracker,
    ) -> Self {
        let (total_steps, patience, [_, validation]) = (
            training_run.spec.steps(),
            training_run.language.patience,
            training_run.eval_examples(),
        );
        let (first, stage) = (self.weights_step + 1, total_steps.div_ceil(PROGRESS_LINES));
        let mut steps = self;
        let style = ProgressStyle::with_template("{wide_msg}")
            .unwrap_or_else(|_| ProgressStyle::default_spinner());
        let progress_bar = ProgressBar::no_length().with_style(style);
        let mut sampler = training_run.sampler();
        let started = Instant::now();
        if first == 1 && !steps.evaluate_objective(source) {
            return steps;
        }
        tracker.start_at(if first == 1 { 0 } else { first });
        if first == 1 {
            tracker.record(&steps.record(Figures::default()));
        }
        let (mut evaluation_time, mut evaluated_at) = (started.elapsed(), steps.time);
        let (mut has_failed, mut failed_in_a_row) = (false, 0);
        for step in first..=total_steps {
            // The owner of the shards has the reason why one is lacking.
            let Ok(batch) = sampler.try_batch((step - 1).into(), 0) else { break };
            let started = Instant::now();
            let Some(outcome) = steps.unless_failed(source.step(step - 1, &batch)) else { break };
            steps.time += started.elapsed();
            let tally = source.tally();
            steps.tokens +=
                if steps.objective.is_some() { tally.work } else { input_tokens(&batch) };
            steps.diverged = !outcome.finite || !outcome.loss.is_finite();
            if steps.diverged {
                break;
            }
            steps.losses.push(outcome.loss);
            steps.weights_step = step;
            let staged = step % stage == 0 || step == total_steps;
            let evaluated =
                !validation.is_empty() && staged && (patience > 0 || step == total_steps);
            steps.validation_loss = None;
            if let Some(objective) = &mut steps.objective {
                objective.steps.push((step, tally));
                let is_cheap = steps.time - evaluated_at >= evaluation_time * EVALUATION_FACTOR;
                if evaluated || staged && (is_cheap || step == total_steps) {
                    let started = Instant::now();
                    if !steps.evaluate_objective(source) {
                        break;
                    }
                    (evaluation_time, evaluated_at) = (started.elapsed(), steps.time);
                }
            } else if evaluated {
                let loss = source.validation_loss(&validation);
                let Some(loss) = steps.unless_failed(loss) else { break };
                steps.validation_loss = Some(loss);
            }
            tracker.record(&steps.record(Figures {
                loss: Some(outcome.loss),
                tally: Some(tally),
                learning_rate: Some(training_run.rate(0, step - 1).into()),
                tokens_per_s: Some(steps.tokens_per_s()),
            }));
            progress_bar.set_message(steps.progress(total_steps));
            if staged || step == first {
                let samples =
                    source.model().sampling_report().into_iter().flat_map(|of| &of.samples);
                let samples = samples.map(|of| {
                    format!("\n  {}", sample_line(&of.prompt, &of.completion, of.reward_e6))
                });
                let text = steps.progress(total_steps) + &samples.collect::<String>();
                progress_bar.suspend(|| output::note(&text));
            }
            match (steps.validation_loss.filter(|_| patience > 0), &steps.best) {
                (Some(loss), best) if best.as_ref().is_none_or(|best| loss < best.loss) => {
                    steps.best = Some(BestCheckpoint {
                        step,
                        loss,
                        trained: source.model().trained().to_vec(),
                    });
                }
                (Some(_), Some(best)) if (step - best.step) / stage >= patience => break,
                _ => {}
            }
            let reason = source
                .model()
                .sampling_report()
                .and_then(|of| of.failure.as_deref())
                .map(output::one_line);
            if let Some(reason) = reason.as_ref().filter(|_| !mem::replace(&mut has_failed, true)) {
                progress_bar.suspend(|| output::note(&format!("Warning: {reason}")));
            }
            failed_in_a_row =
                if tally.failures == tally.examples { failed_in_a_row + tally.failures } else { 0 };
            if failed_in_a_row >= FAILED_GROUPS_MAX && step < total_steps {
                let text = format!(
                    "the rewards failed for the last {failed_in_a_row} groups: {}",
                    reason.unwrap_or_default()
                );
                steps.failure = Some(Error::refused(text));
            }
            steps.interrupted =
                (interrupt.is_requested() || steps.failure.is_some()) && step < total_steps;
            if step < total_steps {
                progress_bar.suspend(|| source.between_steps(&steps));
            }
            if steps.interrupted {
                break;
            }
        }
        progress_bar.finish_and_clear();
        // An interrupted training job keeps its latest weights, so that it can be resumed from
        // them.
        if let Some(best) = (steps.best.take())
            .filter(|best| !steps.diverged && !steps.interrupted && best.step < steps.weights_step)
        {
            source.model().restart(&best.trained);
            (steps.weights_step, steps.validation_loss) = (best.step, Some(best.loss));
            steps
                .objective
                .iter_mut()
                .for_each(|of| of.evaluations.retain(|(step, _)| *step <= best.step));
        }
        steps
    }

    /// Returns the number of input tokens of all steps and evaluations, unless it stops early.
    pub(super) fn tokens_max(training_run: TrainingRun<'_>) -> u64 {
        let (steps, mut sampler) = (training_run.spec.steps(), training_run.sampler());
        let [_, validation] = training_run.eval_examples();
        let evaluations = match training_run.language.patience {
            0 => 1,
            _ => steps.div_ceil(steps.div_ceil(PROGRESS_LINES)),
        };
        // A training that is too long to enumerate is extrapolated.
        let counted = u64::from(steps).min(COUNTED_STEPS_MAX);
        let tokens: u64 = (0..counted).map(|step| input_tokens(&sampler.batch(step, 0))).sum();
        let all = u128::from(tokens) * u128::from(steps) / u128::from(counted);
        all as u64 + u64::from(evaluations) * input_tokens(&validation)
    }

    /// Evaluates the current weights if the objective is DPO or GRPO, and returns false if that fails.
    fn evaluate_objective(&mut self, source: &mut impl StepSource) -> bool {
        let Some(result) = self.objective.as_ref().and_then(|_| source.evaluate_objective()) else {
            return true;
        };
        let Some((evaluation, objective)) = self.unless_failed(result).zip(self.objective.as_mut())
        else {
            return false;
        };
        objective.evaluations.push((self.weights_step, evaluation.tally));
        self.validation_loss = objective.is_held_out.then_some(evaluation.loss);
        true
    }

    /// Combines the figures of the latest step with the evaluation of its weights, if there is one.
    fn record(&self, train: Figures) -> StepRecord {
        let (step, objective) = (self.weights_step, self.objective.as_ref());
        let evaluation = objective.and_then(|of| of.evaluations.last());
        let tally = evaluation.filter(|(at, _)| *at == step).map(|(_, tally)| *tally);
        let eval = Figures { loss: self.validation_loss, tally, ..Figures::default() };
        StepRecord { step, objective: objective.map(|of| of.kind), train, eval }
    }

    fn unless_failed<T>(&mut self, result: Result<T>) -> Option<T> {
        self.interrupted = result.is_err();
        result.map_err(|error| self.failure = Some(error)).ok()
    }

    pub(super) const fn failure(&self) -> Option<&Error> {
        self.failure.as_ref()
    }

    pub(super) fn tokens_per_s(&self) -> f64 {
        self.tokens as f64 / self.time.as_secs_f64().max(1e-9)
    }

    /// Formats the validation loss and the mean training loss of the most recent steps. The mean is
    /// used because the loss of a single batch is noisy.
    fn loss(&self, total_steps: u32) -> String {
        let last = &self.losses[self
            .weights_step
            .saturating_sub(total_steps.div_ceil(PROGRESS_LINES).min(50))
            as usize..self.weights_step as usize];
        let validation =
            self.validation_loss.map(|loss| format!(", validation {loss:.4}")).unwrap_or_default();
        format!("{:.4}{validation}", last.iter().sum::<f64>() / last.len() as f64)
    }

    fn progress(&self, total_steps: u32) -> String {
        let left =
            match (self.time / self.weights_step * (total_steps - self.weights_step)).as_secs() {
                0 => String::new(),
                seconds => format!(", {} left", duration::format_approx(seconds)),
            };
        let quality = match &self.objective {
            Some(objective) => objective.figures().join(", "),
            None => format!("loss {}", self.loss(total_steps)),
        };
        format!(
            "step {}/{total_steps}: {quality}, {:.0} tokens/s{left}",
            self.weights_step,
            self.tokens_per_s()
        )
    }

    pub(super) fn lines(&self, total_steps: u32) -> Vec<String> {
        let (taken, time) = (
            count(self.losses.len() as u64, "step"),
            duration::format_approx(self.time.as_secs().max(1)),
        );
        let mut lines = vec![line(
            "Trained",
            &format!("{taken} in {time}, {:.0} tokens/s", self.tokens_per_s()),
        )];
        if self.weights_step < total_steps && !self.interrupted {
            let has_rewards =
                self.objective.as_ref().is_some_and(|of| of.kind == ObjectiveKind::Grpo);
            let best =
                if has_rewards { "highest held-out reward" } else { "lowest validation loss" };
            lines.push(line(
                "",
                &format!(
                    "the weights of step {} are kept because they have the {best}",
                    self.weights_step
                ),
            ));
        }
        if let Some(objective) = &self.objective {
            // An interrupted training has no evaluation of its last weights.
            let result = objective.result_lines().into_iter().filter(|_| !self.interrupted);
            return result.map(|(label, text)| line(label, &text)).chain(lines).collect();
        }
        lines.push(line(
            "Loss",
            &format!("from {:.4} to {}", self.losses[0], self.loss(total_steps)),
        ));
        lines
    }
}

fn input_tokens(examples: &[Example<'_>]) -> u64 {
    examples.iter().map(|example| example.ids.len() as u64 - 1).sum()
}
