//! The paginated job list, newest first, filtered by owner, state, name, member, project and date.

use super::job_filters;
use crate::{
    components::{self, badge, card, stack, table},
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
    site::ask,
    submitted::Submitted,
    units,
};
use matrixai_proto::v1::{self, jobs_client::JobsClient, market_client::MarketClient};
use matrixai_protocol::money;
use matrixai_views::{ModelJob, Workspace, displayed_state, matches_filters, steps_before};
use std::collections::BTreeSet;

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let query = &context.query;
    let owner = if query.text("whose") == "all" { Vec::new() } else { context.own_id() };
    let request = job_filters::request(query, owner)?;
    let own = context.is_own(&request.owner);
    let empty_text = match own {
        _ if job_filters::is_filtered(&request) => "No job matches these filters.",
        _ if !request.cursor.is_empty() => "There are no older jobs.",
        true => "You have not started any jobs yet.",
        false if !request.owner.is_empty() => "This account has not started any jobs yet.",
        false => "No job has been submitted yet.",
    };
    let mut found = ask!(context.site, JobsClient.list_jobs, request.clone())?;
    let pager = job_filters::pager(query, &found);
    found.jobs.retain(|job| matches_filters(&request, job));
    Submitted::mark_commands(context, &mut found.jobs).await;
    let warning = found.is_incomplete.then(|| {
        components::note(&"The network has lost some of its records, so old jobs may be missing.")
    });
    let content = stack([
        html(
            "<div class=\"titled\"><h1>Jobs</h1><a class=\"button\" href=\"/jobs/new\">New \
             job</a></div><p class=\"lead\">Run a program, train a model or answer a batch of \
             prompts. You see the price before the job starts, and unused funds are refunded.</p>",
            &[],
        ),
        job_filters::form(query, context.account.is_some()),
        warning.unwrap_or_default(),
        card(
            "jobs",
            match (own, context.member()) {
                (true, None) => "My jobs, newest first",
                (true, Some(_)) => "My team's jobs, newest first",
                (false, _) => "Newest first",
            },
            &list(&found.jobs, &rentals(context, &found.jobs).await?, empty_text),
        ),
        pager,
    ]);
    let running = own && found.jobs.iter().any(|job| job.closed_ms == 0 && job.matched_ms > 0);
    Ok(Page::new(Section::Jobs, "Jobs", content).refresh_often(running))
}

/// Returns the rentals that the array jobs in this list made for themselves.
pub(super) async fn rentals(
    context: &RequestContext,
    jobs: &[v1::Job],
) -> Result<Vec<v1::Agreement>> {
    let owners: BTreeSet<&Vec<u8>> =
        jobs.iter().filter(|job| job.array.is_some()).map(|job| &job.owner).collect();
    let mut found = Vec::new();
    for owner in owners {
        let own = jobs.iter().filter(|job| job.owner == *owner && job.array.is_some());
        let request = v1::ListOrdersRequest {
            account: owner.clone(),
            all: true,
            jobs: own.map(|job| job.id.clone()).collect(),
            ..Default::default()
        };
        let all = ask!(context.site, MarketClient.list_orders, request)?.agreements;
        found.extend(
            jobs.iter()
                .filter(|job| job.owner == *owner)
                .flat_map(|job| rentals_of(job, &all))
                .cloned(),
        );
    }
    Ok(found)
}

/// Returns the rentals that belong to a job. The job's first order has the job's id, and an
/// agreement that lost its machine names the replacement order.
pub(super) fn rentals_of<'a>(
    job: &v1::Job,
    agreements: &'a [v1::Agreement],
) -> Vec<&'a v1::Agreement> {
    let (mut orders, mut found) = (BTreeSet::from([job.id.as_slice()]), Vec::new());
    loop {
        let known = found.len();
        found =
            agreements.iter().filter(|rental| orders.contains(rental.order.as_slice())).collect();
        if found.len() == known {
            return found;
        }
        orders.extend(
            found.iter().map(|rental| rental.again.as_slice()).filter(|order| !order.is_empty()),
        );
    }
}

/// Returns the cost of a rental so far, including fees, in minor units.
pub(super) fn rental_cost(rental: &v1::Agreement) -> u128 {
    money::units(&rental.earned).saturating_add(money::units(&rental.fees))
}

/// Renders a table of jobs, with costs taken from their rentals.
pub(super) fn list(jobs: &[v1::Job], rentals: &[v1::Agreement], empty_text: &str) -> Html {
    // An account that has neither members nor projects does not need their columns.
    let is_attributed = jobs.iter().any(|job| !job.member.is_empty() || !job.project.is_empty());
    let row = |job: &v1::Job| {
        let [member, project] = job_filters::attribution(job);
        html(
            "<tr><th scope=\"row\"><a href=\"/jobs/{}\">{}</a></th>{}<td>{}</td><td>{}</td><td \
             class=\"num\">{}</td><td>{}</td></tr>",
            &[
                &hex::encode(&job.id),
                &components::job_name(job),
                &is_attributed.then(|| html("<td>{}</td><td>{}</td>", &[&member, &project])),
                &state_badge(job),
                &progress_text(job),
                &cost(job, rentals),
                &components::timestamp(job.submitted_ms),
            ],
        )
    };
    let mut columns = vec![("Job", false)];
    if is_attributed {
        columns.extend([("Member", false), ("Project", false)]);
    }
    columns.extend([("State", false), ("Progress", false), ("Cost", true), ("Submitted", false)]);
    table("Jobs", &columns, &jobs.iter().map(row).collect(), empty_text)
}

/// Renders a job's state as a badge. An in-house job's state `verifying` is labelled `checking`.
pub(super) fn state_badge(job: &v1::Job) -> Html {
    badge(match displayed_state(job) {
        "verifying" if job.in_house => "checking",
        state => state,
    })
}

fn progress_text(job: &v1::Job) -> String {
    if let Some(workspace) = Workspace::of(job) {
        return workspace.summary(units::bytes);
    }
    if let Some(array) = &job.array
        && let Some(of) = ModelJob::of(array)
    {
        let position = match of.is_serving {
            true => format!("{} a model", ModelJob::serving_verb(job)),
            false => format!("{} of {}", array.done, units::count(array.tasks, "answer")),
        };
        return format!("{position} ({})", of.checks_text());
    }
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
        None => match &job.spec {
            Some(spec) if spec.step_sync.is_some() => {
                let [done, all] = [job.rounds_done, matrixai_views::rounds_wanted(job)]
                    .map(|round| steps_before(spec, round));
                format!("{done} of {}", units::count(all, "step"))
            }
            _ => {
                let rounds = matrixai_views::rounds_wanted(job);
                format!("{} of {}", job.rounds_done, units::count(rounds, "round"))
            }
        },
    }
}

fn cost(job: &v1::Job, rentals: &[v1::Agreement]) -> String {
    if job.array.is_some() {
        let rentals = rentals_of(job, rentals);
        let royalties = matrixai_views::royalty_cost(job);
        let is_free = rentals.is_empty() && royalties == 0;
        let rents = rentals.iter().copied().map(rental_cost);
        let total = money::rounded(rents.fold(royalties, u128::saturating_add));
        return match rentals.iter().any(|rental| rental.closed_ms == 0) {
            // The job ran on machines that its owner owns, borrows or rents separately.
            _ if is_free && job.matched_ms > 0 => "no extra cost".to_owned(),
            _ if is_free => String::new(),
            true => format!("{total} MAI so far"),
            false => format!("{total} MAI"),
        };
    }
    match &job.escrow {
        _ if job.in_house => "free".to_owned(),
        Some(escrow) if job.closed_ms > 0 && money::units(&escrow.paid) > 0 => {
            format!(
                "{} MAI",
                money::rounded(money::units(&escrow.paid) + money::units(&escrow.fees))
            )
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
    fn a_server_that_has_ended_is_not_serving() {
        let array = Some(v1::Array {
            program: Some(v1::Program { kind: "serving".to_owned(), ..Default::default() }),
            verification: Some(v1::VerificationSummary::default()),
            ..Default::default()
        });
        let job = |closed_ms| v1::Job { closed_ms, array: array.clone(), ..Default::default() };
        assert_eq!(
            [progress_text(&job(0)), progress_text(&job(5))],
            ["serving a model (0 sampled)", "served a model (0 sampled)"]
        );
    }

    #[test]
    fn a_job_costs_its_rentals_and_their_replacements() {
        let rental = |order: u8, again: &[u8], earned: &str| v1::Agreement {
            order: vec![order],
            again: again.to_vec(),
            earned: earned.to_owned(),
            fees: "100000".to_owned(),
            closed_ms: 1,
            ..Default::default()
        };
        let rentals =
            [rental(2, &[], "5000000"), rental(3, &[], "900000000"), rental(1, &[2], "10000000")];
        let job = |id| v1::Job {
            id: vec![id],
            matched_ms: 1,
            array: Some(v1::Array::default()),
            ..Default::default()
        };
        assert_eq!(
            [cost(&job(1), &rentals), cost(&job(9), &rentals)],
            ["0.0152 MAI", "no extra cost"]
        );
    }
}
