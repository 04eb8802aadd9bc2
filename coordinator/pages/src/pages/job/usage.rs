//! How to use a trained model: in the browser, on the command line, behind the OpenAI API and from
//! Python. The card also says what the model's archive contains.

use crate::{
    components::{card, collapsible, note, paragraph, prose, stack},
    form::Form,
    generation,
    html::{Html, html},
    pages::new_job,
    trained_model::TABLE_BYTES_MAX,
    units,
    widgets::{self, ButtonStyle},
};
use matrixai_proto::v1;

/// Renders the card for a visitor who may read the model. `directory` is the directory inside the
/// model's archive, and `local` is true under `matrixai open`.
pub(super) fn usage_card(job: &v1::Job, directory: &str, local: bool) -> Html {
    let (id, is_settled) = (hex::encode(&job.id), job.state == "settled");
    let is_language = job.spec.as_ref().is_some_and(|spec| spec.language.is_some());
    let form = match (local, is_language) {
        (true, true) => generation::prompt_form(&job.id, &Form::default()),
        (true, false) => table_form(&id),
        (false, true) => paragraph(&prose(
            "These commands download the model and run it on your computer. When served by \
             `matrixai open`, this page can also answer a prompt.",
        )),
        (false, false) => paragraph(&prose(
            "These commands download the model and run it on your computer. When served by \
             `matrixai open`, this page can also make predictions.",
        )),
    };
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
    let shell = widgets::command(&format!("{get}\n{run}"));
    let serve = is_language.then(|| {
        stack([
            html("<h3>Serve the model</h3>", &[]),
            paragraph(
                &"After you have downloaded the model, you can serve it on your computer to any \
                  client of the OpenAI API. The last command prints the base URL.",
            ),
            widgets::command(&format!("{get}\nmatrixai serve --here --model {directory}")),
        ])
    });
    card(
        "usage",
        "Use the model",
        &stack([
            form,
            if local { collapsible("usage-shell", "On the command line", &shell) } else { shell },
            collapsible("usage-python", "From Python", &widgets::command(&python)),
            serve.unwrap_or_default(),
            privacy.unwrap_or_default(),
        ]),
    )
}

/// Renders the form that predicts a table. The labels of its settings name the options of
/// `matrixai predict`, because errors about an ambiguous table suggest those options.
fn table_form(id: &str) -> Html {
    let settings = stack([
        widgets::select(
            "Class probabilities (--probabilities)",
            ("probabilities", ""),
            &[("", "Leave them out"), ("yes", "Add a column for each class")],
        ),
        widgets::select(
            "Decimal separator (--decimal)",
            ("decimal", ""),
            &[("", "Detect it"), (".", "Point, as in 1.5"), (",", "Comma, as in 1,5")],
        ),
        widgets::select(
            "Order of dates (--dates)",
            ("dates", ""),
            &[
                ("", "As in the training table"),
                ("day-first", "Day first"),
                ("month-first", "Month first"),
            ],
        ),
        widgets::textarea(
            "Further words for a missing value, one per line (--missing)",
            ("missing", ""),
            2,
        ),
    ]);
    let fields = html(
        "<div class=\"fields\" data-bytes-max=\"{}\">{}{}{}</div>",
        &[
            &TABLE_BYTES_MAX,
            &new_job::file_input("A table with the same columns", ""),
            &note(&format!(
                "The table can be a CSV, Parquet, Excel or OpenDocument file of up to {}.",
                units::bytes(TABLE_BYTES_MAX)
            )),
            &collapsible(
                "usage-settings",
                "Settings",
                &html("<div class=\"fields\">{}</div>", &[&settings]),
            ),
        ],
    );
    stack([
        paragraph(
            &"Upload a table, and download it with a column of predictions. The table stays on \
              this computer.",
        ),
        widgets::form(
            &format!("/jobs/{id}/predict"),
            &[("kind", "table")],
            &fields,
            (ButtonStyle::Primary, "Predict"),
        ),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_local_pages_have_forms_and_both_hosts_show_the_commands() {
        let language = Some(Box::default());
        for (language, action, command) in [
            (language, "/generate\"", "matrixai serve --here --model tales<"),
            (None, "/predict\"", "matrixai predict tales/model.safetensors"),
        ] {
            let spec = Some(v1::TrainingSpec { language, ..Default::default() });
            let job = v1::Job { spec, state: "settled".to_owned(), ..Default::default() };
            let [local, public] =
                [true, false].map(|local| usage_card(&job, "tales", local).into_string());
            assert!(local.contains(action) && local.contains(command), "{local}");
            assert!(!public.contains("<form") && public.contains(command), "{public}");
        }
    }
}
