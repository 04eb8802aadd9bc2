//! Plans and starts the training jobs of the pages, saves their models and predicts with them.

use super::key_holder::NO_KEY;
use crate::{commands::progress::describe_end, tablefile::ChildDecoder};
use matrixai_client::{
    Client, Error, JobState, Result, Signer,
    model::download_safetensors,
    money::mai,
    proof,
    training::{
        InputReader, RentalOptions,
        language::{LanguageJob, LanguageOptions, RentalPlan},
        table::{DateOrder, MarketSnapshot, PredictOptions, TableJob, TableJobOptions, TableModel},
    },
    v1,
};
use matrixai_pages::{JobPlan, PredictedTable, PredictionRequest, RequestedModel, TrainingRequest};
use std::{
    fs,
    path::{Path, PathBuf},
};

const MODEL_FILE: &str = "model.safetensors";

/// A training job whose data has been read, and which the cluster is expected to accept.
enum PlannedJob {
    Table { job: Box<TableJob>, summary: String },
    Language { job: Box<LanguageJob>, plan: Box<RentalPlan> },
}

/// Returns the plan of a job, or the refusal that starting it would get.
pub(super) async fn plan(
    client: &Client,
    signer: Option<&Signer>,
    request: TrainingRequest,
) -> Result<JobPlan> {
    Ok(match prepare(client, signer, request).await? {
        PlannedJob::Table { job, summary } => JobPlan { name: Some(job.name), summary },
        PlannedJob::Language { job, plan } => {
            JobPlan { summary: job.summary_with(&plan), name: Some(job.name) }
        }
    })
}

/// Starts a job and returns its id.
pub(super) async fn start(
    client: &Client,
    signer: &Signer,
    request: TrainingRequest,
) -> Result<Vec<u8>> {
    match prepare(client, Some(signer), request).await? {
        PlannedJob::Table { job, .. } => job.submit(client, signer).await,
        PlannedJob::Language { job, plan } => job.submit(client, signer, &plan).await,
    }
}

/// Writes a settled job's model and proof into a directory. Before that, or after a failure, only
/// the newest weights of a table's model are available.
pub(super) async fn save_model(client: &Client, job: &v1::Job, directory: &Path) -> Result<()> {
    let state = JobState::of(job);
    if state.is_success() {
        return proof::make(client, job, directory).await.map(drop);
    }
    if job.spec.as_ref().is_some_and(|spec| spec.language.is_some()) {
        let reason =
            if state.is_open() { "the job is still running".to_owned() } else { describe_end(job) };
        return Err(Error::refused(format!("there is no model, since {reason}")));
    }
    let path = directory.join(MODEL_FILE);
    fs::write(&path, download_safetensors(client, job).await?)
        .map_err(|error| Error::local(&format!("write {}", path.display()), error))
}

/// Applies a job's newest model to a table.
pub(super) async fn predict(
    client: &Client,
    job: &v1::Job,
    request: PredictionRequest,
) -> Result<PredictedTable> {
    let PredictionRequest {
        directory,
        table,
        decimal,
        is_month_first,
        missing,
        with_probabilities,
    } = request;
    let dates = is_month_first.map(|is_month_first| match is_month_first {
        true => DateOrder::MonthFirst,
        false => DateOrder::DayFirst,
    });
    let options = PredictOptions { decimal, dates, missing };
    let model = TableModel::from_safetensors(&download_safetensors(client, job).await?)?;
    let predictions = model.predict(&table, &options, with_probabilities, &reader(directory))?;
    let added_columns = 1 + if with_probabilities { model.classes().len() } else { 0 };
    let rows = predictions.values.len() as u64;
    let (csv, warnings) = predictions.into_csv();
    let warnings = warnings.into_iter().map(|warning| warning.text).collect();
    Ok(PredictedTable { csv, added_columns, rows, warnings })
}

/// Reads a job's data and plans the job. A table can be planned without a key.
async fn prepare(
    client: &Client,
    signer: Option<&Signer>,
    request: TrainingRequest,
) -> Result<PlannedJob> {
    let TrainingRequest { name, directory, data, model, machines, budget, query, verifiers, trust } =
        request;
    let reader = reader(directory);
    let own_machines = match signer {
        Some(signer) if budget > 0 => must_train_in_house(client, signer, budget).await,
        _ => budget == 0,
    };
    let rental = RentalOptions {
        machines,
        total_limit: (!own_machines).then(|| mai(budget)),
        own_machines,
        query,
        verifiers,
        trust,
        ..RentalOptions::default()
    };
    match model {
        RequestedModel::Table { label } => {
            let mut options =
                TableJobOptions { data, label, name, rental, ..TableJobOptions::default() };
            let market = match signer {
                Some(signer) => MarketSnapshot::for_options(client, signer, &options).await?,
                None => None,
            };
            market.iter().for_each(|market| options.fit_to_market(market));
            let mut job = Box::new(TableJob::from_options(&options, &reader)?);
            let plan = match signer {
                Some(signer) => job.plan_on(client, signer, false).await?,
                None => job.plan(None)?,
            };
            plan.refusal.map_or(Ok(PlannedJob::Table { job, summary: plan.summary }), Err)
        }
        RequestedModel::Language { base, steps } => {
            let signer = signer.ok_or_else(|| Error::usage(NO_KEY))?;
            let options = LanguageOptions {
                data: Some(data),
                model: base,
                steps,
                ..LanguageOptions::default()
            };
            let mut job =
                Box::new(LanguageJob::prepare(&options, &reader.without_public_weights())?);
            job.name = name.unwrap_or(rental.trust_options().default_name(job.name));
            let plan = Box::new(job.plan(client, signer, &rental).await?);
            Ok(PlannedJob::Language { job, plan })
        }
    }
}

/// Returns whether the signer cannot pay a budget, but has own or borrowed machines. The form suggests a budget, so one
/// does not show that the user insists on rented machines.
async fn must_train_in_house(client: &Client, signer: &Signer, budget: u128) -> bool {
    client.lack_of_funds(signer, budget).await.is_ok_and(|lack| lack.is_some())
        && client.in_house_machines(signer).await.is_ok_and(|own| !own.is_empty())
}

/// Returns a reader that never prompts, and that keeps a damaged upload from crashing the server.
fn reader(directory: PathBuf) -> InputReader {
    InputReader::new(directory).with_decoder(ChildDecoder)
}
