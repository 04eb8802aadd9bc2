//! The gateway's status page. It has no script, and every name on it is escaped.

use crate::{
    report::{PUBLIC_MODEL_COLUMNS, ReportTable, keys_table, models_table, usage_table},
    settings::{GatewaySettings, KeyEntry, ModelEntry},
    status::GatewayStatus,
    usage::DayUsage,
};

const STYLE: &str = ":root{color-scheme:light dark}body{font:16px/1.5 system-ui,sans-serif;max-width:72rem;margin:2rem auto;padding:0 1rem}\
    section{overflow-x:auto}table{border-collapse:collapse;width:100%;font-variant-numeric:tabular-nums}\
    th,td{text-align:left;padding:.4rem .8rem .4rem 0;border-bottom:1px solid #8886}th::first-letter{text-transform:uppercase}\
    [role=alert]{border-left:4px solid #c33;padding-left:.8rem}";

/// Returns the page for a key. Only an administrator's key sees other keys, the spending and the failures.
pub(crate) fn render(
    viewer: &KeyEntry,
    settings: &GatewaySettings,
    status: &GatewayStatus,
    days: &[DayUsage],
) -> String {
    let own = Some(viewer.name.as_str()).filter(|_| !viewer.is_admin);
    let is_visible = |model: &&ModelEntry| {
        viewer.is_admin || model.options.names().iter().any(|name| viewer.permits(name))
    };
    let models = models_table(settings.models.iter().filter(is_visible), status);
    let keys = settings.keys.iter().filter(|key| own.is_none_or(|own| key.name == own));
    let reasons = status
        .models
        .iter()
        .filter_map(|(name, of)| Some(format!("{name}: {}", of.reason.as_ref()?)));
    let alerts = reasons.chain(status.storage_failure.clone()).filter(|_| viewer.is_admin);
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
    let row = |tag: &str, cells: Vec<&str>| {
        let cells: String = cells
            .iter()
            .take(columns)
            .map(|cell| format!("<{tag}>{}</{tag}>", escaped(cell)))
            .collect();
        format!("<tr>{cells}</tr>")
    };
    let rows: String = table
        .rows
        .iter()
        .map(|cells| row("td", cells.iter().map(String::as_str).collect()))
        .collect();
    let content = match rows.is_empty() {
        true => "<p>There is nothing to show yet.</p>".to_owned(),
        false => format!(
            "<table><thead>{}</thead><tbody>{rows}</tbody></table>",
            row("th", table.header.into())
        ),
    };
    format!("<section aria-label=\"{title}\" tabindex=\"0\"><h2>{title}</h2>{content}</section>")
}

/// Escapes text that stands between tags.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
