//! Jobs, newest first: the visitor's or everybody's, by standing and name, a page at a time.

use crate::{
    frame::{Page, Section},
    html::{Html, html},
    money,
    parts::{self, badge, card, stack, table},
    problem::Result,
    site::ask,
    units,
    visit::Visit,
    widgets::{self, input, kept, select},
};
use matrixai_proto::v1::{self, jobs_client::JobsClient, market_client::MarketClient};
use std::collections::BTreeSet;

const PER_PAGE: u32 = 25;
const STANDINGS: [(&str, &str); 4] =
    [("", "any"), ("open", "waiting or running"), ("done", "done"), ("failed", "failed or stopped")];

pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let query = &visit.query;
    let own = visit.account.is_some() && query.text("whose") != "all";
    let standing = STANDINGS.iter().map(|(name, _)| *name).find(|name| *name == query.text("standing"));
    let request = v1::ListJobsRequest {
        owner: if own { visit.own_id() } else { Vec::new() },
        limit: PER_PAGE,
        skip: (query.page() - 1).saturating_mul(PER_PAGE),
        standing: standing.unwrap_or_default().to_owned(),
        name: query.text("name").to_owned(),
    };
    let none = match own {
        _ if !request.standing.is_empty() || !request.name.is_empty() => "No job fits these filters.",
        true => "You have started no job yet.",
        false => "No job has been submitted yet.",
    };
    let found = ask!(visit.site, JobsClient.list_jobs, request)?;
    let whose =
        visit.account.as_ref().map(|_| select("Whose", kept(query, "whose"), &[("", "mine"), ("all", "everybody's")]));
    let fields = stack([
        whose.unwrap_or_default(),
        select("State", kept(query, "standing"), &STANDINGS),
        input("Name", kept(query, "name"), "size=\"16\" placeholder=\"any\""),
    ]);
    let content = stack([
        html(
            "<div class=\"titled\"><h1>Jobs</h1><a class=\"button\" href=\"/jobs/new\">New job</a></div>\
             <p class=\"lead\">Run a program, or train a model. You see the price before the start, and what is not used comes back.</p>",
            &[],
        ),
        widgets::filters("/jobs", &fields, "Show"),
        card(
            "jobs",
            if own { "Mine, newest first" } else { "Newest first" },
            &list(&found.jobs, &rents(visit, &found.jobs).await?, none),
        ),
        parts::pager(query, (found.jobs.len(), PER_PAGE), None, found.more),
    ]);
    let running = own && found.jobs.iter().any(|job| job.closed_ms == 0 && job.matched_ms > 0);
    Ok(Page::new(Section::Jobs, "Jobs", content).busy(running))
}

/// The agreements that programs among these jobs have made for themselves.
pub(super) async fn rents(visit: &Visit, jobs: &[v1::Job]) -> Result<Vec<v1::Agreement>> {
    let owners: BTreeSet<&Vec<u8>> = jobs.iter().filter(|job| job.array.is_some()).map(|job| &job.owner).collect();
    let mut found = Vec::new();
    for owner in owners {
        let request = v1::ListOrdersRequest { account: owner.clone(), all: true };
        let all = ask!(visit.site, MarketClient.list_orders, request)?.agreements;
        found.extend(jobs.iter().filter(|job| job.owner == *owner).flat_map(|job| rents_of(job, &all)).cloned());
    }
    Ok(found)
}

/// A job's order has the job's id, and the order that replaces a lost machine is named by the agreement that lost it.
pub(super) fn rents_of<'a>(job: &v1::Job, agreements: &'a [v1::Agreement]) -> Vec<&'a v1::Agreement> {
    let (mut orders, mut found) = (BTreeSet::from([job.id.as_slice()]), Vec::new());
    loop {
        let known = found.len();
        found = agreements.iter().filter(|rent| orders.contains(rent.order.as_slice())).collect();
        if found.len() == known {
            return found;
        }
        orders.extend(found.iter().map(|rent| rent.again.as_slice()).filter(|order| !order.is_empty()));
    }
}

/// The cost of a rental so far, fees included, minor units.
pub(super) fn rent_cost(rent: &v1::Agreement) -> u128 {
    money::units(&rent.earned).saturating_add(money::units(&rent.fees))
}

/// A table of jobs, with their [`rents`].
pub(super) fn list(jobs: &[v1::Job], rents: &[v1::Agreement], none: &str) -> Html {
    let row = |job: &v1::Job| {
        html(
            "<tr><th scope=\"row\"><a href=\"/jobs/{}\">{}</a></th><td>{}</td><td>{}</td><td class=\"num\">{}</td><td>{}</td></tr>",
            &[
                &hex::encode(&job.id),
                &parts::job_name(job),
                &badge(&job.state),
                &done(job),
                &cost(job, rents),
                &parts::moment(job.submitted_ms),
            ],
        )
    };
    let columns = [("Job", false), ("State", false), ("Done", false), ("Cost", true), ("Submitted", false)];
    table("Jobs", &columns, &jobs.iter().map(row).collect(), none)
}

fn done(job: &v1::Job) -> String {
    match &job.array {
        Some(array) if job.state == "cancelled" => {
            format!(
                "{} of {}, then stopped",
                array.done.saturating_sub(array.failed),
                units::count(array.tasks, "task")
            )
        }
        Some(array) if array.failed > 0 => {
            format!(
                "{} of {}, {} failed",
                array.done.saturating_sub(array.failed),
                units::count(array.tasks, "task"),
                array.failed
            )
        }
        Some(array) => format!("{} of {}", array.done, units::count(array.tasks, "task")),
        None => {
            format!("{} of {}", job.rounds_done, units::count(job.spec.as_ref().map_or(0, |spec| spec.rounds), "round"))
        }
    }
}

fn cost(job: &v1::Job, rents: &[v1::Agreement]) -> String {
    if job.array.is_some() {
        let rents = rents_of(job, rents);
        let total = money::rounded(rents.iter().copied().map(rent_cost).fold(0, u128::saturating_add));
        return match rents.iter().any(|rent| rent.closed_ms == 0) {
            // The job ran on machines that its owner owns, borrows or rents separately.
            _ if rents.is_empty() && job.matched_ms > 0 => "no extra cost".to_owned(),
            _ if rents.is_empty() => String::new(),
            true => format!("{total} MAI so far"),
            false => format!("{total} MAI"),
        };
    }
    match &job.escrow {
        Some(escrow) if job.closed_ms > 0 && money::units(&escrow.paid) > 0 => {
            format!("{} MAI", money::rounded(money::units(&escrow.paid) + money::units(&escrow.fees)))
        }
        Some(escrow) if job.closed_ms == 0 && money::units(&escrow.held) > 0 => {
            format!("at most {} MAI", money::at_most(money::units(&escrow.held)))
        }
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_costs_its_rents_and_their_replacements() {
        let rent = |order: u8, again: &[u8], earned: &str| v1::Agreement {
            order: vec![order],
            again: again.to_vec(),
            earned: earned.to_owned(),
            fees: "100000".to_owned(),
            closed_ms: 1,
            ..Default::default()
        };
        let rents = [rent(2, &[], "5000000"), rent(3, &[], "900000000"), rent(1, &[2], "10000000")];
        let job = |id| v1::Job { id: vec![id], matched_ms: 1, array: Some(v1::Array::default()), ..Default::default() };
        assert_eq!([cost(&job(1), &rents), cost(&job(9), &rents)], ["0.0152 MAI", "no extra cost"]);
    }
}
