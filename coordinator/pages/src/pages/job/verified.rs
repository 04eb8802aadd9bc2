//! The card on an array job's page that shows the checks of a verified program.

use crate::{
    components::{card, definition_list, note, paragraph, stack},
    html::{Html, Render},
    units, widgets,
};
use matrixai_proto::v1;
use matrixai_protocol::reruns::TOLERANCE_ONE;
use matrixai_views::VerifiedJob;

/// Renders the terms and findings of the checks and, once there is one, the way to the receipt.
pub(super) fn checks_card(job: &v1::Job, verified: VerifiedJob<'_>) -> Html {
    let v1::RerunSummary { terms, withheld, fuel, .. } = *verified.reruns;
    let terms = terms.unwrap_or_default();
    let machines = if terms.checks_unrented { "every machine" } else { "rented machines" };
    let share =
        format!("at least {} of the tasks of {machines}", units::percent_e6(terms.share_e6));
    let results = if withheld { "withheld until the last check" } else { "released" };
    let tolerance = format!("{:e}", terms.tolerance_e15 as f64 / TOLERANCE_ONE as f64);
    let mut rows: Vec<(&str, &dyn Render)> =
        vec![("Reruns", &share), ("Results and pay", &results)];
    if terms.tolerance_e15 > 0 {
        rows.push(("Tolerance", &tolerance));
    }
    if verified.is_wasm {
        rows.push(("Fuel", &fuel));
    }
    // A replay needs the module, which the buyer of a listed application does not get.
    let is_listed = job.array.as_ref().is_some_and(|array| array.royalties.is_some());
    let receipt = (verified.is_wasm && !withheld && !is_listed).then(|| {
        stack([
            note(&"These commands save the job's receipt, and replay it without the cluster:"),
            widgets::command(&format!(
                "matrixai proof make receipt --job {}",
                hex::encode(&job.id)
            )),
            widgets::command("matrixai proof verify receipt"),
        ])
    });
    let findings = verified.findings().iter().map(|finding| paragraph(finding)).collect();
    card(
        "checks",
        "Checks",
        &stack([definition_list(&rows), findings, receipt.unwrap_or_default()]),
    )
}
