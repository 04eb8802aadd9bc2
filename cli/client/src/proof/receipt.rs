//! Builds `receipt.json`, a job's receipt with the proof's conditions, and checks a given receipt
//! against the proof.

use super::directory::{ModelDirectory, RECEIPT, RECORD_BYTES_MAX, unproven};
use crate::{Error, Result, model::Evaluation};
use matrixai_proof::{Condition, Statistic};
use matrixai_proto::v1;
use matrixai_protocol::Hash;
use serde_json::{Value, json};
use std::{collections::BTreeSet, fs::File, io::Read as _, path::Path};

/// The receipt fields that make no claim about the training job: the cluster's state when the
/// receipt was created, details of a `matrixai up` run, and the block, which `matrixai verify`
/// checks.
const UNCLAIMED: [&str; 9] = [
    "block",
    "digest",
    "drilling",
    "web",
    "cluster",
    "model_path",
    "story",
    "unmet",
    "measuring_seconds",
];
const UNCLAIMED_OF_SHARES: [&str; 3] = ["speed_now", "micro_ut", "ut"];

pub(super) fn of(
    job: &v1::Job,
    conditions: &[Condition],
    evaluation: Option<&Evaluation>,
) -> Value {
    let statistic = |statistic: &Statistic| {
        let (comparison, threshold) = statistic.threshold.parts();
        json!({
            "name": statistic.name, "value": statistic.value,
            "comparison": comparison, "threshold": threshold, "holds": statistic.holds(),
        })
    };
    let condition = |condition: &Condition| {
        let (name, about) = condition.kind.names();
        let statistics: Value = condition.statistics.iter().map(statistic).collect();
        json!({ "name": name, "about": about, "statistics": statistics, "verdict": condition.verdict.as_str() })
    };
    let mut receipt = crate::receipt::to_json(job);
    receipt["conditions"] = conditions.iter().map(condition).collect();
    if let Some(evaluation) = evaluation {
        receipt[Evaluation::RECEIPT_FIELD] = evaluation.to_json();
    }
    receipt
}

pub(super) fn read(directory: &ModelDirectory) -> Result<Value> {
    parse(RECEIPT, &directory.read(RECEIPT, RECORD_BYTES_MAX)?)
}

/// Reads a receipt from a standalone file.
///
/// # Errors
/// Fails if the file cannot be read, is not a JSON object, or has a field twice.
pub fn read_receipt_file(file: &Path) -> Result<Value> {
    let mut text = Vec::new();
    let read =
        File::open(file).and_then(|opened| opened.take(RECORD_BYTES_MAX).read_to_end(&mut text));
    read.map_err(|error| Error::usage(format!("{} cannot be read: {error}", file.display())))?;
    let name = file.display().to_string();
    let text =
        crate::text::utf8(text).map_err(|_| unproven(format!("`{name}` is not a text file")))?;
    parse(&name, text.as_bytes())
}

fn parse(name: &str, text: &[u8]) -> Result<Value> {
    let fields = serde_json::from_slice(text)
        .map_err(|error| unproven(format!("`{name}` is malformed: {error}")))?;
    let receipt = Value::Object(fields);
    // Duplicate fields are rejected because the parser keeps the last one, whereas a person would
    // read the first.
    if count_fields(text) != count_fields(receipt.to_string().as_bytes()) {
        return Err(unproven(format!("`{name}` has a field twice")));
    }
    Ok(receipt)
}

/// Compares a receipt with the one derived from the proof. Returns the names of the fields that
/// were skipped because they make no claim.
pub(super) fn check(
    receipt: &Value,
    mut proven: Value,
    cluster_id: &Hash,
) -> Result<BTreeSet<String>> {
    let mut found = receipt.clone();
    if let Some(fields) = found.as_object_mut() {
        fields.retain(|name, _| name != "signatures" && name != "tolerates");
    }
    // `matrixai up` replaces the job's duration with the duration of its whole run.
    let seconds = found.get("web").map(|_| "seconds");
    let unclaimed = strip(&mut found, seconds);
    strip(&mut proven, seconds);
    // Sorting makes the first reported difference independent of the order in the file.
    difference("", Some(&matrixai_views::sorted(found)), Some(&matrixai_views::sorted(proven)))
        .map_or(Ok(()), |reason| Err(unproven(reason)))?;
    match crate::receipt::verify_signatures(receipt)? {
        Some(signed) if signed.cluster_id != *cluster_id => {
            Err(unproven(format!("`{RECEIPT}` is signed by another cluster")))
        }
        _ => Ok(unclaimed),
    }
}

/// Counts the fields of a JSON text by counting the colons outside strings.
fn count_fields(json: &[u8]) -> usize {
    let (mut count, mut quoted, mut bytes) = (0, false, json.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => quoted = !quoted,
            b':' if !quoted => count += 1,
            _ => {}
        }
    }
    count
}

/// Removes from a receipt the fields that make no claim to be verified, and returns their names.
fn strip(receipt: &mut Value, also: Option<&str>) -> BTreeSet<String> {
    let take = |from: &mut Value, name: &str| {
        from.as_object_mut().and_then(|fields| fields.remove(name)).is_some()
    };
    let taken = UNCLAIMED.into_iter().chain(also).filter(|name| take(receipt, name));
    let mut names: BTreeSet<String> = taken.map(str::to_owned).collect();
    for share in receipt.get_mut("shares").and_then(Value::as_array_mut).into_iter().flatten() {
        names.extend(
            UNCLAIMED_OF_SHARES
                .iter()
                .filter(|name| take(share, name))
                .map(|name| format!("shares[].{name}")),
        );
    }
    names
}

/// Describes the first difference between two JSON values, if there is one.
fn difference(path: &str, found: Option<&Value>, proven: Option<&Value>) -> Option<String> {
    match (found, proven) {
        (Some(Value::Object(found)), Some(Value::Object(proven))) => {
            let mut names =
                proven.keys().chain(found.keys().filter(|name| !proven.contains_key(*name)));
            names.find_map(|name| {
                difference(&format!("{path}.{name:.40}"), found.get(name), proven.get(name))
            })
        }
        (Some(Value::Array(found)), Some(Value::Array(proven))) => {
            (0..found.len().max(proven.len())).find_map(|index| {
                difference(&format!("{path}[{index}]"), found.get(index), proven.get(index))
            })
        }
        (Some(found), Some(proven)) if found == proven || is_same_float(found, proven) => None,
        _ => {
            let [found, proven] = [found, proven]
                .map(|value| value.map_or_else(|| "nothing".into(), Value::to_string));
            Some(format!(
                "`{RECEIPT}` has {found:.80} at `{path}`, and the proof gives {proven:.80}"
            ))
        }
    }
}

/// Whether two numbers are equal within a tolerance, since JSON parsers may lose the last bits of a
/// float and some tools write 1.0 as 1.
fn is_same_float(found: &Value, proven: &Value) -> bool {
    let both = found.as_f64().zip(proven.as_f64()).filter(|_| proven.is_f64());
    both.is_some_and(|(found, proven)| (found - proven).abs() <= proven.abs() * 1e-14)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fields_without_a_claim_may_differ() {
        let proven = json!({ "seconds": 2.0, "digest": [], "shares": [{ "ut": 0.0, "tasks": 3 }] });
        let checked = |found| {
            check(&found, proven.clone(), &[0; 32])
                .map(Vec::from_iter)
                .map_err(|error| error.message_with_hint())
        };
        let of_up = json!({ "seconds": 9.5, "web": [], "shares": [{ "ut": 1.5, "tasks": 3 }] });
        assert_eq!(
            checked(of_up),
            Ok(["seconds", "shares[].ut", "web"].map(String::from).to_vec())
        );
        assert_eq!(checked(json!({ "seconds": 2, "shares": [{ "tasks": 3 }] })), Ok(Vec::new()));
        for (found, place) in [
            (json!({ "seconds": 2.000_000_001, "shares": [{ "tasks": 3 }] }), "`.seconds`"),
            (json!({ "seconds": 2.0, "shares": [{ "tasks": "3" }] }), "`.shares[0].tasks`"),
            (json!({ "seconds": 2.0, "shares": [{ "tasks": 3 }, 7] }), "`.shares[1]`"),
            (json!({ "seconds": 2.0, "shares": [{ "tasks": 3 }], "prize": null }), "`.prize`"),
            (json!({ "seconds": 2.0 }), "`.shares`"),
        ] {
            assert!(checked(found).is_err_and(|reason| reason.contains(place)), "{place}");
        }
    }

    #[test]
    fn fields_are_counted_outside_of_strings() {
        assert_eq!(count_fields(br#"{"a:\":":"\\","b":{"c":":"}}"#), 3);
    }
}
