//! Process groups and the shell on Linux and macOS.

use rustix::process::{Pid, Signal, kill_process_group};
use std::{
    io,
    os::unix::process::CommandExt as _,
    process::{Child, Command},
};

#[derive(Debug)]
pub(super) struct Group(Pid);

impl Group {
    pub(super) fn spawn(command: &mut Command) -> io::Result<(Child, Self)> {
        let child = command.process_group(0).spawn()?;
        let group = Self(Pid::from_child(&child));
        Ok((child, group))
    }

    pub(super) fn kill(&self) {
        // The group may have ended by now.
        kill_process_group(self.0, Signal::KILL).ok();
    }
}

pub(super) fn shell(line: &str) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell.arg0("sh").args(["-c", line]);
    shell
}

pub(super) fn join_words(words: &[&str]) -> Option<String> {
    shlex::try_join(words.iter().copied()).ok()
}

pub(super) fn split_words(line: &str) -> Vec<String> {
    shlex::split(line).unwrap_or_default()
}

pub(super) fn python() -> (&'static str, &'static [&'static str]) {
    ("python3", &[])
}
