//! Usage reports: charts by day, tables by member, project and machine, and the same figures as CSV.

use super::{job_filters, keys};
use crate::{
    chart,
    components::{self, card, heading, note, stack, stat_cards, table, two_columns},
    downloads,
    form::Form,
    html::{Html, html},
    layout::{Page, Section},
    problem::{PageError, Result},
    request_context::RequestContext,
    site::ask,
    units,
    widgets::{self, current_value, input, select},
};
use actix_web::HttpResponse;
use futures::future::try_join4;
use matrixai_proto::v1::{self, teams_client::TeamsClient};
use matrixai_protocol::{calendar::day_of, money};
use matrixai_views::UsageReport;
use std::cmp::Reverse;

const TITLE: &str = "Usage";
const HOUR_MS: f64 = 3_600_000.0;
/// The number of days in a report that names no first day.
const DEFAULT_DAYS: u32 = 30;
/// The maximum number of rows in a table. The CSV file has all of them.
const ROWS: usize = 50;
const SCOPES: [(&str, &str); 3] =
    [("", "my account's jobs"), ("machines", "my machines"), ("all", "the whole network")];

/// Renders `/account/usage`.
pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    if context.account.is_none() {
        return Ok(keys::signed_out_page(context, TITLE, "see your usage"));
    }
    let request = request(&context.query, context.own_id(), context.status.now_ms)?;
    let grouped = async |column| {
        let by = columns(&request, column);
        ask!(context.site, TeamsClient.get_usage, v1::GetUsageRequest { by, ..request.clone() })
    };
    let (days, members, projects, machines) =
        try_join4(grouped("day"), grouped("member"), grouped("project"), grouped("machine"))
            .await?;
    let by_day = |value: fn(&v1::UsageRow) -> f64, unit| {
        chart::daily::bars(request.first_day, &daily(&request, &days.rows, value), unit)
    };
    let group = |column: &str, reply: &v1::GetUsageReply| {
        let link = html(
            "<a href=\"/account/usage/csv{}\" download>Download the usage by {} as CSV</a>",
            &[&context.query.with("by", column), &column],
        );
        let content = stack([group_table(column, &request, &reply.rows), note(&link)]);
        card(&format!("by-{column}"), &format!("By {column}"), &content)
    };
    let is_partial =
        days.recorded_since_ms > 0 && day_of(days.recorded_since_ms) >= request.first_day;
    let partial = is_partial.then(|| {
        html(
            "<p class=\"notice\">The network has recorded usage only since {}.</p>",
            &[&components::timestamp(days.recorded_since_ms)],
        )
    });
    let content = stack([
        heading(TITLE, &"The report includes free jobs and running ones. Days are in UTC."),
        filters(&context.query, &request),
        partial.unwrap_or_default(),
        totals(&days.total.clone().unwrap_or_default()),
        two_columns(
            &card("cores", "Core-hours", &by_day(|row| hours(row.core_ms), "core-hours")),
            &card("gpus", "GPU-hours", &by_day(|row| hours(row.gpu_ms), "GPU-hours")),
        ),
        card("spending", "Spending", &by_day(|row| cost(row) as f64 / money::UNIT as f64, "MAI")),
        group("member", &members),
        group("project", &projects),
        group("machine", &machines),
        group("day", &days),
    ]);
    // A report can read a million jobs' records, so it is not repeated after every event.
    Ok(Page::new(Section::Account, TITLE, content).without_refresh())
}

/// Handles `GET /account/usage/csv`, which takes the page's filters and the column `by`.
pub(crate) async fn csv(context: &RequestContext) -> Result<HttpResponse> {
    if context.account.is_none() {
        return Err(PageError::bad_request("Sign in to download your account's usage."));
    }
    let mut request = request(&context.query, context.own_id(), context.status.now_ms)?;
    let column = context.query.text("by");
    request.by = columns(&request, column);
    let reply = ask!(context.site, TeamsClient.get_usage, request.clone())?;
    let [first, last] = [request.first_day, request.last_day].map(UsageReport::date);
    let name = format!("usage-by-{column}-{first}-{last}.csv");
    Ok(downloads::attachment(&name).body(UsageReport { request: &request, reply: &reply }.csv()))
}

/// Converts a query string to a request without grouping. `account` is the visitor's.
fn request(query: &Form, account: Vec<u8>, now_ms: u64) -> Result<v1::GetUsageRequest> {
    let last_day = day_of(query.date_ms("to")?.unwrap_or(now_ms));
    let default_start = last_day.saturating_sub(DEFAULT_DAYS - 1);
    let label = |name| Some(query.raw(name).to_owned()).filter(|label| !label.is_empty());
    let request = v1::GetUsageRequest {
        first_day: query.date_ms("from")?.map_or(default_start, day_of),
        last_day,
        member: label("member"),
        project: label("project"),
        ..Default::default()
    };
    match query.text("of") {
        "" => Ok(v1::GetUsageRequest { account, ..request }),
        "machines" => Ok(v1::GetUsageRequest { machine_owner: account, ..request }),
        "all" => Ok(request),
        _ => Err(PageError::bad_request("The parameter `of` must be empty, `machines` or `all`.")),
    }
}

/// Returns the columns by which a table is grouped. Names are unique only within an account.
fn columns(request: &v1::GetUsageRequest, column: &str) -> Vec<String> {
    let needs_account = request.account.is_empty() && matches!(column, "member" | "project");
    needs_account.then_some("account").into_iter().chain([column]).map(str::to_owned).collect()
}

fn filters(query: &Form, request: &v1::GetUsageRequest) -> Html {
    let text = "size=\"16\" placeholder=\"any\"";
    let fields = stack([
        select("Usage of", current_value(query, "of"), &SCOPES),
        input("First day", ("from", &UsageReport::date(request.first_day)), "type=\"date\""),
        input("Last day", ("to", &UsageReport::date(request.last_day)), "type=\"date\""),
        input("Member", ("member", query.raw("member")), text),
        input("Project", ("project", query.raw("project")), text),
    ]);
    widgets::filters("/account/usage", &fields, "Show")
}

fn totals(total: &v1::UsageRow) -> Html {
    let cpu_time = format!("with {} of CPU time", units::duration(total.cpu_ms));
    stat_cards(&[
        ("Jobs", &total.jobs, &"submitted in this period"),
        ("Core-hours", &units::digits(hours(total.core_ms)), &cpu_time),
        ("GPU-hours", &units::digits(hours(total.gpu_ms)), &"allocated to tasks and rentals"),
        ("Spending", &mai(total), &"including fees, less refunds"),
    ])
}

/// Returns one value for each day of the request. A day without a row has the value 0.
fn daily(
    request: &v1::GetUsageRequest,
    rows: &[v1::UsageRow],
    value: fn(&v1::UsageRow) -> f64,
) -> Vec<f64> {
    let of_day =
        |day| rows.binary_search_by_key(&day, |row| row.day).map_or(0.0, |at| value(&rows[at]));
    (request.first_day..=request.last_day).map(of_day).collect()
}

/// Renders the newest days, or the groups with the most usage.
fn group_table(column: &str, request: &v1::GetUsageRequest, rows: &[v1::UsageRow]) -> Html {
    let mut sorted: Vec<&v1::UsageRow> = rows.iter().collect();
    sorted.sort_by_key(|row| Reverse((row.day, row.gpu_ms, row.core_ms, cost(row))));
    // A submission belongs to no machine, so that table has no count of jobs.
    let skipped = usize::from(column == "machine");
    let row = |row: &&v1::UsageRow| {
        let account = if row.account.is_empty() { &request.account } else { &row.account };
        let name = match column {
            "day" => html("{}", &[&UsageReport::date(row.day)]),
            "member" if row.member.is_empty() => html("<i>the account's key</i>", &[]),
            "member" => job_filters::link(account, (column, &row.member)),
            "project" if row.project.is_empty() => html("<i>no project</i>", &[]),
            "project" => job_filters::link(account, (column, &row.project)),
            _ if row.machine.is_empty() => html("<i>fees and storage</i>", &[]),
            _ => components::machine_link(&row.machine),
        };
        let owner = (!row.account.is_empty()).then(|| {
            html("<div class=\"quiet small\">in {}</div>", &[&components::account_link(account)])
        });
        let [cores, gpus, _, storage] = UsageReport::quantities(row).map(units::digits);
        let figures =
            [row.jobs.to_string(), cores, gpus, units::duration(row.cpu_ms), storage, mai(row)];
        let cells: Html = figures
            .iter()
            .skip(skipped)
            .map(|figure| html("<td class=\"num\">{}</td>", &[figure]))
            .collect();
        html("<tr><th scope=\"row\">{}{}</th>{}</tr>", &[&name, &owner, &cells])
    };
    let title = column[..1].to_uppercase() + &column[1..];
    let mut titles = vec![
        (title.as_str(), false),
        ("Jobs", true),
        ("Core-hours", true),
        ("GPU-hours", true),
        ("CPU time", true),
        ("GiB-days", true),
        ("Spending", true),
    ];
    titles.drain(1..1 + skipped);
    let shown = sorted.iter().take(ROWS).map(row).collect();
    let more = (rows.len() > ROWS)
        .then(|| note(&format!("{} more rows are only in the CSV file.", rows.len() - ROWS)));
    stack([
        table(&format!("Usage by {column}"), &titles, &shown, "There is no usage in this period."),
        more.unwrap_or_default(),
    ])
}

fn hours(ms: u64) -> f64 {
    ms as f64 / HOUR_MS
}

/// Returns a group's spending in minor units, which is negative if its refunds were larger.
fn cost(row: &v1::UsageRow) -> i128 {
    row.cost.parse().unwrap_or(0)
}

fn mai(row: &v1::UsageRow) -> String {
    let sign = if cost(row) < 0 { "-" } else { "" };
    format!("{sign}{} MAI", money::rounded(cost(row).unsigned_abs()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_protocol::calendar::DAY_MS;

    #[test]
    fn a_report_covers_the_last_thirty_days_of_the_account_by_default() {
        let parsed = |text| request(&Form::parse(text), vec![7], 100 * DAY_MS + 5);
        let default = parsed("").unwrap();
        assert_eq!((default.first_day, default.last_day), (71, 100));
        assert_eq!((default.account, default.member), (vec![7], None));
        let lent = parsed("of=machines&from=1970-01-03&to=1970-01-04&project=a").unwrap();
        assert_eq!((lent.first_day, lent.last_day), (2, 3));
        assert_eq!(columns(&lent, "member"), ["account", "member"]);
        assert_eq!((lent.machine_owner, lent.project), (vec![7], Some("a".to_owned())));
        assert!(parsed("of=others").is_err() && parsed("from=yesterday").is_err());
    }

    #[test]
    fn days_without_usage_keep_their_place() {
        let request = v1::GetUsageRequest { first_day: 3, last_day: 6, ..Default::default() };
        let rows = [4, 6].map(|day| v1::UsageRow { day, jobs: day.into(), ..Default::default() });
        assert_eq!(daily(&request, &rows, |row| row.jobs as f64), [0.0, 4.0, 0.0, 6.0]);
    }

    #[test]
    fn a_table_shows_names_as_text_and_refunds_as_negative() {
        let row = v1::UsageRow {
            project: "<script>".to_owned(),
            core_ms: 5_400_000,
            cost: "-1500000000".to_owned(),
            ..Default::default()
        };
        let text = group_table("project", &v1::GetUsageRequest::default(), &[row]).into_string();
        assert!(text.contains(">&lt;script&gt;<") && !text.contains("<script"), "{text}");
        assert!(text.contains(">1.5<") && text.contains(">-1.50 MAI<"), "{text}");
    }
}
