//! The gateway's status page. It has no script, and every name on it is escaped.

use crate::{
    report::{PUBLIC_MODEL_COLUMNS, ReportTable, keys_table, models_table, usage_table},
    settings::{GatewaySettings, KeyEntry, ModelEntry},
    status::GatewayStatus,
    usage::DayUsage,
};

/// A table that would not fit the screen becomes a list, in which each cell is labelled with its column.
const STYLE: &str = ":root{color-scheme:light dark}body{font:16px/1.5 system-ui,sans-serif;max-width:72rem;margin:2rem auto;padding:0 1rem}\
    section{overflow-x:auto}table{border-collapse:collapse;width:100%;font-variant-numeric:tabular-nums}\
    th,td{text-align:left;padding:.4rem .8rem .4rem 0;border-bottom:1px solid #8886}th::first-letter{text-transform:uppercase}\
    [role=alert]{border-left:4px solid #c33;padding-left:.8rem}p{overflow-wrap:anywhere}\
    @media(max-width:60rem){thead,td:empty{display:none}table,tbody,tr{display:block}\
    tr{padding:.5rem 0;border-bottom:1px solid #8886}td:first-child{font-weight:600}\
    td{display:grid;grid-template-columns:8rem 1fr;padding:.1rem 0;border:0;overflow-wrap:anywhere}\
    td::before{content:attr(data-label);font-weight:400;opacity:.75}}";

/// Returns the page for a key. Only an administrator's key sees other keys, the spending and the failures.
pub(crate) fn render(
    viewer: &KeyEntry,
    settings: &GatewaySettings,
    status: &GatewayStatus,
    days: &[DayUsage],
) -> String {
    let own = (!viewer.is_admin).then_some(viewer.name.as_str());
    let is_visible = |model: &&ModelEntry| viewer.is_admin || viewer.may_use(model);
    let models = models_table(settings.models.iter().filter(is_visible), status);
    let keys = settings.keys.iter().filter(|key| own.is_none_or(|own| key.name == own));
    let alerts = status.problems().into_iter().filter(|_| viewer.is_admin);
    let sections = [
        alerts.map(|text| format!("<p role=\"alert\">{}</p>", escaped(&text))).collect(),
        section("Models", &models, if viewer.is_admin { usize::MAX } else { PUBLIC_MODEL_COLUMNS }),
        section("Keys", &keys_table(keys, &days.first().cloned().unwrap_or_default()), usize::MAX),
        section(
            &format!("Usage in the last {} days", days.len()),
            &usage_table(days, own),
            usize::MAX,
        ),
    ];
    format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>MatrixAI gateway</title><style>{STYLE}</style></head><body><main><h1>MatrixAI gateway</h1>\
         <p>You are using the key {}. Days end at midnight UTC. A model's amounts include the rent that is reserved for its \
         running machines.</p>{}</main></body></html>",
        escaped(&viewer.name),
        sections.concat()
    )
}

/// Returns a heading and the first `columns` columns of a table.
fn section(title: &str, table: &ReportTable, columns: usize) -> String {
    let labels = &table.header[..columns.min(table.header.len())];
    let header: String = labels.iter().map(|label| format!("<th>{label}</th>")).collect();
    let mut rows = String::new();
    for cells in &table.rows {
        let cells: String = labels
            .iter()
            .zip(cells)
            .map(|(label, cell)| format!("<td data-label=\"{label}\">{}</td>", escaped(cell)))
            .collect();
        rows.extend(["<tr>", cells.as_str(), "</tr>"]);
    }
    let content = match rows.is_empty() {
        true => "<p>There is nothing to show yet.</p>".to_owned(),
        false => format!("<table><thead><tr>{header}</tr></thead><tbody>{rows}</tbody></table>"),
    };
    format!("<section aria-label=\"{title}\" tabindex=\"0\"><h2>{title}</h2>{content}</section>")
}

/// Escapes text that stands between tags.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_visible_cell_carries_its_label_for_narrow_screens() {
        let rows = vec![["<m>", "0.50", "hidden"].map(str::to_owned).to_vec()];
        let table =
            ReportTable { header: &["model", "MAI today", "checks"], rows, values: Vec::new() };
        let html = section("Models", &table, 2);
        let row = "<tr><td data-label=\"model\">&lt;m&gt;</td><td data-label=\"MAI today\">0.50</td></tr>";
        assert!(html.contains(row) && !html.contains("checks"), "{html}");
    }
}
