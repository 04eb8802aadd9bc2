//! Converts wire types at the worker's boundary: coordinators' assignments into the agent's types,
//! and commands into reports.
//!
//! Assignments are validated against the same limits that the ledger enforces, so that no message
//! from a coordinator can make this worker allocate or index beyond them.

use crate::agent::{
    Array, Assignment, BeginRental, BlockWork, Check, CheckAnswer, Checkpoint, Deliver, Dispute,
    Drill, Open, PartialChunk, PublishArtifacts, Reduce, Replay, Report, Rerun, ReturnChunks,
    Reveal, RowChallenge, Steps, Task, Train, TrainingState, Verdict,
};
use matrixai_proto::{
    convert::BadMessage,
    v1::{self, assignment::Task as Wire, command::Kind},
};
use matrixai_protocol::{
    array::{ArrayError, Custody, GangNetwork, MESH_MACHINES_MAX, Program, is_contained_path},
    blocks::own_workload,
    drilling::{Workload, WorkloadError},
    spec::{SpecError, TrainingSpec},
};
use matrixai_training::Context;
use prost::Message as _;
use std::{ops::Range, sync::Arc};

/// The maximum length of an assignment key in bytes.
const KEY_BYTES_MAX: usize = 256;

/// The reason why an assignment is invalid.
#[derive(Debug, thiserror::Error)]
pub enum BadAssignment {
    #[error("the assignment's key is empty or too long")]
    Key,
    #[error("the assignment has no task that this version of the worker supports")]
    NoTask,
    #[error("field {0} is missing or has the wrong length")]
    Field(&'static str),
    #[error(transparent)]
    Message(#[from] BadMessage),
    #[error(transparent)]
    Workload(#[from] WorkloadError),
    #[error("the training job is invalid: {0}")]
    Spec(#[from] SpecError),
    #[error("the array job is invalid: {0}")]
    Array(#[from] ArrayError),
    #[error("{0} is out of the job's range")]
    Range(&'static str),
}

/// Checks and converts an assignment.
pub fn assignment(wire: v1::Assignment) -> Result<Assignment, BadAssignment> {
    if wire.key.is_empty() || wire.key.len() > KEY_BYTES_MAX {
        return Err(BadAssignment::Key);
    }
    let encrypted = wire.encryption.is_some().then(|| wire.encode_to_vec());
    let task = match wire.task.ok_or(BadAssignment::NoTask)? {
        Wire::Drill(drill) => Task::Drill(drill_task(&drill)?),
        Wire::Reveal(reveal) => Task::Reveal(Reveal { unit: bytes("unit", &reveal.unit)? }),
        Wire::Rows(rows) => {
            let v1::RowsTask { unit, kernel, params, seed, program } = rows;
            // A row challenge (a request for per-row digests) describes a work unit in the same way
            // as a benchmark assignment, so parse it as one.
            let drill =
                drill_task(&v1::DrillTask { unit, attempt: 0, kernel, params, seed, program })?;
            let Drill { unit, workload, seed, program, .. } = drill;
            Task::RowChallenge(RowChallenge { unit, workload, seed, program })
        }
        Wire::Train(train) => Task::Train(train_task(train)?),
        Wire::Reduce(reduce) => Task::Reduce(reduce_task(reduce)?),
        Wire::Replay(replay) => Task::Replay(replay_task(replay)?),
        Wire::Show(show) => Task::PublishArtifacts(PublishArtifacts {
            job: bytes("job", &show.job)?,
            durable: show.kept.iter().map(|hash| bytes("kept", hash)).collect::<Result<_, _>>()?,
            transient: show
                .passing
                .iter()
                .map(|hash| bytes("passing", hash))
                .collect::<Result<_, _>>()?,
            standby: show.standby,
        }),
        Wire::Open(open) => Task::Open(Open {
            job: bytes("job", &open.job)?,
            segment: open.segment,
            round: open.round,
            virtual_worker: open.virtual_worker,
        }),
        Wire::Array(array) => Task::Array(array_task(array)?),
        Wire::Rerun(v1::RerunTask { check, attempt, task }) => Task::Rerun(Box::new(Rerun {
            check,
            attempt,
            array: array_task(task.unwrap_or_default())?,
        })),
        Wire::ReturnBlocks(back) => {
            let v1::ReturnTask { job, attempt, from, stop, keep, grace_s } = back;
            Task::ReturnChunks(ReturnChunks {
                job: bytes("job", &job)?,
                attempt,
                from,
                stop,
                keep,
                grace_s,
            })
        }
        Wire::OwnUnit(v1::OwnUnitTask { number, size }) => {
            let workload = own_workload(size).ok_or(BadAssignment::Field("size"))?;
            Task::Block(BlockWork::OwnUnit { number, size, workload })
        }
        Wire::Ticket(v1::TicketTask { block, alpha, weight, total_weight }) => {
            Task::Block(BlockWork::Ticket {
                block,
                alpha: bytes("alpha", &alpha)?,
                weight,
                total_weight,
            })
        }
        Wire::Write(write) => {
            Task::Block(BlockWork::Write(Box::new((&write.header.unwrap_or_default()).try_into()?)))
        }
        Wire::Steps(steps) => Task::Steps(steps_task(steps)?),
        Wire::Check(check) => Task::Check(Check {
            job: bytes("job", &check.job)?,
            attempt: check.attempt,
            lease: check.lease,
            round: check.round,
            prover: bytes("prover", &check.prover)?,
            rho: bytes("rho", &check.rho)?,
        }),
        Wire::CheckAnswer(wire) => Task::CheckAnswer(CheckAnswer {
            job: bytes("job", &wire.job)?,
            owner: bytes("owner", &wire.owner)?,
            agreement: bytes("agreement", &wire.agreement)?,
            bundle: bytes("bundle", &wire.bundle)?,
            check: wire.check,
            attempt: wire.attempt,
            commitment: (&wire.commitment.unwrap_or_default()).try_into()?,
            task: wire.task,
            streamed: wire.streamed,
            decides: wire.decides,
            tokens: wire.tokens,
            listing: wire.listing.as_ref().map(TryInto::try_into).transpose()?,
        }),
        Wire::Dispute(dispute) => Task::Dispute(Box::new(dispute_task(*dispute)?)),
        Wire::Deliver(v1::DeliverTask { job, attempt, artifacts }) => Task::Deliver(Deliver {
            job: bytes("job", &job)?,
            attempt,
            artifacts: artifacts
                .iter()
                .map(|hash| bytes("artifacts", hash))
                .collect::<Result<_, _>>()?,
        }),
        Wire::Begin(begin) => {
            Task::BeginRental(BeginRental { agreement: bytes("agreement", &begin.agreement)? })
        }
    };
    Ok(Assignment { key: wire.key, deadline_ms: wire.deadline_ms, task, encrypted })
}

fn dispute_task(wire: v1::DisputeTask) -> Result<Dispute, BadAssignment> {
    let case = wire.case.ok_or(BadAssignment::Field("case"))?;
    let encoded = case.encode_to_vec();
    let (id, v1::DisputeCase { job, spec, beacon, .. }) = (bytes("job", &case.job)?, case);
    let training = spec.is_some().then(|| context(Some(v1::TrainingContext { job, spec, beacon })));
    Ok(Dispute {
        id: bytes("dispute", &wire.dispute)?,
        job: id,
        case: encoded,
        training: training.transpose()?,
        path: wire.path,
        owner: bytes("owner", &wire.owner)?,
        agreement: optional("agreement", &wire.agreement)?,
        listing: wire.listing.as_ref().map(TryInto::try_into).transpose()?,
    })
}

fn drill_task(wire: &v1::DrillTask) -> Result<Drill, BadAssignment> {
    Ok(Drill {
        unit: bytes("unit", &wire.unit)?,
        attempt: wire.attempt,
        workload: Workload::named(&wire.kernel, &wire.params)?,
        seed: bytes("seed", &wire.seed)?,
        program: optional("program", &wire.program)?,
    })
}

fn train_task(wire: v1::TrainTask) -> Result<Train, BadAssignment> {
    let context = context(wire.context)?;
    let spec = &context.spec;
    in_range("round", wire.round, spec.rounds)?;
    if wire.virtual_workers.len() > spec.virtual_workers as usize {
        return Err(BadAssignment::Range("the number of virtual workers"));
    }
    for &v in &wire.virtual_workers {
        in_range("a virtual worker", v, spec.virtual_workers)?;
    }
    Ok(Train {
        weights: bytes("weights", &wire.weights)?,
        round: wire.round,
        attempt: wire.attempt,
        virtual_workers: wire.virtual_workers,
        context,
    })
}

fn steps_task(wire: v1::StepsTask) -> Result<Steps, BadAssignment> {
    let context = context(wire.context)?;
    if !context.spec.sync.is_step() {
        return Err(BadAssignment::Field("step_sync"));
    }
    in_range("the round", wire.round, context.spec.rounds + 1)?;
    let start = match wire.round {
        0 => None,
        _ => Some(TrainingState {
            weights: bytes("weights", &wire.weights)?,
            momentum: bytes("optimiser", &wire.optimiser)?,
        }),
    };
    Ok(Steps { context, attempt: wire.attempt, round: wire.round, start })
}

fn reduce_task(mut wire: v1::ReduceTask) -> Result<Reduce, BadAssignment> {
    let context = context(wire.context.take())?;
    reduce_of(context, &wire)
}

fn reduce_of(context: Arc<Context>, wire: &v1::ReduceTask) -> Result<Reduce, BadAssignment> {
    if wire.round > context.spec.rounds {
        return Err(BadAssignment::Range("the round"));
    }
    if wire.round == 0 {
        return Ok(Reduce { context, round: 0, before: None, deltas: Vec::new(), attempt: 0 });
    }
    if wire.deltas.len() != context.spec.virtual_workers as usize {
        return Err(BadAssignment::Range("the number of deltas"));
    }
    let before = TrainingState {
        weights: bytes("weights", &wire.weights)?,
        momentum: bytes("momentum", &wire.momentum)?,
    };
    let deltas =
        wire.deltas.iter().map(|delta| bytes("deltas", delta)).collect::<Result<_, _>>()?;
    Ok(Reduce { context, round: wire.round, before: Some(before), deltas, attempt: wire.attempt })
}

fn replay_task(wire: v1::ReplayTask) -> Result<Replay, BadAssignment> {
    let context = context(wire.context)?;
    in_range("the round", wire.round, context.spec.rounds)?;
    in_range("the virtual worker", wire.virtual_worker, context.spec.virtual_workers)?;
    let remake = wire
        .remake
        .iter()
        .map(|wire| reduce_of(Arc::clone(&context), wire))
        .collect::<Result<_, _>>()?;
    Ok(Replay {
        context,
        segment: wire.segment,
        round: wire.round,
        virtual_worker: wire.virtual_worker,
        attempt: wire.attempt,
        weights: bytes("weights", &wire.weights)?,
        first: bytes("first", &wire.first)?,
        last: bytes("last", &wire.last)?,
        remake,
    })
}

fn array_task(wire: v1::ArrayTask) -> Result<Array, BadAssignment> {
    let mut spec = wire.array_spec()?;
    // Older coordinators mark a gang (a job whose tasks all run at the same time) only by sending
    // its hosts.
    spec.gang |= !wire.hosts.is_empty();
    spec.validate()?;
    let wanted = wire.program.ok_or(BadAssignment::Field("program"))?;
    let checkpoint = checkpoint(&wanted.checkpoint, &wire.checkpoints)?;
    let program = Program::try_from(wanted)?;
    program.validate()?;
    if wire.first >= wire.end || wire.end > spec.chunks().count() {
        return Err(BadAssignment::Range("a chunk"));
    }
    let (job, owner) = (bytes("job", &wire.job)?, bytes("owner", &wire.owner)?);
    let custody = wire.custody.map(Custody::try_from).transpose()?.map(Box::new);
    let agreement = optional("agreement", &wire.agreement)?;
    let mesh = wire.mesh.map(|mesh| gang_mesh(mesh, wire.end)).transpose()?.map(Box::new);
    let v1::ArrayTask {
        attempt,
        first,
        end,
        any_order,
        unproven,
        copy,
        hosts,
        since_ms,
        guest,
        ..
    } = wire;
    let reported =
        wire.reported.iter().map(|run| run.first..run.first.saturating_add(run.count)).collect();
    let part = |part: &v1::BlockPart| {
        Ok(PartialChunk {
            chunk: part.block,
            tasks: part.tasks,
            records: bytes("records", &part.records)?,
        })
    };
    let parts = wire.parts.iter().map(part).collect::<Result<_, BadAssignment>>()?;
    let program = Arc::new(program);
    Ok(Array {
        job,
        owner,
        attempt,
        first,
        end,
        reported,
        parts,
        unproven,
        any_order,
        spec,
        program,
        speculative: copy,
        replaces: wire.replaces,
        accepts_cannot_start: wire.accepts_cannot_start,
        verified: wire.verified,
        volumes: wire.volumes.clone(),
        listings: wire.listings.iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
        hosts,
        mesh,
        guest,
        since_ms,
        checkpoint,
        custody,
        is_encrypted: false,
        agreement,
    })
}

/// Validates the mesh of a gang, in which this machine's tasks end at `own_end`.
fn gang_mesh(mesh: v1::GangMesh, own_end: u32) -> Result<(GangNetwork, Vec<u32>), BadAssignment> {
    let is_valid = mesh.ends.len() <= MESH_MACHINES_MAX
        && mesh.ends.contains(&own_end)
        && std::iter::once(&0).chain(&mesh.ends).is_sorted_by(|one, next| one < next);
    let network = GangNetwork::parse(&mesh.network).filter(|_| is_valid);
    Ok((network.ok_or(BadAssignment::Field("mesh"))?, mesh.ends))
}

fn checkpoint(dir: &str, sets: &[v1::TaskCheckpoint]) -> Result<Option<Checkpoint>, BadAssignment> {
    if dir.is_empty() {
        return Ok(None);
    }
    if !is_contained_path(dir) {
        return Err(ArrayError::Path { path: dir.to_owned() }.into());
    }
    let sets = sets.iter().map(|set| Ok((set.task, bytes("manifest", &set.manifest)?)));
    Ok(Some(Checkpoint { dir: dir.to_owned(), sets: sets.collect::<Result<_, BadAssignment>>()? }))
}

fn context(wire: Option<v1::TrainingContext>) -> Result<Arc<Context>, BadAssignment> {
    let wire = wire.ok_or(BadAssignment::Field("context"))?;
    let spec = spec(wire.spec.ok_or(BadAssignment::Field("spec"))?)?;
    Ok(Arc::new(Context {
        spec,
        job: bytes("job", &wire.job)?,
        beacon: bytes("beacon", &wire.beacon)?,
    }))
}

fn spec(wire: v1::TrainingSpec) -> Result<TrainingSpec, BadAssignment> {
    let spec = TrainingSpec::try_from(wire)?;
    spec.validate()?;
    Ok(spec)
}

fn in_range(name: &'static str, value: u32, end: u32) -> Result<(), BadAssignment> {
    if value < end { Ok(()) } else { Err(BadAssignment::Range(name)) }
}

pub(crate) fn bytes<const N: usize>(
    name: &'static str,
    bytes: &[u8],
) -> Result<[u8; N], BadAssignment> {
    bytes.try_into().map_err(|_| BadAssignment::Field(name))
}

/// Converts an optional fixed-length field, in which empty bytes mean `None`.
fn optional<const N: usize>(
    name: &'static str,
    found: &[u8],
) -> Result<Option<[u8; N]>, BadAssignment> {
    if found.is_empty() { Ok(None) } else { bytes(name, found).map(Some) }
}

/// Creates a report to the ledger that contains one command.
pub fn report(key: &str, part: u32, command: Kind) -> Report {
    let batch =
        v1::Batch { commands: vec![v1::Command { kind: Some(command) }], ..v1::Batch::default() };
    Report { key: key.to_owned(), part, payload: batch.encode_to_vec() }
}

/// Returns the range of array chunks that a report marks as done, if it is such a report.
pub(crate) fn completed_chunks(report: &Report) -> Option<Range<u32>> {
    let batch = v1::Batch::decode(report.payload.as_slice()).ok()?;
    match batch.commands.into_iter().next()?.kind? {
        Kind::BlocksDone(done) => Some(done.first..done.first.saturating_add(done.count)),
        _ => None,
    }
}

/// Converts the command outcomes in a coordinator's acknowledgement to the agent's `Verdict` type.
pub fn verdicts(outcomes: Vec<v1::Outcome>) -> Vec<Verdict> {
    outcomes
        .into_iter()
        .map(|outcome| Verdict { code: outcome.code, name: outcome.name, detail: outcome.detail })
        .collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod tests {
    use super::*;

    /// Returns the context of a minimal valid training job.
    pub(crate) fn wire_context() -> v1::TrainingContext {
        let spec = v1::TrainingSpec {
            dataset: vec![1; 32],
            dataset_bytes: 100,
            features: 2,
            classes: 2,
            feature_scale: 16,
            validate_every: 5,
            hidden: vec![4],
            learning_rate_e6: 100_000,
            momentum_e6: 900_000,
            batch: 4,
            virtual_workers: 4,
            rounds: 2,
            steps_per_round: 3,
            outer_rate_e6: 1_000_000,
            target_e6: 900_000,
            ..v1::TrainingSpec::default()
        };
        v1::TrainingContext { job: vec![7; 20], spec: Some(spec), beacon: vec![9; 32] }
    }

    fn drill() -> v1::DrillTask {
        v1::DrillTask {
            unit: vec![3; 20],
            attempt: 1,
            kernel: "fgemm".to_owned(),
            params: vec![64, 64, 64, 1],
            seed: vec![5; 32],
            program: Vec::new(),
        }
    }

    fn refused(task: Wire) -> String {
        let wire =
            v1::Assignment { key: "k".to_owned(), task: Some(task), ..v1::Assignment::default() };
        assignment(wire).unwrap_err().to_string()
    }

    #[test]
    fn a_drill_is_read_with_its_missing_parameters_zero() {
        let wire = v1::Assignment {
            key: "k".to_owned(),
            task: Some(Wire::Drill(drill())),
            ..Default::default()
        };
        let Task::Drill(read) = assignment(wire).unwrap().task else { panic!("a drill") };
        assert_eq!(read.workload.params(), &[64, 64, 64, 1, 0, 0, 0, 0]);
        assert!(
            refused(Wire::Drill(v1::DrillTask { kernel: "dance".to_owned(), ..drill() }))
                .contains("kernel must be")
        );
        assert!(
            refused(Wire::Drill(v1::DrillTask { params: vec![1; 9], ..drill() }))
                .contains("at most 8")
        );
        assert!(
            refused(Wire::Drill(v1::DrillTask { params: vec![0; 4], ..drill() }))
                .contains("must be")
        );
        assert!(refused(Wire::Drill(v1::DrillTask { seed: vec![1], ..drill() })).contains("seed"));
    }

    #[test]
    fn trainings_stay_within_their_spec() {
        let train = v1::TrainTask {
            context: Some(wire_context()),
            virtual_workers: vec![0, 3],
            weights: vec![1; 32],
            ..Default::default()
        };
        let key = "k".to_owned();
        let wire =
            v1::Assignment { key, task: Some(Wire::Train(train.clone())), ..Default::default() };
        assert!(matches!(assignment(wire).unwrap().task, Task::Train(_)));
        assert!(
            refused(Wire::Train(v1::TrainTask { round: 2, ..train.clone() })).contains("round")
        );
        assert!(
            refused(Wire::Train(v1::TrainTask { virtual_workers: vec![4], ..train.clone() }))
                .contains("virtual")
        );
        assert!(refused(Wire::Train(v1::TrainTask { context: None, ..train })).contains("context"));
        let reduce =
            v1::ReduceTask { context: Some(wire_context()), round: 1, ..Default::default() };
        assert!(refused(Wire::Reduce(reduce)).contains("deltas"));
        let mut context = wire_context();
        context.spec.as_mut().unwrap().batch = 0;
        assert!(
            refused(Wire::Reduce(v1::ReduceTask { context: Some(context), ..Default::default() }))
                .contains("batch")
        );
    }

    #[test]
    fn keys_and_unknown_tasks_are_checked() {
        assert!(matches!(assignment(v1::Assignment::default()), Err(BadAssignment::Key)));
        let wire = v1::Assignment { key: "k".to_owned(), ..Default::default() };
        assert!(matches!(assignment(wire), Err(BadAssignment::NoTask)));
    }

    #[test]
    fn reports_are_canonical() {
        let reveal = v1::RevealUnit { unit: vec![1; 20], digest: vec![2; 32], salt: vec![3; 32] };
        let report = report("k", 0, Kind::RevealUnit(reveal));
        assert!(matrixai_proto::decode_strict::<v1::Batch>(&report.payload).is_ok());
    }
}
