//! What an account has ordered and rented: why an order waits, and until when a rent runs.

use crate::{
    capability::{CONTAINERS, PROGRAMS, RENTABLE},
    ending,
    html::{Html, html},
    money,
    parts::{self, badge, fold, paragraph, stack},
    problem::Result,
    site::ask,
    units,
    visit::{Visit, optional},
    widgets::{self, Weight},
};
use matrixai_proto::v1::{self, market_client::MarketClient};

/// Orders, and rents, that a page shows.
const SHOWN: usize = 20;
/// How long the account page reports a rent that ended without its renter's doing, and how many of them.
const NOTICE_MS: u64 = 86_400_000;
const NOTICES_MAX: usize = 5;

/// The rents that the visitor pays for now, and his orders that wait.
pub(super) async fn open(visit: &Visit, found: &v1::ListOrdersReply) -> Result<Html> {
    let running: Vec<_> = found.agreements.iter().filter(|of| of.closed_ms == 0 && visit.is_own(&of.buyer)).collect();
    let mut rows = Html::default();
    for agreement in running.iter().take(SHOWN) {
        let request = v1::ExplainMachineRequest { machine: agreement.machine.clone() };
        let machine = ask!(visit.site, MarketClient.explain_machine, request)?.machine.unwrap_or_default();
        rows.push(rent(visit, agreement, &machine));
    }
    for order in found.orders.iter().take(SHOWN) {
        rows.push(waiting(visit, order).await?);
    }
    let unseen = running.len().saturating_sub(SHOWN) + found.orders.len().saturating_sub(SHOWN);
    let since_ms = visit.query.number("since").unwrap_or(0);
    let missed = visit
        .query
        .id("offer")
        .is_ok_and(|offer| !found.agreements.iter().any(|of| of.offer == offer && of.matched_ms >= since_ms));
    let missed = missed.then(|| html("<p class=\"error\">You did not get that machine: it was taken meanwhile, its price has risen, or it no longer runs what its page showed. Nothing was paid.</p>", &[]));
    let list = match rows.is_empty() {
        true => html("<p class=\"empty\">You rent nothing now. <a href=\"/\">To the market</a></p>", &[]),
        false => html(
            "<ul class=\"rows\">{}</ul>{}",
            &[
                &rows,
                &(unseen > 0)
                    .then(|| parts::note(&html("{} more: <code>matrixai order list</code> shows all.", &[&unseen]))),
            ],
        ),
    };
    let is_recent =
        |of: &&v1::Agreement| visit.is_own(&of.buyer) && of.closed_ms.saturating_add(NOTICE_MS) > visit.status.now_ms;
    let notice = |of: &v1::Agreement| {
        Some(html(
            "<p class=\"notice\">Machine {}: {}</p>",
            &[&parts::machine_link(&of.machine), &cut_short(of, true)?],
        ))
    };
    let notices = found.agreements.iter().filter(is_recent).filter_map(notice).take(NOTICES_MAX).collect();
    Ok(stack([missed.unwrap_or_default(), notices, list]))
}

/// Why and when a rent ended before its time without its renter's doing; none for any other rent.
pub(super) fn cut_short(agreement: &v1::Agreement, to_renter: bool) -> Option<Html> {
    let (what, why) = match agreement.closed.as_str() {
        "" | "completed" | "buyer" => return None,
        "seller" if to_renter => ("The owner ended this rental", ""),
        "seller" => ("You ended this rental", ""),
        "provider_lost" => ("This rental ended", ", because the machine was disconnected for too long"),
        "never_started" => ("This rental ended", ", because the machine never started it"),
        "proof_rejected" => ("This rental ended", ", because the machine reported a wrong result"),
        "revoked" => ("This rental ended", ", because the machine was removed from the network"),
        "interrupted" => ("This rental ended", ", because an order that pays more took the machine"),
        _ if agreement.fault == "provider" => ("This rental ended", " through the machine's fault"),
        _ => ("This rental ended early", ""),
    };
    Some(html("{} at {}{}.", &[&what, &parts::moment(agreement.closed_ms), &why]))
}

/// The cost of ending a rental now, and the button that ends it.
pub(super) fn end_form(visit: &Visit, agreement: &v1::Agreement) -> Html {
    stack([
        paragraph(&ending::to_buyer(agreement, visit.status.now_ms, money::rounded)),
        widgets::button(visit, "end-rent", ("agreement", &agreement.id), (Weight::Grave, "End the rent")),
    ])
}

/// A running rent as an item of a list.
pub(super) fn rent(visit: &Visit, agreement: &v1::Agreement, machine: &v1::Machine) -> Html {
    let (id, end) = (hex::encode(&agreement.id), end_form(visit, agreement));
    html(
        "<li id=\"a{}\"><p><span class=\"what\">{}</span> {}<br>Yours until {} for {} an hour. So far {} of the {} that are set aside. It runs {}.</p>\
         <p><a class=\"button\" href=\"/jobs/new?machine={}\">Run a program on it</a></p>{}</li>",
        &[
            &id,
            &super::hardware::link(machine),
            &badge(if agreement.started_ms == 0 { "waiting" } else { "rented" }),
            &parts::moment(agreement.end_ms),
            &units::mai(&agreement.price_per_hour),
            &units::mai(&agreement.earned),
            &units::mai(&agreement.held),
            &super::hardware::uses(machine),
            &hex::encode(&machine.id),
            &fold(&format!("end{id}"), "Give it back", &end),
        ],
    )
}

async fn waiting(visit: &Visit, order: &v1::Order) -> Result<Html> {
    let end = match order.job.is_empty() {
        true => widgets::button(visit, "cancel-order", ("order", &order.id), (Weight::Second, "Take the order back")),
        false => paragraph(&html("It is for job {}.", &[&parts::job_link(&order.job)])),
    };
    Ok(html(
        "<li id=\"o{}\"><p><span class=\"what\">An order for {}</span> {}<br>For {}, at {} an hour at most. It waits until {}.</p>{}{}</li>",
        &[
            &hex::encode(&order.id),
            &units::count(order.machines, "machine"),
            &badge("waiting"),
            &units::seconds(order.duration_s),
            &units::mai(&order.price_limit),
            &parts::moment(order.expires_ms),
            &why(visit, &order.id).await?,
            &end,
        ],
    ))
}

/// Why an order waits, and what would change that; nothing for one that does not wait. A job's has the job's id.
pub(super) async fn why(visit: &Visit, order: &[u8]) -> Result<Html> {
    let request = v1::ExplainOrderRequest { order: order.to_vec() };
    let Some(found) = optional(ask!(visit.site, MarketClient.explain_order, request))? else {
        return Ok(Html::default());
    };
    let failed = found.conditions.iter().filter(|one| one.offers > 0);
    let failed: Html = failed
        .map(|one| {
            html(
                "<li>{}: not met by {}</li>",
                &[
                    &match one.condition.as_str() {
                        RENTABLE => "running renters' containers or programs",
                        CONTAINERS => "running renters' containers",
                        PROGRAMS => "running renters' plain programs",
                        other => other,
                    },
                    &units::count(one.offers, "offer"),
                ],
            )
        })
        .collect();
    let time = || units::seconds(found.to.parse().unwrap_or(0));
    let change = match found.change.as_str() {
        "price_limit" => Some(format!("a price limit of {} an hour", units::mai(&found.to))),
        "total_limit" => Some(format!("a total limit of {}", units::mai(&found.to))),
        "duration" => Some(format!("a rent of {}", time())),
        "interruptible" => Some("machines that may be taken back".to_owned()),
        "start_deadline" => Some(format!("{} for a machine to begin", time())),
        "where" if found.to.is_empty() => Some("no condition".to_owned()),
        "where" => Some(format!("the condition {}", found.to)),
        "machines" => Some(format!("at most {} machines", found.to)),
        _ => None,
    };
    let change = change.map(|change| format!("It would match now with {change}, for {}.", units::mai(&found.cost)));
    Ok(html(
        "<p>{} of {} fit; it takes at least {}. {}</p>{}",
        &[
            &found.fitting,
            &units::count(found.offers, "open offer"),
            &units::count(found.needed, "machine"),
            &change.unwrap_or_else(|| "No single change would match now.".to_owned()),
            &(!failed.is_empty()).then(|| html("<ul class=\"small\">{}</ul>", &[&failed])),
        ],
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renter_learns_of_every_end_but_the_agreed_one_and_their_own() {
        let told = |closed: &str| {
            let agreement = v1::Agreement { closed: closed.to_owned(), closed_ms: 1_000, ..Default::default() };
            cut_short(&agreement, true).map(Html::into_string)
        };
        assert!(told("seller").is_some_and(|text| text.starts_with("The owner ended this rental at <time")));
        for closed in ["provider_lost", "never_started", "proof_rejected", "revoked", "interrupted"] {
            assert!(told(closed).is_some_and(|text| text.contains(", because ")), "{closed}");
        }
        assert_eq!(["", "completed", "buyer"].map(told), [None, None, None]);
    }
}
