//! Tests of verified programs that need more than a scenario: the rate at which a falsifier is
//! caught, and the share of reruns as a track record grows.
#![allow(clippy::unwrap_used)]

use crate::common::{
    World,
    language::{self, command_of, run_lines},
};
use matrixai_proto::v1::dispute_case::Claim;
use matrixai_state::{arrays::ArrayState, closing::CloseReason, ids::MachineId};

pub(crate) const MACHINES: [&str; 3] = ["m1", "m2", "m3"];

/// Returns a world in which `bob` has submitted the job `j` with these options, and it rents all
/// [`MACHINES`] under the agreements `rm1` to `rm3`.
pub(crate) fn running(options: &str) -> World {
    running_with_order(3, options)
}

/// Returns the world of [`running`], in which the job has ordered this number of machines.
fn running_with_order(machines: u32, options: &str) -> World {
    let mut world = language::world_of(&format!(
        "genesis dispute=60 stake=5MAI
         alice: create_account ; faucet amount=5MAI ; enrol machine=m1 => done ; done ; done
         carol: create_account ; faucet amount=5MAI ; enrol machine=m2 => done ; done ; done
         dave: create_account ; faucet amount=5MAI ; enrol machine=m3 => done ; done ; done
         bob: create_account ; faucet amount=100MAI => done ; done
         n1: online machine=m1 ; online machine=m2 ; online machine=m3 => done ; done ; done
         measure m1 m2 m3
         bob: array vault=v bundle=b alone=1 rent={machines} least=1 {options} => done as j"
    ));
    for (owner, machine) in ["alice", "carol", "dave"].into_iter().zip(MACHINES) {
        run_lines(
            &mut world,
            &format!(
                "{machine}: capacity programs=renters containers=none verified_programs=yes disputes=yes => done
             at +1s
             {owner}: offer machine={machine} => done
             agreement r{machine}"
            ),
        );
    }
    world
}

fn try_command(world: &mut World, signer: &str, line: &str) {
    let command = command_of(world, signer, line, "reruns");
    world.submit_one(signer, command);
}

/// Lets these machines work for one beacon round, and judges their reruns as the coordinators would if
/// `m1` falsified the tasks for which `is_false` holds.
pub(crate) fn work(world: &mut World, machines: &[&str], is_false: impl Fn(u32) -> bool) {
    for name in machines {
        try_command(world, name, "blocks job=j records=r fuel=1000");
        for _ in world.state.assignments(world.machine(name)) {
            try_command(world, name, "rerun job=j");
        }
    }
    for due in world.state.comparisons().collect::<Vec<_>>() {
        let lies = |machine| machine == world.machine("m1") && is_false(due.task);
        let finding = if lies(MachineId(due.original.prover)) == lies(due.rerun.0) {
            "confirms"
        } else if due.dissent.is_some_and(|(machine, _)| lies(machine) == lies(due.rerun.0)) {
            "confirms_dissent"
        } else {
            "differs"
        };
        for node in ["n1", "n2"] {
            try_command(
                world,
                node,
                &format!("compared job=j check={} finding={finding}", due.check),
            );
        }
    }
    for row in world.state.hearings().cloned().collect::<Vec<_>>() {
        let Some(Claim::Task(claim)) = row.case().claim else { panic!("{row:?} is about no task") };
        let is_forged = row.accused == world.machine("m1") && is_false(claim.task);
        let wrong = if is_forged { "defender" } else { "challenger" };
        world.names.insert("heard".to_owned(), row.id.0);
        for node in ["n1", "n2"] {
            try_command(world, node, &format!("judge dispute=heard wrong={wrong}"));
        }
    }
    world.now_ms += 1_000;
    world.beat();
}

fn finish(world: &mut World, is_false: impl Fn(u32) -> bool) {
    for _ in 0..500 {
        if world.state.array(world.job("j")).unwrap().state == ArrayState::Completed {
            return;
        }
        work(world, &MACHINES, &is_false);
    }
    panic!("the job does not complete");
}

#[test]
fn a_machine_that_falsifies_a_tenth_is_unpaid_and_leaves_no_result() {
    let mut world = running("verify=50000 tasks=1000");
    finish(&mut world, |task| task % 10 == 9);
    run_lines(
        &mut world,
        "see checks j rejected=m1 read_by_buyer=m2,m3
        see agreement rm1 paid=0 locked=0
        see money burned=0",
    );
    let mut reports = world.state.array_reports(world.job("j"), 0);
    assert!(reports.all(|(_, report)| report.machine != world.machine("m1")));
}

#[test]
fn new_machines_are_checked_more_often_than_proven_ones() {
    let mut world = running("verify=50000 tasks=2000");
    finish(&mut world, |_| false);
    let checks = || world.state.answer_checks(world.job("j"));
    let early = checks().filter(|check| check.task < 100).count();
    let late = checks().filter(|check| check.task >= 1_000).count();
    assert!(early >= 20 && (35..=65).contains(&late), "{early} of 100, {late} of 1,000");
}

/// A lease outlasts its rental by a grace period, and the machine's owner can end a rental at any time.
#[test]
fn a_report_after_the_end_of_its_rental_is_checked_and_backed_by_the_deposit() {
    for terms in ["", "unrented=yes"] {
        let mut world = running(&format!("model=wasm verify=50000 tasks=1 grace=30 {terms}"));
        run_lines(
            &mut world,
            "alice: end agreement=rm1 => done
             m1: blocks job=j records=r fuel=1000 => done
             see checks j checks=1 read_by_buyer=none",
        );
        finish(&mut world, |_| true);
        run_lines(
            &mut world,
            "see checks j rejected=m1
             see agreement rm1 paid=0 locked=0
             see machine m1 status=suspended stake=0",
        );
    }
}

/// Cancelling a job ends its rentals, so a later verdict would withhold results that the buyer pays for.
#[test]
fn a_comparison_that_arrives_after_a_cancellation_rejects_nobody() {
    let mut world = running("verify=50000 tasks=1");
    run_lines(
        &mut world,
        "n1: lost machine=m3 => done
         m1: blocks job=j records=r => done
         beats 2
         m2: rerun job=j => done
         n1: compared job=j finding=bad_original => done
         bob: cancel job=j => done
         n2: compared job=j finding=bad_original => done
         see checks j verdicts=unchecked rejected=none read_by_buyer=m1",
    );
}

#[test]
fn an_open_order_does_not_pay_for_a_machine_that_its_job_has_rejected() {
    let mut world = running_with_order(4, "verify=50000 tasks=1");
    finish(&mut world, |_| true);
    let rentals = world.state.agreements().filter(|row| row.machine == world.machine("m1"));
    let ends: Vec<_> = rentals
        .map(|row| (row.closed, row.earned(world.now_ms).units(), row.reorder.is_some()))
        .collect();
    assert_eq!(
        ends,
        [
            (Some(CloseReason::ProofRejected), 0, false),
            (Some(CloseReason::MachinesFailed), 0, true)
        ]
    );
}

#[test]
fn a_job_that_stays_open_withholds_the_pay_of_an_ended_rental_for_only_a_day() {
    let mut world = running("verify=50000 tasks=100");
    run_lines(&mut world, "alice: end agreement=rm1 => done");
    let is_paid = [23, 2].map(|hours| {
        world.now_ms += hours * 3_600_000;
        world.beat();
        let rental = world.state.agreements().find(|row| row.id.0 == world.named("rm1"));
        !rental.unwrap().paid.is_zero()
    });
    assert_eq!(is_paid, [false, true]);
    assert!(!world.state.array(world.job("j")).unwrap().state.closed());
}
