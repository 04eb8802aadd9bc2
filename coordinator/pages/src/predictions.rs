//! Predictions for an uploaded table under `matrixai open`: the pages fetch the model and run `matrixai predict`.

use crate::{
    acting, answer, downloads, drafts,
    frame::{Page, Section},
    html::{Html, html},
    parts::{self, card, heading, paragraph, stack},
    problem::{Problem, Result},
    site::ask,
    units,
    visit::Visit,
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

/// `POST /jobs/ID/predict`.
pub(crate) async fn make(visit: &Visit, body: Payload) -> Result<HttpResponse> {
    let (keeper, form) = (acting::keeper(visit)?, acting::form(body).await?);
    let job = ask!(visit.site, JobsClient.get_job, v1::GetJobRequest { job: visit.id("job").await? })?;
    if job.model.is_empty() || job.spec.as_ref().is_none_or(|spec| spec.language.is_some()) {
        return Err(Problem::wrong("This job has made no model of a table."));
    }
    let failed = |error| Problem::local("make the predictions", error);
    let (place, table) = drafts::sources(keeper, &form, form.text("once")).await?;
    let table = absolute(place.join(table)).map_err(failed)?.display().to_string();
    let name = hex::encode(random::<16>().map_err(|error| Problem::local("name a folder", error))?);
    let folder = drafts::folder(keeper, &name)?;
    fs::create_dir_all(&folder).await.map_err(failed)?;

    let fetch = ["job", "result", &hex::encode(&job.id), "--model", MODEL].map(str::to_owned);
    // The verb writes the model of an unverified training too, and then reports that the job has not settled.
    if let Err(failure) = keeper.verb(&fetch, &folder).await
        && !folder.join(MODEL).exists()
    {
        return Err(failure.into());
    }
    let predicted = keeper.verb(&["predict", MODEL, &table, "--to", PREDICTIONS].map(str::to_owned), &folder).await;
    fs::remove_file(folder.join(MODEL)).await.map_err(failed)?;
    let predicted = predicted.map_err(|failure| {
        // The temporary folder of an upload means nothing to the user.
        let Problem { status, sentence } = failure.into();
        Problem { status, sentence: sentence.replace(&format!("{}/", place.display()), "") }
    })?;

    let notes = predicted["warnings"].as_array().into_iter().flatten().filter_map(|warning| warning["text"].as_str());
    let result = stack([
        paragraph(&format!(
            "The model has predicted {}.",
            units::count(predicted["rows"].as_u64().unwrap_or(0), "row")
        )),
        notes.map(|note| paragraph(&parts::prose(note))).collect::<Html>(),
        html("<p><a class=\"button\" href=\"/predictions/{}\" download>Download the predictions</a></p>", &[&name]),
    ]);
    let content = stack([heading("Predictions", &parts::job_name(&job)), card("predictions", "Predictions", &result)]);
    Ok(answer::page(visit, &Page::new(Section::Jobs, "Predictions", content).still()))
}

/// `GET /predictions/NAME`.
pub(crate) async fn download(visit: &Visit) -> Result<HttpResponse> {
    let path = drafts::folder(acting::keeper(visit)?, visit.part("draft"))?.join(PREDICTIONS);
    let gone = |_| Problem::absent("These predictions are no longer there. Upload the table again.");
    let file = fs::File::open(path).await.map_err(gone)?;
    let size = file.metadata().await.map_err(gone)?.len();
    Ok(downloads::file(PREDICTIONS, file, size))
}
