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
        let mut title = format!("{} {}", text(&condition["name"]), text(&condition["about"]));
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
    if list(&receipt["conditions"]).iter().any(|condition| condition["verdict"] == "failed") {
        let replayed = count(list(&receipt["proof"]["replayed"]).len() as u64, "replayed segment");
        table.push_str(&format!(
            "A statistical condition failed, but only a replay mismatch rejects a proof, and \
             there was none in {replayed}.\n"
        ));
    }
    table
}

/// Summarises a receipt's conditions in one line. Conditions that cannot be evaluated do not count
/// against the job.
pub(super) fn summary(receipt: &Value) -> String {
    let named = |verdicts: &[&str]| {
        let conditions = list(&receipt["conditions"]).iter();
        let of_these = conditions
            .filter(|condition| verdicts.iter().any(|verdict| condition["verdict"] == *verdict));
        of_these.filter_map(|condition| condition["name"].as_str()).collect::<Vec<_>>().join(" ")
    };
    let groups = [
        ("failed", named(&["failed"])),
        ("hold", named(&["holds"])),
        ("do not apply", named(&["too few", "not applicable"])),
    ];
    let parts = groups
        .iter()
        .filter(|(_, names)| !names.is_empty())
        .map(|(verdict, names)| format!("{verdict}: {names}"));
    parts.collect::<Vec<_>>().join("; ")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
