//! Runners for step-synchronous training (protocol.md §2.10).
//!
//! A member's lease runs three activities, which meet at a [`Board`]:
//!
//! - The [`link`] receives deals and totals from the job's aggregator, and sends shares to it.
//! - The [`foreground`] thread applies each total and computes the examples that it is dealt.
//! - The [`background`] thread evaluates checkpoints and checks other members' shares. It runs only
//!   while the foreground waits, so that this work fills the time that a step would otherwise lose
//!   to transfers and to slower members.

mod background;
pub(super) mod board;
pub(super) mod files;
mod foreground;
mod gradients;
mod link;
mod rewards;

use super::{store::ledger_job, trainer::ModelHandle};
use crate::{
    agent::{Check, Deliver, Steps, TrainingState},
    artifacts::blocking,
    hardware,
    run::{
        failure::Failure,
        job::{ALL_E6, Job},
    },
};
use background::Evaluated;
use board::{Board, CheckRequest, Interruption};
use files::StepFiles;
use matrixai_language::{steps::checkpoint::StepCheckpoint, transformer::Transformer};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{Hash, MODEL_BYTES_MAX, ids::machine_id, spec::TrainingSpec};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::sync::{mpsc, oneshot};

/// The delay between attempts to download an artifact that another member is still uploading.
const DOWNLOAD_RETRY: Duration = Duration::from_millis(500);
/// The delay before a member follows the steps again, after its aggregator has rejected them.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Takes part in a job's steps until the lease is withdrawn.
pub(in crate::run) async fn train(job: &Job, task: &Steps) -> Result<(), Failure> {
    let language = task.context.spec.language();
    if job.cipher.has_key() && language.is_some_and(|of| of.options.buyer_rewards.is_some()) {
        return Err(Failure::Rejected("an encrypted job cannot send its completions to its buyer"));
    }
    let trainer = ModelHandle::acquire(job, &task.context).await?;
    let complaints = link::Complaints::new(job, task);
    let mut start = (task.round, task.start);
    loop {
        let Err(interruption) = follow(&trainer, task, start, &complaints).await;
        match interruption {
            Interruption::Failed(failure) => return Err(failure),
            Interruption::Diverged => {}
            Interruption::BadAggregator(reason) => {
                tracing::warn!(reason, "the aggregator has sent invalid data");
                complaints.report().await?;
            }
        }
        tokio::time::sleep(RESTART_DELAY).await;
        start = verified_checkpoint(&trainer).await.unwrap_or(start);
        tracing::info!(round = start.0, "returning to the last verified checkpoint");
    }
}

/// Follows the steps from the checkpoint after `round` segments, whose hashes are `start` unless it
/// is the initial one.
async fn follow(
    trainer: &ModelHandle<'_>,
    task: &Steps,
    (round, start): (u32, Option<TrainingState>),
    complaints: &link::Complaints<'_>,
) -> Result<Infallible, Interruption> {
    let job = trainer.job;
    // The previous board's memory is freed before this one's is allocated.
    trainer.keep_board(None);
    // The optimiser's state has two numbers per parameter, two per tensor and a short header.
    let bytes_max = 16 * (task.context.spec.parameters() + 1);
    let checkpoint = match start {
        Some(TrainingState { weights, momentum }) => Some(StepCheckpoint {
            weights: obtain(job, task.context.job, &weights, bytes_max).await?.to_vec(),
            optimiser: obtain(job, task.context.job, &momentum, bytes_max).await?.to_vec(),
        }),
        None => None,
    };
    let machine = machine_id(job.env.sealer.cluster_id(), &job.env.machine_key);
    let files = StepFiles::new(job.env.trainings.dir(task.context.job));
    let board = Arc::new(Board::new(
        Arc::clone(&task.context),
        (machine, task.attempt),
        round,
        (files, job.cipher.clone()),
    ));
    trainer.keep_board(Some(&board));
    let (initial, prepared) = (trainer.initial_weights(), Arc::clone(&board));
    let ram_bytes = job.env.ram_bytes;
    let fork = trainer.compute(move |run, model, _| {
        let started = foreground::start(&prepared, model, &initial, checkpoint);
        let fork = match takes_turns(run.spec, ram_bytes) {
            true => Transformer::fork_in_turns,
            false => Transformer::fork,
        };
        Some(started.map(|()| fork(model, hardware::cores() as usize)))
    });
    let mut fork = fork.await??;

    let _open = board.open(&job.env.trainings.board);
    let (evaluated, reports) = mpsc::unbounded_channel();
    let (first, second) = (Arc::clone(&board), Arc::clone(&board));
    let foreground =
        trainer.compute(move |run, model, pacer| Some(foreground::run(&first, run, model, pacer)));
    let background = trainer.compute_alongside(move |run, pacer| {
        let ended = background::run(&second, run, &mut fork, &evaluated, pacer);
        Some(fork.confirm().map_err(Interruption::from).and(ended))
    });
    tokio::select! {
        ended = foreground => ended?,
        ended = background => ended?,
        ended = link::run(job, &board, complaints) => ended,
        ended = report_checkpoints(trainer, &board, reports) => ended,
    }
}

/// Returns whether the foreground and the background share one set of activations. A second set lets
/// the foreground interrupt a check at once instead of after its current example, but is allocated
/// only if the whole job then takes at most half of the machine's memory.
fn takes_turns(spec: &TrainingSpec, ram_bytes: u64) -> bool {
    spec.language().is_some_and(|language| {
        language.step_memory_bytes() + language.activation_bytes() + spec.dataset_bytes
            > ram_bytes / 2
    })
}

/// Stores the excerpt of each evaluated checkpoint on a quorum, and then reports the checkpoint.
async fn report_checkpoints(
    trainer: &ModelHandle<'_>,
    board: &Board,
    mut evaluated: mpsc::UnboundedReceiver<Evaluated>,
) -> Result<Infallible, Interruption> {
    let job = trainer.job;
    while let Some(Evaluated { report, excerpt_hash, excerpt }) = evaluated.recv().await {
        trainer.files().check().await?;
        job.artifacts.deliver(&excerpt_hash, excerpt.into()).await.map_err(Failure::internal)?;
        let done_e6 = u64::from(report.round) * u64::from(ALL_E6) / u64::from(board.spec().rounds);
        job.report(report.round, Kind::CheckpointReached(report.into()), None, done_e6 as u32)
            .await?;
    }
    // The background thread has ended, and its result gives the reason.
    std::future::pending().await
}

/// Recomputes another member's shares in the background of the running lease, and reports them.
pub(in crate::run) async fn check(job: &Job, task: &Check) -> Result<(), Failure> {
    let mut boards = job.env.trainings.board.subscribe();
    let is_wanted =
        |board: &Arc<Board>| (board.context.job, board.attempt) == (task.job, task.lease);
    let report = loop {
        let board = boards.borrow_and_update().clone().filter(is_wanted);
        if let Some(board) = board {
            let (reply, result) = oneshot::channel();
            board.request_check(CheckRequest { task: *task, reply });
            drop(board);
            // The request is dropped if the lease has to start again, and is then repeated.
            if let Ok(result) = result.await {
                break result?;
            }
        }
        boards.changed().await.map_err(|_| Failure::Stopped)?;
    };
    let files = job.env.trainings.loaded().as_ref().map(|loaded| Arc::clone(&loaded.files));
    files.ok_or(Failure::Stopped)?.check().await?;
    job.report(0, Kind::SharesChecked(report), None, ALL_E6).await
}

/// Makes sure that a quorum stores the job's result, and reports that it does.
pub(in crate::run) async fn deliver(job: &Job, task: &Deliver) -> Result<(), Failure> {
    for hash in &task.artifacts {
        let bytes = obtain(job, task.job, hash, MODEL_BYTES_MAX).await?;
        // An upload of the same artifact may be running, and then makes this one unnecessary.
        let _upload_guard = job.env.trainings.upload_lock.lock().await;
        job.artifacts.deliver(hash, bytes).await.map_err(Failure::internal)?;
    }
    let report = v1::ModelDelivered { job: task.job.to_vec(), attempt: task.attempt };
    job.report(0, Kind::ModelDelivered(report), None, ALL_E6).await
}

/// Returns an artifact of a checkpoint from this disk, or waits until another member has uploaded
/// it. The ledger's deadlines bound the wait.
async fn obtain(
    job: &Job,
    id: [u8; 20],
    hash: &Hash,
    bytes_max: u64,
) -> Result<Arc<[u8]>, Failure> {
    loop {
        if let Some(bytes) = job.env.trainings.read(id, *hash).await {
            return Ok(bytes);
        }
        match job.artifacts.get_uncached(hash, bytes_max).await {
            Ok(bytes) => return Ok(blocking(move || bytes.into()).await),
            Err(error) => tracing::debug!(%error, "a checkpoint is not available yet"),
        }
        tokio::time::sleep(DOWNLOAD_RETRY).await;
    }
}

/// Asks the ledger for the job's last verified checkpoint.
async fn verified_checkpoint(trainer: &ModelHandle<'_>) -> Option<(u32, Option<TrainingState>)> {
    let job = ledger_job(&trainer.job.env.coordinators, trainer.context.job).await.ok()?;
    let job = trainer.job.mask().removed(job);
    let round = job.steps?.verified_rounds;
    if round == 0 {
        return Some((0, None));
    }
    let checkpoint =
        job.rounds.get(round as usize).filter(|_| round <= trainer.context.spec.rounds)?;
    let hash = |bytes: &[u8]| Hash::try_from(bytes).ok();
    let (weights, momentum) = (hash(&checkpoint.weights)?, hash(&checkpoint.momentum)?);
    Some((round, Some(TrainingState { weights, momentum })))
}
