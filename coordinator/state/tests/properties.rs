//! Property tests on random command sequences: money is conserved, replicas stay equal, a refusal
//! changes nothing, and a snapshot and a replay end in the same state. `World::apply` checks the
//! first two after every entry. In half of the cases everything retires at once, and
//! `common/records.rs` checks that the records restore it and that the state forgets it.
//!
//! To run a million commands instead of a few thousand, use `MATRIXAI_COMMANDS=1000000 cargo test
//! --release -p matrixai-state --features measure --test state nothing_that -- --nocapture`.
#![allow(clippy::unwrap_used)]

mod disputes;
mod reruns;
mod reserve;
mod snapshots;
pub(crate) mod steps;
mod templates;
pub(crate) mod verification;

use crate::common::{
    EnvelopeOptions, LIFE_MS, TestGenesis, World,
    language::{self, command_of},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{Outcome, ids::Hash};
use proptest::{collection::vec, prelude::*, sample::select, test_runner::TestRunner};
use prost::Message;
use std::cell::Cell;
use templates::TEMPLATES;

/// The possible signers, weighted towards those for whom most commands are valid.
const SIGNERS: &[&str] = &[
    "alice", "alice", "bob", "bob", "carol", "admin", "m1", "m2", "m3", "n1", "n2", "stranger",
    "alice2", "alice3", "bob2", "spare",
];

/// One random event in a test run.
#[derive(Debug, Clone)]
enum TestEvent {
    Submit(Step),
    /// A machine completes its assignments.
    Answer(&'static str),
    /// Several rounds of the randomness beacon pass.
    Beats(u8),
    /// All participants take their steps for the open block, for the duration of a whole block.
    AdvanceBlock,
    /// A majority of the coordinators reports this finding in every open hearing.
    Judge(&'static str),
}

fn event() -> impl Strategy<Value = TestEvent> {
    prop_oneof![
        4 => step().prop_map(TestEvent::Submit),
        3 => select(&["m1", "m2", "m3", "rig1"][..]).prop_map(TestEvent::Answer),
        1 => Just(TestEvent::AdvanceBlock),
        1 => (1u8..4).prop_map(TestEvent::Beats),
    ]
}

#[derive(Debug, Clone)]
struct Step {
    signer: &'static str,
    /// Each command's template, and the seed that fills its placeholders.
    commands: Vec<(&'static str, u64)>,
    /// The time that passes before the step, in ms.
    wait_ms: u64,
    /// Whether the same envelope is sent twice in one entry.
    twice: bool,
    /// Whether the envelope's commands are applied atomically, either all or none.
    linked: bool,
}

fn step() -> impl Strategy<Value = Step> {
    let commands = vec((select(TEMPLATES), any::<u64>()), 1..4);
    let wait_ms = prop_oneof![12 => 0u64..2_000, 2 => 0u64..100_000, 1 => Just(90_000_000u64)];
    let odd = (any::<bool>(), any::<bool>());
    (select(SIGNERS), commands, wait_ms, odd).prop_map(
        |(signer, commands, wait_ms, (twice, linked))| Step {
            signer,
            commands,
            wait_ms,
            twice,
            linked,
        },
    )
}

/// Generates a step in which one of these signers sends one of these commands.
fn submission(
    signers: &'static [&'static str],
    templates: &'static [&'static str],
) -> impl Strategy<Value = TestEvent> {
    (step(), select(signers), select(templates), any::<u64>(), 0..8_000u64).prop_map(
        |(step, signer, template, seed, wait_ms)| {
            TestEvent::Submit(Step { signer, commands: vec![(template, seed)], wait_ms, ..step })
        },
    )
}

/// Fills the placeholders of a command template with values derived from a seed.
fn fill(world: &World, template: &str, mut seed: u64) -> String {
    let mut pick = |choices: u64| {
        let chosen = seed % choices;
        seed = (seed / choices) ^ (seed << 7);
        chosen
    };
    let made: Vec<&String> = world.names.keys().collect();
    template
        .split(' ')
        .map(|word| match word.split_once('=') {
            Some((name, "A")) => format!(
                "{name}={}",
                ["alice", "bob", "carol", "admin", "treasury"][pick(5) as usize]
            ),
            Some((name, "K")) => {
                format!(
                    "{name}={}",
                    ["alice", "alice2", "alice3", "bob2", "carol2", "m1"][pick(6) as usize]
                )
            }
            Some((name, "R")) => {
                format!("{name}={}", ["admin", "operator", "auditor", "user"][pick(4) as usize])
            }
            Some((name, "M")) => format!("{name}=m{}", pick(4) + 1),
            Some((name, "N")) => {
                format!("{name}={}", [0, 1, 1, 2, 2, 3, 7, u64::from(u32::MAX)][pick(8) as usize])
            }
            Some((name, "P")) => {
                let amounts = [
                    "0",
                    "1",
                    "999999999",
                    "1MAI",
                    "2MAI",
                    "5MAI",
                    "30MAI",
                    "1000000000000000000000000000",
                ];
                format!("{name}={}", amounts[pick(8) as usize])
            }
            Some((name, "X")) if !made.is_empty() => {
                format!("{name}={}", made[pick(made.len() as u64) as usize])
            }
            _ => word.to_owned(),
        })
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns the hashes of the state's parts that a refused envelope must not change. The log
/// position, the deduplication windows and the rate limiters are excluded.
fn durable_hashes(world: &World) -> Vec<(&'static str, Hash)> {
    let transient = ["head", "windows", "rates", "rate_expiry"];
    world.state.part_hashes().into_iter().filter(|(name, _)| !transient.contains(name)).collect()
}

/// Applies one random test step to the state machine and checks the properties under test.
fn apply_step(world: &mut World, step: &Step) {
    world.now_ms += step.wait_ms;
    world.tick();
    let kinds: Vec<Kind> = world.with_records(|world| {
        let command = |(template, seed): &(&str, u64)| {
            command_of(world, step.signer, &fill(world, template, *seed), "property")
        };
        step.commands.iter().map(command).collect()
    });
    // Half of the commands that name a retired job find it absent.
    if step.commands[0].1.is_multiple_of(2)
        && let Some(recalls) = world.recalls_for(&kinds)
    {
        world.apply(vec![recalls]);
    }
    let before = durable_hashes(world);
    let movements = world.state.minted();
    let envelope = world.envelope(
        step.signer,
        kinds,
        &EnvelopeOptions { linked: step.linked, ..EnvelopeOptions::default() },
    );
    let envelopes = if step.twice { vec![envelope.clone(), envelope] } else { vec![envelope] };
    let applied = world.apply(envelopes).clone();
    let outcomes = &applied.results[0].outcomes;
    if step.twice && world.state.knows_key(&applied.results[0].key) {
        assert_eq!(
            applied.results[0], applied.results[1],
            "the same envelope again has the same result"
        );
    } else if step.twice {
        // A recovery key without an account has no deduplication window, so its envelope is
        // evaluated again. Its last successful command still succeeds, and no refused command does.
        let (again, done) =
            (&applied.results[1].outcomes, |one: &Outcome| matches!(one, Outcome::Done { .. }));
        let last = outcomes.iter().rposition(done);
        assert_eq!(
            last,
            again.iter().rposition(done),
            "said again: {step:?} {outcomes:?} {again:?}"
        );
        assert!(
            again.iter().zip(outcomes.iter()).all(|(again, first)| done(first) || !done(again)),
            "{step:?}"
        );
    }
    let refused = outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Refused(_))).count();
    assert!(
        !step.linked || refused == 0 || refused == outcomes.len(),
        "all or nothing: {step:?} {outcomes:?}"
    );
    if refused == outcomes.len() {
        assert_eq!(before, durable_hashes(world), "a refusal changed something: {step:?}");
        assert_eq!(movements, world.state.minted());
        assert!(
            applied.movements.is_empty() && applied.events.is_empty(),
            "a refusal left something: {step:?}"
        );
    }
    for outcome in outcomes.iter() {
        if let Outcome::Done { id: Some(id) } = outcome {
            let name = format!("x{}", world.names.len() % 12);
            world.names.insert(name, *id);
        }
    }
    let sequences: Vec<u64> = applied.movements.iter().map(|movement| movement.sequence).collect();
    assert!(
        sequences.windows(2).all(|pair| pair[0] + 1 == pair[1]),
        "movements are numbered without gaps"
    );
}

/// Returns a world with the accounts, machines and offers that most commands need in order to
/// succeed.
fn populated_world() -> World {
    let economy = v1::Economy {
        emission: "1000003".into(),
        halving_epochs: 2,
        subsidy_bp: 3_333,
        campaign_bp: 3_333,
        burn_bp: 1_234,
        issuer: crate::common::key("bank").to_vec(),
        issue_max: "50000000000".into(),
        dispute_s: 70,
        block_bp: 3_334,
        block_epochs: 1,
    };
    let mut world = World::new(&TestGenesis { economy: Some(economy), ..TestGenesis::default() });
    for (who, machine) in [("alice", "m1"), ("bob", "m2"), ("carol", "m3")] {
        let say = |world: &World, text: &str| command_of(world, who, text, "furnished");
        let kinds = vec![
            say(&world, "create_account recovery=spare"),
            say(&world, "faucet amount=90MAI"),
            say(&world, &format!("enrol machine={machine}")),
            say(&world, &format!("offer machine={machine} price=1MAI")),
        ];
        let result = world.submit(who, kinds);
        assert!(result.outcomes.iter().all(|outcome| matches!(outcome, Outcome::Done { .. })));
        let online = command_of(&world, "n1", &format!("online machine={machine}"), "furnished");
        world.submit_one("n1", online);
    }
    let rig =
        "erin: create_account ; enrol machine=rig1 => done ; done\nn1: online machine=rig1 => done";
    language::run_lines(
        &mut world,
        &format!(
            "{rig}\nrig1: own => done\nbeats 2\nanswer_rows rig1\nerin: rest machine=rig1 => done"
        ),
    );
    language::measure(&mut world, &["m1", "m2", "m3"], "furnished");
    // One job is running from the start, and another is waiting.
    for name in ["x0", "x1"] {
        let submit =
            command_of(&world, "alice", "submit machines=2 total=10MAI rounds=2", "furnished");
        let Outcome::Done { id: Some(id) } = world.submit_one("alice", submit) else {
            panic!("a job can be submitted")
        };
        world.names.insert(name.into(), id);
    }
    world
}

/// Returns the world, in which everything retires at once if `retires` is set.
fn retiring_if(retires: bool, mut world: World) -> World {
    if retires {
        world.retire_at_once();
    }
    world
}

/// Sends a majority's finding for every open hearing, and returns the number of commands submitted.
fn judge(world: &mut World, finding: &str) -> usize {
    let hearings: Vec<_> = world.state.hearings().map(|row| row.id.0).collect();
    for id in &hearings {
        world.names.insert("heard".into(), *id);
        for node in ["n1", "n2"] {
            let text = format!("judge dispute=heard {finding}");
            world.submit_one(node, command_of(world, node, &text, "a hearing"));
        }
    }
    2 * hearings.len()
}

/// Runs a sequence of events and returns the number of commands submitted.
fn play(world: &mut World, events: &[TestEvent]) -> usize {
    let run_event = |world: &mut World, event: &TestEvent| match event {
        TestEvent::Submit(step) => {
            apply_step(world, step);
            step.commands.len()
        }
        TestEvent::Answer(machine) => {
            world.now_ms += 200;
            language::answer(world, machine).len()
        }
        TestEvent::AdvanceBlock => {
            for _ in 0..5 {
                world.beat();
                for who in [
                    "rig1: ticket",
                    "n1: draw",
                    "n2: draw",
                    "n3: draw",
                    "rig1: write",
                    "n1: vouch",
                    "n2: vouch",
                ] {
                    let (signer, text) = who.split_once(": ").unwrap();
                    world.submit_one(signer, command_of(world, signer, text, "a block goes on"));
                }
            }
            40
        }
        TestEvent::Judge(finding) => judge(world, finding),
        TestEvent::Beats(count) => {
            (0..*count).for_each(|_| world.beat());
            (*count).into()
        }
    };
    let count = events.iter().map(|event| run_event(world, event)).sum();
    world.finish();
    count
}

#[test]
#[allow(clippy::print_stdout, clippy::disallowed_methods)]
fn nothing_that_is_asked_for_breaks_the_state() {
    const CASES: u32 = 48;
    let wanted: usize = std::env::var("MATRIXAI_COMMANDS").map_or(0, |text| text.parse().unwrap());
    assert!(
        wanted == 0 || cfg!(feature = "measure"),
        "the comparison with the naive matcher needs --features measure"
    );
    let longest = if wanted == 0 { 60 } else { 600 };
    let said = Cell::new(0);
    let run = || {
        // A proptest runner cannot be reused after it has run its cases, so each run creates a new
        // one.
        let config =
            ProptestConfig { cases: CASES, failure_persistence: None, ..ProptestConfig::default() };
        let cases = (vec(event(), 1..longest), any::<bool>());
        let played = TestRunner::new(config).run(&cases, |(events, retires)| {
            said.set(said.get() + play(&mut retiring_if(retires, populated_world()), &events));
            Ok(())
        });
        played.unwrap_or_else(|broken| panic!("{broken}"));
    };
    run();
    while said.get() < wanted {
        run();
    }
    println!("{} random commands", said.get());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// Arbitrary bytes, whether as an entry or as an envelope, are skipped identically on every
    /// replica.
    #[test]
    fn garbage_is_skipped(bytes in vec(any::<u8>(), 0..300), flips in vec((any::<prop::sample::Index>(), 1u8..), 0..3)) {
        let mut world = populated_world();
        world.apply(vec![bytes.clone()]);
        prop_assert_eq!(world.last.results.len(), 1);
        let kind = command_of(&world, "alice", "transfer to=bob amount=1MAI", "garbage");
        let mut envelope = world.envelope("alice", vec![kind], &EnvelopeOptions::default());
        for (at, mask) in flips {
            let at = at.index(envelope.len());
            envelope[at] ^= mask;
        }
        world.apply(vec![envelope]);
        let root = world.state.part_hashes();
        let mut state = world.state.clone();
        let applied = state.apply(state.index() + 1, &bytes);
        prop_assert!(applied.results.is_empty() || v1::LogEntry::decode(bytes.as_slice()).is_ok());
        prop_assert_eq!(root.len(), state.part_hashes().len());
    }
}

#[test]
fn a_full_window_refuses() {
    let mut world = populated_world();
    let limit = matrixai_state::windows::WINDOW_ENVELOPES_MAX as usize;
    let used = 1;
    let zero = command_of(&world, "alice", "faucet amount=0", "window");
    let kind = || zero.clone();
    let mut sent = used;
    while sent < limit {
        let envelopes: Vec<_> = (0..8_000.min(limit - sent))
            .map(|_| world.envelope("alice", vec![kind()], &EnvelopeOptions::default()))
            .collect();
        sent += envelopes.len();
        world.apply(envelopes);
    }
    let code = |outcome: Outcome| outcome.to_parts().1;
    assert_eq!(code(world.submit_one("alice", kind())), "window_full");
    assert_eq!(code(world.submit_one("bob", kind())), "zero_amount", "a window is one key's");
    // Each entry expires a bounded number of remembered envelopes, which is enough to keep up.
    world.now_ms += LIFE_MS + 1_000;
    (0..10).for_each(|_| world.tick());
    assert_eq!(code(world.submit_one("alice", kind())), "zero_amount");
}

#[test]
fn linked_envelopes_per_entry_are_limited() {
    let mut world = populated_world();
    let limit = matrixai_state::LINKED_PER_ENTRY_MAX as usize;
    let odd = EnvelopeOptions { linked: true, ..EnvelopeOptions::default() };
    let pay = command_of(&world, "alice", "transfer to=bob amount=1", "linked");
    let envelopes: Vec<_> =
        (0..=limit).map(|_| world.envelope("alice", vec![pay.clone(); 2], &odd)).collect();
    let last = envelopes[limit].clone();
    let plain = world.envelope("alice", vec![pay.clone()], &EnvelopeOptions::default());
    let name = |result: &matrixai_state::EnvelopeResult| result.outcomes[0].to_parts().1;
    let results = world.apply(envelopes.into_iter().chain([plain]).collect()).results.clone();
    assert!(results[..limit].iter().all(|result| name(result) == "done"));
    assert_eq!((name(&results[limit]), name(&results[limit + 1])), ("too_many_linked", "done"));
    // That refusal is not remembered, so the same envelope succeeds in a later entry.
    assert_eq!(name(&world.apply(vec![last]).results[0]), "done");
}

#[test]
fn machines_per_account_are_limited() {
    let mut world = populated_world();
    let limit = matrixai_state::machines::MACHINES_PER_ACCOUNT_MAX as usize;
    let enrol = |world: &World, number: usize| {
        command_of(world, "bob", &format!("enrol machine=many{number}"), "many")
    };
    // Bob already has one machine, and 300 enrolments fit in one envelope.
    let numbers: Vec<usize> = (1..limit).collect();
    let envelopes: Vec<_> = numbers
        .chunks(300)
        .map(|numbers| {
            let kinds = numbers.iter().map(|number| enrol(&world, *number)).collect();
            world.envelope("bob", kinds, &EnvelopeOptions::default())
        })
        .collect();
    world.apply(envelopes);
    let done = |outcome: &Outcome| matches!(outcome, Outcome::Done { .. });
    assert!(world.last.results.iter().all(|result| result.outcomes.iter().all(done)));
    let one_more = enrol(&world, limit);
    assert_eq!(world.submit_one("bob", one_more.clone()).to_parts().1, "too_many_machines");
    assert!(done(&world.submit_one("alice", one_more)));
}

#[test]
fn key_rotations_are_limited() {
    let mut world = populated_world();
    let mut signer = "alice".to_owned();
    for number in 0..matrixai_state::accounts::keys::KEY_CHANGES_MAX {
        let next = format!("next{number}");
        let kind = command_of(&world, &signer, &format!("rotate new={next}"), "keys");
        assert_eq!(world.submit_one(&signer, kind), Outcome::DONE);
        signer = next;
    }
    let kind = command_of(&world, &signer, "rotate new=last", "keys");
    assert_eq!(world.submit_one(&signer, kind).to_parts().1, "too_many_keys");
    // An attacker who uses up the key rotations cannot lock out the recovery key.
    let kind = command_of(&world, "spare", "recover of=alice new=last", "keys");
    assert_eq!(world.submit_one("spare", kind), Outcome::DONE);
}

#[test]
fn time_never_goes_back() {
    let mut world = populated_world();
    world.now_ms += 5_000;
    world.tick();
    let now = world.state.now_ms();
    world.now_ms -= 4_000;
    world.tick();
    assert_eq!(world.state.now_ms(), now);
}

#[test]
fn empty_and_unknown_entries_move_the_index_only() {
    let mut world = populated_world();
    let before: Vec<_> =
        world.state.part_hashes().into_iter().filter(|(name, _)| *name != "head").collect();
    let index = world.state.index();
    let unknown_rules =
        v1::LogEntry { now_ms: world.now_ms + 1, rules_version: 2, envelopes: Vec::new() }
            .encode_to_vec();
    for (step, entry) in [Vec::new(), b"no entry".to_vec(), unknown_rules].into_iter().enumerate() {
        let applied = world.state.apply(index + 1 + step as u64, &entry);
        assert!(applied.results.is_empty());
    }
    let after: Vec<_> =
        world.state.part_hashes().into_iter().filter(|(name, _)| *name != "head").collect();
    assert_eq!(before, after);
    assert_eq!(world.state.index(), index + 3);
}

#[test]
fn unknown_signer_leaves_no_trace_in_the_state() {
    let mut world = populated_world();
    let before = durable_hashes(&world);
    let windows =
        |world: &World| world.state.part_hashes().into_iter().find(|(name, _)| *name == "windows");
    let remembered = windows(&world);
    let transfer = command_of(&world, "stranger", "transfer to=bob amount=1", "stranger");
    let create = v1::CreateAccount { recovery_key: crate::common::key("stranger").to_vec() };
    let result = world.submit("stranger", vec![Kind::CreateAccount(create), transfer]);
    let names: Vec<&str> = result.outcomes.iter().map(|outcome| outcome.to_parts().1).collect();
    assert_eq!(names, ["bad_key", "unknown_signer"]);
    assert_eq!((before, remembered), (durable_hashes(&world), windows(&world)));
}
