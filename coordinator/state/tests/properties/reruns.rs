//! The properties of random command sequences in a verified program whose machine `m1` lies.

use super::{TestEvent, play, retiring_if, submission};
use crate::reruns::{running, work};
use matrixai_state::{arrays::CheckVerdict, ids::AgreementId};
use proptest::{collection::vec, prelude::*, sample::select};

const CHEATER_TEMPLATES: &[&str] = &[
    "blocks job=j records=r fuel=N",
    "blocks job=j records=r count=1 failed=1",
    "blocks job=j records=r count=1 fuel=99999999999999",
    "blocks job=j records=r first=N count=N",
    "returned job=j",
    "rerun job=j",
    "rerun job=j finding=failed",
    "rerun job=j finding=missing",
    "compared job=j",
    "unable job=j reason=crashed",
];

fn event() -> impl Strategy<Value = TestEvent> {
    prop_oneof![
        12 => (1u8..3).prop_map(TestEvent::Beats),
        24 => submission(&["m1"], CHEATER_TEMPLATES),
        6 => submission(&["n1"], &["lost machine=M", "online machine=M", "online machine=M"]),
        1 => submission(&["m1"], &["unable job=j reason=bad_data"]),
        1 => submission(&["alice"], &["end agreement=rm1"]),
        1 => submission(&["bob"], &["cancel job=j", "hold_job job=j", "array tasks=N"]),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_liar_frames_nobody_and_unpaid_results_stay_hidden(
        kind in select(&["", "model=wasm"][..]),
        rounds in vec(vec(event(), 1..6), 4..12),
        retires in any::<bool>(),
    ) {
        let mut world = retiring_if(retires, running(&format!("{kind} verify=300000 tasks=200")));
        let (job, liar) = (world.job("j"), world.machine("m1"));
        let mut was_readable = false;
        for events in rounds {
            play(&mut world, &events);
            work(&mut world, &["m2", "m3"], |task| task % 2 == 1);
            was_readable |= !world.view().withholds(job, liar);
        }
        let state = world.view();
        let lost_pay = |name| {
            let rental = state.agreement(AgreementId(world.named(name))).unwrap();
            !rental.returned.is_zero() || rental.closed.is_some_and(|of| of.as_str() == "proof_rejected")
        };
        prop_assert!(!(lost_pay("rm2") || lost_pay("rm3") || lost_pay("rm1") && was_readable));
        for check in state.answer_checks(job) {
            let is_false = check.prover() == liar && check.task % 2 == 1;
            prop_assert!(!is_false || check.verdict != Some(CheckVerdict::Equal));
        }
    }
}
