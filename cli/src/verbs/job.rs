//! Jobs: submit, follow, receipt.

use super::{
    Desk, again, array, artifact, bundle, cluster, fetch,
    ids::Of,
    listing, outputs, plan,
    progress::{closed, progress, watched},
    retry,
};
use crate::{
    args::JobVerb,
    arrayfile,
    client::{Client, ask, refusal},
    convert,
    error::{CliError, Result},
    follow::is_open,
    jobfile::{self, Job},
    language::{self, jobfile::LanguageFile},
    output,
    result::{
        self,
        evaluation::{self, Evaluation},
    },
    transfer::{self, Readers, Store},
};
use matrixai_coordinator::views;
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use serde_json::{Value, json};
use std::path::Path;

const TABLE_ENDINGS: [&str; 6] = ["csv", "tsv", "parquet", "xlsx", "xls", "ods"];

pub(crate) async fn run(desk: &Desk, verb: JobVerb) -> Result<()> {
    match verb {
        JobVerb::Run(args) => array::run(desk, *args).await,
        JobVerb::Tasks { job, failed, running } => array::tasks(desk, &job, failed, running).await,
        JobVerb::Retry { job, budget, wait } => retry::run(desk, &job, budget, wait).await,
        JobVerb::Append(args) => array::append(desk, &args).await,
        JobVerb::Output(args) => outputs::run(desk, &args).await,
        JobVerb::Fetch(args) => fetch::run(desk, &args).await,
        JobVerb::Share { job, account, end } => {
            let (job, account) = (desk.id(Of::Job, &job).await?, desk.id(Of::Account, &account).await?);
            let done =
                format!("account {} {}", output::short(&account), if end { "reads it no more" } else { "reads it" });
            desk.submit(Kind::ShareJob(v1::ShareJob { job, account, ends: end }), &done).await
        }
        JobVerb::Submit { file, query, wait, yes } => {
            if file
                .extension()
                .is_some_and(|ending| TABLE_ENDINGS.iter().any(|table| ending.eq_ignore_ascii_case(table)))
            {
                let table = file.display();
                return Err(CliError::usage(format!(
                    "{table} is a table, not a job file: `matrixai train --data {table} --label COLUMN`"
                )));
            }
            let text = jobfile::text(&file)?;
            if arrayfile::is_array(&text) {
                let mut arrays = arrayfile::read(&file, &text)?;
                if let Some(query) = query {
                    arrays.iter_mut().for_each(|array| array.ask(&query));
                }
                return array::submit(desk, arrays, wait, yes).await;
            }
            if let Some(mut file) = LanguageFile::read(&file, &text)? {
                file.order.query = query.or(file.order.query);
                file.order.detach = !wait;
                // A file that names what it may cost has answered the question.
                file.order.yes = yes || file.order.total_limit.is_some();
                return file.run(desk).await;
            }
            let mut job = jobfile::read(&file, &text)?;
            if let Some(query) = query {
                job.order.query = query;
            }
            job.summary.iter().for_each(|summary| output::note(summary));
            let (client, signer) = (desk.client().await?, desk.signer()?);
            let id = submit(&client, &signer, &job).await?;
            if !wait {
                output::show(desk.format, &json!({ "job": hex::encode(&id) }), || {
                    format!("submitted job {}", hex::encode(&id))
                });
                return Ok(());
            }
            let job = watched(&client, &id).await?;
            settled(desk, &client, &job).await
        }
        JobVerb::Status { job } => {
            let client = desk.client().await?;
            let job = transfer::job(&client, &desk.id(Of::Job, &job).await?).await?;
            if job.array.is_some() {
                let job = bundle::opened(&client, job).await;
                output::show(desk.format, &views::array(&job), || array::progress(&job));
                return Ok(());
            }
            output::show(desk.format, &result::receipt(&job), || progress(&job));
            Ok(())
        }
        JobVerb::Watch { job } => {
            let client = desk.client().await?;
            let job = watched(&client, &desk.id(Of::Job, &job).await?).await?;
            settled(desk, &client, &job).await
        }
        JobVerb::Explain { job } => plan::explain(desk, &job).await,
        JobVerb::Plan { file } => {
            let text = jobfile::text(&file)?;
            match LanguageFile::read(&file, &text)? {
                Some(mut file) => {
                    file.order.plan = true;
                    file.run(desk).await
                }
                None => plan::plan(desk, &file, &text).await,
            }
        }
        JobVerb::Hold { jobs } => each(desk, &jobs, "held", |job| Kind::HoldJob(v1::HoldJob { job, held: true })).await,
        JobVerb::Release { jobs } => {
            each(desk, &jobs, "released", |job| Kind::HoldJob(v1::HoldJob { job, held: false })).await
        }
        JobVerb::Logs { job } => logs(desk, &job).await,
        JobVerb::Cancel { jobs } => cancel(desk, &jobs, "cancelled").await,
        JobVerb::Result { job, model } => {
            let client = desk.client().await?;
            let job = transfer::job(&client, &desk.id(Of::Job, &job).await?).await?;
            if let Some(path) = model {
                if is_language(&job) {
                    let folder = language::output_directory(Some(&path), &job.name)?;
                    let job = if is_open(&job) { watched(&client, &job.id).await? } else { job };
                    return language::cluster::save_results(desk, &client, &job, &folder).await;
                }
                fetch_model(&client, &job, &path).await?;
                if is_open(&job) {
                    output::note(&format!("The model is that of round {}: the job still runs.", job.rounds_done));
                }
            }
            if is_open(&job) && job.array.is_none() {
                output::show(desk.format, &result::receipt(&job), || {
                    format!("{}\nIt has no result yet: `job watch` waits for it.", progress(&job))
                });
                return Ok(());
            }
            settled(desk, &client, &bundle::opened(&client, job).await).await
        }
        JobVerb::Verify { job, sample } => verify(desk, &job, sample).await,
        JobVerb::List { mine, state, limit } => listing::list(desk, mine, state.as_deref(), limit).await,
    }
}

/// `job cancel` and `stop`
pub(crate) async fn cancel(desk: &Desk, jobs: &[String], done: &str) -> Result<()> {
    each(desk, jobs, done, |job| Kind::CancelJob(v1::CancelJob { job })).await
}

/// Does the same to one job or several. One that is refused does not keep the others from it.
async fn each(desk: &Desk, jobs: &[String], done: &str, command: impl Fn(Vec<u8>) -> Kind) -> Result<()> {
    let mut ids = Vec::with_capacity(jobs.len());
    for job in jobs {
        ids.push(desk.id(Of::OpenJob, job).await?);
    }
    if let [id] = ids.as_slice() {
        return desk.submit(command(id.clone()), done).await;
    }
    let (client, signer) = (desk.client().await?, desk.signer()?);
    let outcomes = client.submit(&signer, ids.iter().cloned().map(command).collect()).await?;
    let all = || ids.iter().map(hex::encode).zip(&outcomes);
    let values: Vec<Value> =
        all().map(|(id, of)| json!({ "job": id, "result": of.name, "detail": of.detail })).collect();
    let refused = outcomes.iter().find(|of| of.code != 0).map(refusal);
    let result = if refused.is_some() { "refused" } else { "done" };
    desk.conclude(json!({ "result": result, "jobs": values }), refused.map_or(Ok(()), Err), || {
        let line = |(id, of): (String, &v1::Outcome)| match of.code {
            0 => format!("{done}: {id}"),
            _ => format!("{id}: {}", refusal(of).message),
        };
        all().map(line).collect::<Vec<_>>().join("\n")
    })
}

/// Uploads a job's data, then submits it; answers the job's id.
pub(crate) async fn submit(client: &Client, signer: &Signer, job: &Job) -> Result<Vec<u8>> {
    let readers = Readers::of_training(client, job.public).await?;
    Store { client, signer, readers }.put(&job.data).await?;
    let command = v1::SubmitTraining {
        name: job.name.clone(),
        spec: Some(job.spec.clone()),
        order: Some(job.order.clone()),
        vault: readers.vault(),
    };
    client.submit_one(signer, Kind::SubmitTraining(command)).await
}

fn is_language(job: &v1::Job) -> bool {
    job.spec.as_ref().is_some_and(|spec| spec.language.is_some())
}

/// Prints a receipt; a job that is closed without having settled ends the program with status 1.
async fn settled(desk: &Desk, client: &Client, job: &v1::Job) -> Result<()> {
    if job.array.is_some() {
        return array::show(desk, job);
    }
    let well = is_open(job) || job.state == "settled";
    let verdict = if well { Ok(()) } else { Err(CliError::refused(closed(job)).named(job.state.clone())) };
    let (mut value, mut page) = (result::receipt(job), result::page(job));
    if let Some(evaluation) = Evaluation::fetch(client, job).await {
        value[evaluation::FIELD] = evaluation.value();
        page.push_str(&evaluation.text());
    }
    desk.conclude(value, verdict, || page)
}

/// Fetches the newest model of a job and writes it as safetensors.
pub(crate) async fn fetch_model(client: &Client, job: &v1::Job, path: &Path) -> Result<()> {
    if job.model.is_empty() {
        return Err(CliError::refused(format!("job {} has no model yet", hex::encode(&job.id))));
    }
    let bytes = transfer::get(client, &job.model).await?;
    let spec = convert::spec(&job.spec.clone().unwrap_or_default())?;
    let weights = matrixai_training::weights::Weights::from_bytes(&spec, &bytes)
        .map_err(|error| CliError::refused(format!("the model artifact cannot be read: {error}")))?;
    // A data set that was made of a table says how rows become inputs; only such ones are scaled already.
    let table = match spec.feature_scale {
        1 => matrixai_tables::recipe_of(&transfer::get(client, &spec.dataset).await?),
        _ => None,
    };
    let table = table.and_then(|recipe| serde_json::to_value(recipe).ok());
    let file = matrixai_training::weights::to_safetensors(&spec, &weights, table)
        .map_err(|error| CliError::refused(format!("the model does not fit its specification: {error}")))?;
    artifact::write(path, &file)
}

async fn logs(desk: &Desk, job: &str) -> Result<()> {
    let client = desk.client().await?;
    let job = transfer::job(&client, &desk.id(Of::Job, job).await?).await?;
    let newest = client.status().await?.applied;
    let request = v1::WatchEventsRequest { from_index: 1 };
    let mut stream = ask!(client, cluster_client::ClusterClient.watch_events, request)?;
    let quiet = std::time::Duration::from_millis(500);
    let mut events = Vec::new();
    while let Ok(Ok(Some(event))) = tokio::time::timeout(quiet, stream.message()).await {
        let behind = event.index > newest;
        events.extend(Some(event).filter(|event| event.subject == job.id));
        if behind {
            break;
        }
    }
    output::show(desk.format, &events.iter().map(cluster::event_value).collect(), || {
        events.iter().map(cluster::event_text).collect::<Vec<_>>().join("\n")
    });
    Ok(())
}

/// Trains the job again here, alone, from its data and the log's beacon, and compares with what the machines reported.
async fn verify(desk: &Desk, job: &str, sample: u32) -> Result<()> {
    let client = desk.client().await?;
    let job = transfer::job(&client, &desk.id(Of::Job, job).await?).await?;
    if job.array.is_some() {
        return again::verify(desk, &job, sample).await;
    }
    if is_language(&job) {
        let make = format!("matrixai proof make FOLDER --job {}", output::short(&job.id));
        return Err(CliError::usage(format!(
            "check a language model with `{make}`, then `matrixai proof verify FOLDER`"
        )));
    }
    let data = transfer::get(&client, &job.spec.clone().unwrap_or_default().dataset).await?;
    let own = tokio::task::spawn_blocking({
        let job = job.clone();
        move || recompute(&job, &data)
    });
    let own = own.await.map_err(|error| CliError::local("recompute the training", error))??;
    let claimed = job.proof.clone().unwrap_or_default().root;
    let first_difference =
        own.checkpoints.iter().zip(&job.rounds).position(|(own, claimed)| own.weights.as_slice() != claimed.weights);
    let equal = own.chain.root.as_slice() == claimed
        && first_difference.is_none()
        && own.weights.hash().as_slice() == job.model;
    let value = json!({
        "equal": equal, "root": hex::encode(own.chain.root), "claimed_root": hex::encode(&claimed),
        "model": hex::encode(own.weights.hash()), "claimed_model": hex::encode(&job.model),
        "first_different_round": first_difference, "correct_first": own.correct_first, "correct_last": own.correct_last,
    });
    let wrong = || CliError::refused("the training's proof does not hold").named("differs");
    desk.conclude(value, if equal { Ok(()) } else { Err(wrong()) }, || match (equal, first_difference) {
        (true, _) => format!("every checkpoint has the same bits; root {}", hex::encode(own.chain.root)),
        (false, Some(round)) => format!("the model after round {round} differs"),
        (false, None) => "the checkpoints agree, the root differs: deltas or machine keys were changed".to_owned(),
    })
}

fn recompute(job: &v1::Job, data: &[u8]) -> Result<matrixai_training::verify::RecomputedTraining> {
    let short = |what: &str| CliError::refused(format!("the job has no {what} yet"));
    let spec = convert::spec(&job.spec.clone().unwrap_or_default())?;
    let data = matrixai_training::dataset::Dataset::parse(data, &spec)
        .map_err(|error| CliError::refused(error.to_string()))?;
    let context = matrixai_training::Context {
        spec,
        job: job.id.as_slice().try_into().map_err(|_| short("id"))?,
        beacon: job.beacon.as_slice().try_into().map_err(|_| short("beacon"))?,
    };
    let keys = |round: u32, v: u32| {
        let row = job.rounds.iter().find(|row| row.round == round.saturating_add(1));
        let key = row.and_then(|row| row.machine_keys.get(v as usize));
        key.and_then(|key| key.as_slice().try_into().ok()).unwrap_or([0; 32])
    };
    matrixai_training::verify::recompute(&context, &data, &keys, &mut || Ok(()))
        .map_err(|error| CliError::refused(error.to_string()))
}
