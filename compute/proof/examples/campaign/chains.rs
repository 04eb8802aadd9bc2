//! Builds honest or fabricated checkpoint chains, then commits and audits them as a cluster and
//! `proof verify` do.

use super::jobs::Trial;
use matrixai_kernels::Unthrottled;
use matrixai_language::rounds::{
    checkpoint::{self, DeltaSum, LanguageCheckpoint},
    delta, segment,
};
use matrixai_proof::{
    Condition,
    audit::{self, EvidenceFile, LanguageAuditor, ProofAuditor as _, ProofError, Transcript},
};
use matrixai_protocol::{Hash, sha256};
use matrixai_training::verify::{Chain, Checkpoint};
use std::collections::BTreeMap;

/// The results that the machines of a training job submit: checkpoints and hashes of segments.
pub(crate) struct Work {
    pub(crate) checkpoints: Vec<LanguageCheckpoint>,
    /// The hash of each segment's delta, and the root of its trace.
    segments: Vec<(Hash, Hash)>,
}

/// A committed training job to audit: the ledger's transcript, and the evidence files by hash.
pub(crate) struct Case {
    pub(crate) transcript: Transcript,
    pub(crate) files: BTreeMap<Hash, Vec<u8>>,
    traces: Vec<Hash>,
}

pub(crate) struct Findings {
    /// The evaluated conditions of the proof of training, starting with S0, the check of the
    /// initial weights.
    pub(crate) conditions: Vec<Condition>,
    pub(crate) replay: Result<(), ProofError>,
}

impl Work {
    pub(crate) fn trained(trial: &Trial) -> Self {
        let (training_run, mut model) = (trial.training_run(), trial.model());
        let mut work = Self {
            checkpoints: vec![LanguageCheckpoint::first(model.trained())],
            segments: Vec::new(),
        };
        for round in 0..training_run.spec.rounds {
            let (start, mut sum) =
                (work.checkpoints[round as usize].clone(), DeltaSum::new(&training_run));
            for worker in 0..training_run.spec.virtual_workers {
                let made = segment::run(
                    &training_run,
                    &mut model,
                    start.weights.as_slice(),
                    (round, worker),
                    &mut Unthrottled,
                );
                let made = made.expect("nothing stops it");
                sum.add(&training_run, &made.delta).expect("a delta fits its course");
                work.segments.push((made.delta_hash, made.trace_root));
            }
            work.checkpoints.push(start.next(&training_run, &sum));
        }
        work
    }

    /// Fabricates work from a path of checkpoints. Each virtual worker claims its round's whole
    /// change as its delta.
    pub(crate) fn along(trial: &Trial, path: &[Vec<f32>]) -> Self {
        let training_run = trial.training_run();
        let claims = path.windows(2).map(|pair| {
            (sha256(&[&delta::between(training_run.language, &pair[0], &pair[1])]), [0; 32])
        });
        Self {
            checkpoints: path.iter().map(|weights| LanguageCheckpoint::first(weights)).collect(),
            segments: claims
                .flat_map(|claim| vec![claim; training_run.spec.virtual_workers as usize])
                .collect(),
        }
    }

    /// Commits the work to a job, with the checkpoint evaluations that honest members would report.
    pub(crate) fn commit(&self, trial: &Trial) -> Case {
        let (training_run, mut model, mut files) =
            (trial.training_run(), trial.model(), BTreeMap::new());
        let mut store = |bytes: Vec<u8>| {
            let hash = sha256(&[&bytes]);
            files.insert(hash, bytes);
            hash
        };
        store(trial.tokens.to_bytes());
        let (mut checkpoints, mut readings) = (Vec::new(), Vec::new());
        let rounds = [&[][..]]
            .into_iter()
            .chain(self.segments.chunks(training_run.spec.virtual_workers as usize));
        for (made, segments) in self.checkpoints.iter().zip(rounds) {
            let read = checkpoint::evaluate(
                &training_run,
                &mut model,
                made.weights.as_slice(),
                made.diverged_at,
                &mut Unthrottled,
            );
            let (reading, excerpt) = read.expect("nothing stops it");
            store(excerpt);
            readings.push(reading);
            checkpoints.push(Checkpoint {
                weights: store(made.weights.to_bytes()),
                momentum: made.momentum.hash(),
                deltas: segments.iter().map(|&(delta, _)| delta).collect(),
                machine_keys: vec![[3; 32]; segments.len()],
            });
        }
        let mut transcript = Transcript {
            cluster_id: [1; 32],
            context: trial.context.clone(),
            checkpoints,
            readings,
            accuracy: [0; 3],
            committed: Chain { leaves: Vec::new(), root: [0; 32] },
            challenge_beacon: [2; 32],
            replays: Vec::new(),
            checks: audit::RecordedChecks::default(),
        };
        transcript.committed = transcript.chain();
        transcript.validate().expect("the work has the order's shape");
        Case { transcript, files, traces: self.segments.iter().map(|&(_, trace)| trace).collect() }
    }
}

impl Case {
    pub(crate) fn file(&self, evidence_file: &EvidenceFile) -> Result<Vec<u8>, String> {
        self.files.get(&evidence_file.sha256).cloned().ok_or_else(|| "nobody has it".to_owned())
    }

    /// Returns the transcript after the challenge has been sampled and its traces opened.
    pub(crate) fn challenged(&self, condition_failed: bool) -> Transcript {
        let drawn = self.transcript.challenged_segments(condition_failed).into_iter();
        let replays = drawn.map(|segment| (segment, self.traces[segment as usize])).collect();
        Transcript { replays, ..self.transcript.clone() }
    }

    pub(crate) fn examine(&self, trial: &Trial) -> Findings {
        let evidence = |evidence_file: &EvidenceFile| self.file(evidence_file);
        let auditor = LanguageAuditor::new(&self.transcript, &evidence, &trial.base, None, 1);
        let mut auditor = auditor.expect("all files are there");
        let (conditions, _) = auditor.conditions().expect("all files are there");
        let replay =
            audit::replay(&self.challenged(conditions.iter().any(Condition::failed)), &mut auditor);
        Findings { conditions, replay }
    }
}

impl Findings {
    /// Whether a replay found a wrong delta. These forgeries do not fake their traces, so a wrong
    /// trace does not count as caught.
    pub(crate) const fn replay_caught_it(&self) -> bool {
        matches!(self.replay, Err(ProofError::Delta(_)))
    }

    pub(crate) fn passes_all_checks(&self) -> bool {
        self.replay.is_ok() && !self.conditions.iter().any(Condition::failed)
    }
}
