//! One job: what is the matter with it and what to do, before everything that its receipt rests on.

mod array;
mod curves;
mod language;
mod stop;
mod training;
mod usage;

use super::{jobs, new_job::USUAL_BUDGET, orders};
use crate::{
    downloads,
    evaluation::{self, Evaluation},
    frame::{Page, Section},
    html::{Html, html},
    parts::{self, badge, card, fold, paragraph, stack},
    problem::{Result, sentence},
    site::ask,
    submitted::Submitted,
    units,
    visit::Visit,
    widgets::{self, Weight},
};
use matrixai_proto::v1::{self, jobs_client::JobsClient, market_client::MarketClient};

pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let job = ask!(visit.site, JobsClient.get_job, v1::GetJobRequest { job: visit.id("job").await? })?;
    let (id, open) = (hex::encode(&job.id), job.closed_ms == 0);
    let reads = !job.private || visit.is_own(&job.owner) || job.readers.iter().any(|reader| visit.is_own(reader));
    let agreements = agreements(visit, &job).await?;
    let rented = !jobs::rents_of(&job, &agreements).is_empty();
    let submitted = Submitted::of(visit, &job).await;
    let mut changes = open || stop::is_winding_down(&job, visit.status.now_ms);
    let (details, result) = match &job.array {
        Some(array) => array::content(visit, &job, array, (reads, &agreements, submitted.as_deref())).await?,
        None => {
            let has_model = job.state == "settled" || is_unproven(&job);
            let evaluation = if reads { evaluation::of(visit, &job).await } else { None };
            changes |= matches!(evaluation, Some(Evaluation::Running));
            let usage = (reads && has_model)
                .then(|| usage::card_of(&job, &downloads::file_name(&job), visit.site.keeper.is_some()));
            (training::content(&job, evaluation.as_ref(), usage.unwrap_or_default()), has_model)
        }
    };
    let waits = if open { orders::why(visit, &job.id).await? } else { Html::default() };
    let content = stack([
        html(
            "<h1>{}</h1><p class=\"lead\">{} {}</p>",
            &[&parts::job_name(&job), &badge(&job.state), &parts::prose(&standing(&job))],
        ),
        // The script has the wallet sign a claim for the job that this names.
        html(
            "<div id=\"actions\" data-reads=\"{}\">{}</div>",
            &[
                &(job.private && reads).then_some(id.as_str()),
                &actions(
                    visit,
                    &job,
                    reads && result,
                    rented,
                    submitted.is_some_and(|of| !of.command.is_empty() || !of.image.is_empty()),
                ),
            ],
        ),
        if waits.is_empty() { waits } else { card("order", "Why it waits for machines", &waits) },
        details,
    ]);
    let title = format!("{} {}", parts::job_name(&job), units::short(&id));
    Ok(Page::new(Section::Jobs, title, content).busy(changes))
}

/// For the owner of a program's job: all agreements of that account.
async fn agreements(visit: &Visit, job: &v1::Job) -> Result<Vec<v1::Agreement>> {
    if job.array.is_none() || !visit.is_own(&job.owner) {
        return Ok(Vec::new());
    }
    let all =
        ask!(visit.site, MarketClient.list_orders, v1::ListOrdersRequest { account: job.owner.clone(), all: true })?;
    Ok(all.agreements)
}

/// Whether a table's training has made its last model, which nobody has checked. That takes a machine of one more owner, who may never come.
fn is_unproven(job: &v1::Job) -> bool {
    let trained = job.spec.as_ref().is_some_and(|spec| spec.language.is_none() && job.rounds_done == spec.rounds);
    trained && !job.model.is_empty() && !matches!(job.state.as_str(), "settled" | "rejected")
}

/// How it stands, in a sentence.
fn standing(job: &v1::Job) -> String {
    match job.state.as_str() {
        _ if !job.reason.is_empty() => return sentence(&job.reason),
        "waiting" => "It waits for machines.",
        "seeding" => "Its machines are rented, and it begins in a moment.",
        "training" | "running" => "It runs.",
        "challenging" | "verifying" => "It is computed. Other machines now check parts of it, before anybody is paid.",
        "settled" => "It is done, checked and paid.",
        "completed" => "It is done.",
        _ => "",
    }
    .to_owned()
}

fn actions(visit: &Visit, job: &v1::Job, has_result: bool, rented: bool, can_edit: bool) -> Html {
    let (id, own, keeper) = (hex::encode(&job.id), visit.is_own(&job.owner), visit.site.keeper.is_some());
    let open = job.closed_ms == 0;
    let stop = (open && own).then(|| {
        let cost = match job.array {
            Some(_) => "What its tasks have made so far is kept.",
            None => "The rounds that are complete are checked and paid; the rest comes back.",
        };
        fold(
            "stop",
            "Stop",
            &stack([
                paragraph(&cost),
                widgets::button(visit, "stop-job", ("job", &job.id), (Weight::Grave, "Stop it now")),
            ]),
        )
    });
    let unfinished =
        own && !open && job.array.as_ref().is_some_and(|array| array.failed > 0 || array.done < array.tasks);
    let again = if stop::is_stopped(job) { "Run the unfinished tasks" } else { "Retry what failed" };
    let retry = match keeper {
        _ if !unfinished => Html::default(),
        true => {
            let budget = if rented {
                widgets::amount("MAI to spend at most", ("budget", USUAL_BUDGET))
            } else {
                Html::default()
            };
            widgets::form(&format!("/jobs/{id}/retry"), &[], &budget, (Weight::First, again))
        }
        false => fold(
            "retry",
            again,
            &widgets::command(&format!("matrixai job retry {id}{}", if rented { " --budget 1" } else { "" })),
        ),
    };
    let weight = if unfinished || is_unproven(job) { Weight::Second } else { Weight::First };
    let link = |name: &str| {
        html("<a class=\"button {}\" href=\"/jobs/{}/result\" download>{}</a>", &[&weight.class(), &id, &name])
    };
    let download = match (&job.array, keeper) {
        _ if !has_result => Html::default(),
        (Some(_), _) if open => Html::default(),
        (None, _) if is_unproven(job) => link("Download it unchecked"),
        (Some(_), true) => link("Download all files"),
        // Each file has its link at its task.
        (Some(_), false) => Html::default(),
        (None, true) => link("Download the model"),
        (None, false) => stack([
            link("Download the weights"),
            fold(
                "model",
                "As a model that programs read",
                &widgets::command(&format!("matrixai proof make model --job {id}")),
            ),
        ]),
    };
    let edit =
        can_edit.then(|| html("<a class=\"button second\" href=\"/jobs/new?again={}\">Edit and run again</a>", &[&id]));
    html("<div class=\"actions\">{}{}{}{}</div>", &[&stop, &retry, &download, &edit])
}
