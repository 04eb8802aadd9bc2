//! Fine-tunes a model that is split over rented machines (`train --stages`), or one that is sold by
//! use, which is a single stage on one of its hosts. This process holds the adapter, and gets the
//! same weights as `--here --sync step`. The adapter is saved with its proof.

use super::{
    cluster::Submission,
    interrupt::Interrupt,
    line,
    local::{self, LocalOutcome},
    market,
    progress::{StepSource, TrainingProgress},
    rescue::save_or_rescue,
};
use crate::{args::ModelMarketArgs, commands::CliContext, inputs, output, tracking::Tracker};
use matrixai_answers::{frames::FRAME_BYTES_MAX, training::PASS_BYTES_MAX};
use matrixai_client::{
    Error, Result, format,
    inference::InferenceSource,
    money,
    training::{
        InputReader,
        language::{
            LanguageFile, LanguageJob, LanguageOptions, ObjectiveChoice, SyncMode, TuningMethod,
            staged_output_directory,
        },
    },
};
use matrixai_infer::{
    Buyer, CONTRADICTED, MarketTerms, PinnedBundle, Plan, TrainingStages, Workload,
    save_training_records,
};
use matrixai_language::{
    rounds::run::TrainingRun,
    steps::pipeline::PipelineTrainer,
    tokens::Example,
    transformer::{StepOutcome, Transformer, WeightFile},
};
use matrixai_protocol::{language::LanguageSpec, money::rounded, spec::TRAINING_OPTIONS_QUERY};
use serde_json::json;
use std::path::Path;
use tokio::{runtime::Handle, task::block_in_place};

/// The operations of a training token over those of a forward pass. A stage runs the forward pass
/// twice, and the backward pass of frozen weights costs as much as one more.
const PASSES_PER_TOKEN: u64 = 3;
/// The number of times that a training starts again after a machine was contradicted.
const RESTARTS_MAX: usize = 3;

struct StagedSteps<'a, 'b> {
    trainer: PipelineTrainer<'a>,
    stages: &'b mut TrainingStages,
}

impl StepSource for StagedSteps<'_, '_> {
    fn step(&mut self, _: u32, _: &[Example<'_>]) -> Result<StepOutcome> {
        Handle::current().block_on(self.stages.step(&mut self.trainer))
    }

    fn validation_loss(&mut self, _: &[Example<'_>]) -> Result<f64> {
        Handle::current().block_on(self.stages.validation_loss(&self.trainer))
    }

    fn model(&mut self) -> &mut Transformer {
        self.trainer.adapter_model()
    }
}

/// Plans the machines, trains on them and prints the result. Without stages, the base model is a
/// listing.
pub(super) async fn run(
    context: &CliContext,
    file: &LanguageFile,
    market: ModelMarketArgs,
    submission: Submission<'_>,
) -> Result<()> {
    let subject = match market.stages {
        Some(_) => "--stages",
        None if file.order.trust_options().is_only_self() => "--trust self",
        None => "a model that is sold by use",
    };
    check_options(subject, file)?;
    let options = LanguageOptions { sync: Some(SyncMode::Step), ..file.language.clone() };
    let buyer = market::buyer(context).await?;
    let mut terms =
        market.terms(&context.default_trust, file.name.as_deref().unwrap_or("train"), Some(1))?;
    terms.admit_trust(&buyer).await?;
    terms.stages.get_or_insert(1);
    let base = (options.model.as_deref(), options.adapter.as_deref());
    let reader = terms.admit_listing(&buyer.client, base, inputs::reader()).await?;
    let directory = staged_output_directory(submission.out, &options.job_name()?)?;
    let mut tracker = submission.tracker(Some(&directory))?;
    let admit = |language: &LanguageSpec| match language.lora {
        Some(_) if !language.options.objective.is_sft() => Err(Error::usage(format!(
            "DPO and GRPO need the whole model on each machine, which {subject} does not allow: \
             use --here instead, which trains on your own computer"
        ))
        .with_hint(if terms.uses_own_machines {
            ", or --own-machines without --stages"
        } else {
            ""
        })),
        Some(_) => Ok(()),
        None if !options.has_base_model() => Err(Error::usage(format!(
            "{subject} trains only LoRA adapters, which need a --model: --here can train a new model"
        ))),
        None => Err(Error::usage(format!(
            "{subject} trains only LoRA adapters: remove --method full, or use --here instead"
        ))),
    };
    let mut prepared = block_in_place(|| LanguageJob::prepare_if(&options, &reader, &admit))?;
    prepared.metadata().check(&directory)?;
    let rules_version = buyer.client.policy().await?.rules_version;
    prepared.check_options(rules_version)?;
    let (source, pinned, plan) = loop {
        match plan((&buyer, &mut terms), (&prepared, &options), &reader).await {
            Err(error) if error.name() == "no_machines" && prepared.saves_memory(rules_version) => {
                prepared.choose_recomputation();
            }
            planned => break planned?,
        }
    };
    let job = local::context(&prepared);
    let run = TrainingRun::new(&job, prepared.tokens());
    check_pass_size(run, &plan)?;
    let lines =
        [prepared.summary()].into_iter().chain(super::earlier_model::plan_line(&directory)?);
    let work = (lines.collect(), Some(prepared.input()));
    if !market.approve_input(context, work, (&plan, &pinned, &source))? {
        return Ok(());
    }
    pinned.upload(&buyer, &source).await?;

    let interrupt = Interrupt::catch()?;
    let mut stages = TrainingStages::start((&buyer, &terms, &plan), &pinned).await?;
    let outcome = block_in_place(|| {
        train(
            (&prepared, &options, &pinned),
            run,
            &mut stages,
            &interrupt,
            &directory,
            &mut tracker,
        )
    });
    let jobs = stages.close().await;
    let mut outcome = outcome?;
    outcome.value["jobs"] = json!(jobs.iter().map(hex::encode).collect::<Vec<_>>());
    add_proof(&mut outcome, &buyer).await;
    // The adapter is saved, so an unreachable cluster only keeps the cost unknown.
    add_cost(&mut outcome, &buyer, &jobs).await.ok();
    context.print_result(outcome.value, outcome.verdict, || outcome.page)
}

/// Pins the model, and plans machines whose workers support it and the training's options.
async fn plan(
    (buyer, terms): (&Buyer, &mut MarketTerms),
    (prepared, options): (&LanguageJob, &LanguageOptions),
    reader: &InputReader,
) -> Result<(InferenceSource, PinnedBundle, Plan)> {
    let job = local::context(prepared);
    let run = TrainingRun::new(&job, prepared.tokens());
    if run.language.options.sharded {
        return Err(Error::usage(
            "a training on a listed or split model reads at most 256 MiB of data, and uses no \
             shards: select less data, or train on your own computer with --here",
        ));
    }
    if !run.language.options.is_default() {
        terms.require(TRAINING_OPTIONS_QUERY);
    }
    let listing = terms.listing.as_ref().map(|listing| listing.reference());
    let (source, pinned) =
        block_in_place(|| pin((prepared, options), listing.as_deref(), run.language, reader))?;
    terms.admit_training(source.shape());
    let pinned = pinned.encrypted(terms.encryption.clone());
    let (sequences, tokens_max) = (run.spec.steps().into(), TrainingProgress::tokens_max(run));
    let passes = PASSES_PER_TOKEN + u64::from(run.language.options.recompute);
    let workload = Workload { sequences, tokens: passes * tokens_max, tokens_max };
    terms.fall_back_if_needed(buyer, &pinned.model, workload).await?;
    let plan = Plan::of(buyer, terms, &pinned.model, workload).await?;
    Ok((source, pinned, plan))
}

/// Returns whether the options allow a training whose adapter stays in this process.
pub(super) fn can_train(file: &LanguageFile, submission: Submission<'_>) -> bool {
    let options = &file.language;
    options.has_base_model()
        && options.method != Some(TuningMethod::Full)
        && options.reward.is_empty()
        && options.objective.is_none_or(|objective| objective == ObjectiveChoice::Sft)
        && (submission.plan_only || !submission.detach)
        && check_options("", file).is_ok()
}

/// Refuses the options that only a training job of the ledger has.
fn check_options(subject: &str, file: &LanguageFile) -> Result<()> {
    let LanguageFile { language, order, .. } = file;
    let has_rounds = order.rounds.is_some() || order.outer_rate.or(order.outer_momentum).is_some();
    let reason = if language.merge {
        "cannot be merged with an adapter: remove --merge"
    } else if has_rounds || language.sync == Some(SyncMode::Rounds) {
        "trains with --sync step"
    } else if order.machines.is_some_and(|machines| machines != 1) {
        "trains on one machine: remove --machines"
    } else if order.price_limit.is_some() || order.duration_s.is_some() {
        "takes --budget and --where instead of --price and --for"
    } else if file.public {
        "is trained privately: remove --public"
    } else {
        return Ok(());
    };
    Err(Error::usage(format!("{subject} {reason}")))
}

/// Trains until no check contradicts the machines, and saves the adapter with its evidence. The
/// call blocks.
fn train(
    (prepared, options, pinned): (&LanguageJob, &LanguageOptions, &PinnedBundle),
    run: TrainingRun<'_>,
    stages: &mut TrainingStages,
    interrupt: &Interrupt,
    directory: &Path,
    tracker: &mut Tracker,
) -> Result<LocalOutcome> {
    let adapter = prepared.initial_adapter()?;
    for _ in 0..=RESTARTS_MAX {
        let trainer = PipelineTrainer::new(run, adapter.as_ref(), 1)
            .map_err(|error| Error::usage(format!("the adapter cannot be used: {error}")))?;
        let mut source = StagedSteps { trainer, stages: &mut *stages };
        let steps = TrainingProgress::default().run(run, &mut source, interrupt, tracker);
        let mut failure = steps.failure().cloned();
        if failure.is_none() && !steps.diverged {
            // Without these signatures, a verifier has to repeat the whole training.
            let signing = source.stages.sign_weights(&mut source.trainer);
            failure = Handle::current().block_on(signing).err();
        }
        output::hint("Waiting for the last checks.");
        let is_confirmed = Handle::current().block_on(source.stages.settle()).is_ok();
        if is_confirmed && failure.is_none_or(|error| error.name() != CONTRADICTED) {
            let (model, evidence) = (&*source.trainer.adapter_model(), source.stages.evidence());
            let (start, result) =
                (adapter.as_ref().map(WeightFile::bytes), (steps.weights_step, model.trained()));
            return save_or_rescue(directory, "the adapter", |to| {
                super::earlier_model::move_aside(to, None)?;
                let outcome =
                    local::conclude((prepared, options), run, (&steps, false), model, to)?;
                if !steps.diverged {
                    evidence.write(to, (prepared, pinned), start, result)?;
                }
                Ok(outcome)
            });
        }
        if interrupt.is_requested() {
            break;
        }
        output::note("The adapter may hold false gradients, so the training starts again.");
    }
    Err(Error::refused("checks have contradicted the machines, so no adapter is saved")
        .named("machines_failed"))
}

/// Completes the proof of a saved adapter with the ledger's records. The user can repeat this later,
/// so a failure is only reported.
async fn add_proof(outcome: &mut LocalOutcome, buyer: &Buyer) {
    let Some(directory) = outcome.value["model_path"].as_str().map(str::to_owned) else { return };
    let saved = save_training_records(&buyer.client, Path::new(&directory)).await;
    outcome.value["has_proof"] = json!(saved.is_ok());
    let directory = matrixai_platform::console::quote(&directory);
    let text = match saved {
        Ok(_) => format!("`matrixai proof verify {directory}` checks the training"),
        Err(error) => {
            format!("incomplete ({error}); `matrixai proof make {directory}` completes it")
        }
    };
    outcome.page = format!("{}\n{}", line("Proof", &text), outcome.page);
}

async fn add_cost(outcome: &mut LocalOutcome, buyer: &Buyer, jobs: &[Vec<u8>]) -> Result<()> {
    let (rent, (royalty, tokens)) = (buyer.committed(jobs).await?, buyer.royalties(jobs).await?);
    let mut lines = vec![line("Cost", &format!("{} MAI", rounded(rent + royalty)))];
    outcome.value["cost"] = json!(money::mai(rent + royalty));
    if tokens > 0 {
        lines.push(line(
            "Royalty",
            &format!("{} MAI of that, for {tokens} tokens", rounded(royalty)),
        ));
        outcome.value["royalty"] = json!(money::mai(royalty));
        outcome.value["billed_tokens"] = json!(tokens);
    }
    outcome.page = format!("{}\n{}", lines.join("\n"), outcome.page);
    Ok(())
}

/// Opens the base model, and pins it together with the training's specification. It is divided into
/// pieces unless it is a listing.
fn pin(
    (prepared, options): (&LanguageJob, &LanguageOptions),
    listing: Option<&str>,
    language: &LanguageSpec,
    reader: &InputReader,
) -> Result<(InferenceSource, PinnedBundle)> {
    // An adapter's directory names its base model.
    let adapter = options.adapter.as_deref().map(Path::to_string_lossy);
    let name = listing.or(options.model.as_deref()).or(adapter.as_deref()).unwrap_or_default();
    let source =
        InferenceSource::open(name, options.revision.as_deref(), reader)?.without_adapter();
    let mut pinned = PinnedBundle::for_training(source.describe_training(language), prepared)?;
    if listing.is_none() {
        pinned.divide(&source)?;
    }
    Ok((source, pinned))
}

/// Refuses a training whose messages are too large, or whose steps could not be checked because their
/// evidence is.
fn check_pass_size(run: TrainingRun<'_>, plan: &Plan) -> Result<()> {
    let LanguageSpec { decoder, sequence, watched, .. } = run.language;
    let width = if plan.placement.is_staged() { decoder.stream_width() } else { 0 };
    let row_bytes = 4 * u64::from(*sequence) * u64::from(width + 4);
    // A stage receives each micro-batch's input twice, and its gradient once.
    let rows = u64::from((3 * run.spec.batch).max(*watched));
    // One call to a stage in the middle holds both an input and a gradient.
    let call_bytes = row_bytes * if plan.placement.stage_count() > 2 { 2 } else { 1 };
    if call_bytes > FRAME_BYTES_MAX as u64 {
        return Err(Error::usage(format!(
            "a stage would receive {} for one example, and the limit is {}: use a smaller --sequence",
            format::bytes(call_bytes),
            format::bytes(FRAME_BYTES_MAX as u64)
        )));
    }
    let adapters = plan.placement.stage_layers().map(|of| run.language.adapter_parameters(of));
    let bytes = rows * row_bytes + 9 * adapters.max().unwrap_or(0);
    if bytes <= PASS_BYTES_MAX as u64 {
        return Ok(());
    }
    Err(Error::usage(format!(
        "a stage would receive {} in each step, and the limit is {}: use a smaller --batch, \
         --sequence or --rank, or more --stages",
        format::bytes(bytes),
        format::bytes(PASS_BYTES_MAX as u64)
    )))
}
