//! The `rent` subcommand: starts a workspace, which is a container that waits for its owner, and
//! opens a shell in it (`docs/decisions/0049-workspaces.md`).

use super::{
    CliContext, array, port, saves, ssh,
    waiting::{self, WaitReasons, interruptible, with_wait_reasons},
};
use crate::{args::RentArgs, output};
use matrixai_client::money::units;
use matrixai_client::{
    Client, Error, ErrorKind, JobState, Result,
    array::{ArraySpec, Entrypoint, PreparedArray, RentalSpec, newest_save},
    duration::format_approx,
    format::short_id,
    ids::IdKind,
    jobs::JobSearch,
    money::parse_mai,
};
use matrixai_proto::v1;
use matrixai_ssh::SessionProgram;
use matrixai_views::shutdown_margin_s;
use std::{io::IsTerminal as _, path::Path, process::ExitCode};

/// The grace period of a workspace that keeps a directory, in seconds. With the ledger's time for
/// storing outputs, it gives the final save five minutes. The rental ends as soon as that is done.
const SAVING_GRACE_S: u64 = 270;
/// The number of the newest jobs with a workspace's name that are searched for a save.
const JOBS_SEARCHED: u32 = 100;

/// Implements `rent --image IMAGE`.
pub(crate) async fn run(context: &CliContext, args: RentArgs) -> Result<ExitCode> {
    let ports = port::listen_on(&args.ports).await?;
    let (client, signer) = (context.client().await?, context.signer()?);
    let prepared = prepare(context, &client, &args).await?;
    let submitted = array::confirm_and_submit(&client, &signer, vec![prepared], args.yes).await;
    let (arrays, ids) = submitted.map_err(replace_hint_of_run)?;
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

/// Replaces the advice to wait for a machine with options that only `run` has.
fn replace_hint_of_run(error: Error) -> Error {
    if !error.hint().is_some_and(|hint| hint.contains("--rent")) {
        return error;
    }
    Error::new(error.kind(), error.message())
        .named(error.name().to_owned())
        .with_hint(": try again later, or use a machine of your own with --budget 0")
}

/// Returns the seconds for which a job's order lets its tasks work, and a clause for the plan if
/// that is less than the rental. The ledger ends an interactive job early enough for its grace
/// period and for storing its files.
pub(super) fn working_time(job: &v1::SubmitArray, order: &v1::PlaceOrder) -> (u64, String) {
    if !job.interactive || job.no_notice {
        return (order.duration_s, String::new());
    }
    let margin_s = shutdown_margin_s(job.grace_s, order.duration_s);
    let clause = format!("; the total includes {} for shutting down", format_approx(margin_s));
    (order.duration_s - margin_s, clause)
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
    let kept = args.keep.as_deref().map(relative_to_home).map(str::to_owned);
    let kept = kept.or_else(|| earlier.as_ref().map(|kept| kept.name.clone()));
    if earlier.is_some() && !args.input.is_empty() {
        output::note(
            "Where --input and the save have the same file, the saved one is kept. Use `scp` or \
             `rsync` to replace it.",
        );
    }
    // A workspace that continues an encrypted one trusts the same owners, unless the user names others.
    let trust = match &earlier {
        Some(kept) if args.trust.is_empty() => kept.trust.clone(),
        Some(kept) if !kept.cipher.has_key() => return Err(Error::usage(
            "the save in --from is not encrypted, so a workspace with --trust cannot continue it",
        )
        .with_hint(": download it with `matrixai fetch`, and send it with --input")),
        _ => context.trust(&args.trust, false),
    };
    if let Some(dropped) = earlier
        .iter()
        .flat_map(|kept| &kept.trust)
        .find(|owner| !trust.iter().any(|named| named.trim().eq_ignore_ascii_case(owner)))
    {
        return Err(Error::usage(format!("a continued workspace keeps its key, which the machines of {dropped} have, so --trust must name that owner too"))
.with_hint(": to get a new key, download the save with `matrixai fetch`, and send it with --input"));
    }
    let only_own = !trust.is_empty() && trust.iter().all(|owner| owner == "self");
    let member = client.own_membership(&context.signer()?).await.1;
    let has_no_budget =
        member.and_then(|of| of.terms).is_some_and(|terms| units(&terms.daily_budget) == 0);
    let rents = parse_mai(&args.budget)? > 0 && !only_own && !has_no_budget;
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
        volumes: args.volume.clone(),
        inputs: args.input.clone(),
        internet: args.internet,
        secrets: args.secret.clone(),
        trust,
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
        prepared.reuse_key(kept.cipher);
    }
    Ok(prepared)
}

/// Returns the path that `--keep` means. A workspace's home is its working directory, and shells
/// complete the name of a directory with a slash.
fn relative_to_home(path: &str) -> &str {
    let relative = ["~/", "./"].iter().find_map(|start| path.strip_prefix(start)).unwrap_or(path);
    match relative.trim_end_matches('/') {
        // The home directory itself cannot be kept, and the ledger refuses this spelling of it.
        "" | "~" if !path.is_empty() => ".",
        trimmed => trimmed,
    }
}

/// The directory that an earlier job has kept.
#[derive(Debug)]
struct KeptDirectory {
    job: Vec<u8>,
    vault: Vec<u8>,
    /// The key and the trusted owners, if that job was encrypted.
    cipher: matrixai_client::encryption::Cipher,
    trust: Vec<String>,
    name: String,
}

/// Waits for the final save of the job in `--from`, and prints it.
///
/// # Errors
/// Fails if the job is still running or has no saved files, so that nothing is rented in vain.
async fn kept_directory(context: &CliContext, client: &Client, job: &str) -> Result<KeptDirectory> {
    let job = saves::wait(client, &context.resolve_id(IdKind::Job, job).await?).await?;
    let short = short_id(&job.id);
    let Some(array) = job.array.as_ref().filter(|array| array.checkpoint.is_some()) else {
        let error = Error::usage(format!("job {short} keeps no directory: it had no --keep"));
        return Err(with_remedy(client, &job, error).await);
    };
    if JobState::of(&job).is_open() {
        return Err(Error::refused(format!(
            "job {short} is still {}, so its directory may change: `matrixai stop {short}` ends it",
            job.state
        )));
    }
    if !has_saved_files(client, &job).await? {
        let error = Error::refused(format!("job {short} has no saved files"));
        return Err(with_remedy(client, &job, error).await);
    }
    let cipher = client.own_job_cipher(&job.id).await?;
    let v1::Bundle { checkpoint: name, trusted, .. } =
        client.decrypt_bundle(&cipher, array).await?;
    let trust = trusted
        .iter()
        .map(|owner| if owner.is_empty() { "self".to_owned() } else { hex::encode(owner) })
        .collect();
    output::note(&saves::describe(&job, &name));
    // The earlier job's machine may be the best one on the market, or the only one.
    client.wait_for_rental_end(&job).await?;
    let vault = array.custody.as_ref().map(|custody| custody.vault.clone()).unwrap_or_default();
    Ok(KeptDirectory { job: job.id.clone(), vault, cipher, trust, name })
}

/// Whether a job has a save that is not empty.
///
/// # Errors
/// Fails if the save cannot be read. The ledger still lists one that has expired.
async fn has_saved_files(client: &Client, job: &v1::Job) -> Result<bool> {
    let Some(save) = newest_save(job) else { return Ok(false) };
    if save.manifest.is_empty() {
        // An older cluster does not name the manifest, and it stores no empty saves.
        return Ok(true);
    }
    match client.fetch_job_manifest(&job.id, save).await {
        Ok(found) => Ok(found.files.len() + found.directories.len() + found.links.len() > 0),
        Err(error) if error.kind() == ErrorKind::Unreachable => Err(error),
        Err(error) => Err(error
            .context(format!("the save of job {} cannot be read", short_id(&job.id)))
            .with_hint(". By default, a save is deleted 30 days after its workspace has ended")),
    }
}

/// Adds a remedy to the error for a job without saved files. A name means the newest job that has
/// it, so the user may have meant an earlier one.
async fn with_remedy(client: &Client, job: &v1::Job, error: Error) -> Error {
    let search = JobSearch::named(&job.owner, &job.name, JOBS_SEARCHED);
    let jobs = client.search_jobs(&search).await.unwrap_or_default().jobs;
    for other in jobs.iter().filter(|other| other.name == job.name && other.id != job.id) {
        if client.job(&other.id).await.is_ok_and(|other| newest_save(&other).is_some()) {
            return error.with_hint(format!(
                ". Another job with the same name has a save, which `--from {}` selects",
                short_id(&other.id)
            ));
        }
    }
    error.with_hint(". To start with an empty directory, give --keep instead of --from")
}

#[cfg(test)]
mod tests {
    use super::*;
    use matrixai_client::array::MarketShortage;

    #[test]
    fn the_plan_subtracts_the_time_for_shutting_down() {
        let working_s = |interactive, grace_s, duration_s| {
            let job = v1::SubmitArray { interactive, grace_s, ..v1::SubmitArray::default() };
            working_time(&job, &v1::PlaceOrder { duration_s, ..v1::PlaceOrder::default() }).0
        };
        assert_eq!(working_s(true, 270, 77), 57);
        assert_eq!(working_s(true, 270, 3_600), 3_300);
        assert_eq!(working_s(true, 30, 3_600), 3_540);
        assert_eq!(working_s(false, 30, 3_600), 3_600);
    }

    #[test]
    fn the_kept_directory_may_be_spelled_as_in_a_shell() {
        for path in ["project", "project/", "./project", "~/project/"] {
            assert_eq!(relative_to_home(path), "project");
        }
        assert_eq!(["~", "~/", "/", "/a"].map(relative_to_home), [".", ".", ".", "/a"]);
    }

    #[test]
    fn an_empty_market_is_explained_with_the_options_of_rent() {
        let text = replace_hint_of_run(MarketShortage::NoOffers.into()).message_with_hint();
        assert!(!text.contains("--rent") && !text.contains("--total"), "{text}");
    }
}
