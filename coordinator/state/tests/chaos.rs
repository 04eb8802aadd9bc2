//! Chaos tests: training jobs on machines that disconnect, lie or fail at random. In every run,
//! money is conserved, every hold balances exactly, honest machines are never suspended, and a
//! settled job produces the expected model bit for bit.
#![allow(clippy::unwrap_used)]

use crate::sim::{Behaviour, jobs::*, reports::spec};
use matrixai_protocol::{philox::Draw, sha256};
use matrixai_state::jobs::{JobState, MemberStatus};
use std::collections::BTreeSet;

/// The simulation step in ms, which is coarse because these tests simulate a hundred minutes.
const STEP_MS: u64 = 200;

/// Samples a machine's behaviour, with each fault having a probability of one in ten. Also returns
/// whether the machine is honest.
fn random_behaviour(draw: &mut Draw) -> (Behaviour, bool) {
    let mut bad = || draw.below(10) == 0;
    let lies = Behaviour {
        lie_delta: bad(),
        lie_trace: bad(),
        lie_reduce: bad(),
        lie_replay: bad(),
        ..Behaviour::default()
    };
    let honest = !(lies.lie_delta || lies.lie_trace || lies.lie_reduce || lies.lie_replay);
    let faults = Behaviour {
        forge_opening: bad(),
        mute_open: bad(),
        mute_reduce: bad(),
        mute_replay: bad(),
        fail_train: bad(),
        ..lies
    };
    (faults, honest)
}

/// Runs one job. With `retires`, it retires at once and is checked in its records.
fn run(seed: u64, retires: bool) -> JobState {
    let mut draw = Draw::new(&sha256(&[b"chaos", &seed.to_le_bytes()]), 0);
    let mut sim = market(&[256_000_000, 128_000_000, 64_000_000, 64_000_000, 32_000_000], 5);
    if retires {
        sim.world.retire_at_once();
    }
    let mut honest = BTreeSet::new();
    for worker in &mut sim.workers {
        let (random_behaviour, is_honest) = random_behaviour(&mut draw);
        worker.behaviour = random_behaviour;
        if is_honest {
            honest.insert(worker.id);
        }
    }
    sim.step_ms = STEP_MS;
    // Drilling continues during the job. Honest machines can be outvoted only if liars form a
    // majority.
    sim.campaign(1_000, 3, 3_000);
    let job = sim.submit(3 + draw.below(3) as u32, spec(12, 3, 4), 200);
    while sim.world.state.job(job).is_some_and(|row| !row.state.closed()) {
        sim.run_for(1_000);
        let name = format!("m{}", 1 + draw.below(5));
        let up = sim.worker(&name).up;
        match draw.below(12) {
            0 if up => sim.kill(&name),
            1..=3 if !up => sim.revive(&name),
            _ => {}
        }
    }
    if retires {
        sim.until("the job has retired", |sim| !sim.world.state.is_resident(job));
        sim.world.finish();
        sim.world.state = sim.world.view();
    }
    let row = sim.job(job).clone();
    let outvoted =
        row.members.iter().filter(|member| !honest.contains(&member.machine)).count() >= 2;
    for member in &row.members {
        let machine = sim.world.state.machine(member.machine).unwrap();
        assert!(machine.slot.is_none_or(|slot| matches!(
            slot.lease,
            matrixai_state::machines::Lease::Drill { .. }
        )));
        if honest.contains(&member.machine) && !outvoted {
            assert!(
                member.status != MemberStatus::Guilty && !machine.suspended,
                "seed {seed}: {}",
                row.reason
            );
        }
    }
    if row.state == JobState::Settled && !outvoted {
        assert_eq!(models(&sim, job), expected_models(12, 3), "seed {seed}");
    }
    let hold = sim.world.state.hold(job).unwrap();
    assert_eq!(hold.held.units(), hold.paid.units() + hold.fees.units() + hold.refunded.units());
    assert!(!hold.open && (row.state == JobState::Settled || hold.paid.is_zero()));
    row.state
}

#[test]
fn money_balances_under_chaos_with_a_settled_job() {
    let ends: Vec<JobState> = (0..8).map(|seed| run(seed, false)).collect();
    assert!(ends.contains(&JobState::Settled), "{ends:?}");
}

#[test]
fn money_balances_under_chaos_with_a_rejected_job() {
    let ends: Vec<JobState> = (8..14).map(|seed| run(seed, false)).collect();
    assert!(ends.contains(&JobState::Rejected), "{ends:?}");
}

#[test]
fn money_balances_under_chaos_with_immediate_retirement() {
    let ends: Vec<JobState> = (0..5).map(|seed| run(seed, true)).collect();
    assert!(ends.contains(&JobState::Settled), "{ends:?}");
}
