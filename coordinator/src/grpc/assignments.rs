//! Converts assignments to their protobuf form.

use super::convert;
use matrixai_proto::v1::{self, assignment::Task as Wire};
use matrixai_state::{
    Assignment, Task,
    assignments::{BlockTask, MemberTask, Reduction, TrainingContext},
};
use prost::Message as _;

/// Converts an assignment to the message that a worker receives, sent at ledger time `now_ms`.
pub fn wire(
    Assignment { key, deadline_ms, task, encryption }: Assignment,
    now_ms: u64,
) -> v1::Assignment {
    v1::Assignment {
        key,
        deadline_ms,
        now_ms,
        task: Some(wire_task(task)),
        encryption: encryption.map(|boxed| *boxed),
    }
}

fn wire_task(task: Task) -> Wire {
    match task {
        Task::Drill { unit, attempt, workload, seed, program } => Wire::Drill(v1::DrillTask {
            unit: unit.0.to_vec(),
            attempt,
            kernel: workload.kernel().as_str().to_owned(),
            params: workload.params().to_vec(),
            seed: seed.to_vec(),
            program: program.map(Vec::from).unwrap_or_default(),
        }),
        Task::Reveal { unit } => Wire::Reveal(v1::RevealTask { unit: unit.0.to_vec() }),
        Task::ShowRows { unit, workload, seed, program } => Wire::Rows(v1::RowsTask {
            unit: unit.0.to_vec(),
            kernel: workload.kernel().as_str().to_owned(),
            params: workload.params().to_vec(),
            seed: seed.to_vec(),
            program: program.map(Vec::from).unwrap_or_default(),
        }),
        Task::Train { context, round, attempt, virtual_workers, weights } => {
            Wire::Train(v1::TrainTask {
                context: Some(wire_context(context)),
                round,
                attempt,
                virtual_workers,
                weights: weights.to_vec(),
            })
        }
        Task::Reduce { context, round, before, deltas, attempt } => Wire::Reduce(v1::ReduceTask {
            attempt,
            context: Some(wire_context(context)),
            ..reduce_task(Reduction { round, before, deltas })
        }),
        Task::Replay {
            context,
            segment,
            round,
            virtual_worker,
            attempt,
            weights,
            first,
            last,
            remake,
        } => Wire::Replay(v1::ReplayTask {
            context: Some(wire_context(context)),
            segment,
            round,
            virtual_worker,
            attempt,
            weights: weights.to_vec(),
            first: first.to_vec(),
            last: last.to_vec(),
            remake: remake.into_iter().map(reduce_task).collect(),
        }),
        Task::Show { job, kept, passing, standby } => {
            let [kept, passing] =
                [kept, passing].map(|hashes| hashes.into_iter().map(Vec::from).collect());
            Wire::Show(v1::ShowTask { job: job.0.to_vec(), kept, passing, standby })
        }
        Task::Open { job, segment, round, virtual_worker } => {
            Wire::Open(v1::OpenTask { job: job.0.to_vec(), segment, round, virtual_worker })
        }
        Task::Array {
            job,
            owner,
            guest,
            attempt,
            first,
            end,
            reported,
            parts,
            unproven,
            spec,
            program,
            copy,
            replaces,
            hosts,
            mesh,
            since_ms,
            checkpoint,
            checkpoints,
            custody,
            agreement,
            verified,
            listings,
            volumes,
        } => Wire::Array(v1::ArrayTask {
            listings: listings.into_iter().map(Into::into).collect(),
            volumes: volumes
                .into_iter()
                .map(|(of, manifest)| v1::VolumeGrant {
                    volume: of.volume.0.into(),
                    writable: of.writable,
                    manifest: manifest.map(Vec::from).unwrap_or_default(),
                })
                .collect(),
            verified,
            job: job.0.to_vec(),
            attempt,
            first,
            end,
            block_tasks: spec.chunks().block_tasks,
            program: Some(v1::Program { checkpoint, ..(&program).into() }),
            copy,
            replaces,
            accepts_cannot_start: true,
            owner: owner.0.to_vec(),
            guest,
            hosts,
            mesh: mesh.map(|mesh| v1::GangMesh {
                network: mesh.network.as_str().to_owned(),
                ends: mesh.ends,
            }),
            since_ms,
            grace_s: spec.notice_s(),
            custody: custody.as_ref().map(Into::into),
            agreement: agreement.map(|agreement| agreement.0.to_vec()).unwrap_or_default(),
            any_order: true,
            unproven,
            parts: parts
                .into_iter()
                .map(|(block, part)| convert::part(job, attempt, block, &part))
                .collect(),
            reported: reported
                .into_iter()
                .map(|(first, count)| v1::BlockRun { first, count })
                .collect(),
            checkpoints: checkpoints
                .into_iter()
                .map(|(task, manifest)| v1::TaskCheckpoint { task, manifest: manifest.to_vec() })
                .collect(),
            ..v1::ArrayTask::with_array_spec(&spec)
        }),
        Task::ReturnBlocks { job, attempt, from, stop, keep, grace_s } => {
            Wire::ReturnBlocks(v1::ReturnTask {
                job: job.0.to_vec(),
                attempt,
                from,
                stop,
                keep,
                grace_s,
            })
        }
        Task::Block(BlockTask::OwnUnit { number, size }) => {
            Wire::OwnUnit(v1::OwnUnitTask { number, size })
        }
        Task::Block(BlockTask::Ticket { block, alpha, weight, total_weight }) => {
            Wire::Ticket(v1::TicketTask { block, alpha: alpha.to_vec(), weight, total_weight })
        }
        Task::Block(BlockTask::Write(header)) => {
            Wire::Write(v1::WriteTask { header: Some((&*header).into()) })
        }
        Task::Begin { agreement } => Wire::Begin(v1::BeginTask { agreement: agreement.0.to_vec() }),
        Task::Dispute { dispute, case, path, owner, agreement, listing } => {
            Wire::Dispute(Box::new(v1::DisputeTask {
                dispute: dispute.0.into(),
                case: v1::DisputeCase::decode(case.as_slice()).ok(),
                path,
                owner: owner.0.into(),
                agreement: agreement.map(|agreement| agreement.0.to_vec()).unwrap_or_default(),
                listing: listing.map(Into::into),
            }))
        }
        Task::Member(task) => member_task(task),
        Task::Rerun { check, attempt, task } => {
            let task = if let Wire::Array(task) = wire_task(*task) { Some(task) } else { None };
            Wire::Rerun(v1::RerunTask { check, attempt, task })
        }
        Task::CheckAnswer {
            job,
            owner,
            agreement,
            bundle,
            check,
            attempt,
            commitment,
            task,
            streamed,
            decides,
            listing,
            tokens,
        } => Wire::CheckAnswer(v1::CheckAnswerTask {
            tokens,
            listing: listing.map(Into::into),
            job: job.0.to_vec(),
            owner: owner.0.to_vec(),
            agreement: agreement.0.to_vec(),
            bundle: bundle.to_vec(),
            check,
            attempt,
            commitment: Some(commitment.into()),
            task,
            streamed,
            decides,
        }),
    }
}

fn member_task(task: MemberTask) -> Wire {
    match task {
        MemberTask::Train { context, attempt, round, start } => {
            let (weights, optimiser) = start
                .map(|(weights, state)| (weights.to_vec(), state.to_vec()))
                .unwrap_or_default();
            let context = Some(wire_context(context));
            Wire::Steps(v1::StepsTask { context, attempt, round, weights, optimiser })
        }
        MemberTask::Check { job, attempt, lease, round, prover, rho } => {
            Wire::Check(v1::CheckTask {
                job: job.0.to_vec(),
                attempt,
                lease,
                round,
                prover: prover.0.to_vec(),
                rho: rho.to_vec(),
            })
        }
        MemberTask::Deliver { job, attempt, artifacts } => Wire::Deliver(v1::DeliverTask {
            job: job.0.to_vec(),
            attempt,
            artifacts: artifacts.into_iter().map(Vec::from).collect(),
        }),
    }
}

/// Converts the reduction that produces a round's model. The caller supplies the training context.
fn reduce_task(Reduction { round, before, deltas }: Reduction) -> v1::ReduceTask {
    let (weights, momentum) = before.map(|(w, m)| (w.to_vec(), m.to_vec())).unwrap_or_default();
    let deltas = deltas.into_iter().map(|delta| delta.to_vec()).collect();
    v1::ReduceTask { context: None, round, weights, momentum, deltas, attempt: 0 }
}

fn wire_context(TrainingContext { job, spec, beacon }: TrainingContext) -> v1::TrainingContext {
    v1::TrainingContext { job: job.0.to_vec(), spec: Some((&spec).into()), beacon: beacon.to_vec() }
}
