//! The page of one job. It shows the status and available actions first, followed by the details
//! behind the receipt.

mod array;
mod cost;
mod curves;
mod identity;
mod in_house;
mod inference;
mod language;
mod objective;
mod steps;
mod stop;
mod training;
mod usage;
mod verified;
mod workspace;

use super::{disputes::Disputes, jobs, new_job::DEFAULT_BUDGET, orders};
use crate::{
    components::{self, card, collapsible, paragraph, stack},
    downloads,
    evaluation::{self, Evaluation},
    html::{Html, html},
    layout::{Page, Section},
    problem::{Result, sentence},
    request_context::RequestContext,
    roles::Role,
    site::ask,
    submitted::Submitted,
    trained_model::{self, is_unproven},
    units,
    widgets::{self, ButtonStyle},
};
use matrixai_proto::v1::{self, jobs_client::JobsClient, market_client::MarketClient};
use matrixai_views::{VerifiedJob, Workspace, displayed_state};

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let mut job = ask!(
        context.site,
        JobsClient.get_job,
        v1::GetJobRequest { job: context.id("job").await?, claim: None }
    )?;
    Submitted::mark_commands(context, std::slice::from_mut(&mut job)).await;
    let (id, open) = (hex::encode(&job.id), job.closed_ms == 0);
    let can_read = trained_model::can_read(context, &job);
    let agreements = agreements(context, &job).await?;
    let rented = !jobs::rentals_of(&job, &agreements).is_empty();
    let submitted = Submitted::fetch(context, &job).await;
    let disputes = Disputes::of_job(context, &job.id).await?;
    let mut changes =
        open || stop::is_winding_down(&job, context.status.now_ms) || disputes.is_pending();
    let (details, result) = match (&job.array, Workspace::of(&job)) {
        (Some(array), Some(of)) => {
            let settings = submitted.as_ref().and_then(|of| of.workspace.as_ref());
            changes |= of.is_saving();
            (workspace::content(context, (&job, array), (of, settings), &agreements).await?, false)
        }
        (Some(array), None) => {
            array::content(context, &job, array, (can_read, &agreements, submitted.as_deref()))
                .await?
        }
        (None, _) => {
            let has_model = trained_model::exists(&job);
            let evaluation =
                if can_read { evaluation::get_or_start(context, &job).await } else { None };
            changes |= matches!(evaluation, Some(Evaluation::Running));
            let usage = (can_read && has_model).then(|| {
                usage::usage_card(&job, &downloads::file_name(&job), context.site.agent.is_some())
            });
            let (live, usage) = (
                context.site.training_progress(&job, context.claim(&job.id)).await,
                usage.unwrap_or_default(),
            );
            (training::content(&job, live.as_ref(), evaluation.as_ref(), usage), has_model)
        }
    };
    let wait_reason =
        if open { orders::wait_reason(context, &job.id).await? } else { Html::default() };
    let content = stack([
        html(
            "<h1>{}</h1><p class=\"lead\">{} {}</p>",
            &[
                &components::job_name(&job),
                &jobs::state_badge(&job),
                &components::prose(&status_text(&job)),
            ],
        ),
        // The page's script asks the wallet to sign a read claim for the job named in `data-reads`.
        html(
            "<div id=\"actions\" data-reads=\"{}\">{}</div>",
            &[
                &(job.private && can_read).then_some(id.as_str()),
                &actions(
                    context,
                    &job,
                    can_read && result,
                    rented,
                    submitted.is_some_and(|of| !of.command.is_empty() || !of.image.is_empty()),
                ),
            ],
        ),
        if wait_reason.is_empty() {
            wait_reason
        } else {
            card("order", "Why the job is waiting for machines", &wait_reason)
        },
        disputes.section(),
        details,
    ]);
    let title = format!("{} {}", components::job_name(&job), units::short(&id));
    Ok(Page::new(Section::Jobs, title, content).refresh_often(changes))
}

/// Returns the job's agreements and the owner's other open ones if the visitor owns this array job, or if
/// it is a workspace, whose page says when its rental ends. Otherwise it returns none.
async fn agreements(context: &RequestContext, job: &v1::Job) -> Result<Vec<v1::Agreement>> {
    if job.array.is_none() || !(context.is_own(&job.owner) || Workspace::of(job).is_some()) {
        return Ok(Vec::new());
    }
    let request = v1::ListOrdersRequest { account: job.owner.clone(), ..Default::default() };
    let mut others = ask!(context.site, MarketClient.list_orders, request)?.agreements;
    let mut all = jobs::rentals(context, std::slice::from_ref(job)).await?;
    others.retain(|other| all.iter().all(|own| own.id != other.id));
    all.append(&mut others);
    all.sort_by_key(|row| (std::cmp::Reverse(row.matched_ms), row.id.clone()));
    Ok(all)
}

/// Describes the job's status in one sentence.
fn status_text(job: &v1::Job) -> String {
    if let Some(workspace) = Workspace::of(job) {
        let is_running = job.array.as_ref().is_some_and(|array| array.leased > 0);
        let activity = if is_running { "running" } else { "waiting for a machine" };
        return workspace.end_text().unwrap_or_else(|| format!("The workspace is {activity}."));
    }
    if let Some(text) = matrixai_views::early_end_text(job) {
        return format!("{text} {}", sentence(&job.reason));
    }
    match displayed_state(job) {
        _ if !job.reason.is_empty() => return sentence(&job.reason),
        "held" => "The job is held, and starts no tasks until it is released.",
        "waiting" => "The job is waiting for machines.",
        _ if job.in_house => return in_house::status_text(job),
        "seeding" => "The machines are rented, and the job is about to start.",
        "training" | "running" => "The job is running.",
        "verifying" if job.steps.is_some() => {
            "Training has finished and is verified. The machines are delivering the model."
        }
        "challenging" | "verifying" => {
            "Training has finished. Other machines are verifying parts of it before anyone is paid."
        }
        "settled"
            if job.proof.iter().flat_map(|of| &of.replayed).any(|of| of.state == "unchecked") =>
        {
            "The job is complete and paid, but no verifier replayed some of its sampled segments. \
             `matrixai proof verify` repeats them."
        }
        "settled" => {
            let rollback = matrixai_views::rollback_text(job).map(|text| format!(" {text}"));
            return format!(
                "The job is complete, verified and paid.{}",
                rollback.unwrap_or_default()
            );
        }
        "completed" => "The job is complete.",
        _ => "",
    }
    .to_owned()
}

fn actions(
    context: &RequestContext,
    job: &v1::Job,
    has_result: bool,
    rented: bool,
    can_edit: bool,
) -> Html {
    let (id, own, agent) =
        (hex::encode(&job.id), context.is_own(&job.owner), context.site.agent.is_some());
    let open = job.closed_ms == 0;
    let stop = (open && own).then(|| {
        if !context.manages(job) {
            return components::note(
                &"Only the member that has started this job, or one with the role admin, can stop it.",
            );
        }
        let workspace = Workspace::of(job);
        let cost = match job.array {
            Some(_) if workspace.is_some_and(Workspace::writes_volume) => {
                "The volumes and any kept directory are saved once more. All other files are deleted."
            }
            Some(_) if workspace.is_some_and(Workspace::keeps_directory) => {
                "The kept directory is saved once more. All other files are deleted."
            }
            Some(_) if workspace.is_some() => {
                "The workspace keeps no directory, so all of its files are deleted."
            }
            Some(_) => "The output that the tasks have produced so far is kept.",
            None if job.in_house => "The job is free, so stopping it costs nothing.",
            None if job.steps.is_some() => {
                "Verified segments are paid for. The remaining funds are refunded."
            }
            None => "Completed rounds are verified and paid for. The remaining funds are refunded.",
        };
        let label = if workspace.is_some() { "Stop the workspace" } else { "Stop the job" };
        collapsible(
            "stop",
            "Stop",
            &stack([
                paragraph(&cost),
                widgets::button(
                    context,
                    "stop-job",
                    ("job", &job.id),
                    (ButtonStyle::Danger, label),
                ),
            ]),
        )
    });
    // Only the buyer's directory knows which answers of a batch are missing.
    let program = job.array.as_ref().filter(|array| array.verification.is_none());
    // An interactive job needs its owner's terminal, so a page cannot start it again.
    let is_interactive =
        program.and_then(|array| array.again.as_ref()).is_some_and(|again| again.interactive);
    let can_submit = context.permits(Role::Submit);
    let unfinished = own
        && can_submit
        && !open
        && !is_interactive
        && program.is_some_and(|array| array.failed > 0 || array.done < array.tasks);
    let again =
        if stop::is_stopped(job) { "Run the unfinished tasks" } else { "Retry failed tasks" };
    let retry = match agent {
        _ if !unfinished => Html::default(),
        true => {
            let budget = if rented {
                widgets::amount("Spending limit in MAI", ("budget", DEFAULT_BUDGET))
            } else {
                Html::default()
            };
            // A retry that costs money shows its plan first.
            let is_paid = rented || program.is_some_and(|array| array.royalties.is_some());
            let action = format!("/jobs/{id}/{}", if is_paid { "plan-retry" } else { "retry" });
            widgets::form(&action, &[], &budget, (ButtonStyle::Primary, again))
        }
        false => collapsible(
            "retry",
            again,
            &widgets::command(&format!(
                "matrixai job retry {id}{}",
                if rented { " --budget 1" } else { "" }
            )),
        ),
    };
    let weight =
        if unfinished || is_unproven(job) { ButtonStyle::Secondary } else { ButtonStyle::Primary };
    let link = |name: &str| {
        html(
            "<a class=\"button {}\" href=\"/jobs/{}/result\" download>{}</a>",
            &[&weight.class(), &id, &name],
        )
    };
    let download = match (&job.array, agent) {
        _ if !has_result => Html::default(),
        (Some(_), _) if open => Html::default(),
        (None, false) if job.trust.is_some() => html(
            "<p>This job is encrypted, so only <code>matrixai proof make</code> and <code>matrixai open</code> can download its model.</p>",
            &[],
        ),
        (None, _) if is_unproven(job) => link("Download the unverified model"),
        (Some(_), true) => link("Download all files"),
        // When a coordinator serves the page, each output file is linked from its task instead.
        (Some(_), false) => Html::default(),
        (None, true) => link("Download the model"),
        (None, false) => stack([
            link("Download the weights"),
            collapsible(
                "model",
                "Download as a safetensors model",
                &widgets::command(&format!("matrixai proof make model --job {id}")),
            ),
        ]),
    };
    // The form for a module has no inputs or limits, so it cannot describe every such job.
    let is_wasm = program.and_then(VerifiedJob::of).is_some_and(|of| of.is_wasm);
    let edit = (can_edit && can_submit && !is_wasm && !is_interactive).then(|| {
        html(
            "<a class=\"button second\" href=\"/jobs/new?again={}\">Edit and run again</a>",
            &[&id],
        )
    });
    html("<div class=\"actions\">{}{}{}{}</div>", &[&stop, &retry, &download, &edit])
}
