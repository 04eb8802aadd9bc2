//! Converts the new-job form of a training job into a request, and the request into the equivalent
//! options of `matrixai train`.

use crate::{
    array_form::{machine_query, number},
    form::Form,
    host::{RequestedModel, TrainingRequest},
    problem::{PageError, Result},
};
use matrixai_protocol::money;
use std::path::PathBuf;

/// Reads the form of a job that trains on a table or, without `is_table`, trains a language model.
/// `data` is relative to `directory`.
///
/// # Errors
/// Fails if a field is missing or invalid.
pub(crate) fn request(
    form: &Form,
    directory: PathBuf,
    data: &str,
    is_table: bool,
) -> Result<TrainingRequest> {
    let text = |name| Some(form.text(name)).filter(|text| !text.is_empty()).map(str::to_owned);
    let budget = if form.text("budget").is_empty() { 0 } else { form.amount("budget")? };
    let query = Some(machine_query(form)?).filter(|query| !query.is_empty());
    let model = if is_table {
        let missing = || {
            PageError::bad_request(
                "Enter the target column, which the model will learn to predict.",
            )
        };
        RequestedModel::Table { label: text("label").ok_or_else(missing)? }
    } else {
        RequestedModel::Language { base: text("model"), steps: number(form, "steps")? }
    };
    // A query from the form selects exactly one machine.
    let machines = if query.is_some() { Some(1) } else { number(form, "machines")? };
    Ok(TrainingRequest {
        name: text("name"),
        directory,
        data: data.into(),
        model,
        machines,
        budget,
        query,
        verifiers: text("verifiers"),
        trust: crate::verification_form::trusted_owners(form),
    })
}

/// Returns the `train` subcommand with the options that submit a request.
pub(crate) fn arguments(request: TrainingRequest) -> Vec<String> {
    let (label, base, steps) = match request.model {
        RequestedModel::Table { label } => (Some(label), None, None),
        RequestedModel::Language { base, steps } => (None, base, steps),
    };
    let options = [
        ("data", Some(request.data.display().to_string()).filter(|path| !path.is_empty())),
        ("label", label),
        ("name", request.name),
        ("model", base),
        ("steps", steps.map(|steps| steps.to_string())),
        ("machines", request.machines.map(|machines| machines.to_string())),
        ("total", (request.budget > 0).then(|| money::exact(request.budget))),
        ("where", request.query),
        ("verifiers", request.verifiers),
        ("trust", Some(request.trust.join(",")).filter(|owners| !owners.is_empty())),
    ];
    let options =
        options.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", value?)));
    let own_machines = (request.budget == 0).then(|| "--own-machines".to_owned());
    std::iter::once("train".to_owned()).chain(options).chain(own_machines).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn language(query: &str) -> Result<TrainingRequest> {
        request(&Form::parse(query), PathBuf::new(), "chats.jsonl", false)
    }

    #[test]
    fn a_selected_machine_overrides_the_number_of_machines() {
        let id = "ab".repeat(20);
        let request = language(&format!("budget=2&model=a/b&steps=30&machines=3&machine={id}"));
        assert_eq!(
            arguments(request.unwrap()).join(" "),
            format!(
                "train --data=chats.jsonl --model=a/b --steps=30 --machines=1 --total=2 \
                 --where=machine == \"{id}\""
            )
        );
    }

    #[test]
    fn the_verifiers_have_a_query_of_their_own() {
        let request = language(&format!("budget=2&machine={}&verifiers=true", "ab".repeat(20)));
        assert_eq!(arguments(request.unwrap()).last().unwrap(), "--verifiers=true");
    }

    #[test]
    fn invalid_numbers_are_refused() {
        assert!(language("budget=2").is_ok());
        assert!(language("budget=2&steps=many").is_err());
        assert!(language("budget=2&machines=-1").is_err());
    }
}
