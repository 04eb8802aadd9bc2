//! The properties of random command sequences among machines that play in disputes. The findings are
//! random too, so only the invariants and the conservation of money can be checked.

use super::{TestEvent, play, retiring_if, steps, submission, verification};
use crate::common::{World, language};
use proptest::{collection::vec, prelude::*, sample::select};

const MACHINES: &[&str] = &["m1", "m2", "m3"];
const FINDINGS: &[&str] = &[
    "finding=narrowed",
    "finding=narrowed last=yes",
    "finding=missing wrong=defender",
    "finding=missing wrong=challenger",
    "finding=undecided",
    "finding=decided",
    "wrong=defender",
    "wrong=challenger",
    "wrong=both",
];
const ANSWER_TEMPLATES: &[&str] = &[
    "blocks job=batch forged=2",
    "verified job=batch hashes=R",
    "verified job=batch finding=missing",
    "verified job=served hashes=R",
];
const BUYER_TEMPLATES: &[&str] = &[
    "sample job=served by=rig1",
    "dispute job=served by=rig1",
    "dispute job=batch task=N",
    "play dispute=X",
];
const STEP_TEMPLATES: &[&str] = &[
    "checkpoint job=steps round=N weights=R",
    "checked job=steps trace=R",
    "checked job=steps totals=N",
];

/// Returns the events of a job in which the machines send these false reports.
fn event(lies: &'static [&'static str]) -> impl Strategy<Value = TestEvent> {
    prop_oneof![
        8 => select(&["m1", "m2", "m3", "rig1"][..]).prop_map(TestEvent::Answer),
        3 => (1u8..3).prop_map(TestEvent::Beats),
        4 => select(FINDINGS).prop_map(TestEvent::Judge),
        6 => submission(MACHINES, lies),
        1 => submission(&["n1"], &["lost machine=M", "online machine=M", "online machine=M"]),
    ]
}

/// Plays the events, and then lets all clocks run out. No dispute may stay without a verdict.
fn check(mut world: World, events: &[TestEvent]) {
    for name in MACHINES.iter().chain(&["rig1"]) {
        let features = "containers=none streams=yes inference=yes step_sync=yes disputes=yes";
        language::run_lines(&mut world, &format!("{name}: capacity {features} => done"));
    }
    language::run_lines(&mut world, "admin: propose do=outage seconds=0 => done");
    play(&mut world, events);
    for _ in 0..100 {
        if world.state.disputes().all(|row| row.verdict.is_some()) {
            return world.finish();
        }
        super::judge(&mut world, "finding=decided");
        language::run_lines(&mut world, "wait 10m");
    }
    panic!("a dispute is never decided");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 12,
        max_shrink_iters: 16,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_dispute_breaks_an_inference_job(
        events in vec(prop_oneof![6 => event(ANSWER_TEMPLATES), 1 => submission(&["bob"], BUYER_TEMPLATES)], 30..90),
        retires in any::<bool>(),
    ) {
        check(retiring_if(retires, verification::inference_world()), &events);
    }

    #[test]
    fn no_dispute_breaks_a_step_synchronous_job(
        events in vec(event(STEP_TEMPLATES), 30..90),
        retires in any::<bool>(),
    ) {
        check(retiring_if(retires, steps::training_world()), &events);
    }
}
