//! The page of a workspace: its last save, when it ends, and the commands that connect to it,
//! download its directory and continue it.

use super::{array, cost::cost_card};
use crate::{
    components::{self, card, definition_list, note, paragraph, prose, stack, timestamp},
    html::{Html, Render, html},
    pages::jobs,
    problem::Result,
    request_context::RequestContext,
    site::ask,
    units, widgets,
};
use matrixai_proto::v1::{self, jobs_client::JobsClient};
use matrixai_views::{Workspace, WorkspaceSettings, next_rental_end};

/// Returns the page body. `agreements` holds the job's agreements and the owner's other open ones.
pub(super) async fn content(
    context: &RequestContext,
    (job, array): (&v1::Job, &v1::Array),
    (workspace, settings): (Workspace<'_>, Option<&WorkspaceSettings>),
    agreements: &[v1::Agreement],
) -> Result<Html> {
    let request = v1::ExplainArrayRequest { job: job.id.clone() };
    let outlook = ask!(context.site, JobsClient.explain_array, request)?;
    let (rentals, is_own) = (jobs::rentals_of(job, agreements), context.is_own(&job.owner));
    let is_open = workspace.end().is_none();
    let stop_ms = next_rental_end(job, &outlook.leases, agreements).map(|(_, stop_ms)| stop_ms);
    let end = is_open.then(|| end_card((stop_ms, context.status.now_ms), settings, is_own));
    // An anonymous visitor may be the owner, and run the commands with the owner's key.
    let may_own = is_own || context.account.is_none();
    Ok(stack([
        if is_open { array::wait_reasons(job, &outlook, false) } else { Html::default() },
        if is_open && outlook.fit == 0 {
            array::unused_rentals(context, agreements)
        } else {
            Html::default()
        },
        match end {
            Some(end) => components::two_columns(&save_card(workspace, settings), &end),
            None => save_card(workspace, settings),
        },
        if may_own { commands_card(workspace, settings) } else { Html::default() },
        cost_card(context, job, array, &rentals).await?,
        components::two_columns(
            &card("terms", "Settings", &settings_list(array, settings)),
            &card("times", "Timeline", &array::timeline(job)),
        ),
    ]))
}

fn save_card(workspace: Workspace<'_>, settings: Option<&WorkspaceSettings>) -> Html {
    let directory = settings.map(|of| &of.directory).filter(|name| !name.is_empty());
    let directory = directory.map(|name| {
        if workspace.writes_volume() {
            return note(&html("Only <code>{}</code> and the volumes are kept.", &[name]));
        }
        note(&html("Only <code>{}</code> is kept. Everything else is deleted at the end.", &[name]))
    });
    let last = paragraph(&prose(&workspace.save_text(units::bytes)));
    card("save", "Last save", &stack([last, directory.unwrap_or_default()]))
}

/// Says when an open workspace ends. `stop_ms` is the time at which its rental stops it.
fn end_card(
    (stop_ms, now_ms): (Option<u64>, u64),
    settings: Option<&WorkspaceSettings>,
    is_own: bool,
) -> Html {
    let rental = stop_ms.map(|stop_ms| {
        let extension = "You can <a href=\"/account#rents\">extend the rental</a>.";
        paragraph(&html(
            "The workspace ends with its rental at {}, in {}. {}",
            &[
                &timestamp(stop_ms),
                &units::seconds(stop_ms.saturating_sub(now_ms) / 1_000),
                &is_own.then(|| html(extension, &[])),
            ],
        ))
    });
    let idle = match settings.map(|of| of.idle_s) {
        Some(0) => "The workspace has no idle limit.".to_owned(),
        Some(idle_s) => {
            format!("The workspace ends if it is idle for {}.", units::seconds(idle_s.into()))
        }
        None => "The workspace ends if it is idle for as long as its owner has allowed.".to_owned(),
    };
    card("end", "When it ends", &stack([rental.unwrap_or_default(), paragraph(&idle)]))
}

/// Renders the commands. A continuation is a command and not a button, because `rent` shows its
/// plan before it rents a machine, and may need an image from the owner's computer.
fn commands_card(workspace: Workspace<'_>, settings: Option<&WorkspaceSettings>) -> Html {
    let commands = workspace.commands(settings);
    let has_placeholders = settings.is_none()
        && commands.iter().any(|(_, command)| command.starts_with("matrixai rent"));
    let mut content: Html = commands
        .iter()
        .map(|(purpose, command)| html("<p>{}:</p>{}", &[purpose, &widgets::command(command)]))
        .collect();
    if has_placeholders {
        content.push(note(&prose(
            "Replace the placeholders in capitals. Those values are private, and `matrixai show` \
             fills them in for the owner.",
        )));
    }
    card("commands", "Commands", &content)
}

fn settings_list(array: &v1::Array, settings: Option<&WorkspaceSettings>) -> Html {
    let machines: Html = array
        .members
        .iter()
        .map(|member| html("{} ", &[&components::machine_link(&member.machine)]))
        .collect();
    let machines = if machines.is_empty() { html("none", &[]) } else { machines };
    let image = settings.map_or("private", |of| of.image.as_str());
    let gpus = f64::from(array.gpus_e2) / 100.0;
    let memory = match array.memory_bytes {
        0 => "not specified".to_owned(),
        bytes => units::bytes(bytes),
    };
    let rows: [(&str, &dyn Render); 5] = [
        ("Image", &image),
        ("Machine", &machines),
        ("Cores", &array.cores),
        ("GPUs", &gpus),
        ("Memory", &memory),
    ];
    definition_list(&rows)
}
