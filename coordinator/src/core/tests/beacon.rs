//! Tests of a coordinator's part in the beacon's threshold key and in a restore.

use super::*;
use matrixai_proto::v1::update_beacon::Step;
use matrixai_state::{
    beacon::{BeaconVoter, EraReport},
    ids::NodeId,
};

fn voter(node: u8) -> BeaconVoter {
    BeaconVoter::new(NodeId(node.into()), [node; 32])
}

/// Returns node 1 as a leader that has just started with this state, and that maintains the beacon.
fn leader(state: State, era: &[u8]) -> Harness {
    // Every harness uses the same command ids, so the envelopes of an earlier one must have expired.
    let now = state.now_ms() - WALL + 120_000;
    let harness = Harness::started(1, state);
    let mut harness = Harness { core: harness.core.maintaining_beacon(era), now, ..harness };
    harness.status(2, PeerStatus::default());
    harness.on(Event::Role { role: Role::Leader, leader: 1 });
    harness
}

/// Commits the leader's proposals, and then the update that is due for node 2 in this era.
fn commit_with_second_voter(harness: &mut Harness, era: [u8; 32]) {
    harness.commit();
    let update = voter(2).due_update(&harness.state, EraReport { era, nonce: [2; 8] }, 0).unwrap();
    harness.submit(0, &signer(2), vec![Kind::UpdateBeacon(update)]);
    harness.commit();
}

/// Delivers the other voters' shares, lets a round's interval pass, and returns the proposed commands.
fn offer_shares(harness: &mut Harness) -> Vec<Kind> {
    for node in [2, 3] {
        let share = voter(node).prove(&harness.state).unwrap().to_vec();
        let beat = harness.state.beacon().0 + 1;
        harness.status(node.into(), PeerStatus { beat, share, ..PeerStatus::default() });
    }
    harness.advance(BEAT_MS);
    harness.commands()
}

/// Returns a state whose next round uses a threshold key, to which the core has contributed.
fn keyed() -> State {
    let mut harness = leader(State::genesis(&genesis()).unwrap(), &[]);
    harness.advance(3 * BEAT_MS);
    let [Kind::UpdateBeacon(update)] = &harness.commands()[..] else { panic!() };
    assert!(matches!(update.step, Some(Step::Deal(_))));
    commit_with_second_voter(&mut harness, [0; 32]);
    offer_shares(&mut harness);
    harness.commit();
    assert!(harness.state.beacon_key().is_some());
    harness.state
}

#[test]
fn a_restarted_coordinator_derives_its_share_from_the_state() {
    let mut harness = leader(keyed(), &[]);
    let [Kind::Beat(beat)] = &offer_shares(&mut harness)[..] else { panic!() };
    assert_eq!(beat.shares.iter().map(|share| share.node).collect::<Vec<_>>(), [1, 2]);
    harness.commit();
    assert_eq!(harness.state.beacon().0, 2);
}

#[test]
fn a_restored_coordinator_gives_no_share_until_the_ledger_has_its_era() {
    let mut harness = leader(keyed(), &[9; 32]);
    let [Kind::UpdateBeacon(update)] = &offer_shares(&mut harness)[..] else { panic!() };
    assert!(matches!(update.step, Some(Step::ReportEra(_))));
    assert_eq!(harness.core.beacon_rounds.own_share(), (0, Vec::new()));
    commit_with_second_voter(&mut harness, [9; 32]);
    offer_shares(&mut harness);
    harness.commit();
    assert_eq!(harness.state.beacon().0, 2);
}
