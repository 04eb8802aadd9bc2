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
use matrixai_proto::v1::{self, jobs_client::JobsClient};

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
        card("jobs", if own { "Mine, newest first" } else { "Newest first" }, &list(&found.jobs, none)),
        parts::pager(query, (found.jobs.len(), PER_PAGE), None, found.more),
    ]);
    let running = own && found.jobs.iter().any(|job| job.closed_ms == 0 && job.matched_ms > 0);
    Ok(Page::new(Section::Jobs, "Jobs", content).busy(running))
}

/// A table of jobs.
pub(super) fn list(jobs: &[v1::Job], none: &str) -> Html {
    let row = |job: &v1::Job| {
        html(
            "<tr><th scope=\"row\"><a href=\"/jobs/{}\">{}</a></th><td>{}</td><td>{}</td><td class=\"num\">{}</td><td>{}</td></tr>",
            &[
                &hex::encode(&job.id),
                &parts::job_name(job),
                &badge(&job.state),
                &done(job),
                &cost(job),
                &parts::moment(job.submitted_ms),
            ],
        )
    };
    let columns = [("Job", false), ("State", false), ("Done", false), ("Cost", true), ("Submitted", false)];
    table("Jobs", &columns, &jobs.iter().map(row).collect(), none)
}

fn done(job: &v1::Job) -> String {
    match &job.array {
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

/// Of a training; a program's rents are in its owner's statement.
fn cost(job: &v1::Job) -> String {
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
