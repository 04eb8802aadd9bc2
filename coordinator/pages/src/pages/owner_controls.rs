//! The controls for a machine's owner, depending on its state: follow its benchmark, offer it,
//! change its price, pause it or end a rental.

use super::{blocks, hardware};
use crate::{
    actions::OFFER_DAYS,
    capability::Capabilities,
    components::{self, collapsible, note, paragraph, stack},
    html::{Html, html},
    problem::Result,
    request_context::RequestContext,
    roles::Role,
    site::{ask, stale},
    termination, units,
    widgets::{self, ButtonStyle, RENTAL_DURATIONS_S},
};
use futures::future::join_all;
use matrixai_proto::v1::{self, cluster_client::ClusterClient, market_client::MarketClient};
use matrixai_protocol::money;
use std::time::Duration;

/// The number of verified work units below which a speed is provisional.
const SAMPLES: u32 = 5;
/// How long after enrolment a machine without benchmarks is shown as connecting instead of offline.
const CONNECTING_MS: u64 = 120_000;
/// The time limit for other coordinators to return what a worker reported to them.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The prefix of the sentence, in a machine's explanation, that quotes why its worker cannot run
/// containers.
pub const WORKER_REPORTS: &str = "Its worker reports: ";

/// Whether the machine is online but has no confirmed speed yet on which to base a price.
pub(super) fn is_benchmarking(machine: &v1::Machine) -> bool {
    matches!(machine.status.as_str(), "idle" | "drilling")
        && hardware::fgemm(machine).is_none_or(|speed| speed.provisional)
}

pub(super) async fn controls(
    context: &RequestContext,
    found: &v1::ExplainMachineReply,
) -> Result<Html> {
    let machine = &found.machine.clone().unwrap_or_default();
    let button = |action, weight, name| {
        widgets::button(context, action, ("machine", &machine.id), (weight, name))
    };
    let state = match (machine.status.as_str(), &found.agreement) {
        ("revoked" | "suspended", _) => {
            return Ok(found
                .sentences
                .iter()
                .map(|sentence| paragraph(&components::prose(sentence)))
                .collect());
        }
        (_, Some(agreement)) => rental_status(context, agreement),
        ("offline", None) => offline(machine, context.status.now_ms),
        ("rented", None) => paragraph(
            &"The machine is training a model for a buyer, and is paid once the training is \
              verified.",
        ),
        _ if is_benchmarking(machine) => return Ok(benchmark_progress(machine)),
        _ => Html::default(),
    };
    let pause_controls = match machine.status.as_str() {
        "resting" | "draining" => stack([
            paragraph(
                &"The machine accepts no new work, because sharing was paused here or on the \
                  machine, or because these are its unavailable hours.",
            ),
            button("resume", ButtonStyle::Secondary, "Resume sharing"),
        ]),
        _ => {
            let free = "The machine finishes its current work and accepts nothing new until you \
                        resume sharing. Pausing costs nothing.";
            let free =
                stack([paragraph(&free), button("rest", ButtonStyle::Secondary, "Pause sharing")]);
            let now = found.agreement.as_ref().map(|agreement| {
                context.restricted(
                    Role::Owner,
                    "end the rental",
                    end_rental_form(context, agreement),
                )
            });
            collapsible(
                &format!("back{}", hex::encode(&machine.id)),
                "I need my computer back",
                &stack([free, now.unwrap_or_default()]),
            )
        }
    };
    let price = match found.offers.first() {
        Some(_) if !machine.pool.is_empty() => super::pools::membership(machine),
        Some(offer) => offer_controls(context, offer),
        None if hardware::fgemm(machine).is_some() => offer_form(context, machine).await?,
        None => Html::default(),
    };
    let price = context.restricted(Role::Owner, "offer the machine or change its price", price);
    let pause_controls = context.restricted(Role::Admin, "pause or resume it", pause_controls);
    let rewards = blocks::machine_rewards(context, machine).await?.unwrap_or_default();
    Ok(stack([state, containers(context, found).await, price, rewards, pause_controls]))
}

fn is_connecting(machine: &v1::Machine, now_ms: u64) -> bool {
    machine.status == "offline"
        && machine.units_accepted == 0
        && now_ms < machine.enrolled_ms.saturating_add(CONNECTING_MS)
}

/// Returns the status shown to the owner. "idle" and "drilling" both become "active", because they
/// alternate constantly.
pub(super) fn status(machine: &v1::Machine, now_ms: u64) -> &str {
    match machine.status.as_str() {
        _ if is_connecting(machine, now_ms) => "connecting",
        "idle" | "drilling" => "active",
        other => other,
    }
}

/// The ledger cannot tell a computer that is off from one whose worker was removed, so both
/// remedies are named.
fn offline(machine: &v1::Machine, now_ms: u64) -> Html {
    if is_connecting(machine, now_ms) {
        return paragraph(
            &"The machine has been added. Its worker will connect within a few seconds, and the \
              network will then benchmark it.",
        );
    }
    paragraph(&html(
        "The machine is offline. If the computer is switched off or has no network, its worker \
         reconnects automatically later. If you ran <code>matrixai share --remove</code> on it, \
         withdraw its offer or <a href=\"/machines/{}#retire\">remove it from your account</a>.",
        &[&hex::encode(&machine.id)],
    ))
}

/// Explains why renters cannot run containers on a machine, and how its owner can fix that.
async fn containers(context: &RequestContext, found: &v1::ExplainMachineReply) -> Html {
    let Some(machine) =
        found.machine.as_ref().filter(|of| hardware::is_online(of) && of.features.is_some())
    else {
        return Html::default();
    };
    let report = |found: &v1::ExplainMachineReply| {
        found.sentences.iter().find(|text| text.starts_with(WORKER_REPORTS)).cloned()
    };
    let mut reported = report(found);
    if reported.is_none() && !Capabilities::for_renters(machine).containers {
        // Only the coordinator that the worker is connected to has its report.
        let request = v1::ExplainMachineRequest { machine: machine.id.clone() };
        let asked = context.site.channels().into_iter().skip(1).map(async |(_, channel)| {
            let reply = tokio::time::timeout(
                REPORT_TIMEOUT,
                MarketClient::new(channel).explain_machine(stale(request.clone())),
            )
            .await;
            report(reply.ok()?.ok()?.get_ref())
        });
        reported = join_all(asked).await.into_iter().flatten().next();
    }
    container_advice(machine, reported.as_deref())
}

fn container_advice(machine: &v1::Machine, reported: Option<&str>) -> Html {
    let capabilities = Capabilities::for_renters(machine);
    let effect = match (capabilities.containers, capabilities.programs) {
        // A worker reports only when its session opens, and containers may have started working
        // since.
        (true, _) => return Html::default(),
        (false, true) => "Renters cannot run containers on this machine.",
        (false, false) => {
            "Renters cannot run containers on this machine, so it earns only from training, \
             inference, WASI modules and network rewards."
        }
    };
    let advice = match reported {
        Some(reported) => {
            format!("{reported} Then run the share command on it again, or restart its worker.")
        }
        None if Capabilities::new(machine, true).containers => {
            "Its worker allows only your own containers. To allow renters' containers too, start \
             the worker with `--containers renters`."
                .to_owned()
        }
        None => "Its worker has containers turned off, or could not start one. Run the share \
                 command on it again: it prints the reason and the packages to install."
            .to_owned(),
    };
    html("<p class=\"notice\"><b>{}</b> {}</p>", &[&effect, &components::prose(&advice)])
}

/// Renders the form that permanently removes a machine from the network.
pub(super) fn removal_form(context: &RequestContext, machine: &v1::Machine) -> Html {
    if machine.status == "revoked" || !context.permits(Role::Owner) {
        return Html::default();
    }
    let what = "The machine's key is revoked, and its benchmarks and reliability record are lost \
                permanently. To uninstall the worker, run `matrixai share --remove` on the \
                machine.";
    collapsible(
        "retire",
        "Remove it from my account",
        &stack([
            paragraph(&components::prose(what)),
            widgets::button(
                context,
                "retire",
                ("machine", &machine.id),
                (ButtonStyle::Danger, "Remove permanently"),
            ),
        ]),
    )
}

fn benchmark_progress(machine: &v1::Machine) -> Html {
    let speed = hardware::fgemm(machine);
    let samples = speed.map_or(0, |speed| speed.samples);
    let so_far = speed.map(|speed| format!(": about {} so far", units::speed(speed.ops_per_s)));
    stack([
        paragraph(&html(
            "The network is benchmarking this machine. {} of {} runs are verified{}.",
            &[&samples, &SAMPLES, &so_far],
        )),
        components::progress("Benchmarking", samples.into(), SAMPLES.into()),
    ])
}

async fn offer_form(context: &RequestContext, machine: &v1::Machine) -> Result<Html> {
    let speed = hardware::fgemm(machine).map_or(0, |speed| speed.ops_per_s);
    // The request for a suggested price is refused until another machine has confirmed this
    // machine's speed.
    let suggested = ask!(
        context.site,
        MarketClient.suggest_price,
        v1::SuggestPriceRequest { machine: machine.id.clone() }
    );
    let (price, reason) = match suggested.ok().and_then(|reply| reply.price_per_hour.parse().ok()) {
        Some(price) => (price, "which is what machines of this speed cost on this network"),
        None => (
            money::default_price(speed),
            "as a starting price, because no comparable machine has a price yet",
        ),
    };
    let stake = ask!(context.site, ClusterClient.get_policy, v1::GetPolicyRequest {})?.stake;
    let deposit = (money::units(&stake) > 0).then(|| {
        format!(
            " A deposit of {} is locked from your balance or the machine's earnings. You lose it \
             only if the machine reports a wrong result. The machine's first reward for writing a \
             block is kept as a second deposit.",
            units::mai(&stake)
        )
    });
    let fields = stack([
        widgets::input(
            "MAI per hour",
            ("price", &money::rounded(price)),
            "inputmode=\"decimal\" size=\"8\" required autocomplete=\"off\"",
        ),
        widgets::select(
            "Maximum rental time",
            ("longest", "86400"),
            &widgets::duration_options(RENTAL_DURATIONS_S),
        ),
    ]);
    let hidden = [("machine", &*hex::encode(&machine.id)), ("next", context.request.path())];
    let suggestion = stack([
        paragraph(&format!(
            "This machine reaches {}. We suggest {} MAI per hour, {reason}.",
            units::speed(speed),
            money::rounded(price)
        )),
        widgets::form("/do/offer", &hidden, &fields, (ButtonStyle::Primary, "Offer")),
        note(&html(
            "The offer is valid for {} days, and rentals are billed by the second.{}",
            &[&OFFER_DAYS, &deposit],
        )),
    ]);
    // Live updates never change an input field, so they must not change the sentence that quotes
    // its value either.
    Ok(html(
        "<div id=\"suggestion{}\" data-fixed>{}</div>",
        &[&hex::encode(&machine.id), &suggestion],
    ))
}

fn offer_controls(context: &RequestContext, offer: &v1::Offer) -> Html {
    let id = hex::encode(&offer.id);
    let price = widgets::amount(
        "MAI per hour",
        ("price", &money::exact(money::units(&offer.price_per_hour))),
    );
    let change = stack([
        widgets::form(
            "/do/reprice",
            &[("offer", &id), ("next", context.request.path())],
            &price,
            (ButtonStyle::Primary, "Change price"),
        ),
        note(&format!(
            "Changing the price renews the offer for {OFFER_DAYS} days. An active rental keeps \
             its price."
        )),
        widgets::button(
            context,
            "withdraw",
            ("offer", &offer.id),
            (ButtonStyle::Secondary, "Withdraw the offer"),
        ),
    ]);
    stack([
        paragraph(&html(
            "Offered for <b>{} per hour</b> until {}.",
            &[&units::mai(&offer.price_per_hour), &components::timestamp(offer.expires_ms)],
        )),
        collapsible(&format!("price{id}"), "Change the price", &change),
    ])
}

fn rental_status(context: &RequestContext, agreement: &v1::Agreement) -> Html {
    let buyer = if context.is_own(&agreement.buyer) {
        html("yourself", &[])
    } else {
        components::account_link(&agreement.buyer)
    };
    paragraph(&html(
        "Rented by {} at {} per hour, until {} at the latest. This rental has earned <b>{}</b> so \
         far.",
        &[
            &buyer,
            &units::mai(&agreement.price_per_hour),
            &components::timestamp(agreement.end_ms),
            &units::mai(&agreement.earned),
        ],
    ))
}

fn end_rental_form(context: &RequestContext, agreement: &v1::Agreement) -> Html {
    let hidden = [
        ("machine", &*hex::encode(&agreement.machine)),
        ("agreement", &hex::encode(&agreement.id)),
        ("next", context.request.path()),
    ];
    stack([
        paragraph(&format!(
            "You can also end the rental immediately. {}",
            termination::seller_warning(agreement, money::rounded)
        )),
        widgets::form(
            "/do/take-back",
            &hidden,
            &Html::default(),
            (ButtonStyle::Danger, "End the rental now"),
        ),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_was_just_added_is_not_called_disconnected() {
        let machine =
            v1::Machine { status: "offline".to_owned(), enrolled_ms: 1_000, ..Default::default() };
        assert!(offline(&machine, 2_000).into_string().contains("The machine has been added"));
        assert!(offline(&machine, 1_000 + CONNECTING_MS).into_string().contains("share --remove"));
        assert_eq!(
            [status(&machine, 2_000), status(&machine, 1_000 + CONNECTING_MS)],
            ["connecting", "offline"]
        );
    }

    #[test]
    fn the_owner_learns_why_renters_get_no_containers() {
        let advice = |containers: &str, reported| {
            let features =
                Some(v1::Features { containers: containers.to_owned(), ..Default::default() });
            container_advice(&v1::Machine { features, ..Default::default() }, reported)
                .into_string()
        };
        assert!(
            advice("none", Some("Install `crun`.")).contains("Install <code>crun</code>. Then run")
        );
        assert!(
            advice("owner", None).contains("--containers renters")
                && advice("none", None).contains("prints the reason")
        );
        assert_eq!(advice("renters", Some("An old report.")), "");
    }
}
