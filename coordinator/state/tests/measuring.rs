//! Speeds that say what a machine can do, whatever it tries, and results that are looked at although all agree.
#![allow(clippy::unwrap_used)]

use crate::common::Founding;
use crate::sim::Sim;
use matrixai_proto::v1::{PublishCampaign, command::Kind};
use matrixai_protocol::drilling::{Kernel, Workload};
use matrixai_state::{drilling::ReplicaState, ids::CampaignId, outcome::Outcome};

const SPEED: u64 = 64_000_000;

/// Units of a campaign that a machine has committed to.
fn committed(sim: &Sim, campaign: CampaignId, machine: &str) -> usize {
    let machine = sim.world.machine(machine);
    let units = sim.world.state.units().filter(|unit| unit.campaign == campaign);
    let done = |state| matches!(state, ReplicaState::Committed | ReplicaState::Revealed);
    units.flat_map(|unit| &unit.replicas).filter(|replica| replica.machine == machine && done(replica.state)).count()
}

/// The inputs of units that wait are known. Whoever computes all of them while it says to be busy with the first, and then delivers one after the
/// other, was no faster.
#[test]
fn what_is_computed_early_makes_no_machine_fast() {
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
fn who_joins_is_measured_without_a_campaign() {
    // Its units are those of real machines.
    let speed = 1_000 * SPEED;
    // The last are a rack of a hundred cores among them, which has such a unit done before anybody could tell how long it took.
    for speeds in [&[speed][..], &[speed, speed / 4, speed / 2, speed], &[100 * speed, speed, speed]] {
        let mut sim = Sim::founded(&Founding { measures: true, ..Founding::default() }, speeds);
        let begun_ms = sim.world.now_ms;
        sim.until("all are measured", |sim| sim.workers.iter().all(|worker| sim.fgemm(&worker.name).is_some()));
        assert!(sim.world.now_ms - begun_ms < 120_000, "within two minutes");
        assert!(sim.fgemm("m1").unwrap() >= speeds[0].min(5 * speed) * 4 / 5, "{:?}", sim.fgemm("m1"));
        // Nobody is left to be measured: no more is drawn.
        let drawn = |sim: &Sim| sim.world.state.campaign(CampaignId::STANDING).unwrap().units;
        let before = drawn(&sim);
        let later_ms = sim.world.now_ms + 60_000;
        sim.until("time has passed", |sim| sim.world.now_ms >= later_ms);
        assert_eq!(drawn(&sim), before);
    }
}

/// Units that are drawn again because somebody lied, and units for machines that join later: none has the id of another, by which those
/// who have computed that one would be found wrong.
#[test]
fn the_networks_own_units_stay_apart() {
    let speed = 1_000 * SPEED;
    let mut sim = Sim::founded(&Founding { measures: true, ..Founding::default() }, &[speed; 7]);
    sim.habits("m1").lie_drill = true;
    let standing = |sim: &Sim| sim.world.state.campaign(CampaignId::STANDING).cloned();
    sim.until("some are drawn again", |sim| standing(sim).is_some_and(|row| row.again > 0));
    let measured = |sim: &Sim| sim.workers.iter().skip(1).all(|worker| sim.fgemm(&worker.name).is_some());
    for _ in 0..3 {
        sim.until("all are measured", measured);
        let before = standing(&sim).unwrap().units;
        sim.join(speed);
        sim.until("there are more units", |sim| standing(sim).unwrap().units > before);
    }
    sim.until("all are measured", measured);
    let row = standing(&sim).unwrap();
    let made = sim.world.state.units().filter(|unit| unit.campaign == CampaignId::STANDING).count();
    assert_eq!(made as u32, row.drawn + row.again);
}

/// What a core does in a moment and a machine in 50 ms shows that it waited.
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
    let Outcome::Done { id: Some(id) } = sim.say("admin", Kind::PublishCampaign(publish)) else { panic!("made") };
    sim.until("all are accepted", |sim| sim.world.state.campaign(CampaignId(id)).unwrap().accepted == 8);
    assert_eq!(sim.world.state.power(sim.world.machine("m1")).unwrap().speeds.len(), 0);
}

/// All results of a unit are equal, and nobody has computed it: a row of some is computed, and whoever agreed on them is out.
#[test]
fn machines_that_agree_on_what_nobody_computed_are_found() {
    let mut sim = Sim::new(&[SPEED; 2]);
    for machine in ["m1", "m2"] {
        sim.habits(machine).agree_drill = true;
    }
    let campaign = sim.campaign(400, 2, 0);
    let suspended = |sim: &Sim, name: &str| sim.world.state.machine(sim.world.machine(name)).unwrap().suspended;
    sim.until("they are suspended", |sim| ["m1", "m2"].iter().all(|name| suspended(sim, name)));
    assert!(sim.world.state.campaign(campaign).unwrap().accepted > 0, "others would have shown it at once");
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
    let Outcome::Done { id: Some(id) } = sim.say("admin", Kind::PublishCampaign(publish)) else { panic!("made") };
    sim.until("it is accepted", |sim| sim.world.state.campaign(CampaignId(id)).unwrap().accepted == 1);
    let power = sim.world.state.power(sim.world.machine("m1")).unwrap();
    assert_eq!((power.drilling_micro_ut, power.speeds.len()), (148, 0));
}
