//! `job explain` and `job plan`: where array jobs run or would run, and why one is waiting.

use super::{CliContext, array, bundle, ids::IdKind, lists, order, progress::progress};
use crate::{
    arrayfile::{self, MARKET_PRICE},
    jobfile, output, result,
};
use matrixai_client::{
    Client, Error, JobState, Result, ask,
    format::{count, short_id},
    money::{units, wire_mai},
};
use matrixai_proto::v1;
use matrixai_protocol::calendar;
use serde_json::{Value, json};
use std::path::Path;

/// Implements `job explain JOB`.
pub(crate) async fn explain(context: &CliContext, job: &str) -> Result<()> {
    let client = context.client().await?;
    let request = v1::ExplainArrayRequest { job: context.resolve_id(IdKind::Job, job).await? };
    let job = client.job(&request.job).await?;
    if job.array.is_none() {
        if job.state == "waiting" {
            // A training job's order has the same id as the job.
            return order::explain(context, &hex::encode(&job.id)).await;
        }
        output::show(context.format, &result::receipt(&job), || progress(&job));
        return Ok(());
    }
    let reply = lists::explain_array(&client, &request).await?;
    if !JobState::of(&job).is_open() {
        array::print(context, &bundle::with_bundle_fields(&client, job).await);
        failure_lines(&reply).iter().for_each(|line| output::note(line));
        return Ok(());
    }
    let groups = reply
        .groups
        .iter()
        .map(|of| json!({ "tasks": of.tasks, "state": of.state, "reason": of.reason }));
    let value = json!({
        "reason": reply.reason, "waits_for": reply.waits_for, "before": reply.before, "machines": machines(&reply),
        "groups": groups.collect::<Vec<_>>(), "places": places(&reply), "failed": failures(&reply),
    });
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
        format!("{reason}{before}{failures_text}\n{}", output::table(&COLUMNS, &[row(&reply)]))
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

/// Implements `job tasks --running JOB`, which lists the job's current leases.
pub(super) async fn running(context: &CliContext, client: &Client, job: Vec<u8>) -> Result<()> {
    let reply = lists::explain_array(client, &v1::ExplainArrayRequest { job }).await?;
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
    if !arrayfile::is_array(text) {
        let job = jobfile::read(file, text)?;
        if let Some(summary) = &job.table {
            return super::train::show_plan(context, &job, summary).await;
        }
        return Err(Error::usage(
            "only array jobs and training on tables can be planned: `market list` shows what this \
             job could rent, and after submission `job explain` shows why it waits",
        ));
    }
    let mut arrays = arrayfile::read(file, text)?;
    let (client, signer) = (context.client().await?, context.signer()?);
    let account = client.own_account(&signer).await?;
    let request =
        v1::ListJobsRequest { owner: account.clone(), limit: JOBS_SEARCHED, ..Default::default() };
    let earlier = ask!(client, jobs_client::JobsClient.list_jobs, request.clone())?.jobs;
    bundle::check_cluster(&client, &arrays).await?;
    let mut trial_commands = Vec::new();
    for command in arrays.iter_mut().map(|array| &mut array.command) {
        let mut rent = command.rent.clone();
        if let Some(order) = &mut rent
            && array::complete_order(context, &client, &account, order).await.is_err()
        {
            // No matching machine is offered, which is reported below.
            rent = None;
        }
        if rent.as_ref().is_some_and(arrayfile::is_budget) {
            command.rent.clone_from(&rent);
        }
        trial_commands.push(v1::SubmitArray { rent, ..command.clone() });
    }
    let (mut values, mut rows, mut notes): (Vec<Value>, Vec<Vec<String>>, Vec<String>) =
        Default::default();
    for (array, reply) in arrays.iter().zip(plan_arrays(&client, &account, trial_commands).await?) {
        let command = &array.command;
        let here = command.after_commands.len() + command.files_of_commands.len();
        let each = usize::from(command.each_of_command.is_some() || !command.each_of.is_empty());
        let after = here + each + command.after.len() + command.files_of.len();
        let bytes = array.upload_bytes();
        let rent = match &command.rent {
            Some(order) => Some(RentalForecast::of(&client, &account, order).await?),
            None => None,
        };
        let at_once =
            reply.at_once.saturating_add(rent.as_ref().map_or(0, |rent| rent.at_once(command)));
        let estimate = DurationEstimate::of(&earlier, command, at_once);
        values.push(json!({
            "name": command.name, "tasks": command.tasks, "after": after, "uploads_bytes": bytes, "machines": machines(&reply),
            "places": places(&reply), "reason": reply.reason, "rent": rent.as_ref().map(RentalForecast::value), "lasts_s": estimate.as_ref().map(|estimate| estimate.seconds),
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
        let rent = rent.map(|rent| rent.text()).unwrap_or_default();
        let estimate = estimate.map_or_else(|| NOT_KNOWN.to_owned(), |estimate| estimate.text());
        notes.push(format!("{}: {places}.{rent} {estimate}", command.name));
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

/// The machines that would be rented for an array job on the current market.
struct RentalForecast {
    order: v1::PlaceOrder,
    /// The cores and hourly price of each matching machine, cheapest first.
    offered: Vec<(u32, u128)>,
    all: u32,
}

/// If an order's price limit is "market", replaces it with the highest price among the machines
/// that the order would get.
///
/// # Errors
/// Fails if no matching machine is offered.
pub(super) async fn resolve_market_price(
    client: &Client,
    buyer: &[u8],
    order: &mut v1::PlaceOrder,
) -> Result<()> {
    if order.price_limit != MARKET_PRICE {
        return Ok(());
    }
    let offered = RentalForecast::of(client, buyer, order).await?.offered;
    let highest_price = offered.iter().map(|(_, price)| *price).max();
    if let Some(highest_price) = highest_price {
        order.price_limit = highest_price.to_string();
        return Ok(());
    }
    let reason = match RentalForecast::of(
        client,
        buyer,
        &v1::PlaceOrder { query: String::new(), ..order.clone() },
    )
    .await?
    .all
    {
        0 => "no machine is offered now".to_owned(),
        all => format!(
            "none of the {} on the market matches `{}`",
            count(all.into(), "machine"),
            order.query
        ),
    };
    Err(Error::refused(format!(
        "{reason}: give a --price and wait for one, or use a machine of yours"
    )))
}

impl RentalForecast {
    async fn of(client: &Client, buyer: &[u8], order: &v1::PlaceOrder) -> Result<Self> {
        let request = v1::SearchOffersRequest {
            buyer: buyer.to_vec(),
            query: order.query.clone(),
            sort: if arrayfile::is_budget(order) { "price-per-speed" } else { "price" }.to_owned(),
            page: 1,
            per_page: order.machines.clamp(1, LISTED_MAX),
            ..v1::SearchOffersRequest::default()
        };
        let reply = ask!(client, market_client::MarketClient.search_offers, request.clone())?;
        let row = |listing: v1::Listing| {
            let cores = listing
                .machine
                .and_then(|machine| machine.inventory)
                .map_or(0, |inventory| inventory.cores);
            (cores, units(&listing.offer.unwrap_or_default().price_per_hour))
        };
        let limit =
            if order.price_limit == MARKET_PRICE { u128::MAX } else { units(&order.price_limit) };
        let offered =
            reply.listings.into_iter().map(row).filter(|(_, price)| *price <= limit).collect();
        Ok(Self { order: order.clone(), offered, all: reply.total })
    }

    /// Returns how many tasks the offered machines would run at once, judging by their cores.
    fn at_once(&self, command: &v1::SubmitArray) -> u64 {
        self.offered.iter().map(|(cores, _)| u64::from(cores / command.cores.max(1))).sum()
    }

    fn price_per_hour(&self) -> u128 {
        self.offered.iter().map(|(_, price)| price).sum()
    }

    fn value(&self) -> Value {
        json!({
            "machines": self.order.machines, "offered": self.offered.len(), "price_of_an_hour": wire_mai(&self.price_per_hour().to_string()),
            "total_limit": wire_mai(&self.order.total_limit),
        })
    }

    fn text(&self) -> String {
        let Self { order, offered, all } = self;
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
        let hour = wire_mai(&self.price_per_hour().to_string());
        format!(
            " It would rent {} of up to {} machines now, for {hour} MAI an hour plus the fee, at \
             most {total} MAI in all; {}.",
            offered.len(),
            order.machines,
            array::billing(order)
        )
    }
}

/// An estimate of how long an array job takes.
struct DurationEstimate {
    seconds: u64,
    /// The estimated time per task, in seconds, and, below, whether it comes from the time limit
    /// instead of an earlier job.
    each_s: f64,
    by_limit: bool,
}

impl DurationEstimate {
    /// Estimates from the last job with the same name, or else from the tasks' time limit; `None`
    /// if neither is available.
    fn of(earlier: &[v1::Job], command: &v1::SubmitArray, at_once: u64) -> Option<Self> {
        let same = earlier
            .iter()
            .filter(|job| job.name == command.name)
            .filter_map(|job| job.array.as_ref());
        let known = same
            .filter(|array| array.done > 0)
            .map(|array| array.ran_us as f64 / 1e6 / array.done as f64)
            .next();
        // The time limit applies to each attempt.
        let attempts = f64::from(command.retries) + 1.0;
        let limit = (command.time_limit_s > 0).then(|| f64::from(command.time_limit_s) * attempts);
        let each_s = known.or(limit).filter(|_| at_once > 0)?;
        let rounds = command.tasks.div_ceil(at_once);
        Some(Self {
            seconds: (rounds as f64 * each_s).ceil() as u64,
            each_s,
            by_limit: known.is_none(),
        })
    }

    fn text(&self) -> String {
        let Self { seconds, each_s, by_limit } = self;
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
}

/// Asks the scheduler which machines could run each of these array jobs if they were submitted
/// together.
///
/// # Errors
/// Fails if one of the jobs would be refused.
pub(super) async fn plan_arrays(
    client: &Client,
    account: &[u8],
    arrays: Vec<v1::SubmitArray>,
) -> Result<Vec<v1::ExplainArrayReply>> {
    let request = v1::PlanArraysRequest { account: account.to_vec(), arrays };
    let reply = ask!(client, jobs_client::JobsClient.plan_arrays, request.clone())?;
    match reply.refusal.zip(request.arrays.get(reply.plans.len())) {
        Some((refused, array)) => Err(array::refused(&refused, array)),
        None => Ok(reply.plans),
    }
}

/// The number of jobs searched for one of the same name and, below, the numbers of machines named
/// and offers examined.
const JOBS_SEARCHED: u32 = 1_000;
const PLACES_SHOWN: usize = 8;
const LISTED_MAX: u32 = 100;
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_estimated_from_the_last_job_of_the_same_name() {
        let earlier = |name: &str, done, ran_us| v1::Job {
            name: name.to_owned(),
            array: Some(v1::Array { done, ran_us, ..v1::Array::default() }),
            ..v1::Job::default()
        };
        let command =
            v1::SubmitArray { name: "render".to_owned(), tasks: 10, ..v1::SubmitArray::default() };
        let jobs =
            [earlier("other", 9, 9), earlier("render", 0, 0), earlier("render", 2, 3_000_000)];
        assert_eq!(
            DurationEstimate::of(&jobs, &command, 4).unwrap().seconds,
            5,
            "three rounds of 1.5 s"
        );
        assert!(
            DurationEstimate::of(&jobs, &command, 0).is_none()
                && DurationEstimate::of(&jobs[..2], &command, 4).is_none()
        );
        let limited = v1::SubmitArray { time_limit_s: 60, ..command };
        let estimate = DurationEstimate::of(&jobs[..2], &limited, 4).unwrap();
        assert!(estimate.by_limit && estimate.seconds == 180);
    }
}
