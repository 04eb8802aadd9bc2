//! Where arrays run, or would run, and why one waits.

use super::{Desk, array, bundle, ids::Of, lists, order, own_account, progress::progress};
use crate::{
    arrayfile::{self, MARKET},
    client::{Client, ask},
    error::{CliError, Result},
    follow::is_open,
    jobfile,
    money::{units, wire_mai},
    output::{self, short},
    result, transfer,
};
use matrixai_proto::v1;
use matrixai_protocol::calendar;
use serde_json::{Value, json};
use std::path::Path;

/// `job explain JOB`
pub(crate) async fn explain(desk: &Desk, job: &str) -> Result<()> {
    let client = desk.client().await?;
    let request = v1::ExplainArrayRequest { job: desk.id(Of::Job, job).await? };
    let job = transfer::job(&client, &request.job).await?;
    if job.array.is_none() {
        if job.state == "waiting" {
            // Its order has its id.
            return order::explain(desk, &hex::encode(&job.id)).await;
        }
        output::show(desk.format, &result::receipt(&job), || progress(&job));
        return Ok(());
    }
    let reply = lists::outlook(&client, &request).await?;
    if !is_open(&job) {
        array::print(desk, &bundle::opened(&client, job).await);
        failed(&reply).iter().for_each(|line| output::note(line));
        return Ok(());
    }
    let groups = reply.groups.iter().map(|of| json!({ "tasks": of.tasks, "state": of.state, "reason": of.reason }));
    let value = json!({
        "reason": reply.reason, "waits_for": reply.waits_for, "before": reply.before, "machines": machines(&reply),
        "groups": groups.collect::<Vec<_>>(), "places": places(&reply), "failed": failures(&reply),
    });
    output::show(desk.format, &value, || {
        let groups = reply.groups.iter().map(|of| vec![of.tasks.to_string(), of.state.clone(), of.reason.clone()]);
        let groups = output::table(&["tasks", "", "why"], &groups.collect::<Vec<_>>());
        // One that is submitted again and again has no tasks of its own.
        let why = if reply.groups.is_empty() { format!("{}\n", reply.reason) } else { groups };
        let before = match reply.before {
            _ if reply.fit == 0 => String::new(),
            0 => String::new(),
            1 => "Another one of your jobs goes first.\n".to_owned(),
            before => format!("{before} of your jobs go first.\n"),
        };
        let failed: String = failed(&reply).iter().map(|line| format!("{line}\n")).collect();
        format!("{why}{before}{failed}\n{}", output::table(&HEAD, &[row(&reply)]))
    });
    Ok(())
}

/// On which machines a job's program does not seem to work.
pub(super) fn failed(reply: &v1::ExplainArrayReply) -> Vec<String> {
    let line = |place: &v1::FailedPlace| {
        let follows =
            if place.barred { "it gets no more of them while others can have them" } else { "no other can have them" };
        format!("On machine {} no task has succeeded, and {follows}: {}.", short(&place.machine), place.reason)
    };
    reply.failed.iter().map(line).collect()
}

fn failures(reply: &v1::ExplainArrayReply) -> Value {
    let place =
        |of: &v1::FailedPlace| json!({ "machine": hex::encode(&of.machine), "reason": of.reason, "barred": of.barred });
    reply.failed.iter().map(place).collect()
}

/// `job tasks --running JOB`: what machines have of it.
pub(super) async fn running(desk: &Desk, client: &Client, job: Vec<u8>) -> Result<()> {
    let reply = lists::outlook(client, &v1::ExplainArrayRequest { job }).await?;
    let value = |lease: &v1::TaskLease| {
        json!({
            "machine": hex::encode(&lease.machine), "first": lease.first, "tasks": lease.tasks, "since_ms": lease.since_ms,
            "expected_ms": lease.expected_ms,
        })
    };
    output::show(desk.format, &reply.leases.iter().map(value).collect(), || {
        let row = |lease: &v1::TaskLease| {
            let last = lease.first + lease.tasks.saturating_sub(1);
            let tasks = if lease.tasks == 1 { last.to_string() } else { format!("{} to {last}", lease.first) };
            let [since, expected] = [lease.since_ms, lease.expected_ms].map(calendar::format_utc);
            vec![
                tasks,
                short(&lease.machine),
                since,
                if lease.expected_ms > lease.since_ms { expected } else { String::new() },
            ]
        };
        let head = ["tasks", "machine", "since (UTC)", "should be done"];
        output::table(&head, &reply.leases.iter().map(row).collect::<Vec<_>>())
    });
    Ok(())
}

/// `job plan FILE`
pub(crate) async fn plan(desk: &Desk, file: &Path, text: &str) -> Result<()> {
    if !arrayfile::is_array(text) {
        let job = jobfile::read(file, text)?;
        if let Some(summary) = &job.table {
            return super::train::show_plan(desk, &job, summary).await;
        }
        return Err(CliError::usage(
            "only arrays and trainings on tables are planned: what this one can rent is in `market list`, and once it is submitted `job explain` says what keeps it",
        ));
    }
    let mut arrays = arrayfile::read(file, text)?;
    let (client, signer) = (desk.client().await?, desk.signer()?);
    let account = own_account(&client, &signer).await?;
    let request = v1::ListJobsRequest { owner: account.clone(), limit: JOBS, ..Default::default() };
    let earlier = ask!(client, jobs_client::JobsClient.list_jobs, request.clone())?.jobs;
    bundle::check_cluster(&client, &arrays).await?;
    let mut tried = Vec::new();
    for command in arrays.iter_mut().map(|array| &mut array.command) {
        let mut rent = command.rent.clone();
        if let Some(order) = &mut rent
            && array::price(desk, &client, &account, order).await.is_err()
        {
            // Nothing is offered that would fit: that is said below.
            rent = None;
        }
        if rent.as_ref().is_some_and(arrayfile::is_budget) {
            command.rent.clone_from(&rent);
        }
        tried.push(v1::SubmitArray { rent, ..command.clone() });
    }
    let (mut values, mut rows, mut notes): (Vec<Value>, Vec<Vec<String>>, Vec<String>) = Default::default();
    for (array, reply) in arrays.iter().zip(would(&client, &account, tried).await?) {
        let command = &array.command;
        let here = command.after_commands.len() + command.files_of_commands.len();
        let each = usize::from(command.each_of_command.is_some() || !command.each_of.is_empty());
        let after = here + each + command.after.len() + command.files_of.len();
        let bytes = array.bytes();
        let rent = match &command.rent {
            Some(order) => Some(Rent::of(&client, &account, order).await?),
            None => None,
        };
        let at_once = reply.at_once.saturating_add(rent.as_ref().map_or(0, |rent| rent.at_once(command)));
        let lasts = Lasts::of(&earlier, command, at_once);
        values.push(json!({
            "name": command.name, "tasks": command.tasks, "after": after, "uploads_bytes": bytes, "machines": machines(&reply),
            "places": places(&reply), "reason": reply.reason, "rent": rent.as_ref().map(Rent::value), "lasts_s": lasts.as_ref().map(|lasts| lasts.seconds),
        }));
        let places = reply.places.iter().take(PLACES_SHOWN).map(|place| {
            format!("{} ({} at once{})", short(&place.machine), place.at_once, if place.idle { "" } else { ", busy" })
        });
        let places = places.collect::<Vec<_>>().join(", ");
        let places = match reply.reason.as_str() {
            _ if !places.is_empty() => format!("on {places}"),
            "" => "on none of your machines".to_owned(),
            reason => format!("on none of your machines. {}", reason.trim_end_matches('.')),
        };
        let rent = rent.map(|rent| rent.text()).unwrap_or_default();
        let lasts = lasts.map_or_else(|| NOT_KNOWN.to_owned(), |lasts| lasts.text());
        notes.push(format!("{}: {places}.{rent} {lasts}", command.name));
        rows.push([vec![command.name.clone(), command.tasks.to_string(), after.to_string()], row(&reply)].concat());
    }
    let head = [&["job", "tasks", "after"][..], &HEAD].concat();
    output::show(desk.format, &Value::Array(values), || {
        format!("{}\n{}", output::table(&head, &rows), notes.join("\n"))
    });
    Ok(())
}

/// What machines would be rented for an array, as the market stands.
struct Rent {
    order: v1::PlaceOrder,
    /// Those that fit, the cheapest first: cores and price an hour.
    offered: Vec<(u32, u128)>,
    all: u32,
}

/// Where an order pays what machines cost now, gives it that limit: the price of the dearest of those that it would get.
///
/// # Errors
/// When none that fits is offered.
pub(super) async fn at_market(client: &Client, buyer: &[u8], order: &mut v1::PlaceOrder) -> Result<()> {
    if order.price_limit != MARKET {
        return Ok(());
    }
    let offered = Rent::of(client, buyer, order).await?.offered;
    let dearest = offered.iter().map(|(_, price)| *price).max();
    if let Some(dearest) = dearest {
        order.price_limit = dearest.to_string();
        return Ok(());
    }
    let why = match Rent::of(client, buyer, &v1::PlaceOrder { query: String::new(), ..order.clone() }).await?.all {
        0 => "no machine is offered now".to_owned(),
        all => format!("none of the {} on the market is `{}`", output::count(all.into(), "machine"), order.query),
    };
    Err(CliError::refused(format!("{why}: give a --price and wait for one, or use a machine of yours")))
}

impl Rent {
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
            let cores = listing.machine.and_then(|machine| machine.inventory).map_or(0, |inventory| inventory.cores);
            (cores, units(&listing.offer.unwrap_or_default().price_per_hour))
        };
        let limit = if order.price_limit == MARKET { u128::MAX } else { units(&order.price_limit) };
        let offered = reply.listings.into_iter().map(row).filter(|(_, price)| *price <= limit).collect();
        Ok(Self { order: order.clone(), offered, all: reply.total })
    }

    /// Tasks that those would run at once, by their cores.
    fn at_once(&self, command: &v1::SubmitArray) -> u64 {
        self.offered.iter().map(|(cores, _)| u64::from(cores / command.cores.max(1))).sum()
    }

    fn hour(&self) -> u128 {
        self.offered.iter().map(|(_, price)| price).sum()
    }

    fn value(&self) -> Value {
        json!({
            "machines": self.order.machines, "offered": self.offered.len(), "price_of_an_hour": wire_mai(&self.hour().to_string()),
            "total_limit": wire_mai(&self.order.total_limit),
        })
    }

    fn text(&self) -> String {
        let Self { order, offered, all } = self;
        let total = wire_mai(&order.total_limit);
        if offered.is_empty() {
            let limit = match order.price_limit.as_str() {
                MARKET => String::new(),
                limit => format!(" for {} MAI an hour or less", wire_mai(limit)),
            };
            return format!(
                " It would rent up to {} machines: none of the {all} that fit is offered{limit}.",
                order.machines
            );
        }
        let hour = wire_mai(&self.hour().to_string());
        format!(
            " It would rent {} of up to {} machines now, for {hour} MAI an hour and the fee on that, at most {total} MAI in all; {}.",
            offered.len(),
            order.machines,
            array::billing(order)
        )
    }
}

/// How long an array should take.
struct Lasts {
    seconds: u64,
    /// What one task should take, and who says so.
    each_s: f64,
    by_limit: bool,
}

impl Lasts {
    /// By the last job of its name, or else by the time limit of its tasks; none if nobody knows.
    fn of(earlier: &[v1::Job], command: &v1::SubmitArray, at_once: u64) -> Option<Self> {
        let same = earlier.iter().filter(|job| job.name == command.name).filter_map(|job| job.array.as_ref());
        let known =
            same.filter(|array| array.done > 0).map(|array| array.ran_us as f64 / 1e6 / array.done as f64).next();
        // Each attempt has all of it.
        let attempts = f64::from(command.retries) + 1.0;
        let limit = (command.time_limit_s > 0).then(|| f64::from(command.time_limit_s) * attempts);
        let each_s = known.or(limit).filter(|_| at_once > 0)?;
        let rounds = command.tasks.div_ceil(at_once);
        Some(Self { seconds: (rounds as f64 * each_s).ceil() as u64, each_s, by_limit: known.is_none() })
    }

    fn text(&self) -> String {
        let Self { seconds, each_s, by_limit } = self;
        match by_limit {
            true => format!("It takes {seconds} s at most: a task may run for {each_s:.0} s, with its retries."),
            false => format!("It should take {seconds} s: the last job of that name took {each_s:.2} s for a task."),
        }
    }
}

/// What machines could do for each of some arrays if they were submitted together.
///
/// # Errors
/// When one would be refused.
pub(super) async fn would(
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

/// Jobs among which one of the same name is looked for, machines that are named, and offers that are looked at.
const JOBS: u32 = 1_000;
const PLACES_SHOWN: usize = 8;
const LISTED_MAX: u32 = 100;
const NOT_KNOWN: &str = "How long it takes shows when its first tasks are done.";

const HEAD: [&str; 7] =
    ["your machines", "run its program", "large enough", "as wanted", "fit", "idle", "tasks at once"];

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
    fn how_long_it_lasts_is_known_from_the_last_of_its_name() {
        let earlier = |name: &str, done, ran_us| v1::Job {
            name: name.to_owned(),
            array: Some(v1::Array { done, ran_us, ..v1::Array::default() }),
            ..v1::Job::default()
        };
        let command = v1::SubmitArray { name: "render".to_owned(), tasks: 10, ..v1::SubmitArray::default() };
        let jobs = [earlier("other", 9, 9), earlier("render", 0, 0), earlier("render", 2, 3_000_000)];
        assert_eq!(Lasts::of(&jobs, &command, 4).unwrap().seconds, 5, "three rounds of 1.5 s");
        assert!(Lasts::of(&jobs, &command, 0).is_none() && Lasts::of(&jobs[..2], &command, 4).is_none());
        let limited = v1::SubmitArray { time_limit_s: 60, ..command };
        let lasts = Lasts::of(&jobs[..2], &limited, 4).unwrap();
        assert!(lasts.by_limit && lasts.seconds == 180);
    }
}
