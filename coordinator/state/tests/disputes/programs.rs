//! Disputes about the tasks of WASI programs, which the coordinators replay. `m1` is the provider.

use super::{attempt, judge};
use crate::{
    common::{World, language::run_lines},
    reruns::running,
};
use matrixai_protocol::reruns::REPLAYED_FUEL_MAX;
use matrixai_state::{arrays::ArrayState, disputes::Verdict, ids::AgreementId};

/// The fuel of the provider's task, which costs 0.005 MAI at 2 MAI an hour for four cores.
const FUEL: u64 = 108_000_000_000;

/// Returns a world in which `m1` has reported the only task of the job `j`, and `m2` is its verifier.
fn reported(kind: &str, fuel: u64) -> World {
    let mut world = running(&format!("{kind} verify=50000 tasks=1"));
    run_lines(
        &mut world,
        &format!(
            "n1: lost machine=m3 => done
             at +1m
             m1: blocks job=j records=r fuel={fuel} => done
             beats 2
             see checks j verifiers=m2"
        ),
    );
    world
}

#[test]
fn a_buyer_that_controls_all_verifiers_pays_the_honest_provider() {
    for finding in [Some("differs"), Some("bad_rerun"), None] {
        let mut world = reported("model=wasm", FUEL);
        run_lines(&mut world, "n1: online machine=m3 => done");
        for _ in 0..60 {
            for name in finding.into_iter().flat_map(|_| ["m2", "m3"]) {
                attempt(&mut world, name, "rerun job=j");
            }
            if let Some(finding) = finding.filter(|_| world.state.comparisons().next().is_some()) {
                let line =
                    format!("majority: compared job=j finding={finding} fuel={FUEL} => done");
                run_lines(&mut world, &line);
            }
            judge(&mut world, |_| true);
            world.now_ms += 29_000;
            world.beat();
        }
        let state = world.state.array(world.job("j")).unwrap().state;
        assert_eq!(state, ArrayState::Completed, "{finding:?}");
        let verdicts: Vec<_> = world.state.disputes().map(|row| row.verdict).collect();
        let lost = if finding == Some("differs") { 2 } else { 0 };
        assert_eq!(verdicts, vec![Some(Verdict::ChallengerLost); lost]);
        run_lines(&mut world, "see agreement rm1 returned=0\nsee checks j read_by_buyer=m1");
        // A rental that has waited for long is also paid for a share of its time.
        let rental = world.state.agreement(AgreementId(world.named("rm1"))).unwrap();
        assert!(rental.paid.units() >= 5_000_000 && rental.locked.is_zero(), "{rental:?}");
        assert!(!world.state.machine(world.machine("m1")).unwrap().proven_wrong());
        world.finish();
    }
}

#[test]
fn one_honest_verifier_convicts_a_forger_whatever_fuel_it_claims() {
    for fuel in [1_000, 100 * REPLAYED_FUEL_MAX] {
        let mut world = reported("model=wasm", fuel);
        run_lines(
            &mut world,
            "m2: rerun job=j => done
             n1: compared job=j finding=differs fuel=1000 => done
             n2: compared job=j finding=confirms fuel=1000 => done
             see checks j verdicts=open
             n3: compared job=j finding=differs fuel=1000 => done
             dispute d
             see dispute d stage=judging defender=m1 challenger=m2 cost=0
             m1: play dispute=d => not_your_turn
             game d wrong=defender
             see checks j verdicts=rejected rejected=m1 read_by_buyer=none
             see machine m1 status=suspended stake=0
             see agreement rm1 paid=0 locked=0
             see money burned=5MAI",
        );
        world.finish();
    }
}

#[test]
fn a_verifier_cannot_force_a_vote_by_overstating_its_fuel() {
    let mut world = reported("model=wasm", 1_000);
    let fuel = 100 * REPLAYED_FUEL_MAX;
    run_lines(
        &mut world,
        &format!(
            "m2: rerun job=j => done
             majority: compared job=j finding=differs fuel={fuel} => done
             dispute d
             game d wrong=challenger
             see checks j rejected=m2
             see agreement rm2 paid=0 locked=0
             see machine m2 status=suspended stake=0"
        ),
    );
}

#[test]
fn a_vote_decides_about_long_tasks_and_native_programs_and_burns_nothing() {
    for (kind, replay) in [("model=wasm", "dispute d\ngame d finding=undecided\n"), ("", "")] {
        let mut world = reported(kind, if kind.is_empty() { 0 } else { 2 * REPLAYED_FUEL_MAX });
        run_lines(
            &mut world,
            &format!(
                "m2: rerun job=j => done
                 majority: compared job=j finding=differs => done
                 {replay} n1: online machine=m3 => done
                 beats 1
                 m3: rerun job=j => done
                 majority: compared job=j finding=confirms_dissent => done
                 see checks j verdicts=rejected rejected=m1
                 see agreement rm1 paid=0 locked=0
                 see machine m1 stake=5MAI
                 see money burned=0"
            ),
        );
        assert_eq!(world.state.disputes().count(), usize::from(!kind.is_empty()));
    }
}

#[test]
fn a_buyer_challenges_a_released_task_while_its_pay_is_locked() {
    let mut world = reported("model=wasm", FUEL);
    run_lines(
        &mut world,
        "bob: dispute job=j task=0 => cannot_dispute
         m2: rerun job=j => done
         majority: compared job=j => done
         see array j state=completed
         bob: dispute job=j task=0 => done as d
         wait 5m
         see agreement rm1 paid=0 locked=5000000
         game d wrong=defender
         see agreement rm1 paid=0 locked=0 returned=5000000
         see machine m1 status=suspended stake=0",
    );
    world.finish();
}
