//! Tests of listings and price suggestions on directly inserted rows.

use super::*;
use crate::{
    command::arrays::Programs,
    ids::{JobId, OfferId, OrderId},
    market::matching::tests::empty,
    rows::{
        machines::{Gpu, PauseState},
        market::{OfferStatus, TradeRow},
        power::{PowerRow, SpeedRow},
        reliability::Reliability,
    },
};
use matrixai_protocol::drilling::Kernel;

fn money(units: u64) -> Money {
    Money::minor(units.into()).unwrap()
}

fn id(number: u8) -> MachineId {
    MachineId([number; 20])
}

/// Adds a machine with its own owner. The machine is measured unless `speed` is 0.
fn machine(state: &mut State, number: u8, speed: u64, inventory: Inventory) {
    let row = MachineRow {
        id: id(number),
        key: [number; 32],
        owner: AccountId([number; 20]),
        inventory,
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
    if speed > 0 {
        let measured = SpeedRow { samples: vec![speed; 5], verified: 5 };
        let speeds = [(Kernel::Fgemm, measured)].into();
        let power =
            PowerRow { speeds, drilling_micro_ut: u128::from(number), ..PowerRow::default() };
        state.power.put(id(number), power);
    }
}

fn offer(state: &mut State, machine: u8, price: u64) {
    let sequence = state.market.offers.len();
    let offer = OfferId([u8::try_from(sequence).unwrap(); 20]);
    let row = OfferRow {
        id: offer,
        machine: id(machine),
        owner: AccountId([machine; 20]),
        price_per_hour: money(price),
        duration_min_s: 1,
        duration_max_s: 3_600,
        expires_ms: 1_000_000,
        status: OfferStatus::Open,
        disk_gib: None,
        interruption: None,
        created_ms: 0,
        sequence,
        buyers: crate::market::query::Query::default(),
    };
    state.market.book.insert(row.key(), ());
    state.market.offers.insert(row);
}

fn search_results(state: &State, search: &MarketSearch) -> Vec<(u8, u128)> {
    state
        .search(search)
        .iter()
        .map(|of| (of.machine.id.0[0], of.offer.price_per_hour.units()))
        .collect()
}

fn market_of_three() -> State {
    let mut state = empty();
    let gpu = Gpu { model: "H100 PCIe".into(), ram_bytes: 80 << 30 };
    let europe =
        Inventory { cpu_model: "EPYC".into(), region: "europe".into(), ..Inventory::default() };
    machine(&mut state, 1, 1_000, europe.clone());
    machine(&mut state, 2, 4_000, Inventory { gpus: vec![gpu], region: "asia".into(), ..europe });
    machine(&mut state, 3, 0, Inventory::default());
    for (machine, price) in [(1, 10), (1, 7), (2, 20), (3, 1)] {
        offer(&mut state, machine, price);
    }
    state
}

#[test]
fn machines_are_sorted_by_the_requested_ranking() {
    let mut state = market_of_three();
    for (machine, completed, failed) in [(1, 3, 1), (3, 0, 1)] {
        state.machines.rows_mut().get_mut(&id(machine)).unwrap().reliability =
            Reliability { completed, failed };
    }
    let by = |ranking| search_results(&state, &MarketSearch { ranking, ..MarketSearch::default() });
    assert_eq!(
        by(Ranking::Auto),
        [(2, 20), (1, 7), (3, 1)],
        "20 for speed 4,000 is better than 7 for 1,000; the unmeasured machine is last"
    );
    assert_eq!(
        by(Ranking::Price),
        [(3, 1), (1, 7), (2, 20)],
        "each machine once, with its cheapest offer"
    );
    assert_eq!(by(Ranking::Speed), [(2, 20), (1, 7), (3, 1)]);
    assert_eq!(by(Ranking::Power), [(2, 20), (1, 7), (3, 1)]);
    assert_eq!(
        by(Ranking::Reliability),
        [(1, 7), (3, 1), (2, 20)],
        "machine 2 has no record, and machine 3 has only failures"
    );
    let cheapest = state.search(&MarketSearch::default())[1];
    // At 3,600,000 operations per hour, 10¹⁵ operations take 277,777,777.8 hours.
    assert_eq!(cheapest.price_of_speed, Some(money(1_944_444_445)));
}

#[test]
fn each_filter_excludes_non_matching_machines() {
    let state = market_of_three();
    let machines = |search: MarketSearch| {
        search_results(&state, &search).into_iter().map(|(machine, _)| machine).collect::<Vec<_>>()
    };
    let query =
        |text: &str| MarketSearch { query: Query::parse(text).unwrap(), ..MarketSearch::default() };
    assert_eq!(machines(query("speed.fgemm >= 1000")), [2, 1]);
    assert_eq!(
        machines(query("region == \"asia\"")),
        [2],
        "a machine that names no region has none"
    );
    assert_eq!(
        machines(query("price > 0.000000008")),
        [2, 1],
        "the dearer of two offers if only that one fits"
    );
    assert_eq!(machines(MarketSearch { model: "epyc".into(), ..MarketSearch::default() }), [2, 1]);
    assert_eq!(machines(MarketSearch { region: "europe".into(), ..MarketSearch::default() }), [1]);
}

#[test]
fn class_follows_measured_speed_not_claimed_gpus() {
    let mut state = empty();
    let gpu = Gpu { model: "NVIDIA H100 80GB HBM3".into(), ram_bytes: 80 << 30 };
    // The speeds are 45 and 240,000 Gflop/s: one core, and eight H100 GPUs.
    for (number, speed) in [(1, 45_000_000_000), (2, 240_000_000_000_000)] {
        machine(
            &mut state,
            number,
            speed,
            Inventory { gpus: vec![gpu.clone(); 8], ..Inventory::default() },
        );
        offer(&mut state, number, 1);
    }
    let machines = |search: MarketSearch| {
        search_results(&state, &search).into_iter().map(|(machine, _)| machine).collect::<Vec<_>>()
    };
    let query =
        |text: &str| MarketSearch { query: Query::parse(text).unwrap(), ..MarketSearch::default() };
    assert_eq!(machines(query("class == \"laptop\" && provenance(class) == \"measured\"")), [1]);
    assert_eq!(machines(query("class == \"accelerator\"")), [2]);
    assert_eq!(machines(MarketSearch { gpus: 8, ..MarketSearch::default() }), [2]);
    assert_eq!(machines(MarketSearch { gpus: 1, ..MarketSearch::default() }), [2]);
    assert_eq!(machines(MarketSearch { model: "h100".into(), ..MarketSearch::default() }), [2]);
}

#[test]
fn unavailable_machines_are_not_listed() {
    let mut state = market_of_three();
    state.machines.rows_mut().get_mut(&id(1)).unwrap().online = false;
    state.machines.rows_mut().get_mut(&id(2)).unwrap().job = Some(JobId([1; 20]));
    assert_eq!(search_results(&state, &MarketSearch::default()), [(3, 1)]);
    state.head.set_time(1_000_000);
    assert_eq!(
        search_results(&state, &MarketSearch::default()),
        [],
        "offers that have lapsed and wait to be closed"
    );
}

#[test]
fn price_is_suggested_from_similar_machines() {
    let mut state = empty();
    // Speeds from half to double are similar. Machine 6, the unmeasured machine 7 and the machine's
    // own offer do not count.
    let speeds = [(1, 1_000), (2, 500), (3, 2_000), (4, 1_000), (6, 2_001), (7, 0)];
    for (number, speed) in speeds {
        machine(&mut state, number, speed, Inventory::default());
        offer(&mut state, number, u64::from(number) * 100);
    }
    let suggestion = state.suggest(id(1)).unwrap();
    assert_eq!(
        suggestion.asked,
        [money(150), money(400), money(400)],
        "scaled by the speeds: 300 / 2, 200 · 2, 400"
    );
    assert_eq!((suggestion.agreed.len(), suggestion.price()), (0, Some(money(400))));
    // A machine that is rented repeatedly counts once, with its last price. Trade prices are used
    // from five machines on.
    for number in 11..=15 {
        machine(&mut state, number, 1_000, Inventory::default());
    }
    for (number, of) in (1..).zip([11, 11, 11, 11, 11, 12, 13, 14, 15]) {
        let trade = TradeRow {
            order: OrderId([1; 20]),
            job: None,
            offer: OfferId([0; 20]),
            machine: id(of),
            buyer: AccountId([9; 20]),
            seller: AccountId([4; 20]),
            price_per_hour: money(number),
            matched_ms: 0,
        };
        state.market.trades.insert(number, trade);
        let by = if number < 9 { money(400) } else { money(7) };
        assert_eq!(state.suggest(id(1)).unwrap().price(), Some(by), "after {number} agreements");
    }
    assert_eq!(state.suggest(id(7)), None, "without a speed there is nothing to compare");
    assert_eq!(quantile(&[], 50), None);
    assert_eq!(
        [0, 50, 75, 90].map(|percent| quantile(&[1, 2, 3, 4].map(money), percent).unwrap()),
        [1, 2, 3, 4].map(money)
    );
}
