//! `train --stages`: fine-tunes a model that is split over rented machines. This process holds the
//! adapter, and gets the same weights as `--here --sync step`.

use super::{
    interrupt::Interrupt,
    line,
    local::{self, LocalOutcome},
    market,
    progress::{StepSource, TrainingProgress},
};
use crate::{
    args::{ModelMarketArgs, TrainArgs},
    commands::CliContext,
    inputs, output,
};
use matrixai_answers::training::PASS_BYTES_MAX;
use matrixai_client::{
    Error, Result, format,
    inference::InferenceSource,
    money,
    training::language::{LanguageJob, LanguageOptions, SyncMode, local_output_directory},
    transfer,
};
use matrixai_infer::{CONTRADICTED, PinnedBundle, Plan, TrainingStages, Workload};
use matrixai_language::{
    rounds::run::TrainingRun,
    steps::pipeline::PipelineTrainer,
    tokens::Example,
    transformer::{StepOutcome, Transformer},
};
use matrixai_proto::v1;
use matrixai_protocol::{language::LanguageSpec, money::rounded};
use matrixai_training::Context;
use serde_json::json;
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

/// Plans the machines and trains on them. Returns `None` if only the plan is wanted.
pub(crate) async fn train(context: &CliContext, args: &TrainArgs) -> Result<Option<LocalOutcome>> {
    let mut options = LanguageOptions::from(args.options.clone());
    if options.sync.replace(SyncMode::Step) == Some(SyncMode::Rounds) {
        return Err(Error::usage("--stages trains with --sync step"));
    }
    let buyer = market::buyer(context).await?;
    let directory = local_output_directory(args.out.as_deref(), &options.job_name()?)?;
    let admit = |language: &LanguageSpec| match language.lora {
        Some(_) => Ok(()),
        None => Err(Error::usage("--stages trains only LoRA adapters: remove --method full")),
    };
    let prepared = block_in_place(|| LanguageJob::prepare_if(&options, &inputs::reader(), &admit))?;
    prepared.metadata().check(&directory)?;
    let job = Context { spec: prepared.spec().clone(), job: [0; 20], beacon: [0; 32] };
    let run = TrainingRun::new(&job, prepared.tokens());
    let (source, pinned) = block_in_place(|| pin(&options, run.language))?;

    let market = ModelMarketArgs {
        budget: args.market.total_limit.clone(),
        stages: args.market.stages,
        query: args.market.query.clone(),
        own_machines: false,
        plan: args.market.plan,
        yes: args.market.yes,
    };
    let terms = market.terms(args.market.name.as_deref().unwrap_or("train"), None)?;
    let (steps, batch) = (u64::from(run.spec.steps()), u64::from(run.spec.batch));
    let tokens = PASSES_PER_TOKEN * steps * batch * u64::from(run.language.mean_tokens);
    let plan = Plan::of(
        &buyer,
        &terms,
        &pinned.model,
        Workload { sequences: steps, tokens, tokens_max: tokens },
    )
    .await?;
    check_pass_size(run, &plan)?;
    if !market.approve(context, vec![prepared.summary()], (&plan, &pinned, &source))? {
        return Ok(None);
    }
    pinned.upload(&buyer, &source).await?;

    let (interrupt, adapter) = (Interrupt::catch()?, prepared.initial_adapter()?);
    let mut stages = TrainingStages::start((&buyer, &terms, &plan), &pinned).await?;
    let outcome = block_in_place(|| {
        for _ in 0..=RESTARTS_MAX {
            let trainer = PipelineTrainer::new(run, adapter.as_ref(), 1)
                .map_err(|error| Error::usage(format!("the adapter cannot be used: {error}")))?;
            let mut source = StagedSteps { trainer, stages: &mut stages };
            let steps = TrainingProgress::run(run, &mut source, &interrupt);
            output::hint("Waiting for the last checks.");
            let is_confirmed = Handle::current().block_on(source.stages.settle()).is_ok();
            if is_confirmed && steps.failure().is_none_or(|error| error.name() != CONTRADICTED) {
                return local::conclude(
                    (&prepared, &options),
                    run,
                    &steps,
                    source.model(),
                    &directory,
                );
            }
            if interrupt.is_requested() {
                break;
            }
            output::note("The adapter may hold false gradients, so the training starts again.");
        }
        Err(Error::refused("checks have contradicted the machines, so no adapter is saved")
            .named("machines_failed"))
    });
    let jobs = stages.close().await;
    let mut outcome = outcome?;
    // The adapter is saved, so an unreachable cluster only keeps the cost unknown.
    if let Ok(cost) = buyer.committed(&jobs).await {
        outcome.page =
            format!("{}\n{}", line("Cost", &format!("{} MAI", rounded(cost))), outcome.page);
        outcome.value["cost"] = json!(money::mai(cost));
    }
    outcome.value["jobs"] = json!(jobs.iter().map(hex::encode).collect::<Vec<_>>());
    Ok(Some(outcome))
}

/// Opens the base model, and pins it in pieces together with the training's specification.
fn pin(
    options: &LanguageOptions,
    language: &LanguageSpec,
) -> Result<(InferenceSource, PinnedBundle)> {
    let name = options.model.as_deref().unwrap_or_default();
    let source = InferenceSource::open(name, options.revision.as_deref(), &inputs::reader())?;
    let source = source.without_adapter();
    let described = v1::InferenceModel { training: Some(language.into()), ..source.describe(1) };
    let mut pinned = PinnedBundle::new(described, transfer::random()?)?;
    pinned.divide(&source)?;
    Ok((source, pinned))
}

/// Refuses a training whose steps could not be checked, because their evidence is too large.
fn check_pass_size(run: TrainingRun<'_>, plan: &Plan) -> Result<()> {
    let LanguageSpec { decoder, sequence, watched, .. } = run.language;
    let row_bytes = 4 * u64::from(*sequence) * u64::from(decoder.width + 4);
    // A stage receives each micro-batch's input twice, and its gradient once.
    let rows = u64::from((3 * run.spec.batch).max(*watched));
    let per_layer = run.language.trainable_parameters() / u64::from(decoder.layers);
    let bytes = rows * row_bytes + 9 * per_layer * plan.placement.stage_layers_max() as u64;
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
