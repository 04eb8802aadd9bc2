//! The properties of random command sequences, starting from a running step-synchronous job.

use super::{TestEvent, event, play, populated_world, retiring_if, submission};
use crate::common::{World, language};
use matrixai_state::{Outcome, jobs::JobState};
use proptest::{collection::vec, prelude::*, sample::select};

/// The templates of commands that members sign. The job is called `steps`.
const MEMBER_TEMPLATES: &[&str] = &[
    "checkpoint job=steps round=N",
    "checkpoint job=steps round=N weights=R",
    "checkpoint job=X attempt=N round=N",
    "checked job=steps round=N",
    "checked job=steps trace=R",
    "checked job=steps totals=N",
    "checked job=X attempt=N round=N",
    "aggregator_lost job=steps",
    "delivered job=steps",
    "delivered job=X attempt=N",
    "failed job=steps attempt=N",
    "failed job=steps attempt=N reason=bad_data",
    "task_done job=steps round=N v=N attempt=N",
    "reduced job=steps round=N",
];
/// The templates of commands that change the job's circumstances.
const OTHER_TEMPLATES: &[&str] = &[
    "lost machine=M",
    "online machine=M",
    "online machine=M",
    "cancel job=steps",
    "submit machines=N steps=40",
];

/// Returns a world in which a job trains on one machine, with a second as its verifier and a third
/// on offer.
pub(crate) fn training_world() -> World {
    let mut world = populated_world();
    language::run_lines(
        &mut world,
        "alice: cancel job=x1 ; cancel job=x0 => done ; done
         dave: create_account ; faucet amount=90MAI => done ; done
         m1: capacity containers=none step_sync=yes => done
         m2: capacity containers=none step_sync=yes => done
         m3: capacity containers=none step_sync=yes => done",
    );
    let submit = language::command_of(&world, "dave", "submit steps=64", "training world");
    let Outcome::Done { id: Some(id) } = world.submit_one("dave", submit) else {
        panic!("a step-synchronous job can be submitted")
    };
    world.names.insert("steps".into(), id);
    (0..2).for_each(|_| world.beat());
    world
}

fn training_event() -> impl Strategy<Value = TestEvent> {
    prop_oneof![
        8 => select(&["m1", "m2", "m3"][..]).prop_map(TestEvent::Answer),
        3 => (1u8..3).prop_map(TestEvent::Beats),
        5 => submission(&["m1", "m2", "m3"], MEMBER_TEMPLATES),
        2 => submission(&["n1", "n1", "n1", "dave"], OTHER_TEMPLATES),
        1 => event(),
    ]
}

/// The random sequences would prove little if their honest answers did not advance the job.
#[test]
fn honest_answers_settle_the_job() {
    let mut world = training_world();
    for _ in 0..12 {
        ["m1", "m2", "m3"].iter().for_each(|name| drop(language::answer(&mut world, name)));
        world.beat();
    }
    assert_eq!(world.state.job(world.job("steps")).unwrap().state, JobState::Settled);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 16,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_report_breaks_a_step_synchronous_job(
        events in vec(training_event(), 20..100),
        retires in any::<bool>(),
    ) {
        play(&mut retiring_if(retires, training_world()), &events);
    }
}
