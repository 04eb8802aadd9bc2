//! Makes this machine's move in one round of a dispute (protocol.md §2.7).
//!
//! A move is never given up: the task is repeated until the ledger withdraws it.

use super::{
    checked_files::CheckedFiles,
    failure::Failure,
    job::{ALL_E6, Job, hash},
    language, models,
    players::CheckedPlayer,
};
use crate::{agent::Dispute, disputes};
use matrixai_platform::process::own_program;
use matrixai_proto::v1::{self, command::Kind, dispute_case::Claim};
use matrixai_referee::{Computer, Inputs, Interruption, Player, TextRules};
use std::{sync::Arc, time::Duration};

/// The pause before a failed move is tried again. Its inputs may take a while to arrive.
const RETRY_DELAY: Duration = Duration::from_secs(4);

pub(super) async fn run(job: &Job, task: &Dispute) -> Result<(), Failure> {
    let (dispute, round) = (hex::encode(task.id), task.path.len());
    tracing::warn!(dispute, round, "moving in a dispute, which `matrixai dispute show` explains");
    // An idle player would keep the buyer's private files on this machine.
    let (players, id) = (Arc::clone(&job.env.players), task.id);
    disputes::log_verdict(&job.env.coordinators, &job.env.followed_disputes, id, move || {
        players.forget(id)
    });
    let played = play(job, task).await;
    if let Some(failure) = played.as_ref().err().filter(|of| !matches!(of, Failure::Stopped)) {
        tracing::warn!(dispute, round, ?failure, "the move has failed, and will be tried again");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    played
}

async fn play(job: &Job, task: &Dispute) -> Result<(), Failure> {
    // A player's threads keep the priority with which they were started.
    let is_paused = job.env.compute.is_paused();
    let mut player = match job.env.players.take(task.id).filter(|of| of.is_paused == is_paused) {
        Some(player) => player,
        None => new_player(job, task, is_paused).await?,
    };
    // A lease can hold all cores until the verdict, so the move must not wait for them.
    let (permit, path) = (job.env.compute.alongside_exclusive(), task.path.clone());
    let moving =
        permit.run(&job.cancel, move |pacer| Some((player.player.play(&path, pacer), player)));
    let ((played, player), _) = moving.await?;
    let played = played.map_err(|interruption| match interruption {
        Interruption::Stopped => Failure::Stopped,
        Interruption::MissingInput | Interruption::Host(_) => Failure::internal(interruption),
    })?;
    player.files.check().await?;
    job.env.players.keep(task.id, player, job.tenant.clone());
    // Evidence is stored in the dispute's name, because it can contain the weights of a listed model.
    let (evidence, bytes) = hash(played.evidence).await;
    job.env
        .artifacts
        .for_job(task.id, task.id)
        .send(&evidence, bytes.into())
        .await
        .map_err(Failure::internal)?;
    let report = v1::PlayDispute {
        dispute: task.id.into(),
        round: task.path.len() as u32,
        evidence: evidence.into(),
    };
    job.report(0, Kind::PlayDispute(report), None, ALL_E6).await
}

async fn new_player(job: &Job, task: &Dispute, is_paused: bool) -> Result<CheckedPlayer, Failure> {
    let case = task.case();
    let (files, inputs): (Vec<_>, Box<dyn Inputs>) = match (&task.training, &case.claim) {
        (Some(context), Some(claim)) => {
            let inputs = language::disputed::inputs(job, context, claim).await?;
            (inputs.files(), Box::new(inputs))
        }
        (None, Some(Claim::Answer(claim))) => {
            let inputs = models::disputed::inputs(job, task, claim).await?;
            (inputs.values().cloned().collect(), Box::new(inputs))
        }
        _ => return Err(Failure::bad_data("the dispute has no claim that this worker can play")),
    };
    let (threads, device) = (job.env.compute.concurrency() as usize, job.env.devices.for_models());
    let mask = job.mask().clone();
    let build = job.env.compute.alongside_exclusive().run(&job.cancel, move |_| {
        let mut machine = Computer::new(threads, TextRules::Process(own_program()));
        machine.device = device;
        let mut player = Player::new(case, inputs, machine);
        player.mask = mask;
        Some(CheckedPlayer { player, files: CheckedFiles::new(files), is_paused })
    });
    Ok(build.await?.0)
}
