//! Trains a language model on a cluster, from planning to writing the model and its proof.

use super::{earlier_model, line, next_steps, places, scoring, staged};
use crate::{
    args::{ModelMarketArgs, RewardArgs, TrackingArgs, TrainArgs},
    commands::{CliContext, progress},
    confirm, inputs, output, proof, result,
    tracking::{Tracker, job::track_during},
};
use matrixai_client::training::RentalOptions;
use matrixai_client::{
    Client, Error, JobState, Result,
    format::short_id,
    ids::IdKind,
    money::mai,
    training::language::{LanguageFile, LanguageJob, Pretrained, RewardScorer, output_directory},
};
use matrixai_proto::v1;
use matrixai_views as views;
use serde_json::json;
use std::path::Path;

/// The options that determine what the command line does with a planned job.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Submission<'a> {
    /// Whether to print the plan without submitting the job.
    pub(crate) plan_only: bool,
    /// Whether to exit once the job is submitted.
    pub(crate) detach: bool,
    /// Whether to skip the confirmation prompt.
    pub(crate) yes: bool,
    /// The output directory.
    pub(crate) out: Option<&'a Path>,
    /// Present if the rewards may run on this computer, which those of a job file may not.
    pub(crate) rewards: Option<&'a RewardArgs>,
    /// The destinations of the training's metrics.
    pub(crate) tracking: Option<&'a TrackingArgs>,
}

impl Submission<'_> {
    /// Opens the destinations of the metrics of a training that saves its model in `directory`.
    pub(super) fn tracker(&self, directory: Option<&Path>) -> Result<Tracker> {
        let tracking = self.tracking.filter(|_| !self.plan_only);
        tracking.map_or_else(|| Ok(Tracker::default()), |args| Tracker::open(args, directory))
    }
}

/// Runs `matrixai train` on a cluster, which is the case without `--here`.
pub(crate) async fn train(context: &CliContext, args: TrainArgs) -> Result<()> {
    let TrainArgs { options, market, out, rewards, tracking, .. } = args;
    if let Some(job) = &rewards.attach {
        return Box::pin(attach(context, job, &options.reward, out.as_deref(), &tracking)).await;
    }
    let file = LanguageFile {
        name: market.name.clone(),
        public: market.public,
        prompt: String::new(),
        language: options.into(),
        order: market.rental(),
    };
    let submission = Submission {
        plan_only: market.plan,
        detach: market.detach,
        yes: market.yes,
        out: out.as_deref(),
        tracking: Some(&tracking),
        rewards: Some(&rewards),
    };
    match market.stages {
        None => run(context, &file, submission).await,
        stages => run_attached(context, &file, stages, submission).await,
    }
}

/// Prints the plan and its cost, asks for confirmation, runs the training job and writes the output
/// directory.
pub(crate) async fn run(
    context: &CliContext,
    file: &LanguageFile,
    submission: Submission<'_>,
) -> Result<()> {
    let given = file;
    let order = RentalOptions {
        trust: context.trust(&file.order.trust, file.public),
        ..file.order.clone()
    };
    let file = &LanguageFile { order, ..given.clone() };
    let (model, adapter) = (file.language.model.as_deref(), file.language.adapter.as_deref());
    if file.order.trust_options().is_only_self()
        && !file.order.own_machines
        && staged::can_train(file, submission)
        || Pretrained::base_listing(model, adapter, &inputs::reader()).is_some()
    {
        // `run_attached` applies the default itself, and would take an empty list for none given.
        let file = if file.order.trust.is_empty() { given } else { file };
        return run_attached(context, file, None, submission).await;
    }
    // Connect first, so that a connection error appears before a download that may take minutes.
    let (client, signer) = (context.client().await?, context.signer()?);
    let reader = inputs::reader().without_public_weights();
    let reader = if submission.plan_only { reader } else { reader.with_weights_for_trial() };
    let reader = if submission.rewards.is_some() { reader.with_native_rewards() } else { reader };
    let mut job = tokio::task::block_in_place(|| file.prepare(&reader))?;
    let wait_s = submission.rewards.map_or(Ok(None), RewardArgs::wait_s)?;
    let scorer = job.keep_rewards_here(&signer, wait_s, &file.order)?;
    if scorer.is_some() && submission.detach {
        return Err(Error::usage("the rewards run in this process, so remove --detach"));
    }
    let plan = job.plan(&client, &signer, &file.order).await?;
    let summary = job.summary_with(&plan);
    if submission.plan_only {
        let options = plan.spec.language().map(|language| language.options).unwrap_or_default();
        let value = json!({
            "in_house": plan.is_in_house(),
            "precision": options.precision.as_str(),
            "recompute": options.recompute,
            "objective": options.objective.as_str(),
            "memory_bytes": plan.spec.language_needs().map(|needs| needs.memory_bytes),
            "sync": plan.spec.sync.as_str(),
            "sync_reason": plan.reason(),
            "predicted_s": {
                "one_machine": plan.predicted.one_machine_s,
                "step": plan.predicted.step_s,
                "rounds": plan.predicted.rounds_s,
            },
            "steps": plan.spec.steps(),
            "machines": plan.order.machines,
            "places": places(&plan.machines()),
            "verifiers": places(&plan.verifying_machines()),
            "rounds": plan.spec.rounds,
            "batch": plan.spec.batch,
            "steps_per_round": plan.spec.steps_per_round,
            "replayed": plan.replayed_segments(),
            "expected_s": plan.expected_s,
            "expected_cost": mai(plan.expected_cost),
            "duration_s": plan.order.duration_s,
            "total_limit": mai(plan.reserved),
            "name": job.name,
            "summary": summary,
            "input": job.input(),
            "examples": job.tokens().training_len(),
            "tokens": job.tokens().tokens(),
        });
        output::show(context.format, &value, || summary);
        return Ok(());
    }
    let directory =
        (!submission.detach).then(|| output_directory(submission.out, &job.name)).transpose()?;
    directory.iter().try_for_each(|directory| job.metadata().check(directory))?;
    let replaced = directory.as_deref().map_or(Ok(None), earlier_model::plan_line)?;
    let summary = replaced.map_or(summary.clone(), |line| format!("{summary}\n{line}"));
    let tracker = submission.tracker(directory.as_deref())?;
    confirm::announce(&summary, submission.yes)?;
    let id = job.submit(&client, &signer, &plan).await?;
    let following = follow_job(context, &client, &id, directory.as_deref(), Some(&job), tracker);
    Box::pin(scoring::alongside(scorer.as_ref(), (&client, &signer, &id), following)).await
}

/// Supplies the rewards of a job that an earlier command has submitted, and saves its result.
async fn attach(
    context: &CliContext,
    job: &str,
    rewards: &[String],
    out: Option<&Path>,
    tracking: &TrackingArgs,
) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    let job = client.job(&context.resolve_id(IdKind::Job, job).await?).await?;
    let (directory, reader) =
        (output_directory(out, &job.name)?, inputs::reader().with_native_rewards());
    let scorer = RewardScorer::of_job((&client, &signer), &job, rewards, &reader).await?;
    let tracker = Tracker::open(tracking, Some(&directory))?;
    let following = follow_job(context, &client, &job.id, Some(&directory), None, tracker);
    scoring::alongside(Some(&scorer), (&client, &signer, &job.id), following).await
}

/// Runs a training whose adapter stays in this process: in stages, or on a listed model's host.
async fn run_attached(
    context: &CliContext,
    file: &LanguageFile,
    stages: Option<u32>,
    submission: Submission<'_>,
) -> Result<()> {
    if submission.detach && !submission.plan_only {
        return Err(Error::usage("a training in stages, on your own machines or of a model that is sold by use needs this process")
            .with_hint(": remove --detach, or add --wait to `matrixai job submit`"));
    }
    let market = ModelMarketArgs {
        budget: file.order.total_limit.clone(),
        stages,
        query: file.order.query.clone(),
        verifiers: file.order.verifiers.clone(),
        own_machines: file.order.own_machines,
        encryption: crate::args::TrustArgs {
            trust: file.order.trust.clone(),
            disclose: file.order.disclose,
        },
        plan: submission.plan_only,
        yes: submission.yes,
    };
    Box::pin(staged::run(context, file, market, submission)).await
}

/// Follows a submitted training job and writes its output directory. Without a directory, it only
/// prints the job id. `prepared` is the job as it was submitted, if it trains a language model.
pub(crate) async fn follow_job(
    context: &CliContext,
    client: &Client,
    id: &[u8],
    directory: Option<&Path>,
    prepared: Option<&LanguageJob>,
    tracker: Tracker,
) -> Result<()> {
    let (full_id, short) = (hex::encode(id), short_id(id));
    let Some(directory) = directory else {
        output::show(context.format, &json!({ "job": full_id }), || {
            format!("submitted job {full_id}")
        });
        return Ok(());
    };
    let submitted = client.job(id).await;
    let scoring_note = submitted.as_ref().ok().and_then(|job| scoring::note(job, directory));
    output::note(&scoring_note.unwrap_or_else(|| {
        format!(
            "Job {short} keeps running if you close this terminal. The first command below \
             stops it, and the second downloads its result once it is done.\n  \
             matrixai stop {short}\n  matrixai proof make {} --job {short}",
            matrixai_platform::console::quote(&directory.display().to_string())
        )
    }));
    if submitted?.encryption().is_some() {
        crate::commands::storage::renew_in_background(client, context.signer()?, id);
    }
    let job = track_during(tracker, (client, id), progress::watch_progress(client, id)).await?;
    save_results(context, client, &job, directory, prepared).await
}

/// Writes the model and proof of a finished training job, and prints the receipt.
pub(crate) async fn save_results(
    context: &CliContext,
    client: &Client,
    job: &v1::Job,
    directory: &Path,
    prepared: Option<&LanguageJob>,
) -> Result<()> {
    views::undisclosed_disputes_text(job).inspect(|text| output::note(text));
    if JobState::of(job) != JobState::Settled {
        let refusal =
            Error::refused(format!("there is no model, since {}", progress::describe_end(job)));
        return context.print_result(
            result::receipt(job),
            Err(refusal.named(job.state.clone())),
            || result::receipt_text(job),
        );
    }
    if prepared.is_some_and(LanguageJob::lacks_weights) {
        output::note("Downloading the base model, which the proof and the trained model need.");
    }
    let uploads = prepared.map_or(&[][..], LanguageJob::uploads);
    earlier_model::move_aside(directory, Some(&job.id))?;
    let mut proven = proof::make(client, job, directory, directory, uploads).await?;
    proven.value["model_path"] = json!(directory);
    if let Some(prepared) = prepared {
        proven.value["input"] = json!(prepared.input());
    }
    let diverged = views::diverged_at_step(job).map(|step| {
        let text = format!(
            "training diverged at step {step}, so the model is the previous checkpoint: lower \
             --learning-rate"
        );
        Error::refused(text).named("diverged")
    });
    let next = match job.spec.as_ref().is_some_and(|spec| spec.language.is_some()) {
        true => {
            next_steps(&directory.display().to_string(), prepared.is_some_and(LanguageJob::is_raw))
        }
        false => line(
            "Next",
            &format!(
                "matrixai predict {} FILE.csv",
                matrixai_platform::console::quote_path(&directory.join("model.safetensors"))
            ),
        ),
    };
    context.print_result(proven.value, diverged.map_or(Ok(()), Err), || {
        format!("{}\n{next}", proven.text)
    })
}
