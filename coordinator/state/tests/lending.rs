//! Fair-share scheduling of lent machines over a long run.

#![allow(clippy::unwrap_used)]

use crate::common::language;
use matrixai_state::{State, ids::AccountId};

/// The number of machines, each with two cores, and the number of times that they report.
const MACHINES: usize = 6;
const ROUNDS: usize = 300;

#[test]
fn borrowers_get_machine_time_in_proportion_to_weight() {
    let mut text = String::new();
    let mut add_line = |line: &str| text.extend([line, "\n"]);
    for account in ["lab", "ann", "ben"] {
        add_line(&format!("{account}: create_account => done"));
    }
    for machine in 1..=MACHINES {
        add_line(&format!("lab: enrol machine=l{machine} => done"));
        add_line(&format!("n1: online machine=l{machine} => done"));
        add_line(&format!("l{machine}: capacity cores=2 => done"));
    }
    // Ann submits her work a while before Ben, and initially takes all of the lent machines.
    add_line("lab: lend to=ann weight=1 ; lend to=ben weight=3 => done ; done");
    add_line("ann: borrow of=lab => done");
    add_line("ben: borrow of=lab => done");
    add_line("ann: array tasks=1000000 => done as a");
    for round in 0..ROUNDS {
        if round == ROUNDS / 10 {
            add_line("ben: array tasks=1000000 => done as b");
        }
        add_line("at +20s");
        (1..=MACHINES).for_each(|machine| add_line(&format!("answer l{machine}")));
    }
    let log = language::log_of("lending", &text);
    let mut state = State::genesis(&log.founding).unwrap();
    for (index, entry) in &log.entries {
        state.apply(*index, entry);
    }
    let used: Vec<(AccountId, u64)> = state
        .loans_of(state.machines().next().unwrap().owner)
        .map(|(user, row)| (user, row.used(state.now_ms())))
        .collect();
    let mut used: Vec<u64> = used.into_iter().map(|(_, used)| used).collect();
    used.sort_unstable();
    let [owner, ann, ben] = used[..] else { panic!("{used:?}") };
    assert_eq!(owner, 0);
    let ratio = ben as f64 / ann as f64;
    assert!((2.7..3.3).contains(&ratio), "{ann} and {ben} core ms: {ratio}");
}
