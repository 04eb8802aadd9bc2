//! A training on this machine alone: one segment of a job whose id and beacon are zero.

use super::{corpus, interrupt::Interrupt, loading, papers, preparation, summary::line};
use crate::{
    args::TrainArgs,
    duration,
    error::{CliError, Result},
    output,
};
use indicatif::{ProgressBar, ProgressStyle};
use matrixai_kernels::Unpaced;
use matrixai_language::{
    rounds::{course::Course, tree},
    transformer::Transformer,
};
use matrixai_protocol::language::LanguageSpec;
use matrixai_training::Context;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Lines of progress in a training, each with an evaluation if it may end early.
const STAGES: u32 = 20;
const UNPACED: &str = "nothing stops what is unpaced";

/// What came of it: for scripts, for people, and whether it is a success.
pub(crate) struct Ending {
    pub(crate) value: Value,
    pub(crate) page: String,
    pub(crate) verdict: Result<()>,
}

/// The steps so far.
#[derive(Default)]
struct Steps {
    /// Each before its step's update.
    losses: Vec<f64>,
    /// Input tokens, and the time of the steps alone.
    tokens: u64,
    time: Duration,
    /// Steps behind the weights that the model has, and their held-back loss.
    kept: u32,
    held_back_loss: Option<f64>,
    diverged: bool,
    interrupted: bool,
}

/// The weights with the lowest held-back loss so far.
struct Best {
    step: u32,
    loss: f64,
    trained: Vec<f32>,
}

pub(crate) fn train(args: &TrainArgs) -> Result<Ending> {
    let folder = papers::local_out_folder(args.out.as_deref(), &corpus::name(&args.wishes)?)?;
    let prepared = preparation::prepare_if(&args.wishes, &check_memory)?;
    prepared.papers.check(&folder)?;
    output::note(&prepared.summary.join("\n"));

    let context = Context { spec: prepared.spec, job: [0; 20], beacon: [0; 32] };
    let course = Course::new(&context, &prepared.tokens);
    let mut model = loading::load(course.language, &prepared.start, &course.weights_seed(), args.threads)?;
    let steps = Steps::take(course, &mut model, &Interrupt::catch()?);
    let mut value = json!({
        "losses": steps.losses,
        "tokens_per_s": steps.tokens_per_s(),
        "parameters": course.language.trainable_parameters(),
        "model_parameters": course.language.decoder.parameters(),
        "examples": prepared.tokens.trained_on(),
        "tokens": steps.tokens,
        "steps": steps.kept,
        "seconds": steps.time.as_secs_f64(),
        "held_back_loss": steps.held_back_loss,
        "summary": prepared.summary.join("\n"),
    });
    if steps.diverged {
        let why = format!("diverged at step {}: lower --learning-rate, or set --clip 1", steps.kept);
        return Ok(Ending {
            value,
            page: line("Saved", "nothing"),
            verdict: Err(CliError::refused(why).named("diverged")),
        });
    }
    prepared.papers.write(&model, &folder)?;
    let (root, folder) =
        (hex::encode(tree::root(model.trained(), &mut Unpaced).expect(UNPACED)), folder.display().to_string());
    let mut page = steps.lines(course.spec.steps_per_round);
    page.extend([line("Root", &root), line("Saved", &folder)]);
    page.extend(
        args.wishes.tokens.is_none().then(|| line("Next", &format!("matrixai generate {folder:?} \"PROMPT\""))),
    );
    value["root"] = json!(root);
    value["model_path"] = json!(folder);
    let verdict = if steps.interrupted {
        let option = if course.language.lora.is_some() && !args.wishes.merge { "--adapter" } else { "--model" };
        let method = if course.language.lora.is_none() { " --method full" } else { "" };
        let (taken, all) = (steps.losses.len(), course.spec.steps_per_round);
        let why = format!(
            "the training was interrupted after step {taken} of {all}, and its weights are saved: continue with \
             {option} {folder:?}{method}"
        );
        Err(CliError::refused(why).named("interrupted"))
    } else {
        Ok(())
    };
    Ok(Ending { value, page: page.join("\n"), verdict })
}

fn check_memory(language: &LanguageSpec) -> Result<()> {
    // Of a cluster's four copies for checkpoint, outer momentum and deltas, one is needed: the best weights, or the saved file.
    let bytes = language.memory_bytes() - 3 * 4 * language.trainable_parameters();
    loading::check_memory(bytes, "take a shorter --sequence, a smaller model, or adapters instead of all weights")
}

impl Steps {
    fn take(course: Course<'_>, model: &mut Transformer, interrupt: &Interrupt) -> Self {
        let (all, patience, [_, held_back]) = (course.spec.steps_per_round, course.language.patience, course.watched());
        let (mut steps, mut best, stage) = (Self::default(), None::<Best>, all.div_ceil(STAGES));
        let style = ProgressStyle::with_template("{wide_msg}").unwrap_or_else(|_| ProgressStyle::default_spinner());
        let live = ProgressBar::no_length().with_style(style);
        for (step, batch) in (1..).zip(course.batches(0, 0)) {
            let began = Instant::now();
            let outcome = model.step(&batch, course.rate(0, step - 1), &mut Unpaced).expect(UNPACED);
            steps.time += began.elapsed();
            steps.tokens += batch.iter().map(|example| example.ids.len() as u64 - 1).sum::<u64>();
            steps.diverged = !outcome.finite || !outcome.loss.is_finite();
            if steps.diverged {
                break;
            }
            steps.losses.push(outcome.loss);
            steps.kept = step;
            let staged = step % stage == 0 || step == all;
            let evaluated = !held_back.is_empty() && staged && (patience > 0 || step == all);
            steps.held_back_loss = evaluated.then(|| model.loss(&held_back, &mut Unpaced).expect(UNPACED));
            live.set_message(steps.progress(all));
            if staged || step == 1 {
                live.suspend(|| output::note(&steps.progress(all)));
            }
            match (steps.held_back_loss.filter(|_| patience > 0), &best) {
                (Some(loss), _) if best.as_ref().is_none_or(|best| loss < best.loss) => {
                    best = Some(Best { step, loss, trained: model.trained().to_vec() });
                }
                (Some(_), Some(best)) if (step - best.step) / stage >= patience => break,
                _ => {}
            }
            steps.interrupted = interrupt.is_requested() && step < all;
            if steps.interrupted {
                break;
            }
        }
        live.finish_and_clear();
        // An interrupted training keeps its latest weights, from which it can continue.
        if let Some(best) = best.filter(|best| !steps.diverged && !steps.interrupted && best.step < steps.kept) {
            model.restart(&best.trained);
            (steps.kept, steps.held_back_loss) = (best.step, Some(best.loss));
        }
        steps
    }

    fn tokens_per_s(&self) -> f64 {
        self.tokens as f64 / self.time.as_secs_f64().max(1e-9)
    }

    /// The mean of the last steps that are kept, since one batch's loss jumps about; and the held-back loss.
    fn loss(&self, all: u32) -> String {
        let last = &self.losses[self.kept.saturating_sub(all.div_ceil(STAGES).min(50)) as usize..self.kept as usize];
        let held_back = self.held_back_loss.map(|loss| format!(", held back {loss:.4}")).unwrap_or_default();
        format!("{:.4}{held_back}", last.iter().sum::<f64>() / last.len() as f64)
    }

    fn progress(&self, all: u32) -> String {
        let left = match (self.time / self.kept * (all - self.kept)).as_secs() {
            0 => String::new(),
            seconds => format!(", {} left", duration::about(seconds)),
        };
        format!("step {}/{all}: loss {}, {:.0} tokens/s{left}", self.kept, self.loss(all), self.tokens_per_s())
    }

    fn lines(&self, all: u32) -> Vec<String> {
        let (taken, time) =
            (output::count(self.losses.len() as u64, "step"), duration::about(self.time.as_secs().max(1)));
        let mut lines = vec![line("Trained", &format!("{taken} in {time}, {:.0} tokens/s", self.tokens_per_s()))];
        if self.kept < all && !self.interrupted {
            lines.push(line(
                "",
                &format!("the weights of step {} are kept: they have the lowest held-back loss", self.kept),
            ));
        }
        lines.push(line("Loss", &format!("from {:.4} to {}", self.losses[0], self.loss(all))));
        lines
    }
}
