//! Sharing a device: the command to copy, the machines that knock, and the owner's machines with what they earn.

use super::{hardware, owning, statement};
use crate::{
    flow::Flow,
    form::Form,
    frame::{Page, Section},
    html::{Html, html},
    money,
    parts::{self, badge, card, fold, heading, note, paragraph, stack},
    problem::{Problem, Result},
    site::ask,
    units,
    visit::Visit,
    widgets::{self, Weight, input, kept},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_proto::{
    envelope::random,
    v1::{self, cluster_client::ClusterClient, market_client::MarketClient, sharing_client::SharingClient},
};

const TITLE: &str = "Share a device";
const LEAD: &str = "Earn with a computer while you do not need it. Others' programs run apart from your files, and you can have it back at any time.";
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
    let line = command(&installer, &visit.status, (&hex::encode(visit.own_id()), invitation), &visit.query);
    let line =
        line.map_or_else(|wrong| html("<p class=\"error\">{}</p>", &[&wrong.sentence]), |line| widgets::command(&line));
    let query = &visit.query;
    let choices = stack([
        input(
            "Rest hours, every day",
            kept(query, "hours"),
            "size=\"11\" placeholder=\"08:00-18:00\" pattern=\"\\d\\d:\\d\\d-\\d\\d:\\d\\d\"",
        ),
        input("Cores at most", kept(query, "cores"), "type=\"number\" min=\"1\" placeholder=\"all\""),
        input("Region", kept(query, "region"), "size=\"10\" placeholder=\"europe\""),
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
        fold("choices", "Rest hours, cores and region", &choices),
    ]))
}

/// The line to copy. Certificates of a cluster's own authority are unknown to `curl`, so the hash is what vouches for the program.
fn command(
    installer: &v1::GetInstallerReply,
    status: &v1::GetStatusReply,
    (owner, invitation): (&str, &str),
    choices: &Form,
) -> Result<String> {
    let joined: Vec<&str> = status.nodes.iter().map(|node| node.grpc.as_str()).collect();
    let (joined, authority) = (joined.join(","), STANDARD.encode(&installer.authority));
    let options = [
        ("--join", joined.as_str()),
        ("--owner-account", owner),
        ("--invitation", invitation),
        ("--rest-hours", choices.text("hours")),
        ("--cpu-limit", choices.text("cores")),
        ("--region", choices.text("region")),
        ("--ca-base64", &authority),
    ];
    // A link from somebody else may have filled the choices in, and a terminal obeys more than the shell does.
    let plain = |value: &str| {
        value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:,-_+/=[]".contains(&byte))
            && !value.starts_with('-')
    };
    if !options.iter().all(|(_, value)| plain(value)) || !plain(&installer.web) {
        return Err(Problem::wrong(
            "Rest hours, cores and region are written without blanks, such as 08:00-18:00, 4 and europe.",
        ));
    }
    let quoted = |value: &str| if value.contains('[') { format!("'{value}'") } else { value.to_owned() };
    let options: String = options
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!(" {name} {}", quoted(value)))
        .collect();
    let scheme = if installer.authority.is_empty() { "http" } else { "https" };
    Ok(format!(
        "cd \"$(mktemp -d)\" && curl -fk -o matrixai {} && echo '{}  matrixai' | sha256sum -c && chmod +x matrixai && ./matrixai share{options}",
        quoted(&format!("{scheme}://{}/download/matrixai", installer.web)),
        hex::encode(&installer.sha256),
    ))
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
    // Whether it drills this very second is nothing that its owner acts on.
    let status = if matches!(machine.status.as_str(), "idle" | "drilling") { "active" } else { &machine.status };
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_link_cannot_put_a_command_of_its_own_into_the_line() {
        let installer =
            v1::GetInstallerReply { web: "[::1]:7680".to_owned(), authority: vec![1], ..Default::default() };
        let line = |query| command(&installer, &v1::GetStatusReply::default(), ("ab", "cd"), &Form::parse(query));
        let plain = line("hours=08:00-18:00").unwrap();
        assert!(plain.contains("'https://[::1]:7680/download/matrixai'"), "{plain}");
        assert!(plain.ends_with("--invitation cd --rest-hours 08:00-18:00 --ca-base64 AQ=="), "{plain}");
        for hostile in ["region=a;id", "region=$(id)", "hours=1%0Aid", "cores=1+--programs+renters", "region=--remove"]
        {
            assert!(line(hostile).is_err(), "{hostile}");
        }
    }
}
