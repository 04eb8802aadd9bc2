//! The follower and the other readers of the contract, against nodes with faults and limits.

use super::mock::{self, ACCOUNT, CHAIN_ID, FIRST_BLOCK, Limit};
use crate::{Applied, ChainError, Follower, Reserve};
use matrixai_proto::v1::{self, reserve_event::Kind};

/// Polls and applies until the ledger has this many events, and returns the number of polls.
fn follow(follower: &mut Follower, node: &Reserve, blocks: &[u64]) -> usize {
    let mut applied = Applied::default();
    for polls in 1..=100 {
        let events = follower.poll(node, applied).map(|reading| reading.events).unwrap_or_default();
        assert!(events.len() <= 64);
        for event in events {
            let number = applied.event_count + 1;
            let swept = v1::TokensSwept { account: ACCOUNT.to_vec(), amount_tokens: number };
            assert_eq!((event.number, event.kind), (number, Some(Kind::Swept(swept))));
            assert_eq!(event.block, blocks[applied.event_count as usize]);
            applied = Applied { event_count: number, event_block: event.block };
        }
        if applied.event_count == blocks.len() as u64 {
            return polls;
        }
    }
    panic!("the follower is stuck after {applied:?}");
}

#[test]
fn limits_on_replies_delay_events_and_lose_none() {
    // One block has more events than a poll returns, and a long gap follows it.
    let blocks = [vec![10, 11], vec![500; 70], vec![12_000, 12_001]].concat();
    for (limit, polls_max) in [
        (Limit::None, 2),
        (Limit::RefusesBlocksAbove(100), 12),
        (Limit::RefusesLogsAbove(5), 30),
        (Limit::TimesOutAboveBlocks(1_000), 20),
        (Limit::IgnoresBlocksAbove(2_000), 4),
        (Limit::KeepsFirst(3), 2),
        (Limit::KeepsLast(3), 4),
    ] {
        let (node, _) = mock::start(blocks.clone(), limit);
        let polls = follow(&mut Follower::new(&mock::backing()), &node, &blocks);
        assert!(polls <= polls_max, "{limit:?} needs {polls} polls");
    }
}

#[test]
fn only_finalised_events_are_read_and_an_idle_poll_reads_no_logs() {
    let (node, chain) = mock::start(vec![20, 900_000], Limit::None);
    chain.lock().unwrap().finalized = 899_999;
    let mut follower = Follower::new(&mock::backing());
    let reading = follower.poll(&node, Applied::default()).unwrap();
    let observation = v1::ChainObservation {
        block: 899_999,
        block_time_s: 899_999 * 12,
        event_count: 1,
        balance_tokens: u64::MAX,
    };
    assert_eq!((reading.events.len(), reading.observation), (1, observation));

    let applied = Applied { event_count: 1, event_block: 20 };
    assert!(follower.poll(&node, applied).unwrap().events.is_empty());
    assert_eq!(chain.lock().unwrap().log_queries, 1);
    // The idle blocks are not searched when the next event is finalised.
    chain.lock().unwrap().finalized = 900_000;
    assert_eq!(follower.poll(&node, applied).unwrap().events[0].number, 2);
    assert_eq!(chain.lock().unwrap().log_queries, 2);
    // After a restore, the ledger needs the earlier events again.
    follow(&mut follower, &node, &[20, 900_000]);
}

#[test]
fn a_faulty_node_is_named_and_followed_again_after_its_repair() {
    let (node, chain) = mock::start(vec![20, 30, 40], Limit::None);
    let applied = Applied { event_count: 1, event_block: 20 };
    type Fault = fn(&mut mock::Chain);
    let faults: [(Fault, &str); 6] = [
        (|chain| chain.is_down = true, "unreachable"),
        (|chain| chain.id = 1, "wrong_chain"),
        (|chain| chain.finalized = 19, "behind"),
        (|chain| chain.events.clear(), "behind"),
        (|chain| chain.code[0] ^= 1, "wrong_contract"),
        (|chain| chain.limit = Limit::Omits(2), "missing_event"),
    ];
    for (fault, expected) in faults {
        let (faulty, state) = mock::start(chain.lock().unwrap().events.clone(), Limit::None);
        fault(&mut state.lock().unwrap());
        let mut follower = Follower::new(&mock::backing());
        assert_eq!(follower.poll(&faulty, applied).unwrap_err().kind(), expected);
        assert_eq!(follower.poll(&node, applied).unwrap().events.len(), 2, "{expected}");
    }
}

#[test]
fn a_position_from_a_lying_node_is_forgotten() {
    let (node, chain) = mock::start(Vec::new(), Limit::None);
    let mut follower = Follower::new(&mock::backing());
    chain.lock().unwrap().finalized = 50;
    assert_eq!(follower.poll(&node, Applied::default()).unwrap().observation.event_count, 0);
    chain.lock().unwrap().events = vec![20, 50];
    assert_eq!(follower.poll(&node, Applied::default()), Err(ChainError::MissingEvent(1)));
    assert_eq!(follow(&mut follower, &node, &[20, 50]), 1);
}

#[test]
fn pending_sweeps_include_unfinalised_ones_and_exclude_applied_ones() {
    let (node, chain) = mock::start(vec![20, 899_000, 900_000], Limit::RefusesBlocksAbove(300));
    chain.lock().unwrap().finalized = 899_500;
    let applied = Applied { event_count: 1, event_block: 20 };
    assert_eq!(node.pending_pay_in(&ACCOUNT, applied).unwrap().swept_tokens, 2 + 3);
    assert_eq!(node.pending_pay_in(&[1; 20], applied).unwrap().swept_tokens, 0);
    chain.lock().unwrap().limit = Limit::Omits(3);
    assert_eq!(node.pending_pay_in(&ACCOUNT, applied), Err(ChainError::MissingEvent(3)));
}

#[test]
fn a_backing_is_read_only_from_the_genuine_constructor() {
    let (reserve, chain) = mock::start(vec![20], Limit::None);
    let backing = Reserve::open(reserve.node.clone(), reserve.contract).unwrap().read_backing();
    let backing = backing.unwrap();
    assert_eq!((backing.chain_id, backing.first_block), (CHAIN_ID, FIRST_BLOCK));
    assert_eq!((backing.symbol.as_str(), backing.decimals), ("USDC", 6));
    assert_eq!(backing.signers, Some(mock::parameters().signers.to_wire()));
    reserve.verify(&backing).unwrap();
    let error = reserve.verify(&v1::Backing { delay_s: 61, ..backing.clone() }).unwrap_err();
    assert!(error.to_string().contains("its delay differs"), "{error}");

    let genuine = mock::parameters().deployment_data();
    for forged in [[&[0x5b], genuine.as_slice()].concat(), [genuine.as_slice(), &[0; 32]].concat()]
    {
        chain.lock().unwrap().creation_code = forged;
        assert_eq!(reserve.read_backing().unwrap_err().kind(), "wrong_contract");
    }
    // Another contract's creation in the same block proves nothing.
    chain.lock().unwrap().creation_code = genuine;
    let other = Reserve { contract: crate::Address([5; 20]), ..reserve };
    assert_eq!(other.read_backing().unwrap_err().kind(), "wrong_contract");
}
