//! Unit tests of matching: prices, work budgets and the backlog.

use super::*;
use crate::{
    closing::CloseReason,
    command::{
        arrays::Programs,
        market::{MakeOffer, PlaceOrder, SubmitTraining},
    },
    ids::{AccountId, MachineId},
    jobs,
    market::book,
    outcome::Outcome,
    rows::{
        jobs::JobState,
        machines::{Inventory, MachineRow, PauseState},
        market::OrderTerms,
        power::{PowerRow, SpeedRow},
        reliability::Reliability,
    },
};
use matrixai_proto::v1;
use matrixai_protocol::{
    drilling::Kernel,
    spec::{Model, PerceptronSpec, TrainingSpec},
};
use proptest::prelude::*;
use prost::Message;
use std::collections::BTreeSet;

pub(in crate::market) const BUYER: AccountId = AccountId([9; 20]);

pub(in crate::market) fn money(units: u64) -> Money {
    Money::minor(units.into()).unwrap()
}

/// Returns the genesis state of a network with one coordinator.
pub(in crate::market) fn empty() -> State {
    let node = v1::GenesisNode { id: 1, key: vec![1; 32], grpc: "g:1".into(), web: "w:1".into() };
    let genesis = v1::Genesis {
        format: 1,
        network: "test".into(),
        nodes: vec![node],
        faucet_daily: "0".into(),
        faucet_total: "0".into(),
        beat_ms: 1,
        r0: vec![0; 32],
        machine_timeout_ms: 1,
        epoch_beats: 1,
        ..v1::Genesis::default()
    };
    State::genesis(&genesis.encode_to_vec()).unwrap()
}

/// Returns a market with a rich buyer and one measured machine for each listed owner.
pub(in crate::market) fn market_of(owners: &[u8]) -> State {
    let mut state = empty();
    let mut buyer = crate::rows::accounts::AccountRow::new(
        BUYER,
        None,
        crate::rows::accounts::AccountRole::User,
        0,
    );
    buyer.balance = Money::MAX;
    state.accounts.open(buyer);
    for (number, owner) in (0u8..).zip(owners) {
        let (id, owner) = (machine(number), AccountId([*owner; 20]));
        let row = MachineRow {
            id,
            key: [number; 32],
            owner,
            inventory: Inventory { cores: 1, ram_bytes: 1 << 30, ..Inventory::default() },
            enrolled_ms: 0,
            online: true,
            seen_ms: 0,
            round_trip_us: 0,
            network_bytes_per_s: 0,
            revoked: false,
            suspended: false,
            until_answered: false,
            pause: PauseState::default(),
            programs: Programs::None,
            undrilled: false,
            job: None,
            agreement: None,
            reliability: Reliability::default(),
            attested: Vec::new(),
            slot: None,
        };
        state.machines.add(row);
        let speed = SpeedRow { samples: vec![1_000; 5], verified: 5 };
        state
            .power
            .put(id, PowerRow { speeds: [(Kernel::Fgemm, speed)].into(), ..PowerRow::default() });
    }
    state
}

pub(in crate::market) fn machine(number: u8) -> MachineId {
    MachineId([number; 20])
}

/// Returns a separate context for a command, as if it came in its own envelope.
fn context(state: &State, budget: u32) -> Context {
    let mut ctx = Context::new(1, 1);
    ctx.position = u32::try_from(state.head.book_sequence()).unwrap();
    ctx.match_budget = budget;
    ctx
}

/// Runs the matching of offers and orders for one log entry with the given work budget.
pub(in crate::market) fn run_matching(state: &mut State, fresh: Fresh, budget: u32) {
    let mut ctx = context(state, budget);
    ctx.fresh = fresh;
    try_match(state, &mut ctx);
    assert!(ctx.fresh.is_empty());
}

fn offer(state: &mut State, number: u8, price: u64) -> Fresh {
    let mut ctx = context(state, u32::MAX);
    let owner = state.machines.get(&machine(number)).unwrap().owner;
    let offer = MakeOffer {
        machine: machine(number),
        price_per_hour: money(price),
        duration_min_s: 1,
        duration_max_s: 3_600,
        expires_ms: 1_000_000,
        disk_gib: None,
        reserve_price: None,
        grace_min: 0,
        buyers: crate::market::query::Query::default(),
        by_second: false,
    };
    assert!(matches!(book::make_offer(state, &mut ctx, owner, &offer), Outcome::Done { .. }));
    ctx.fresh
}

fn submit(state: &mut State, machines: u32, limit: u64) -> (JobId, Fresh) {
    submit_where(state, machines, limit, "")
}

fn submit_where(state: &mut State, machines: u32, limit: u64, query: &str) -> (JobId, Fresh) {
    let mut ctx = context(state, u32::MAX);
    let spec = TrainingSpec {
        dataset: [0; 32],
        dataset_bytes: 1,
        model: Model::Perceptron(PerceptronSpec {
            features: 1,
            classes: 2,
            feature_scale: 1,
            validate_every: 2,
            hidden: Vec::new(),
            learning_rate_e6: 1,
            momentum_e6: 0,
            weight_decay_e6: 0,
            clip_norm_e6: 0,
            target_e6: 0,
        }),
        batch: 1,
        virtual_workers: 1,
        rounds: 1,
        steps_per_round: 1,
        outer_rate_e6: 1,
        outer_momentum_e6: 0,
        seed: 0,
        spot_checks: 0,
        sync: Default::default(),
    };
    let order = OrderTerms {
        machines,
        price_limit: money(limit),
        total_limit: money(1_000_000),
        duration_s: 3_600,
        start_deadline_s: 0,
        query: Query::parse(query).unwrap(),
    };
    let submit = SubmitTraining {
        in_house: false,
        name: "j".into(),
        spec,
        order,
        vault: None,
        verifier_query: None,
        trust: None,
    };
    let Outcome::Done { id: Some(id) } =
        jobs::submit::submit_training(state, &mut ctx, BUYER, &submit)
    else {
        panic!("the order should be valid")
    };
    (JobId(id), ctx.fresh)
}

proptest! {
    /// Checks against the specification: among all sets of machines with distinct owners within the
    /// limit, an order gets the cheapest, then the oldest.
    #[test]
    fn an_order_gets_the_cheapest_machines(
        offers in prop::collection::vec((0u8..5, 1u64..8), 1..12),
        wanted in 1u32..4,
        limit in 1u64..8,
    ) {
        let owners: Vec<u8> = offers.iter().map(|(owner, _)| *owner).collect();
        let mut state = market_of(&owners);
        for (number, (_, price)) in (0u8..).zip(&offers) {
            offer(&mut state, number, *price);
        }
        let mut cheapest: Vec<(u64, usize, u8)> =
            offers.iter().enumerate().map(|(at, (owner, price))| (*price, at, *owner)).collect();
        cheapest.sort_unstable();
        let mut seen = BTreeSet::new();
        cheapest.retain(|(price, _, owner)| *price <= limit && seen.insert(*owner));
        cheapest.truncate(wanted as usize);
        let distinct = owners.iter().collect::<BTreeSet<_>>().len();
        prop_assume!(distinct >= wanted as usize);

        let (_, fresh) = submit(&mut state, wanted, limit);
        run_matching(&mut state, fresh, MATCH_STEPS_PER_ENTRY_MAX);
        let traded: Vec<(MachineId, Money)> =
            state.market.trades.iter().map(|(_, row)| (row.machine, row.price_per_hour)).collect();
        let all = cheapest.len() == wanted as usize;
        let expected: Vec<(MachineId, Money)> = match all {
            true => cheapest.iter().map(|(price, at, _)| (machine(*at as u8), money(*price))).collect(),
            false => Vec::new(),
        };
        prop_assert_eq!(traded, expected);
        prop_assert_eq!(state.market.orders.is_empty(), all);
    }

    /// Uses a small work budget so that much work is deferred, and compares with a state whose
    /// engine is rebuilt for every entry.
    #[test]
    fn rebuilt_engine_finds_the_same_matches(
        events in prop::collection::vec((0u8..6, 0u8..6, 1u64..6, 1u32..4, 0usize..4), 1..60),
        budget in 1u32..12,
    ) {
        assert_rebuilt_engine_agrees(&events, budget);
    }
}

/// A random market event: its kind, the machine, the price, the number of machines and the query
/// index.
type MarketEvent = (u8, u8, u64, u32, usize);

/// Asserts that a state whose engine is rebuilt for every entry stays equal to one that keeps its
/// engine.
fn assert_rebuilt_engine_agrees(events: &[MarketEvent], budget: u32) {
    let mut state = market_of(&[1, 2, 3, 4, 5, 6]);
    let queries = [
        "",
        "cores == 1",
        "price <= 0.000000003",
        "machine != \"0000000000000000000000000000000000000000\"",
    ];
    for &(kind, number, price, machines, query) in events {
        let mut view = state.clone();
        for state in [&mut state, &mut view] {
            let fresh = match kind {
                0 | 1 if state.market.machine_offers.len() < 12 => offer(state, number, price),
                2 | 3 => submit_where(state, machines, price, queries[query]).1,
                4 => cancel_first(state),
                _ => Fresh::default(),
            };
            run_matching(state, fresh, budget);
        }
        assert_eq!(state.part_hashes(), view.part_hashes());
    }
    // Once the budget suffices, no work is left: a pass over all orders finds no further match.
    (0..200).for_each(|_| run_matching(&mut state, Fresh::default(), MATCH_STEPS_PER_ENTRY_MAX));
    assert!(state.market.backlog.is_empty());
    let trades = state.head.trades();
    let mut anew = state.clone();
    let orders = state
        .market
        .orders
        .iter()
        .map(|(place, row)| FreshOrder { id: row.id, placed: true, place })
        .collect();
    run_matching(&mut anew, Fresh { orders, ..Fresh::default() }, MATCH_STEPS_PER_ENTRY_MAX);
    assert_eq!(anew.head.trades(), trades);
}

/// Regression test: an offer that was in the backlog twice could be matched between its turns,
/// unless the engine had been rebuilt.
#[test]
fn twice_deferred_offer_is_withheld_between_turns() {
    let (dear, cheap, cancelled, wanted) =
        ((0, 0, 3, 1, 0), (0, 1, 1, 1, 0), (4, 0, 1, 1, 0), (2, 0, 1, 1, 0));
    let events = [
        [dear, dear, dear, cheap, cancelled],
        [wanted, cancelled, cancelled, cheap, cancelled],
        [(2, 0, 1, 2, 0), cheap, wanted, wanted, (2, 0, 2, 1, 0)],
        [cancelled, cheap, cancelled, cancelled, (0, 0, 1, 1, 0)],
    ];
    assert_rebuilt_engine_agrees(events.as_flattened(), 2);
}

/// Cancels the first open job.
fn cancel_first(state: &mut State) -> Fresh {
    let mut ctx = context(state, u32::MAX);
    let open = state.jobs().find(|job| !job.state.closed()).map(|job| job.id);
    if let Some(job) = open {
        jobs::close::close(state, &mut ctx, job, JobState::Cancelled, CloseReason::Buyer, "");
    }
    ctx.fresh
}

/// Three unfillable orders rank before one that can be filled, and each entry's budget covers only
/// one order.
#[test]
fn pass_resumes_after_exhausting_its_budget() {
    let mut state = market_of(&[1, 2, 3]);
    for _ in 0..3 {
        let (_, fresh) = submit(&mut state, 2, 9);
        run_matching(&mut state, fresh, MATCH_STEPS_PER_ENTRY_MAX);
    }
    let (served, fresh) = submit(&mut state, 1, 8);
    run_matching(&mut state, fresh, MATCH_STEPS_PER_ENTRY_MAX);
    let first = offer(&mut state, 0, 5);
    run_matching(&mut state, first, 2);
    // A cheaper offer must not overtake the first: its turn starts when the first offer's turn has
    // ended.
    let cheaper = offer(&mut state, 1, 3);
    run_matching(&mut state, cheaper, 0);
    let mut entries = 1;
    while state.market.trades.is_empty() {
        run_matching(&mut state, Fresh::default(), 2);
        entries += 1;
        assert!(entries < 10, "the last order is never reached");
    }
    let trade = state.market.trades.first().unwrap().1;
    assert_eq!((trade.job, trade.machine), (Some(served), machine(0)));
    assert_eq!(entries, 4);
}

/// Without this charge, a sender could make an entry arbitrarily slow by including many new
/// queries.
#[test]
fn a_new_query_pays_for_every_offer_and_for_its_length() {
    let query = vec!["cores == 1"; 32].join(" && ");
    let owners: Vec<u8> = (1..=64).collect();
    let mut state = market_of(&owners);
    for number in 0..64 {
        offer(&mut state, number, 5);
    }
    let (_, fresh) = submit_where(&mut state, 1, 9, &query);
    let length = u32::try_from(query.len() / 32).unwrap() + 1;
    // The budget covers the query, the order, and the offer that the order gets.
    let budget = 64 * length / 16 + 2;
    run_matching(&mut state, fresh, budget - 1);
    assert!(state.market.trades.is_empty());
    run_matching(&mut state, Fresh::default(), budget);
    assert_eq!(state.market.trades.iter().count(), 1);
}

#[test]
fn only_new_entries_are_matched() {
    let mut state = market_of(&[1]);
    let fresh = offer(&mut state, 0, 5);
    submit(&mut state, 1, 9);
    run_matching(&mut state, Fresh::default(), MATCH_STEPS_PER_ENTRY_MAX);
    assert!(state.market.trades.is_empty());
    run_matching(&mut state, fresh, MATCH_STEPS_PER_ENTRY_MAX);
    assert!(!state.market.trades.is_empty());
}

/// An immediate order whose entry has no budget left is matched in the next entry instead of
/// expiring.
#[test]
fn deferred_immediate_order_is_still_matched() {
    let mut state = market_of(&[1]);
    offer(&mut state, 0, 5);
    let mut ctx = context(&state, 0);
    let order = PlaceOrder {
        machines: 1,
        least: None,
        price_limit: money(9),
        total_limit: money(1_000),
        duration_s: 3_600,
        expires_ms: 0,
        immediate: true,
        offer: None,
        start_deadline_s: None,
        away_s: None,
        query: Query::default(),
        interruptible: false,
        prefer: None,
    };
    assert!(matches!(
        crate::market::orders::place(&mut state, &mut ctx, BUYER, order),
        Outcome::Done { .. }
    ));
    try_match(&mut state, &mut ctx);
    assert_eq!((state.head.trades(), state.market.backlog.iter().count()), (0, 1));
    let mut next = Context::new(2, 1_000);
    crate::expiry::run(&mut state, &mut next, 0);
    try_match(&mut state, &mut next);
    assert_eq!((state.head.trades(), state.market.orders.is_empty()), (1, true));
}
