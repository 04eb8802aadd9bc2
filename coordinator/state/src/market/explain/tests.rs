//! Property tests on random order books: a suggested change makes the order match, and if none is
//! suggested, no single change does.

use super::*;
use crate::{
    command::market::{CancelOrder, MakeOffer, PlaceOrder},
    context::{Context, MATCH_STEPS_PER_ENTRY_MAX},
    ids::JobId,
    market::{
        book,
        matching::tests::{BUYER, machine, market_of, money, run_matching},
        orders,
    },
    outcome::Outcome,
    rows::market::Fresh,
};
use proptest::prelude::*;

const QUERIES: [&str; 7] = [
    "",
    "cores >= 3",
    "cores > 1 && ram >= 1",
    "cores <= 2 && price <= 0.000000004",
    "cores >= 2 && gpu_ram >= 24",
    "cores == 4",
    "cores in [1, 4] && rent_max >= 1800 && cores != 1",
];
const DURATIONS: [u64; 3] = [600, 1_800, 3_600];

pub(in crate::market) fn run(
    state: &mut State,
    position: u32,
    act: impl FnOnce(&mut State, &mut Context) -> Outcome,
) -> Outcome {
    let mut ctx = Context::new(1, 1);
    ctx.position = position;
    let outcome = act(state, &mut ctx);
    run_matching(state, std::mem::take(&mut ctx.fresh), MATCH_STEPS_PER_ENTRY_MAX);
    outcome
}

fn place(state: &mut State, position: u32, order: &PlaceOrder) -> OrderId {
    match run(state, position, |state, ctx| orders::place(state, ctx, BUYER, order.clone())) {
        Outcome::Done { id: Some(id) } => OrderId(id),
        other @ (Outcome::Done { .. } | Outcome::Refused(_)) => {
            panic!("the order should be valid: {other:?}")
        }
    }
}

/// Cancels order `old` and places `order` instead. Returns the amount held by the resulting
/// agreements if it matches.
fn matches(state: &State, old: OrderId, order: &PlaceOrder) -> Option<Money> {
    let mut state = state.clone();
    run(&mut state, 200, |state, ctx| {
        orders::cancel(state, ctx, BUYER, &CancelOrder { order: old })
    });
    let before = state.trade_count();
    place(&mut state, 201, order);
    let cost = state.agreements().map(|row| row.held).try_fold(Money::ZERO, Money::checked_add);
    (state.trade_count() > before).then_some(cost.unwrap())
}

fn changed(order: &PlaceOrder, change: &OrderChange) -> PlaceOrder {
    let mut order = order.clone();
    match change {
        OrderChange::PriceLimit(limit) => order.price_limit = *limit,
        OrderChange::TotalLimit(limit) => order.total_limit = *limit,
        OrderChange::Duration(duration_s) => order.duration_s = *duration_s,
        OrderChange::Query(query) => order.query = query.clone(),
        OrderChange::Interruptible => order.interruptible = true,
        OrderChange::StartDeadline(start_s) => order.start_deadline_s = Some(*start_s),
        OrderChange::Machines(machines) => (order.machines, order.least) = (*machines, None),
    }
    order
}

/// Returns every possible single change to an order, each more generous than necessary.
fn all_changes(order: &PlaceOrder, clauses: &[Condition]) -> Vec<OrderChange> {
    let much = money(1_000_000);
    let mut all = vec![
        OrderChange::PriceLimit(much),
        OrderChange::TotalLimit(much),
        OrderChange::Interruptible,
    ];
    for left_out in 0..clauses.len() {
        let rest: Vec<String> = clauses
            .iter()
            .enumerate()
            .filter(|(at, _)| *at != left_out)
            .map(|(_, one)| one.to_string())
            .collect();
        all.push(OrderChange::Query(Query::parse(&rest.join(" && ")).unwrap()));
    }
    all.extend([1, 999, 1_000].into_iter().chain(DURATIONS).map(OrderChange::Duration));
    all.extend((1..order.least.unwrap_or(order.machines)).map(OrderChange::Machines));
    all
}

fn offer_of(number: u8, price: u64) -> MakeOffer {
    MakeOffer {
        machine: machine(number),
        price_per_hour: money(price),
        duration_min_s: 1,
        duration_max_s: 3_600,
        expires_ms: 1_000_000,
        disk_gib: None,
        reserve_price: None,
        grace_min: 0,
        buyers: Query::default(),
        by_second: false,
    }
}

fn order_for(query: &str, limit: u64) -> PlaceOrder {
    PlaceOrder {
        machines: 1,
        least: None,
        price_limit: money(limit),
        total_limit: money(20),
        duration_s: 3_600,
        expires_ms: 1_000_000,
        immediate: false,
        offer: None,
        start_deadline_s: None,
        away_s: None,
        query: Query::parse(query).unwrap(),
        interruptible: false,
        prefer: None,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn suggested_change_makes_the_order_match(
        offers in prop::collection::vec((1u8..5, 1u32..5, 1u64..8, 0usize..3, any::<bool>(), any::<bool>(), any::<bool>()), 0..10),
        (machines, least) in (1u32..4).prop_flat_map(|machines| (Just(machines), 1..=machines)),
        limit in 1u64..8,
        total in 1u64..20,
        duration in 0usize..3,
        query in 0usize..QUERIES.len(),
        interruptible: bool,
    ) {
        let owners: Vec<u8> = offers.iter().map(|(owner, ..)| *owner).collect();
        let mut state = market_of(&owners);
        for (number, (owner, cores, price, longest, at_least, online, on_demand)) in (0u8..).zip(offers) {
            let row = state.machines.rows_mut().get_mut(&machine(number)).unwrap();
            (row.inventory.cores, row.online) = (cores, online);
            let duration_min_s = if at_least { 1_000.min(DURATIONS[longest]) } else { 1 };
            let offer = MakeOffer {
                duration_min_s,
                duration_max_s: DURATIONS[longest],
                reserve_price: (!on_demand).then_some(money(9)),
                grace_min: u32::from(!on_demand),
                ..offer_of(number, price)
            };
            let owner = AccountId([owner; 20]);
            let made = run(&mut state, number.into(), |state, ctx| book::make_offer(state, ctx, owner, &offer));
            let done = matches!(made, Outcome::Done { .. });
            prop_assert!(done, "{made:?}");
        }
        let order = PlaceOrder {
            machines,
            least: Some(least),
            total_limit: money(total),
            duration_s: DURATIONS[duration],
            interruptible,
            ..order_for(QUERIES[query], limit)
        };
        let id = place(&mut state, 100, &order);
        prop_assume!(state.trade_count() == 0);
        run_matching(&mut state, Fresh::default(), MATCH_STEPS_PER_ENTRY_MAX);
        let found = state.explain(id).unwrap();
        prop_assert_eq!(found.offers, state.open_offers().count() as u64);
        let dear = state.open_offers().filter(|row| row.price_per_hour > order.price_limit).count() as u64;
        let price = found.conditions.iter().find(|one| one.condition.starts_with("it asks at most")).unwrap();
        prop_assert_eq!(price.offers, dear);
        match &found.change {
            Some((change, cost)) => {
                let held = matches(&state, id, &changed(&order, change));
                prop_assert!(held.is_some_and(|held| held >= *cost), "{change:?} does not match: \
                    {found:?}");
            }
            None => {
                let clauses = if order.query.accepts_all() { &[] } else { order.query.condition().clauses() };
                for change in all_changes(&order, clauses) {
                    let held = matches(&state, id, &changed(&order, &change));
                    prop_assert!(held.is_none(), "{change:?} matches and was not named: {found:?}");
                }
            }
        }
    }
}

#[test]
fn an_order_that_does_not_wait_is_not_explained() {
    assert!(market_of(&[]).explain(OrderId([1; 20])).is_none());
}

/// Dropping the `programs` clause is never suggested, because a machine that does not run the
/// renter's programs would be paid for nothing.
#[test]
fn programs_clause_is_never_dropped() {
    let mut state = market_of(&[7]);
    let owner = AccountId([7; 20]);
    run(&mut state, 0, |state, ctx| book::make_offer(state, ctx, owner, &offer_of(0, 1)));
    let order = order_for("programs == \"renters\"", 5);
    let id = place(&mut state, 100, &order);
    assert_eq!(state.explain(id).unwrap().change, None);
    let (id, array) = (OrderId([9; 20]), JobId([9; 20]));
    run(&mut state, 101, |state, ctx| {
        orders::place_with_id(state, ctx, BUYER, order.clone(), id, Some(array)).unwrap();
        Outcome::DONE
    });
    assert_eq!(state.explain(id).unwrap().change, None);
}
