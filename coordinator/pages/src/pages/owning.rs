//! What an owner can do with a machine of his, as it stands: wait for its measuring, offer it, change its price, have it back.

use super::{blocks, hardware};
use crate::{
    capability::Capabilities,
    deeds::OFFER_DAYS,
    ending,
    html::{Html, html},
    money,
    parts::{self, fold, note, paragraph, stack},
    problem::Result,
    site::{ask, stale},
    units,
    visit::Visit,
    widgets::{self, RENTS_S, Weight},
};
use futures::future::join_all;
use matrixai_proto::v1::{self, cluster_client::ClusterClient, market_client::MarketClient};
use std::time::Duration;

/// Verified units below which a speed is provisional.
const SAMPLES: u32 = 5;
/// For so long after its enrolment a machine that was never measured is expected to connect by itself.
const CONNECTING_MS: u64 = 120_000;
/// How long the other coordinators have to say what a worker has reported to them.
const REPORT_WAIT: Duration = Duration::from_secs(1);
/// The beginning of the sentence in a machine's explanation that quotes why its worker cannot run containers.
pub const WORKER_REPORTS: &str = "Its worker reports: ";

/// Whether it is online, and has no speed yet that a price could rest on.
pub(super) fn is_measuring(machine: &v1::Machine) -> bool {
    matches!(machine.status.as_str(), "idle" | "drilling")
        && hardware::fgemm(machine).is_none_or(|speed| speed.provisional)
}

pub(super) async fn controls(visit: &Visit, found: &v1::ExplainMachineReply) -> Result<Html> {
    let machine = &found.machine.clone().unwrap_or_default();
    let button = |deed, weight, name| widgets::button(visit, deed, ("machine", &machine.id), (weight, name));
    let state = match (machine.status.as_str(), &found.agreement) {
        ("revoked" | "suspended", _) => {
            return Ok(found.sentences.iter().map(|sentence| paragraph(&parts::prose(sentence))).collect());
        }
        (_, Some(agreement)) => rented(visit, agreement),
        ("offline", None) => offline(machine, visit.status.now_ms),
        ("rented", None) => paragraph(&"It trains a model for a buyer now, and is paid when that is proven."),
        _ if is_measuring(machine) => return Ok(measuring(machine)),
        _ => Html::default(),
    };
    let rest = match machine.status.as_str() {
        "resting" | "draining" => stack([
            paragraph(
                &"It takes nothing new, because you said so here, or on the machine, or because these are its rest hours.",
            ),
            button("resume", Weight::Second, "Let it work again"),
        ]),
        _ => {
            let free = "It finishes what it has and takes nothing new until you let it. That costs nothing.";
            let free = stack([paragraph(&free), button("rest", Weight::Second, "Let it rest")]);
            let now = found.agreement.as_ref().map(|agreement| at_once(visit, agreement));
            fold(
                &format!("back{}", hex::encode(&machine.id)),
                "I need my computer back",
                &stack([free, now.unwrap_or_default()]),
            )
        }
    };
    let price = match found.offers.first() {
        Some(offer) => offered(visit, offer),
        None if hardware::fgemm(machine).is_some() => unoffered(visit, machine).await?,
        None => Html::default(),
    };
    let rewards = blocks::of_machine(visit, machine).await?.unwrap_or_default();
    Ok(stack([state, containers(visit, found).await, price, rewards, rest]))
}

fn is_connecting(machine: &v1::Machine, now_ms: u64) -> bool {
    machine.status == "offline"
        && machine.units_accepted == 0
        && now_ms < machine.enrolled_ms.saturating_add(CONNECTING_MS)
}

/// The status for its owner, who does not act on whether it drills this very second.
pub(super) fn status(machine: &v1::Machine, now_ms: u64) -> &str {
    match machine.status.as_str() {
        _ if is_connecting(machine, now_ms) => "connecting",
        "idle" | "drilling" => "active",
        other => other,
    }
}

/// The ledger cannot tell a computer that is off from one whose worker was removed, so both remedies are named.
fn offline(machine: &v1::Machine, now_ms: u64) -> Html {
    if is_connecting(machine, now_ms) {
        return paragraph(
            &"It has been added. Its worker connects within a few seconds, and the network then measures it.",
        );
    }
    paragraph(&html(
        "It is not connected. If the computer is off or has no network, its worker comes back by itself later. If you have run \
         <code>matrixai share --remove</code> there, withdraw its offer or <a href=\"/machines/{}#retire\">remove it from your account</a>.",
        &[&hex::encode(&machine.id)],
    ))
}

/// Why renters get no containers on a machine, and what its owner can do about that.
async fn containers(visit: &Visit, found: &v1::ExplainMachineReply) -> Html {
    let Some(machine) = found.machine.as_ref().filter(|of| hardware::is_online(of) && of.features.is_some()) else {
        return Html::default();
    };
    let report =
        |found: &v1::ExplainMachineReply| found.sentences.iter().find(|text| text.starts_with(WORKER_REPORTS)).cloned();
    let mut reported = report(found);
    if reported.is_none() && !Capabilities::for_renters(machine).containers {
        // Only the coordinator that the worker is connected to has its report.
        let request = v1::ExplainMachineRequest { machine: machine.id.clone() };
        let asked = visit.site.wires().into_iter().skip(1).map(async |(_, wire)| {
            let reply =
                tokio::time::timeout(REPORT_WAIT, MarketClient::new(wire).explain_machine(stale(request.clone())))
                    .await;
            report(reply.ok()?.ok()?.get_ref())
        });
        reported = join_all(asked).await.into_iter().flatten().next();
    }
    container_advice(machine, reported.as_deref())
}

fn container_advice(machine: &v1::Machine, reported: Option<&str>) -> Html {
    let can = Capabilities::for_renters(machine);
    let effect = match (can.containers, can.programs) {
        // A worker reports when its session opens, and may have found containers working since.
        (true, _) => return Html::default(),
        (false, true) => "Renters cannot run containers on it.",
        (false, false) => "Renters cannot run containers on it, so it earns only by training and by blocks.",
    };
    let advice = match reported {
        Some(reported) => format!("{reported} Then run the share command on it again, or restart its worker."),
        None if Capabilities::new(machine, true).containers => {
            "Its worker allows containers only for you. To allow renters' too, start the worker with `--containers renters`.".to_owned()
        }
        None => "Its worker has containers turned off, or could not start one. Run the share command on it again: it prints the reason \
                 and the packages to install."
            .to_owned(),
    };
    html("<p class=\"notice\"><b>{}</b> {}</p>", &[&effect, &parts::prose(&advice)])
}

/// The end of a machine's life on the network.
pub(super) fn retirement(visit: &Visit, machine: &v1::Machine) -> Html {
    if machine.status == "revoked" {
        return Html::default();
    }
    let what = "Its key, its measurements and its record are lost for good. On the machine, `matrixai share --remove` removes the worker.";
    fold(
        "retire",
        "Remove it from my account",
        &stack([
            paragraph(&parts::prose(what)),
            widgets::button(visit, "retire", ("machine", &machine.id), (Weight::Grave, "Remove it for good")),
        ]),
    )
}

fn measuring(machine: &v1::Machine) -> Html {
    let speed = hardware::fgemm(machine);
    let samples = speed.map_or(0, |speed| speed.samples);
    let so_far = speed.map(|speed| format!(": about {} so far", units::speed(speed.ops_per_s)));
    stack([
        paragraph(&html("The network is measuring it. {} of {} tests are verified{}.", &[&samples, &SAMPLES, &so_far])),
        parts::progress("Measuring", samples.into(), SAMPLES.into()),
    ])
}

async fn unoffered(visit: &Visit, machine: &v1::Machine) -> Result<Html> {
    let speed = hardware::fgemm(machine).map_or(0, |speed| speed.ops_per_s);
    // It is refused while no other machine has borne the speed out.
    let suggested =
        ask!(visit.site, MarketClient.suggest_price, v1::SuggestPriceRequest { machine: machine.id.clone() });
    let (price, why) = match suggested.ok().and_then(|reply| reply.price_per_hour.parse().ok()) {
        Some(price) => (price, "what machines of this speed cost here"),
        None => (money::first_price(speed), "a price to begin with: no machine like it has one yet"),
    };
    let stake = ask!(visit.site, ClusterClient.get_policy, v1::GetPolicyRequest {})?.stake;
    let deposit = (money::units(&stake) > 0).then(|| {
        format!(" {} are locked as a deposit, from your balance or its earnings. They are lost only if it reports a wrong result. Its first reward for writing a block is kept as a second deposit.", units::mai(&stake))
    });
    let fields = stack([
        widgets::input(
            "MAI an hour",
            ("price", &money::rounded(price)),
            "inputmode=\"decimal\" size=\"8\" required autocomplete=\"off\"",
        ),
        widgets::select("Longest rent", ("longest", "86400"), &widgets::lengths(RENTS_S)),
    ]);
    let hidden = [("machine", &*hex::encode(&machine.id)), ("next", visit.request.path())];
    let suggestion = stack([
        paragraph(&format!(
            "It computes {}. We suggest {} MAI an hour, {why}.",
            units::speed(speed),
            money::rounded(price)
        )),
        widgets::form("/do/offer", &hidden, &fields, (Weight::First, "Offer")),
        note(&html("The offer stands for {} days, and is paid by the second.{}", &[&OFFER_DAYS, &deposit])),
    ]);
    // Live updates never change a field, so they must leave the sentence that names its value alone too.
    Ok(html("<div id=\"suggestion{}\" data-fixed>{}</div>", &[&hex::encode(&machine.id), &suggestion]))
}

fn offered(visit: &Visit, offer: &v1::Offer) -> Html {
    let id = hex::encode(&offer.id);
    let price = widgets::amount("MAI an hour", ("price", &money::exact(money::units(&offer.price_per_hour))));
    let change = stack([
        widgets::form(
            "/do/reprice",
            &[("offer", &id), ("next", visit.request.path())],
            &price,
            (Weight::First, "Change price"),
        ),
        note(&format!("The offer then stands for {OFFER_DAYS} days again. A rent that runs keeps its price.")),
        widgets::button(visit, "withdraw", ("offer", &offer.id), (Weight::Second, "Withdraw the offer")),
    ]);
    stack([
        paragraph(&html(
            "Offered for <b>{} an hour</b> until {}.",
            &[&units::mai(&offer.price_per_hour), &parts::moment(offer.expires_ms)],
        )),
        fold(&format!("price{id}"), "Change the price", &change),
    ])
}

fn rented(visit: &Visit, agreement: &v1::Agreement) -> Html {
    let buyer =
        if visit.is_own(&agreement.buyer) { html("yourself", &[]) } else { parts::account_link(&agreement.buyer) };
    paragraph(&html(
        "Rented by {} for {} an hour, until {} at the latest. It has earned <b>{}</b> by that so far.",
        &[
            &buyer,
            &units::mai(&agreement.price_per_hour),
            &parts::moment(agreement.end_ms),
            &units::mai(&agreement.earned),
        ],
    ))
}

fn at_once(visit: &Visit, agreement: &v1::Agreement) -> Html {
    let hidden = [
        ("machine", &*hex::encode(&agreement.machine)),
        ("agreement", &hex::encode(&agreement.id)),
        ("next", visit.request.path()),
    ];
    stack([
        paragraph(&format!("Or at once. {}", ending::to_seller(agreement, money::rounded))),
        widgets::form("/do/take-back", &hidden, &Html::default(), (Weight::Grave, "End the rent now")),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_was_just_added_is_not_called_disconnected() {
        let machine = v1::Machine { status: "offline".to_owned(), enrolled_ms: 1_000, ..Default::default() };
        assert!(offline(&machine, 2_000).into_string().contains("It has been added"));
        assert!(offline(&machine, 1_000 + CONNECTING_MS).into_string().contains("share --remove"));
        assert_eq!([status(&machine, 2_000), status(&machine, 1_000 + CONNECTING_MS)], ["connecting", "offline"]);
    }

    #[test]
    fn the_owner_learns_why_renters_get_no_containers() {
        let advice = |containers: &str, reported| {
            let features = Some(v1::Features { containers: containers.to_owned(), ..Default::default() });
            container_advice(&v1::Machine { features, ..Default::default() }, reported).into_string()
        };
        assert!(advice("none", Some("Install `crun`.")).contains("Install <code>crun</code>. Then run"));
        assert!(
            advice("owner", None).contains("--containers renters")
                && advice("none", None).contains("prints the reason")
        );
        assert_eq!(advice("renters", Some("An old report.")), "");
    }
}
