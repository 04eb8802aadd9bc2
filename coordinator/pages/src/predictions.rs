//! Predictions for an uploaded table under `matrixai open`: the pages fetch the model and run
//! `matrixai predict`.

use crate::{
    components::{self, card, heading, paragraph, stack},
    downloads, drafts,
    html::{Html, html},
    layout::{Page, Section},
    problem::{PageError, Result},
    request_context::RequestContext,
    response, signing,
    site::ask,
    units,
};
use actix_web::{HttpResponse, web::Payload};
use matrixai_proto::{
    envelope::random,
    v1::{self, jobs_client::JobsClient},
};
use std::path::absolute;
use tokio::fs;

const MODEL: &str = "model.safetensors";
const PREDICTIONS: &str = "predictions.csv";

/// Handles `POST /jobs/ID/predict`.
pub(crate) async fn predict(context: &RequestContext, body: Payload) -> Result<HttpResponse> {
    let (agent, form) = (signing::local_agent(context)?, signing::form(body).await?);
    let job = ask!(
        context.site,
        JobsClient.get_job,
        v1::GetJobRequest { job: context.id("job").await? }
    )?;
    if job.model.is_empty() || job.spec.as_ref().is_none_or(|spec| spec.language.is_some()) {
        return Err(PageError::bad_request("This job has not produced a tabular model."));
    }
    let failed = |error| PageError::internal("make the predictions", error);
    let (source_dir, table) = drafts::sources(agent, &form, form.text("once")).await?;
    let table = absolute(source_dir.join(table)).map_err(failed)?.display().to_string();
    let name = hex::encode(
        random::<16>().map_err(|error| PageError::internal("name a temporary directory", error))?,
    );
    let directory = drafts::draft_dir(agent, &name)?;
    fs::create_dir_all(&directory).await.map_err(failed)?;

    let fetch = ["job", "result", &hex::encode(&job.id), "--model", MODEL].map(str::to_owned);
    // For an unverified training job, `job result` writes the model and then fails because the job
    // has not settled.
    if let Err(failure) = agent.run_subcommand(&fetch, &directory).await
        && !directory.join(MODEL).exists()
    {
        return Err(failure.into());
    }
    let predicted = agent
        .run_subcommand(
            &["predict", MODEL, &table, "--to", PREDICTIONS].map(str::to_owned),
            &directory,
        )
        .await;
    fs::remove_file(directory.join(MODEL)).await.map_err(failed)?;
    let predicted = predicted.map_err(|failure| {
        // Remove the upload's temporary directory from the message, since it means nothing to the
        // user.
        let PageError { status, message: sentence } = failure.into();
        PageError { status, message: sentence.replace(&format!("{}/", source_dir.display()), "") }
    })?;

    let notes = predicted["warnings"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|warning| warning["text"].as_str());
    let result = stack([
        paragraph(&format!(
            "The model has predicted {}.",
            units::count(predicted["rows"].as_u64().unwrap_or(0), "row")
        )),
        notes.map(|note| paragraph(&components::prose(note))).collect::<Html>(),
        html(
            "<p><a class=\"button\" href=\"/predictions/{}\" download>Download the \
             predictions</a></p>",
            &[&name],
        ),
    ]);
    let content = stack([
        heading("Predictions", &components::job_name(&job)),
        card("predictions", "Predictions", &result),
    ]);
    Ok(response::page(context, &Page::new(Section::Jobs, "Predictions", content).without_refresh()))
}

/// Handles `GET /predictions/NAME`.
pub(crate) async fn download(context: &RequestContext) -> Result<HttpResponse> {
    let path = drafts::draft_dir(signing::local_agent(context)?, context.path_param("draft"))?
        .join(PREDICTIONS);
    let gone = |_| {
        PageError::not_found("These predictions are no longer available. Upload the table again.")
    };
    let file = fs::File::open(path).await.map_err(gone)?;
    let size = file.metadata().await.map_err(gone)?.len();
    Ok(downloads::file(PREDICTIONS, file, size))
}
