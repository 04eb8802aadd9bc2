//! What scenarios cannot show in a few lines: the bounds of membership, and the switch of rules.
#![allow(clippy::unwrap_used)]

use crate::common::{Founding, World, language::command_of};
use matrixai_proto::v1;
use matrixai_state::{Outcome, rules};
use prost::Message;

fn say(world: &mut World, who: &str, text: &str) -> &'static str {
    let command = command_of(world, who, text, "administration");
    world.one(who, command).to_parts().1
}

#[test]
fn a_cluster_has_only_so_many_nodes() {
    let mut world = World::new(&Founding::default());
    for node in 4..=15 {
        assert_eq!(say(&mut world, "admin", &format!("propose do=add_node key=n{node} port={node}")), "done");
    }
    assert_eq!(say(&mut world, "admin", "propose do=add_node key=n16 port=16"), "too_many_nodes");
    // Whoever leaves makes room, but not for ever.
    let mut node = 16;
    loop {
        assert_eq!(say(&mut world, "admin", &format!("propose do=remove node={}", node - 1)), "done");
        match say(&mut world, "admin", &format!("propose do=add_node key=n{node} port=16")) {
            "done" => node += 1,
            refusal => break assert_eq!(refusal, "too_many_nodes"),
        }
    }
    assert_eq!(node, 1_025);
    world.finish();
}

/// A world in which everybody has announced a version.
fn announced(version: u32) -> World {
    let mut world = World::new(&Founding::default());
    for node in ["n1", "n2", "n3"] {
        assert_eq!(say(&mut world, node, &format!("announce version={version}")), "done");
    }
    world
}

/// A build that does not know the rules in effect says so and applies nothing more.
#[test]
#[should_panic(expected = "install a newer build")]
fn a_build_stops_when_rules_are_switched_on_that_it_does_not_know() {
    let unknown = rules::NEWEST + 1;
    let mut world = announced(unknown);
    for known in rules::FIRST + 1..unknown {
        assert_eq!(say(&mut world, "admin", &format!("propose do=rules version={known}")), "done");
    }
    let switch = command_of(&world, "admin", &format!("propose do=rules version={unknown}"), "rules");
    let envelope = world.envelope("admin", vec![switch], &crate::common::Odd::default());
    let entry =
        v1::LogEntry { now_ms: world.now_ms, rules_version: rules::NEWEST, envelopes: vec![envelope] }.encode_to_vec();
    let mut state = world.state.clone();
    let index = state.index();
    let applied = state.apply(index + 1, &entry);
    assert!(matches!(applied.results[0].outcomes[0], Outcome::Done { .. }));
    assert_eq!(state.rules_version(), unknown);
    state.apply(index + 2, &[]);
}

/// An entry by later rules than are in effect is skipped by every build alike.
#[test]
fn an_entry_by_rules_that_are_not_in_effect_is_skipped() {
    let mut world = announced(rules::NEWEST + 1);
    let kind = command_of(&world, "alice", "create_account", "rules");
    let envelope = world.envelope("alice", vec![kind], &crate::common::Odd::default());
    let entry = v1::LogEntry { now_ms: world.now_ms, rules_version: rules::NEWEST + 1, envelopes: vec![envelope] }
        .encode_to_vec();
    let applied = world.state.apply(world.state.index() + 1, &entry);
    assert!(applied.results.is_empty());
}
