//! Converts offers, orders, trades and agreements to protobuf messages.

use super::{
    machines::{affiliation, fill_measured_times, machine, reliability},
    paging::{self, Page, Paged},
    requests::{WHOLE_LIST_MAX, id, optional_id, page_size},
};
use crate::records::{List, Lookup, Order, Reader, RecordError};
use matrixai_proto::v1;
use matrixai_state::{
    State,
    agreements::AgreementRow,
    ids::{AccountId, AgreementId, JobId},
    machines::MachineRow,
    market::{
        OfferRow, OfferStatus, OrderRow, TradeRow,
        explain::{ConditionFailures, Explanation, OrderChange},
        listing::{ListedSeller, PAGE_MAX, PriceSuggestion, quantile},
        outlook::{MissedOrder, OfferOutlook, UndercutTrade},
    },
    money::Money,
    records::Content,
};
use std::{cmp::Reverse, collections::BTreeSet};
use tonic::Status;

/// The greatest number of jobs by which a request can filter orders and agreements.
const JOBS_NAMED_MAX: usize = 1_000;

impl Paged for OfferRow {
    fn order(&self) -> Order {
        Order::of_offer(self)
    }

    fn of(content: Content) -> Option<Self> {
        if let Content::Offer(row) = content { Some(*row) } else { None }
    }
}

impl Paged for AgreementRow {
    fn order(&self) -> Order {
        Order::of_agreement(self)
    }

    fn of(content: Content) -> Option<Self> {
        if let Content::Agreement(row) = content { Some(*row) } else { None }
    }
}

/// Returns the available offers, cheapest first. `owner` optionally restricts the list to one account.
pub(crate) fn offers(state: &State, owner: Option<[u8; 20]>) -> Vec<v1::Offer> {
    let wanted = |row: &&OfferRow| owner.is_none_or(|owner| row.owner == AccountId(owner));
    state
        .available_offers()
        .filter(wanted)
        .take(WHOLE_LIST_MAX)
        .map(|row| offer(state, row))
        .collect()
}

/// Returns a page of the available offers, cheapest first, or with `all` of every offer ever made, newest
/// first.
///
/// # Errors
/// Fails for an invalid owner or cursor, and while this coordinator is fetching records.
pub(crate) fn offer_list(
    reader: &Reader<'_>,
    request: &v1::ListOffersRequest,
) -> Result<v1::ListOffersReply, Status> {
    let (view, owner) = (reader.view(), optional_id("owner", &request.owner)?);
    if !request.all {
        let (rows, next_cursor) = paging::resident_page(
            view.available_offers().filter(|row| owner.is_none_or(|owner| row.owner.0 == owner)),
            |row| place_in_book(row.price_per_hour.units(), row.sequence),
            (&request.cursor, page_size(request.limit)),
        )?;
        let offers = rows.into_iter().map(|row| offer(view, row)).collect();
        return Ok(v1::ListOffersReply { offers, next_cursor });
    }
    let Page { state, rows, next_cursor } = paging::page(
        reader,
        (view.offers(), Some(List::Offers(owner))),
        |row| owner.is_none_or(|owner| row.owner.0 == owner),
        (&request.cursor, page_size(request.limit)),
    )?;
    Ok(v1::ListOffersReply {
        offers: rows.iter().map(|row| offer(&state, row)).collect(),
        next_cursor,
    })
}

/// Returns bytes that sort like the offers or orders in the book, by a rank of their price and then by age.
fn place_in_book(rank: u128, sequence: u64) -> [u8; 24] {
    let mut place = [0; 24];
    place[..16].copy_from_slice(&rank.to_be_bytes());
    place[16..].copy_from_slice(&sequence.to_be_bytes());
    place
}

fn offer(state: &State, row: &OfferRow) -> v1::Offer {
    v1::Offer {
        id: row.id.0.to_vec(),
        machine: row.machine.0.to_vec(),
        owner: row.owner.0.to_vec(),
        price_per_hour: row.price_per_hour.to_string(),
        duration_min_s: row.duration_min_s,
        duration_max_s: row.duration_max_s,
        expires_ms: row.expires_ms,
        status: row.status.as_str().to_owned(),
        made_ms: row.created_ms,
        reliability: state.machine(row.machine).map(|machine| reliability(machine.reliability)),
        disk_gib: row.disk_gib.unwrap_or(0),
        reserve_price: row.interruption.map(|of| of.reserve_price.to_string()).unwrap_or_default(),
        grace_min: row.interruption.map_or(0, |of| of.grace_min),
        buyers: row.buyers.to_string(),
        by_second: state.is_by_second(row.id),
        affiliation: affiliation(state, row.owner),
    }
}

/// Describes a machine with its current activity, its offers and its current rental.
pub(crate) fn explained_machine(state: &State, row: &MachineRow) -> v1::ExplainMachineReply {
    let mut shown = machine(state, row);
    fill_measured_times(state, std::iter::once(&mut shown));
    let lasts = |of: &&OfferRow| {
        of.machine == row.id && matches!(of.status, OfferStatus::Open | OfferStatus::Rented)
    };
    let mut offers: Vec<&OfferRow> = state.offers().filter(lasts).collect();
    offers.sort_by_key(|of| of.price_per_hour);
    v1::ExplainMachineReply {
        machine: Some(shown),
        done_e6: None,
        sentences: state.explain_machine(row),
        offers: offers.into_iter().take(PAGE_MAX).map(|of| offer(state, of)).collect(),
        agreement: row.agreement.and_then(|id| state.agreement(id)).map(|of| agreement(state, of)),
    }
}

/// Returns the newest trades, optionally of one machine, newest first.
pub(crate) fn trades(state: &State, machine: Option<[u8; 20]>, limit: usize) -> Vec<v1::Trade> {
    let wanted =
        state.trades().rev().filter(|row| machine.is_none_or(|machine| row.machine.0 == machine));
    wanted.take(limit).map(trade).collect()
}

fn trade(row: &TradeRow) -> v1::Trade {
    v1::Trade {
        job: row.job.map(|job| job.0.to_vec()).unwrap_or_default(),
        offer: row.offer.0.to_vec(),
        machine: row.machine.0.to_vec(),
        buyer: row.buyer.0.to_vec(),
        seller: row.seller.0.to_vec(),
        price_per_hour: row.price_per_hour.to_string(),
        matched_ms: row.matched_ms,
        order: row.order.0.to_vec(),
    }
}

/// Returns a page of the open orders (highest price limit first) and one of the agreements (newest first),
/// optionally only those to which one account is a party, or those of some jobs.
///
/// # Errors
/// Fails for an invalid account, job or cursor, and while this coordinator is fetching records.
pub(crate) fn orders(
    reader: &Reader<'_>,
    request: &v1::ListOrdersRequest,
) -> Result<v1::ListOrdersReply, Status> {
    let (state, account) =
        (reader.view(), optional_id("account", &request.account)?.map(AccountId));
    if request.jobs.len() > JOBS_NAMED_MAX {
        return Err(Status::invalid_argument("a request can name at most 1,000 jobs"));
    }
    let jobs = request.jobs.iter().map(|job| id("job", job).map(JobId));
    let jobs: BTreeSet<JobId> = jobs.collect::<Result<_, _>>()?;
    let is_listed = |row: &&OrderRow| {
        account.is_none_or(|account| row.buyer == account)
            && (jobs.is_empty() || row.job.or(row.array).is_some_and(|job| jobs.contains(&job)))
    };
    let mut orders: Vec<&OrderRow> = state.orders().filter(is_listed).collect();
    orders.sort_unstable_by_key(|row| (Reverse(row.price_limit), row.sequence));
    let (orders, next_orders_cursor) = paging::resident_page(
        orders.into_iter(),
        |row| place_in_book(!row.price_limit.units(), row.sequence),
        (&request.orders_cursor, page_size(request.limit)),
    )?;
    let is_selected = |row: &AgreementRow| {
        account.is_none_or(|account| row.buyer == account || row.seller == account)
            && (request.all || row.closed.is_none())
    };
    let list = request.all.then(|| List::Agreements(account.map(|of| of.0)));
    let size = (request.cursor.as_slice(), page_size(request.limit));
    let Page { state, rows, next_cursor } = if jobs.is_empty() {
        paging::page(reader, (state.agreements(), list), is_selected, size)?
    } else {
        let (state, ids) = rentals_of_jobs(reader, &jobs)?;
        let rows = ids.into_iter().filter_map(|id| state.agreement(id));
        let page = paging::page(reader, (rows, None), is_selected, size)?;
        Page { state, ..page }
    };
    Ok(v1::ListOrdersReply {
        orders: orders.into_iter().map(order).collect(),
        agreements: rows.iter().map(|row| agreement(&state, row)).collect(),
        next_cursor,
        next_orders_cursor,
    })
}

/// Returns the agreements that these jobs have made, and a copy of the view that also has the retired ones.
/// The rows in lost records are left out, as in every other list.
fn rentals_of_jobs(
    reader: &Reader<'_>,
    jobs: &BTreeSet<JobId>,
) -> Result<(State, Vec<AgreementId>), RecordError> {
    let (view, mut ids) = (reader.view(), Vec::new());
    for job in jobs {
        if view.is_resident(*job) {
            ids.extend(view.job_rentals(*job));
            continue;
        }
        // Each job gets its own copy, so that only one job's rows are in memory at a time.
        let mut copy = view.clone();
        match reader.restore_job(&mut copy, *job) {
            Ok(_) | Err(RecordError::Lost) => ids.extend(copy.job_rentals(*job)),
            Err(error) => return Err(error),
        }
    }
    let mut state = view.clone();
    for id in ids.iter().filter(|id| view.agreement(**id).is_none()) {
        match reader.restore(&mut state, Lookup::Market, id.0) {
            Ok(()) | Err(RecordError::Lost) => {}
            Err(error) => return Err(error),
        }
    }
    Ok((state, ids))
}

/// Converts a rentable machine or pool to a listing.
pub(crate) fn listing(state: &State, seller: &ListedSeller<'_>) -> v1::Listing {
    let listed = seller.best;
    v1::Listing {
        offer: Some(offer(state, listed.offer)),
        machine: Some(machine(state, listed.machine)),
        price_of_speed: listed.price_of_speed.map(|price| price.to_string()).unwrap_or_default(),
        pool: pool_capacity(state, seller),
    }
}

fn pool_capacity(state: &State, seller: &ListedSeller<'_>) -> Option<v1::PoolCapacity> {
    let members = || seller.others.iter().chain([&seller.best]);
    let best_value = members().filter_map(|listed| listed.price_of_speed).min();
    let mut pool = v1::PoolCapacity {
        reliability: Some(reliability(seller.pool?.reliability)),
        min_price_of_speed: best_value.map(|price| price.to_string()).unwrap_or_default(),
        ..Default::default()
    };
    for listed in members() {
        let v1::Machine { programs, features, .. } = machine(state, listed.machine);
        let (features, ops_per_s) = (features.unwrap_or_default(), listed.speed.unwrap_or(0));
        pool.machines += 1;
        pool.container_machines += u32::from(features.containers == "renters");
        pool.program_machines += u32::from(programs == "renters");
        pool.inference_machines += u32::from(features.inference);
        pool.cores += u64::from(listed.machine.inventory.cores);
        pool.ram_bytes = pool.ram_bytes.saturating_add(listed.machine.inventory.ram_bytes);
        pool.gpus += u64::from(features.gpus);
        pool.ops_per_s = pool.ops_per_s.saturating_add(ops_per_s);
        pool.max_ops_per_s = pool.max_ops_per_s.max(ops_per_s);
    }
    Some(pool)
}

/// Converts a price suggestion, which is based on comparable machines, to its protobuf form.
pub(crate) fn suggestion(found: &PriceSuggestion) -> v1::SuggestPriceReply {
    v1::SuggestPriceReply {
        speed: found.speed,
        price_per_hour: found.price().map(|price| price.to_string()).unwrap_or_default(),
        asked: Some(quantiles(&found.asked)),
        agreed: Some(quantiles(&found.agreed)),
    }
}

fn quantiles(prices: &[Money]) -> v1::PriceQuantiles {
    let at = |percent| quantile(prices, percent).map(|price| price.to_string()).unwrap_or_default();
    v1::PriceQuantiles {
        count: u32::try_from(prices.len()).unwrap_or(u32::MAX),
        p10: at(10),
        p25: at(25),
        p50: at(50),
        p75: at(75),
        p90: at(90),
    }
}

/// Converts the explanation of how an offer compares with the orders in the market.
pub(crate) fn outlook(found: OfferOutlook) -> v1::ExplainOfferReply {
    let (price, order) = found.winning.unzip();
    let lost = found.lost.into_iter().map(|MissedOrder { order, price_limit, conditions }| {
        v1::LostOrder { order: order.0.to_vec(), price_limit: price_limit.to_string(), conditions }
    });
    v1::ExplainOfferReply {
        orders: found.orders,
        conditions: found.conditions.into_iter().map(failed).collect(),
        lost: lost.collect(),
        taken: found.taken.into_iter().map(taken).collect(),
        winning_price: price.map(|price| price.to_string()).unwrap_or_default(),
        winning_order: order.map(|order| order.0.to_vec()).unwrap_or_default(),
        earned_a_day: Some(quantiles(&found.daily)),
    }
}

fn taken(of: UndercutTrade) -> v1::TakenOrder {
    v1::TakenOrder {
        order: of.order.0.to_vec(),
        price_per_hour: of.price_per_hour.to_string(),
        matched_ms: of.matched_ms,
    }
}

fn failed(one: ConditionFailures) -> v1::FailedCondition {
    v1::FailedCondition {
        condition: one.condition,
        offers: one.offers,
        undefined: one.undefined,
        alone: one.alone,
    }
}

fn order(row: &OrderRow) -> v1::Order {
    v1::Order {
        id: row.id.0.to_vec(),
        job: row.job.map(|job| job.0.to_vec()).unwrap_or_default(),
        buyer: row.buyer.0.to_vec(),
        machines: row.wanted,
        least: row.least,
        price_limit: row.price_limit.to_string(),
        total_limit: row.money.to_string(),
        duration_s: row.duration_s,
        query: row.query.to_string(),
        expires_ms: row.due_ms,
        interruptible: row.interruptible,
        prefer: row.prefer.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}

fn agreement(state: &State, row: &AgreementRow) -> v1::Agreement {
    let now_ms = state.now_ms();
    v1::Agreement {
        id: row.id.0.to_vec(),
        order: row.order.0.to_vec(),
        offer: row.offer.0.to_vec(),
        machine: row.machine.0.to_vec(),
        buyer: row.buyer.0.to_vec(),
        seller: row.seller.0.to_vec(),
        price_per_hour: row.price_per_hour.to_string(),
        held: row.held.to_string(),
        earned: row.earned(now_ms).to_string(),
        fees: row.fees.to_string(),
        matched_ms: row.matched_ms,
        end_ms: row.end_ms,
        closed_ms: row.closed_ms,
        closed: row.closed.map(|reason| reason.as_str().to_owned()).unwrap_or_default(),
        online_ms: row.earned_ms(now_ms),
        by_second: state.is_by_second(row.offer),
        fault: state.fault_of(row).map(|fault| fault.as_str().to_owned()).unwrap_or_default(),
        duration_s: row.duration_s,
        started_ms: row.started_ms.unwrap_or(0),
        again: row.reorder.map(|order| order.0.to_vec()).unwrap_or_default(),
        paid: row.paid.to_string(),
        locked: row.locked_at(now_ms).to_string(),
        returned: row.returned.to_string(),
        pay_ms: row.pay_ms.unwrap_or(0),
        notice_ms: row.next.map_or(0, |next| next.at_ms),
        waits: state.machine(row.machine).is_some_and(|machine| {
            row.closed.is_none() && machine.agreement.is_some_and(|present| present != row.id)
        }),
    }
}

/// Converts the explanation of why a rental order is still unfilled to its protobuf form.
pub(crate) fn explanation(found: Explanation) -> v1::ExplainOrderReply {
    let (change, cost) = found.change.unzip();
    let (change, to) = match change {
        None => ("", String::new()),
        Some(OrderChange::PriceLimit(limit)) => ("price_limit", limit.to_string()),
        Some(OrderChange::TotalLimit(limit)) => ("total_limit", limit.to_string()),
        Some(OrderChange::Duration(duration_s)) => ("duration", duration_s.to_string()),
        Some(OrderChange::Interruptible) => ("interruptible", "true".to_owned()),
        Some(OrderChange::StartDeadline(start_s)) => ("start_deadline", start_s.to_string()),
        Some(OrderChange::Query(query)) => ("where", query.to_string()),
        Some(OrderChange::Machines(machines)) => ("machines", machines.to_string()),
    };
    v1::ExplainOrderReply {
        offers: found.offers,
        fitting: found.fitting,
        machines: found.machines,
        needed: found.needed,
        conditions: found.conditions.into_iter().map(failed).collect(),
        change: change.to_owned(),
        to,
        cost: cost.map(|cost| cost.to_string()).unwrap_or_default(),
    }
}
