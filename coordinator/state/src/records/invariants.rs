//! The invariants of retirement: no row outlives its job, and nothing that has ended is forgotten.

use super::{machines, queue, retire};
use crate::{
    ids::{AgreementId, JobId},
    invariants::ensure,
    rows::{agreements::Earning, records::Retiree, time::Timer},
    state::State,
};
use std::collections::BTreeSet;

/// Returns a copy of the state without its recalled jobs, or `None` if it has none. A recalled job can
/// lack rows, so the other invariants do not hold for it.
pub(crate) fn without_recalled_jobs(state: &State) -> Option<State> {
    let mut copy = None;
    for (job, _) in state.records.residents.iter().filter(|(_, row)| row.is_recalled) {
        retire::take_job(copy.get_or_insert_with(|| state.clone()), *job);
    }
    copy
}

pub(crate) fn check(state: &State) -> Result<(), String> {
    check_rows(state)?;
    machines::check(state)?;
    let timers = state.timers.all().filter_map(|timer| {
        let Timer::Retire(retiree, _) = timer else { return None };
        Some(retiree)
    });
    let queued = state.records.queue.iter().map(|((_, retiree), _)| *retiree);
    let waiting: BTreeSet<Retiree> = queued.chain(timers).collect();
    let jobs = state.records.residents.iter().map(|(job, _)| *job);
    let jobs = jobs.filter(|job| state.closed_ms(*job).is_some()).map(Retiree::Job);
    let offers = state.offers().filter(|row| row.status.ended()).map(|row| Retiree::Offer(row.id));
    let agreements = state.agreements().filter(|row| row.closed.is_some());
    let ended = jobs.chain(offers).chain(agreements.map(|row| Retiree::Agreement(row.id)));
    let volumes = state.storage.deleted(|id| state.owner_of(JobId(id)).is_none());
    for retiree in ended.chain(volumes.into_iter().map(|(id, _)| Retiree::Volume(id))) {
        ensure(waiting.contains(&retiree), || format!("{retiree:?} will never retire"))?;
    }
    let bytes = state.records.queue.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
    ensure(bytes == state.records.queued_bytes(), || {
        "the queue for retirement miscounts its bytes".to_owned()
    })
}

/// Checks that no row names a job that is absent.
fn check_rows(state: &State) -> Result<(), String> {
    let mut named: Vec<(&str, JobId)> = Vec::new();
    let mut add = |table, jobs: Vec<JobId>| named.extend(jobs.into_iter().map(|job| (table, job)));
    state.read_job_tables(&mut |name, table| add(name, table.jobs()));
    add("resident_jobs", state.records.residents.iter().map(|(job, _)| *job).collect());
    add("job_order", state.newest_job_ids().collect());
    add("open_jobs", state.jobs.all_listed().collect());
    add("disputes", state.disputes().map(|row| row.job).collect());
    add("withheld", state.arrays.jobs_with_withheld_results().collect());
    add("volume_users", state.storage.recorded_users().collect());
    add("array_after", state.arrays.dependents().collect());
    add("orders", state.orders().filter_map(|row| row.job.or(row.array)).collect());
    add("member_jobs", state.arrays.jobs_of_members().collect());
    add("waiting_in_house", state.jobs.waiting_in_house().collect());
    add("machines", state.machines().filter_map(|row| row.job).collect());
    let rentals = state.agreements().filter_map(|row| row.original_order.as_ref()?.array);
    add("agreements", rentals.collect());
    let exclusive = state.agreements().filter_map(|row| state.agreements.exclusive_job(row.id));
    add("contingent", exclusive.collect());
    for work in state.pools.sold_work() {
        match work {
            Earning::Job(job) => add("pool_sales", vec![job]),
            Earning::Agreement(id) => ensure(state.agreement(id).is_some(), || {
                format!("the table pool_sales names agreement {id}, which is absent")
            })?,
        }
    }
    for row in state.agreements() {
        ensure(state.offer(row.offer).is_some(), || {
            format!("the offer of agreement {} has retired before it", row.id)
        })?;
    }
    for (table, job) in named {
        ensure(state.owner_of(job).is_some() && state.records.residents.contains(&job), || {
            format!("the table {table} names job {job}, which is absent")
        })?;
    }
    for ((_, holder), ()) in state.records.pins.iter() {
        let is_present = state.owner_of(JobId(*holder)).is_some()
            || state.agreement(AgreementId(*holder)).is_some();
        ensure(is_present, || format!("{}, which is absent, has a pin", JobId(*holder)))?;
    }
    let listed: BTreeSet<JobId> = state.jobs.all_listed().collect();
    state.newest_job_ids().try_for_each(|job| {
        let is_open = state.closed_ms(job).is_none() || state.arrays.awaits_release(job);
        ensure(is_open == listed.contains(&job), || {
            format!("job {job} disagrees with the index of open jobs")
        })?;
        let mut sources = queue::sources(state, job).into_iter();
        ensure(!is_open || sources.all(|of| state.owner_of(JobId(of)).is_some()), || {
            format!("job {job} reads the outputs of a job that is absent")
        })
    })
}
