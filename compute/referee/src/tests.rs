//! Plays whole games about results that the workers' own code has computed.
#![allow(clippy::unwrap_used)]

mod answers;
mod buyer;
mod encoders;
mod extended;
mod large;
mod models;
mod objectives;
mod trainings;
mod versions;

use crate::{
    Computer, FlippedBit, Input, Inputs, Player, RefereeLimits, TextRules, evidence::Evidence,
    judge, value::Bytes,
};
use matrixai_kernels::Unthrottled;
use matrixai_proto::v1::{DisputeCase, DisputeFinding};
use matrixai_protocol::{Hash, philox::Draw, sha256};
use std::{collections::BTreeMap, sync::Arc};

/// Sizes at which the small models of these tests have several tiles, chunks and pieces.
const SMALL: RefereeLimits =
    RefereeLimits { chunk_values: 4_096, piece_bytes: 10_000, unit_ops: u64::MAX };
const DEFENDER: usize = 0;
const CHALLENGER: usize = 1;

#[derive(Debug, Clone, Default)]
struct Files {
    by_hash: BTreeMap<Hash, Bytes>,
    records: Option<Bytes>,
    totals: BTreeMap<u32, Bytes>,
}

impl Files {
    fn add(&mut self, bytes: Vec<u8>) -> Hash {
        let hash = sha256(&[&bytes]);
        self.by_hash.insert(hash, bytes.into());
        hash
    }
}

impl Inputs for Files {
    fn get(&self, input: Input) -> Option<Bytes> {
        match input {
            Input::File(hash) => self.by_hash.get(&hash).cloned(),
            Input::Records => self.records.clone(),
            Input::Total(step) => self.totals.get(&step).cloned(),
        }
    }
}

/// A true claim, the same claim with one changed bit, and the inputs of both.
struct Work {
    name: String,
    honest: DisputeCase,
    forged: DisputeCase,
    files: Files,
}

fn machine(limits: RefereeLimits) -> Computer {
    let mut machine = Computer::new(1, TextRules::Given(Arc::new(answers::NoRepetition)));
    machine.limits = limits;
    machine
}

impl Work {
    fn leaves(&self) -> Vec<Vec<u32>> {
        let leaves = self.player(&self.honest, None).leaves(&mut Unthrottled).unwrap();
        leaves.into_iter().map(|leaf| leaf.path).collect()
    }

    fn player(&self, case: &DisputeCase, fault: Option<FlippedBit>) -> Player {
        let mut player = Player::new(case.clone(), Box::new(self.files.clone()), machine(SMALL));
        player.fault = fault;
        player
    }
}

/// Plays a game to its end, and returns the findings. `last` makes the move of the last round.
fn play(
    (case, limits): (&DisputeCase, RefereeLimits),
    players: &mut [Player; 2],
    last: usize,
) -> Vec<DisputeFinding> {
    let (mut rounds, mut findings, mut referee) =
        (Vec::new(), Vec::<DisputeFinding>::new(), machine(limits));
    while findings.last().is_none_or(|finding| finding.kind == "narrowed") {
        let path: Vec<u32> = findings.iter().map(|finding| finding.index).collect();
        let is_last = findings.last().is_some_and(|finding| finding.is_last);
        rounds.push([DEFENDER, CHALLENGER].map(|side| {
            (!is_last || side == last)
                .then(|| Bytes::from(players[side].play(&path, &mut Unthrottled).unwrap().evidence))
        }));
        findings.push(judge(case, &rounds, &mut referee, &mut Unthrottled).unwrap());
    }
    findings
}

fn losers(findings: &[DisputeFinding]) -> [bool; 2] {
    let verdict = findings.last().unwrap();
    assert_eq!(verdict.kind, "decided", "{findings:?}");
    [verdict.defender, verdict.challenger]
}

fn all_work() -> Vec<Work> {
    [trainings::all, answers::all, objectives::all, encoders::all, extended::all]
        .into_iter()
        .flat_map(|all| all())
        .collect()
}

#[test]
fn honest_results_hold_and_forged_ones_do_not() {
    let mut wrong = Vec::new();
    for work in all_work() {
        for (limits, kept_bytes_max) in [(SMALL, 0), (RefereeLimits::default(), usize::MAX)] {
            for (case, expected) in [(&work.honest, true), (&work.forged, false)] {
                let mut player =
                    Player::new(case.clone(), Box::new(work.files.clone()), machine(limits));
                player.kept_bytes_max = kept_bytes_max;
                let holds = player.play(&[], &mut Unthrottled).map(|played| played.holds);
                wrong.extend(
                    (holds != Ok(Some(expected))).then(|| format!("{}: {holds:?}", work.name)),
                );
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_masked_claim_is_decided_like_the_plain_one_and_a_false_mask_loses() {
    let [mask, other] = [1, 2].map(|key| matrixai_encryption::Cipher::new([key; 32]).mask());
    for work in all_work()
        .into_iter()
        .filter(|work| {
            !matches!(
                work.honest.claim,
                Some(
                    matrixai_proto::v1::dispute_case::Claim::Shares(_)
                        | matrixai_proto::v1::dispute_case::Claim::Checkpoint(_)
                )
            )
        })
        .step_by(7)
    {
        for (case, defenders_mask, expected) in [
            (&work.honest, &mask, [false, true]),
            (&work.forged, &mask, [true, false]),
            (&work.honest, &other, [true, false]),
        ] {
            let masked =
                DisputeCase { vault: mask.vault().unwrap().into(), ..mask.applied(case.clone()) };
            assert_ne!(
                masked.claim,
                case.claim.clone().filter(|_| masked.spec == case.spec),
                "{}",
                work.name
            );
            let mut players = [defenders_mask, &mask].map(|mask| {
                let mut player = Player::new(
                    case.clone(),
                    Box::new(work.files.clone()),
                    machine(RefereeLimits::default()),
                );
                player.mask = mask.clone();
                player
            });
            assert_eq!(
                losers(&play((&masked, RefereeLimits::default()), &mut players, DEFENDER)),
                expected,
                "{}",
                work.name
            );
        }
    }
}

/// The liar defends a forged claim or challenges a true one. `bench/disputes.py` raises the number of
/// games with `MATRIXAI_GAMES`.
#[test]
#[allow(clippy::print_stdout)]
fn the_party_that_changes_one_bit_loses() {
    let games = std::env::var("MATRIXAI_GAMES").map_or(24, |games| games.parse().unwrap());
    let (all, mut draw) = (all_work(), Draw::new(&sha256(&[b"one bit"]), 0));
    let (mut recomputed, mut hashed, mut rounds_max) = (0, 0, 0);
    // A short run spreads its games over the kinds of work.
    for (index, work) in all.iter().step_by((all.len() / games).max(1)).take(games).enumerate() {
        let leaves = work.leaves();
        for game in (index..games).step_by(all.len()) {
            let path = leaves[draw.below(leaves.len() as u64) as usize].clone();
            let (fault, liar) = (FlippedBit { path, bit: draw.next_u64() }, draw.below(2) as usize);
            let case = if liar == DEFENDER { &work.forged } else { &work.honest };
            let mut players = [DEFENDER, CHALLENGER]
                .map(|side| work.player(case, (side == liar).then(|| fault.clone())));
            players[1 - liar].kept_bytes_max = [0, 50_000, usize::MAX][game % 3];
            // A changed length or position can stop the liar's own computation, which is a forfeit.
            let first = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                players[liar].play(&[], &mut Unthrottled)
            }));
            if !first.is_ok_and(|played| played.is_ok()) {
                players[liar] = work.player(case, None);
            }
            let findings = play((case, SMALL), &mut players, draw.below(2) as usize);
            assert_eq!(
                losers(&findings),
                [liar == DEFENDER, liar == CHALLENGER],
                "{} {fault:?} {findings:?}",
                work.name
            );
            let verdict = &findings[findings.len() - 1].text;
            recomputed += usize::from(verdict.contains("recomputed"));
            hashed += usize::from(verdict.contains("hashed"));
            rounds_max = rounds_max.max(findings.len());
        }
    }
    println!(
        "figure: the right party lost {games} of {games} games about {} results; {recomputed} ended at a \
         recomputed unit and {hashed} at a piece of a file; the longest had {rounds_max} rounds",
        all.len().min(games)
    );
    assert!(recomputed > games / 2 && hashed >= games / 50, "the games did not reach the referee");
}

#[test]
fn mutated_evidence_never_defeats_an_honest_party() {
    let mut draw = Draw::new(&sha256(&[b"mutations"]), 0);
    let games = if std::env::var_os("MATRIXAI_TEST_FULL_CAMPAIGNS").is_some() { 3 } else { 1 };
    for work in all_work().iter().step_by(7) {
        let leaves = work.leaves();
        for _ in 0..games {
            // The fault only leads the game to deeper rounds. A low bit changes no length or position much.
            let fault = FlippedBit {
                path: leaves[draw.below(leaves.len() as u64) as usize].clone(),
                bit: 0,
            };
            let mut players =
                [work.player(&work.honest, None), work.player(&work.honest, Some(fault))];
            if players[CHALLENGER].play(&[], &mut Unthrottled).is_err() {
                continue;
            }
            let (mutated, seed) = (draw.below(4) as usize, draw.next_u64());
            let (mut rounds, mut path, mut is_last) = (Vec::new(), Vec::new(), false);
            let verdict = loop {
                // After a mutation, the liar may be asked about a step that it does not have.
                let mut lie = players[CHALLENGER]
                    .play(&path, &mut Unthrottled)
                    .map(|of| of.evidence)
                    .unwrap_or_default();
                if path.len() == mutated {
                    mutate(&mut lie, seed);
                }
                let truth = players[DEFENDER].play(&path, &mut Unthrottled).unwrap().evidence;
                rounds.push([(!is_last).then(|| truth.into()), Some(lie.into())]);
                let finding =
                    judge(&work.honest, &rounds, &mut machine(SMALL), &mut Unthrottled).unwrap();
                if finding.kind != "narrowed" {
                    break finding;
                }
                is_last = finding.is_last;
                path.push(finding.index);
            };
            assert_eq!(losers(&[verdict]), [false, true], "{}", work.name);
        }
    }
}

/// Changes the bytes of evidence, or its list in a way that keeps it well-formed.
fn mutate(bytes: &mut Vec<u8>, seed: u64) {
    let mut draw = Draw::new(&sha256(&[&seed.to_le_bytes()]), 0);
    let mut below = |length: usize| draw.below(length as u64) as usize;
    let Some(mut evidence) = Evidence::decode(&bytes.clone().into()) else { return };
    let (step, position) = (below(evidence.steps.len()), below(bytes.len()));
    match below(7) {
        0 => return bytes.truncate(position),
        1 => return bytes[position] ^= 1 << below(8),
        2 => evidence.steps.truncate(step),
        3 => evidence.steps.insert(step, vec![0]),
        4 => evidence.steps.iter_mut().skip(step).for_each(|entry| entry.reverse()),
        5 => evidence.values.clear(),
        _ => evidence.witnesses.values_mut().for_each(|witness| *witness = vec![0; 40].into()),
    }
    *bytes = evidence.encode();
}

#[test]
fn a_restarted_player_makes_the_same_move() {
    let work = trainings::all().swap_remove(5);
    let path = work.leaves().into_iter().max_by_key(Vec::len).unwrap();
    assert!(path.len() >= 3);
    let mut player = work.player(&work.honest, None);
    for round in 0..=path.len() {
        let restarted =
            work.player(&work.honest, None).play(&path[..round], &mut Unthrottled).unwrap();
        assert!(
            player.play(&path[..round], &mut Unthrottled).unwrap().evidence == restarted.evidence
        );
    }
}

#[test]
fn a_unit_beyond_the_limits_is_undecided() {
    let work = trainings::all().swap_remove(0);
    let leaves = work.leaves();
    let fault =
        FlippedBit { path: leaves.into_iter().find(|path| path.len() == 2).unwrap(), bit: 30 };
    let mut players = [work.player(&work.honest, None), work.player(&work.honest, Some(fault))];
    let findings =
        play((&work.honest, RefereeLimits { unit_ops: 1, ..SMALL }), &mut players, DEFENDER);
    let kinds: Vec<&str> = findings.iter().map(|finding| finding.kind.as_str()).collect();
    assert_eq!(kinds, ["narrowed", "undecided"]);
}
