//! The JSON and CSV forms of a usage report.

use matrixai_proto::v1;
use matrixai_protocol::{calendar, money};
use serde_json::{Value, json};

const HOUR_MS: f64 = 3_600_000.0;
const DAY_MS: u64 = 86_400_000;
/// The number of MiB-seconds in a GiB-day.
const GIB_DAY: f64 = 1_024.0 * 86_400.0;
/// The names of the figures of a row, in the order of a table's columns.
const FIGURES: [&str; 6] =
    ["jobs", "core_hours", "gpu_hours", "cpu_hours", "storage_gib_days", "cost"];

/// A usage report with the request that it answers.
#[derive(Debug, Clone, Copy)]
pub struct UsageReport<'a> {
    /// The request, whose `by` names the columns.
    pub request: &'a v1::GetUsageRequest,
    /// The coordinator's reply.
    pub reply: &'a v1::GetUsageReply,
}

impl UsageReport<'_> {
    /// Formats a day, counted from 1970-01-01, as `YYYY-MM-DD`.
    pub fn date(day: u32) -> String {
        calendar::format_utc(u64::from(day) * DAY_MS).chars().take(10).collect()
    }

    /// Returns the text of one of the columns by which a row is grouped. Ids are hexadecimal.
    pub fn label(row: &v1::UsageRow, column: &str) -> String {
        match column {
            "account" => hex::encode(&row.account),
            "member" => row.member.clone(),
            "project" => row.project.clone(),
            "machine" => hex::encode(&row.machine),
            "day" => Self::date(row.day),
            _ => String::new(),
        }
    }

    /// Returns a row's core-hours, GPU-hours, CPU hours and GiB-days of storage.
    pub fn quantities(row: &v1::UsageRow) -> [f64; 4] {
        let hours = |ms: u64| ms as f64 / HOUR_MS;
        [
            hours(row.core_ms),
            hours(row.gpu_ms),
            hours(row.cpu_ms),
            row.storage_mib_s as f64 / GIB_DAY,
        ]
    }

    /// Returns a row's cost in MAI. It is negative if more was refunded than spent.
    pub fn cost(row: &v1::UsageRow) -> String {
        match row.cost.strip_prefix('-') {
            Some(refund) => format!("-{}", money::exact(money::units(refund))),
            None => money::exact(money::units(&row.cost)),
        }
    }

    fn figures(row: &v1::UsageRow) -> Value {
        let [core_hours, gpu_hours, cpu_hours, storage_gib_days] = Self::quantities(row);
        json!({
            "jobs": row.jobs, "core_hours": core_hours, "gpu_hours": gpu_hours, "cpu_hours": cpu_hours,
            "storage_gib_days": storage_gib_days, "cost": Self::cost(row),
        })
    }

    /// Returns the report as JSON.
    pub fn value(&self) -> Value {
        let row = |row: &v1::UsageRow| {
            let mut value = Self::figures(row);
            self.request
                .by
                .iter()
                .for_each(|column| value[column] = Self::label(row, column).into());
            value
        };
        json!({
            "from": Self::date(self.request.first_day),
            "to": Self::date(self.request.last_day),
            "by": self.request.by,
            "rows": Vec::from_iter(self.reply.rows.iter().map(row)),
            "total": Self::figures(&self.reply.total.clone().unwrap_or_default()),
            "recorded_since_ms": self.reply.recorded_since_ms,
        })
    }

    /// Returns the rows as CSV (RFC 4180), without the total.
    pub fn csv(&self) -> String {
        let columns = || self.request.by.iter().map(String::as_str);
        let mut text = Vec::from_iter(columns().chain(FIGURES)).join(",") + "\r\n";
        for row in &self.reply.rows {
            let mut cells =
                Vec::from_iter(columns().map(|column| text_cell(&Self::label(row, column))));
            cells.push(row.jobs.to_string());
            cells.extend(Self::quantities(row).map(|quantity| format!("{quantity:.6}")));
            cells.push(Self::cost(row));
            text += &(cells.join(",") + "\r\n");
        }
        text
    }
}

/// Quotes a name, and puts an apostrophe before whatever a spreadsheet could run as a formula. Where the list
/// separator is a semicolon, a cell can also start after one.
///
/// `matrixai_tables::safe_cell` has a looser rule, because a table's cell may be a signed number. That crate
/// would also bring the readers of Parquet and spreadsheet files into the pages.
fn text_cell(name: &str) -> String {
    let escape = |part: &str| {
        let is_text = part.chars().next().is_none_or(char::is_alphanumeric);
        if is_text { part.to_owned() } else { format!("'{part}") }
    };
    let is_control =
        |c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let cell =
        Vec::from_iter(name.replace(is_control, "\u{fffd}").split(';').map(escape)).join(";");
    if cell.contains([',', '"']) { format!("\"{}\"", cell.replace('"', "\"\"")) } else { cell }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_text_in_csv() {
        let row = |member: &str, cost: &str| v1::UsageRow {
            member: member.to_owned(),
            day: 20_819,
            jobs: 2,
            core_ms: 5_400_000,
            cost: cost.to_owned(),
            ..Default::default()
        };
        let request =
            v1::GetUsageRequest { by: vec!["member".into(), "day".into()], ..Default::default() };
        let rows = vec![row("=1+1", "1500000000"), row("a;@b, \"c\"", "-500000000")];
        let reply = v1::GetUsageReply { rows, ..Default::default() };
        assert_eq!(
            Vec::from_iter(UsageReport { request: &request, reply: &reply }.csv().lines()),
            [
                "member,day,jobs,core_hours,gpu_hours,cpu_hours,storage_gib_days,cost",
                "'=1+1,2027-01-01,2,1.500000,0.000000,0.000000,0.000000,1.5",
                "\"a;'@b, \"\"c\"\"\",2027-01-01,2,1.500000,0.000000,0.000000,0.000000,-0.5",
            ]
        );
    }
}
