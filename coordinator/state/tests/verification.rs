//! Tests of the proof of inference that need more than a scenario: the rate at which forgers are
//! caught, and the limits.
#![allow(clippy::unwrap_used)]

use crate::common::{
    EnvelopeOptions, World,
    language::{self, command_of, run_lines, verification::is_forged},
};
use matrixai_state::{
    Outcome,
    arrays::{ArrayState, LeaseState, ProverStanding},
};

/// The machines of [`market`], each of another owner.
pub(crate) const MACHINES: [&str; 4] = ["m1", "m2", "m3", "rig1"];
/// The number of jobs over which the share of caught forgers is measured.
const TRIALS: u32 = 200;

/// Returns a world in which `bob` rents all [`MACHINES`], which have deposits and can answer
/// requests.
pub(crate) fn market() -> World {
    let mut world = language::world_of(
        "genesis dispute=600 stake=5MAI
         alice: create_account ; faucet amount=5MAI ; enrol machine=m1 => done ; done ; done
         carol: create_account ; faucet amount=5MAI ; enrol machine=m2 => done ; done ; done
         dave: create_account ; faucet amount=5MAI ; enrol machine=m3 => done ; done ; done
         erin: create_account ; faucet amount=5MAI ; enrol machine=rig1 => done ; done ; done
         bob: create_account ; faucet amount=100MAI => done ; done
         n1: online machine=m1 ; online machine=m2 ; online machine=m3 ; online machine=rig1 => done ; done ; done ; done
         measure m1 m2 m3 rig1",
    );
    for (owner, machine) in ["alice", "carol", "dave", "erin"].into_iter().zip(MACHINES) {
        run_lines(
            &mut world,
            &format!(
                "{machine}: capacity containers=none streams=yes inference=yes => done
                 {owner}: offer machine={machine} => done as offer
                 at +1s
                 bob: order offer=offer duration=86400 away=3600 total=24600000000 price=1MAI => done
                 agreement rental"
            ),
        );
    }
    world
}

/// Returns the share of jobs in which `m1` is outvoted. It answers all 40 tasks of each job in
/// reports of `report_tasks`, and forges tasks 19 and 39.
fn caught_share(share_e6: u32, report_tasks: u32) -> f64 {
    // The verifiers are offline until the job is leased, so that all tasks go to the forger.
    let mut start = market();
    run_lines(
        &mut start,
        "n1: lost machine=m2 ; lost machine=m3 ; lost machine=rig1 => done ; done ; done",
    );
    let is_caught = |trial: &u32| {
        let mut world = start.fork();
        // The envelope's id determines the job's id, and with it the answers and their sample.
        let mut lines = format!(
            "bob [id={trial}]: array model=inference vault=v bundle=b tasks=40 at_once=40 \
             share={share_e6} => done as j"
        );
        for _ in 0..40 / report_tasks {
            lines += &format!("\nm1: blocks job=j count={report_tasks} forged=20 => done");
        }
        lines += "\nn1: online machine=m2 ; online machine=m3 => done ; done\nbeats 2";
        run_lines(&mut world, &lines);
        let job = world.job("j");
        let is_sampled = world.state.answer_checks(job).any(|check| is_forged(check.task, 20));
        for name in ["m2", "m3", "m2"] {
            language::answer(&mut world, name);
        }
        let rejected = MACHINES.map(|name| {
            world.state.provers(job).any(|of| of == (world.machine(name), ProverStanding::Rejected))
        });
        assert_eq!(rejected, [is_sampled, false, false, false], "trial {trial}");
        let keeps_answers =
            world.state.array_reports(job, 0).any(|(_, of)| of.machine == world.machine("m1"));
        let is_completed = world.state.array(job).unwrap().state == ArrayState::Completed;
        assert_eq!((keeps_answers, is_completed), (!is_sampled, !is_sampled), "trial {trial}");
        is_sampled
    };
    (0..TRIALS).filter(is_caught).count() as f64 / f64::from(TRIALS)
}

/// A forger of m answers is caught with a probability of at least 1 − (1 − s)^m. The sample of one
/// large report has a fixed size, which adds less than 0.005 to that bound here.
#[test]
#[allow(clippy::print_stdout)]
fn forgers_are_caught_as_often_as_the_bound_says() {
    for (share_e6, report_tasks) in [(200_000, 40), (50_000, 10)] {
        let bound = 1.0 - (1.0 - f64::from(share_e6) / 1e6).powi(2);
        let deviation = (bound * (1.0 - bound) / f64::from(TRIALS)).sqrt();
        let measured = caught_share(share_e6, report_tasks);
        println!("share {share_e6}: {measured} of the forgers are caught; the bound is {bound}");
        assert!((measured - bound).abs() < 3.0 * deviation, "{measured} instead of {bound}");
    }
}

#[test]
fn a_machine_that_ignores_a_request_for_its_tasks_does_not_stall_a_batch() {
    let mut world = market();
    run_lines(
        &mut world,
        "n1: lost machine=m2 ; lost machine=rig1 => done ; done
         bob: array model=inference vault=v bundle=b tasks=60 at_once=1 share=10000 => done as j",
    );
    let job = world.job("j");
    let report = |world: &mut World, name| {
        let command = command_of(world, name, "blocks job=j count=1", "report");
        world.submit_one(name, command);
    };
    // `m3` is slow, so its lease is not yet late when `m1` has finished everything else.
    world.now_ms += 600_000;
    report(&mut world, "m3");
    let mut was_asked = false;
    for _ in 0..4 {
        for _ in 0..120 {
            world.now_ms += 10;
            report(&mut world, "m1");
            let mut leases = world.state.array_leases(job);
            was_asked |= leases.any(|(_, lease)| {
                matches!(lease.state, LeaseState::Asked { .. }) && lease.expected_ms > world.now_ms
            });
        }
        world.now_ms += 3_600_000;
    }
    assert!(was_asked);
    assert_eq!(world.state.array(job).unwrap().done, 60);
}

#[test]
fn open_checks_of_a_serving_job_are_limited() {
    let mut world = market();
    let (id, memory) = (world.machine("rig1"), u64::MAX);
    run_lines(
        &mut world,
        &format!(
            "bob: array model=serving vault=v bundle=b tasks=1 query=machine==\"{id}\" => done as j"
        ),
    );
    // No machine has the memory for these checks, so they all stay open.
    let sample = command_of(&world, "bob", &format!("sample job=j by=rig1 ram={memory}"), "limit");
    let options = EnvelopeOptions::default();
    let envelopes = (0..32).map(|_| world.envelope("bob", vec![sample.clone(); 128], &options));
    let envelopes = envelopes.collect();
    let mut outcomes = world.apply(envelopes).results.iter().flat_map(|of| of.outcomes.iter());
    assert!(outcomes.all(|outcome| *outcome == Outcome::DONE));
    run_lines(&mut world, "see checks j open=4096\nbob: sample job=j by=rig1 => bad_array");
}

/// A verifier could otherwise delay a job forever by going offline just before each deadline.
#[test]
fn a_check_is_given_up_after_sixteen_elections() {
    let mut world = market();
    run_lines(
        &mut world,
        "n1: lost machine=m2 ; lost machine=m3 ; lost machine=rig1 => done ; done ; done
         bob: array model=inference vault=v bundle=b tasks=1 => done as j
         m1: blocks job=j => done
         n1: online machine=m2 => done
         beats 2",
    );
    for _ in 0..16 {
        run_lines(
            &mut world,
            "see checks j verdicts=open verifiers=m2
             n1: lost machine=m2 => done
             beats 1
             n1: online machine=m2 => done
             beats 1",
        );
    }
    run_lines(&mut world, "see checks j verdicts=unchecked\nsee array j state=completed");
}
