//! Predictions for an uploaded table under `matrixai open`, which the local agent computes with the
//! job's model.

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
use tokio::fs;

const PREDICTIONS: &str = "predictions.csv";

/// Handles `POST /jobs/ID/predict`, which applies a job's trained model to an uploaded table.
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
    let predicted = agent.predict(job.clone(), source_dir, table.into()).await?;
    let name = hex::encode(
        random::<16>().map_err(|error| PageError::internal("name a temporary directory", error))?,
    );
    let directory = drafts::draft_dir(agent, &name)?;
    fs::create_dir_all(&directory).await.map_err(failed)?;
    fs::write(directory.join(PREDICTIONS), predicted.csv).await.map_err(failed)?;

    let result = stack([
        paragraph(&format!("The model has predicted {}.", units::count(predicted.rows, "row"))),
        predicted.warnings.iter().map(|note| paragraph(&components::prose(note))).collect::<Html>(),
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

/// Handles `GET /predictions/NAME`, which downloads a model's predictions.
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
