//! Random outages mixed with random reports. The harness checks every invariant after each entry,
//! and this test adds the guarantee of `--away`: an outage alone ends no lease.
#![allow(clippy::unwrap_used)]

use crate::common::{
    TestGenesis, World,
    language::{self, command_of},
};
use matrixai_state::{Outcome, ids::JobId};
use proptest::{
    collection::vec,
    prelude::*,
    sample::select,
    test_runner::{RngAlgorithm, TestRng, TestRunner},
};

const MACHINES: &[&str] = &["m1", "m2", "m3"];
const JOBS: &[&str] = &["a", "b", "c"];

/// Signers and commands, in which `M` stands for a machine and `J` for a job.
const STEPS: &[(&str, &str)] = &[
    ("n1", "lost machine=M"),
    ("n1", "lost machine=M"),
    ("n1", "online machine=M"),
    ("n1", "online machine=M"),
    ("n1", "online machine=M"),
    ("M", "blocks job=J count=1"),
    ("M", "blocks job=J count=1"),
    ("M", "blocks job=J"),
    ("M", "returned job=J"),
    ("M", "returned job=J end=first"),
    ("M", "unable job=J reason=crashed"),
    ("M", "unable job=J reason=program"),
    ("M", "room cores=1"),
    ("M", "capacity cores=2"),
    ("M", "capacity cores=2 leaves=1"),
    ("alice", "array tasks=1 away=30 grace=5"),
    ("alice", "array tasks=9 away=30 grace=5"),
    ("alice", "array tasks=9 away=5 alone=1 limit=20"),
    ("alice", "array tasks=3 away=30 crashes=2 urgent=1 priority=9"),
    ("alice", "array tasks=3 away=30 gang=1"),
    ("alice", "array tasks=3 away=0"),
    ("alice", "cancel job=J"),
];

fn populated_world() -> World {
    let mut world = World::new(&TestGenesis::default());
    language::run_lines(&mut world, "alice: create_account => done");
    for (machine, job) in MACHINES.iter().zip(JOBS) {
        let lines = [
            format!("alice: enrol machine={machine} => done"),
            format!("n1: online machine={machine} => done"),
            format!("{machine}: capacity cores=2 => done"),
            format!("alice: array tasks=7 away=30 grace=5 => done as {job}"),
        ];
        language::run_lines(&mut world, &lines.join("\n"));
    }
    world
}

/// Returns the leases of a machine that an outage must not end, because their jobs tolerate outages
/// and have not asked them to stop.
fn protected(world: &World, machine: &str) -> Vec<(JobId, u32)> {
    let state = &world.state;
    let patient =
        state.newest_job_ids().filter(|job| state.array(*job).is_some() && state.away_s(*job) > 0);
    let leases = patient
        .flat_map(|job| state.array_leases(job).map(move |(attempt, lease)| (job, attempt, lease)));
    let leases = leases
        .filter(|(.., lease)| lease.machine == world.machine(machine) && lease.ends_ms().is_none());
    leases.map(|(job, attempt, _)| (job, attempt)).collect()
}

#[test]
fn an_outage_alone_ends_no_lease() {
    let step =
        (select(STEPS), select(MACHINES), select(JOBS), select(&[0, 100, 1_000, 12_000][..]));
    let config =
        ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() };
    let suspended = std::cell::Cell::new(0);
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let played = runner.run(&vec(step, 1..120), |steps| {
        let mut world = populated_world();
        for ((signer, text), machine, job, wait_ms) in steps {
            world.now_ms += wait_ms;
            world.tick();
            let (signer, text) =
                (signer.replace('M', machine), text.replace('M', machine).replace('J', job));
            let before = protected(&world, machine);
            let outcome = world.submit_one(&signer, command_of(&world, &signer, &text, "outages"));
            if text.starts_with("lost") || text.starts_with("online") {
                let after = protected(&world, machine);
                prop_assert!(
                    before.iter().all(|lease| after.contains(lease)),
                    "{text} ended a lease"
                );
                suspended.set(suspended.get() + before.len());
            }
            if let Outcome::Done { id: Some(id) } = outcome {
                world.names.insert(job.to_owned(), id);
            }
        }
        world.finish();
        Ok(())
    });
    played.unwrap_or_else(|broken| panic!("{broken}"));
    assert!(suspended.get() > 100, "only {} leases met an outage", suspended.get());
}
