//! Machines that have been offline or revoked for 90 days retire, and can return.

use crate::common::{
    World,
    language::{self, run_lines},
};
use matrixai_proto::v1::{self, RecordKind, command::Kind};
use matrixai_state::{Outcome, command::Abilities, ids::JobId};

/// A network in which `alice` has a confirmed machine that has just gone offline.
const DEPARTED: &str = "
    alice: create_account => done
    alice: enrol machine=m1 => done
    n1: online machine=m1 => done
    m1: capacity containers=none step_sync=yes disputes=yes encryption=1 => done
    n1: lost machine=m1 => done";
const NINETY_DAYS: &str = "at +2160h\ntick";
const DECLARATION: &str =
    "m1: capacity containers=none step_sync=yes disputes=yes encryption=1 => done";

/// Returns a world whose only record is that of `m1`.
pub(super) fn retired() -> World {
    let mut world = language::world_of(DEPARTED);
    run_lines(&mut world, NINETY_DAYS);
    assert!(is_retired(&world));
    world
}

fn is_retired(world: &World) -> bool {
    world.state.machine_record(world.machine("m1")).is_some()
}

fn is_confirmed(world: &World) -> bool {
    world.state.abilities(world.machine("m1")).contains(Abilities::ENCRYPTION)
}

fn envelope(world: &World) -> Option<Vec<u8>> {
    world.state.authorisations(world.machine("m1").0).next().map(Vec::from)
}

/// Builds a `Recall` with all records of `m1`.
fn recall(world: &World) -> v1::Recall {
    let id = world.machine("m1").0;
    world.records.recall(&world.state, JobId(id), &world.records.of(id))
}

fn submit_recall(world: &mut World) {
    let recall = Kind::Recall(recall(world));
    assert_eq!(world.submit_one("n1", recall), Outcome::DONE);
}

#[test]
fn a_machine_retires_after_ninety_days_and_keeps_its_main_row() {
    let mut world = language::world_of(DEPARTED);
    let (machine, before) = (world.machine("m1"), world.state.clone());
    let envelope_bytes = envelope(&world).unwrap().len() as u64;
    run_lines(&mut world, "at +2159h\ntick");
    assert!(!is_retired(&world));
    run_lines(&mut world, "at +1h\ntick");

    let records = world.records.of(machine.0);
    let [placed] = &records[..] else { panic!("{records:?}") };
    assert_eq!(placed.record.kind(), RecordKind::Machine);
    assert_eq!(world.state.machine_record(machine), Some(placed.position));
    assert_eq!(world.state.machine(machine), before.machine(machine));
    assert!(world.state.capacity(machine).is_none() && envelope(&world).is_none());
    let released = before.used_state_bytes().0 - world.state.used_state_bytes().0;
    assert_eq!(released, 1_024 + envelope_bytes);

    let view = world.view();
    assert_eq!(view.capacity(machine), before.capacity(machine));
    assert_eq!(view.abilities(machine), before.abilities(machine));
    assert!(view.supports_step_sync(machine) && view.features(machine).is_some());
    world.finish();
}

#[test]
fn a_machine_returns_with_its_envelope_in_any_order_of_commands() {
    let before = language::world_of(DEPARTED);
    for recalled_after in 0..3 {
        let mut world = retired();
        for (step, line) in
            ["n1: online machine=m1 => done", DECLARATION, "tick"].iter().enumerate()
        {
            if step == recalled_after {
                submit_recall(&mut world);
            }
            run_lines(&mut world, line);
        }
        // A second coordinator may repeat the command.
        submit_recall(&mut world);
        assert!(!is_retired(&world) && is_confirmed(&world));
        assert_eq!(envelope(&world), envelope(&before));
        assert_eq!(world.state.used_state_bytes(), before.state.used_state_bytes());
        run_lines(&mut world, "alice: array tasks=1 => done");
        assert!(!world.state.assignments(world.machine("m1")).is_empty());
        world.finish();
    }
}

#[test]
fn a_recall_needs_a_proof_of_the_record_with_the_envelope() {
    let mut world = retired();
    let (mut forged, mut empty) = (recall(&world), recall(&world));
    *forged.records[0].record.last_mut().unwrap() ^= 1;
    empty.records.clear();
    for recall in [forged, empty] {
        assert_eq!(world.submit_one("n1", Kind::Recall(recall)).to_parts().1, "bad_proof");
    }
    assert!(envelope(&world).is_none());
}

#[test]
fn a_machine_that_retires_twice_without_a_recall_keeps_its_envelope() {
    let mut world = retired();
    let machine = world.machine("m1");
    let position = world.state.retired_envelope(machine);
    run_lines(&mut world, "n1: online machine=m1 => done\nn1: lost machine=m1 => done");
    run_lines(&mut world, NINETY_DAYS);
    assert_eq!(world.records.of(machine.0).len(), 2);
    assert_eq!(world.state.retired_envelope(machine), position);
    submit_recall(&mut world);
    run_lines(&mut world, DECLARATION);
    assert!(is_confirmed(&world));
    world.finish();
}

#[test]
fn a_new_confirmation_replaces_the_envelope_in_a_record() {
    let mut world = retired();
    run_lines(&mut world, DECLARATION);
    assert!(!is_confirmed(&world));
    run_lines(&mut world, "alice: confirm_machine machine=m1 => done");
    let confirmation = envelope(&world);
    submit_recall(&mut world);
    assert!(is_confirmed(&world));
    assert_eq!(envelope(&world), confirmation);
    world.finish();
}

#[test]
fn a_machine_cannot_pose_as_an_older_worker_by_retiring() {
    let mut world = retired();
    let machine = world.machine("m1");
    assert!(world.state.plays_disputes(machine));
    run_lines(&mut world, "n1: online machine=m1 => done\nm1: capacity cores=1 => done");
    assert!(world.state.plays_disputes(machine));
}

#[test]
fn a_revoked_machine_retires_and_stays_revoked() {
    let mut world = language::world_of(DEPARTED);
    run_lines(&mut world, "alice: revoke machine=m1 => done");
    run_lines(&mut world, NINETY_DAYS);
    run_lines(
        &mut world,
        "n1: online machine=m1 => machine_revoked
         m1: capacity cores=1 => revoked
         alice: enrol machine=m1 => machine_enrolled",
    );
    submit_recall(&mut world);
    assert!(is_retired(&world) && envelope(&world).is_none());
    world.finish();
}

#[test]
fn a_machine_stays_while_it_is_online_or_offered() {
    let mut world = language::world_of(DEPARTED);
    run_lines(&mut world, "n1: online machine=m1 => done");
    run_lines(&mut world, NINETY_DAYS);
    run_lines(&mut world, "n1: lost machine=m1 => done\nat +2159h");
    run_lines(&mut world, "alice: offer machine=m1 => done as o\nat +1h\ntick");
    assert!(!is_retired(&world));
    run_lines(&mut world, "alice: withdraw offer=o => done\ntick");
    assert!(is_retired(&world));
    world.finish();
}

#[test]
fn each_entry_retires_a_bounded_number_of_machines() {
    let mut world = language::world_of("alice: create_account => done");
    for number in 0..40 {
        run_lines(&mut world, &format!("alice: enrol machine=m{number} => done"));
    }
    run_lines(&mut world, "at +2160h");
    for _ in 0..4 {
        let earlier = world.records.all.len();
        world.tick();
        assert!(world.records.all.len() - earlier <= 16);
    }
    assert_eq!(world.records.all.len(), 40);
    world.finish();
}
