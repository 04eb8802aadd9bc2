//! Tests of an auditor that follows honest coordinators, and one coordinator that changes, drops or
//! duplicates envelopes.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::{
    archive::ArchiveEntry,
    auditor::{
        Auditor,
        following::{FollowError, LogFollower},
        tests::log_builder::{LogBuilder, change, genesis, signer},
    },
};
use matrixai_proto::v1::{
    Acknowledgement, Contradiction, Envelope, ExportedEntry, LogEntry, SignedEntry, Testimony,
};
use matrixai_state::{Outcome, Refusal, State, effect::EnvelopeResult, ids::cluster_id};
use prost::Message as _;

/// The position of the tampered entry, which has two transfers and precedes an epoch's close.
const AT: usize = 2;

/// A coordinator and the log that it signs.
struct Node {
    seed: u8,
    log: Vec<DecidedEntry>,
}

impl Node {
    /// Applies the entries and signs their results after `lie` has modified them.
    fn lying(
        seed: u8,
        entries: &[ArchiveEntry],
        lie: impl Fn(u64, &mut Vec<EnvelopeResult>),
    ) -> Self {
        let mut state = State::genesis(&genesis()).unwrap();
        let decide = |(index, entry): (u64, &ArchiveEntry)| {
            let mut results = state.apply(index, &entry.data).results;
            lie(index, &mut results);
            DecidedEntry::new(index, entry.data.clone(), results)
        };
        Self { seed, log: (1..).zip(entries).map(decide).collect() }
    }

    fn new(seed: u8, entries: &[ArchiveEntry]) -> Self {
        Self::lying(seed, entries, |_, _| {})
    }

    fn signed(&self, at: usize) -> SignedEntry {
        let of = &self.log[at];
        let statement = Some(of.statement((&signer(self.seed), &cluster_id(&genesis()))).clone());
        SignedEntry {
            statement,
            entry: Some(ExportedEntry { index: of.index, term: 1, entry: of.data.clone() }),
        }
    }

    fn acknowledged(&self, at: usize, position: usize) -> Acknowledgement {
        let bytes = &LogEntry::decode(self.log[at].data.as_slice()).unwrap().envelopes[position];
        let Envelope { key, command_id, .. } = Envelope::decode(bytes.as_slice()).unwrap();
        self.log[at]
            .acknowledgement(&self.signed(at).statement.unwrap(), &key, &command_id)
            .unwrap()
    }

    fn feed(&self, follower: &mut LogFollower) -> Result<(), FollowError> {
        (0..self.log.len()).try_for_each(|at| follower.check_entry(self.signed(at)))
    }
}

fn follower() -> LogFollower {
    LogFollower::new(Auditor::genesis(&genesis()).unwrap())
}

fn alone(acknowledgement: Acknowledgement) -> Testimony {
    Testimony { said: Some(acknowledgement), entry: None }
}

fn proven([first, second]: [Testimony; 2]) -> Result<Equivocation, String> {
    let proof = Contradiction {
        genesis: genesis(),
        handovers: Vec::new(),
        first: Some(first),
        second: Some(second),
    };
    verify(&proof).map(|proven| proven.equivocation)
}

/// Returns the contradictions that an auditor finds between the two nodes, in either order.
fn found(liar: &Node, honest: &Node) -> [[Testimony; 2]; 2] {
    [[liar, honest], [honest, liar]].map(|[first, second]| {
        let mut follower = follower();
        drop(first.feed(&mut follower));
        match second.feed(&mut follower) {
            Err(FollowError::Contradiction(both)) => *both,
            other => panic!("no contradiction was found: {other:?}"),
        }
    })
}

#[test]
fn honest_coordinators_are_followed_also_where_an_envelope_was_sent_twice() {
    let mut entries = LogBuilder::log(0).entries;
    entries.push(ArchiveEntry { index: AT as u64 + 2, ..entries[AT].clone() });
    let (mut follower, one, other) = (follower(), Node::new(1, &entries), Node::new(2, &entries));
    // A coordinator that has restarted since it applied the log entry no longer knows the outcomes
    // of its commands.
    let statement =
        Some(statement((&signer(3), &cluster_id(&genesis())), 1, &entries[0].data, None));
    follower.check_entry(SignedEntry { statement, ..one.signed(0) }).unwrap();
    one.feed(&mut follower).and_then(|()| other.feed(&mut follower)).unwrap();
    assert_eq!(follower.auditor().next_index(), AT as u64 + 3);
    for second in
        [other.acknowledged(AT, 0), other.acknowledged(AT, 1), other.acknowledged(AT + 1, 0)]
    {
        assert!(
            proven([one.acknowledged(AT, 0), second].map(alone))
                .unwrap_err()
                .contains("do not contradict")
        );
    }
}

#[test]
fn a_changed_or_dropped_entry_is_proven_whoever_is_heard_first() {
    type Tampering = fn(&mut Vec<ArchiveEntry>);
    let honest = LogBuilder::log(2).entries;
    let ways: [(&str, Tampering); 4] = [
        ("changed", |entries| change(&mut entries[AT], |entry| entry.now_ms += 1)),
        ("changed", |entries| {
            change(&mut entries[AT], |entry| *entry.envelopes[0].last_mut().unwrap() ^= 1)
        }),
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
    let entries = LogBuilder::log(1).entries;
    let liar = Node::lying(1, &entries, |index, results| {
        if index == AT as u64 + 1 {
            results[0].outcomes = [Outcome::Refused(Refusal::Forbidden)].into();
        }
    });
    assert!(matches!(liar.feed(&mut follower()), Err(FollowError::Outcomes(3))));
    for both in found(&liar, &Node::new(2, &entries)) {
        assert_eq!(proven(both).unwrap().kind, "changed");
    }
}

#[test]
fn a_doubled_entry_is_proven_against_another_log_and_against_its_own() {
    let honest = LogBuilder::log(1).entries;
    let mut entries = honest.clone();
    entries.insert(AT + 1, honest[AT].clone());
    let both = [
        alone(Node::new(1, &entries).acknowledged(AT + 1, 0)),
        signed_entry(Node::new(2, &honest).signed(AT + 1)),
    ];
    assert_eq!(proven(both).unwrap().kind, "doubled");

    let liar = Node::lying(1, &entries, |index, results| {
        results.iter_mut().for_each(|result| result.index = index)
    });
    let mut follower = follower();
    assert!(matches!(liar.feed(&mut follower), Err(FollowError::Outcomes(4))));
    let before = follower.original_acknowledgements(4).next().unwrap();
    let lie = proven([before, liar.acknowledged(AT + 1, 0)].map(alone)).unwrap();
    assert!(
        lie.kind == "doubled" && lie.explanation.contains("entry 3, and by entry 4"),
        "{lie:?}"
    );
}

#[test]
fn an_invented_acknowledgement_is_proven_when_all_have_forgotten_the_outcomes() {
    let honest = LogBuilder::log(0).entries;
    let (cluster_id, liar) = (cluster_id(&genesis()), Node::new(1, &honest));
    let sign = |seed, decided| {
        statement((&signer(seed), &cluster_id), AT as u64 + 1, &honest[AT].data, decided)
    };
    // The invented acknowledgement uses the Merkle tree of outcomes from the previous log entry.
    let invented = Acknowledgement {
        statement: Some(sign(1, liar.log[AT - 1].root())),
        ..liar.acknowledged(AT - 1, 0)
    };
    let bare = SignedEntry { statement: Some(sign(2, None)), ..liar.signed(AT) };
    assert_eq!(proven([alone(invented), signed_entry(bare)]).unwrap().kind, "dropped");
}

#[test]
fn an_unknown_key_or_a_flipped_bit_accuses_nobody() {
    let honest = LogBuilder::log(0).entries;
    let mut entries = honest.clone();
    change(&mut entries[AT], |entry| drop(entry.envelopes.remove(0)));
    let both = |seed| {
        [
            alone(Node::new(1, &honest).acknowledged(AT, 0)),
            signed_entry(Node::new(seed, &entries).signed(AT)),
        ]
    };
    assert_eq!(proven(both(2)).unwrap().kind, "dropped");
    assert!(proven(both(9)).unwrap_err().contains("neither the genesis nor a handover"));

    let true_ones = [
        alone(Node::new(1, &honest).acknowledged(AT, 1)),
        signed_entry(Node::new(2, &honest).signed(AT)),
    ];
    let [first, second] = true_ones.map(Some);
    let bytes =
        Contradiction { genesis: genesis(), handovers: Vec::new(), first, second }.encode_to_vec();
    for position in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[position] ^= 1 << (position % 8);
        assert!(
            Contradiction::decode(changed.as_slice())
                .ok()
                .is_none_or(|proof| verify(&proof).is_err()),
            "byte {position}"
        );
    }
}
