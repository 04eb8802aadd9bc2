//! The page for sharing a device: the installation command, pending enrolment requests, and the
//! owner's machines with their earnings.

use super::{
    hardware, owner_controls, share_command,
    share_download::{self, System},
    statement,
};
use crate::{
    components::{self, badge, card, collapsible, heading, note, paragraph, stack},
    flow::Flow,
    form::Form,
    html::{Html, html},
    layout::{Page, Section},
    problem::{PageError, Result},
    request_context::RequestContext,
    roles::Role,
    site::ask,
    units,
    widgets::{self, ButtonStyle, current_value, input, select},
};
use actix_web::http::header;
use matrixai_proto::{
    envelope::random,
    v1::{
        self, cluster_client::ClusterClient, market_client::MarketClient,
        sharing_client::SharingClient,
    },
};
use matrixai_protocol::{calendar::DAY_MS, money};

const TITLE: &str = "Share a device";
const LEAD: &str = "Earn with a computer while you are not using it. Other people's programs are \
                    isolated from your files, and you can stop sharing at any time.";
const LINUX_NOTES: &str = "<ul class=\"small\"><li><b>Ubuntu 24.04 and later:</b> containers need \
                       <code>sudo</code>, because AppArmor restricts user namespaces. Choose \
                       “with sudo” below, or the computer will only train \
                       models.</li><li><b>Windows with WSL2:</b> WSL stops soon after its last \
                       terminal closes, even during a rental. A Windows scheduled task keeps it \
                       running, and the command prints the steps to create one.</li></ul>";
const DESKTOP_NOTES: &str = "<ul class=\"small\"><li>The computer trains and runs models and \
                             WASI modules, but no containers.</li><li>It pauses while you use \
                             it, on battery power and on a metered connection.</li><li><b>\
                             Switching it off</b> is free, except during a rental and while a \
                             buyer can still challenge its results, which is usually for one hour \
                             after paid work. If a dispute opens while it is off, you can lose the \
                             pay for that job and the cost of the dispute.</li></ul>";
const PER_PAGE: u32 = 10;
/// The lifetime of the invitation cookie, in seconds. It is long so that a command copied a week
/// ago still works with this page.
const INVITATION_S: u64 = 30 * 86_400;

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let Some(account) = &context.account else {
        let steps = html(
            "<ol><li>Run one command on the computer that you want to share.</li><li>Wait while \
             the network benchmarks it.</li><li>Set your price.</li></ol>{}",
            &[&widgets::sign_up_prompt(context, "share a device")],
        );
        return Ok(Page::new(
            Section::Share,
            TITLE,
            stack([heading(TITLE, &LEAD), card("steps", "How it works", &steps)]),
        ));
    };
    if !context.permits(Role::Owner) {
        let reason = Role::Owner.needed_to("add machines to the account and offer them");
        let content = stack([heading(TITLE, &LEAD), card("steps", "You are a member", &reason)]);
        return Ok(Page::new(Section::Share, TITLE, content));
    }
    let named = context
        .query
        .bytes("invitation", 8)
        .ok()
        .or_else(|| context.cookie("invitation").filter(|bytes| bytes.len() == 8));
    let invitation = match named {
        Some(invitation) => invitation,
        None => random::<8>()
            .map_err(|error| PageError::internal("create an invitation", error))?
            .to_vec(),
    };
    let request =
        v1::ListKnocksRequest { owner: account.id.clone(), invitation: invitation.clone() };
    let waiting = ask!(context.site, SharingClient.list_knocks, request)?.machines;
    let request = v1::ListMachinesRequest {
        owner: account.id.clone(),
        per_page: PER_PAGE,
        page: context.query.page(),
        ..Default::default()
    };
    let own = ask!(context.site, MarketClient.list_machines, request)?;
    let mut machines = Html::default();
    for machine in own.machines.iter().filter(|machine| machine.status != "revoked") {
        machines.push(machine_card(context, machine).await?);
    }
    let invitation = hex::encode(invitation);
    let earnings =
        if own.total == 0 { Html::default() } else { earnings(context, account).await? };
    let content = stack([
        heading(TITLE, &LEAD),
        earnings,
        waiting.iter().map(|machine| enrolment_card(machine, &invitation)).collect(),
        machines,
        components::pager(&context.query, (own.machines.len(), PER_PAGE), Some(own.total), false),
        card(
            "add",
            if own.total == 0 { "Add a computer" } else { "Add another computer" },
            &install_section(context, &invitation).await?,
        ),
    ]);
    let cookie = format!(
        "{}={invitation}; Path=/share; Max-Age={INVITATION_S}; SameSite=Lax; HttpOnly",
        context.cookie_name("invitation")
    );
    Ok(Page {
        cookie: Some(cookie),
        ..Page::new(Section::Share, TITLE, content).refresh_often(true)
    })
}

async fn install_section(context: &RequestContext, invitation: &str) -> Result<Html> {
    let installer = ask!(context.site, ClusterClient.get_installer, v1::GetInstallerRequest {})?;
    let query = &context.query;
    let agent = context.request.headers().get(header::USER_AGENT);
    let agent = agent.and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    let wanted = System::wanted(query.text("system"), agent);
    let available = System::available(&installer);
    let system = if available.contains(&wanted) { wanted } else { System::Linux };
    let line = match share_command::command(
        &installer,
        &context.status,
        (&hex::encode(context.own_id()), invitation),
        (system, query),
    ) {
        Ok(command) => {
            let errors = command
                .omitted
                .iter()
                .map(|reason| html("<p class=\"error\">{}</p>", &[reason]))
                .collect();
            stack([errors, widgets::command(&command.line)])
        }
        Err(problem) => html("<p class=\"error\">{}</p>", &[&problem.message]),
    };
    let tab = |choice: &System| {
        let address = format!("/share{}#add", query.with("system", choice.key()));
        components::tab(&address, choice.name(), *choice == system)
    };
    let tabs = (available.len() > 1)
        .then(|| components::tabs("Operating systems", &available.iter().map(tab).collect()));
    let missing = (wanted != system).then(|| {
        note(&format!(
            "This network offers no program for {}, so the command is for Linux.",
            wanted.name()
        ))
    });
    let problem = (!installer.bundle_problem.is_empty()).then(|| {
        note(&format!(
            "Some systems may be missing until the operator repairs the release bundle. {}",
            installer.bundle_problem
        ))
    });
    let (shell, notes) = match system {
        System::Linux => {
            let architectures = share_download::linux_architectures(&installer).join(" or ");
            let shell = format!(
                "a terminal on that computer (Linux on {architectures}, or Windows with WSL2)"
            );
            (shell, LINUX_NOTES)
        }
        System::Windows => (
            "Command Prompt, not PowerShell, on that computer (Windows 10 or 11 on x86_64). To \
             open it, type cmd into the Start menu"
                .to_owned(),
            DESKTOP_NOTES,
        ),
        System::MacOs => {
            ("Terminal on that computer (a Mac with Apple silicon)".to_owned(), DESKTOP_NOTES)
        }
    };
    let start = match system {
        System::Linux => "as a service",
        System::Windows | System::MacOs => {
            "now and at every logon, without an administrator's rights"
        }
    };
    Ok(stack([
        [tabs, missing, problem].into_iter().flatten().collect(),
        paragraph(&format!(
            "Paste this command into {shell}. The computer then appears on this page."
        )),
        line,
        note(&format!(
            "The command downloads the program, verifies its SHA-256 hash and starts it {start}. \
             Your account key is not copied to that computer."
        )),
        html(notes, &[]),
        command_options(query, system),
    ]))
}

/// Renders the form that adds options to the command.
fn command_options(query: &Form, system: System) -> Html {
    let (title, sudo) = match system {
        System::Linux => (
            "Unavailable hours, cores, region and sudo",
            select(
                "Install",
                current_value(query, "sudo"),
                &[("", "for my user"), ("yes", "with sudo, system-wide")],
            ),
        ),
        System::Windows | System::MacOs => ("Unavailable hours, cores and region", Html::default()),
    };
    let fields = stack([
        widgets::hidden_input("system", system.key()),
        input(
            "Unavailable hours (daily)",
            current_value(query, "hours"),
            "size=\"11\" placeholder=\"08:00-18:00\" pattern=\"\\d\\d:\\d\\d-\\d\\d:\\d\\d\"",
        ),
        input(
            "Maximum cores",
            current_value(query, "cores"),
            "type=\"number\" min=\"1\" placeholder=\"all\"",
        ),
        input("Region", current_value(query, "region"), "size=\"10\" placeholder=\"europe\""),
        sudo,
    ]);
    let form = stack([
        widgets::filters("/share", &fields, "Update the command"),
        note(
            &"During its unavailable hours, a machine finishes its current work and accepts \
              nothing new. To change these options later, run the updated command on that \
              computer.",
        ),
    ]);
    collapsible("choices", title, &form)
}

fn enrolment_card(waiting: &v1::WaitingMachine, invitation: &str) -> Html {
    let inventory = waiting.enrolment.as_ref().and_then(|enrolment| enrolment.inventory.clone());
    let machine = v1::Machine { inventory, ..Default::default() };
    let id = hex::encode(&waiting.machine);
    let content = stack([
        html(
            "<p><span class=\"what\">{}</span><br>{}</p><p>Add this machine only if you ran the \
             command on it yourself, because your own jobs may run on it. The id that the command \
             printed must be {}.</p>",
            &[
                &hardware::name(&machine),
                &hardware::resources(&machine, 0).split(" · claims").next(),
                &components::full_id(&waiting.machine),
            ],
        ),
        widgets::form(
            "/do/enrol",
            &[("machine", &id), ("invitation", invitation)],
            &Html::default(),
            (ButtonStyle::Primary, "Yes, add it"),
        ),
    ]);
    card(&format!("knock{id}"), "Is this your computer?", &content)
}

async fn machine_card(context: &RequestContext, machine: &v1::Machine) -> Result<Html> {
    let found = ask!(
        context.site,
        MarketClient.explain_machine,
        v1::ExplainMachineRequest { machine: machine.id.clone() }
    )?;
    let status = owner_controls::status(machine, context.status.now_ms);
    Ok(html(
        "<section class=\"card\" id=\"m{}\"><h2>{} {}</h2>{}{}</section>",
        &[
            &hex::encode(&machine.id),
            &hardware::link(machine),
            &badge(status),
            &note(&format!(
                "{} · runs {}",
                hardware::resources(machine, 0),
                hardware::capabilities(machine)
            )),
            &owner_controls::controls(context, &found).await?,
        ],
    ))
}

async fn earnings(context: &RequestContext, account: &v1::Account) -> Result<Html> {
    let movements = statement::newest(context, &account.id).await?;
    let since = |days: u64| {
        let from_ms = context.status.now_ms.saturating_sub(days * DAY_MS);
        let earned =
            Flow::Earned.sum(movements.iter().filter(|movement| movement.now_ms > from_ms));
        let cut = movements.len() == statement::MOVEMENTS as usize
            && movements.last().is_some_and(|oldest| oldest.now_ms > from_ms);
        format!("{}{} MAI", if cut { "over " } else { "" }, money::rounded(earned))
    };
    Ok(components::stat_cards(&[
        (
            "Earned in 24 hours",
            &since(1),
            &html("<a href=\"/account/statement\">View the statement</a>", &[]),
        ),
        ("Earned in 30 days", &since(30), &"an active rental is credited every hour"),
        ("Pending earnings", &units::mai(&account.locked), &"paid out after the dispute period"),
    ]))
}
