//! Launch agents, which launchd loads from the user's library at login.

use super::formats;
use std::{
    env, fs,
    io::{self, ErrorKind},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command},
};

pub(super) const LAUNCHER_SUFFIX: &str = "";

pub(super) fn register(name: &str, program: &str, args: &[&str]) -> io::Result<()> {
    let file = property_list(name)?;
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(file, formats::launch_agent(name, program, args))
}

pub(super) fn unregister(name: &str) -> io::Result<()> {
    match fs::remove_file(property_list(name)?) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

pub(super) const fn is_disabled(_: &str) -> bool {
    false
}

pub(super) const fn is_logging_off() -> bool {
    false
}

pub(super) fn launcher(program: &[u8]) -> io::Result<Vec<u8>> {
    Ok(program.to_vec())
}

pub(super) fn spawn_detached(command: &mut Command) -> io::Result<Child> {
    // A terminal signals only its foreground process group, and a shell only its own jobs.
    command.process_group(0).spawn()
}

pub(super) const fn hide_console(_: &mut Command) {}

pub(super) fn remove_executable(file: &Path) -> io::Result<()> {
    fs::remove_file(file)
}

fn property_list(name: &str) -> io::Result<PathBuf> {
    let home = env::home_dir().ok_or_else(|| io::Error::other("the user has no home directory"))?;
    Ok(home.join(format!("Library/LaunchAgents/{name}.plist")))
}
