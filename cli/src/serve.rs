//! The two verbs that run for long: a coordinator and a worker.

mod checking;
mod telling;

use crate::{
    args::{CoordinatorArgs, CoordinatorVerb, WorkerArgs},
    error::{CliError, Code, Result},
    keys,
    output::{self, Format},
};
use matrixai_transport::settings::ConfigError;
use matrixai_worker::StoredIdentity;
use serde_json::json;
use std::{
    error::Error,
    io::{self, Read as _},
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::Command,
    time::Duration,
};

/// How often it is tried whether there is room on a disk.
const ROOM_EVERY: Duration = Duration::from_secs(2);
/// What is said of a machine that would belong to nobody.
const NOBODYS: &str = "--owner KEYFILE is missing: the machine belongs to no account yet, and its first start needs the key file of the one that \
     is to have it and what it earns (`matrixai account new --key KEYFILE` makes one), or else its id (--owner-account ID)";
/// The log of a detached worker begins anew once it has so many bytes, which is looked at so often.
const LOG_BYTES_MAX: i64 = 16 << 20;
const LOG_LOOK_EVERY: Duration = Duration::from_secs(60);
/// The variable of a process that is to wait for so long before it begins.
const WAITS: &str = "MATRIXAI_WAITS_FOR_ROOM";

/// Runs a coordinator until it is told to stop, or tells the node key of its folder.
pub(crate) fn coordinator(args: &CoordinatorArgs, ca: Option<&PathBuf>, format: Format) -> Result<()> {
    match &args.verb {
        Some(CoordinatorVerb::Settings) => {
            output::raw(matrixai_coordinator::DEFAULTS.as_bytes());
            return Ok(());
        }
        Some(CoordinatorVerb::Key { data }) => {
            let key = matrixai_coordinator::node_key(data);
            let key = hex::encode(key.map_err(|error| CliError::new(Code::Local, error.to_string()))?);
            output::show(format, &json!({ "node_key": key }), || key.clone());
            return Ok(());
        }
        None => {}
    }
    let mut flags = Vec::new();
    push_path(&mut flags, "tls.cert", args.tls_cert.as_ref());
    push_path(&mut flags, "tls.key", args.tls_key.as_ref());
    push_path(&mut flags, "tls.ca", ca);
    push_path(&mut flags, "data", args.data.as_ref());
    push(&mut flags, "listen.grpc", args.grpc.clone());
    push(&mut flags, "listen.web", args.web.clone());
    if !args.join.is_empty() {
        push(&mut flags, "join", Some(args.join.join(",")));
    }
    if !args.introduce.is_empty() {
        push(&mut flags, "introduce", Some(args.introduce.join(",")));
    }
    let config =
        matrixai_coordinator::Config::load(args.config.as_deref(), &flags).map_err(|error| wrong_setting(&error))?;
    if let Err(error) = matrixai_coordinator::memory::keep() {
        output::note(&format!("begin again as a process that keeps its memory: {error}; it goes on, slower"));
    }
    if args.exit_with_parent {
        end_with_input();
    }
    wait_for_room();
    ended(matrixai_coordinator::run(config))
}

/// A process that did not find room when it was started last waits before it looks again.
fn wait_for_room() {
    if std::env::var_os(WAITS).is_some() {
        std::thread::sleep(ROOM_EVERY);
    }
}

/// How it ended. One that could not start on a full disk tries it again, as a new process, until there is room.
fn ended<E: Error + 'static>(run: std::result::Result<(), E>) -> Result<()> {
    let Err(error) = run else { return Ok(()) };
    let failure = CliError::new(Code::Local, error.to_string());
    if !is_for_room(&error) {
        return Err(failure);
    }
    output::note(&format!("{failure}: it waits until there is room"));
    // The new process waits, and not this one, which no longer ends when it is told to. This comes back only if that cannot be started.
    let error = Command::new("/proc/self/exe").args(std::env::args_os().skip(1)).env(WAITS, "1").exec();
    Err(CliError::local("start again", error))
}

/// Whether the disk was full.
fn is_for_room(error: &(dyn Error + 'static)) -> bool {
    let full = |kind| matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    error.downcast_ref::<io::Error>().is_some_and(|error| full(error.kind())) || error.source().is_some_and(is_for_room)
}

/// Runs a worker until it is told to stop, or tells a running one something.
pub(crate) fn worker(args: &WorkerArgs, ca: Option<&PathBuf>, format: Format) -> Result<()> {
    if let Some(verb) = &args.verb {
        return telling::run(verb, ca, format);
    }
    let mut flags = Vec::new();
    push_path(&mut flags, "data", args.data.as_ref());
    push_path(&mut flags, "tls.ca", ca);
    push_path(&mut flags, "owner_key", args.owner.as_ref());
    push(&mut flags, "owner_account", args.owner_account.clone());
    push(&mut flags, "invitation", args.invitation.clone());
    push(&mut flags, "cpu_limit", args.cpu_limit.map(|limit| limit.to_string()));
    push(&mut flags, "gpu_limit", args.gpu_limit.map(|limit| limit.to_string()));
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
    let config =
        matrixai_worker::Config::load(args.config.as_deref(), &flags).map_err(|error| wrong_setting(&error))?;
    let known = StoredIdentity::read(&config.data).map_err(|error| CliError::new(Code::Local, error.to_string()))?;
    let is_invited = !config.owner_account.is_empty() || matrixai_worker::is_invited(&config.data);
    if config.owner_key.as_os_str().is_empty() && !known.enrolled && !is_invited {
        return Err(CliError::usage(NOBODYS));
    }
    if !known.enrolled && keys::is_locked(&config.owner_key) {
        return Err(CliError::usage(
            "--owner: a worker asks for no password: name the account with --owner-account ID",
        ));
    }
    if args.detached {
        detach();
    }
    if args.exit_with_parent {
        end_with_input();
    }
    wait_for_room();
    ended(matrixai_worker::run(matrixai_worker::Config { block_check: Some(checking::new), ..config }))
}

/// The options that stand for settings, by the settings' names.
const OPTIONS: [(&str, &str); 19] = [
    ("cores", "--cores"),
    ("cpu_limit", "--cpu-limit"),
    ("data", "--data FOLDER"),
    ("gpu_limit", "--gpu-limit"),
    ("host", "--host"),
    ("introduce", "--introduce"),
    ("invitation", "--invitation"),
    ("join", "--join HOST:PORT"),
    ("listen.grpc", "--grpc"),
    ("listen.web", "--web"),
    ("owner_account", "--owner-account"),
    ("owner_key", "--owner"),
    ("programs", "--programs"),
    ("region", "--region"),
    ("resources", "--resources"),
    ("task_gpus", "--task-gpus"),
    ("tls.ca", "--tls-ca"),
    ("tls.cert", "--tls-cert"),
    ("tls.key", "--tls-key"),
];

/// What is wrong with the settings, by the option with which it is put right.
pub(crate) fn wrong_setting(error: &ConfigError) -> CliError {
    let ConfigError::Value { key, what } = error else { return CliError::usage(error.to_string()) };
    match OPTIONS.iter().find(|(setting, _)| setting == key) {
        Some((_, option)) if what.starts_with("is ") => CliError::usage(format!("{option} {what}")),
        Some((_, option)) => CliError::usage(format!("{option}: {what}")),
        None => CliError::usage(error.to_string()),
    }
}

fn push(flags: &mut Vec<(&'static str, String)>, key: &'static str, value: Option<String>) {
    flags.extend(value.map(|value| (key, value)));
}

fn push_path(flags: &mut Vec<(&'static str, String)>, key: &'static str, path: Option<&PathBuf>) {
    push(flags, key, path.map(|path| path.display().to_string()));
}

/// Lets this process outlive its terminal, and empties its log now and then, since nobody else does.
fn detach() {
    // It fails for a process that leads a session already.
    rustix::process::setsid().ok();
    std::thread::spawn(|| {
        loop {
            if rustix::fs::fstat(io::stderr()).is_ok_and(|log| log.st_size > LOG_BYTES_MAX) {
                rustix::fs::ftruncate(io::stderr(), 0).ok();
            }
            std::thread::sleep(LOG_LOOK_EVERY);
        }
    });
}

/// Ends this process when its standard input closes: the parent holds the other end, so a child never outlives it.
/// Ending at once is safe: whatever was acknowledged is on disk.
pub(crate) fn end_with_input() {
    std::thread::spawn(|| {
        let mut sink = [0; 64];
        while matches!(std::io::stdin().read(&mut sink), Ok(read) if read > 0) {}
        std::process::exit(0);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_setting_is_named_by_its_option() {
        let says = |key, what: &str| wrong_setting(&ConfigError::Value { key, what: what.to_owned() }).message;
        assert_eq!(says("join", "is missing: HOST:PORT"), "--join HOST:PORT is missing: HOST:PORT");
        assert_eq!(says("cpu_limit", "0 is too little"), "--cpu-limit: 0 is too little");
        assert_eq!(says("log.level", "x"), "configuration key log.level: x");
        assert!(OPTIONS.is_sorted());
    }
}
