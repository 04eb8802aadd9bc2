//! The properties of random command sequences, starting from running inference jobs. Only `m3` is
//! dishonest, so no other machine may be convicted and no sampled forgery may be confirmed.

use super::{TestEvent, play, retiring_if, submission};
use crate::{
    common::{World, language},
    verification::{MACHINES, market},
};
use matrixai_state::arrays::{CheckVerdict, ProverStanding};
use proptest::{collection::vec, prelude::*, sample::select};

/// The templates of the dishonest machine's commands, for the jobs `batch` and `served`. Its reports
/// always forge the odd tasks.
const CHEATER_TEMPLATES: &[&str] = &[
    "blocks job=batch forged=2",
    "blocks job=batch forged=2 count=1",
    "blocks job=batch forged=2 first=N count=N",
    "returned job=batch",
    "verified job=batch",
    "verified job=batch hashes=R",
    "verified job=batch hashes=copied finding=opened",
    "verified job=batch path=none",
    "verified job=batch finding=missing",
    "verified job=batch finding=failed",
    "verified job=batch check=N attempt=N",
    "verified job=served hashes=R",
    "verified job=served finding=missing",
    "unable job=batch reason=crashed",
    "unable job=batch reason=bad_data",
];
/// The templates of honest machines' reports on parts of their work.
const HONEST_TEMPLATES: &[&str] =
    &["blocks job=batch count=1", "blocks job=batch first=N count=1", "verified job=batch"];
const BUYER_TEMPLATES: &[&str] = &[
    "sample job=served by=rig1",
    "sample job=served by=rig1 ram=N",
    "sample job=X by=rig1 key=M",
    "array tasks=24 each_of=batch",
];
const PRESENCE_TEMPLATES: &[&str] = &["lost machine=M", "online machine=M", "online machine=M"];

/// Returns a world in which `rig1` serves a model, and the other machines have leases of a batch.
pub(crate) fn inference_world() -> World {
    let mut world = market();
    let server = world.machine("rig1");
    language::run_lines(
        &mut world,
        &format!(
            "bob: array model=serving vault=v bundle=b tasks=1 query=machine==\"{server}\" => done as served
             bob: array model=inference vault=v bundle=b tasks=24 at_once=3 share=500000 => done as batch"
        ),
    );
    world
}

fn inference_event() -> impl Strategy<Value = TestEvent> {
    prop_oneof![
        3 => select(&["m1", "m2", "rig1"][..]).prop_map(TestEvent::Answer),
        3 => (1u8..3).prop_map(TestEvent::Beats),
        6 => submission(&["m3"], CHEATER_TEMPLATES),
        3 => submission(&["m1", "m2"], HONEST_TEMPLATES),
        1 => submission(&["bob"], BUYER_TEMPLATES),
        1 => submission(&["n1"], PRESENCE_TEMPLATES),
    ]
}

/// Makes the honest machines do their work for one beacon round.
fn work(world: &mut World) {
    for name in ["m1", "m2", "rig1"] {
        language::answer(world, name);
        // The tasks of a speculative copy must be reported one by one.
        let report = language::command_of(world, name, "blocks job=batch count=1", "work");
        world.submit_one(name, report);
    }
    world.beat();
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 16,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn one_dishonest_machine_neither_frames_others_nor_stalls_a_job(
        events in vec(inference_event(), 20..80),
        retires in any::<bool>(),
    ) {
        let mut world = retiring_if(retires, inference_world());
        play(&mut world, &events);
        // The honest machines finish the work, while the dishonest one stays silent.
        language::run_lines(&mut world, "n1: online machine=m1 ; online machine=m2 => done ; done");
        for _ in 0..4 {
            (0..10).for_each(|_| work(&mut world));
            world.now_ms += 1_800_000;
        }
        let (state, batch, cheater) = (&world.view(), world.job("batch"), world.machine("m3"));
        let (row, leases) = (state.array(batch).unwrap(), state.array_leases(batch));
        prop_assert!(row.state.closed(), "{row:?} {:?}", leases.collect::<Vec<_>>());
        for job in [batch, world.job("served")] {
            prop_assert_eq!(state.verification(job).unwrap().open, 0);
        }
        for name in MACHINES.into_iter().filter(|name| *name != "m3") {
            let rejected = (world.machine(name), ProverStanding::Rejected);
            prop_assert!(state.provers(batch).all(|prover| prover != rejected));
            prop_assert!(!state.machine(world.machine(name)).unwrap().proven_wrong());
        }
        for check in state.answer_checks(batch) {
            let is_forged = check.prover() == cheater && check.task % 2 == 1;
            prop_assert!(!is_forged || check.verdict != Some(CheckVerdict::Equal));
        }
    }
}
