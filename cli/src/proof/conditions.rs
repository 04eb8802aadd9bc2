//! Renders the statistical conditions in a receipt.

use crate::output;
use matrixai_client::format::{self, count};
use serde_json::Value;

/// Formats a receipt's conditions as a table.
pub(super) fn table(receipt: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let format_statistic =
        |value: &Value| value.as_f64().map_or_else(|| "undefined".to_owned(), format::statistic);
    let mut rows = Vec::new();
    for condition in list(&receipt["conditions"]) {
        let mut title = title(condition);
        let (verdict, statistics) = (text(&condition["verdict"]), list(&condition["statistics"]));
        if statistics.is_empty() {
            rows.push([&title, "", "", "", &verdict].map(str::to_owned).to_vec());
        }
        for one in statistics {
            let threshold =
                format!("{} {}", text(&one["comparison"]), format_statistic(&one["threshold"]));
            let verdict =
                if verdict == "failed" && one["holds"] == true { "holds" } else { &verdict };
            rows.push(vec![
                std::mem::take(&mut title),
                text(&one["name"]),
                format_statistic(&one["value"]),
                threshold,
                verdict.into(),
            ]);
        }
    }
    let mut table =
        output::table(&["condition", "statistic", "value", "threshold", "verdict"], &rows);
    if !failed(receipt).is_empty() {
        let unit = if receipt["sync"] == "step" { "check" } else { "replayed segment" };
        let replayed = count(list(&receipt["proof"]["replayed"]).len() as u64, unit);
        table.push_str(&format!(
            "A statistical condition failed, but only a replay mismatch rejects a proof, and \
             there was none in {replayed}.\n"
        ));
    }
    table
}

/// Returns the titles of a receipt's failed conditions, such as `V1 progress`.
pub(super) fn failed(receipt: &Value) -> Vec<String> {
    let conditions = list(&receipt["conditions"]).iter();
    conditions.filter(|condition| condition["verdict"] == "failed").map(title).collect()
}

fn title(condition: &Value) -> String {
    ["name", "about"].map(|field| condition[field].as_str().unwrap_or_default()).join(" ")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
