//! The `usage` subcommand.

use super::{CliContext, account::selection::select_account};
use crate::{
    args::UsageArgs,
    output::{self, Format},
};
use matrixai_client::{Error, Result, format::short_id};
use matrixai_proto::v1;
use matrixai_protocol::calendar;
use matrixai_views::UsageReport;

pub(crate) async fn run(context: &CliContext, args: UsageArgs) -> Result<()> {
    if args.csv && context.format == Format::Json {
        return Err(Error::usage("--csv and --output json select two formats: choose one"));
    }
    let (client, account) = match args.all {
        true => (context.client().await?, Vec::new()),
        false => select_account(context, args.account).await?,
    };
    client.require_teams().await?;
    let now_ms = client.ledger_ms().await?;
    let last_day = calendar::day_of(args.to.map_or(now_ms, |to| to.to_ms(now_ms)));
    let first_day = args
        .from
        .map_or_else(|| first_of_month(last_day), |from| calendar::day_of(from.to_ms(now_ms)));
    if first_day > last_day {
        return Err(Error::usage("--from is later than --to, which is today unless you give it"));
    }
    let mut by = Vec::new();
    // Two teams can have members or projects of the same name.
    let needs_account =
        (args.all || args.machines) && args.by.iter().any(|of| of == "member" || of == "project");
    for column in needs_account.then(|| "account".to_owned()).into_iter().chain(args.by) {
        if !by.contains(&column) {
            by.push(column);
        }
    }
    let (account, machine_owner) =
        if args.machines { (Vec::new(), account) } else { (account, Vec::new()) };
    let project = Some(context.project.clone()).filter(|name| !name.is_empty());
    let request = v1::GetUsageRequest {
        account,
        first_day,
        last_day,
        by,
        member: args.member,
        project,
        machine_owner,
    };
    let reply = client.usage(request.clone()).await?;
    if reply.recorded_since_ms > 0 && calendar::day_of(reply.recorded_since_ms) >= first_day {
        output::note(&format!(
            "This cluster has recorded usage only since its upgrade at {}.",
            calendar::format_utc(reply.recorded_since_ms)
        ));
    }
    if reply.rows.is_empty() && (request.member.is_some() || request.project.is_some()) {
        output::note(
            "No usage has this member or project in these days. Names must match exactly.",
        );
    }
    let report = UsageReport { request: &request, reply: &reply };
    if args.csv {
        output::raw(report.csv().as_bytes());
    } else {
        output::show(context.format, &report.value(), || table(report));
    }
    Ok(())
}

fn first_of_month(day: u32) -> u32 {
    (0..=day).rev().find(|day| UsageReport::date(*day).ends_with("-01")).unwrap_or(0)
}

fn table(UsageReport { request, reply }: UsageReport<'_>) -> String {
    let label = |row: &v1::UsageRow, column: &str| match (column, UsageReport::label(row, column)) {
        ("member", name) if name.is_empty() => "(account's key)".to_owned(),
        (_, name) if name.is_empty() => "(none)".to_owned(),
        ("account", _) => short_id(&row.account),
        ("machine", _) => short_id(&row.machine),
        (_, name) => name,
    };
    // A job belongs to no single machine.
    let has_jobs = request.machine_owner.is_empty();
    let line = |mut cells: Vec<String>, row: &v1::UsageRow| {
        cells.extend(has_jobs.then(|| row.jobs.to_string()));
        cells.extend(UsageReport::quantities(row).map(|quantity| format!("{quantity:.3}")));
        cells.push(UsageReport::cost(row));
        cells
    };
    let labels = |row: &v1::UsageRow| request.by.iter().map(|column| label(row, column)).collect();
    let mut rows = Vec::from_iter(reply.rows.iter().map(|row| line(labels(row), row)));
    let mut total = vec!["total".to_owned()];
    total.resize(request.by.len(), String::new());
    rows.push(line(total, &reply.total.clone().unwrap_or_default()));
    let mut head = Vec::from_iter(request.by.iter().map(String::as_str));
    head.extend(has_jobs.then_some("jobs"));
    head.extend(["core-hours", "GPU-hours", "CPU hours", "GiB-days", "cost MAI"]);
    format!(
        "Usage from {} to {} (UTC){}\n{}",
        UsageReport::date(request.first_day),
        UsageReport::date(request.last_day),
        request.project.as_ref().map(|name| format!(" of project {name:?}")).unwrap_or_default(),
        output::table(&head, &rows)
    )
}
