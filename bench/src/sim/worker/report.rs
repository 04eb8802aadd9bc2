//! Builds the reports of simulated machines. A correct result is a hash of the inputs, and
//! dishonest machines report a different hash.

use super::verified::Participant;
use crate::sim::{
    behaviour::Misbehaviour,
    drills, referee,
    training::{self as truth, ACCURACY, Checkpoint},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{Hash, drilling, reading::CheckpointReading, sha256, training};
use matrixai_state::ids::MachineId;
use matrixai_worker::{
    agent::{Array, FAILED_PART, Reduce, Replay, Report, Task},
    convert,
};
use std::{collections::BTreeMap, ops::Range};

/// The values that a worker's journal stores in order to reveal its commitments later.
#[derive(Debug, Default)]
pub(crate) struct Secrets {
    /// The result digest of each benchmark work unit.
    digests: BTreeMap<[u8; 20], Hash>,
    /// The trace root of each segment, by job, round and virtual worker.
    traces: BTreeMap<([u8; 20], u32, u32), Hash>,
    /// The machine's identity in verified jobs, if it accepts them.
    pub(super) participant: Option<Participant>,
    /// Whether work units are really computed instead of being replaced by a hash.
    pub(super) computes_drills: bool,
}

impl Secrets {
    /// Creates the journal of a machine to which the scripts of verified jobs refer by this number.
    pub(crate) fn of_participant(number: u64, id: MachineId) -> Self {
        Self { participant: Some(Participant { number, id }), ..Self::default() }
    }

    /// Returns a task's reports in the order in which they are produced, each with its part number.
    pub(crate) fn compute(
        &mut self,
        key: &Hash,
        behaviour: Misbehaviour,
        task: &Task,
    ) -> Vec<(u32, Kind)> {
        let lie = |truth: Hash, lies: bool| behaviour.report(key, truth, lies);
        let report = |part: u32, kind: Kind| (part, kind);
        let is_check = matches!(task, Task::Replay(_) | Task::Rerun(_) | Task::CheckAnswer(_));
        if behaviour.unresponsive || behaviour.ignores_checks && is_check {
            return Vec::new();
        }
        match task {
            Task::Drill(drill) => {
                let truth = match self.computes_drills {
                    true => drills::true_digest(&drill.workload, &drill.seed),
                    false => drills::digest(&drill.seed),
                };
                let digest = lie(truth, behaviour.lies_about_drills);
                self.digests.insert(drill.unit, digest);
                let commitment =
                    drilling::commitment(&drill.unit, key, &digest, &salt(key, &drill.unit))
                        .to_vec();
                let unit = drill.unit.to_vec();
                vec![report(
                    0,
                    Kind::CommitUnit(v1::CommitUnit { unit, attempt: drill.attempt, commitment }),
                )]
            }
            Task::Train(train) if behaviour.fails => {
                vec![report(0, failed(train.context.job, train.attempt))]
            }
            Task::Train(train) => {
                let (job, round) = (train.context.job, train.round);
                let done = |v: &u32| {
                    let trace =
                        lie(truth::trace(round, *v, &train.weights), behaviour.lies_about_traces);
                    self.traces.insert((job, round, *v), trace);
                    let seal = training::seal(
                        &job,
                        round,
                        *v,
                        key,
                        &trace,
                        &segment_salt(key, &job, round, *v),
                    );
                    let delta =
                        lie(truth::delta(round, *v, &train.weights), behaviour.lies_about_deltas);
                    let done = v1::TaskDone {
                        job: job.to_vec(),
                        round,
                        virtual_worker: *v,
                        attempt: train.attempt,
                        delta: delta.to_vec(),
                        sealed_trace: seal.to_vec(),
                        cpu_us: 1_000,
                        marks: Vec::new(),
                    };
                    report(*v, Kind::TaskDone(done))
                };
                train.virtual_workers.iter().map(done).collect()
            }
            Task::Reduce(reduce) if behaviour.slanders && !reduce.deltas.is_empty() => {
                vec![report(0, accusation(reduce, key))]
            }
            Task::Reduce(reduce) => {
                let ((weights, momentum), reading) = (reduced_model(reduce), reading(reduce));
                let reduced = v1::RoundReduced {
                    job: reduce.context.job.to_vec(),
                    round: reduce.round,
                    attempt: reduce.attempt,
                    weights: lie(weights, behaviour.lies_about_models).to_vec(),
                    momentum: momentum.to_vec(),
                    watch_correct: if reading.is_some() { 0 } else { 50 },
                    watch_total: if reading.is_some() { 0 } else { 80 },
                    cpu_us: 500,
                    reading: reading.map(Into::into),
                };
                vec![report(0, Kind::RoundReduced(reduced))]
            }
            Task::Replay(replay) => vec![report(0, replayed(replay, key, behaviour))],
            Task::Array(array) if behaviour.fails => {
                vec![report(FAILED_PART, failed(array.job, array.attempt))]
            }
            Task::Array(array) => {
                // If the job allows any order, the second half of each range is reported first.
                let halves = |run: Range<u32>| {
                    let middle = run.start + run.len() as u32 / 2;
                    if array.any_order {
                        [middle..run.end, run.start..middle]
                    } else {
                        [run.start..middle, middle..run.end]
                    }
                };
                let each = array
                    .unreported()
                    .into_iter()
                    .flatten()
                    .map(|block| block..block + 1)
                    .filter(|_| array.speculative);
                let halves = array
                    .unreported()
                    .into_iter()
                    .flat_map(halves)
                    .filter(|_| !array.speculative)
                    .chain(each);
                let done = |Range { start: first, end }: Range<u32>| {
                    let mut done = v1::BlocksDone {
                        cpu_us: 0,
                        fuel: None,
                        tokens: 0,
                        job: array.job.to_vec(),
                        attempt: array.attempt,
                        first,
                        count: end - first,
                        failed: 0,
                        ran_us: 1_000,
                        root: sha256(&[b"blocks", &first.to_le_bytes(), &end.to_le_bytes()])
                            .to_vec(),
                        records: Vec::new(),
                    };
                    if let Some(participant) = self.participant {
                        participant.complete(array, &mut done);
                    }
                    report(end, Kind::BlocksDone(done))
                };
                let halves: Vec<Range<u32>> = halves.filter(|run| !run.is_empty()).collect();
                // If chunks have several tasks, one task is reported ahead of the rest.
                let part = halves.first().filter(|_| {
                    array.any_order && !array.speculative && array.spec.chunks().block_tasks > 1
                });
                let part = part.map(|run| {
                    let (job, attempt, block) = (array.job.to_vec(), array.attempt, run.start);
                    let (root, records) =
                        (sha256(&[b"part"]).to_vec(), sha256(&[b"records"]).to_vec());
                    let part = v1::BlockPart {
                        job,
                        attempt,
                        block,
                        tasks: 1,
                        failed: 0,
                        ran_us: 500,
                        root,
                        records,
                    };
                    report(u32::MAX - 1, Kind::BlockPart(part))
                });
                part.into_iter().chain(halves.into_iter().map(done)).collect()
            }
            Task::Rerun(rerun) => {
                let finding = self.participant.map(|of| of.rerun(rerun, behaviour.fails));
                finding.into_iter().map(|kind| report(0, kind)).collect()
            }
            Task::CheckAnswer(check) => {
                let finding =
                    self.participant.and_then(|of| of.check_answer(check, behaviour.slanders));
                finding.into_iter().map(|kind| report(0, kind)).collect()
            }
            Task::RowChallenge(rows) => {
                let shown = match self.computes_drills {
                    true => sha256(&[&drills::rows_artifact(&rows.workload, &rows.seed)]),
                    false => sha256(&[b"rows", &rows.seed, key]),
                };
                vec![report(
                    0,
                    Kind::ShowRows(v1::ShowRows { unit: rows.unit.to_vec(), rows: shown.into() }),
                )]
            }
            Task::Deliver(deliver) => {
                let (job, attempt) = (deliver.job.into(), deliver.attempt);
                vec![report(0, Kind::ModelDelivered(v1::ModelDelivered { job, attempt }))]
            }
            Task::Dispute(_) if behaviour.ignores_disputes => Vec::new(),
            Task::Dispute(turn) => {
                vec![report(0, referee::play(turn.id, turn.path.len(), behaviour.evidence))]
            }
            Task::Reveal(_)
            | Task::Open(_)
            | Task::PublishArtifacts(_)
            | Task::Steps(_)
            | Task::Check(_)
            | Task::Block(_)
            | Task::ReturnChunks(_)
            | Task::BeginRental(_) => Vec::new(),
        }
    }

    /// Returns a report that needs no computation, such as a reveal or the start of an agreement.
    /// Returns `None` if the journal lacks the data or the machine is unresponsive.
    pub(crate) fn open(&self, key: &Hash, behaviour: Misbehaviour, task: &Task) -> Option<Kind> {
        let kind = match task {
            Task::Reveal(reveal) => drills::reveal(
                &reveal.unit,
                self.digests.get(&reveal.unit)?,
                &salt(key, &reveal.unit),
            ),
            Task::Open(open) => Kind::TraceOpened(v1::TraceOpened {
                job: open.job.to_vec(),
                segment: open.segment,
                trace_root: self.traces.get(&(open.job, open.round, open.virtual_worker))?.to_vec(),
                salt: segment_salt(key, &open.job, open.round, open.virtual_worker).to_vec(),
            }),
            // Half of the machines use a grace period to finish their tasks and report them.
            Task::ReturnChunks(_) if self.participant.is_some_and(|of| of.number % 2 == 1) => {
                return None;
            }
            // All leased chunks of tasks have already started, so none can be returned to the
            // scheduler.
            Task::ReturnChunks(back) => Kind::BlocksReturned(v1::BlocksReturned {
                job: back.job.to_vec(),
                attempt: back.attempt,
                end: u32::MAX,
                before: Vec::new(),
            }),
            Task::BeginRental(begin) => {
                Kind::AgreementStarted(v1::AgreementStarted { agreement: begin.agreement.to_vec() })
            }
            Task::Drill(_)
            | Task::PublishArtifacts(_)
            | Task::Steps(_)
            | Task::Check(_)
            | Task::CheckAnswer(_)
            | Task::Rerun(_)
            | Task::Dispute(_)
            | Task::Deliver(_)
            | Task::Block(_)
            | Task::RowChallenge(_)
            | Task::Train(_)
            | Task::Reduce(_)
            | Task::Replay(_)
            | Task::Array(_) => {
                return None;
            }
        };
        (!behaviour.unresponsive).then_some(kind)
    }
}

/// Returns the hashes of the weights and momentum that a reduction produces.
fn reduced_model(reduce: &Reduce) -> Checkpoint {
    let before = reduce.before.map(|state| (state.weights, state.momentum));
    truth::reduced(before, reduce.deltas.as_flattened())
}

fn reading(reduce: &Reduce) -> Option<CheckpointReading> {
    reduce.context.spec.language().map(|_| truth::reading(reduce.round))
}

fn fingerprint(reduce: &Reduce) -> Hash {
    let (weights, momentum) = reduced_model(reduce);
    sha256(&[&weights, &reading(reduce).map_or(momentum, |reading| reading.bound_to(&momentum))])
}

fn replayed(replay: &Replay, key: &Hash, behaviour: Misbehaviour) -> Kind {
    let (round, virtual_worker) = (replay.round, replay.virtual_worker);
    let delta = truth::delta(round, virtual_worker, &replay.weights);
    let (first_correct, last_correct, validation_total) = match replay.context.spec.language() {
        Some(_) => (0, 0, 0),
        None => (ACCURACY.0, ACCURACY.1 - u32::from(behaviour.lies_about_metrics), ACCURACY.2),
    };
    Kind::SegmentReplayed(v1::SegmentReplayed {
        job: replay.context.job.to_vec(),
        segment: replay.segment,
        attempt: replay.attempt,
        trace_root: truth::trace(round, virtual_worker, &replay.weights).to_vec(),
        delta: behaviour.report(key, delta, behaviour.lies_about_replays).to_vec(),
        first_correct,
        last_correct,
        validation_total,
        cpu_us: 2_000,
        remade: replay.remake.iter().map(|of| fingerprint(of).to_vec()).collect(),
        ..Default::default()
    })
}

/// Builds the report that one of a reduction's deltas is false. The machine's key selects the delta.
fn accusation(reduce: &Reduce, key: &Hash) -> Kind {
    let accused = usize::from(key[0]) % reduce.deltas.len();
    let (virtual_worker, delta) = (accused as u32, reduce.deltas[accused].into());
    Kind::TaskFailed(v1::TaskFailed {
        job: reduce.context.job.into(),
        reason: "bad_data".into(),
        false_delta: Some(v1::FalseDelta { virtual_worker, delta }),
        ..Default::default()
    })
}

fn salt(key: &Hash, of: &[u8]) -> Hash {
    sha256(&[b"salt", key, of])
}

fn segment_salt(key: &Hash, job: &[u8; 20], round: u32, virtual_worker: u32) -> Hash {
    salt(key, &[&job[..], &round.to_le_bytes(), &virtual_worker.to_le_bytes()].concat())
}

/// Builds the report of a checkpoint saved by a lease's first task.
pub(super) fn checkpoint(array: &Array, key: &Hash) -> Report {
    let task = array.spec.chunks().start(array.first);
    let saved = v1::SaveCheckpoint {
        job: array.job.to_vec(),
        attempt: array.attempt,
        task,
        manifest: sha256(&[
            b"checkpoint",
            key,
            &array.job,
            &task.to_le_bytes(),
            &array.attempt.to_le_bytes(),
        ])
        .to_vec(),
        bytes: 1_000,
        until_ms: u64::MAX,
        ..v1::SaveCheckpoint::default()
    };
    let key = format!("checkpoint/{}/{}", hex::encode(array.job), array.attempt);
    convert::report(&key, 0, Kind::SaveCheckpoint(saved))
}

fn failed(job: [u8; 20], attempt: u32) -> Kind {
    Kind::TaskFailed(v1::TaskFailed {
        job: job.to_vec(),
        attempt,
        reason: "internal".into(),
        detail: "It broke".into(),
        ..Default::default()
    })
}
