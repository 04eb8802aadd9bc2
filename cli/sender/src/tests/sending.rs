//! Getting transactions mined, whatever the chain, the cluster and other senders do.

use super::{fake::*, *};
use crate::{SpendingLimits, report::Problem, wallet::BATCH_MAX};
use matrixai_chain::{Call, ChainError, WithdrawalStatus};

/// Returns a world in which this many accounts have just been paid.
fn funded(accounts: usize, limits: SpendingLimits) -> World {
    let mut world = World::new(accounts, limits);
    world.node().pay_in(0..accounts, MINIMUM);
    world
}

fn highest_fee(world: &mut World) -> u128 {
    world.node().accepted.iter().map(|fees| fees.max_wei).max().unwrap()
}

/// Shows each withdrawal as the ledger would, which knows only the finalised blocks.
fn follow_finality(world: &mut World, signed: &[v1::Withdrawal]) {
    let blocks = &world.node().blocks;
    let finalised = &blocks[blocks.len().saturating_sub(1 + FINALITY_BLOCKS)].withdrawals;
    let rows = signed.iter().filter_map(|row| {
        match finalised.get(row.terms.as_ref().unwrap().id.as_slice()) {
            None => Some(row.clone()),
            Some(&WithdrawalStatus::Requested { due_s, .. }) => {
                Some(v1::Withdrawal { status: "requested".to_owned(), due_s, ..row.clone() })
            }
            Some(_) => None,
        }
    });
    let rows = rows.collect();
    world.set_ledger(ledger(rows));
}

fn signed(count: u8) -> Vec<v1::Withdrawal> {
    (0..count).map(|id| row(terms(id, 500), "signing", &[0, 1, 2])).collect()
}

#[test]
fn a_backlog_is_sent_in_batches_and_nothing_is_sent_twice() {
    let mut world = funded(40, LIMITS);
    for _ in 0..10 {
        assert_eq!(world.round(), None);
    }
    assert_eq!(world.node().accepted.len(), BATCH_MAX);
    world.run(20);
    assert_eq!((world.node().outcomes(), world.node().accepted.len()), ((40, 0), 40));
}

#[test]
fn requests_that_await_finality_do_not_hold_up_later_ones() {
    let (mut world, signed) = (World::new(1, LIMITS), signed(40));
    let mut outcomes = Vec::new();
    for _ in 0..DELAY_S + 6 {
        follow_finality(&mut world, &signed);
        world.run(1);
        outcomes.push(world.node().outcomes());
    }
    assert_eq!((outcomes[2], outcomes.pop()), ((40, 0), Some((80, 0))));
}

#[test]
fn a_stuck_transaction_is_replaced_with_higher_fees_up_to_the_limit() {
    let mut world = funded(3, LIMITS);
    world.node().priority_wei_min = 7 * GWEI;
    assert_eq!(world.run(12), None);
    assert_eq!(world.node().outcomes(), (3, 0));
    assert!(highest_fee(&mut world) < 40 * GWEI);

    world.node().priority_wei_min = 95 * GWEI;
    world.node().pay_in([0], MINIMUM);
    assert_eq!(world.run(40), Some(Problem::Stuck));
    assert_eq!(highest_fee(&mut world), LIMITS.gas_price_wei_max);
    // The node drops the transaction, and no fee can be raised any more.
    world.node().pool.clear();
    world.node().priority_wei_min = 0;
    assert_eq!((world.run(5), world.node().outcomes()), (None, (4, 0)));
}

#[test]
fn a_rising_base_fee_is_followed_up_to_the_limit_and_then_waited_out() {
    let mut world = funded(1, LIMITS);
    world.round();
    world.node().base_fee_wei = 80 * GWEI;
    world.run(5);
    assert_eq!(world.node().outcomes(), (1, 0));
    world.node().base_fee_wei = 101 * GWEI;
    world.node().pay_in([0], MINIMUM);
    assert_eq!((world.run(20), world.node().pool.len()), (Some(Problem::GasTooExpensive), 0));
    world.node().base_fee_wei = 99 * GWEI;
    assert_eq!((world.run(2), world.node().outcomes()), (None, (2, 0)));
    assert!(highest_fee(&mut world) <= LIMITS.gas_price_wei_max);
}

#[test]
fn with_a_price_of_ether_no_sweep_costs_more_than_it_earns() {
    // A sweep earns 100 tokens, which then pay for 20 gwei for each of its 100,000 units of gas.
    let mut world = funded(40, SpendingLimits { ether_price_tokens: Some(50_000), ..LIMITS });
    world.node().base_fee_wei = 21 * GWEI;
    assert_eq!((world.run(3), world.node().outcomes()), (Some(Problem::GasTooExpensive), (0, 0)));
    (world.node().base_fee_wei, world.node().priority_wei_min) = (10 * GWEI, 9 * GWEI);
    world.run(60);
    assert_eq!((world.node().outcomes(), highest_fee(&mut world)), ((40, 0), 20 * GWEI));
}

#[test]
fn an_empty_wallet_is_reported_and_work_resumes_when_it_is_refilled() {
    let mut world = funded(10, LIMITS);
    world.node().head().ether_wei = 70 * GWEI * u128::from(GAS);
    assert_eq!(world.run(10), Some(Problem::OutOfEther));
    assert!(matches!(world.node().outcomes(), (1..10, 0)));
    world.node().head().ether_wei = GWEI * GWEI;
    assert_eq!((world.run(2), world.node().outcomes()), (None, (10, 0)));
}

#[test]
fn a_restarted_sender_waits_for_its_pending_transactions() {
    let mut world = funded(5, LIMITS);
    world.round();
    world.restart();
    world.run(10);
    assert_eq!((world.node().outcomes(), world.node().accepted.len()), ((5, 0), 5));
}

#[test]
fn a_restarted_sender_outbids_its_stuck_transactions() {
    let mut world = funded(2, LIMITS);
    world.node().priority_wei_min = 30 * GWEI;
    world.run(11);
    assert_eq!(world.node().pool[&0].2.priority_wei, 8 * GWEI);
    world.restart();
    world.run(30);
    assert_eq!((world.node().outcomes(), world.node().pool.len()), ((2, 0), 0));
}

#[test]
fn a_lost_reply_does_not_cause_a_second_transaction() {
    let mut world = funded(1, LIMITS);
    world.node().loses_replies = true;
    assert!(matches!(world.round(), Some(Problem::Chain(_))));
    world.round();
    world.run(5);
    assert_eq!((world.node().outcomes(), world.node().accepted.len()), ((1, 0), 1));
}

#[test]
fn a_node_that_serves_no_receipts_does_not_stop_the_work() {
    let mut world = funded(BATCH_MAX + 1, LIMITS);
    world.node().refuses_receipts = true;
    assert_eq!((world.run(4), world.node().outcomes()), (None, (BATCH_MAX + 1, 0)));
}

#[test]
fn nothing_is_sent_without_a_coordinator_or_to_another_chain() {
    let mut world = funded(1, LIMITS);
    world.ledgers.fill(None);
    assert_eq!(world.run(3), Some(Problem::Cluster("down".to_owned())));
    world.ledgers[1] = Some(ledger(Vec::new()));
    world.node().is_down = true;
    assert!(matches!(world.run(3), Some(Problem::Chain(ChainError::Unreachable(_)))));
    (world.node().is_down, world.node().is_another_chain) = (false, true);
    assert!(matches!(world.run(3), Some(Problem::Chain(ChainError::WrongChain { .. }))));
    assert!(world.node().accepted.is_empty());
    world.node().is_another_chain = false;
    assert_eq!((world.run(1), world.node().outcomes()), (None, (1, 0)));
}

#[test]
fn a_coordinator_that_hides_work_delays_it_by_one_round() {
    for liar in 0..2 {
        let mut world = funded(1, LIMITS);
        world.set_ledger(ledger(signed(1)));
        let mut hiding = ledger(Vec::new());
        hiding.reserve.halts.push("no_tolerance".to_owned());
        world.ledgers[liar] = Some(hiding);
        world.run(2);
        assert_eq!(world.node().outcomes(), (2, 0));
    }
}

#[test]
fn a_pause_replaces_a_pending_transaction_at_once() {
    let mut world = funded(1, LIMITS);
    world.round();
    let mut alarmed = ledger(Vec::new());
    alarmed.reserve.signatures = sign(&[0], &Message::Pause { nonce: 0 }, FAR_S);
    world.set_ledger(alarmed);
    world.round();
    world.run(1);
    assert!(world.node().head().status.paused);
    assert_eq!((world.node().outcomes(), world.node().accepted.len()), ((1, 0), 2));
}

#[test]
fn work_that_a_competitor_has_done_costs_nothing() {
    let mut world = funded(1, LIMITS);
    world.ledgers.fill(None);
    world.round();
    assert!(world.node().execute(&Call::Sweep { account: account(0) }));
    world.set_ledger(ledger(Vec::new()));
    world.run(10);
    assert_eq!((world.node().simulations, world.node().accepted.len()), (1, 0));
}

#[test]
fn a_sender_that_loses_every_race_yields_and_later_takes_over() {
    let mut world = World::new(4, LIMITS);
    for _ in 0..100 {
        world.node().pay_in(0..4, MINIMUM);
        world.round();
        for number in 0..4 {
            assert!(world.node().execute(&Call::Sweep { account: account(number) }));
        }
    }
    assert!(matches!(world.node().outcomes(), (0, 4..=10)), "{:?}", world.node().outcomes());
    world.node().pay_in(0..4, MINIMUM);
    world.run(140);
    assert_eq!(world.node().outcomes().0, 4);
}

/// Mixes all faults at random, lets them end, and expects all work to be done within the limit on fees.
#[test]
fn all_work_is_done_after_any_faults() {
    let signed = signed(2);
    let seeds = if std::env::var_os("MATRIXAI_TEST_FULL_CAMPAIGNS").is_some() { 200 } else { 6 };
    for seed in 0..seeds {
        let mut world = World::new(6, LIMITS);
        let mut highest = world.node().blocks.len();
        for step in 0..60 {
            let [fault, amount, ..] =
                matrixai_chain::keccak256(format!("{seed} {step}").as_bytes());
            let (node, amount) = (world.node(), usize::from(amount));
            highest = highest.max(node.blocks.len());
            match fault % 16 {
                0..=2 => node.pay_in([amount % 6], 5 * amount as u64),
                3 => {
                    node.reorganise((node.blocks.len() + 3).saturating_sub(highest).min(amount % 4))
                }
                4 => node.base_fee_wei = amount as u128 * GWEI / 2,
                5 => node.priority_wei_min = amount as u128 * GWEI / 16,
                6 => node.is_down = amount % 4 == 0,
                7 => node.loses_replies = amount % 4 == 0,
                8 => node.pool.retain(|nonce, _| (*nonce as usize + amount).is_multiple_of(2)),
                9 => drop(node.execute(&Call::Sweep { account: account(amount % 6) })),
                10 => world.restart(),
                _ => {}
            }
            follow_finality(&mut world, &signed);
            world.run(1);
        }
        let node = world.node();
        (node.is_down, node.loses_replies) = (false, false);
        (node.base_fee_wei, node.priority_wei_min) = (10 * GWEI, 0);
        for _ in 0..2 * DELAY_S {
            follow_finality(&mut world, &signed);
            world.run(1);
        }
        assert_eq!(world.run(1), None, "seed {seed}");
        let head = world.node().head();
        assert!(head.tokens.values().all(|tokens| *tokens < MINIMUM), "seed {seed}");
        let statuses = Vec::from_iter(head.withdrawals.values().copied());
        assert_eq!(statuses, [WithdrawalStatus::Paid; 2], "seed {seed}");
        assert!(highest_fee(&mut world) <= LIMITS.gas_price_wei_max, "seed {seed}");
    }
}
