//! Sharing a device: the command to copy, the machines that knock, and the owner's machines with what they earn.

use super::{hardware, owning, share_command, statement};
use crate::{
    flow::Flow,
    frame::{Page, Section},
    html::{Html, html},
    money,
    parts::{self, badge, card, fold, heading, note, paragraph, stack},
    problem::{Problem, Result},
    site::ask,
    units,
    visit::Visit,
    widgets::{self, Weight, input, kept, select},
};
use matrixai_proto::{
    envelope::random,
    v1::{self, cluster_client::ClusterClient, market_client::MarketClient, sharing_client::SharingClient},
};

const TITLE: &str = "Share a device";
const LEAD: &str = "Earn with a computer while you do not need it. Others' programs run apart from your files, and you can have it back at any time.";
const SYSTEMS: &str = "<ul class=\"small\"><li><b>Ubuntu 24.04 and later:</b> containers need <code>sudo</code> there, because AppArmor \
                       restricts user namespaces. Choose “with sudo” below, or the computer will only train models.</li>\
                       <li><b>Windows with WSL2:</b> WSL stops soon after its last terminal closes, also during a rent. The machine stays on \
                       only with a Windows scheduled task; the command prints the steps.</li></ul>";
const PER_PAGE: u32 = 10;
const DAY_MS: u64 = 86_400_000;
/// How long a browser keeps its invitation, seconds: a command that was copied a week ago still leads to the page.
const INVITATION_S: u64 = 30 * 86_400;

pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let Some(account) = &visit.account else {
        let steps = html(
            "<ol><li>Copy one command to the computer that you want to share.</li><li>Watch the network measure it.</li>\
             <li>Name your price.</li></ol>{}",
            &[&widgets::account_first(visit, "share a device")],
        );
        return Ok(Page::new(
            Section::Share,
            TITLE,
            stack([heading(TITLE, &LEAD), card("steps", "How it goes", &steps)]),
        ));
    };
    let named =
        visit.query.bytes("invitation", 8).ok().or_else(|| visit.cookie("invitation").filter(|bytes| bytes.len() == 8));
    let invitation = match named {
        Some(invitation) => invitation,
        None => random::<8>().map_err(|error| Problem::local("make an invitation", error))?.to_vec(),
    };
    let request = v1::ListKnocksRequest { owner: account.id.clone(), invitation: invitation.clone() };
    let waiting = ask!(visit.site, SharingClient.list_knocks, request)?.machines;
    let request = v1::ListMachinesRequest { owner: account.id.clone(), per_page: PER_PAGE, page: visit.query.page() };
    let own = ask!(visit.site, MarketClient.list_machines, request)?;
    let mut machines = Html::default();
    for machine in own.machines.iter().filter(|machine| machine.status != "revoked") {
        machines.push(owned(visit, machine).await?);
    }
    let invitation = hex::encode(invitation);
    let earnings = if own.total == 0 { Html::default() } else { earnings(visit, account).await? };
    let content = stack([
        heading(TITLE, &LEAD),
        earnings,
        waiting.iter().map(|machine| knocking(machine, &invitation)).collect(),
        machines,
        parts::pager(&visit.query, (own.machines.len(), PER_PAGE), Some(own.total), false),
        card("add", if own.total == 0 { "Add a computer" } else { "Add another" }, &adding(visit, &invitation).await?),
    ]);
    let cookie = format!(
        "{}={invitation}; Path=/share; Max-Age={INVITATION_S}; SameSite=Lax; HttpOnly",
        visit.cookie_name("invitation")
    );
    Ok(Page { cookie: Some(cookie), ..Page::new(Section::Share, TITLE, content).busy(true) })
}

async fn adding(visit: &Visit, invitation: &str) -> Result<Html> {
    let installer = ask!(visit.site, ClusterClient.get_installer, v1::GetInstallerRequest {})?;
    let line = match share_command::command(
        &installer,
        &visit.status,
        (&hex::encode(visit.own_id()), invitation),
        &visit.query,
    ) {
        Ok(made) => {
            let errors = made.left_out.iter().map(|why| html("<p class=\"error\">{}</p>", &[why])).collect();
            stack([errors, widgets::command(&made.line)])
        }
        Err(wrong) => html("<p class=\"error\">{}</p>", &[&wrong.sentence]),
    };
    let query = &visit.query;
    let choices = stack([
        input(
            "Rest hours, every day",
            kept(query, "hours"),
            "size=\"11\" placeholder=\"08:00-18:00\" pattern=\"\\d\\d:\\d\\d-\\d\\d:\\d\\d\"",
        ),
        input("Cores at most", kept(query, "cores"), "type=\"number\" min=\"1\" placeholder=\"all\""),
        input("Region", kept(query, "region"), "size=\"10\" placeholder=\"europe\""),
        select("Install", kept(query, "sudo"), &[("", "for my user"), ("yes", "with sudo, for the system")]),
    ]);
    let choices = stack([
        widgets::filters("/share", &choices, "Put into the command"),
        note(
            &"In its rest hours a machine finishes what it has and takes nothing new. To change any of these later, run the new command there.",
        ),
    ]);
    Ok(stack([
        paragraph(&format!(
            "Paste this into a terminal on that computer: Linux on {}, or Windows with WSL2. It then appears here.",
            installer.arch
        )),
        line,
        note(
            &"The command fetches the program, checks it against the hash that it names, and starts it as a service. Your key stays with you.",
        ),
        html(SYSTEMS, &[]),
        fold("choices", "Rest hours, cores, region and sudo", &choices),
    ]))
}

fn knocking(waiting: &v1::WaitingMachine, invitation: &str) -> Html {
    let inventory = waiting.enrolment.as_ref().and_then(|enrolment| enrolment.inventory.clone());
    let machine = v1::Machine { inventory, ..Default::default() };
    let id = hex::encode(&waiting.machine);
    let content = stack([
        html(
            "<p><span class=\"what\">{}</span><br>{}</p><p>Add it only if you have run the command there yourself, since your own jobs may run on it. The command has printed \
             its id, which must be {}.</p>",
            &[
                &hardware::name(&machine),
                &hardware::fittings(&machine, 0).split(" · claims").next(),
                &parts::whole_id(&waiting.machine),
            ],
        ),
        widgets::form(
            "/do/enrol",
            &[("machine", &id), ("invitation", invitation)],
            &Html::default(),
            (Weight::First, "Yes, add it"),
        ),
    ]);
    card(&format!("knock{id}"), "Is this yours?", &content)
}

async fn owned(visit: &Visit, machine: &v1::Machine) -> Result<Html> {
    let found =
        ask!(visit.site, MarketClient.explain_machine, v1::ExplainMachineRequest { machine: machine.id.clone() })?;
    let status = owning::status(machine, visit.status.now_ms);
    Ok(html(
        "<section class=\"card\" id=\"m{}\"><h2>{} {}</h2>{}{}</section>",
        &[
            &hex::encode(&machine.id),
            &hardware::link(machine),
            &badge(status),
            &note(&format!("{} · runs {}", hardware::fittings(machine, 0), hardware::uses(machine))),
            &owning::controls(visit, &found).await?,
        ],
    ))
}

async fn earnings(visit: &Visit, account: &v1::Account) -> Result<Html> {
    let movements = statement::newest(visit, &account.id).await?;
    let since = |days: u64| {
        let from_ms = visit.status.now_ms.saturating_sub(days * DAY_MS);
        let earned = Flow::Earned.sum(movements.iter().filter(|movement| movement.now_ms > from_ms));
        let cut = movements.len() == statement::MOVEMENTS as usize
            && movements.last().is_some_and(|oldest| oldest.now_ms > from_ms);
        format!("{}{} MAI", if cut { "over " } else { "" }, money::rounded(earned))
    };
    Ok(parts::figures(&[
        ("Earned in 24 hours", &since(1), &html("<a href=\"/account/statement\">What was paid, and why</a>", &[])),
        ("Earned in 30 days", &since(30), &"a rent that runs is booked every hour"),
        ("Not paid out yet", &units::mai(&account.locked), &"until the time for disputes is over"),
    ]))
}
