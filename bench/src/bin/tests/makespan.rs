//! Tests array jobs on simulated machines that change speed or fail.

use matrixai_bench::{
    makespan::{MakespanTrial, SpeedProfile, uniform},
    sim::rng::Rng,
};

/// Machines that are no faster keep trying to steal the last chunks of slow machines. Those chunks
/// must eventually run instead of circulating forever.
#[test]
fn stolen_chunks_are_eventually_run() {
    for seed in 1..40 {
        let mut rng = Rng::new(seed);
        let paces = (0..6)
            .map(|_| SpeedProfile(vec![(0, 1.0), (20_000_000, uniform(&mut rng).powi(4))]))
            .collect();
        let trial = MakespanTrial {
            profiles: paces,
            tasks: vec![1_000_000.0; 150],
            cores: 1,
            ..MakespanTrial::default()
        };
        trial.run(seed).unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
    }
}

/// Seven machines fail one after another, and one of the two survivors is slow. Every task must
/// still be counted exactly once.
#[test]
fn every_task_is_done_whatever_becomes_of_the_machines() {
    let dies = |at: u64| SpeedProfile(vec![(0, 1.0), (at * 5_000_000, 0.0)]);
    let slow = SpeedProfile(vec![(0, 1.0), (10_000_000, 0.02)]);
    let paces = (1..8).map(dies).chain([slow, SpeedProfile(vec![(0, 1.0)])]).collect();
    let trial = MakespanTrial {
        profiles: paces,
        tasks: vec![500_000.0; 400],
        cores: 1,
        ..MakespanTrial::default()
    };
    let took = trial.run(1).unwrap();
    assert!((took as f64) < 1.3 * trial.bound_us(), "{took} of {}", trial.bound_us());
}

/// Each of the first leases contains one long task, and the other cores must continue without
/// waiting for it.
#[test]
fn a_long_task_blocks_only_one_core() {
    let mut tasks = vec![200_000.0; 400];
    (tasks[3], tasks[12]) = (10_000_000.0, 10_000_000.0);
    let trial = MakespanTrial {
        profiles: vec![SpeedProfile(vec![(0, 1.0)])],
        tasks,
        cores: 8,
        ..MakespanTrial::default()
    };
    let took = trial.run(1).unwrap();
    assert!((took as f64) < 1.5 * trial.bound_us(), "{took} of {}", trial.bound_us());
}

/// One machine in ten lacks the program, and all others are busy when the job arrives. The faulty
/// machine must not use up the tasks in the meantime.
#[test]
fn a_machine_that_lacks_the_program_costs_no_task_and_little_time() {
    let paces = vec![SpeedProfile(vec![(0, 1.0)]); 10];
    let trial = MakespanTrial {
        profiles: paces,
        tasks: vec![1_000_000.0; 200],
        cores: 1,
        lacking: 1,
        busy: 10_000_000.0,
        away_s: None,
    };
    let (took, without) = (trial.run(1).unwrap(), trial.without_lacking().run(1).unwrap());
    assert!((took as f64) < 1.2 * without as f64, "{took} instead of {without}");
}
