//! A worker's CPU limit is changed silently during a run. Drilling detects the new speed, and the
//! machine's later shares follow it.
#![allow(clippy::unwrap_used)]

mod harness;

use harness::Cluster;
use matrixai_proto::v1::Job;

/// The allowed difference between a machine's share and its true fraction of the total speed.
const TOLERANCE: f64 = 0.25;
const TASKS_PER_ROUND: usize = 28;

#[test]
fn shares_follow_a_machine_that_becomes_slower() {
    let mut cluster = Cluster::builder().measuring().start();
    cluster.add_workers(&["0.6", "0.3", "0.3"]);
    // This is long compared with the bursts in which a throttled worker computes at full speed.
    let standing = [
        "drill",
        "publish",
        "fgemm",
        "512,512,512,24,0",
        "--units",
        "1000",
        "--interval-ms",
        "600",
    ];
    cluster.run(&[&standing[..], &["--key", "operator.key"]].concat());
    let job = cluster.submit(24, 40, 3);
    let machine = cluster.workers[0].text("machine");
    let part_of = |job: &Job, rounds: &dyn Fn(&[u32]) -> &[u32]| {
        let share = job.shares.iter().find(|share| hex::encode(&share.machine) == machine)?;
        let rounds = rounds(&share.tasks_per_round);
        Some(f64::from(rounds.iter().sum::<u32>()) / (TASKS_PER_ROUND * rounds.len()) as f64)
    };
    let is_near = |part: f64, true_part: f64| (part - true_part).abs() <= TOLERANCE * true_part;
    // Speeds that are measured during worker start-up may be inaccurate, and later benchmark work
    // units correct them.
    cluster.follow(&job, "its share is its part of the speed", |job| {
        job.rounds_done >= 2
            && part_of(job, &|rounds| &rounds[rounds.len() - 2..])
                .is_some_and(|part| is_near(part, 0.6 / 1.2))
    });
    let folder = cluster.home.path().join("worker-1").join("data");
    cluster.run(&["worker", "limit", "--data", folder.to_str().unwrap(), "0.3"]);
    let settled = cluster.follow(&job, "the job settles", |job| job.state == "settled");
    let after = part_of(&settled, &|rounds| &rounds[rounds.len() - 4..]).unwrap();
    assert!(is_near(after, 0.3 / 0.9), "{after} of {:?}", settled.shares);
}
