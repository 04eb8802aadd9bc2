//! Child processes that can be killed together with their descendants, and the system's shell.

#[cfg_attr(unix, path = "children/unix.rs")]
#[cfg_attr(windows, path = "children/windows.rs")]
mod system;

use std::{
    io,
    process::{Child, Command},
};

/// A child process and its descendants: a process group on Unix, and a job object on Windows.
///
/// Dropping this value leaves the processes running. If this program dies while it has the value,
/// Windows kills them, and Unix does not.
#[derive(Debug)]
pub struct ProcessGroup(system::Group);

impl ProcessGroup {
    /// Starts a child in a new group, which does not receive the terminal's Ctrl-C.
    ///
    /// # Errors
    /// Fails like [`Command::spawn`].
    pub fn spawn(command: &mut Command) -> io::Result<(Child, Self)> {
        system::Group::spawn(command).map(|(child, group)| (child, Self(group)))
    }

    /// Kills the processes of the group that are still running. The caller still has to wait for the
    /// child.
    pub fn kill(&self) {
        self.0.kill();
    }
}

/// Returns a command that runs a command line with `/bin/sh`, or with `cmd.exe` on Windows.
#[must_use]
pub fn shell(line: &str) -> Command {
    system::shell(line)
}

/// Joins a program and its arguments into a line for [`shell`]. Returns `None` if the shell has no
/// notation for one of them.
#[must_use]
pub fn join_words(words: &[&str]) -> Option<String> {
    system::join_words(words)
}

/// Splits a line for [`shell`] into its words, without expanding anything. A malformed line has none.
#[must_use]
pub fn split_words(line: &str) -> Vec<String> {
    system::split_words(line)
}

/// Returns the program and the options that start the user's Python 3 with standard streams in UTF-8.
#[must_use]
pub fn python() -> (&'static str, &'static [&'static str]) {
    system::python()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::{
        io::{BufRead as _, BufReader, Read as _},
        process::Stdio,
    };

    #[test]
    fn killing_a_group_also_ends_the_descendants() {
        // The grandchild keeps the output open for as long as its input is open.
        let line = if cfg!(windows) {
            r#"cmd /d /c "echo started& set /p line=""#
        } else {
            "sh -c 'echo started; cat'; true"
        };
        let mut command = shell(line);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let (mut child, group) = ProcessGroup::spawn(&mut command).unwrap();
        let (mut output, mut text) = (BufReader::new(child.stdout.take().unwrap()), String::new());
        output.read_line(&mut text).unwrap();
        assert_eq!(text.trim(), "started");
        group.kill();
        output.read_to_string(&mut text).unwrap();
        assert!(!child.wait().unwrap().success());
    }

    #[test]
    fn joined_words_are_split_again() {
        let words = ["python", r"my files\a&b.py", "it's"];
        assert_eq!(split_words(&join_words(&words).unwrap()), words);
        assert_eq!(join_words(&["a\0"]), None);
    }
}
