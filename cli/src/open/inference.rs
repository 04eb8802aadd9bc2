//! Plans and starts the inference batches of the pages, and collects their answers.

use super::background::Connector;
use crate::{
    args::InferArgs,
    commands::infer::{self, JOB_NAME},
    language::{line, market},
    tablefile::ChildDecoder,
};
use clap::Parser;
use matrixai_client::{
    Error, Result, Signer, catalog::is_reference, inference::InferenceSource, training::InputReader,
};
use matrixai_infer::{
    Batch, BatchRun, Buyer, MarketTerms, Placement, Plan, Workload, is_batch_directory,
};
use matrixai_pages::JobPlan;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

#[derive(Parser)]
struct InferCommand {
    #[command(flatten)]
    args: InferArgs,
}

struct PlannedBatch {
    out: PathBuf,
    batch: Batch,
    source: InferenceSource,
    terms: MarketTerms,
    plan: Plan,
}

/// Connects to the cluster for the account of this key.
pub(super) async fn buyer(connector: Connector, signer: Arc<Signer>) -> Result<Buyer> {
    let dialer = connector.dialer.clone();
    let client = connector.connect(Some(&signer)).await?;
    market::buyer_with((client, signer), dialer, Arc::new(|_| ())).await
}

/// Returns the plan of the batch that the arguments of `matrixai infer` describe.
pub(super) async fn plan(buyer: &Buyer, arguments: Arguments<'_>) -> Result<JobPlan> {
    let PlannedBatch { out, batch, plan, .. } = prepare(buyer, arguments).await?;
    let mut lines = infer::describe(&batch);
    lines.extend(plan.describe(&batch.pinned().model).iter().map(|(label, of)| line(label, of)));

    lines.push(line("Answers", &format!("in {}, once the job has ended", out.display())));
    Ok(JobPlan { name: Some(JOB_NAME.to_owned()), summary: lines.join("\n") })
}

/// Submits a batch, and returns the id of its job and its directory.
pub(super) async fn start(buyer: &Buyer, arguments: Arguments<'_>) -> Result<(Vec<u8>, PathBuf)> {
    let PlannedBatch { out, mut batch, source, terms, plan } = prepare(buyer, arguments).await?;
    let job = BatchRun::new(buyer, &terms).submit(&mut batch, &source, &plan).await?;
    Ok((job, out))
}

/// Waits for the end of a batch's job, and writes its answers and its proof.
pub(super) async fn collect(buyer: &Buyer, out: &Path) -> Result<()> {
    let (mut batch, terms) = (Batch::read(out)?, MarketTerms::default());
    batch.save()?;
    let followed = BatchRun::new(buyer, &terms).catch_up(&mut batch, Some(&|_| ())).await;
    batch.write_results().and(followed).map(drop)
}

async fn prepare(buyer: &Buyer, (arguments, default_trust): Arguments<'_>) -> Result<PlannedBatch> {
    let parsed = InferCommand::try_parse_from(arguments);
    let reason = |error: clap::Error| error.to_string().lines().take(1).collect::<String>();
    let mut args = parsed.map_err(|error| Error::usage(reason(error)))?.args;
    args.out = below_home(args.out);
    args.input = args.input.map(below_home);
    args.model = args.model.map(|model| below_home(model.into()).display().to_string());
    if let Some(model) = args.model.as_mut().filter(|model| is_reference(model.as_str())) {
        let path = buyer.client.resolve_listing(&buyer.signer, model, true).await?;
        *model = path.display().to_string();
    }
    if let Some(input) = args.input.as_mut().filter(|input| is_reference(input.as_path())) {
        let reference = input.display().to_string();
        *input = buyer.client.resolve_listing(&buyer.signer, &reference, false).await?;
    }
    if is_batch_directory(&args.out) {
        let text =
            format!("{} holds a batch already: choose another directory", args.out.display());
        return Err(Error::usage(text));
    }
    // This reader never prompts, and keeps a damaged table from crashing the server.
    let reader = InputReader::new("").with_decoder(ChildDecoder);
    let mut terms = args.market.terms(default_trust, JOB_NAME, args.machines)?;
    let reader = terms.admit_listing(&buyer.client, (args.model.as_deref(), None), reader).await?;
    let (mut batch, source) = infer::open(&args, &reader)?;
    batch.admit_trust(buyer, &mut terms).await?;
    let source = source.ok_or_else(|| Error::usage("the batch needs a model and an input"))?;
    terms.admit_requests(&batch);
    terms.admit_model(&source);
    terms.check_rules(&buyer.client).await?;
    let (model, workload) = (&batch.pinned().model, Workload::of(&batch.missing()));
    terms.fall_back_if_needed(buyer, model, workload).await?;
    if Placement::needs_stages(buyer, &terms, model).await? {
        return Err(Error::usage(
            "the model must be split into stages, which only `matrixai infer` can do",
        ));
    }
    if workload.sequences == 0 {
        let cause = batch.first_error().map(|of| format!(" ({of})")).unwrap_or_default();
        let text = format!("the file has no request that the model can answer{cause}");
        return Err(Error::usage(text));
    }
    let plan = Plan::of(buyer, &terms, model, workload).await?;
    Ok(PlannedBatch { out: args.out, batch, source, terms, plan })
}

/// Expands a leading `~`, as a shell would.
fn below_home(path: PathBuf) -> PathBuf {
    let below = path.strip_prefix("~").ok().zip(std::env::home_dir());
    below.map(|(below, home)| home.join(below)).unwrap_or(path)
}

/// A command line of `infer`, and the context's default of `--trust`.
type Arguments<'a> = (Vec<String>, &'a [String]);
