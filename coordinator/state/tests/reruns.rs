//! Tests of verified programs that need more than a scenario: the rate at which a falsifier is
//! caught, and the share of reruns as a track record grows.
#![allow(clippy::unwrap_used)]

use crate::common::{
    World,
    language::{self, command_of, run_lines},
};
use matrixai_state::{arrays::ArrayState, ids::MachineId};

pub(crate) const MACHINES: [&str; 3] = ["m1", "m2", "m3"];

/// Returns a world in which `bob` has submitted the job `j` with these options, and it rents all
/// [`MACHINES`] under the agreements `rm1` to `rm3`.
pub(crate) fn running(options: &str) -> World {
    let mut world = language::world_of(&format!(
        "genesis dispute=60 stake=5MAI
         alice: create_account ; faucet amount=5MAI ; enrol machine=m1 => done ; done ; done
         carol: create_account ; faucet amount=5MAI ; enrol machine=m2 => done ; done ; done
         dave: create_account ; faucet amount=5MAI ; enrol machine=m3 => done ; done ; done
         bob: create_account ; faucet amount=100MAI => done ; done
         n1: online machine=m1 ; online machine=m2 ; online machine=m3 => done ; done ; done
         measure m1 m2 m3
         bob: array vault=v bundle=b alone=1 rent=3 least=1 {options} => done as j"
    ));
    for (owner, machine) in ["alice", "carol", "dave"].into_iter().zip(MACHINES) {
        run_lines(
            &mut world,
            &format!(
                "{machine}: capacity programs=renters containers=none verified_programs=yes => done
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

/// Lets these machines work for one beacon round, and compares their reruns as a coordinator would if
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
        try_command(world, "n1", &format!("compared job=j check={} finding={finding}", due.check));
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
