//! The new-job form of an inference batch, and its conversion to the options of `matrixai infer`.

use crate::{
    array_form::{machine_query, number},
    components::{collapsible, note, stack},
    form::Form,
    html::{Html, html},
    problem::{PageError, Result},
    verification_form::{trust_field, trusted_owners, verifiers_field},
    widgets::{self, input},
};
use matrixai_protocol::money;

/// Renders the form's fields. `any_machine` is false if the form selects one machine.
pub(crate) fn fields(model: &str, budget: &str, any_machine: bool) -> Html {
    let machines = stack([
        input(
            "Machines (chosen automatically if empty)",
            ("machines", ""),
            "type=\"number\" min=\"1\" max=\"64\"",
        ),
        input(
            "Stages (if empty, the model is split only if no machine has enough memory)",
            ("stages", ""),
            "type=\"number\" min=\"1\" max=\"16\"",
        ),
    ]);
    let more = stack([
        input("System message", ("system", ""), ""),
        input(
            "Maximum number of tokens in each answer",
            ("tokens", ""),
            "type=\"number\" min=\"1\" placeholder=\"256\"",
        ),
        note(&"These two settings apply to prompts. The requests in a .jsonl file have their own."),
        if any_machine { machines } else { Html::default() },
        verifiers_field(""),
        trust_field(("trust", "")),
    ]);
    stack([
        input(
            "Model: a name on Hugging Face, a directory, a GGUF file or catalog:OWNER/NAME",
            ("model", model),
            "required placeholder=\"HuggingFaceTB/SmolLM2-135M-Instruct\"",
        ),
        input(
            "Your prompts (.txt, .csv or .parquet), or requests in OpenAI's batch format (.jsonl)",
            ("path", ""),
            "required placeholder=\"file name\"",
        ),
        input("Directory for the answers and their proof", ("out", "answers"), "required"),
        widgets::model_budget(budget),
        collapsible("more", "More settings", &html("<div class=\"fields\">{}</div>", &[&more])),
    ])
}

/// Returns the `infer` subcommand with the options that the form describes.
///
/// # Errors
/// Fails if a field is missing or invalid.
pub(crate) fn arguments(form: &Form) -> Result<Vec<String>> {
    let text = |name| Some(form.text(name)).filter(|text| !text.is_empty()).map(str::to_owned);
    let required =
        |name, advice| text(name).map(Some).ok_or_else(|| PageError::bad_request(advice));
    let count = |name| number::<u32>(form, name).map(|count| count.map(|of| of.to_string()));
    let query = Some(machine_query(form)?).filter(|query| !query.is_empty());
    // A query from the form selects exactly one machine.
    let machines = if query.is_some() { Some("1".to_owned()) } else { count("machines")? };
    let budget = text("budget").map(|_| form.amount("budget")).transpose()?;
    let options = [
        ("model", required("model", "Enter the model that should answer.")?),
        ("input", required("path", "Enter the name of the file with the prompts.")?),
        ("out", required("out", "Enter a directory for the answers.")?),
        ("system", text("system")),
        ("max-tokens", count("tokens")?),
        ("machines", machines),
        ("stages", count("stages")?),
        ("budget", budget.map(money::exact)),
        ("where", query),
        ("verifiers", text("verifiers")),
        ("trust", Some(trusted_owners(form).join(",")).filter(|owners| !owners.is_empty())),
    ];
    let options =
        options.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", value?)));
    let own_machines = budget.is_none().then(|| "--own-machines".to_owned());
    Ok(std::iter::once("infer".to_owned()).chain(options).chain(own_machines).collect())
}
