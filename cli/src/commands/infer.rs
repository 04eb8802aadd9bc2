//! `infer`: answers a batch of requests on rented machines or on this one.

mod report;

use super::{CliContext, ssh::termination_signal};
use crate::{
    args::InferArgs,
    confirm, inputs,
    language::{market, resources, served::default_name},
};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use matrixai_answers::GpuSupport;
use matrixai_client::{
    Error, Result,
    inference::InferenceSource,
    training::{InputReader, language::Pretrained},
};
use matrixai_infer::{
    Batch, BatchRun, BatchSettings, LatestJob, MarketTerms, Placement, Plan, PromptOptions,
    Workload, answer_here, is_batch_directory, load_here, read_input,
};
use std::path::Path;

pub(crate) use report::describe;

/// The public name of a batch's jobs, which must not reveal the names of its files.
pub(crate) const JOB_NAME: &str = "infer";

pub(crate) async fn run(context: &CliContext, args: &InferArgs) -> Result<()> {
    let mut terms = args
        .market
        .terms(&context.default_trust, JOB_NAME, args.machines)?
        .continuing(&args.out)?;
    let given = args.model.as_deref().filter(|_| args.input.is_some() && !args.here);
    let mut reader = reader_for(context, &mut terms, given).await?;
    let (mut batch, source) = open(args, &reader)?;
    // An encrypted batch keeps the owners with which it was begun, whatever the context's default is now.
    if let Some(begun_with) = batch.trust().filter(|_| args.market.encryption.trust.is_empty()) {
        terms.trust = begun_with.clone();
    }
    if batch.trust().is_some() && args.market.encryption.trust == ["none"] {
        return Err(Error::usage(
            "this batch is encrypted, and cannot continue with `--trust none`",
        )
        .with_hint(": leave the option out, or choose another directory with --out"));
    }
    if source.is_none() && !args.here && !only_collects(args) && !batch.missing().is_empty() {
        let model = args.model.as_ref().unwrap_or(&batch.settings().source);
        reader = reader_for(context, &mut terms, Some(model)).await?;
    }
    terms.admit_requests(&batch);
    source.iter().for_each(|source| terms.admit_model(source));
    let style = ProgressStyle::with_template("{wide_bar} {pos}/{len} answers, {eta} left");
    let bar = ProgressBar::no_length()
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        .with_finish(ProgressFinish::AndClear);
    let progress = |batch: &Batch| {
        let (done, all) = batch.progress();
        bar.set_length(all as u64);
        bar.set_position(done as u64);
    };
    let (verdict, on_market) = if args.here {
        let source = source.map_or_else(|| reopen(&batch, args, &reader), Ok)?;
        let free = Some(matrixai_platform::memory::free_bytes()).filter(|free| *free > 0);
        let runs_on_gpu = source.shape().gpu_support() != GpuSupport::None;
        let choice = resources::device_for(("run", runs_on_gpu), args.device);
        let processor = resources::on_device(choice, |device| {
            load_here(
                &batch,
                &source,
                (device, resources::thread_pool(args.threads), free.unwrap_or(u64::MAX)),
            )
        })?;
        (until_interrupted(answer_here(&mut batch, processor, &progress)).await, None)
    } else {
        let buyer = market::buyer(context).await?;
        // Collecting answers needs no machine, so it also works when the trusted owners have none left.
        if !only_collects(args) && !batch.missing().is_empty() {
            terms.check_rules(&buyer.client).await?;
            batch.admit_trust(&buyer, &mut terms).await?;
        }
        if !is_batch_directory(&args.out) && !batch.missing().is_empty() {
            let workload = Workload::of(&batch.missing());
            terms.fall_back_if_needed(&buyer, &batch.pinned().model, workload).await?;
        }
        let mut run = BatchRun::new(&buyer, &terms);
        let work = async {
            let mut may_order = true;
            if is_batch_directory(&args.out) && !args.market.plan {
                batch.save()?;
                let before = run.latest_job(&batch).await?;
                let following = (!args.detach).then_some(&progress as &dyn Fn(&Batch));
                if until_interrupted(run.catch_up(&mut batch, following)).await?
                    || only_collects(args)
                {
                    return Ok(true);
                }
                may_order = allows_order(args, before, run.latest_job(&batch).await?);
            }
            let workload = Workload::of(&batch.missing());
            if workload.sequences == 0 {
                return if args.market.plan {
                    let cause =
                        batch.first_error().map(|of| format!(" ({of})")).unwrap_or_default();
                    Err(Error::usage(format!("no request is left to answer{cause}")))
                } else {
                    batch.save().map(|()| true)
                };
            }
            if !may_order {
                return Err(Error::refused(
                    "the batch's job has ended with answers missing, and nothing more was ordered",
                )
                .with_hint(": repeat the command with --budget or --yes to order the rest")
                .named("unanswered"));
            }
            let source = source.map_or_else(|| reopen(&batch, args, &reader), Ok)?;
            // If no machine is free for a batch that was begun whole, the plan reports that.
            let may_divide = batch.allows_stages() || terms.stages.is_some();
            if may_divide && Placement::needs_stages(&buyer, &terms, &batch.pinned().model).await? {
                batch.divide_model(&source)?;
            }
            let plan = Plan::of(&buyer, &terms, &batch.pinned().model, workload).await?;
            if args.detach && plan.placement.is_staged() {
                return Err(Error::usage(
                    "a model in stages needs this process, so --detach is not possible",
                ));
            }
            let work = (describe(&batch), batch.input());
            if !args.market.approve_input(context, work, (&plan, batch.pinned(), &source))? {
                return Ok(false);
            }
            match args.detach {
                true => run.submit(&mut batch, &source, &plan).await.map(|_| true),
                false => until_interrupted(run.complete(&mut batch, &source, plan, &progress))
                    .await
                    .map(|()| true),
            }
        };
        let verdict = work.await;
        run.release().await;
        if matches!(verdict, Ok(false)) {
            return Ok(());
        }
        let totals = if batch.is_saved() { run.totals(&batch).await.ok() } else { None };
        (verdict.map(drop), totals)
    };
    bar.finish_and_clear();
    if !batch.is_saved() {
        return verdict;
    }
    let totals = match (batch.write_results(), &verdict) {
        (Err(_), Err(first)) => return Err(first.clone()),
        (totals, _) => totals?,
    };
    report::print(context, (args, &terms, &batch), (totals, on_market), verdict)
}

/// Whether the options ask for answers, by naming the requests or the means to pay for them.
fn names_an_order(args: &InferArgs) -> bool {
    args.input.is_some()
        || args.market.budget.is_some()
        || args.market.own_machines
        || !args.market.encryption.trust.is_empty()
}

/// Whether the command only writes the answers that a batch has so far.
fn only_collects(args: &InferArgs) -> bool {
    args.detach && !args.market.plan && !names_an_order(args)
}

/// Whether the missing answers may be ordered, given the batch's latest job before and after this
/// process has collected its answers. Scripts also run `infer --out` just to collect, and the
/// limit or the stop that ended a job must not be undone without the user's consent.
fn allows_order(args: &InferArgs, before: LatestJob, after: LatestJob) -> bool {
    match (before, after) {
        (_, LatestJob::Absent) => true,
        // The stop is more recent than this command's options.
        (LatestJob::Open, LatestJob::Stopped) => false,
        _ => names_an_order(args) || args.market.yes || confirm::should_prompt(false),
    }
}

/// Returns the reader that can open a model. Only a listing needs the cluster for that.
async fn reader_for(
    context: &CliContext,
    terms: &mut MarketTerms,
    model: Option<&str>,
) -> Result<InputReader> {
    let reader = inputs::reader();
    if Pretrained::base_listing(model, None, &reader).is_none() {
        return Ok(reader);
    }
    terms.admit_listing(&context.client().await?, (model, None), reader).await
}

/// Returns the batch that the options describe, and its model if that had to be opened.
pub(crate) fn open(
    args: &InferArgs,
    reader: &InputReader,
) -> Result<(Batch, Option<InferenceSource>)> {
    let exists = is_batch_directory(&args.out);
    let Some((model, input)) = args.model.as_ref().zip(args.input.as_ref()) else {
        if !exists {
            let text = format!(
                "{} holds no batch to continue: give --model and --input",
                args.out.display()
            );
            return Err(Error::usage(text));
        }
        return Ok((Batch::read(&args.out)?, None));
    };
    // A mistyped file is reported before gigabytes of weights are downloaded.
    if !matrixai_client::training::is_remote_url(input) {
        std::fs::metadata(input)
            .map_err(|error| Error::local(&format!("read {}", input.display()), error))?;
    }
    let source = InferenceSource::open(model, args.revision.as_deref(), reader)?;
    let absolute =
        matrixai_platform::fs::canonicalize(model).map(|path| path.display().to_string());
    let settings = BatchSettings {
        name: default_name(Path::new(model)),
        source: absolute.unwrap_or_else(|_| model.clone()),
        revision: source.revision().map(str::to_owned).or_else(|| args.revision.clone()),
        seed: args.seed,
        context: market::context_length(source.shape(), args.context)?,
    };
    let InferArgs { tokens_max, temperature, .. } = *args;
    let options = PromptOptions {
        column: args.column.clone(),
        system: args.system.clone(),
        tokens_max,
        temperature,
    };
    let batch =
        Batch::new(&args.out, &source, settings, |url| read_input(input, url, &options, reader))?;
    match exists.then(|| Batch::read(&args.out)).transpose()? {
        None => Ok((batch, Some(source))),
        Some(earlier) if earlier.is_same_work(&batch) => Ok((earlier, Some(source))),
        Some(_) => Err(Error::usage(format!(
            "{} holds a batch with other requests, settings or weights: choose another directory",
            args.out.display()
        ))),
    }
}

/// Opens the model of a batch that is being continued.
fn reopen(batch: &Batch, args: &InferArgs, reader: &InputReader) -> Result<InferenceSource> {
    let source = open_source(batch.settings(), args.model.as_deref(), reader)?;
    if source.is(&batch.pinned().model) {
        return Ok(source);
    }
    Err(Error::usage("the model's files have changed since the batch was begun")
        .with_hint(": name the original ones with --model"))
}

/// Opens the model that a batch names, or `other` instead.
pub(super) fn open_source(
    settings: &BatchSettings,
    other: Option<&str>,
    reader: &InputReader,
) -> Result<InferenceSource> {
    let revision =
        settings.revision.as_deref().filter(|_| other.is_none_or(|other| other == settings.source));
    InferenceSource::open(other.unwrap_or(&settings.source), revision, reader)
}

async fn until_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let interrupted = termination_signal()?;
    tokio::select! {
        result = work => result,
        _ = interrupted => Err(Error::refused("the command was interrupted").named("interrupted")),
    }
}
