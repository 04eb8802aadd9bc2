//! Tests that measured speeds resist manipulation, and that unanimous results are spot-checked.
#![allow(clippy::unwrap_used)]

use crate::common::TestGenesis;
use crate::sim::Sim;
use matrixai_proto::v1::{PublishCampaign, command::Kind};
use matrixai_protocol::drilling::{Kernel, Workload};
use matrixai_state::{drilling::ReplicaState, ids::CampaignId, outcome::Outcome};

const SPEED: u64 = 64_000_000;

/// Returns the number of a benchmark campaign's work units for which a machine has committed to a
/// result.
fn committed(sim: &Sim, campaign: CampaignId, machine: &str) -> usize {
    let machine = sim.world.machine(machine);
    let units = sim.world.state.units().filter(|unit| unit.campaign == campaign);
    let done = |state| matches!(state, ReplicaState::Committed | ReplicaState::Revealed);
    units
        .flat_map(|unit| &unit.replicas)
        .filter(|replica| replica.machine == machine && done(replica.state))
        .count()
}

/// The inputs of queued units are known in advance. A machine that computes them all while claiming
/// to be busy with the first, and then delivers them in quick succession, must not appear faster.
#[test]
fn precomputing_units_does_not_inflate_speed() {
    let mut sim = Sim::new(&[SPEED, SPEED]);
    let campaign = sim.campaign(8, 2, 0);
    sim.worker("m1").ops_per_s = SPEED / 8;
    sim.until("the first is there", |sim| committed(sim, campaign, "m1") == 1);
    sim.worker("m1").ops_per_s = SPEED * 10;
    sim.until("all are", |sim| sim.world.state.campaign(campaign).unwrap().accepted == 8);
    let power = sim.world.state.power(sim.world.machine("m1")).unwrap();
    let speed = &power.speeds[&Kernel::Fgemm];
    assert!(speed.median() <= SPEED * 11 / 10, "{speed:?}");
    let honest = sim.fgemm("m2").unwrap();
    assert!(honest.abs_diff(SPEED) < SPEED / 10, "{honest}");
}

#[test]
fn new_machines_are_measured_without_a_campaign() {
    // The work units of the built-in benchmark campaign are sized for real machines.
    let speed = 1_000 * SPEED;
    // The last case includes a hundred-core machine, which finishes a built-in benchmark work unit
    // too quickly to be timed.
    for speeds in
        [&[speed][..], &[speed, speed / 4, speed / 2, speed], &[100 * speed, speed, speed]]
    {
        let mut sim =
            Sim::with_genesis(&TestGenesis { measures: true, ..TestGenesis::default() }, speeds);
        let begun_ms = sim.world.now_ms;
        sim.until("all are measured", |sim| {
            sim.workers.iter().all(|worker| sim.fgemm(&worker.name).is_some())
        });
        assert!(sim.world.now_ms - begun_ms < 120_000, "within two minutes");
        assert!(
            sim.fgemm("m1").unwrap() >= speeds[0].min(5 * speed) * 4 / 5,
            "{:?}",
            sim.fgemm("m1")
        );
        // Once every machine's speed is measured, no more benchmark work units are issued.
        let drawn = |sim: &Sim| sim.world.state.campaign(CampaignId::STANDING).unwrap().units;
        let before = drawn(&sim);
        let later_ms = sim.world.now_ms + 60_000;
        sim.until("time has passed", |sim| sim.world.now_ms >= later_ms);
        assert_eq!(drawn(&sim), before);
    }
}

/// Reassigned units and units for machines that join later must never share an id. Otherwise
/// machines that computed one unit would be found wrong on the other.
#[test]
fn built_in_campaign_has_unique_unit_ids() {
    let speed = 1_000 * SPEED;
    let mut sim =
        Sim::with_genesis(&TestGenesis { measures: true, ..TestGenesis::default() }, &[speed; 7]);
    sim.behaviour("m1").lie_drill = true;
    let standing = |sim: &Sim| sim.world.state.campaign(CampaignId::STANDING).cloned();
    sim.until("some are drawn again", |sim| standing(sim).is_some_and(|row| row.reissued > 0));
    let measured =
        |sim: &Sim| sim.workers.iter().skip(1).all(|worker| sim.fgemm(&worker.name).is_some());
    for _ in 0..3 {
        sim.until("all are measured", measured);
        let before = standing(&sim).unwrap().units;
        sim.join(speed);
        sim.until("there are more units", |sim| standing(sim).unwrap().units > before);
    }
    sim.until("all are measured", measured);
    let row = standing(&sim).unwrap();
    let made = sim.world.state.units().filter(|unit| unit.campaign == CampaignId::STANDING).count();
    assert_eq!(made as u32, row.drawn + row.reissued);
}

/// If a unit that takes a core a moment takes a machine 50 ms, that time was spent waiting and is
/// not a speed sample.
#[test]
fn small_units_say_nothing_of_speed() {
    let mut sim = Sim::new(&[SPEED / 8, SPEED / 8]);
    let publish = PublishCampaign {
        kernel: "fgemm".into(),
        params: vec![64, 64, 64, 1, 0, 0, 0, 0],
        units: 8,
        redundancy: 2,
        ..PublishCampaign::default()
    };
    let Outcome::Done { id: Some(id) } = sim.send("admin", Kind::PublishCampaign(publish)) else {
        panic!("made")
    };
    sim.until("all are accepted", |sim| {
        sim.world.state.campaign(CampaignId(id)).unwrap().accepted == 8
    });
    assert_eq!(sim.world.state.power(sim.world.machine("m1")).unwrap().speeds.len(), 0);
}

/// Machines collude on results that none of them computed. A spot check recomputes a row, and all
/// of them are suspended.
#[test]
fn spot_checks_catch_colluding_machines() {
    let mut sim = Sim::new(&[SPEED; 2]);
    for machine in ["m1", "m2"] {
        sim.behaviour(machine).agree_drill = true;
    }
    let campaign = sim.campaign(400, 2, 0);
    let suspended =
        |sim: &Sim, name: &str| sim.world.state.machine(sim.world.machine(name)).unwrap().suspended;
    sim.until("they are suspended", |sim| ["m1", "m2"].iter().all(|name| suspended(sim, name)));
    assert!(
        sim.world.state.campaign(campaign).unwrap().accepted > 0,
        "others would have shown it at once"
    );
}

#[test]
fn programs_of_projects_are_paid_for_and_say_nothing_of_speed() {
    let mut sim = Sim::new(&[SPEED, SPEED]);
    let workload = Workload::of_program(&[7; 32], 64, 500, 1).unwrap();
    let publish = PublishCampaign {
        kernel: "program".into(),
        params: workload.params().to_vec(),
        program: vec![7; 32],
        units: 1,
        redundancy: 2,
        ..PublishCampaign::default()
    };
    let Outcome::Done { id: Some(id) } = sim.send("admin", Kind::PublishCampaign(publish)) else {
        panic!("made")
    };
    sim.until("it is accepted", |sim| {
        sim.world.state.campaign(CampaignId(id)).unwrap().accepted == 1
    });
    let power = sim.world.state.power(sim.world.machine("m1")).unwrap();
    assert_eq!((power.drilling_micro_ut, power.speeds.len()), (148, 0));
}
