//! Tests honest and forged step-synchronous training runs.

use super::jobs::{METHODS, Method, Trial, pretrained};
use crate::{
    Condition,
    ConditionVerdict::{Holds, NotApplicable},
    audit::{
        self, EvidenceFile, LanguageAuditor, PassedCheck, ProofAuditor as _, ProofError,
        RecordedChecks, Transcript,
    },
};
use matrixai_kernels::Unthrottled;
use matrixai_language::steps::{
    LocalTrainer,
    checkpoint::{StepCheckpoint, evaluate, evaluate_after_divergence},
};
use matrixai_protocol::{
    Hash,
    language::{E12, RateDecay},
    sha256,
    spec::{E6, TrainingSpec},
    steps::Synchronisation,
};
use matrixai_training::verify::{Chain, Checkpoint};
use std::collections::BTreeMap;

const KEYS: [[u8; 32]; 3] = [[1; 32], [2; 32], [3; 32]];

/// A committed job, with every artifact by hash.
#[derive(Clone)]
struct StepCase {
    trial: Trial,
    transcript: Transcript,
    files: BTreeMap<Hash, Vec<u8>>,
}

fn trial(method: Method, steps: u32, steps_per_round: u32) -> Trial {
    let mut trial = Trial::sample(method, 1);
    let schedule = &mut trial.language_mut().schedule;
    (schedule.steps, schedule.round_warmup_steps) = (steps, 0);
    schedule.warmup_steps = schedule.warmup_steps.min(steps);
    trial.context.spec = TrainingSpec {
        rounds: steps.div_ceil(steps_per_round),
        steps_per_round,
        batch: 2,
        virtual_workers: 1,
        outer_rate_e6: E6,
        outer_momentum_e6: 0,
        spot_checks: 0,
        sync: Synchronisation::Step { seeded: false },
        ..trial.context.spec
    };
    trial
}

impl StepCase {
    fn honest(trial: &Trial) -> Self {
        Self::forged(trial, |_, _| ())
    }

    /// Trains and commits a job. `forge` may change each checkpoint, and the training continues
    /// from the result, so the transcript is consistent everywhere else.
    fn forged(trial: &Trial, forge: impl Fn(u32, &mut StepCheckpoint)) -> Self {
        let (run, mut model, throttle) = (trial.training_run(), trial.model(), &mut Unthrottled);
        let mut files = BTreeMap::new();
        let mut store = |bytes: &[u8]| {
            files.insert(sha256(&[bytes]), bytes.to_vec());
            sha256(&[bytes])
        };
        store(&trial.tokens.to_bytes());
        let (mut checkpoints, mut readings) = (Vec::new(), Vec::new());
        let (mut checks, mut state) = (RecordedChecks::default(), StepCheckpoint::of(&model));
        for round in 0..=run.spec.rounds {
            let (mut next, mut keys) = (state.clone(), Vec::new());
            let mut trainer = LocalTrainer::new(run);
            if let Some(segment) = round.checked_sub(1) {
                state.restore(&mut model).unwrap();
                next = trainer.segment(&mut model, segment, throttle).unwrap();
                // The number of machines changes from segment to segment.
                keys = KEYS[..1 + round as usize % 2].to_vec();
                checks.beacons.push([round as u8; 32]);
                checks.passed.extend(keys.iter().map(|&prover| PassedCheck {
                    segment: segment.into(),
                    prover,
                    verifier: KEYS[2],
                }));
            }
            forge(round, &mut next);
            let evaluated =
                evaluate(&run, &mut model, (&next.weights, trainer.losses()), throttle).unwrap();
            state = if evaluated.is_some() { next } else { state };
            let (reading, excerpt) = evaluated.unwrap_or_else(|| {
                evaluate_after_divergence(&run, &mut model, (round, &state.weights), throttle)
                    .unwrap()
            });
            store(&excerpt);
            readings.push(reading);
            checkpoints.push(Checkpoint {
                weights: store(&state.weights),
                momentum: store(&state.optimiser),
                deltas: vec![[9; 32]; keys.len()],
                machine_keys: keys,
            });
            if reading.diverged_at.is_some() {
                break;
            }
        }
        let mut context = trial.context.clone();
        context.spec.rounds = checkpoints.len() as u32 - 1;
        let mut transcript = Transcript {
            cluster_id: [1; 32],
            context,
            checkpoints,
            readings,
            accuracy: [0; 3],
            committed: Chain { leaves: Vec::new(), root: [0; 32] },
            challenge_beacon: [0; 32],
            replays: Vec::new(),
            checks,
        };
        transcript.committed = transcript.chain();
        Self { trial: trial.clone(), transcript, files }
    }

    /// Audits the job as `proof verify` does, with only the files that a proof contains.
    fn audit(&self, all: bool) -> Result<Vec<Condition>, ProofError> {
        let transcript = &self.transcript;
        transcript.validate()?;
        transcript.check_chain()?;
        let mut listed = audit::evidence_files(transcript, &|_| Err(String::new()))?;
        listed.push(transcript.data());
        let evidence = |file: &EvidenceFile| {
            let bytes = self.files.get(&file.sha256).filter(|_| listed.contains(file));
            let bytes = bytes.filter(|bytes| bytes.len() as u64 <= file.bytes_max);
            bytes.cloned().ok_or_else(|| "the proof does not contain it".to_owned())
        };
        let mut auditor = LanguageAuditor::new(transcript, &evidence, &self.trial.base, None, 1)?;
        let (conditions, _) = auditor.conditions()?;
        transcript.check_challenge(&conditions)?;
        auditor.check_metrics()?;
        audit::replay(transcript, &mut auditor)?;
        if all {
            auditor.recompute()?;
        }
        Ok(conditions)
    }

    /// Returns the error of a full audit after the transcript has been changed and committed again.
    fn error_after(&self, change: impl FnOnce(&mut Transcript)) -> Option<ProofError> {
        let mut case = self.clone();
        change(&mut case.transcript);
        case.transcript.committed = case.transcript.chain();
        case.audit(true).err()
    }
}

#[test]
fn honest_jobs_meet_the_conditions() {
    for method in METHODS {
        // The last segment has a single step.
        let conditions = StepCase::honest(&trial(method, 49, 3)).audit(false).unwrap();
        let drawn = if method == Method::Scratch { Holds } else { NotApplicable };
        let verdicts: Vec<_> = conditions.iter().map(|condition| condition.verdict).collect();
        assert_eq!(verdicts, [Holds, Holds, Holds, drawn, drawn, Holds, drawn], "{conditions:?}");
    }
}

#[test]
fn a_single_segment_a_short_last_one_and_a_job_cut_short_pass() {
    let mut cut_short = trial(Method::Scratch, 20, 2);
    cut_short.context.spec.rounds = 2;
    for (trial, stored) in [
        (trial(Method::Scratch, 2, 2), &["weights-0001"][..]),
        (trial(Method::Scratch, 5, 2), &["weights-0002", "weights-0003", "optimiser-0002"]),
        (cut_short, &["weights-0001", "weights-0002", "optimiser-0001"]),
    ] {
        let case = StepCase::honest(&trial);
        assert_eq!(case.audit(true).err(), None);
        let files = audit::evidence_files(&case.transcript, &|_| Err(String::new())).unwrap();
        let names = files.into_iter().map(|file| file.name);
        assert_eq!(Vec::from_iter(names.filter(|name| !name.starts_with("excerpt"))), stored);
    }
}

#[test]
fn an_altered_checkpoint_is_named_by_the_replay_that_reaches_it() {
    let trial = trial(Method::Scratch, 4, 1);
    let errors = |at: u32, change: fn(&mut StepCheckpoint)| {
        let case = StepCase::forged(&trial, |round, checkpoint| {
            if round == at {
                change(checkpoint);
            }
        });
        [false, true].map(|all| case.audit(all).err())
    };
    for round in 1..=4 {
        // Only a full recomputation reaches the checkpoints that end the inner segments.
        let expected =
            |error: ProofError| [[1, 4].contains(&round).then(|| error.clone()), Some(error)];
        assert_eq!(errors(round, |one| one.weights[0] ^= 1), expected(ProofError::Weights(round)));
        assert_eq!(
            errors(round, |one| one.optimiser[0] ^= 1),
            expected(ProofError::Optimiser(round))
        );
    }
    assert_eq!(errors(0, |one| one.optimiser[0] ^= 1)[0], Some(ProofError::Optimiser(0)));
}

#[test]
fn each_false_claim_is_named() {
    let case = StepCase::honest(&trial(Method::Scratch, 3, 1));
    let with = |change: fn(&mut Transcript)| case.error_after(change);
    assert_eq!(with(|_| ()), None);
    for round in 0..=3 {
        let error = case.error_after(|claims| claims.readings[round as usize].loss_e6 -= 1);
        assert_eq!(error, Some(ProofError::Metrics(round)));
    }
    assert_eq!(with(|claims| _ = claims.checks.passed.remove(1)), Some(ProofError::Unchecked(0)));
    assert_eq!(
        with(|claims| claims.checks.passed[2].verifier = KEYS[0]),
        Some(ProofError::Unchecked(1))
    );
    let malformed: [fn(&mut Transcript); 6] = [
        |claims| _ = claims.checks.beacons.pop(),
        |claims| _ = claims.checkpoints[1].deltas.pop(),
        |claims| claims.checkpoints[1].machine_keys[1] = KEYS[0],
        |claims| {
            claims.checkpoints[2].deltas.clear();
            claims.checkpoints[2].machine_keys.clear();
        },
        |claims| claims.readings[2].diverged_at = Some(1),
        |claims| claims.replays.push((0, [0; 32])),
    ];
    for change in malformed {
        assert!(matches!(with(change), Some(ProofError::Malformed(_))));
    }
    assert!(matches!(
        with(|claims| claims.checkpoints[2].momentum = claims.checkpoints[2].weights),
        Some(ProofError::Unusable { .. })
    ));

    let mut altered = case.clone();
    altered.transcript.checkpoints[2].deltas[0][0] ^= 1;
    assert_eq!(altered.audit(false).err(), Some(ProofError::Leaf(2)));
    let mut altered = case.clone();
    altered.files.get_mut(&case.transcript.checkpoints[2].momentum).unwrap()[0] ^= 1;
    assert_eq!(altered.audit(false).err(), Some(ProofError::Altered("optimiser-0002".into())));
}

#[test]
fn a_divergence_passes_only_if_it_is_real() {
    let mut diverging = trial(Method::Scratch, 60, 4);
    let language = diverging.language_mut();
    (language.schedule.peak_e12, language.schedule.decline) = (10 * E12, RateDecay::Constant);
    language.optimiser.weight_decay_e12 = 10 * E12;
    let case = StepCase::honest(&diverging);
    assert_eq!(case.transcript.readings.last().unwrap().diverged_at, Some(4));
    assert_eq!(case.audit(true).err(), None);

    let feigned = StepCase::forged(&trial(Method::Scratch, 3, 1), |round, checkpoint| {
        if round == 2 {
            checkpoint.weights[..4].copy_from_slice(&f32::NAN.to_le_bytes());
        }
    });
    assert_eq!(feigned.audit(false).err(), Some(ProofError::Weights(2)));
}

#[test]
fn a_jump_to_a_stolen_model_between_the_replayed_segments_fails_conditions() {
    let trial = trial(Method::Scratch, 8, 2);
    let stolen = &pretrained(trial.training_run().language.decoder.family).weights;
    let case = StepCase::forged(&trial, |round, checkpoint| {
        if round == 2 {
            checkpoint.weights = stolen.iter().flat_map(|weight| weight.to_le_bytes()).collect();
        }
    });
    let failed = case.audit(false).unwrap().into_iter().filter(Condition::failed);
    assert_eq!(Vec::from_iter(failed.map(|condition| condition.kind.names().0)), ["V2", "V6"]);
    assert_eq!(case.audit(true).err(), Some(ProofError::Weights(2)));
}
