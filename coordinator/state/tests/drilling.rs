//! Drilling from publication to verdict, with honest, slow, unresponsive, disconnected and lying
//! machines.
#![allow(clippy::unwrap_used)]

mod manual;

use crate::{
    common::{key, language::command_of},
    sim::{
        Sim,
        jobs::outcome_name,
        reports::{commit, digest, reveal},
    },
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{beacon, drilling, sha256, vrf};
use matrixai_state::{
    Outcome, Task,
    drilling::{Method, ReplicaState, UnitOrigin, UnitRow, UnitState},
    ids::{CampaignId, UnitId},
};
use std::collections::BTreeSet;

fn units(sim: &Sim, campaign: CampaignId) -> Vec<UnitRow> {
    sim.world.state.units().filter(|unit| unit.campaign == campaign).cloned().collect()
}

fn unit(sim: &Sim, id: UnitId) -> &UnitRow {
    sim.world.state.unit(id).unwrap()
}

/// Returns a benchmark campaign of one work unit for three machines.
fn one_unit(kernel: &str, params: Vec<u32>) -> v1::PublishCampaign {
    v1::PublishCampaign {
        kernel: kernel.into(),
        params,
        units: 1,
        redundancy: 3,
        ..v1::PublishCampaign::default()
    }
}

/// Runs the simulation until a benchmark campaign's first work unit is assigned, and returns that
/// unit.
fn drawn(sim: &mut Sim, campaign: CampaignId) -> UnitId {
    sim.until("a unit is drawn", |sim| !units(sim, campaign).is_empty());
    units(sim, campaign)[0].id
}

fn decided(sim: &mut Sim, unit: UnitId) -> UnitState {
    sim.until("the unit is decided", |sim| sim.world.state.unit(unit).unwrap().state.decided());
    sim.world.state.unit(unit).unwrap().state
}

#[test]
fn honest_machines_get_equal_credit_and_individual_speeds() {
    let mut sim = Sim::new(&[64_000_000, 32_000_000, 16_000_000]);
    let campaign = sim.campaign(6, 3, 0);
    sim.until("five units are accepted", |sim| {
        sim.world.state.campaign(campaign).unwrap().accepted == 5
    });
    sim.until("all are", |sim| sim.world.state.campaign(campaign).unwrap().accepted == 6);
    for (machine, speed) in [("m1", 64_000_000u64), ("m2", 32_000_000), ("m3", 16_000_000)] {
        let power = sim.world.state.power(sim.world.machine(machine)).unwrap();
        let credit = units(&sim, campaign)[0].workload.credit_micro_ut();
        assert_eq!(power.drilling_micro_ut, 6 * credit, "credit does not depend on speed");
        assert_eq!((power.units_drawn, power.units_accepted, power.consecutive_valid), (6, 6, 6));
        let measured = sim.fgemm(machine).unwrap();
        assert!(measured.abs_diff(speed) < speed / 10, "{machine}: {measured} for {speed}");
        assert_eq!(power.speeds[&drilling::Kernel::Fgemm].verified, 6);
    }
    assert!(sim.refused.is_empty(), "{:?}", sim.refused);
    assert_eq!(sim.count("unit.accepted"), 6);
    sim.world.finish();
}

#[test]
fn a_quorum_has_distinct_owners_and_is_drawn_by_the_second_beat_after() {
    let mut sim = Sim::new(&[64_000_000, 64_000_000]);
    sim.join_as("m3", "t1", 64_000_000);
    let before = sim.world.state.beacon().0;
    let campaign = sim.campaign(4, 2, 0);
    let first = drawn(&mut sim, campaign);
    assert_eq!(unit(&sim, first).beat, before + 2);
    assert_eq!(unit(&sim, first).beacon, sim.world.state.beacon().1);
    for unit in units(&sim, campaign) {
        let owners: BTreeSet<_> = unit.replicas.iter().map(|replica| replica.owner).collect();
        assert_eq!((unit.replicas.len(), owners.len()), (2, 2));
    }
    // The benchmark campaign needs three machine owners and only two exist, so the coordinators
    // recompute the work unit.
    let few = sim.campaign(1, 3, 0);
    let id = drawn(&mut sim, few);
    assert!(unit(&sim, id).unconfirmed && unit(&sim, id).replicas.len() == 2);
}

#[test]
fn draws_keep_their_interval() {
    let mut sim = Sim::new(&[64_000_000, 64_000_000]);
    let campaign = sim.campaign(3, 2, 4_000);
    sim.until("all are drawn", |sim| sim.world.state.campaign(campaign).unwrap().drawn == 3);
    let mut times: Vec<u64> =
        units(&sim, campaign).iter().map(|unit| unit.replicas[0].drawn_ms).collect();
    times.sort_unstable();
    assert!(times.windows(2).all(|pair| pair[1] - pair[0] >= 4_000), "{times:?}");
}

#[test]
fn one_liar_costs_everyone_the_credit_and_shows_no_digest_before() {
    let mut sim = Sim::new(&[64_000_000, 32_000_000, 16_000_000]);
    sim.behaviour("m2").lie_drill = true;
    let campaign = sim.campaign(1, 3, 0);
    let id = drawn(&mut sim, campaign);
    sim.until("one has revealed", |sim| {
        unit(sim, id).replicas.iter().any(|replica| replica.state == ReplicaState::Revealed)
    });
    let row = unit(&sim, id);
    assert!(
        row.state.decided()
            || row.replicas.iter().all(|replica| row.digest_hash(replica).is_none())
    );
    assert_eq!(decided(&mut sim, id), UnitState::Rejected);
    let row = unit(&sim, id);
    assert_eq!(row.credit_micro_ut(), 0);
    assert!(row.replicas.iter().all(|replica| row.digest_hash(replica).is_some()));
    sim.until("the liar is suspended", |sim| {
        sim.world.state.machine(sim.world.machine("m2")).unwrap().suspended
    });
    for machine in ["m1", "m2", "m3"] {
        let power = sim.world.state.power(sim.world.machine(machine)).unwrap();
        assert_eq!(
            (power.drilling_micro_ut, power.units_lost),
            (0, u32::from(machine == "m2")),
            "{machine}"
        );
        assert!(power.speeds.is_empty(), "an unverified time measures nothing");
    }
    assert_eq!(sim.count("machine.suspended"), 1);
    let row = unit(&sim, id);
    for replica in &row.replicas {
        let told = row.describe_outcome(replica);
        let own = replica.machine == sim.world.machine("m2");
        assert_eq!(told.contains("result was wrong. It is at fault"), own, "{told}");
        assert_eq!(told.contains("not at fault"), !own, "{told}");
    }
    sim.world.finish();
}

#[test]
fn disputed_unit_is_reassigned_with_new_inputs() {
    let mut sim = Sim::new(&[64_000_000; 6]);
    let campaign = sim.campaign(1, 3, 0);
    let id = drawn(&mut sim, campaign);
    let liar = sim.name_of(unit(&sim, id).replicas[1].machine);
    sim.behaviour(&liar).lie_drill = true;
    assert_eq!(decided(&mut sim, id), UnitState::Rejected);
    sim.until("others are drawn", |sim| units(sim, campaign).len() == 2);
    let again = units(&sim, campaign).into_iter().find(|unit| unit.id != id).unwrap();
    assert_eq!((again.source, again.seed == unit(&sim, id).seed), (UnitOrigin::Again(id), false));
    let before: BTreeSet<_> = unit(&sim, id).replicas.iter().map(|replica| replica.owner).collect();
    assert!(again.replicas.iter().all(|replica| !before.contains(&replica.owner)));
    assert_eq!(decided(&mut sim, again.id), UnitState::Accepted);
    let row = sim.world.state.campaign(campaign).unwrap();
    assert_eq!((row.drawn, row.reissued, row.accepted, row.rejected), (1, 1, 1, 1));
    sim.world.finish();
}

#[test]
fn wrong_lose_policy_credits_correct_machines() {
    let mut sim = Sim::new(&[64_000_000; 3]);
    let policy = v1::SetDisagreement { policy: "wrong_lose".into() };
    let action = v1::AdminAction { kind: Some(v1::admin_action::Kind::SetDisagreement(policy)) };
    let expires_ms = sim.world.now_ms + 60_000;
    assert_eq!(
        outcome_name(
            sim.send("admin", Kind::Propose(v1::Propose { action: Some(action), expires_ms }))
        ),
        "done"
    );
    sim.behaviour("m2").lie_drill = true;
    let campaign = sim.campaign(1, 3, 0);
    let id = drawn(&mut sim, campaign);
    sim.until("the liar is suspended", |sim| {
        sim.world.state.machine(sim.world.machine("m2")).unwrap().suspended
    });
    let row = unit(&sim, id);
    let credit = row.workload.credit_micro_ut();
    for (machine, expect) in [("m1", credit), ("m2", 0), ("m3", credit)] {
        let id = sim.world.machine(machine);
        assert_eq!(sim.world.state.power(id).unwrap().drilling_micro_ut, expect, "{machine}");
        let replica = row.replicas.iter().find(|replica| replica.machine == id).unwrap();
        assert_eq!(row.earned_micro_ut(replica), expect, "{}", row.describe_outcome(replica));
    }
}

#[test]
fn unresponsive_machine_gets_no_work_until_it_uploads_rows() {
    let mut sim = Sim::new(&[64_000_000; 2]);
    sim.behaviour("m1").lie_drill = true;
    sim.behaviour("m2").mute_rows = true;
    let campaign = sim.campaign(1, 2, 0);
    let id = drawn(&mut sim, campaign);
    assert_eq!(decided(&mut sim, id), UnitState::Rejected);
    let suspended =
        |sim: &Sim, name: &str| sim.world.state.machine(sim.world.machine(name)).unwrap().suspended;
    let silent = |sim: &Sim, name: &str| {
        sim.world.state.machine(sim.world.machine(name)).unwrap().is_unresponsive()
    };
    sim.until("one is silent", |sim| silent(sim, "m2"));
    assert!(!suspended(&sim, "m1"), "nobody knows yet that it lied");
    sim.behaviour("m2").mute_rows = false;
    sim.until("the liar is suspended", |sim| suspended(sim, "m1"));
    assert!(!suspended(&sim, "m2"), "it was right, and is back");
    assert_eq!(sim.count("machine.restored"), 1);
    sim.world.finish();
}

#[test]
fn small_memwalk_is_recomputed() {
    let mut sim = Sim::new(&[64_000_000; 3]);
    sim.behaviour("m3").lie_drill = true;
    let walk = one_unit("memwalk", vec![12, 5, 2, 0, 0, 0, 0, 0]);
    let Outcome::Done { id: Some(campaign) } = sim.send("admin", Kind::PublishCampaign(walk))
    else {
        panic!("made")
    };
    drawn(&mut sim, CampaignId(campaign));
    sim.until("the liar is suspended", |sim| {
        sim.world.state.machine(sim.world.machine("m3")).unwrap().suspended
    });
    assert_eq!(sim.count("machine.suspended"), 1);
}

#[test]
fn a_program_of_a_project_is_drilled_like_any_kernel() {
    let mut sim = Sim::new(&[64_000_000; 3]);
    sim.behaviour("m3").lie_drill = true;
    let program = [7; 32];
    let workload = drilling::Workload::of_program(&program, 64, 500, 1).unwrap();
    let units = v1::PublishCampaign {
        program: program.to_vec(),
        ..one_unit("program", workload.params().to_vec())
    };
    for other in [vec![8; 32], Vec::new()] {
        let publish =
            Kind::PublishCampaign(v1::PublishCampaign { program: other, ..units.clone() });
        assert_eq!(
            outcome_name(sim.send("admin", publish)),
            "bad_params",
            "it is not the program among the parameters"
        );
    }
    let Outcome::Done { id: Some(campaign) } = sim.send("admin", Kind::PublishCampaign(units))
    else {
        panic!("made")
    };
    let id = drawn(&mut sim, CampaignId(campaign));
    let told =
        |task: &Task| matches!(task, Task::Drill { program: Some(told), .. } if *told == program);
    let owed = sim.world.state.assignments(unit(&sim, id).replicas[0].machine);
    assert!(owed.iter().any(|assignment| told(&assignment.task)), "{owed:?}");
    assert_eq!(decided(&mut sim, id), UnitState::Rejected);
    assert_eq!(unit(&sim, id).inquiry.as_ref().unwrap().method, Method::Rows);
    sim.until("the liar is suspended", |sim| {
        sim.world.state.machine(sim.world.machine("m3")).unwrap().suspended
    });
    assert_eq!(sim.count("machine.suspended"), 1);
}

#[test]
fn large_memwalk_is_decided_by_a_fresh_quorum() {
    let mut sim = Sim::new(&[600_000_000; 6]);
    // The memory benchmark's work unit has 2^28 reads, which is more than the coordinators
    // recompute.
    let walk = one_unit("memwalk", vec![25, 10, 8, 0, 0, 0, 0, 0]);
    let Outcome::Done { id: Some(campaign) } = sim.send("admin", Kind::PublishCampaign(walk))
    else {
        panic!("made")
    };
    let id = drawn(&mut sim, CampaignId(campaign));
    let liar = sim.name_of(unit(&sim, id).replicas[0].machine);
    sim.behaviour(&liar).lie_drill = true;
    assert_eq!(decided(&mut sim, id), UnitState::Rejected);
    sim.until("the liar is suspended", |sim| {
        sim.world.state.machine(sim.world.machine(&liar)).unwrap().suspended
    });
    let again = units(&sim, CampaignId(campaign)).into_iter().find(|unit| unit.id != id).unwrap();
    assert_eq!((again.source, again.seed), (UnitOrigin::Arbiter(id), unit(&sim, id).seed));
    assert_eq!(sim.count("machine.suspended"), 1);
}

#[test]
fn a_machine_alone_has_its_first_speed_within_two_minutes() {
    let mut sim = Sim::new(&[64_000_000]);
    let campaign = sim.campaign(20, 3, 1_000);
    let begun_ms = sim.world.now_ms;
    let speed = |sim: &Sim| {
        sim.world.state.power(sim.world.machine("m1")).is_some_and(|row| !row.speeds.is_empty())
    };
    sim.until("it has a speed", speed);
    assert!(sim.world.now_ms - begun_ms < 120_000);
    // Benchmark work units that no other machine confirms stop once the machine's speed is
    // reliable, because they are expensive for the coordinators.
    sim.until("the speed is measured", |sim| sim.fgemm("m1").is_some());
    sim.run_for(20_000);
    let row = sim.world.state.campaign(campaign).unwrap();
    assert_eq!((row.drawn, row.accepted), (5, 5));
    assert!(units(&sim, campaign).iter().all(|unit| unit.unconfirmed));
}

#[test]
fn a_liar_alone_is_found_by_the_coordinators() {
    let mut sim = Sim::new(&[64_000_000]);
    sim.behaviour("m1").lie_drill = true;
    let campaign = sim.campaign(1, 2, 0);
    let id = drawn(&mut sim, campaign);
    assert_eq!(decided(&mut sim, id), UnitState::Rejected);
    assert!(sim.world.state.machine(sim.world.machine("m1")).unwrap().suspended);
}

#[test]
fn quorum_excludes_machines_with_a_common_payee() {
    let mut sim = Sim::new(&[64_000_000; 3]);
    let to = sim.world.account("t1").0.to_vec();
    assert_eq!(sim.send("t2", Kind::SetPayout(v1::SetPayout { to })), Outcome::DONE);
    let campaign = sim.campaign(6, 2, 0);
    sim.until("all are accepted", |sim| sim.world.state.campaign(campaign).unwrap().accepted == 6);
    let third = sim.world.machine("m3");
    assert!(
        units(&sim, campaign)
            .iter()
            .all(|unit| unit.replicas.iter().any(|replica| replica.machine == third))
    );
}

#[test]
fn one_slot_one_lease() {
    let mut sim = Sim::new(&[64_000_000, 64_000_000]);
    let campaign = sim.campaign(5, 2, 0);
    drawn(&mut sim, campaign);
    let machine = sim.world.machine("m1");
    for _ in 0..200 {
        sim.step();
        let leased = units(&sim, campaign)
            .iter()
            .flat_map(|unit| unit.replicas.clone())
            .filter(|replica| replica.machine == machine && replica.state == ReplicaState::Leased)
            .count();
        let owed = sim.world.state.assignments(machine);
        let slots =
            owed.iter().filter(|assignment| matches!(assignment.task, Task::Drill { .. })).count();
        assert_eq!(leased, slots);
        assert!(slots <= 1);
    }
    assert_eq!(sim.world.state.campaign(campaign).unwrap().accepted, 5);
}

/// Returns the benchmark work units that a machine is computing now.
fn leased(sim: &Sim, machine: &str) -> Vec<(UnitId, u32)> {
    let owed = sim.world.state.assignments(sim.world.machine(machine));
    let drill = |assignment: &matrixai_state::Assignment| match assignment.task {
        Task::Drill { unit, attempt, .. } => Some((unit, attempt)),
        _ => None,
    };
    owed.iter().filter_map(drill).collect()
}

#[test]
fn measured_machine_gets_batches_with_evenly_split_time() {
    let mut sim = Sim::new(&[128_000_000, 128_000_000]);
    let campaign = sim.campaign(12, 2, 0);
    sim.until("both are drawn for all", |sim| units(sim, campaign).len() == 12);
    assert_eq!(leased(&sim, "m1").len(), 1, "one by one, until the speed is known");
    sim.measure();
    sim.until("all are decided", |sim| sim.world.state.campaign(campaign).unwrap().accepted == 12);

    let campaign = sim.campaign(12, 2, 0);
    for _ in 0..2 {
        sim.world.now_ms += 1_000;
        let beat = sim.world.beat_of(&[1, 2, 3]);
        assert_eq!(sim.send("n1", beat), Outcome::DONE);
    }
    assert_eq!(units(&sim, campaign).len(), 12);
    let set = leased(&sim, "m1");
    assert_eq!(set.len(), 8);
    sim.world.now_ms += 400;
    for (at, (id, attempt)) in set.iter().enumerate() {
        let elapsed = |sim: &Sim| {
            unit(sim, *id).replicas.iter().map(|replica| replica.elapsed_us).max().unwrap()
        };
        let right = digest(&sim.world.state, *id);
        assert_eq!(leased(&sim, "m1").len(), 8 - at, "what is left of a set keeps the slot");
        assert_eq!(outcome_name(sim.send("m1", commit("m1", *id, *attempt, &right))), "done");
        assert_eq!(elapsed(&sim) > 0, at == 7, "it is known with the last");
    }
    for (id, _) in &set {
        let machine = sim.world.machine("m1");
        let replica = unit(&sim, *id)
            .replicas
            .iter()
            .find(|replica| replica.machine == machine)
            .unwrap()
            .clone();
        // The measured duration of the batch of benchmark work units excludes a network round trip
        // of 2 ms.
        assert_eq!(replica.elapsed_us, (400_000 - 2_000) / 8);
    }
    assert_eq!(leased(&sim, "m1").len(), 4, "then the slot is free for the others");
    sim.world.finish();
}

#[test]
fn slowdown_is_sampled_from_every_unit_of_a_batch() {
    let mut sim = Sim::new(&[128_000_000, 128_000_000]);
    sim.measure();
    let campaign = sim.campaign(8, 2, 0);
    for _ in 0..2 {
        sim.world.now_ms += 1_000;
        let beat = sim.world.beat_of(&[1, 2, 3]);
        assert_eq!(sim.send("n1", beat), Outcome::DONE);
    }
    let set = leased(&sim, "m1");
    assert_eq!((set.len(), leased(&sim, "m2").len(), units(&sim, campaign).len()), (8, 8, 8));
    let machine = sim.world.machine("m1");
    let verified = |sim: &Sim| {
        sim.world.state.power(machine).unwrap().speeds[&drilling::Kernel::Fgemm].verified
    };
    let (before, fast) = (verified(&sim), sim.fgemm("m1").unwrap());
    // This order matches only after the speed drops, so the matching engine must be notified of the
    // new speed.
    for (who, what) in [
        ("t1", "offer machine=m1 price=1MAI"),
        ("buyer", "order price=1MAI duration=1 where=speed.fgemm<75000000"),
    ] {
        let command = command_of(&sim.world, who, what, what);
        assert_eq!(outcome_name(sim.send(who, command)), "done");
    }
    assert_eq!(sim.world.state.orders().count(), 1);
    for (id, attempt) in leased(&sim, "m2") {
        let right = digest(&sim.world.state, id);
        assert_eq!(outcome_name(sim.send("m2", commit("m2", id, attempt, &right))), "done");
    }
    // A worker delays its commitments only briefly, so the first half of the batch is decided while
    // the second is still being computed.
    for half in [&set[..4], &set[4..]] {
        sim.world.now_ms += 2_000;
        for (id, attempt) in half {
            let right = digest(&sim.world.state, *id);
            assert_eq!(outcome_name(sim.send("m1", commit("m1", *id, *attempt, &right))), "done");
        }
        let known = if half[0] == set[0] { 0 } else { 4 };
        assert_eq!(verified(&sim) - before, known, "it is known with the last");
        // The waiting order is matched before any further benchmark work unit of the machine is
        // decided.
        assert_eq!(
            sim.world.state.orders().count(),
            usize::from(known == 0),
            "it has what it waited for"
        );
        for (id, machine) in half.iter().flat_map(|(id, _)| [(*id, "m1"), (*id, "m2")]) {
            let right = digest(&sim.world.state, id);
            assert_eq!(outcome_name(sim.send(machine, reveal(machine, id, &right))), "done");
        }
    }
    assert_eq!(verified(&sim) - before, 8);
    assert!(sim.fgemm("m1").unwrap() < fast * 2 / 3, "{:?} of {fast}", sim.fgemm("m1"));
    sim.world.finish();
}

#[test]
fn campaigns_are_checked() {
    let mut sim = Sim::new(&[1]);
    let campaign = |kernel: &str, m: u32, units, redundancy, interval_ms| {
        let params = vec![m, 64, 64, 1, 0, 0, 0, 0];
        Kind::PublishCampaign(v1::PublishCampaign {
            kernel: kernel.into(),
            params,
            units,
            redundancy,
            interval_ms,
            ..v1::PublishCampaign::default()
        })
    };
    assert_eq!(outcome_name(sim.send("buyer", campaign("fgemm", 64, 1, 2, 0))), "not_admin");
    assert_eq!(outcome_name(sim.send("admin", campaign("sgemm", 64, 1, 2, 0))), "unknown_kernel");
    assert_eq!(outcome_name(sim.send("admin", campaign("fgemm", 0, 1, 2, 0))), "bad_params");
    assert_eq!(outcome_name(sim.send("admin", campaign("fgemm", 64, 0, 2, 0))), "bad_units");
    assert_eq!(outcome_name(sim.send("admin", campaign("fgemm", 64, 10_001, 2, 0))), "bad_units");
    assert_eq!(outcome_name(sim.send("admin", campaign("fgemm", 64, 1, 1, 0))), "bad_redundancy");
    assert_eq!(outcome_name(sim.send("admin", campaign("fgemm", 64, 1, 8, 0))), "bad_redundancy");
    assert_eq!(
        outcome_name(sim.send("admin", campaign("fgemm", 64, 1, 2, 86_400_001))),
        "bad_interval"
    );
    for _ in 0..64 {
        assert_eq!(outcome_name(sim.send("admin", campaign("fgemm", 64, 1, 2, 0))), "done");
    }
    assert_eq!(
        outcome_name(sim.send("admin", campaign("fgemm", 64, 1, 2, 0))),
        "too_many_campaigns"
    );
}

#[test]
fn beacon_round_needs_valid_shares() {
    let mut sim = Sim::new(&[]);
    let beat = |sim: &Sim, nodes: &[u64]| match sim.world.beat_of(nodes) {
        Kind::Beat(beat) => beat,
        other => panic!("{other:?}"),
    };
    let good = beat(&sim, &[1, 3]);
    let late = v1::Beat { number: good.number + 1, ..good.clone() };
    assert_eq!(outcome_name(sim.send("n1", Kind::Beat(late))), "wrong_beat");
    let short = beat(&sim, &[2]);
    assert_eq!(outcome_name(sim.send("n1", Kind::Beat(short))), "too_few_shares");
    let unordered = beat(&sim, &[3, 1]);
    assert_eq!(outcome_name(sim.send("n1", Kind::Beat(unordered))), "bad_share");
    let twice = beat(&sim, &[1, 1]);
    assert_eq!(outcome_name(sim.send("n1", Kind::Beat(twice))), "bad_share");
    let stranger = beat(&sim, &[1, 4]);
    assert_eq!(outcome_name(sim.send("n1", Kind::Beat(stranger))), "bad_share");
    let mut swapped = beat(&sim, &[1, 2]);
    swapped.shares[1].proof = good.shares[1].proof.clone();
    assert_eq!(outcome_name(sim.send("n1", Kind::Beat(swapped))), "bad_share");
    assert_eq!(outcome_name(sim.send("buyer", Kind::Beat(good.clone()))), "forbidden");
    let (number, r) = sim.world.state.beacon();
    assert_eq!(outcome_name(sim.send("n1", Kind::Beat(good.clone()))), "done");
    // R depends only on the shares, so an auditor can recompute it.
    let alpha = beacon::alpha(sim.world.state.cluster_id(), number + 1, &r);
    let betas: Vec<[u8; 64]> = [(1u64, "n1"), (3, "n3")]
        .iter()
        .zip(&good.shares)
        .map(|((_, node), share)| vrf::verify(&key(node), &alpha, &share.proof).unwrap())
        .collect();
    assert_eq!(sim.world.state.beacon(), (number + 1, beacon::next(&r, &betas)));
    assert_eq!(outcome_name(sim.send("n1", Kind::Beat(good))), "wrong_beat");
    assert_ne!(sim.world.state.beacon().1, sha256(&[b"r0"]));
}
