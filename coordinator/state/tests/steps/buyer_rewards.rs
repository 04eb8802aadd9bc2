//! Jobs whose buyer signs the rewards: their workers, the pay for waiting, and their early ends.

use super::cluster::{MemberFault, StepCluster, step_market};
use crate::{
    common::{
        language::{command_of, steps::step_spec},
        restored, snapshot_of,
    },
    sim::Sim,
};
use matrixai_proto::v1;
use matrixai_protocol::{
    language::{
        BaseModel, BuyerRewards, E12, GroupSettings, Lora, ModelFile, Objective, Projection,
    },
    spec::{Model, TrainingSpec},
};
use matrixai_state::{Outcome, jobs::JobState};

const WAIT_S: u32 = 600;

/// Returns a job of five segments.
fn spec() -> v1::TrainingSpec {
    let mut spec = TrainingSpec::try_from(step_spec(160, false, 0)).unwrap();
    let Model::Language(language) = &mut spec.model else { unreachable!() };
    let file = ModelFile { name: "model.safetensors".to_owned(), sha256: [1; 32], bytes: 100 };
    language.base = Some(BaseModel { hub: None, files: vec![file] });
    language.lora =
        Some(Lora { rank: 1, alpha_e12: E12, targets: vec![Projection::Query], start: None });
    language.options.objective =
        Objective::Grpo(GroupSettings { group: 2, max_tokens: 1, fuel: 0 });
    language.options.buyer_rewards = Some(BuyerRewards { key: [5; 32], wait_s: WAIT_S });
    (&spec).into()
}

fn declare(sim: &mut Sim, buyer_rewards: &str) {
    let line = format!(
        "capacity containers=none step_sync=yes training_options=yes buyer_rewards={buyer_rewards}"
    );
    for name in ["m1", "m2"] {
        assert_eq!(sim.send(name, command_of(&sim.world, name, &line, "")), Outcome::DONE);
    }
}

/// Starts a job on two machines, whose segments wait for these times.
fn start(waits_ms: &[u32]) -> StepCluster {
    let mut sim = step_market(2, 2);
    declare(&mut sim, "yes");
    let mut cluster = StepCluster::start(sim, 2, spec());
    cluster.waits_ms = waits_ms.to_vec();
    cluster
}

/// Lets ledger time pass in which no member reports anything.
fn stall(cluster: &mut StepCluster, seconds: u32) {
    cluster.sim.step_ms = 10_000;
    cluster.sim.run_for(1_000 * u64::from(seconds));
    cluster.sim.step_ms = 1_000;
}

#[test]
fn the_ledger_keeps_older_workers_out_even_if_the_order_does_not() {
    let mut sim = step_market(2, 2);
    declare(&mut sim, "no");
    let job = sim.submit(2, spec(), 3_600);
    assert_eq!(sim.job(job).state, JobState::Waiting);
    declare(&mut sim, "yes");
    assert_eq!(sim.job(job).state, JobState::Seeding);
}

#[test]
fn waiting_is_paid_and_causes_no_rollback_and_its_limit_ends_the_job() {
    let billed_ms = |waits_ms: &[u32], steps| {
        let mut cluster = start(waits_ms);
        stall(&mut cluster, WAIT_S);
        cluster.until_closed();
        cluster.assert_settled(steps);
        assert_eq!(cluster.summary().rollbacks, 0);
        let state = &cluster.sim.world.state;
        assert_eq!(snapshot_of(&restored(&snapshot_of(state)).unwrap()), snapshot_of(state));
        let was_cut = cluster.has_event("job.cut", "waited 600 s for the buyer's rewards");
        assert_eq!(was_cut, steps < 160);
        cluster.member("m1").trained_ms
    };
    let (without, with) = (billed_ms(&[], 160), billed_ms(&[100_000, 0, 200_000], 160));
    assert!((300_000..300_100).contains(&(with - without)), "{without}, {with}");
    // A report of more than the limit counts as the limit.
    let expired = billed_ms(&[0, u32::MAX], 64);
    assert!((600_000..600_100 + without).contains(&expired), "{expired}");
}

#[test]
fn a_cancelled_job_completes_the_segment_in_which_its_machines_wait() {
    let mut cluster = start(&[1_000 * WAIT_S]);
    let first = |cluster: &StepCluster, name| {
        v1::command::Kind::CheckpointReached(cluster.checkpoint(name, 0))
    };
    for name in ["m1", "m2"] {
        cluster.inject(name, MemberFault::ReportsNoCheckpoints);
    }
    cluster.tick();
    for name in ["m1", "m2"] {
        let report = first(&cluster, name);
        assert_eq!(cluster.sim.send(name, report), Outcome::DONE);
    }
    stall(&mut cluster, WAIT_S);
    for _ in 0..2 {
        cluster.cancel();
        assert_eq!((cluster.row().state, cluster.row().spec.rounds), (JobState::Training, 1));
    }
    cluster.clear_faults();
    cluster.until_closed();
    cluster.assert_settled(32);
    assert!(cluster.member("m1").trained_ms >= 1_000 * u64::from(WAIT_S));
}
