//! Tests that are too long for scenario files: the limits on cluster membership, and switching the
//! rules version.
#![allow(clippy::unwrap_used)]

use crate::common::{TestGenesis, World, language::command_of};
use matrixai_proto::v1;
use matrixai_state::{Outcome, rules};
use prost::Message;

fn submit_text(world: &mut World, signer: &str, text: &str) -> &'static str {
    let command = command_of(world, signer, text, "administration");
    world.submit_one(signer, command).to_parts().1
}

#[test]
fn node_count_is_limited() {
    let mut world = World::new(&TestGenesis::default());
    for node in 4..=15 {
        assert_eq!(
            submit_text(
                &mut world,
                "admin",
                &format!("propose do=add_node key=n{node} port={node}")
            ),
            "done"
        );
    }
    assert_eq!(
        submit_text(&mut world, "admin", "propose do=add_node key=n16 port=16"),
        "too_many_nodes"
    );
    // Removing a node frees a seat, but the total number of node ids is limited too.
    let mut node = 16;
    loop {
        assert_eq!(
            submit_text(&mut world, "admin", &format!("propose do=remove node={}", node - 1)),
            "done"
        );
        match submit_text(&mut world, "admin", &format!("propose do=add_node key=n{node} port=16"))
        {
            "done" => node += 1,
            refusal => break assert_eq!(refusal, "too_many_nodes"),
        }
    }
    assert_eq!(node, 1_025);
    world.finish();
}

/// Returns a world in which every node has announced support for `version`.
fn announced(version: u32) -> World {
    let mut world = World::new(&TestGenesis::default());
    for node in ["n1", "n2", "n3"] {
        assert_eq!(submit_text(&mut world, node, &format!("announce version={version}")), "done");
    }
    world
}

/// A build that does not support the active rules panics with a message instead of applying further
/// entries.
#[test]
#[should_panic(expected = "install a newer build")]
fn a_build_stops_when_rules_are_switched_on_that_it_does_not_know() {
    let unknown = rules::NEWEST + 1;
    let mut world = announced(unknown);
    for known in rules::FIRST + 1..unknown {
        assert_eq!(
            submit_text(&mut world, "admin", &format!("propose do=rules version={known}")),
            "done"
        );
    }
    let switch =
        command_of(&world, "admin", &format!("propose do=rules version={unknown}"), "rules");
    let envelope =
        world.envelope("admin", vec![switch], &crate::common::EnvelopeOptions::default());
    let entry = v1::LogEntry {
        now_ms: world.now_ms,
        rules_version: rules::NEWEST,
        envelopes: vec![envelope],
    }
    .encode_to_vec();
    let mut state = world.state.clone();
    let index = state.index();
    let applied = state.apply(index + 1, &entry);
    assert!(matches!(applied.results[0].outcomes[0], Outcome::Done { .. }));
    assert_eq!(state.rules_version(), unknown);
    state.apply(index + 2, &[]);
}

/// Every build skips an entry that names a later rules version than the active one.
#[test]
fn an_entry_by_rules_that_are_not_in_effect_is_skipped() {
    let mut world = announced(rules::NEWEST + 1);
    let kind = command_of(&world, "alice", "create_account", "rules");
    let envelope = world.envelope("alice", vec![kind], &crate::common::EnvelopeOptions::default());
    let entry = v1::LogEntry {
        now_ms: world.now_ms,
        rules_version: rules::NEWEST + 1,
        envelopes: vec![envelope],
    }
    .encode_to_vec();
    let applied = world.state.apply(world.state.index() + 1, &entry);
    assert!(applied.results.is_empty());
}
