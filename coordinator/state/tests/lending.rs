//! What accounts get of machines that they share, over days.

#![allow(clippy::unwrap_used)]

use crate::common::language;
use matrixai_state::{State, ids::AccountId};

/// Machines of two cores each, and how often they report.
const MACHINES: usize = 6;
const ROUNDS: usize = 300;

#[test]
fn whoever_shares_machines_gets_as_much_of_them_as_its_weight_says() {
    let mut text = String::new();
    let mut say = |line: &str| text.extend([line, "\n"]);
    for account in ["lab", "ann", "ben"] {
        say(&format!("{account}: create_account => done"));
    }
    for machine in 1..=MACHINES {
        say(&format!("lab: enrol machine=l{machine} => done"));
        say(&format!("n1: online machine=l{machine} => done"));
        say(&format!("l{machine}: capacity cores=2 => done"));
    }
    // She comes a while before him, and takes everything.
    say("lab: lend to=ann weight=1 ; lend to=ben weight=3 => done ; done");
    say("ann: borrow of=lab => done");
    say("ben: borrow of=lab => done");
    say("ann: array tasks=1000000 => done as a");
    for round in 0..ROUNDS {
        if round == ROUNDS / 10 {
            say("ben: array tasks=1000000 => done as b");
        }
        say("at +20s");
        (1..=MACHINES).for_each(|machine| say(&format!("answer l{machine}")));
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
