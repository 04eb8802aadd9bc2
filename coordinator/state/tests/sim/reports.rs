//! The reports of simulated machines: the correct result, which is a hash of the inputs, or a lie,
//! depending on their behaviour.

use super::{COUNTS, Worker};
use crate::common::key;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{drilling, reading::CheckpointReading, sha256, training};
use matrixai_state::{
    Assignment, State, Task,
    drilling::InquiryCase,
    ids::{Hash, JobId, UnitId},
};

pub fn needs_slot(task: &Task) -> bool {
    match task {
        Task::Drill { .. } | Task::Train { .. } | Task::Replay { .. } | Task::Array { .. } => true,
        Task::Reveal { .. }
        | Task::ShowRows { .. }
        | Task::Reduce { .. }
        | Task::Open { .. }
        | Task::Show { .. }
        | Task::CheckAnswer { .. }
        | Task::Rerun { .. }
        | Task::Dispute { .. }
        | Task::Member(_)
        | Task::Block(_)
        | Task::ReturnBlocks { .. }
        | Task::Begin { .. } => false,
    }
}

/// Returns a machine's report for one assignment, or `None` if the machine does not answer.
pub fn report(state: &State, worker: &Worker, assignment: &Assignment) -> Option<Kind> {
    let behaviour = &worker.behaviour;
    let mut report = plain_report(state, worker, assignment)?;
    // For language models, a false trace diverges at the third mark, and the validation loss is
    // lowest after the second round.
    let marks =
        |lies: bool| (0..8).map(|station| station + u64::from(lies && station >= 2)).collect();
    let reading = |round: u32| CheckpointReading {
        excerpt: [8; 32],
        loss_e6: loss_e6(round) - u32::from(behaviour.lie_count),
        held_back_loss_e6: Some(round.abs_diff(2)),
        diverged_at: (behaviour.diverges && round == 2).then_some(7),
        tallies: None,
    };
    match (&assignment.task, &mut report) {
        (Task::Train { context, .. }, Kind::TaskDone(done))
            if context.spec.language().is_some() =>
        {
            done.marks = marks(behaviour.lie_delta);
        }
        (Task::Reduce { context, round, before, deltas, attempt }, Kind::RoundReduced(made)) => {
            made.attempt = *attempt;
            made.reading = context.spec.language().map(|_| reading(*round).into());
            let is_false = |(worker, given): &(u32, &Hash)| {
                let differs = before
                    .is_some_and(|(weights, _)| **given != delta(round - 1, *worker, &weights));
                behaviour.computes_deltas && differs || behaviour.slanders == Some(*worker)
            };
            if let Some((worker, given)) = (0..).zip(deltas).find(is_false) {
                return Some(accusation(context.job, worker, given));
            }
        }
        (Task::Replay { context, remake, .. }, Kind::SegmentReplayed(replay_report))
            if context.spec.language().is_some() =>
        {
            (
                replay_report.first_correct,
                replay_report.last_correct,
                replay_report.validation_total,
            ) = (0, 0, 0);
            (replay_report.marks, replay_report.condition_failed) =
                (marks(behaviour.lie_replay), behaviour.condition_fails);
            for (of, fingerprint) in remake.iter().zip(&mut replay_report.remade) {
                let (weights, momentum) = reduced(&of.before, &of.deltas);
                *fingerprint = sha256(&[&weights, &reading(of.round).bound_to(&momentum)]).to_vec();
            }
        }
        _ => {}
    }
    if let Kind::SegmentReplayed(replay_report) = &mut report
        && behaviour.lie_remade
    {
        replay_report.remade.iter_mut().for_each(|fingerprint| fingerprint[0] ^= 1);
    }
    Some(report)
}

/// Returns the correct loss of a language model after this many rounds.
pub fn loss_e6(round: u32) -> u32 {
    1_000_000 / (round + 1)
}

fn plain_report(state: &State, worker: &Worker, assignment: &Assignment) -> Option<Kind> {
    let (name, behaviour) = (worker.name.as_str(), &worker.behaviour);
    let lie = |truth: Hash, lies: bool| {
        if lies { sha256(&[b"lie", &truth, name.as_bytes()]) } else { truth }
    };
    let drilled = |unit: UnitId| match digest(state, unit) {
        truth if behaviour.agree_drill => sha256(&[b"agreed", &truth]),
        truth => lie(truth, behaviour.lie_drill),
    };
    Some(match &assignment.task {
        Task::Drill { unit, attempt, .. } => commit(name, *unit, *attempt, &drilled(*unit)),
        Task::Reveal { .. } if behaviour.mute_reveal => return None,
        Task::Reveal { unit } => reveal(name, *unit, &drilled(*unit)),
        Task::ShowRows { .. } if behaviour.mute_rows => return None,
        Task::ShowRows { unit, .. } => {
            let rows = sha256(&[b"rows", &unit.0, name.as_bytes()]).to_vec();
            Kind::ShowRows(v1::ShowRows { unit: unit.0.to_vec(), rows })
        }
        Task::Train { .. } if behaviour.mute_train => return None,
        Task::Train { context, attempt, .. } if behaviour.fail_train => {
            failure(context.job, *attempt, "internal")
        }
        Task::Train { context, round, attempt, virtual_workers, weights } => {
            let worker = *virtual_workers.first()?;
            let delta = lie(delta(*round, worker, weights), behaviour.lie_delta);
            let trace =
                lie(trace(*round, worker, weights), behaviour.lie_trace || behaviour.forge_opening);
            task_done(name, context.job, (*round, worker, *attempt), delta, trace)
        }
        Task::Reduce { .. } if behaviour.mute_reduce => return None,
        Task::Reduce { context, .. } if behaviour.bad_data => failure(context.job, 0, "bad_data"),
        Task::Reduce { context, round, before, deltas, .. } => {
            let (weights, momentum) = reduced(before, deltas);
            round_reduced(context.job, *round, lie(weights, behaviour.lie_reduce), momentum)
        }
        Task::Replay { .. } if behaviour.mute_replay => return None,
        Task::Replay {
            context, segment, round, virtual_worker, attempt, weights, remake, ..
        } => {
            let delta = lie(delta(*round, *virtual_worker, weights), behaviour.lie_replay);
            let claimed = state.tasks_of(context.job, *round).find(|(of, _)| of == virtual_worker);
            let delta =
                claimed.filter(|_| behaviour.confirms_anything).map_or(delta, |(_, of)| of.delta);
            let mut counts = COUNTS;
            counts.1 -= u32::from(behaviour.lie_count);
            let trace = trace(*round, *virtual_worker, weights);
            let Kind::SegmentReplayed(replay_report) =
                replayed(context.job, *segment, *attempt, trace, delta, counts)
            else {
                return None;
            };
            let remade = remake.iter().map(|of| reduced(&of.before, &of.deltas));
            let remade =
                remade.map(|(weights, momentum)| sha256(&[&weights, &momentum]).to_vec()).collect();
            Kind::SegmentReplayed(v1::SegmentReplayed { remade, ..replay_report })
        }
        Task::Open { .. } if behaviour.mute_open => return None,
        Task::Open { job, .. } if behaviour.cannot_open => failure(*job, 0, "internal"),
        Task::Open { job, segment, round, virtual_worker } => {
            let root = trace(*round, *virtual_worker, &weights(state, *job, *round));
            let root = lie(root, behaviour.lie_trace);
            trace_opened(name, *job, *segment, (*round, *virtual_worker), root)
        }
        Task::Show { .. }
        | Task::Block(_)
        | Task::CheckAnswer { .. }
        | Task::Rerun { .. }
        | Task::Member(_) => {
            return None;
        }
        Task::Dispute { .. } if behaviour.mute_dispute => return None,
        Task::Dispute { dispute, path, .. } => Kind::PlayDispute(v1::PlayDispute {
            dispute: dispute.0.to_vec(),
            round: path.len() as u32,
            evidence: salt(name, &dispute.0).to_vec(),
        }),
        // The machines of this simulation run no array jobs.
        Task::Array { .. } | Task::ReturnBlocks { .. } => return None,
        Task::Begin { agreement } => {
            Kind::AgreementStarted(v1::AgreementStarted { agreement: agreement.0.to_vec() })
        }
    })
}

/// Returns a coordinator's finding: every party whose digest does not follow from the inputs is
/// wrong.
pub fn finding(case: &InquiryCase) -> Kind {
    let truth = sha256(&[b"digest", &case.seed]);
    let evident = |rows: &Option<Hash>| !case.method.by_rows() || rows.is_some();
    let parties = (0u32..).zip(&case.parties);
    let wrong = parties
        .filter(|(_, (digest, rows))| evident(rows) && *digest != truth)
        .map(|(at, _)| at)
        .collect();
    Kind::ReportFinding(v1::ReportFinding {
        unit: case.unit.0.to_vec(),
        shown: case.shown,
        wrong,
        row: 0,
    })
}

/// Returns the correct result digest of a benchmark work unit.
pub fn digest(state: &State, unit: UnitId) -> Hash {
    sha256(&[b"digest", &state.unit(unit).unwrap().seed])
}

/// Returns the weights from which a round of a job starts.
pub fn weights(state: &State, job: JobId, round: u32) -> Hash {
    state.rounds_of(job).nth(round as usize).unwrap().model.weights
}

pub fn delta(round: u32, worker: u32, weights: &Hash) -> Hash {
    sha256(&[b"delta", &round.to_le_bytes(), &worker.to_le_bytes(), weights])
}

pub fn trace(round: u32, worker: u32, weights: &Hash) -> Hash {
    sha256(&[b"trace", &round.to_le_bytes(), &worker.to_le_bytes(), weights])
}

/// Returns the weights and momentum of the next model.
pub fn reduced(before: &Option<(Hash, Hash)>, deltas: &[Hash]) -> (Hash, Hash) {
    let (weights, momentum) = before.unwrap_or(([0; 32], [0; 32]));
    let deltas = deltas.as_flattened();
    (sha256(&[b"weights", &weights, deltas]), sha256(&[b"momentum", &momentum, deltas]))
}

pub fn salt(name: &str, of: &[u8]) -> Hash {
    sha256(&[b"salt", name.as_bytes(), of])
}

pub fn commit(name: &str, unit: UnitId, attempt: u32, digest: &Hash) -> Kind {
    let commitment =
        drilling::commitment(&unit.0, &key(name), digest, &salt(name, &unit.0)).to_vec();
    Kind::CommitUnit(v1::CommitUnit { unit: unit.0.to_vec(), attempt, commitment })
}

pub fn reveal(name: &str, unit: UnitId, digest: &Hash) -> Kind {
    let salt = salt(name, &unit.0).to_vec();
    Kind::RevealUnit(v1::RevealUnit { unit: unit.0.to_vec(), digest: digest.to_vec(), salt })
}

fn segment_salt(name: &str, round: u32, worker: u32) -> Hash {
    salt(name, &[round.to_le_bytes(), worker.to_le_bytes()].concat())
}

/// Builds a `TaskDone` command. `at` is (round, virtual worker, attempt).
pub fn task_done(name: &str, job: JobId, at: (u32, u32, u32), delta: Hash, trace: Hash) -> Kind {
    let (round, virtual_worker, attempt) = at;
    let salt = segment_salt(name, round, virtual_worker);
    Kind::TaskDone(v1::TaskDone {
        job: job.0.to_vec(),
        round,
        virtual_worker,
        attempt,
        delta: delta.to_vec(),
        sealed_trace: training::seal(&job.0, round, virtual_worker, &key(name), &trace, &salt)
            .to_vec(),
        cpu_us: 1_000,
        marks: Vec::new(),
    })
}

pub fn round_reduced(job: JobId, round: u32, weights: Hash, momentum: Hash) -> Kind {
    Kind::RoundReduced(v1::RoundReduced {
        job: job.0.to_vec(),
        round,
        weights: weights.to_vec(),
        momentum: momentum.to_vec(),
        watch_correct: 50,
        watch_total: 80,
        cpu_us: 500,
        ..Default::default()
    })
}

pub fn replayed(
    job: JobId,
    segment: u64,
    attempt: u32,
    trace: Hash,
    delta: Hash,
    counts: (u32, u32, u32),
) -> Kind {
    Kind::SegmentReplayed(v1::SegmentReplayed {
        job: job.0.to_vec(),
        segment,
        attempt,
        trace_root: trace.to_vec(),
        delta: delta.to_vec(),
        first_correct: counts.0,
        last_correct: counts.1,
        validation_total: counts.2,
        cpu_us: 2_000,
        remade: Vec::new(),
        ..Default::default()
    })
}

/// Builds a `TraceOpened` command. `at` is (round, virtual worker).
pub fn trace_opened(name: &str, job: JobId, segment: u64, at: (u32, u32), root: Hash) -> Kind {
    let salt = segment_salt(name, at.0, at.1).to_vec();
    Kind::TraceOpened(v1::TraceOpened {
        job: job.0.to_vec(),
        segment,
        trace_root: root.to_vec(),
        salt,
    })
}

pub fn failure(job: JobId, attempt: u32, reason: &str) -> Kind {
    Kind::TaskFailed(v1::TaskFailed {
        job: job.0.to_vec(),
        attempt,
        reason: reason.into(),
        detail: "It broke".into(),
        ..Default::default()
    })
}

pub fn accusation(job: JobId, virtual_worker: u32, delta: &Hash) -> Kind {
    let false_delta = Some(v1::FalseDelta { virtual_worker, delta: delta.to_vec() });
    Kind::TaskFailed(v1::TaskFailed {
        job: job.0.to_vec(),
        reason: "bad_data".into(),
        false_delta,
        ..Default::default()
    })
}

/// Returns a small training specification with 29,097,984 operations per task. Every segment is
/// replayed if `spot_checks` is high enough.
pub fn spec(workers: u32, rounds: u32, spot_checks: u32) -> v1::TrainingSpec {
    v1::TrainingSpec {
        dataset: vec![7; 32],
        dataset_bytes: 10_000,
        features: 64,
        classes: 10,
        feature_scale: 16,
        validate_every: 5,
        hidden: vec![32],
        learning_rate_e6: 50_000,
        momentum_e6: 900_000,
        weight_decay_e6: 0,
        clip_norm_e6: 0,
        batch: 256,
        virtual_workers: workers,
        rounds,
        steps_per_round: 8,
        outer_rate_e6: 700_000,
        outer_momentum_e6: 500_000,
        target_e6: 930_000,
        seed: 1,
        spot_checks,
        language: None,
        step_sync: None,
    }
}
