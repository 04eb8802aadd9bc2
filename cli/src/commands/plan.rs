//! `job explain` and `job plan`: where array jobs run or would run, and why one is waiting.

use super::{
    CliContext, array, order,
    progress::{distrusted_machines, progress},
    workspace,
};
use crate::{output, result};
use matrixai_client::{
    Client, JobState, Result,
    array::{
        ArrayForecast, DurationEstimate, MARKET_PRICE, RentalForecast, is_array_job_file,
        read_job_file_trusting,
    },
    format::short_id,
    ids::IdKind,
    money::{mai, wire_mai},
};
use matrixai_proto::v1;
use matrixai_protocol::calendar;
use matrixai_views::{self as views, ModelJob, Workspace};
use serde_json::{Value, json};
use std::path::Path;

/// Implements `job explain JOB`.
pub(crate) async fn explain(context: &CliContext, job: &str) -> Result<()> {
    let client = context.client().await?;
    let request = v1::ExplainArrayRequest { job: context.resolve_id(IdKind::Job, job).await? };
    let job = client.job(&request.job).await?;
    if job.array.is_none() {
        if JobState::of(&job) == JobState::Waiting && !job.in_house {
            // A training job's order for machines has the same id as the job.
            return order::explain(context, &hex::encode(&job.id)).await;
        }
        output::show(context.format, &result::receipt(&job), || progress(&job));
        return Ok(());
    }
    let reply = client.explain_array(&request).await?;
    let is_open = JobState::of(&job).is_open();
    let needs_bundle = !is_open || Workspace::of(&job).is_some();
    let job = if needs_bundle { client.with_bundle_fields(job).await } else { job };
    let description = workspace::describe(&client, &job).await;
    let description = description.map(|details| format!("{}\n{details}", progress(&job)));
    if !is_open {
        match description {
            Some(text) => output::show(context.format, &views::array(&job), || text),
            None => array::print(context, &job),
        }
        failure_lines(&reply).iter().for_each(|line| output::note(line));
        return Ok(());
    }
    let groups = reply
        .groups
        .iter()
        .map(|of| json!({ "tasks": of.tasks, "state": of.state, "reason": of.reason }));
    let mut value = json!({
        "reason": reply.reason, "waits_for": reply.waits_for, "before": reply.before, "machines": machines(&reply),
        "groups": groups.collect::<Vec<_>>(), "places": places(&reply), "failed": failures(&reply),
    });
    let mut heading = description.map(|text| format!("{text}\n\n")).unwrap_or_default();
    if let Some(workspace) = Workspace::of(&job) {
        value["workspace"] = workspace.json();
    }
    if let Some(array) = &job.array
        && let Some(of) = ModelJob::of(array)
    {
        (value["work"], value["verification"]) = (of.kind().into(), of.checks_json());
        heading = format!("{}{}\n\n", progress(&job), distrusted_machines(array));
    }
    output::show(context.format, &value, || {
        let groups = reply
            .groups
            .iter()
            .map(|of| vec![of.tasks.to_string(), of.state.clone(), of.reason.clone()]);
        let groups = output::table(&["tasks", "", "why"], &groups.collect::<Vec<_>>());
        // A recurring job has no tasks of its own.
        let reason = if reply.groups.is_empty() { format!("{}\n", reply.reason) } else { groups };
        let before = match reply.before {
            _ if reply.fit == 0 => String::new(),
            0 => String::new(),
            1 => "Another of your jobs is ahead of it in the queue.\n".to_owned(),
            before => format!("{before} of your jobs are ahead of it in the queue.\n"),
        };
        let failures_text: String =
            failure_lines(&reply).iter().map(|line| format!("{line}\n")).collect();
        format!(
            "{heading}{reason}{before}{failures_text}\n{}",
            output::table(&COLUMNS, &[row(&reply)])
        )
    });
    Ok(())
}

/// Returns one line for each machine on which a job's program appears not to work.
pub(super) fn failure_lines(reply: &v1::ExplainArrayReply) -> Vec<String> {
    let line = |place: &v1::FailedPlace| {
        let follows = if place.barred {
            "it gets no more tasks while other machines can run them"
        } else {
            "no other machine can run them"
        };
        format!(
            "On machine {} no task has succeeded, and {follows}: {}.",
            short_id(&place.machine),
            place.reason
        )
    };
    reply.failed.iter().map(line).collect()
}

fn failures(reply: &v1::ExplainArrayReply) -> Value {
    let place = |of: &v1::FailedPlace| json!({ "machine": hex::encode(&of.machine), "reason": of.reason, "barred": of.barred });
    reply.failed.iter().map(place).collect()
}

/// Implements `job tasks --running JOB`, which lists the tasks that are currently leased to
/// machines.
pub(super) async fn running(context: &CliContext, client: &Client, job: Vec<u8>) -> Result<()> {
    let reply = client.explain_array(&v1::ExplainArrayRequest { job }).await?;
    let value = |lease: &v1::TaskLease| {
        json!({
            "machine": hex::encode(&lease.machine), "first": lease.first, "tasks": lease.tasks, "since_ms": lease.since_ms,
            "expected_ms": lease.expected_ms,
        })
    };
    output::show(context.format, &reply.leases.iter().map(value).collect(), || {
        let row = |lease: &v1::TaskLease| {
            let last = lease.first + lease.tasks.saturating_sub(1);
            let tasks = if lease.tasks == 1 {
                last.to_string()
            } else {
                format!("{} to {last}", lease.first)
            };
            let [since, expected] = [lease.since_ms, lease.expected_ms].map(calendar::format_utc);
            vec![
                tasks,
                short_id(&lease.machine),
                since,
                if lease.expected_ms > lease.since_ms { expected } else { String::new() },
            ]
        };
        let head = ["tasks", "machine", "since (UTC)", "expected end"];
        output::table(&head, &reply.leases.iter().map(row).collect::<Vec<_>>())
    });
    Ok(())
}

/// Implements `job plan FILE`.
pub(crate) async fn plan(context: &CliContext, file: &Path, text: &str) -> Result<()> {
    if !is_array_job_file(text) {
        let job = super::train::table_job(context, file, text)?;
        return super::train::plan_job(context, &job).await;
    }
    let arrays =
        read_job_file_trusting(file, text, &context.default_trust, &crate::terminal::observer())?;
    let (client, signer) = (context.client().await?, context.signer()?);
    let (mut values, mut rows, mut notes): (Vec<Value>, Vec<Vec<String>>, Vec<String>) =
        Default::default();
    for forecast in client.forecast_arrays(&signer, arrays).await? {
        let ArrayForecast { array, placement: reply, rental: rent, duration: estimate } = forecast;
        let command = &array.command;
        let here = command.after_commands.len() + command.files_of_commands.len();
        let each = usize::from(command.each_of_command.is_some() || !command.each_of.is_empty());
        let after = here + each + command.after.len() + command.files_of.len();
        let bytes = array.upload_bytes();
        values.push(json!({
            "name": command.name, "tasks": command.tasks, "after": after, "uploads_bytes": bytes, "machines": machines(&reply),
            "places": places(&reply), "reason": reply.reason, "rent": rent.as_ref().map(rental_json), "lasts_s": estimate.as_ref().map(|estimate| estimate.seconds),
            "royalty_limit": mai(array.royalty_limit()),
        }));
        let places = reply.places.iter().take(PLACES_SHOWN).map(|place| {
            format!(
                "{} ({} at once{})",
                short_id(&place.machine),
                place.at_once,
                if place.idle { "" } else { ", busy" }
            )
        });
        let places = places.collect::<Vec<_>>().join(", ");
        let places = match reply.reason.as_str() {
            _ if !places.is_empty() => format!("on {places}"),
            "" => "on none of your machines".to_owned(),
            reason => format!("on none of your machines. {}", reason.trim_end_matches('.')),
        };
        let rent = rent.as_ref().map(|rental| rental_text(command, rental)).unwrap_or_default();
        let estimate = estimate.map_or_else(|| NOT_KNOWN.to_owned(), duration_text);
        let terms = [array::describe_terms(&array), vec![estimate]].concat().join(" ");
        notes.push(format!("{}: {places}.{rent} {terms}", command.name));
        rows.push(
            [vec![command.name.clone(), command.tasks.to_string(), after.to_string()], row(&reply)]
                .concat(),
        );
    }
    let head = [&["job", "tasks", "after"][..], &COLUMNS].concat();
    output::show(context.format, &Value::Array(values), || {
        format!("{}\n{}", output::table(&head, &rows), notes.join("\n"))
    });
    Ok(())
}

fn rental_json(rental: &RentalForecast) -> Value {
    json!({
        "machines": rental.order.machines, "offered": rental.offered.len(), "price_of_an_hour": wire_mai(&rental.price_per_hour().to_string()),
        "total_limit": wire_mai(&rental.order.total_limit),
    })
}

fn rental_text(command: &v1::SubmitArray, rental: &RentalForecast) -> String {
    let RentalForecast { order, offered, all } = rental;
    let total = wire_mai(&order.total_limit);
    if offered.is_empty() {
        let limit = match order.price_limit.as_str() {
            MARKET_PRICE => String::new(),
            limit => format!(" for {} MAI an hour or less", wire_mai(limit)),
        };
        return format!(
            " It would rent up to {} machines: none of the {all} that fit is offered{limit}.",
            order.machines
        );
    }
    let hour = wire_mai(&rental.price_per_hour().to_string());
    format!(
        " It would rent {} of up to {} machines now, for {hour} MAI an hour plus the fee, at \
             most {total} MAI in all; {}.",
        offered.len(),
        order.machines,
        array::billing(command)
    )
}

fn duration_text(estimate: DurationEstimate) -> String {
    let DurationEstimate { seconds, each_s, by_limit } = estimate;
    match by_limit {
        true => format!(
            "It takes {seconds} s at most: a task may run for {each_s:.0} s, with its retries."
        ),
        false => format!(
            "It should take {seconds} s: the last job of that name took {each_s:.2} s per \
                 task."
        ),
    }
}

/// The maximum number of candidate machines that the output names for each job.
const PLACES_SHOWN: usize = 8;
const NOT_KNOWN: &str = "Its duration can be estimated once its first tasks are done.";

const COLUMNS: [&str; 7] = [
    "your machines",
    "run its program",
    "large enough",
    "match query",
    "fit",
    "idle",
    "tasks at once",
];

fn row(reply: &v1::ExplainArrayReply) -> Vec<String> {
    let counts = [reply.machines, reply.allowed, reply.large, reply.wanted, reply.fit, reply.idle];
    counts.iter().map(u32::to_string).chain([reply.at_once.to_string()]).collect()
}

fn machines(reply: &v1::ExplainArrayReply) -> Value {
    json!({
        "all": reply.machines, "allowed": reply.allowed, "large": reply.large, "wanted": reply.wanted, "fit": reply.fit, "idle": reply.idle,
        "at_once": reply.at_once,
    })
}

pub(super) fn places(reply: &v1::ExplainArrayReply) -> Value {
    let place = |of: &v1::Place| json!({ "machine": hex::encode(&of.machine), "at_once": of.at_once, "idle": of.idle });
    reply.places.iter().map(place).collect()
}
