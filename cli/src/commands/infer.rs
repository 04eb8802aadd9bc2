//! `infer`: answers a batch of requests on rented machines or on this one.

use super::{CliContext, ssh::termination_signal};
use crate::{
    args::InferArgs,
    inputs,
    language::{line, market, resources, served::default_name},
    output,
};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use matrixai_client::{
    Error, Result,
    format::count,
    inference::InferenceSource,
    money,
    training::{InputReader, language::Pretrained},
};
use matrixai_infer::{
    Batch, BatchRun, BatchSettings, BatchTotals, MarketTerms, MarketTotals, Placement, Plan,
    PromptOptions, Workload, answer_here, is_batch_directory, load_here, read_input,
};
use matrixai_protocol::money::rounded;
use serde_json::json;
use std::path::Path;

/// The public name of a batch's jobs, which must not reveal the names of its files.
pub(crate) const JOB_NAME: &str = "infer";

pub(crate) async fn run(context: &CliContext, args: &InferArgs) -> Result<()> {
    let mut terms = args.market.terms(JOB_NAME, args.machines)?.continuing(&args.out)?;
    let given = args.model.as_deref().filter(|_| args.input.is_some() && !args.here);
    let mut reader = reader_for(context, &mut terms, given).await?;
    let (mut batch, source) = open(args, &reader)?;
    if source.is_none() && !args.here && !batch.missing().is_empty() {
        let model = args.model.as_ref().unwrap_or(&batch.settings().source);
        reader = reader_for(context, &mut terms, Some(model)).await?;
    }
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
        let free = Some(matrixai_worker::free_bytes()).filter(|free| *free > 0);
        let processor = resources::on_device(args.device, |device| {
            load_here(
                &batch,
                &source,
                (device, resources::thread_pool(args.threads), free.unwrap_or(u64::MAX)),
            )
        })?;
        (until_interrupted(answer_here(&mut batch, processor, &progress)).await, None)
    } else {
        let buyer = market::buyer(context).await?;
        let mut run = BatchRun::new(&buyer, &terms);
        let work = async {
            if is_batch_directory(&args.out) && !args.market.plan {
                batch.save()?;
                let following = Some(&progress as &dyn Fn(&Batch)).filter(|_| !args.detach);
                if until_interrupted(run.catch_up(&mut batch, following)).await? {
                    return Ok(true);
                }
            }
            let workload = Workload::of(&batch.missing());
            if workload.sequences == 0 {
                return if args.market.plan {
                    Err(Error::usage("no request is left to answer"))
                } else {
                    batch.save().map(|()| true)
                };
            }
            let source = source.map_or_else(|| reopen(&batch, args, &reader), Ok)?;
            if Placement::needs_stages(&buyer, &terms, &batch.pinned().model).await? {
                batch.divide_model(&source)?;
            }
            let plan = Plan::of(&buyer, &terms, &batch.pinned().model, workload).await?;
            if args.detach && plan.placement.is_staged() {
                return Err(Error::usage(
                    "a model in stages needs this process, so --detach is not possible",
                ));
            }
            let lines = describe(&batch);
            if !args.market.approve(context, lines, (&plan, batch.pinned(), &source))? {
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
    report(context, &args.out, (totals, on_market), verdict)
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
    std::fs::metadata(input)
        .map_err(|error| Error::local(&format!("read {}", input.display()), error))?;
    let source = InferenceSource::open(model, args.revision.as_deref(), reader)?;
    let absolute = Path::new(model).canonicalize().map(|path| path.display().to_string());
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

/// Returns the lines of a plan that describe the model and the requests.
pub(crate) fn describe(batch: &Batch) -> Vec<String> {
    vec![line("Model", &batch.settings().name), line("Requests", &describe_requests(batch))]
}

fn describe_requests(batch: &Batch) -> String {
    match (batch.requests(), batch.progress().0) {
        ((all, 0), 0) => all.to_string(),
        ((all, invalid), 0) => {
            format!("{all}, of which {invalid} cannot be answered (see errors.jsonl afterwards)")
        }
        ((all, _), done) => format!("{all}, with {} already", count(done as u64, "answer")),
    }
}

fn report(
    context: &CliContext,
    out: &Path,
    (totals, market): (BatchTotals, Option<MarketTotals>),
    verdict: Result<()>,
) -> Result<()> {
    let (output, errors) = (out.join("output.jsonl"), out.join("errors.jsonl"));
    let mut value = json!(totals);
    (value["output"], value["errors"]) =
        (json!(output.display().to_string()), json!(errors.display().to_string()));
    let BatchTotals { requests, answered, failed, unanswered, prompt_tokens, completion_tokens } =
        totals;
    let mut lines = vec![line(
        "Answered",
        &format!("{answered} of {}, in {}", count(requests as u64, "request"), output.display()),
    )];
    lines.extend(
        (failed > 0).then(|| line("Failed", &format!("{failed}, in {}", errors.display()))),
    );
    lines.push(line(
        "Tokens",
        &format!("{prompt_tokens} in prompts, {completion_tokens} in answers"),
    ));
    if let Some(market) = market.filter(|market| !market.jobs.is_empty()) {
        (value["market"], value["market"]["cost"]) =
            (json!(market), json!(money::mai(market.cost)));
        let MarketTotals { checks, equal, unchecked, .. } = market;
        let unchecked = if unchecked > 0 {
            format!("; no machine could check {unchecked}")
        } else {
            String::new()
        };
        lines.extend((checks > 0).then(|| {
            line(
                "Checks",
                &format!("{equal} of {checks} confirmed by machines of other owners{unchecked}"),
            )
        }));
        lines.extend(
            market
                .rejected
                .iter()
                .map(|id| line("Rejected", &format!("the answers of machine {id:.8}"))),
        );
        let verb = if market.open_jobs.is_empty() { "" } else { "at most " };
        if market.royalty > 0 {
            let (royalty, tokens) = (rounded(market.royalty), market.billed_tokens);
            value["market"]["royalty"] = json!(money::mai(market.royalty));
            value["market"]["billed_tokens"] = json!(tokens);
            lines.push(line(
                "Royalty",
                &format!("{verb}{royalty} MAI, with {tokens} tokens billed"),
            ));
        }
        lines.push(line("Cost", &format!("{verb}{} MAI", rounded(market.cost))));
        let running = |id: &String| {
            line("Running", &format!("job {id:.8}, which `matrixai stop {id:.8}` ends"))
        };
        lines.extend(market.open_jobs.iter().map(running));
    }
    let next = if unanswered > 0 { "infer --out" } else { "proof verify" };
    lines.push(line("Next", &format!("matrixai {next} {:?}", out.display().to_string())));
    let all_failed = || {
        Error::refused(format!("no request could be answered; {} says why", errors.display()))
            .named("bad_input")
    };
    let verdict =
        verdict.and_then(|()| if failed == requests { Err(all_failed()) } else { Ok(()) });
    context.print_result(value, verdict, || output::sanitise(&lines.join("\n")))
}
