//! Finding the pay-in addresses that can be swept.

use super::{fake::*, *};
use crate::{
    cluster::Cursor,
    pay_ins::{NEWCOMERS_MAX, READS_MAX},
    report::Problem,
    round::Update,
};
use matrixai_chain::Call;

/// There are too many of these accounts for a filter of the logs, and for the slow cycle to matter in a test.
const MANY: usize = 520;

#[test]
fn a_payment_is_found_at_once_and_neither_idleness_nor_dust_costs_reads() {
    let mut world = World::new(MANY, LIMITS);
    world.node().balance_reads = 0;
    world.node().pay_in(0..MANY, 1);
    world.run(20);
    assert!(world.node().balance_reads <= 20, "{}", world.node().balance_reads);
    assert_eq!(world.node().simulations, 0);
    world.node().pay_in([400], MINIMUM - 1);
    world.run(1);
    assert_eq!(world.node().outcomes(), (1, 0));
}

#[test]
fn payments_from_before_a_restart_are_found_before_all_balances_are_read() {
    let mut world = World::new(MANY, LIMITS);
    world.node().pay_in([300], MINIMUM);
    (0..50).for_each(|_| world.node().mine());
    world.restart();
    world.run(2);
    assert_eq!(world.node().outcomes(), (1, 0));
}

#[test]
fn reorganisations_hide_neither_a_moved_transfer_nor_an_undone_sweep() {
    let mut world = World::new(200, LIMITS);
    world.run(3);
    world.node().reorganise(3);
    world.node().pay_in([100], MINIMUM);
    (0..2).for_each(|_| world.node().mine());
    world.run(FINALITY_BLOCKS + 1);
    assert_eq!(world.node().outcomes(), (1, 0));

    // The logs of this transfer have been read twice by the time that the sweep is mined.
    world.node().priority_wei_min = u128::MAX;
    world.node().pay_in([150], MINIMUM);
    world.run(FINALITY_BLOCKS + 2);
    world.node().priority_wei_min = 0;
    world.run(2);
    assert_eq!(world.node().outcomes(), (2, 0));
    world.node().reorganise(2);
    assert_eq!(world.node().outcomes(), (1, 0));
    world.run(FINALITY_BLOCKS + 3);
    assert_eq!(world.node().outcomes(), (2, 0));
}

#[test]
fn a_node_that_limits_its_logs_only_delays_a_sweep() {
    let mut world = World::new(200, LIMITS);
    world.node().log_blocks_max = 10;
    (0..100).for_each(|_| world.node().mine());
    world.node().pay_in([150], MINIMUM);
    assert_eq!(world.run(12), None);
    assert_eq!(world.node().outcomes(), (1, 0));
}

#[test]
fn a_block_whose_logs_are_never_served_does_not_hide_later_payments() {
    let mut world = World::new(200, LIMITS);
    let node = world.node();
    node.oversized_block = Some(node.blocks.len() as u64);
    node.mine();
    node.pay_in([150], MINIMUM);
    assert_eq!((world.run(30), world.node().outcomes()), (None, (1, 0)));
}

#[test]
fn the_slow_cycle_finds_what_the_logs_omit() {
    for refuses in [false, true] {
        let mut world = World::new(5, LIMITS);
        world.node().omits_logs = true;
        world.node().log_blocks_max = if refuses { 0 } else { u64::MAX };
        world.node().pay_in([3], MINIMUM);
        assert_eq!(matches!(world.run(21), Some(Problem::Chain(_))), refuses);
        assert_eq!(world.node().outcomes(), (1, 0));
    }
}

#[test]
fn a_newcomer_is_swept_although_another_coordinator_invents_accounts() {
    let mut world = World::new(2, LIMITS);
    world.node().pay_in([10], MINIMUM);
    let newcomers = |numbers: std::ops::Range<usize>| {
        Ok(Update { newcomers: numbers.map(account).collect(), ..Update::default() })
    };
    world.run(3);
    world.sender.hear(0, newcomers(10..12));
    world.sender.hear(1, newcomers(11..12 + NEWCOMERS_MAX));
    world.node().balance_reads = 0;
    world.run(1);
    assert_eq!(world.node().outcomes(), (1, 0));
    assert!(world.node().balance_reads <= READS_MAX + 4);
    // The other coordinator's list has overflowed and dropped this account.
    world.node().pay_in([11], MINIMUM);
    world.run(1);
    assert_eq!(world.node().outcomes(), (2, 0));
}

#[test]
fn an_address_that_cannot_be_swept_costs_no_gas_and_few_simulations() {
    let mut world = World::new(3, LIMITS);
    world.node().blocked.push(account(0));
    world.node().pay_in([0], 5 * MINIMUM);
    world.node().pay_in([1], MINIMUM);
    world.run(100);
    assert_eq!(world.node().outcomes(), (1, 0));
    assert!(world.node().simulations < 10, "{}", world.node().simulations);
    world.node().blocked.clear();
    world.run(40);
    assert!(!world.node().execute(&Call::Sweep { account: account(0) }));
}

#[test]
fn the_listing_of_accounts_continues_and_starts_over_after_a_restore() {
    let list = |cursor: &mut Cursor, ledger: &[usize]| {
        let (ledger, mut listed) =
            (Vec::from_iter(ledger.iter().copied().map(account)), Vec::new());
        loop {
            let after = cursor.after();
            let rest = ledger.iter().skip_while(|id| !after.is_empty() && id[..] != after[..]);
            let page = Vec::from_iter(rest.skip(usize::from(!after.is_empty())).take(3).copied());
            listed.extend(page.iter().map(|id| id[3]));
            if !cursor.advance(&page, 3) {
                return listed;
            }
        }
    };
    let mut cursor = Cursor::default();
    assert_eq!(list(&mut cursor, &[1, 2, 3, 4]), [1, 2, 3, 3, 4]);
    assert_eq!(list(&mut cursor, &[1, 2, 3, 4]), [4]);
    assert_eq!(list(&mut cursor, &[1, 2, 3, 4, 5]), [4, 5]);
    assert_eq!(list(&mut cursor, &[1, 2, 6, 7]), [1, 2, 6, 6, 7]);
    assert_eq!(list(&mut cursor, &[1, 2, 8, 6, 9]), [9, 1, 2, 8, 8, 6, 9, 9]);
}
