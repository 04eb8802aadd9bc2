//! Finds out what has happened to an account, by comparing the cluster's lists with a stored position.
//!
//! The lists include retired jobs, so a position stays usable after an outage of any length. The
//! coordinators' event feed would be cheaper to follow, but it is a bounded buffer in memory.

use super::events::{self, Event};
use crate::{
    api::Topic,
    cursor::{Cursor, Position},
    ledger::NOT_FOUND,
    store::Subscription,
};
use matrixai_client::{Client, JobState, Result, ask, v1};
use matrixai_views::is_routine_storage_check;
use std::collections::BTreeSet;

const JOBS_PER_PAGE: u32 = 1_000;

/// Returns the position of an account that is followed from this ledger time on.
pub(super) async fn start(client: &Client, account: &[u8], now_ms: u64) -> Result<Cursor> {
    let empty = Position { newest_ms: now_ms, ..Position::default() };
    let mut cursor = Cursor { jobs: empty.clone(), disputes: empty, online: BTreeSet::new() };
    // Entries from `now_ms` on are left to the first scan, which may find older ones that have closed meanwhile.
    each_job(client, open_jobs(account), |job| {
        cursor.jobs.open.extend((job.submitted_ms < now_ms).then(|| hex::encode(&job.id)))
    })
    .await?;
    let request = v1::ListDisputesRequest { account: account.to_vec(), ..Default::default() };
    let disputes = ask!(client, jobs_client::JobsClient.list_disputes, request)?.disputes;
    cursor.disputes.open.extend(
        disputes
            .iter()
            .filter(|of| of.verdict.is_empty() && of.opened_ms < now_ms)
            .map(|of| hex::encode(&of.id)),
    );
    cursor.online = online(&client.machines_of(account.to_vec()).await?);
    Ok(cursor)
}

/// Returns an account's new position, and the events since the old one in order of time.
pub(super) async fn changes(
    client: &Client,
    account: &[u8],
    from: &Cursor,
    now_ms: u64,
) -> Result<(Cursor, Vec<Event>)> {
    let mut events = Vec::new();
    let jobs = ended_jobs(client, account, &from.jobs, &mut events).await?;
    let disputes = disputes(client, account, &from.disputes, &mut events).await?;
    let machines = client.machines_of(account.to_vec()).await?;
    let lost = machines
        .iter()
        .filter(|of| of.status == "offline" && from.online.contains(&hex::encode(&of.id)));
    events.extend(lost.map(|machine| events::machine_offline(machine, now_ms)));
    events.sort_by_key(|event| event.message.at_ms);
    Ok((Cursor { jobs, disputes, online: online(&machines) }, events))
}

/// Returns a condition for each of an account's rentals that ends within `warning_ms`.
pub(super) async fn expiring_rentals(
    client: &Client,
    account: &[u8],
    subscriptions: &[Subscription],
    (now_ms, warning_ms): (u64, u64),
) -> Result<Vec<Event>> {
    let interested = subscriptions.iter().filter(|of| of.record.topics.contains(&Topic::Rentals));
    let members: BTreeSet<String> = interested.map(|of| of.member.clone()).collect();
    if members.is_empty() {
        return Ok(Vec::new());
    }
    let mut rentals = client.list_orders(account.to_vec(), false).await?.agreements;
    // A rental that is shorter than the warning would be announced as soon as it starts.
    rentals.retain(|of| {
        of.buyer == account
            && of.closed_ms == 0
            && of.started_ms > 0
            && of.duration_s.saturating_mul(1_000) > warning_ms
            && of.end_ms <= now_ms + warning_ms
    });
    let mut events = Vec::new();
    // An agreement does not name its member, so the subscribed members' work is searched for it.
    for member in members.into_iter().filter(|member| !member.is_empty()) {
        if rentals.is_empty() {
            break;
        }
        let request =
            v1::ListMemberWorkRequest { account: account.to_vec(), names: vec![member.clone()] };
        let mut work = ask!(client, teams_client::TeamsClient.list_member_work, request)?;
        work.agreements.extend(
            client
                .orders_of_jobs(account, &work.jobs)
                .await?
                .agreements
                .into_iter()
                .map(|of| of.id),
        );
        let own = rentals.extract_if(.., |rental| work.agreements.contains(&rental.id));
        events.extend(own.map(|rental| events::rental_expiring(&rental, &member, now_ms)));
    }
    events.extend(rentals.iter().map(|rental| events::rental_expiring(rental, "", now_ms)));
    Ok(events)
}

async fn ended_jobs(
    client: &Client,
    account: &[u8],
    from: &Position,
    events: &mut Vec<Event>,
) -> Result<Position> {
    let (mut to, mut unlisted) = (from.clone(), from.open.clone());
    let request = v1::ListJobsRequest {
        owner: account.to_vec(),
        since_ms: from.newest_ms,
        ..Default::default()
    };
    each_job(client, request, |job| {
        let (id, is_over) = (hex::encode(&job.id), JobState::of(job).is_over());
        if from.precedes(&id, job.submitted_ms) {
            to.add(id, job.submitted_ms, !is_over);
            events.extend(is_over.then(|| events::job_ended(job)));
        }
    })
    .await?;
    if !unlisted.is_empty() {
        each_job(client, open_jobs(account), |job| _ = unlisted.remove(&hex::encode(&job.id)))
            .await?;
    }
    for id in unlisted {
        match job(client, hex::decode(&id).unwrap_or_default()).await? {
            Some(job) if !JobState::of(&job).is_over() => continue,
            found => events.extend(found.as_ref().map(events::job_ended)),
        }
        to.open.remove(&id);
    }
    Ok(to)
}

async fn disputes(
    client: &Client,
    account: &[u8],
    from: &Position,
    events: &mut Vec<Event>,
) -> Result<Position> {
    let (mut to, mut changed) = (from.clone(), Vec::new());
    let mut request = v1::ListDisputesRequest { account: account.to_vec(), ..Default::default() };
    loop {
        let page = ask!(client, jobs_client::JobsClient.list_disputes, request.clone())?;
        let is_last = page.next_cursor.is_empty()
            || page.disputes.iter().any(|of| of.opened_ms < from.newest_ms);
        for dispute in
            page.disputes.into_iter().filter(|of| from.precedes(&hex::encode(&of.id), of.opened_ms))
        {
            to.add(hex::encode(&dispute.id), dispute.opened_ms, dispute.verdict.is_empty());
            changed.push((dispute, true));
        }
        if is_last {
            break;
        }
        request.cursor = page.next_cursor;
    }
    for id in &from.open {
        let request = v1::ListDisputesRequest { id_prefix: id.clone(), ..Default::default() };
        match ask!(client, jobs_client::JobsClient.list_disputes, request)?.disputes.pop() {
            Some(dispute) if dispute.verdict.is_empty() => continue,
            found => changed.extend(found.map(|dispute| (dispute, false))),
        }
        to.open.remove(id);
    }
    changed.retain(|(dispute, _)| !is_routine_storage_check(dispute));
    for (dispute, is_new) in changed {
        let own_job =
            if dispute.buyer == account { job(client, dispute.job.clone()).await? } else { None };
        let member = own_job.map(|job| job.member).unwrap_or_default();
        events.extend(is_new.then(|| events::dispute(account, &dispute, &member, false)));
        events.extend(
            (!dispute.verdict.is_empty())
                .then(|| events::dispute(account, &dispute, &member, true)),
        );
    }
    Ok(to)
}

fn online(machines: &[v1::Machine]) -> BTreeSet<String> {
    machines.iter().filter(|of| of.status != "offline").map(|of| hex::encode(&of.id)).collect()
}

fn open_jobs(account: &[u8]) -> v1::ListJobsRequest {
    v1::ListJobsRequest { owner: account.to_vec(), standing: "open".into(), ..Default::default() }
}

async fn each_job(
    client: &Client,
    mut request: v1::ListJobsRequest,
    mut visit: impl FnMut(&v1::Job),
) -> Result<()> {
    request.limit = JOBS_PER_PAGE;
    loop {
        let page = ask!(client, jobs_client::JobsClient.list_jobs, request.clone())?;
        page.jobs.iter().for_each(&mut visit);
        if !page.more {
            return Ok(());
        }
        request.cursor = page.next_cursor;
    }
}

/// Returns a job, or `None` if the cluster has lost its record. Such a job must not stop the scan for good.
async fn job(client: &Client, job: Vec<u8>) -> Result<Option<v1::Job>> {
    match ask!(client, jobs_client::JobsClient.get_job, v1::GetJobRequest { job, claim: None }) {
        Err(error) if [NOT_FOUND, "data_loss"].contains(&error.name()) => Ok(None),
        found => found.map(Some),
    }
}
