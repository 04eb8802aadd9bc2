//! An account's waiting orders and active rentals, with the reason why each order waits and the end
//! time of each rental.

use crate::{
    capability::{CONTAINERS, PROGRAMS, RENTABLE},
    components::{self, badge, collapsible, paragraph, stack},
    html::{Html, html},
    problem::Result,
    request_context::{RequestContext, optional},
    roles::Role,
    site::ask,
    termination, units,
    widgets::{self, ButtonStyle},
};
use matrixai_proto::v1::{self, market_client::MarketClient};
use matrixai_protocol::money;

/// The maximum number of waiting orders, and of active rentals, that a web page shows.
const SHOWN: usize = 20;
/// How long the account page reports a rental that was ended by someone other than the renter, and
/// the maximum number of such notices.
const NOTICE_MS: u64 = 86_400_000;
const NOTICES_MAX: usize = 5;

/// Renders the visitor's active rentals and waiting orders.
pub(super) async fn active_list(
    context: &RequestContext,
    found: &v1::ListOrdersReply,
) -> Result<Html> {
    let running: Vec<_> = found
        .agreements
        .iter()
        .filter(|rental| rental.closed_ms == 0 && context.is_own(&rental.buyer))
        .collect();
    let mut rows = Html::default();
    for agreement in running.iter().take(SHOWN) {
        let request = v1::ExplainMachineRequest { machine: agreement.machine.clone() };
        let machine =
            ask!(context.site, MarketClient.explain_machine, request)?.machine.unwrap_or_default();
        rows.push(rental_item(context, agreement, &machine));
    }
    for order in found.orders.iter().take(SHOWN) {
        rows.push(order_item(context, order).await?);
    }
    let unseen = running.len().saturating_sub(SHOWN) + found.orders.len().saturating_sub(SHOWN);
    let since_ms = context.query.number("since").unwrap_or(0);
    let missed = context.query.id("offer").is_ok_and(|offer| {
        !found
            .agreements
            .iter()
            .any(|rental| rental.offer == offer && rental.matched_ms >= since_ms)
    });
    let missed = missed.then(|| {
        html(
            "<p class=\"error\">You did not get that machine. Someone else rented it first, its \
             price rose, or it no longer supports what its page showed. Nothing was paid.</p>",
            &[],
        )
    });
    let list = match rows.is_empty() {
        true => html(
            "<p class=\"empty\">You have no active rentals. <a href=\"/\">Go to the market</a></p>",
            &[],
        ),
        false => html(
            "<ul class=\"rows\">{}</ul>{}",
            &[
                &rows,
                &(unseen > 0).then(|| {
                    components::note(&html(
                        "{} more are not shown. <code>matrixai order list</code> lists them all.",
                        &[&unseen],
                    ))
                }),
            ],
        ),
    };
    let is_recent = |rental: &&v1::Agreement| {
        context.is_own(&rental.buyer)
            && rental.closed_ms.saturating_add(NOTICE_MS) > context.status.now_ms
    };
    let notice = |rental: &v1::Agreement| {
        Some(html(
            "<p class=\"notice\">Machine {}: {}</p>",
            &[&components::machine_link(&rental.machine), &early_end_notice(rental, true)?],
        ))
    };
    let notices =
        found.agreements.iter().filter(is_recent).filter_map(notice).take(NOTICES_MAX).collect();
    // The ledger's list does not say which member has placed an order.
    let is_limited = !rows.is_empty() && Role::of(context.member()) == Role::Submit;
    let limited =
        is_limited.then(|| Role::Admin.needed_to("change the rentals and orders of others"));
    Ok(stack([missed.unwrap_or_default(), notices, list, limited.unwrap_or_default()]))
}

/// Describes why and when a rental ended early. Returns `None` if it is still active, completed
/// normally or was ended by the renter.
pub(super) fn early_end_notice(agreement: &v1::Agreement, to_renter: bool) -> Option<Html> {
    let (what, reason) = match agreement.closed.as_str() {
        "" | "completed" | "buyer" => return None,
        "seller" if to_renter => ("The owner ended this rental", ""),
        "seller" => ("You ended this rental", ""),
        "provider_lost" => {
            ("This rental ended", ", because the machine was disconnected for too long")
        }
        "never_started" => ("This rental ended", ", because the machine never started it"),
        "proof_rejected" => ("This rental ended", ", because the machine reported a wrong result"),
        "revoked" => ("This rental ended", ", because the machine was removed from the network"),
        "interrupted" => ("This rental ended", ", because a higher-paying order preempted it"),
        _ if agreement.fault == "provider" => {
            ("This rental ended", " because of a fault of the machine")
        }
        _ => ("This rental ended early", ""),
    };
    Some(html("{} at {}{}.", &[&what, &components::timestamp(agreement.closed_ms), &reason]))
}

/// Renders the cost of ending a rental now, and the button that ends it.
pub(super) fn end_form(context: &RequestContext, agreement: &v1::Agreement) -> Html {
    let form = stack([
        paragraph(&termination::buyer_warning(agreement, context.status.now_ms, money::rounded)),
        widgets::button(
            context,
            "end-rent",
            ("agreement", &agreement.id),
            (ButtonStyle::Danger, "End the rental"),
        ),
    ]);
    context.restricted(Role::Submit, "end a rental", form)
}

/// Renders the form that extends a rental. Each choice holds a duration and its maximum cost.
fn extension_form(context: &RequestContext, agreement: &v1::Agreement) -> Html {
    let option = |seconds: u64| {
        // The reserved amount includes the fee. The rent and the fee are each rounded up.
        let share = money::units(&agreement.held).saturating_mul(seconds.into());
        let cost = share.div_ceil(agreement.duration_s.max(1).into()).saturating_add(2);
        let label = format!("{} for {} MAI", units::seconds(seconds), money::rounded(cost));
        (format!("{seconds}:{cost}"), label)
    };
    let options = widgets::RENTAL_DURATIONS_S.map(option);
    let hidden = [("agreement", &*hex::encode(&agreement.id)), ("next", context.request.path())];
    let fields = widgets::select("Additional time", ("extension", &options[1].0), &options);
    widgets::form(
        "/do/extend-rent",
        &hidden,
        &fields,
        (ButtonStyle::Secondary, "Extend the rental"),
    )
}

/// Renders an active rental as a list item.
pub(super) fn rental_item(
    context: &RequestContext,
    agreement: &v1::Agreement,
    machine: &v1::Machine,
) -> Html {
    let (id, end) = (hex::encode(&agreement.id), end_form(context, agreement));
    let extension =
        context.restricted(Role::Submit, "extend a rental", extension_form(context, agreement));
    html(
        "<li id=\"a{}\"><p><span class=\"what\">{}</span> {}<br>Rented until {} at {} per hour. \
         You have used {} of the reserved {}. The machine supports {}.</p><p><a class=\"button\" \
         href=\"/jobs/new?machine={}\">Run a program on it</a></p>{}{}</li>",
        &[
            &id,
            &super::hardware::link(machine),
            &badge(if agreement.started_ms == 0 { "waiting" } else { "rented" }),
            &components::timestamp(agreement.end_ms),
            &units::mai(&agreement.price_per_hour),
            &units::mai(&agreement.earned),
            &units::mai(&agreement.held),
            &super::hardware::capabilities(machine),
            &hex::encode(&machine.id),
            &collapsible(&format!("extend{id}"), "Extend this rental", &extension),
            &collapsible(&format!("end{id}"), "End this rental", &end),
        ],
    )
}

async fn order_item(context: &RequestContext, order: &v1::Order) -> Result<Html> {
    let end = match order.job.is_empty() {
        true if !context.permits(Role::Submit) => Role::Submit.needed_to("cancel an order"),
        true => widgets::button(
            context,
            "cancel-order",
            ("order", &order.id),
            (ButtonStyle::Secondary, "Cancel the order"),
        ),
        false => {
            paragraph(&html("This order belongs to job {}.", &[&components::job_link(&order.job)]))
        }
    };
    Ok(html(
        "<li id=\"o{}\"><p><span class=\"what\">An order for {}</span> {}<br>The order is for {} \
         at up to {} per hour, and expires at {}.</p>{}{}</li>",
        &[
            &hex::encode(&order.id),
            &units::count(order.machines, "machine"),
            &badge("waiting"),
            &units::seconds(order.duration_s),
            &units::mai(&order.price_limit),
            &components::timestamp(order.expires_ms),
            &wait_reason(context, &order.id).await?,
            &end,
        ],
    ))
}

/// Explains why an order is waiting and which change would let it match. The result is empty for an
/// order that is not waiting. A job's order has the job's id.
pub(super) async fn wait_reason(context: &RequestContext, order: &[u8]) -> Result<Html> {
    let request = v1::ExplainOrderRequest { order: order.to_vec() };
    let Some(found) = optional(ask!(context.site, MarketClient.explain_order, request))? else {
        return Ok(Html::default());
    };
    let failed = found.conditions.iter().filter(|one| one.offers > 0);
    let failed: Html = failed
        .map(|one| {
            html(
                "<li>{}: not met by {}</li>",
                &[
                    &match one.condition.as_str() {
                        RENTABLE => "Runs containers or programs for renters",
                        CONTAINERS => "Runs containers for renters",
                        PROGRAMS => "Runs plain programs for renters",
                        other => other,
                    },
                    &units::count(one.offers, "offer"),
                ],
            )
        })
        .collect();
    let time = || units::seconds(found.to.parse().unwrap_or(0));
    let change = match found.change.as_str() {
        "price_limit" => Some(format!("a price limit of {} per hour", units::mai(&found.to))),
        "total_limit" => Some(format!("a spending limit of {}", units::mai(&found.to))),
        "duration" => Some(format!("a rental duration of {}", time())),
        "interruptible" => Some("interruptible machines".to_owned()),
        "start_deadline" => Some(format!("a start deadline of {}", time())),
        "where" if found.to.is_empty() => Some("no condition".to_owned()),
        "where" => Some(format!("the condition {}", found.to)),
        "machines" => Some(format!("at most {} machines", found.to)),
        _ => None,
    };
    let change = change.map(|change| {
        format!(
            "The order would match now with {change}, at a cost of {}.",
            units::mai(&found.cost)
        )
    });
    Ok(html(
        "<p>{} of {} match, and the order needs at least {}. {}</p>{}",
        &[
            &found.fitting,
            &units::count(found.offers, "open offer"),
            &units::count(found.needed, "machine"),
            &change.unwrap_or_else(|| {
                "No single change to the order would make it match now.".to_owned()
            }),
            &(!failed.is_empty()).then(|| html("<ul class=\"small\">{}</ul>", &[&failed])),
        ],
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renter_learns_of_every_end_but_the_agreed_one_and_their_own() {
        let notice = |closed: &str| {
            let agreement =
                v1::Agreement { closed: closed.to_owned(), closed_ms: 1_000, ..Default::default() };
            early_end_notice(&agreement, true).map(Html::into_string)
        };
        assert!(
            notice("seller")
                .is_some_and(|text| text.starts_with("The owner ended this rental at <time"))
        );
        for closed in ["provider_lost", "never_started", "proof_rejected", "revoked", "interrupted"]
        {
            assert!(notice(closed).is_some_and(|text| text.contains(", because ")), "{closed}");
        }
        assert_eq!(["", "completed", "buyer"].map(notice), [None, None, None]);
    }
}
