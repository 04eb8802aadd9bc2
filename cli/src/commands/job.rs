//! The `job` subcommands: submitting, following, cancelling and verifying jobs, and printing
//! receipts.

use super::{
    Applied, CliContext, array, artifact,
    catalog_references::job_file_text,
    cluster, fetch, infer_file, listing, outputs, plan,
    progress::{array_progress, describe_end, progress, progress_with_shares, watch_progress},
    retry, saves, spot_check, workspace,
};
use crate::{
    args::{JobCommand, LogsArgs},
    inputs,
    language::cluster::{self as training, Submission},
    output,
    result::{self, ReceiptExtras},
    tracking::{Tracker, job::track_during},
};
use matrixai_client::{
    Client, Error, ErrorKind, JobState, Result,
    array::{is_array_job_file, read_job_file_trusting, refuse_model_job},
    ask,
    format::short_id,
    ids::IdKind,
    inference::InferenceFile,
    model::{self, Evaluation},
    rpc::refusal,
    training::{
        language::{LanguageFile, output_directory},
        table::MarketSnapshot,
    },
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_views as views;
use serde_json::{Value, json};
use std::convert::identity;

const TABLE_EXTENSIONS: [&str; 6] = ["csv", "tsv", "parquet", "xlsx", "xls", "ods"];
/// The consequences of `job delete` for a job that has not ended.
const ONLY_CANCELLED: &str = "A job that has not ended is only cancelled, and its tasks or its \
    workspace lose all files that they do not save. Repeat the command to delete its stored data.";

pub(crate) async fn run(context: &CliContext, subcommand: JobCommand) -> Result<()> {
    match subcommand {
        JobCommand::Run(args) => array::run(context, *args).await,
        JobCommand::Fleet(args) => super::fleet::run(context, *args).await,
        JobCommand::Tasks { job, failed, running } => {
            array::tasks(context, &job, failed, running).await
        }
        JobCommand::Retry { job, budget, verifiers, require_check, wait } => {
            retry::run(context, &job, budget, verifiers, require_check, wait).await
        }
        JobCommand::Append(args) => array::append(context, &args).await,
        JobCommand::Output(args) => outputs::run(context, &args).await,
        JobCommand::Delete { jobs, yes } => {
            // Earlier releases had `job delete` as an alias of `job cancel`, after which outputs can be fetched.
            if super::storage::any_is_open(context, &jobs).await? {
                crate::confirm::announce(ONLY_CANCELLED, yes)?;
                return cancel(context, &jobs, "cancelled").await;
            }
            super::storage::delete_jobs(context, &jobs, yes).await
        }
        JobCommand::RenewUrls { job } => super::storage::renew_urls(context, &job).await,
        JobCommand::Fetch(args) => fetch::run(context, &args).await,
        JobCommand::Share { job, account, end } => {
            super::job_access::share(context, &job, &account, end).await
        }
        JobCommand::Grant { job } => super::job_access::grant(context, &job).await,
        JobCommand::Submit { file, query, verifiers, wait, yes } => {
            if file.extension().is_some_and(|ending| {
                TABLE_EXTENSIONS.iter().any(|table| ending.eq_ignore_ascii_case(table))
            }) {
                let table = file.display().to_string();
                let quoted = matrixai_platform::console::quote(&table);
                return Err(Error::usage(format!(
                    "{table} is a table, not a job file: `matrixai train --data {quoted} --label \
                     COLUMN`"
                )));
            }
            let text = job_file_text(context, &file).await?;
            if is_array_job_file(&text) {
                let mut arrays = read_job_file_trusting(
                    &file,
                    &text,
                    &context.default_trust,
                    &crate::terminal::observer(),
                )?;
                if let Some(query) = query {
                    arrays.iter_mut().for_each(|array| array.set_query(&query));
                }
                if let Some(query) = verifiers {
                    arrays.iter_mut().for_each(|array| array.set_verifiers(&query));
                }
                return array::submit(context, arrays, wait, yes).await;
            }
            if let Some(mut file) = InferenceFile::parse(&file, &text, &inputs::reader())? {
                file.order.query = query.or(file.order.query);
                file.order.verifiers = verifiers.or(file.order.verifiers);
                return infer_file::submit(context, file, wait, yes).await;
            }
            if let Some(mut file) = LanguageFile::parse(&file, &text, &inputs::reader())? {
                file.order.query = query.or(file.order.query);
                file.order.verifiers = verifiers.or(file.order.verifiers);

                // A job file that sets a cost limit counts as confirmation.
                let yes = yes || file.order.total_limit.is_some();
                let submission = Submission { detach: !wait, yes, ..Submission::default() };
                return training::run(context, &file, submission).await;
            }
            let mut job = super::train::table_job(context, &file, &text)?;
            if let Some(query) = query {
                job.order.query = query;
            }
            job.verifiers = verifiers.or(job.verifiers);
            job.summary().iter().for_each(|summary| output::note(summary));
            let (client, signer) = (context.client().await?, context.signer()?);
            job.resolve_trust(&client, &signer).await?;
            if job.verifier_query().is_restricted()
                && let Some(market) = MarketSnapshot::for_job(&client, &signer, &job).await?
            {
                market.check_verifiers(&job)?;
            }
            let id = job.submit(&client, &signer).await?;
            if !wait {
                output::show(context.format, &json!({ "job": hex::encode(&id) }), || {
                    format!("submitted job {}", hex::encode(&id))
                });
                return Ok(());
            }
            let job = watch_progress(&client, &id).await?;
            print_receipt(context, &client, &job).await
        }
        JobCommand::Status { job } => {
            let client = context.client().await?;
            let job = client.job(&context.resolve_id(IdKind::Job, &job).await?).await?;
            if job.array.is_some() {
                let job = client.with_bundle_fields(job).await;
                let details = match job.deleted_ms {
                    0 => workspace::describe(&client, &job).await.unwrap_or_default(),
                    _ => "Its data has been deleted.".to_owned(),
                };
                fetch::note_outputs_outside_bucket(&client, &job).await;
                let is_encrypted = job.array.as_ref().is_some_and(|array| array.trust.is_some());
                let details = if is_encrypted {
                    format!("The job is encrypted.\n{details}")
                } else {
                    details
                };
                views::undisclosed_disputes_text(&job).inspect(|text| output::note(text));
                let text = || format!("{}\n{details}", array_progress(&job));
                output::show(context.format, &views::array(&job), text);
                return Ok(());
            }
            let (live, mut value) = (client.training_progress(&job).await, result::receipt(&job));
            if job.steps.is_some() {
                value["progress"] = live.as_ref().map(views::training_progress).into();
            }
            output::show(context.format, &value, || progress_with_shares(&job, live.as_ref()));
            Ok(())
        }
        JobCommand::Watch { job, tracking } => {
            let client = context.client().await?;
            let id = context.resolve_id(IdKind::Job, &job).await?;
            if let Ok(signer) = context.signer() {
                super::storage::renew_in_background(&client, signer, &id);
            }
            let tracker = Tracker::open(&tracking, None)?;
            let job = track_during(tracker, (&client, &id), watch_progress(&client, &id)).await?;
            if job.deleted_ms == 0
                && context.signer().is_ok()
                && let Err(error) = fetch::copy_to_bucket(&client, &job).await
                && error.name() == "bucket"
            {
                output::note(&format!("{error:#}"));
            }
            print_receipt(context, &client, &job).await
        }
        JobCommand::Explain { job } => plan::explain(context, &job).await,
        JobCommand::Plan { file } => {
            let text = job_file_text(context, &file).await?;
            if let Some(file) = InferenceFile::parse(&file, &text, &inputs::reader())? {
                return infer_file::plan(context, file).await;
            }
            match LanguageFile::parse(&file, &text, &inputs::reader())? {
                Some(file) => {
                    let submission = Submission { plan_only: true, ..Submission::default() };
                    training::run(context, &file, submission).await
                }
                None => plan::plan(context, &file, &text).await,
            }
        }
        JobCommand::Hold { jobs } => {
            apply_to_jobs(context, &jobs, "held", |job| {
                Kind::HoldJob(v1::HoldJob { job, held: true })
            })
            .await
        }
        JobCommand::Release { jobs } => {
            apply_to_jobs(context, &jobs, "released", |job| {
                Kind::HoldJob(v1::HoldJob { job, held: false })
            })
            .await
        }
        JobCommand::Events { job } => events(context, &job).await,
        JobCommand::Logs(args) => logs(context, args).await,
        JobCommand::Cancel { jobs } => cancel(context, &jobs, "cancelled").await,
        JobCommand::Result { job, model } => {
            let client = context.client().await?;
            let job = client.job(&context.resolve_id(IdKind::Job, &job).await?).await?;
            if let Some(path) = model {
                if let Some(array) = &job.array {
                    refuse_model_job(array, "it trains no model")?;
                }
                if is_language(&job) {
                    let folder = output_directory(Some(&path), &job.name)?;
                    let job = if JobState::of(&job).is_open() {
                        watch_progress(&client, &job.id).await?
                    } else {
                        job
                    };
                    return training::save_results(context, &client, &job, &folder, None).await;
                }
                artifact::write(&path, &model::download_safetensors(&client, &job).await?)?;
                if JobState::of(&job).is_open() {
                    output::note(&format!(
                        "This is the model of round {}, because the job is still running.",
                        job.rounds_done
                    ));
                }
            }
            if JobState::of(&job).is_open() && job.array.is_none() {
                output::show(context.format, &result::receipt(&job), || {
                    format!(
                        "{}\nThe job has no result yet: `job watch` waits for it.",
                        progress(&job)
                    )
                });
                return Ok(());
            }
            print_receipt(context, &client, &client.with_bundle_fields(job).await).await
        }
        JobCommand::Verify { job, sample } => verify(context, &job, sample).await,
        JobCommand::List(args) => listing::list(context, args).await,
    }
}

/// Implements `job cancel` and `stop`, which wait for the final saves of workspaces.
pub(crate) async fn cancel(
    context: &CliContext,
    jobs: &[String],
    success_text: &str,
) -> Result<()> {
    let ids = resolve_open_jobs(context, jobs).await?;
    saves::confirm_loss(context, &ids).await?;
    let cancel = |job| Kind::CancelJob(v1::CancelJob { job });
    let result =
        match apply_to_ids(context, &ids, success_text, cancel, explain_late_cancellation).await {
            // A script gets a single value, which must also tell it whether work was lost.
            Ok(mut applied) if context.format == output::Format::Json => {
                saves::print_final_saves(context, &ids).await.add_to(&mut applied.value);
                return applied.print(context);
            }
            Ok(applied) => applied.print(context),
            Err(error) => Err(error),
        };
    if result.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::Refused) {
        saves::print_final_saves(context, &ids).await;
    }
    result
}

/// Explains `wrong_state`, with which the ledger refuses to cancel only a training that has nothing
/// left to compute.
fn explain_late_cancellation(error: Error) -> Error {
    match error.name() {
        "wrong_state" => error.with_hint(
            ", because its training is complete and is being verified. `matrixai job watch` \
             follows it to its end",
        ),
        _ => error,
    }
}

/// Submits the same command for one or more jobs. A refusal for one job does not affect the others.
async fn apply_to_jobs(
    context: &CliContext,
    jobs: &[String],
    success_text: &str,
    command: impl Fn(Vec<u8>) -> Kind,
) -> Result<()> {
    let ids = resolve_open_jobs(context, jobs).await?;
    apply_to_ids(context, &ids, success_text, command, identity).await?.print(context)
}

async fn resolve_open_jobs(context: &CliContext, jobs: &[String]) -> Result<Vec<Vec<u8>>> {
    let mut ids = Vec::with_capacity(jobs.len());
    for job in jobs {
        ids.push(context.resolve_id(IdKind::OpenJob, job).await?);
    }
    Ok(ids)
}

async fn apply_to_ids(
    context: &CliContext,
    ids: &[Vec<u8>],
    success_text: &str,
    command: impl Fn(Vec<u8>) -> Kind,
    explain: fn(Error) -> Error,
) -> Result<Applied> {
    if let [id] = ids {
        return context.apply(command(id.clone()), success_text).await.map_err(explain);
    }
    let (client, signer) = (context.client().await?, context.signer()?);
    let outcomes = client.submit(&signer, ids.iter().cloned().map(command).collect()).await?;
    let all = || ids.iter().map(hex::encode).zip(&outcomes);
    let values: Vec<Value> = all()
        .map(|(id, of)| json!({ "job": id, "result": of.name, "detail": of.detail }))
        .collect();
    let refused = outcomes.iter().find(|of| of.code != 0).map(refusal);
    let result = if refused.is_some() { "refused" } else { "done" };
    let line = |(id, of): (String, &v1::Outcome)| match of.code {
        0 => format!("{success_text}: {id}"),
        _ => format!("{id}: {}", explain(refusal(of)).message_with_hint()),
    };
    Ok(Applied {
        value: json!({ "result": result, "jobs": values }),
        text: all().map(line).collect::<Vec<_>>().join("\n"),
        verdict: refused.map_or(Ok(()), Err),
    })
}

fn is_language(job: &v1::Job) -> bool {
    job.spec.as_ref().is_some_and(|spec| spec.language.is_some())
}

/// Prints a job's receipt. Fails with exit status 1 if the job closed without settling.
async fn print_receipt(context: &CliContext, client: &Client, job: &v1::Job) -> Result<()> {
    let sign = async |value: &mut Value| {
        if !JobState::of(job).is_open() && context.format == output::Format::Json {
            super::block::receipt::add_signatures(client, &job.id, value).await;
        }
    };
    if job.array.is_some() {
        let mut value = views::array(job);
        sign(&mut value).await;
        return array::show(context, job, value);
    }
    let is_ok = JobState::of(job).is_open() || JobState::of(job) == JobState::Settled;
    let verdict = if is_ok {
        Ok(())
    } else {
        Err(Error::refused(describe_end(job)).named(job.state.clone()))
    };
    let (mut value, evaluation) = (result::receipt(job), Evaluation::fetch(client, job).await);
    if let Some(evaluation) = &evaluation {
        value[Evaluation::RECEIPT_FIELD] = evaluation.to_json();
    }
    sign(&mut value).await;
    let extras = ReceiptExtras {
        tolerates: client.tolerates(),
        evaluation: evaluation.as_ref(),
        upheld_challenge: client.upheld_challenge(&job.id).await,
        ..ReceiptExtras::default()
    };
    context.print_result(value, verdict, || result::receipt_text_with(job, &extras))
}

/// Implements `job logs`. Earlier releases had it as an alias of `job events`, so scripts still get
/// the events, and so do jobs whose tasks print nothing.
async fn logs(context: &CliContext, args: LogsArgs) -> Result<()> {
    if args.task.is_none() && !args.follow {
        let client = context.client().await?;
        let job = client.job(&context.resolve_id(IdKind::Job, &args.job).await?).await?;
        let runs_program = job.array.as_ref().is_some_and(|of| views::ModelJob::of(of).is_none());
        if context.format == output::Format::Json || !runs_program {
            return events(context, &args.job).await;
        }
    }
    outputs::logs(context, args).await
}

async fn events(context: &CliContext, job: &str) -> Result<()> {
    let client = context.client().await?;
    let job = client.job(&context.resolve_id(IdKind::Job, job).await?).await?;
    let newest = client.status().await?.applied;
    let mut from_index = 1;
    let mut stream = loop {
        let request = v1::WatchEventsRequest { from_index };
        match ask!(client, cluster_client::ClusterClient.watch_events, request) {
            Ok(stream) => break stream,
            Err(error) => {
                from_index =
                    oldest_kept(&error).filter(|oldest| *oldest > from_index).ok_or(error)?;
            }
        }
    };
    if from_index > 1 {
        output::note(&format!(
            "The coordinator has events only from log entry {from_index} on, so earlier ones are \
             missing. `matrixai job status` shows how the job has ended."
        ));
    }
    let idle_timeout = std::time::Duration::from_millis(500);
    let mut events = Vec::new();
    while let Ok(Ok(Some(event))) = tokio::time::timeout(idle_timeout, stream.message()).await {
        let is_past_end = event.index > newest;
        events.extend(Some(event).filter(|event| event.subject == job.id));
        if is_past_end {
            break;
        }
    }
    output::show(context.format, &events.iter().map(cluster::event_value).collect(), || {
        events.iter().map(cluster::event_text).collect::<Vec<_>>().join("\n")
    });
    Ok(())
}

/// Returns the log index from which a coordinator has all events, if it has refused earlier ones. Every
/// release gives that index only in its message.
fn oldest_kept(error: &Error) -> Option<u64> {
    error.to_string().split_once("events before log index ")?.1.split(' ').next()?.parse().ok()
}

/// Retrains the job locally from its data and the logged beacon value, and compares the result with
/// what the machines reported.
async fn verify(context: &CliContext, job: &str, sample: u32) -> Result<()> {
    let client = context.client().await?;
    let job = client.job(&context.resolve_id(IdKind::Job, job).await?).await?;
    if let Some(array) = &job.array {
        refuse_model_job(array, "its answers are checked with the proof of inference")?;
        return spot_check::verify(context, &job, sample).await;
    }
    if is_language(&job) || job.trust.is_some() {
        let make = format!("matrixai proof make FOLDER --job {}", short_id(&job.id));
        return Err(Error::usage(format!(
            "check a language model or an encrypted training with `{make}`, then `matrixai proof verify FOLDER`"
        )));
    }
    let data = client.download(&job.spec.clone().unwrap_or_default().dataset).await?;
    let own = tokio::task::spawn_blocking({
        let job = job.clone();
        move || model::recompute(&job, &data)
    });
    let own = own.await.map_err(|error| Error::local("recompute the training job", error))??;
    let claimed = job.proof.clone().unwrap_or_default().root;
    let first_difference = own
        .checkpoints
        .iter()
        .zip(&job.rounds)
        .position(|(own, claimed)| own.weights.as_slice() != claimed.weights);
    let equal = own.chain.root.as_slice() == claimed
        && first_difference.is_none()
        && own.weights.hash().as_slice() == job.model;
    let value = json!({
        "equal": equal, "root": hex::encode(own.chain.root), "claimed_root": hex::encode(&claimed),
        "model": hex::encode(own.weights.hash()), "claimed_model": hex::encode(&job.model),
        "first_different_round": first_difference, "correct_first": own.correct_first, "correct_last": own.correct_last,
    });
    let wrong = || {
        Error::refused("the recomputation does not match the proof of training").named("differs")
    };
    context.print_result(value, if equal { Ok(()) } else { Err(wrong()) }, || {
        match (equal, first_difference) {
            (true, _) => {
                format!("every checkpoint is bit-identical; root {}", hex::encode(own.chain.root))
            }
            (false, Some(round)) => format!("the model after round {round} differs"),
            (false, None) => "the checkpoints match, but the proof's root differs: deltas or \
                machine keys were changed"
                .to_owned(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_late_cancellation_is_explained_by_the_verification() {
        let explained = |name: &str| {
            let outcome = v1::Outcome { name: name.to_owned(), ..v1::Outcome::default() };
            explain_late_cancellation(refusal(&outcome)).message_with_hint()
        };
        assert!(explained("wrong_state").contains("is being verified"));
        assert!(!explained("not_your_job").contains("is being verified"));
    }
}
