//! Tests honest and forged training runs of language models.

use super::{
    chains::{Case, Work},
    forgeries::FORGERIES,
    jobs::{METHODS, Method, Trial},
};
use crate::{
    ConditionVerdict::{Holds, NotApplicable, TooFew},
    audit::{self, EvidenceFile, LanguageAuditor, ProofAuditor as _, ProofError, Transcript},
};
use matrixai_protocol::language::{E12, RateDecay};

/// Runs every audit check that needs computation on the transcript of a job that trains a model
/// from scratch.
fn audited(case: &Case, transcript: &Transcript) -> Result<(), ProofError> {
    let evidence = |evidence_file: &EvidenceFile| case.file(evidence_file);
    transcript.validate()?;
    let mut auditor = LanguageAuditor::new(transcript, &evidence, &[], None, 1)?;
    transcript.check_challenge(&auditor.conditions()?.0)?;
    auditor.check_metrics()?;
    audit::replay(transcript, &mut auditor)?;
    auditor.recompute()?;
    transcript.check_chain()
}

#[test]
fn honest_trainings_hold() {
    for (seed, method) in (0..).zip(METHODS) {
        let trial = Trial::sample(method, seed);
        let found = Work::trained(&trial).commit(&trial).examine(&trial);
        assert!(found.passes_all_checks(), "{method:?}: {:?} {:?}", found.replay, found.conditions);
        let drawn = if method == Method::Scratch { Holds } else { NotApplicable };
        let verdicts: Vec<_> = found.conditions.iter().map(|condition| condition.verdict).collect();
        assert_eq!(verdicts, [Holds, Holds, Holds, drawn, drawn, Holds, drawn]);
    }
}

#[test]
fn each_forgery_fails_the_expected_conditions() {
    for (name, expected) in [
        ("random chain", &["S0", "V2", "V5", "V6"][..]),
        ("linear interpolation to a stolen model", &["V6"]),
        ("stolen model claimed as the start", &["S0", "V1"]),
        ("half the rounds, each twice", &["V2"]),
        ("10% of the data", &[]),
    ] {
        let (trial, work) =
            FORGERIES.iter().find(|(known, _)| *known == name).unwrap().1.attempt(3);
        let case = work.commit(&trial);
        let found = case.examine(&trial);
        let failed: Vec<_> = found
            .conditions
            .iter()
            .filter(|one| one.failed())
            .map(|one| one.kind.names().0)
            .collect();
        assert!(expected.iter().all(|name| failed.contains(name)), "{name}: {failed:?}");
        assert!(found.replay_caught_it(), "{name}");
        let (plain, widened) = (case.challenged(false), case.challenged(true));
        assert_eq!(widened.replays.len(), plain.replays.len() + 8);
        assert_eq!(plain.check_challenge(&found.conditions).is_ok(), expected.is_empty(), "{name}");
        assert_eq!(widened.check_challenge(&found.conditions), Ok(()));
    }
}

#[test]
fn each_false_claim_is_named() {
    let mut trial = Trial::sample(Method::Scratch, 1);
    (trial.context.spec.rounds, trial.context.spec.virtual_workers) = (2, 1);
    let case = Work::trained(&trial).commit(&trial);
    assert_eq!(case.examine(&trial).conditions[5].verdict, TooFew);
    let with = |change: fn(&mut Transcript)| {
        let mut transcript = case.challenged(false);
        change(&mut transcript);
        audited(&case, &transcript).err()
    };
    assert_eq!(with(|_| ()), None);
    assert_eq!(with(|claims| claims.readings[2].loss_e6 -= 1), Some(ProofError::Metrics(2)));
    assert_eq!(
        with(|claims| claims.readings[1].held_back_loss_e6 = Some(1)),
        Some(ProofError::Metrics(1))
    );
    assert_eq!(
        with(|claims| claims.readings[1].excerpt = claims.readings[0].excerpt),
        Some(ProofError::Excerpt(1))
    );
    assert_eq!(with(|claims| claims.checkpoints[2].deltas[0][0] ^= 1), Some(ProofError::Delta(1)));
    assert_eq!(
        with(|claims| claims.checkpoints[1].momentum[0] ^= 1),
        Some(ProofError::Checkpoint(1))
    );
    assert_eq!(
        with(|claims| claims.checkpoints[1].machine_keys[0][0] ^= 1),
        Some(ProofError::Leaf(1))
    );
    assert_eq!(with(|claims| claims.replays[1].1[0] ^= 1), Some(ProofError::Trace(1)));
    assert_eq!(with(|claims| claims.replays[1].1 = Transcript::NO_TRACE), None);
    assert_eq!(with(|claims| claims.committed.root[0] ^= 1), Some(ProofError::Root));
    assert!(matches!(
        with(|claims| claims.replays.truncate(1)),
        Some(ProofError::Challenge { .. })
    ));
    assert!(matches!(with(|claims| claims.replays[1].0 = 2), Some(ProofError::Malformed(_))));
    assert!(matches!(with(|claims| claims.readings.clear()), Some(ProofError::Malformed(_))));
    assert!(matches!(
        with(|claims| claims.checkpoints[1].deltas.clear()),
        Some(ProofError::Malformed(_))
    ));
    assert!(matches!(
        with(|claims| claims.readings[1].excerpt = claims.data().sha256),
        Some(ProofError::Unusable { .. })
    ));
}

#[test]
fn a_divergence_is_a_result_and_no_repeated_checkpoint() {
    let mut trial = Trial::sample(Method::Scratch, 1);
    (trial.context.spec.rounds, trial.context.spec.steps_per_round) = (1, 40);
    let language = trial.language_mut();
    (language.schedule.peak_e12, language.schedule.decline) = (10 * E12, RateDecay::Constant);
    language.optimiser.weight_decay_e12 = 10 * E12;
    let case = Work::trained(&trial).commit(&trial);
    assert!(case.transcript.readings[1].diverged_at.is_some());
    let verdicts: Vec<_> =
        case.examine(&trial).conditions.iter().map(|condition| condition.verdict).collect();
    assert_eq!(verdicts, [Holds, TooFew, TooFew, Holds, Holds, TooFew, TooFew]);
    assert_eq!(audited(&case, &case.challenged(false)), Ok(()));
}
