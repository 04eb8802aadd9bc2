//! What an owner can do with a machine of his, as it stands: wait for its measuring, offer it, change its price, have it back.

use super::{blocks, hardware};
use crate::{
    deeds::OFFER_DAYS,
    ending,
    html::{Html, html},
    money,
    parts::{self, fold, note, paragraph, stack},
    problem::Result,
    site::ask,
    units,
    visit::Visit,
    widgets::{self, RENTS_S, Weight},
};
use matrixai_proto::v1::{self, cluster_client::ClusterClient, market_client::MarketClient};

/// Verified units below which a speed is provisional.
const SAMPLES: u32 = 5;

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
        ("offline", None) => paragraph(&"It is not connected. Switch it on: its worker comes back by itself."),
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
    Ok(stack([state, price, blocks::of_machine(visit, &machine.id).await?.unwrap_or_default(), rest]))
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
        format!(" {} are locked as a deposit, from your balance or its earnings. They are lost only if it reports a wrong result.", units::mai(&stake))
    });
    let fields = stack([
        widgets::amount("MAI an hour", ("price", &money::rounded(price))),
        widgets::select("Longest rent", ("longest", "86400"), &widgets::lengths(RENTS_S)),
    ]);
    let hidden = [("machine", &*hex::encode(&machine.id)), ("next", visit.request.path())];
    Ok(stack([
        paragraph(&format!(
            "It computes {}. We suggest {} MAI an hour, {why}.",
            units::speed(speed),
            money::rounded(price)
        )),
        widgets::form("/do/offer", &hidden, &fields, (Weight::First, "Offer")),
        note(&html("The offer stands for {} days, and is paid by the second.{}", &[&OFFER_DAYS, &deposit])),
    ]))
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
