//! Trains a language model on the local machine, as a job whose id and beacon are zero. With
//! `--sync step` and a seed, neither affects the weights, so a cluster gets the same ones.

use super::{interrupt::Interrupt, line, memory, next_steps};
use crate::{args::TrainArgs, inputs, output};
use indicatif::{ProgressBar, ProgressStyle};
use matrixai_client::{
    Error, Result, duration,
    format::count,
    training::language::{LanguageJob, LanguageOptions, SyncMode, local_output_directory},
};
use matrixai_kernels::Unthrottled;
use matrixai_language::{
    rounds::{merkle, run::TrainingRun},
    steps::LocalTrainer,
    transformer::Transformer,
};
use matrixai_protocol::language::LanguageSpec;
use matrixai_training::Context;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The number of progress lines that a training job prints. With early stopping, the validation
/// loss is evaluated for each line.
const PROGRESS_LINES: u32 = 20;
const UNTHROTTLED: &str = "an unthrottled computation cannot be cancelled";

/// The result of a local run: JSON for scripts, text for the terminal, and whether the run
/// succeeded.
pub(crate) struct LocalOutcome {
    pub(crate) value: Value,
    pub(crate) page: String,
    pub(crate) verdict: Result<()>,
}

/// The progress of a local training job.
#[derive(Default)]
struct TrainingProgress {
    /// The loss of each step, measured before the step's update.
    losses: Vec<f64>,
    /// The number of input tokens processed. `time` counts only the time spent in training steps.
    tokens: u64,
    time: Duration,
    /// The step that produced the model's current weights. `validation_loss` is the validation loss
    /// of those weights.
    weights_step: u32,
    validation_loss: Option<f64>,
    diverged: bool,
    interrupted: bool,
}

/// The weights with the lowest validation loss so far.
struct BestCheckpoint {
    step: u32,
    loss: f64,
    trained: Vec<f32>,
}

pub(crate) fn train(args: &TrainArgs) -> Result<LocalOutcome> {
    let options = LanguageOptions::from(args.options.clone());
    let directory = local_output_directory(args.out.as_deref(), &options.job_name()?)?;
    let admit = |language: &LanguageSpec| check_memory(language, &options);
    let prepared = LanguageJob::prepare_if(&options, &inputs::reader(), &admit)?;
    prepared.metadata().check(&directory)?;
    output::note(&prepared.summary());

    let context = Context { spec: prepared.spec().clone(), job: [0; 20], beacon: [0; 32] };
    let training_run = TrainingRun::new(&context, prepared.tokens());
    let mut model = prepared.load_model(&training_run.weights_seed(), args.threads)?;
    let steps = TrainingProgress::run(training_run, &mut model, &Interrupt::catch()?);
    let mut value = json!({
        "losses": steps.losses,
        "tokens_per_s": steps.tokens_per_s(),
        "parameters": training_run.language.trainable_parameters(),
        "model_parameters": training_run.language.decoder.parameters(),
        "examples": prepared.tokens().training_len(),
        "tokens": steps.tokens,
        "steps": steps.weights_step,
        "seconds": steps.time.as_secs_f64(),
        "held_back_loss": steps.validation_loss,
        "summary": prepared.summary(),
    });
    if steps.diverged {
        let reason = format!(
            "diverged at step {}: lower --learning-rate, or set --clip 1",
            steps.weights_step
        );
        return Ok(LocalOutcome {
            value,
            page: line("Saved", "nothing"),
            verdict: Err(Error::refused(reason).named("diverged")),
        });
    }
    prepared.metadata().write(&model, &directory)?;
    let (root, directory) = (
        hex::encode(merkle::root(model.trained(), &mut Unthrottled).expect(UNTHROTTLED)),
        directory.display().to_string(),
    );
    let mut page = steps.lines(training_run.spec.steps());
    page.extend([line("Root", &root), line("Saved", &directory)]);
    page.extend(options.tokens.is_none().then(|| next_steps(&directory)));
    value["root"] = json!(root);
    value["model_path"] = json!(directory);
    let verdict = if steps.interrupted {
        let option = if training_run.language.lora.is_some() && !options.merge {
            "--adapter"
        } else {
            "--model"
        };
        let method = if training_run.language.lora.is_none() { " --method full" } else { "" };
        let (taken, total_steps) = (steps.losses.len(), training_run.spec.steps());
        let reason = format!(
            "the training was interrupted after step {taken} of {total_steps}, and its weights \
             are saved: continue with {option} {directory:?}{method}"
        );
        Err(Error::refused(reason).named("interrupted"))
    } else {
        Ok(())
    };
    Ok(LocalOutcome { value, page: page.join("\n"), verdict })
}

fn check_memory(language: &LanguageSpec, options: &LanguageOptions) -> Result<()> {
    // A cluster member keeps four extra copies of the weights for the checkpoint, outer momentum
    // and deltas. A local run needs only one, for the best weights or the saved file.
    // Step-synchronous training needs two more, for the integer sums and the rounding scales.
    let unused_copies = if options.sync == Some(SyncMode::Step) { 1 } else { 3 };
    let merges = options.merge && language.lora.is_some();
    let bytes = language.local_memory_bytes() - unused_copies * 4 * language.trainable_parameters()
        + if merges { memory::merge_bytes(&language.decoder) } else { 0 };
    memory::check_memory(
        bytes,
        "use a shorter --sequence, a smaller model, or LoRA instead of full fine-tuning",
    )
}

impl TrainingProgress {
    fn run(training_run: TrainingRun<'_>, model: &mut Transformer, interrupt: &Interrupt) -> Self {
        let (total_steps, patience, [_, validation]) = (
            training_run.spec.steps(),
            training_run.language.patience,
            training_run.eval_examples(),
        );
        let (mut steps, mut best, stage) =
            (Self::default(), None::<BestCheckpoint>, total_steps.div_ceil(PROGRESS_LINES));
        let style = ProgressStyle::with_template("{wide_msg}")
            .unwrap_or_else(|_| ProgressStyle::default_spinner());
        let progress_bar = ProgressBar::no_length().with_style(style);
        let mut trainer = training_run.spec.sync.is_step().then(|| LocalTrainer::new(training_run));
        let mut sampler = training_run.sampler();
        for step in 1..=total_steps {
            let batch = sampler.batch((step - 1).into(), 0);
            let started = Instant::now();
            let outcome = match &mut trainer {
                Some(trainer) => trainer.step(model, step - 1, &mut Unthrottled),
                None => model.step(&batch, training_run.rate(0, step - 1), &mut Unthrottled),
            }
            .expect(UNTHROTTLED);
            steps.time += started.elapsed();
            steps.tokens += batch.iter().map(|example| example.ids.len() as u64 - 1).sum::<u64>();
            steps.diverged = !outcome.finite || !outcome.loss.is_finite();
            if steps.diverged {
                break;
            }
            steps.losses.push(outcome.loss);
            steps.weights_step = step;
            let staged = step % stage == 0 || step == total_steps;
            let evaluated =
                !validation.is_empty() && staged && (patience > 0 || step == total_steps);
            steps.validation_loss =
                evaluated.then(|| model.loss(&validation, &mut Unthrottled).expect(UNTHROTTLED));
            progress_bar.set_message(steps.progress(total_steps));
            if staged || step == 1 {
                progress_bar.suspend(|| output::note(&steps.progress(total_steps)));
            }
            match (steps.validation_loss.filter(|_| patience > 0), &best) {
                (Some(loss), _) if best.as_ref().is_none_or(|best| loss < best.loss) => {
                    best = Some(BestCheckpoint { step, loss, trained: model.trained().to_vec() });
                }
                (Some(_), Some(best)) if (step - best.step) / stage >= patience => break,
                _ => {}
            }
            steps.interrupted = interrupt.is_requested() && step < total_steps;
            if steps.interrupted {
                break;
            }
        }
        progress_bar.finish_and_clear();
        // An interrupted training job keeps its latest weights, so that it can be resumed from
        // them.
        if let Some(best) = best
            .filter(|best| !steps.diverged && !steps.interrupted && best.step < steps.weights_step)
        {
            model.restart(&best.trained);
            (steps.weights_step, steps.validation_loss) = (best.step, Some(best.loss));
        }
        steps
    }

    fn tokens_per_s(&self) -> f64 {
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
        format!(
            "step {}/{total_steps}: loss {}, {:.0} tokens/s{left}",
            self.weights_step,
            self.loss(total_steps),
            self.tokens_per_s()
        )
    }

    fn lines(&self, total_steps: u32) -> Vec<String> {
        let (taken, time) = (
            count(self.losses.len() as u64, "step"),
            duration::format_approx(self.time.as_secs().max(1)),
        );
        let mut lines = vec![line(
            "Trained",
            &format!("{taken} in {time}, {:.0} tokens/s", self.tokens_per_s()),
        )];
        if self.weights_step < total_steps && !self.interrupted {
            lines.push(line(
                "",
                &format!(
                    "the weights of step {} are kept because they have the lowest validation loss",
                    self.weights_step
                ),
            ));
        }
        lines.push(line(
            "Loss",
            &format!("from {:.4} to {}", self.losses[0], self.loss(total_steps)),
        ));
        lines
    }
}
