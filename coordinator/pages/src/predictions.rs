//! Predictions for an uploaded table under `matrixai open`, which the local agent computes with the
//! job's model.

use crate::{
    components::{self, card, heading, note, paragraph, stack},
    downloads, drafts,
    form::Form,
    host::{PredictedTable, PredictionRequest},
    html::{Html, html},
    layout::{Page, Section},
    problem::{PageError, Result},
    request_context::RequestContext,
    response, signing,
    trained_model::{self, ModelUse, TABLE_BYTES_MAX},
    units,
};
use actix_web::{HttpResponse, http::StatusCode, web::Payload};
use matrixai_proto::envelope::random;
use std::path::PathBuf;
use tokio::fs;

const PREDICTIONS: &str = "predictions.csv";
/// The number of rows in the preview.
const PREVIEW_ROWS: usize = 10;
/// The preview shows at most this many of the table's own columns, and as many added columns.
const PREVIEW_COLUMNS: usize = 6;
/// The preview abbreviates cells that have more characters than this.
const PREVIEW_CELL_CHARS: usize = 80;

/// Handles `POST /jobs/ID/predict`, which applies a job's trained model to an uploaded table.
pub(crate) async fn predict(context: &RequestContext, body: Payload) -> Result<HttpResponse> {
    let (agent, form) = (signing::local_agent(context)?, signing::form(body).await?);
    let job = trained_model::job_for(context, ModelUse::Predict).await?;
    let failed = |error| PageError::internal("make the predictions", error);
    let (source_dir, table) = drafts::sources(agent, &form, form.text("once")).await?;
    let file = fs::metadata(source_dir.join(&table)).await;
    if file.is_ok_and(|file| file.len() > TABLE_BYTES_MAX) {
        return Err(PageError {
            status: StatusCode::PAYLOAD_TOO_LARGE,
            message: format!(
                "The file is larger than the limit of {}. Split it into smaller files.",
                units::bytes(TABLE_BYTES_MAX)
            ),
        });
    }
    let (request, model) = (prediction_request(&form, source_dir, table.into())?, job.clone());
    let run = trained_model::start(context, async move |agent| agent.predict(model, request).await);
    let predicted = run.await?.finish().await?;
    let preview = preview(&predicted);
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
        preview,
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

fn prediction_request(
    form: &Form,
    directory: PathBuf,
    table: PathBuf,
) -> Result<PredictionRequest> {
    let decimal = match form.text("decimal") {
        "" => None,
        "." => Some('.'),
        "," => Some(','),
        _ => {
            return Err(PageError::bad_request(
                "The decimal separator must be a point or a comma.",
            ));
        }
    };
    let is_month_first = match form.text("dates") {
        "" => None,
        "day-first" => Some(false),
        "month-first" => Some(true),
        _ => {
            return Err(PageError::bad_request(
                "The order of dates must be day-first or month-first.",
            ));
        }
    };
    let words = form.text("missing").lines().map(str::trim).filter(|word| !word.is_empty());
    Ok(PredictionRequest {
        directory,
        table,
        decimal,
        is_month_first,
        missing: words.map(str::to_owned).collect(),
        with_probabilities: !form.text("probabilities").is_empty(),
    })
}

/// Renders the first rows of the predictions. The preview is read from the CSV text, so that it
/// cannot differ from the download.
fn preview(predicted: &PredictedTable) -> Html {
    let reader = csv::ReaderBuilder::new().has_headers(false).from_reader(predicted.csv.as_bytes());
    let mut records = reader.into_records().map_while(std::result::Result::ok);
    let header = records.next().unwrap_or_default();
    let own = header.len().saturating_sub(predicted.added_columns);
    let shown: Vec<usize> =
        (0..own).take(PREVIEW_COLUMNS).chain((own..header.len()).take(PREVIEW_COLUMNS)).collect();
    let cells = |record: &csv::StringRecord| -> Vec<String> {
        shown.iter().map(|column| abbreviated(record.get(*column).unwrap_or_default())).collect()
    };
    let row = |(number, record): (u64, csv::StringRecord)| {
        let cells: Html = cells(&record).iter().map(|cell| html("<td>{}</td>", &[cell])).collect();
        html("<tr><th scope=\"row\">{}</th>{}</tr>", &[&number, &cells])
    };
    let rows: Html = (1..).zip(records.take(PREVIEW_ROWS)).map(row).collect();
    let titles = cells(&header);
    let columns: Vec<(&str, bool)> = std::iter::once("Row")
        .chain(titles.iter().map(String::as_str))
        .map(|title| (title, false))
        .collect();
    let shown_rows = predicted.rows.min(PREVIEW_ROWS as u64);
    let omitted = (shown_rows < predicted.rows || shown.len() < header.len()).then(|| {
        note(&format!(
            "The preview shows {shown_rows} of {} and {} of {} columns. The download has all of \
             them.",
            units::count(predicted.rows, "row"),
            shown.len(),
            header.len()
        ))
    });
    stack([
        components::table("Preview of the predictions", &columns, &rows, "The table has no rows."),
        omitted.unwrap_or_default(),
    ])
}

fn abbreviated(cell: &str) -> String {
    match cell.char_indices().nth(PREVIEW_CELL_CHARS) {
        Some((end, _)) => format!("{}…", &cell[..end]),
        None => cell.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn preview_of(csv: String, rows: u64) -> String {
        preview(&PredictedTable { csv, added_columns: 1, rows, warnings: Vec::new() }).into_string()
    }

    #[test]
    fn cells_and_column_names_are_text() {
        let text = preview_of("\"<b>\"\"x\",prediction\n\"<script>,\n1\",<i>\n".to_owned(), 1);
        assert!(
            text.contains("<td data-label=\"&lt;b&gt;&quot;x\">&lt;script&gt;,\n1</td>"),
            "{text}"
        );
        assert!(text.contains("<td data-label=\"prediction\">&lt;i&gt;</td>"), "{text}");
        assert!(!text.contains("The preview shows"), "{text}");
    }

    #[test]
    fn the_preview_of_a_large_table_is_limited_and_keeps_the_prediction() {
        let row = format!("{}yes\n", format!("{},", "é".repeat(200)).repeat(40));
        let text = preview_of(format!("{}prediction\n{}", "x,".repeat(40), row.repeat(25)), 25);
        assert_eq!(text.matches("data-label=\"prediction\">yes<").count(), PREVIEW_ROWS);
        assert!(text.contains(&format!(">{}…<", "é".repeat(PREVIEW_CELL_CHARS))), "{text}");
        assert!(text.contains("10 of 25 rows and 7 of 41 columns"), "{text}");
    }
}
