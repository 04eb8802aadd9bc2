//! Escrows and final deadlines after a verdict by silence, stalls, and pardons.

use super::{attempt, judge, play};
use crate::common::{World, language::run_lines};
use matrixai_state::{
    disputes::DisputeRow,
    ids::{AgreementId, DisputeId},
};

/// Returns a world in which `m2` and `m3` are rented as verifiers, and `m1` has given the two answers of
/// the job `j`. A dispute window lasts ten minutes.
fn answered() -> World {
    crate::common::language::world_of(
        "genesis fee_bp=0 dispute=600 stake=5MAI
         alice: create_account ; faucet amount=6MAI ; enrol machine=m1 => done ; done ; done
         carol: create_account ; faucet amount=6MAI ; enrol machine=m2 => done ; done ; done
         dave: create_account ; faucet amount=6MAI ; enrol machine=m3 => done ; done ; done
         bob: create_account ; faucet amount=100MAI => done ; done
         n1: online machine=m1 ; online machine=m2 ; online machine=m3 => done ; done ; done
         measure m1 m2 m3
         admin: propose do=outage seconds=0 => done
         m1: capacity containers=none streams=yes inference=yes disputes=yes => done
         m2: capacity containers=none streams=yes inference=yes disputes=yes => done
         m3: capacity containers=none streams=yes inference=yes disputes=yes => done
         alice: offer machine=m1 => done as o1
         carol: offer machine=m2 => done as o2
         dave: offer machine=m3 => done as o3
         at +1s
         bob: order offer=o1 duration=14400 => done
         agreement r1
         bob: array model=inference vault=v bundle=b tasks=2 at_once=2 wait=600 => done as j
         at +10s
         m1: blocks job=j => done
         bob: order offer=o2 duration=14400 => done
         agreement r2
         beats 2",
    )
}

/// Has `m2` contradict the first answer and move, in the dispute `d`.
fn accuse(world: &mut World) {
    run_lines(
        world,
        "m2: verified job=j check=0 hashes=lie => done
         dispute d
         m2: play dispute=d => done",
    );
}

/// Lets `m1` lose `d` by silence, has the buyer delete the job, and returns the amount in escrow.
fn fall_silent(world: &mut World) -> u128 {
    run_lines(
        world,
        "wait 40m
         see dispute d stage=playing verdict=defender_lost silent=m1
         bob: cancel job=j ; delete_job job=j => done ; done
         alice: withdraw offer=o1 => done
         wait 30m
         see machine m1 stake=5MAI frozen=yes",
    );
    assert!(world.state.is_disputable(world.job("j")), "the inputs must stay");
    let escrow = world.state.escrow(row(world, "d").id).unwrap();
    let forfeited = world.state.agreement(AgreementId(world.named("r1"))).unwrap().returned;
    assert!(escrow.pay.1 >= forfeited && !forfeited.is_zero(), "{escrow:?}");
    assert_eq!(escrow.cost.1, row(world, "d").cost);
    escrow.total().units()
}

fn row<'a>(world: &'a World, name: &str) -> &'a DisputeRow {
    world.state.dispute(DisputeId(world.named(name))).unwrap()
}

/// Returns the money of an account, including what is reserved.
fn funds(world: &World, name: &str) -> u128 {
    let account = world.state.account(world.account(name)).unwrap();
    account.balance.units() + account.held.units()
}

#[test]
fn pay_that_was_lost_by_silence_returns_one_window_after_the_opponents_conviction() {
    let mut world = answered();
    accuse(&mut world);
    let escrow = fall_silent(&mut world);
    let before = funds(&world, "alice");
    run_lines(
        &mut world,
        "bob: dispute job=j vindicated=d => cannot_dispute
         game d wrong=challenger
         see machine m2 status=suspended stake=0
         wait 9m
         see machine m1 frozen=yes",
    );
    assert_eq!(funds(&world, "alice"), before);
    run_lines(
        &mut world,
        "wait 2m
         see dispute d stage=closed escrow=none
         bob: dispute job=j vindicated=d => cannot_dispute
         wait 11m
         see machine m1 stake=0 frozen=no",
    );
    assert_eq!(funds(&world, "alice"), before + escrow);
    world.finish();
}

#[test]
fn a_new_challenge_keeps_the_pay_from_a_forger_whose_accomplice_has_lost_on_purpose() {
    for is_forged in [true, false] {
        let mut world = answered();
        accuse(&mut world);
        let escrow = fall_silent(&mut world);
        let before = funds(&world, "alice");
        let loser = if is_forged { "defender" } else { "challenger" };
        run_lines(
            &mut world,
            &format!(
                "game d wrong=challenger
                 carol: dispute job=j vindicated=d => not_your_job
                 bob: dispute job=j vindicated=d => done as again
                 wait 20m
                 see dispute d escrow={escrow}
                 game again wrong={loser}
                 see dispute d escrow=none"
            ),
        );
        let cost = row(&world, "again").cost.units();
        let deposit = 5 * matrixai_state::money::MAI;
        let expected = if is_forged { before - cost - deposit } else { before + cost + escrow };
        assert_eq!(funds(&world, "alice"), expected);
        world.finish();
    }
}

#[test]
fn silence_towards_an_accomplice_does_not_escape_an_honest_verifier() {
    let mut world = answered();
    accuse(&mut world);
    // The buyer's challenge waits, because a machine plays one game at a time.
    run_lines(&mut world, "bob: dispute job=j task=1 => done as unheard");
    let escrow = fall_silent(&mut world);
    run_lines(
        &mut world,
        &format!(
            "see dispute unheard stage=closed rounds=0
             game d wrong=challenger
             wait 20m
             see dispute d escrow={escrow}
             see dispute unheard stage=playing turn=m1
             game unheard finding=narrowed last=yes
             game unheard wrong=defender
             see dispute d escrow=none
             see machine m1 status=suspended stake=0"
        ),
    );
    world.finish();
}

#[test]
fn the_final_deadline_burns_the_deposit_only_of_an_unfinished_game() {
    for has_moved in [true, false] {
        let mut world = answered();
        accuse(&mut world);
        let escrow = fall_silent(&mut world);
        if has_moved {
            run_lines(
                &mut world,
                "game d finding=narrowed
                 m1: play dispute=d => done
                 wait 40m
                 see dispute d stage=closed
                 see machine m1 stake=0 frozen=no",
            );
        }
        let before = funds(&world, "alice");
        run_lines(
            &mut world,
            &format!(
                "at +696h
                 tick
                 see dispute d escrow={escrow}
                 see money burned=0
                 at +24h
                 tick
                 see dispute d stage=closed escrow=none silent=none
                 see machine m1 stake=0 frozen=no"
            ),
        );
        assert_eq!(world.state.burned().is_zero(), has_moved);
        assert_eq!(funds(&world, "alice"), before - world.state.burned().units());
        assert!(!world.state.is_disputable(world.job("j")), "the inputs can now be removed");
        world.finish();
    }
}

#[test]
fn clocks_and_locks_stop_while_a_majority_cannot_store_evidence() {
    let mut world = answered();
    run_lines(&mut world, "bob: order offer=o3 duration=14400 => done\nagreement r3\nbeats 1");
    run_lines(
        &mut world,
        "bob: dispute job=j task=0 => done as d
         bob: play dispute=d => done
         at +1m
         bob: end agreement=r3 => done
         m1: evidence_space full=yes => forbidden
         n1: evidence_space full=yes => done",
    );
    assert!(!world.state.are_disputes_stalled(), "one of three coordinators stops nothing");
    run_lines(
        &mut world,
        "wait 5m
         n2: evidence_space full=yes => done
         wait 2h
         see dispute d verdict=none turn=m1
         see agreement r3 paid=0
         n1: evidence_space full=no => done
         wait 4m
         see agreement r3 paid=0
         wait 2m
         see agreement r3 locked=0
         see dispute d verdict=none
         wait 30m
         see dispute d verdict=defender_lost silent=m1",
    );
    world.finish();
}

#[test]
fn a_pardon_lifts_a_suspension_and_returns_no_money() {
    let mut world = answered();
    accuse(&mut world);
    run_lines(&mut world, "admin: propose do=pardon machine=m2 => not_suspended");
    while row(&world, "d").verdict.is_none() {
        ["m1", "m2"].into_iter().for_each(|name| play(&mut world, name));
        judge(&mut world, |_| true);
    }
    attempt(&mut world, "carol", "faucet amount=5MAI");
    run_lines(
        &mut world,
        "carol: offer machine=m2 => machine_suspended
         carol: propose do=pardon machine=m2 => not_allowed
         admin: propose do=pardon machine=nothing => unknown_machine
         admin: propose do=pardon machine=m2 => done
         n1: online machine=m2 => done
         see machine m2 stake=0
         carol: offer machine=m2 => done
         see machine m2 stake=5MAI
         see money burned=5MAI",
    );
    assert!(world.state.machine(world.machine("m2")).unwrap().accepts_work());
    world.finish();
}
