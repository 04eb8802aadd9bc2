//! Trains a language model on the local machine, as a job whose id and beacon are zero. With
//! `--sync step` and a seed, neither affects the weights, so a cluster gets the same ones.

use super::{
    interrupt::Interrupt,
    line, memory, next_steps,
    progress::{StepSource, TrainingProgress},
    rescue::save_or_rescue,
    resources::{self, device_error},
    resumption::Checkpoints,
};
use crate::{args::TrainArgs, inputs, output, tracking::Tracker};
use matrixai_answers::merge::merge_bytes;
use matrixai_client::{
    Error, Result,
    training::language::{CheckpointFile, LanguageJob, LanguageOptions, LocalOutput, SyncMode},
};
use matrixai_devices::measure_int8_speedup;
use matrixai_kernels::{Unthrottled, gpu::exact::DeviceError};
use matrixai_language::{
    objective::ObjectiveEvaluation,
    rounds::{merkle, run::TrainingRun},
    steps::LocalTrainer,
    tokens::Example,
    transformer::{StepOutcome, Transformer},
};
use matrixai_protocol::language::{LanguageSpec, ObjectiveTally};
use matrixai_training::Context;
use serde_json::{Value, json};
use std::path::Path;

const UNTHROTTLED: &str = "an unthrottled computation cannot be cancelled";
/// The memory of the process besides the model: its code, the tokenizer and the threads' buffers.
const PROCESS_BYTES: u64 = 192 << 20;

/// The result of a local run: JSON for scripts, text for the terminal, and whether the run
/// succeeded.
pub(crate) struct LocalOutcome {
    pub(crate) value: Value,
    pub(crate) page: String,
    pub(crate) verdict: Result<()>,
}

struct LocalSteps<'a> {
    training_run: TrainingRun<'a>,
    /// The trainer of a step-synchronous job.
    trainer: Option<LocalTrainer<'a>>,
    model: Transformer,
    checkpoints: Checkpoints,
}

impl LocalSteps<'_> {
    fn failure(&self) -> Error {
        device_error(self.model.device_failure().expect(UNTHROTTLED))
    }
}

impl StepSource for LocalSteps<'_> {
    fn step(&mut self, index: u32, batch: &[Example<'_>]) -> Result<StepOutcome> {
        let outcome = match &mut self.trainer {
            Some(trainer) => trainer.step(&mut self.model, index, &mut Unthrottled),
            None => self.model.step(batch, self.training_run.rate(0, index), &mut Unthrottled),
        };
        outcome.map_err(|_| self.failure())
    }

    fn validation_loss(&mut self, examples: &[Example<'_>]) -> Result<f64> {
        self.model.loss(examples, &mut Unthrottled).map_err(|_| self.failure())
    }

    fn tally(&self) -> ObjectiveTally {
        self.trainer
            .as_ref()
            .and_then(|trainer| trainer.tallies().last().copied())
            .unwrap_or_default()
    }

    fn evaluate_objective(&mut self) -> Option<Result<ObjectiveEvaluation>> {
        let (tokens, examples) =
            (self.training_run.tokens, self.training_run.objective_eval_examples());
        Some(
            self.model
                .evaluate_objective(tokens, &examples, &mut Unthrottled)
                .map_err(|_| self.failure()),
        )
    }

    fn model(&mut self) -> &mut Transformer {
        &mut self.model
    }

    fn between_steps(&mut self, progress: &TrainingProgress) {
        self.checkpoints.save_if_due(progress, &self.model);
    }
}

pub(crate) fn train(args: &TrainArgs) -> Result<LocalOutcome> {
    let options = LanguageOptions::from(args.options.clone());
    let out = LocalOutput::lock(args.out.as_deref(), &options)?;
    let directory = out.path();
    let mut tracker = Tracker::open(&args.tracking, Some(directory))?;
    let (admit, time) =
        (|of: &LanguageSpec| check_memory(of, &options), CheckpointFile::template_time(directory));
    let reader = inputs::reader().with_template_time(time).with_native_rewards();
    let mut prepared = LanguageJob::prepare_if(&options, &reader, &admit)?;
    prepared.metadata().check(directory)?;
    if prepared.spec().language().is_some_and(|of| !memory::fits(memory_bytes(of, &options))) {
        prepared.choose_recomputation();
    }
    output::note(&prepared.summary());

    let context = context(&prepared);
    let training_run = TrainingRun::new(&context, prepared.tokens());
    let training_run =
        prepared.shards().map_or(training_run, |store| training_run.with_shard_source(store));
    let may_recompute = options.recompute.is_none() && !training_run.language.options.recompute;
    let trains_on_gpu = training_run.language.decoder.trains_on_gpu();
    let choice = resources::device_for(("train", trains_on_gpu), args.device);
    let (mut model, device) = resources::on_device(choice, |device| {
        let load = || prepared.load_model(&training_run.weights_seed(), args.threads);
        match load()?.on_device(device) {
            Err(DeviceError::OutOfMemory) if may_recompute => {
                load()?.recomputing().on_device(device)
            }
            moved => moved,
        }
        .map(|model| (model, device.clone()))
        .map_err(|error| device_error(&error))
    })?;
    if let Some(note) = prepared.local_int8_note(|| measure_int8_speedup(&device)) {
        output::note(&note);
    }
    check_disk(directory, training_run.language, &options)?;
    let mut checkpoints = Checkpoints::new(CheckpointFile::new(directory, &context.spec, time));
    let start = checkpoints.resume(&mut model, training_run)?;
    let trainer = training_run.spec.sync.is_step().then(|| LocalTrainer::new(training_run));
    let mut source = LocalSteps { training_run, trainer, model, checkpoints };
    let steps = start.run(training_run, &mut source, &Interrupt::catch()?, &mut tracker);

    if let Some(error) = prepared.shards().and_then(|store| store.take_failure()) {
        return Err(error);
    }
    let LocalSteps { model, checkpoints, .. } = source;
    let ended = (&steps, checkpoints.exists());
    let directory = if steps.interrupted { out.path_if_interrupted() } else { directory };
    let mut outcome = save_or_rescue(directory, "the model", |to| {
        conclude((&prepared, &options), training_run, ended, &model, to)
    })?;
    if !steps.interrupted {
        checkpoints.remove();
    }
    if outcome.verdict.is_ok() {
        out.remove_interrupted();
    }
    outcome.value["memory_bytes"] = json!(memory_bytes(training_run.language, &options));
    Ok(outcome)
}

/// Refuses to begin if the directory's file system has no room for the trained weights.
fn check_disk(directory: &Path, language: &LanguageSpec, options: &LanguageOptions) -> Result<()> {
    let needed = 4 * if options.merge {
        language.decoder.parameters()
    } else {
        language.trainable_parameters()
    };
    let disk = directory
        .ancestors()
        .chain([Path::new(".")])
        .find_map(|path| matrixai_platform::fs::disk_space(path).ok());
    // Some file systems report no size at all.
    match disk.filter(|disk| disk.total > 0).map(|disk| disk.free) {
        Some(free) if free < needed => {
            let reason = format!("the result needs {needed} bytes, and only {free} are free");
            Err(Error::local(&format!("write {}", directory.display()), reason)
                .with_hint(": free some space, or change --out"))
        }
        _ => Ok(()),
    }
}

/// Returns the context of a training that is not a job of the ledger.
pub(super) fn context(prepared: &LanguageJob) -> Context {
    Context { spec: prepared.spec().clone(), job: [0; 20], beacon: [0; 32] }
}

/// Saves the weights of a training that has ended, and describes the result. `is_resumable` says
/// whether it has a checkpoint.
pub(super) fn conclude(
    (prepared, options): (&LanguageJob, &LanguageOptions),
    training_run: TrainingRun<'_>,
    (steps, is_resumable): (&TrainingProgress, bool),
    model: &Transformer,
    directory: &Path,
) -> Result<LocalOutcome> {
    if let Some(error) = steps.failure().filter(|_| steps.losses.is_empty()) {
        return Err(error.clone());
    }
    // The weights are fetched first, so that the confirmation covers their copy too.
    let weights = model.trained();
    model.confirm().map_err(|error| device_error(&error))?;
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
        "precision": training_run.language.options.precision.as_str(),
        "recompute": training_run.language.options.recompute,
        "summary": prepared.summary(),
        "input": prepared.input(),
    });
    let report = model.sampling_report().cloned().unwrap_or_default();
    if let Some(objective) = &steps.objective {
        value["objective"] = objective.json();
        value["objective"]["compared_tokens"] = json!(report.compared_tokens);
        value["objective"]["last_failure"] = json!(report.failure);
    }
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
    prepared.metadata().write(model, directory)?;
    let (root, directory) = (
        hex::encode(merkle::root(weights, &mut Unthrottled).expect(UNTHROTTLED)),
        directory.display().to_string(),
    );
    let mut page = steps.lines(training_run.spec.steps());
    page.extend(report.failure.map(|reason| line("Failure", &output::one_line(&reason))));
    page.extend([line("Root", &root), line("Saved", &directory)]);
    page.extend(options.tokens.is_none().then(|| next_steps(&directory, options.raw)));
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
        let cause = steps.failure().map(|error| format!(" ({})", error.message()));
        let cause = cause.unwrap_or_default();
        let resume = if is_resumable { "run the same command again to resume it, or " } else { "" };
        let reason = format!(
            "the training was interrupted after step {taken} of {total_steps}{cause}, and its \
             weights are saved: {resume}continue with {option} {directory:?}{method}"
        );
        Err(Error::refused(reason).named("interrupted"))
    } else {
        Ok(())
    };
    Ok(LocalOutcome { value, page: page.join("\n"), verdict })
}

/// Estimates the memory of a training on this machine, in bytes.
fn memory_bytes(language: &LanguageSpec, options: &LanguageOptions) -> u64 {
    // A cluster member keeps four extra copies of the weights for the checkpoint, outer momentum
    // and deltas. A local run needs only one, for the best weights or the saved file.
    // Step-synchronous training needs two more, for the integer sums and the rounding scales.
    let is_step = options.sync == Some(SyncMode::Step) || !language.options.objective.is_sft();
    let unused_copies = if is_step { 1 } else { 3 };
    let merges = options.merge && language.lora.is_some();
    PROCESS_BYTES + language.memory_bytes() - unused_copies * 4 * language.trainable_parameters()
        + if merges { merge_bytes(&language.decoder) } else { 0 }
}

/// Refuses a training that would not fit even if it recomputed its activations, where it may.
fn check_memory(language: &LanguageSpec, options: &LanguageOptions) -> Result<()> {
    let mut leanest = language.clone();
    leanest.options.recompute = options.recompute.unwrap_or(true);
    let advice = match options.recompute {
        Some(false) => "omit --no-recompute, or use a shorter --sequence or a smaller model",
        _ => "use a shorter --sequence, a smaller model, or LoRA instead of full fine-tuning",
    };
    memory::check_memory(
        memory_bytes(&leanest, options).min(memory_bytes(language, options)),
        advice,
    )
}
