//! Drilling with machines that the tests control by hand: invalid reports, lost machines and missed
//! deadlines.

use super::{decided, drawn, unit, units};
use crate::sim::{
    Sim,
    jobs::outcome_name,
    reports::{commit, digest, reveal},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    Outcome,
    drilling::{ReplicaState, UnitState},
    ids::UnitId,
};

/// Returns a simulation with two machines for manual control, and one benchmark work unit that both
/// have leased.
fn manual_setup() -> (Sim, UnitId) {
    let mut sim = Sim::new(&[1, 1]);
    let campaign = sim.campaign(1, 2, 0);
    let unit = drawn(&mut sim, campaign);
    (sim, unit)
}

#[test]
fn reports_are_idempotent_and_invalid_ones_are_refused() {
    let (mut sim, id) = manual_setup();
    let right = digest(&sim.world.state, id);
    let attempt = |sim: &Sim, machine: &str| {
        let machine = sim.world.machine(machine);
        unit(sim, id).replicas.iter().find(|replica| replica.machine == machine).unwrap().attempt
    };
    let (one, two) = (attempt(&sim, "m1"), attempt(&sim, "m2"));
    sim.join(1);
    let nothing = UnitId([1; 20]);
    assert_eq!(outcome_name(sim.send("m1", commit("m1", nothing, 1, &right))), "unknown_unit");
    assert_eq!(outcome_name(sim.send("m3", commit("m3", id, 1, &right))), "not_a_member");
    assert_eq!(outcome_name(sim.send("m1", commit("m1", id, one + 7, &right))), "stale_attempt");
    assert_eq!(outcome_name(sim.send("m1", reveal("m1", id, &right))), "too_early");
    assert_eq!(outcome_name(sim.send("m1", commit("m1", id, one, &right))), "done");
    assert_eq!(outcome_name(sim.send("m1", commit("m1", id, one, &right))), "done");
    assert_eq!(outcome_name(sim.send("m1", commit("m1", id, one, &[9; 32]))), "already_committed");
    assert_eq!(outcome_name(sim.send("m1", reveal("m1", id, &right))), "too_early");
    // A copied commitment is accepted but cannot be revealed, because it includes the other
    // machine's key.
    assert_eq!(outcome_name(sim.send("m2", commit("m1", id, two, &right))), "done");
    assert_eq!(unit(&sim, id).state, UnitState::Revealing);
    assert_eq!(outcome_name(sim.send("m1", reveal("m1", id, &[9; 32]))), "wrong_reveal");
    assert_eq!(outcome_name(sim.send("m1", reveal("m1", id, &right))), "done");
    assert_eq!(outcome_name(sim.send("m1", reveal("m1", id, &right))), "done");
    assert_eq!(outcome_name(sim.send("m1", reveal("m1", id, &[9; 32]))), "already_revealed");
    assert_eq!(outcome_name(sim.send("m2", reveal("m1", id, &right))), "wrong_reveal");
    assert_eq!(outcome_name(sim.send("m2", reveal("m2", id, &right))), "wrong_reveal");
    assert!(!unit(&sim, id).state.decided());
    // After the deadline only one member has revealed, so there is no result to compare with.
    sim.world.now_ms += 20_000;
    sim.world.tick();
    assert_eq!(unit(&sim, id).state, UnitState::Void);
    assert_eq!(outcome_name(sim.send("m2", reveal("m2", id, &right))), "unit_closed");
    assert_eq!(outcome_name(sim.send("m1", reveal("m1", id, &right))), "done");
    assert!(sim.world.state.assignments(sim.world.machine("m2")).is_empty());
}

#[test]
fn a_waiting_drill_cannot_be_reported() {
    let mut sim = Sim::new(&[1, 1]);
    let campaign = sim.campaign(2, 2, 0);
    sim.until("both are drawn", |sim| units(sim, campaign).len() == 2);
    let machine = sim.world.machine("m1");
    let waiting = units(&sim, campaign)
        .into_iter()
        .find(|unit| {
            unit.replicas.iter().any(|r| r.machine == machine && r.state == ReplicaState::Waiting)
        })
        .unwrap();
    let attempt =
        waiting.replicas.iter().find(|replica| replica.machine == machine).unwrap().attempt;
    assert_eq!(
        outcome_name(sim.send("m1", commit("m1", waiting.id, attempt, &[1; 32]))),
        "not_granted"
    );
}

#[test]
fn a_lost_machine_is_replaced() {
    let mut sim = Sim::new(&[6_400_000, 6_400_000, 6_400_000, 6_400_000]);
    let campaign = sim.campaign(1, 3, 0);
    let id = drawn(&mut sim, campaign);
    let lost = sim.name_of(unit(&sim, id).replicas[0].machine);
    sim.kill(&lost);
    assert_eq!(decided(&mut sim, id), UnitState::Accepted);
    let row = unit(&sim, id);
    assert_eq!(row.replicas.len(), 4);
    assert_eq!(row.replicas[0].state, ReplicaState::Forfeited);
    assert_eq!(row.active().count(), 3, "the others were not spoiled");
    let power = sim.world.state.power(row.replicas[0].machine).unwrap();
    assert_eq!((power.units_accepted, power.units_lost, power.drilling_micro_ut), (0, 1, 0));
    sim.world.finish();
}

#[test]
fn without_a_replacement_two_are_enough_and_one_is_not() {
    let mut sim = Sim::new(&[6_400_000, 6_400_000, 6_400_000]);
    let campaign = sim.campaign(1, 3, 0);
    let id = drawn(&mut sim, campaign);
    sim.kill("m1");
    assert_eq!(decided(&mut sim, id), UnitState::Accepted);
    assert_eq!(unit(&sim, id).quorum, 2);

    let mut sim = Sim::new(&[6_400_000, 6_400_000]);
    let campaign = sim.campaign(1, 2, 0);
    let id = drawn(&mut sim, campaign);
    sim.kill("m1");
    assert_eq!(decided(&mut sim, id), UnitState::Void);
    assert_eq!(sim.world.state.campaign(campaign).unwrap().void, 1);
    let power = sim.world.state.power(sim.world.machine("m2")).unwrap();
    assert_eq!(power.units_lost, 0, "whoever delivered loses nothing");
    sim.world.finish();
}

#[test]
fn reconnected_machine_rejoins_its_quorum() {
    let mut sim = Sim::new(&[6_400_000, 6_400_000, 6_400_000]);
    let campaign = sim.campaign(1, 3, 0);
    let id = drawn(&mut sim, campaign);
    sim.kill("m1");
    sim.until("it is lost", |sim| sim.count("machine.lost") == 1);
    sim.revive("m1");
    assert_eq!(decided(&mut sim, id), UnitState::Accepted);
    let machine = sim.world.machine("m1");
    let attempts: Vec<u32> = unit(&sim, id)
        .replicas
        .iter()
        .filter(|r| r.machine == machine)
        .map(|r| r.attempt)
        .collect();
    assert_eq!(attempts.len(), 2);
    let stale = commit("m1", id, attempts[0], &digest(&sim.world.state, id));
    assert_eq!(outcome_name(sim.send("m1", stale)), "stale_attempt");
}

#[test]
fn a_late_machine_forfeits() {
    let mut sim = Sim::new(&[64_000_000, 64_000_000, 64_000]);
    let campaign = sim.campaign(1, 3, 0);
    let id = drawn(&mut sim, campaign);
    assert_eq!(decided(&mut sim, id), UnitState::Accepted);
    let slow = sim.world.machine("m3");
    assert!(
        unit(&sim, id)
            .replicas
            .iter()
            .all(|r| (r.machine == slow) == (r.state == ReplicaState::Forfeited))
    );
    assert!(sim.world.state.machine(slow).unwrap().slot.is_none(), "its slot is free again");
}

#[test]
fn member_that_does_not_reveal_is_excluded() {
    let mut sim = Sim::new(&[64_000_000, 64_000_000, 64_000_000]);
    sim.behaviour("m3").mute_reveal = true;
    let campaign = sim.campaign(1, 3, 0);
    let id = drawn(&mut sim, campaign);
    assert_eq!(decided(&mut sim, id), UnitState::Accepted);
    let power = |machine: &str| sim.world.state.power(sim.world.machine(machine)).unwrap();
    assert_eq!((power("m1").units_accepted, power("m3").units_accepted), (1, 0));
    assert_eq!(power("m3").units_lost, 1);
    assert!(
        sim.world.state.assignments(sim.world.machine("m3")).is_empty(),
        "it is no longer asked"
    );
    sim.world.finish();
}

#[test]
fn a_revoked_machine_is_drawn_no_more() {
    let mut sim = Sim::new(&[64_000_000, 64_000_000, 64_000_000]);
    let revoke =
        Kind::RevokeMachine(v1::RevokeMachine { machine: sim.world.machine("m2").0.to_vec() });
    assert_eq!(sim.send("t2", revoke), Outcome::DONE);
    sim.workers.remove(1);
    let campaign = sim.campaign(3, 2, 0);
    sim.until("all are accepted", |sim| sim.world.state.campaign(campaign).unwrap().accepted == 3);
    let revoked = sim.world.machine("m2");
    assert!(
        units(&sim, campaign).iter().all(|unit| unit.replicas.iter().all(|r| r.machine != revoked))
    );
}
