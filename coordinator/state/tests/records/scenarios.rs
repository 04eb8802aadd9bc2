//! Runs the scenario files again, with immediate retirement and after a conversion. Whatever they
//! expect of money, refusals and results must hold there too.

use crate::{common::language, table::ALL};

/// The scenarios that cannot run with immediate retirement. The first needs several administrators for
/// a proposal, and the second expects a command id to stay used after its envelope has expired.
const EXEMPT: [&str; 2] = ["administration", "envelopes"];

/// The scenarios in which something can end.
fn with_endings() -> impl Iterator<Item = &'static (&'static str, &'static str)> {
    let creates = |text: &str| {
        [": array", ": submit", " offer ", ": join"].iter().any(|of| text.contains(of))
    };
    let sets_policy = |text: &str| text.contains("do=retirement");
    ALL.iter().filter(move |(_, text)| creates(text) && !sets_policy(text))
}

#[test]
fn scenarios_have_the_same_outcomes_with_immediate_retirement() {
    let scenarios = with_endings().filter(|(name, _)| !EXEMPT.contains(name));
    let records: usize = scenarios.map(|(name, text)| language::run_retiring(name, text)).sum();
    assert!(records > 300, "only {records} records were written");
}

#[test]
fn the_state_at_the_end_of_each_scenario_can_be_converted() {
    let mut compared = 0;
    for (_, text) in with_endings() {
        let mut world = language::world_of(text);
        // The previous rules had neither records nor the tables that these rows need.
        let has_new_rows = world.state.escrows().next().is_some();
        if world.records.all.is_empty() && !has_new_rows {
            world.convert();
            compared += world.records.clone().drain(world.state.clone()).0.compared;
        }
    }
    assert!(compared > 200, "only {compared} jobs have retired");
}
