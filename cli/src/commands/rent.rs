//! The `rent` subcommand: starts a workspace, which is a container that waits for its owner, and
//! opens a shell in it (`docs/decisions/0049-workspaces.md`).

use super::{
    CliContext, array, port, ssh,
    waiting::{self, WaitReasons, interruptible, with_wait_reasons},
};
use crate::{args::RentArgs, output};
use matrixai_client::{
    Client, Error, JobState, Result,
    array::{ArraySpec, Entrypoint, PreparedArray, RentalSpec},
    duration::format_approx,
    format::short_id,
    ids::IdKind,
    money::parse_mai,
};
use matrixai_proto::v1;
use matrixai_ssh::SessionProgram;
use std::{io::IsTerminal as _, path::Path, process::ExitCode};

/// The grace period of a workspace that keeps a directory, in seconds. The last changes are
/// uploaded during this time.
const SAVING_GRACE_S: u64 = 90;

/// Implements `rent --image IMAGE`.
pub(crate) async fn run(context: &CliContext, args: RentArgs) -> Result<ExitCode> {
    let ports = port::listen_on(&args.ports).await?;
    let (client, signer) = (context.client().await?, context.signer()?);
    let prepared = prepare(context, &client, &args).await?;
    let (arrays, ids) =
        array::confirm_and_submit(&client, &signer, vec![prepared], args.yes).await?;
    let (id, order) = (&ids[0], arrays[0].command.rent.as_ref());
    if args.detach {
        output::show(context.format, &array::submitted(&arrays, &ids), || hex::encode(id));
        waiting::print_obstacle(&client, id, order).await;
        return Ok(ExitCode::SUCCESS);
    }
    output::hint(&format!("job {}; a machine that lacks the image downloads it", short_id(id)));
    let has_terminal = std::io::stdin().is_terminal();
    let shell = ssh::attach_to_new_job(context, id, SessionProgram::Shell, has_terminal);
    let shell = Box::pin(port::forward_during(context, id, &ports, shell));
    let shell = with_wait_reasons(context, &client, (id, order), WaitReasons::All, shell);
    let status = interruptible(context, &client, &ids, shell, async {}).await;
    // The ledger learns of a task's end later than its shell does.
    let has_ended = status.as_ref().is_err_and(|error| error.name() == ssh::TASK_ENDED);
    if !has_ended && client.job(id).await.is_ok_and(|job| JobState::of(&job).is_open()) {
        output::note(&describe_running(&short_id(id), args.idle));
    }
    status.map(ExitCode::from)
}

fn describe_running(job: &str, idle_s: u32) -> String {
    let end = match idle_s {
        0 => "its rental ends".to_owned(),
        _ => format!("it has been idle for {}", format_approx(idle_s.into())),
    };
    format!(
        "The workspace keeps running until {end}. `matrixai ssh {job}` returns to it, and \
         `matrixai stop {job}` ends it and its cost."
    )
}

async fn prepare(context: &CliContext, client: &Client, args: &RentArgs) -> Result<PreparedArray> {
    let earlier = match &args.from {
        Some(job) => Some(kept_directory(context, client, job).await?),
        None => None,
    };
    let kept = args.keep.clone().or_else(|| earlier.as_ref().map(|kept| kept.name.clone()));
    let rents = parse_mai(&args.budget)? > 0;
    let mut query = args.query.clone().unwrap_or_default();
    if rents {
        // One of the account's own machines would take the only task, and leave the paid one idle.
        let account = hex::encode(client.own_account(&context.signer()?).await?);
        let wanted = if query.trim().is_empty() { String::new() } else { format!("({query}) && ") };
        query = format!("{wanted}owner != \"{account}\"");
    }
    // A workspace runs no command, but a job needs one.
    let defaults = ArraySpec::new(["sh"]);
    let spec = ArraySpec {
        name: args.name.clone(),
        image: Some(args.image.clone()),
        entrypoint: Some(Entrypoint::Words(Vec::new())),
        interaction: Some(v1::Interaction { idle_s: args.idle, runs_command: false }),
        no_folder: true,
        inputs: args.input.clone(),
        internet: args.internet,
        secrets: args.secret.clone(),
        grace: if kept.is_some() { SAVING_GRACE_S } else { defaults.grace },
        checkpoint: kept.unwrap_or_default(),
        cores: args.cores,
        gpus: args.gpus,
        gpu_memory: args.gpu_memory.clone(),
        memory_mib: args.memory_mib,
        disk_gib: args.disk_gib,
        query,
        rent: rents
            .then(|| RentalSpec { for_s: args.for_s, ..RentalSpec::with_budget(&args.budget) }),
        ..defaults
    };
    let mut prepared = spec.prepare(Path::new(""), &crate::terminal::observer())?;
    if let Some((kept, custody)) = earlier.zip(prepared.command.custody.as_mut()) {
        // A job's machines can read only the files in the job's own vault.
        (custody.vault, prepared.command.checkpoints_of) = (kept.vault, kept.job);
    }
    Ok(prepared)
}

/// The directory that an earlier job has kept.
#[derive(Debug)]
struct KeptDirectory {
    job: Vec<u8>,
    vault: Vec<u8>,
    name: String,
}

async fn kept_directory(context: &CliContext, client: &Client, job: &str) -> Result<KeptDirectory> {
    let job = client.job(&context.resolve_id(IdKind::Job, job).await?).await?;
    let short = short_id(&job.id);
    let Some(array) = job.array.as_ref().filter(|array| array.checkpoint.is_some()) else {
        return Err(Error::usage(format!("job {short} keeps no directory: it had no --keep")));
    };
    if JobState::of(&job).is_open() {
        return Err(Error::refused(format!(
            "job {short} is still running, so its directory may change: `matrixai stop {short}` \
             ends it"
        )));
    }
    // A job that has just been stopped is still uploading its last changes.
    while client.job(&job.id).await?.array.is_some_and(|array| array.leased > 0) {
        tokio::time::sleep(waiting::START_POLL_INTERVAL).await;
    }
    let saved = client.job(&job.id).await?.array.and_then(|array| array.checkpoint);
    if saved.is_none_or(|saved| saved.tasks == 0) {
        output::note(&format!("Job {short} has no saved files, so the directory starts empty."));
    }
    let name = client.fetch_bundle(array).await?.checkpoint;
    let vault = array.custody.as_ref().map(|custody| custody.vault.clone()).unwrap_or_default();
    Ok(KeptDirectory { job: job.id.clone(), vault, name })
}
