//! An auditor among honest coordinators, and beside one that changes, drops or doubles.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::{
    archive::Entry,
    auditor::{
        Auditor,
        following::{Follower, Trouble},
        tests::maker::{Maker, change, genesis, signer},
    },
};
use matrixai_proto::v1::{Acknowledgement, Contradiction, Envelope, ExportedEntry, LogEntry, SignedEntry, Testimony};
use matrixai_state::{Outcome, Refusal, State, effect::EnvelopeResult, ids::cluster_id};
use prost::Message as _;

/// The entry that is tampered with: two transfers, with an epoch's close behind it.
const AT: usize = 2;

/// A coordinator and the log that it signs.
struct Node {
    seed: u8,
    log: Vec<DecidedEntry>,
}

impl Node {
    /// Applies entries as they come, and says what `lie` makes of their results.
    fn lying(seed: u8, entries: &[Entry], lie: impl Fn(u64, &mut Vec<EnvelopeResult>)) -> Self {
        let mut state = State::genesis(&genesis()).unwrap();
        let decide = |(index, entry): (u64, &Entry)| {
            let mut results = state.apply(index, &entry.data).results;
            lie(index, &mut results);
            DecidedEntry::new(index, entry.data.clone(), results)
        };
        Self { seed, log: (1..).zip(entries).map(decide).collect() }
    }

    fn new(seed: u8, entries: &[Entry]) -> Self {
        Self::lying(seed, entries, |_, _| {})
    }

    fn signed(&self, at: usize) -> SignedEntry {
        let of = &self.log[at];
        let statement = Some(of.statement((&signer(self.seed), &cluster_id(&genesis()))).clone());
        SignedEntry { statement, entry: Some(ExportedEntry { index: of.index, term: 1, entry: of.data.clone() }) }
    }

    fn acknowledged(&self, at: usize, place: usize) -> Acknowledgement {
        let bytes = &LogEntry::decode(self.log[at].data.as_slice()).unwrap().envelopes[place];
        let Envelope { key, command_id, .. } = Envelope::decode(bytes.as_slice()).unwrap();
        self.log[at].acknowledgement(&self.signed(at).statement.unwrap(), &key, &command_id).unwrap()
    }

    fn tell(&self, follower: &mut Follower) -> Result<(), Trouble> {
        (0..self.log.len()).try_for_each(|at| follower.hear(self.signed(at)))
    }
}

fn follower() -> Follower {
    Follower::new(Auditor::genesis(&genesis()).unwrap())
}

fn alone(said: Acknowledgement) -> Testimony {
    Testimony { said: Some(said), entry: None }
}

fn proven([first, second]: [Testimony; 2]) -> Result<Lie, String> {
    let proof = Contradiction { genesis: genesis(), handovers: Vec::new(), first: Some(first), second: Some(second) };
    verify(&proof).map(|proven| proven.lie)
}

/// What an auditor finds who hears these two, in either order.
fn found(liar: &Node, honest: &Node) -> [[Testimony; 2]; 2] {
    [[liar, honest], [honest, liar]].map(|[first, second]| {
        let mut follower = follower();
        drop(first.tell(&mut follower));
        match second.tell(&mut follower) {
            Err(Trouble::Contradiction(both)) => *both,
            other => panic!("no contradiction was found: {other:?}"),
        }
    })
}

#[test]
fn honest_coordinators_are_followed_also_where_an_envelope_was_sent_twice() {
    let mut entries = Maker::log(0).entries;
    entries.push(Entry { index: AT as u64 + 2, ..entries[AT].clone() });
    let (mut follower, one, other) = (follower(), Node::new(1, &entries), Node::new(2, &entries));
    // One that has started since knows no outcomes.
    let statement = Some(statement((&signer(3), &cluster_id(&genesis())), 1, &entries[0].data, None));
    follower.hear(SignedEntry { statement, ..one.signed(0) }).unwrap();
    one.tell(&mut follower).and_then(|()| other.tell(&mut follower)).unwrap();
    assert_eq!(follower.auditor().next_index(), AT as u64 + 3);
    for second in [other.acknowledged(AT, 0), other.acknowledged(AT, 1), other.acknowledged(AT + 1, 0)] {
        assert!(proven([one.acknowledged(AT, 0), second].map(alone)).unwrap_err().contains("do not contradict"));
    }
}

#[test]
fn a_changed_or_dropped_entry_is_proven_whoever_is_heard_first() {
    type Tampering = fn(&mut Vec<Entry>);
    let honest = Maker::log(2).entries;
    let ways: [(&str, Tampering); 4] = [
        ("changed", |entries| change(&mut entries[AT], |entry| entry.now_ms += 1)),
        ("changed", |entries| change(&mut entries[AT], |entry| *entry.envelopes[0].last_mut().unwrap() ^= 1)),
        ("dropped", |entries| change(&mut entries[AT], |entry| drop(entry.envelopes.pop()))),
        ("dropped", |entries| drop(entries.remove(AT))),
    ];
    for (kind, tamper) in ways {
        let mut entries = honest.clone();
        tamper(&mut entries);
        for both in found(&Node::new(1, &entries), &Node::new(2, &honest)) {
            assert_eq!(proven(both).map(|lie| (lie.kind, lie.index)), Ok((kind, AT as u64 + 1)));
        }
    }
}

#[test]
fn a_changed_outcome_is_found_by_the_replay_and_proven_by_another_statement() {
    let entries = Maker::log(1).entries;
    let liar = Node::lying(1, &entries, |index, results| {
        if index == AT as u64 + 1 {
            results[0].outcomes = [Outcome::Refused(Refusal::Forbidden)].into();
        }
    });
    assert!(matches!(liar.tell(&mut follower()), Err(Trouble::Outcomes(3))));
    for both in found(&liar, &Node::new(2, &entries)) {
        assert_eq!(proven(both).unwrap().kind, "changed");
    }
}

#[test]
fn a_doubled_entry_is_proven_against_another_log_and_against_its_own() {
    let honest = Maker::log(1).entries;
    let mut entries = honest.clone();
    entries.insert(AT + 1, honest[AT].clone());
    let both =
        [alone(Node::new(1, &entries).acknowledged(AT + 1, 0)), signed_entry(Node::new(2, &honest).signed(AT + 1))];
    assert_eq!(proven(both).unwrap().kind, "doubled");

    let liar = Node::lying(1, &entries, |index, results| results.iter_mut().for_each(|result| result.index = index));
    let mut follower = follower();
    assert!(matches!(liar.tell(&mut follower), Err(Trouble::Outcomes(4))));
    let before = follower.done_before(4).next().unwrap();
    let lie = proven([before, liar.acknowledged(AT + 1, 0)].map(alone)).unwrap();
    assert!(lie.kind == "doubled" && lie.sentence.contains("entry 3, and by entry 4"), "{lie:?}");
}

#[test]
fn an_invented_acknowledgement_is_proven_when_all_have_forgotten_the_outcomes() {
    let honest = Maker::log(0).entries;
    let (cluster_id, liar) = (cluster_id(&genesis()), Node::new(1, &honest));
    let sign = |seed, decided| statement((&signer(seed), &cluster_id), AT as u64 + 1, &honest[AT].data, decided);
    // The tree is that of the entry before.
    let invented =
        Acknowledgement { statement: Some(sign(1, liar.log[AT - 1].root())), ..liar.acknowledged(AT - 1, 0) };
    let bare = SignedEntry { statement: Some(sign(2, None)), ..liar.signed(AT) };
    assert_eq!(proven([alone(invented), signed_entry(bare)]).unwrap().kind, "dropped");
}

#[test]
fn nobody_is_accused_by_a_stranger_or_by_a_changed_bit() {
    let honest = Maker::log(0).entries;
    let mut entries = honest.clone();
    change(&mut entries[AT], |entry| drop(entry.envelopes.remove(0)));
    let both =
        |seed| [alone(Node::new(1, &honest).acknowledged(AT, 0)), signed_entry(Node::new(seed, &entries).signed(AT))];
    assert_eq!(proven(both(2)).unwrap().kind, "dropped");
    assert!(proven(both(9)).unwrap_err().contains("neither the genesis nor a handover"));

    let true_ones = [alone(Node::new(1, &honest).acknowledged(AT, 1)), signed_entry(Node::new(2, &honest).signed(AT))];
    let [first, second] = true_ones.map(Some);
    let bytes = Contradiction { genesis: genesis(), handovers: Vec::new(), first, second }.encode_to_vec();
    for place in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[place] ^= 1 << (place % 8);
        assert!(
            Contradiction::decode(changed.as_slice()).ok().is_none_or(|proof| verify(&proof).is_err()),
            "byte {place}"
        );
    }
}
