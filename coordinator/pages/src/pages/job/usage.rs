//! How to use a trained model: predictions in the browser, on the command line and from Python, and
//! what its archive contains.

use crate::{
    components::{card, collapsible, note, paragraph, prose, stack},
    html::{Html, html},
    pages::new_job,
    widgets::{self, ButtonStyle},
};
use matrixai_proto::v1;

/// Renders the card for a visitor who may read the model. `directory` is the directory inside the
/// model's archive, and `local` is true under `matrixai open`.
pub(super) fn usage_card(job: &v1::Job, directory: &str, local: bool) -> Html {
    let (id, is_settled) = (hex::encode(&job.id), job.state == "settled");
    let is_language = job.spec.as_ref().is_some_and(|spec| spec.language.is_some());
    let upload = (local && !is_language).then(|| {
        let fields = html(
            "<div class=\"fields\">{}</div>",
            &[&new_job::file_input("A table with the same columns", "")],
        );
        stack([
            paragraph(
                &"Upload a table, and download it with a column of predictions. The table stays \
                  on this computer.",
            ),
            widgets::form(
                &format!("/jobs/{id}/predict"),
                &[("kind", "table")],
                &fields,
                (ButtonStyle::Primary, "Predict"),
            ),
        ])
    });
    let model = format!("{directory}/model.safetensors");
    let get = match (local, is_settled) {
        (true, _) => format!("tar xf {directory}.tar"),
        (false, true) => format!("matrixai proof make {directory} --job {id}"),
        (false, false) => format!("mkdir -p {directory}\nmatrixai job result {id} --model {model}"),
    };
    let (run, python) = match is_language {
        true => (
            format!("matrixai generate {directory} \"Once upon a time\""),
            format!(
                "# pip install transformers peft torch\nfrom transformers import \
                 pipeline\n\ngenerate = pipeline(\"text-generation\", \
                 model=\"./{directory}\")\nprint(generate(\"Once upon a time\"))"
            ),
        ),
        false => (
            format!("matrixai predict {model} new.csv -o predictions.csv"),
            format!(
                "import json, subprocess\n\ncommand = [\"matrixai\", \"--output\", \"json\", \
                 \"predict\", \"{model}\", \
                 \"new.csv\"]\nprint(json.loads(subprocess.check_output(command))[\"predictions\"\
                 ])"
            ),
        ),
    };
    let privacy = is_settled.then(|| {
        let without = local.then(|| {
            html(
                " To share the model, <a href=\"/jobs/{}/result?proof=no\" download>download it \
                 without the proof</a>.",
                &[&id],
            )
        });
        paragraph(&html(
            "<b>The model's directory contains your training data</b>, in \
             <code>proof/data</code>, because the proof needs it.{}",
            &[&without],
        ))
    });
    let browser = (!local && !is_language).then(|| {
        note(&prose("When served by `matrixai open`, this page can also make predictions."))
    });
    card(
        "usage",
        "Use the model",
        &stack([
            upload.unwrap_or_default(),
            privacy.unwrap_or_default(),
            collapsible(
                "usage-shell",
                "On the command line",
                &widgets::command(&format!("{get}\n{run}")),
            ),
            collapsible("usage-python", "From Python", &widgets::command(&python)),
            browser.unwrap_or_default(),
        ]),
    )
}
