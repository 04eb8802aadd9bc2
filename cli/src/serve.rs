//! The subcommands that run a network's processes: `coordinator` and `worker`.

mod all_gpus;
mod block_check;
mod control;
#[cfg(coordinator)]
pub(crate) mod coordinator;
mod joining;
mod status;

pub(crate) use joining::GlobalOptions;

use crate::{
    args::WorkerArgs,
    keys,
    output::{self, Format},
    stdin::exit_when_stdin_closes,
};
use matrixai_client::{Error, ErrorKind, Result};
use matrixai_platform::daemon;
use matrixai_transport::settings::ConfigError;
use matrixai_worker::{Config as WorkerConfig, StoredIdentity};
use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The interval between attempts to start the server while the disk is full.
const DISK_FULL_RETRY: Duration = Duration::from_secs(2);
/// The error message for a worker's first start without an owner's key.
const NO_OWNER: &str = "--owner KEYFILE is missing: the machine belongs to no account yet. At the \
                        first start, give the key file of the account that will own the machine \
                        and receive its earnings (`matrixai account new --key KEYFILE` creates \
                        one), or that account's id (--owner-account ID)";
/// A detached worker's log is truncated once it exceeds this size, which is checked at the interval
/// below.
const LOG_BYTES_MAX: u64 = 16 << 20;
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The environment variable that tells a re-executed process to wait for `DISK_FULL_RETRY` before
/// starting.
const DISK_FULL_ENV: &str = "MATRIXAI_WAITS_FOR_ROOM";
/// A worker with less memory than this restarts itself with `FRUGAL_ALLOCATOR`.
const SCARCE_MEMORY_BYTES: u64 = 2 << 30;
/// The settings with which mimalloc returns freed memory at once and uses no huge pages. The
/// allocator reads them only when the process starts.
const FRUGAL_ALLOCATOR: [(&str, &str); 2] =
    [("MIMALLOC_PURGE_DELAY", "0"), ("MIMALLOC_ALLOW_THP", "0")];

/// Sleeps before startup if the previous attempt failed on a full disk.
fn delay_after_disk_full() {
    if std::env::var_os(DISK_FULL_ENV).is_some() {
        std::thread::sleep(DISK_FULL_RETRY);
    }
}

/// Converts a server's exit into the CLI's result. If the disk was full, the process re-executes
/// itself until it can start, on systems that allow that.
fn handle_exit<E: std::error::Error + 'static>(run: std::result::Result<(), E>) -> Result<()> {
    let Err(error) = run else { return Ok(()) };
    let failure = Error::new(ErrorKind::Local, error.to_string());
    if !is_disk_full(&error) || !daemon::CAN_RESTART {
        return Err(failure);
    }
    output::note(&format!("{failure}: waiting until there is free disk space"));
    // The new process does the waiting, because this one no longer reacts to termination signals.
    Err(Error::local("restart", daemon::restart(&[(DISK_FULL_ENV, "1")])))
}

/// Whether an error or one of its sources is a full disk or an exceeded quota.
fn is_disk_full(error: &(dyn std::error::Error + 'static)) -> bool {
    let full = |kind| matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    error.downcast_ref::<io::Error>().is_some_and(|error| full(error.kind()))
        || error.source().is_some_and(is_disk_full)
}

/// Runs a worker until it is stopped, or sends a control subcommand to a running one.
pub(crate) fn worker(args: &WorkerArgs, options: &GlobalOptions, format: Format) -> Result<()> {
    let ca = options.tls_ca.as_ref();
    if let Some(subcommand) = &args.verb {
        return control::run(subcommand, ca, format);
    }
    let mut flags = Vec::new();
    push_path(&mut flags, "data", args.data.as_ref());
    push_path(&mut flags, "tls.ca", ca);
    push_path(&mut flags, "owner_key", args.owner.as_ref());
    push(&mut flags, "owner_account", args.owner_account.clone());
    push(&mut flags, "invitation", args.invitation.clone());
    push(&mut flags, "cpu_limit", args.cpu_limit.map(|limit| limit.to_string()));
    push(&mut flags, "gpu_limit", args.gpu_limit.map(|limit| limit.to_string()));
    push(&mut flags, "device", args.device.clone());
    push(&mut flags, "region", args.region.clone());
    push(&mut flags, "cores", args.cores.map(|cores| cores.to_string()));
    push(&mut flags, "task_gpus", args.task_gpus.clone());
    push(&mut flags, "resources", args.resources.clone());
    push(&mut flags, "host", args.host.clone());
    push(&mut flags, "programs", args.programs.clone());
    push(&mut flags, "telemetry.metrics", args.metrics.clone());
    push(&mut flags, "containers.whose", args.containers.clone());
    push(&mut flags, "containers.internet", args.internet.clone());
    if !args.join.is_empty() {
        push(&mut flags, "join", Some(args.join.join(",")));
    }
    let mut config = WorkerConfig::merge(args.config.as_deref(), &flags).map_err(|error| {
        args.config.as_deref().and_then(damaged_settings).unwrap_or_else(|| config_error(&error))
    })?;
    let member = all_gpus::Member::of_this_process();
    if let Some(member) = member {
        config = member.narrow(config);
    } else if all_gpus::is_wanted(&config) {
        let members = all_gpus::members(&config, |config| complete(config, options).map(drop))?;
        args.detached.then(detach);
        args.exit_with_parent.then(exit_when_stdin_closes);
        return all_gpus::supervise(&members);
    }
    let ((config, note), is_member) = (complete(config, options)?, member.is_some());
    save_memory_if_scarce();
    if args.detached && !is_member {
        detach();
    }
    if args.exit_with_parent || is_member {
        exit_when_stdin_closes();
    }
    delay_after_disk_full();
    if let Some(note) = note {
        output::note(&note);
    }
    handle_exit(matrixai_worker::run(WorkerConfig {
        block_check: Some(block_check::new),
        ..config
    }))
}

/// Completes and validates the settings of one worker. Also returns a note on the context that it
/// uses, if any.
fn complete(
    mut config: WorkerConfig,
    options: &GlobalOptions,
) -> Result<(WorkerConfig, Option<String>)> {
    let known = StoredIdentity::read(&config.data)
        .map_err(|error| Error::new(ErrorKind::Local, error.to_string()))?;
    // Without a data directory, the validation below fails and nothing may be written.
    let has_data = !config.data.as_os_str().is_empty();
    let note = if has_data { joining::apply(&mut config, &known, options)? } else { None };
    let config = config.complete().map_err(|error| config_error(&error))?;
    if !joining::has_owner(&config, &known) {
        return Err(Error::usage(NO_OWNER));
    }
    if !known.enrolled && keys::is_locked(&config.owner_key) {
        return Err(Error::usage(format!(
            "--owner: a worker cannot use the password-protected key {}; give the account with \
             --owner-account ID instead",
            config.owner_key.display()
        )));
    }
    Ok((config, note))
}

/// Re-executes a worker that has little memory with a frugal allocator, whose defaults retain
/// about 100 MB. Variables that the owner has set are kept.
fn save_memory_if_scarce() {
    let unset = FRUGAL_ALLOCATOR.into_iter().filter(|(name, _)| std::env::var_os(name).is_none());
    let unset: Vec<_> = unset.collect();
    if unset.is_empty()
        || !daemon::CAN_RESTART
        || !(1..SCARCE_MEMORY_BYTES).contains(&matrixai_platform::memory::total_bytes())
    {
        return;
    }
    let error = daemon::restart(&unset);
    output::note(&format!("cannot restart with the allocator set to save memory: {error}"));
}

/// The command-line option for each setting that has one, sorted by setting name.
const OPTIONS: &[(&str, &str)] = &[
    ("advertise", "--advertise"),
    ("chain.url", "--chain-url"),
    ("cores", "--cores"),
    ("cpu_limit", "--cpu-limit"),
    ("data", "--data FOLDER"),
    ("device", "--device"),
    ("gpu_limit", "--gpu-limit"),
    ("host", "--host"),
    ("introduce", "--members-from"),
    ("invitation", "--invitation"),
    ("join", "--join HOST:PORT"),
    ("listen.grpc", "--grpc"),
    ("listen.web", "--web"),
    ("new_cluster", "--new-cluster"),
    ("owner_account", "--owner-account"),
    ("owner_key", "--owner"),
    ("programs", "--programs"),
    ("public.grpc", "--public-grpc"),
    ("public.url", "--public-url"),
    ("public.web_cert", "--web-cert"),
    ("public.web_key", "--web-key"),
    ("region", "--region"),
    ("resources", "--resources"),
    ("task_gpus", "--task-gpus"),
    ("tls.ca", "--tls-ca"),
    ("tls.cert", "--tls-cert"),
    ("tls.key", "--tls-key"),
    ("token", "--token"),
];

/// Converts a configuration error into one that names the command-line option to correct.
pub(crate) fn config_error(error: &ConfigError) -> Error {
    let ConfigError::Value { key, what } = error else { return Error::usage(error.to_string()) };
    match OPTIONS.iter().find(|(setting, _)| setting == key) {
        Some((_, option)) if what.starts_with("is ") => Error::usage(format!("{option} {what}")),
        Some((_, option)) => Error::usage(format!("{option}: {what}")),
        None => Error::usage(error.to_string()),
    }
}

/// Returns the error for a worker's settings file that contains zero bytes, for which the TOML
/// parser's message is unreadable.
pub(crate) fn damaged_settings(file: &Path) -> Option<Error> {
    let bytes = file.is_file().then(|| std::fs::read(file).ok())??;
    let problem = match bytes.as_slice() {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
            "is encoded as UTF-16: open it in an editor, and save it with the encoding UTF-8"
        }
        other if other.contains(&0) => {
            "contains zero bytes, probably after a power loss: restore it from a backup. If \
             `share` wrote it, you can instead delete it and paste the command from the page Share \
             a device again, which resets the settings and keeps the machine's key"
        }
        _ => return None,
    };
    Some(Error::usage(format!("the settings file {} {problem}", file.display())))
}

fn push(flags: &mut Vec<(&'static str, String)>, key: &'static str, value: Option<String>) {
    flags.extend(value.map(|value| (key, value)));
}

fn push_path(flags: &mut Vec<(&'static str, String)>, key: &'static str, path: Option<&PathBuf>) {
    push(flags, key, path.map(|path| path.display().to_string()));
}

/// Detaches this process from its terminal, and periodically truncates its log because nothing else
/// rotates it.
fn detach() {
    daemon::detach();
    std::thread::spawn(|| {
        loop {
            daemon::truncate_log(LOG_BYTES_MAX);
            std::thread::sleep(LOG_CHECK_INTERVAL);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_setting_is_named_by_its_option() {
        let message = |key, what: &str| {
            config_error(&ConfigError::Value { key, what: what.to_owned() }).message_with_hint()
        };
        assert_eq!(
            message("join", "is missing: HOST:PORT"),
            "--join HOST:PORT is missing: HOST:PORT"
        );
        assert_eq!(message("cpu_limit", "0 is too little"), "--cpu-limit: 0 is too little");
        assert_eq!(message("log.level", "x"), "configuration key log.level: x");
        assert!(OPTIONS.is_sorted());
    }
}
