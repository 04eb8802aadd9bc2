//! Disputes about the answers of batches and of serving jobs. `rig1` is the provider.

use super::{attempt, judge, play};
use crate::{
    common::{
        World,
        language::{self, run_lines},
    },
    verification::{MACHINES, market},
};
use matrixai_state::{
    Task,
    arrays::{ArrayState, ProverStanding},
    disputes::Verdict,
    ids::AgreementId,
};

/// Returns a world in which these machines play, and `rig1` has given the only answer of the job `j`.
fn answered(players: &[&str], is_served: bool, forged: u32) -> World {
    answered_under("", players, is_served, forged)
}

/// Works like [`answered`] for a job with further terms.
fn answered_under(more_terms: &str, players: &[&str], is_served: bool, forged: u32) -> World {
    let mut world = market();
    for name in players {
        attempt(
            &mut world,
            name,
            "capacity containers=none streams=yes inference=yes disputes=yes encryption=1",
        );
    }
    let terms = format!(
        "vault=v bundle=b tasks=1 alone=1 verifiers=cores>=1 query=machine==\"{}\" {more_terms}",
        world.machine("rig1")
    );
    let lines = if is_served {
        format!(
            "bob: array model=serving {terms} => done as j
             bob: sample job=j by=rig1 forged={forged} => done"
        )
    } else {
        format!(
            "bob: array model=inference {terms} => done as j
             rig1: blocks job=j forged={forged} => done"
        )
    };
    run_lines(
        &mut world,
        &format!("admin: propose do=outage seconds=60 => done\nat +10s\n{lines}"),
    );
    world
}

fn has_check(world: &World, name: &str) -> bool {
    let assignments = world.state.assignments(world.machine(name));
    assignments.iter().any(|owed| matches!(owed.task, Task::CheckAnswer { .. }))
}

/// Repeats `act` every 45 seconds until the job's checks and disputes are decided.
fn until_decided(world: &mut World, act: impl Fn(&mut World)) {
    let job = world.job("j");
    for _ in 0..1_000 {
        world.now_ms += 44_000;
        world.beat();
        act(world);
        let checks = world.state.verification(job).unwrap();
        let is_decided = world.state.disputes().all(|row| row.verdict.is_some());
        if checks.checks > 0 && checks.open == 0 && is_decided {
            return;
        }
    }
    panic!("the checks are not decided: {:?}", world.state.answer_checks(job).collect::<Vec<_>>());
}

#[test]
fn a_buyer_that_controls_all_verifiers_pays_the_honest_provider() {
    // Each strategy is a verifier's report, and whether the verifier then moves.
    let strategies = [
        (Some("hashes=lie"), true),
        (Some("hashes=lie"), false),
        (Some("finding=missing"), true),
        (Some("finding=failed"), true),
        (None, true),
    ];
    for (is_served, players) in
        [true, false].into_iter().flat_map(|of| [(of, &MACHINES[..]), (of, &["rig1"])])
    {
        for (report, moves) in strategies {
            let mut world = answered(players, is_served, 0);
            until_decided(&mut world, |world| {
                for name in ["m1", "m2", "m3"] {
                    if let Some(report) = report.filter(|_| has_check(world, name)) {
                        attempt(world, name, &format!("verified job=j {report}"));
                    }
                    if moves {
                        play(world, name);
                    }
                }
                play(world, "rig1");
                judge(world, |_| true);
            });
            let case = format!("{is_served} {players:?} {report:?} {moves}");
            let games = || world.state.disputes().filter(|row| !row.is_about_storage());
            let expected = if players.len() > 1 && report == Some("hashes=lie") { 3 } else { 0 };
            assert_eq!(games().count(), expected, "{case}");
            for row in games() {
                assert_eq!(
                    (row.verdict, row.paid),
                    (Some(Verdict::ChallengerLost), row.cost),
                    "{case}"
                );
            }
            let rejected = (world.machine("rig1"), ProverStanding::Rejected);
            assert!(world.state.provers(world.job("j")).all(|of| of != rejected), "{case}");
            if !is_served && players.len() > 1 {
                let state = world.state.array(world.job("j")).unwrap().state;
                assert_eq!(state, ArrayState::Completed, "{case}");
            }
            let earned = world
                .state
                .agreement(AgreementId(world.named("rental")))
                .unwrap()
                .earned(world.now_ms);
            run_lines(
                &mut world,
                "wait 21m
                 see agreement rental closed=no returned=0
                 see machine rig1 stake=5MAI frozen=no",
            );
            let rental = world.state.agreement(AgreementId(world.named("rental"))).unwrap();
            assert!(rental.paid >= earned, "{case}");
            world.finish();
        }
    }
}

#[test]
fn a_buyer_that_discloses_nothing_pays_for_a_contradicted_answer() {
    for is_served in [true, false] {
        let encrypted = "encrypted_for=alice,carol,dave,erin keys=bob,m1,m2,m3,rig1";
        let mut world = answered_under(encrypted, &MACHINES, is_served, 1);
        until_decided(&mut world, |world| {
            ["m1", "m2", "m3"].iter().for_each(|name| drop(language::answer(world, name)));
            judge(world, |_| false);
        });
        assert!(world.state.undisclosed_disputes(world.job("j")) > 0);
        assert!(world.state.disputes().all(|row| row.is_about_storage() || row.rounds.is_empty()));
        let rental = AgreementId(world.named("rental"));
        let earned = world.state.agreement(rental).unwrap().earned(world.now_ms);
        run_lines(
            &mut world,
            "wait 21m
             see agreement rental closed=no returned=0
             see machine rig1 stake=5MAI frozen=no
             see machine m1 stake=5MAI frozen=no",
        );
        assert!(!earned.is_zero() && world.state.agreement(rental).unwrap().paid >= earned);
        world.finish();
    }
}

#[test]
fn one_honest_verifier_convicts_a_forger() {
    for is_served in [true, false] {
        let mut world = answered(&MACHINES, is_served, 1);
        run_lines(&mut world, "n1: lost machine=m2 ; lost machine=m3 => done ; done");
        until_decided(&mut world, |world| {
            language::answer(world, "m1");
            play(world, "rig1");
            judge(world, |_| false);
        });
        run_lines(
            &mut world,
            "dispute d
             see dispute d verdict=defender_lost defender=rig1 challenger=m1 rounds=3
             see checks j verdicts=rejected verifiers=m1 rejected=rig1
             see machine rig1 status=suspended stake=0
             see agreement rental closed=proof_rejected paid=0 locked=0
             see machine m1 stake=5MAI frozen=no
             see money burned=5MAI",
        );
        let row = world.state.disputes().next().unwrap();
        assert_eq!(world.state.account(world.account("alice")).unwrap().balance, row.cost);
        world.finish();
    }
}

#[test]
fn older_workers_cannot_outvote_a_verifier_that_plays() {
    let mut world = answered(&["m1"], false, 1);
    run_lines(
        &mut world,
        "n1: lost machine=m2 ; lost machine=m3 => done ; done
         beats 2
         m1: verified job=j => done
         n1: online machine=m2 => done
         beats 1
         m2: verified job=j hashes=forged => done
         see checks j verdicts=equal rejected=none",
    );
}

#[test]
fn a_batch_that_was_open_before_rules_with_disputes_keeps_the_vote() {
    let mut world = answered(&MACHINES, false, 1);
    world.keep_votes_in_open_jobs();
    run_lines(&mut world, "bob: dispute job=j task=0 => cannot_dispute");
    until_decided(&mut world, |world| {
        ["m1", "m2", "m3"].into_iter().for_each(|name| drop(language::answer(world, name)));
    });
    run_lines(&mut world, "see checks j rejected=rig1\nsee machine rig1 stake=5MAI");
    assert_eq!(world.state.disputes().count(), 0);
}
