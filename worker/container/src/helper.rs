//! Helper processes for operations that enter namespaces. Each helper is the embedding program
//! re-executed with a hidden subcommand.

use crate::{
    IdMap,
    ids::{self, HELPER_SUBCOMMAND},
    layer_cache, remove,
};
use std::{
    io::{self, Read as _},
    path::Path,
    process::{Command, ExitCode},
};

/// Returns the command that runs the shim for the container described in the file `blueprint`. The
/// shim waits for one byte on its standard input and then passes that stream to the container. The
/// container also inherits standard output and standard error, where the shim reports why it
/// exited.
pub fn shim_command(blueprint: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command
        .args([HELPER_SUBCOMMAND, "keep"])
        .arg(blueprint)
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command
}

/// Runs the helper operation named by the arguments after [`HELPER_SUBCOMMAND`].
///
/// # Errors
/// Returns a human-readable description of the failure.
pub fn run() -> io::Result<ExitCode> {
    let args: Vec<String> =
        std::env::args_os().skip(2).map(|arg| arg.to_string_lossy().into_owned()).collect();
    let enter = |map: &str| serde_json::from_str::<IdMap>(map)?.enter();
    let done = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["keep", blueprint] => return crate::shim::run_outer(Path::new(blueprint)),
        ["hold", blueprint] => return crate::shim::run_inner(Path::new(blueprint)),
        ["map", process, users, groups] => ids::map_from_outside(process, users, groups),
        ["unpack", map, dir, diff_id, bytes_max] => {
            enter(map).and_then(|()| layer_cache::unpack_input(Path::new(dir), diff_id, bytes_max))
        }
        ["remove", map, dir] => enter(map).and_then(|()| remove::remove_own(Path::new(dir))),
        ["wait"] => io::stdin().read_to_end(&mut Vec::new()).map(drop),
        _ => Err(io::Error::other("this subcommand is for the worker's internal use only")),
    };
    done.map(|()| ExitCode::SUCCESS)
}
