//! Job objects and `cmd.exe`.

#![allow(unsafe_code)]

use crate::win32::{checked, owned};
use std::{
    env, io,
    os::windows::{
        io::{AsRawHandle as _, OwnedHandle},
        process::{ChildExt as _, CommandExt as _},
    },
    path::PathBuf,
    process::{Child, Command},
    ptr,
};
use windows_sys::Win32::System::{
    JobObjects::{
        AssignProcessToJobObject, CreateJobObjectW, JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE,
        JOBOBJECT_EXTENDED_LIMIT_INFORMATION, JobObjectExtendedLimitInformation,
        SetInformationJobObject, TerminateJobObject,
    },
    Threading::{CREATE_NEW_PROCESS_GROUP, CREATE_SUSPENDED, ResumeThread},
};

#[derive(Debug)]
pub(super) struct Group(OwnedHandle);

impl Group {
    pub(super) fn spawn(command: &mut Command) -> io::Result<(Child, Self)> {
        // SAFETY: Both arguments are optional, and the new handle has no other owner.
        let group = Self(unsafe { owned(CreateJobObjectW(ptr::null(), ptr::null()))? });
        group.set_limits(JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE)?;
        // The child starts suspended, so that it cannot start a process before it is in the job.
        let mut child =
            command.creation_flags(CREATE_NEW_PROCESS_GROUP | CREATE_SUSPENDED).spawn()?;
        // SAFETY: The handles of the job, the process and its thread are open.
        let resumed = unsafe {
            checked(AssignProcessToJobObject(group.0.as_raw_handle(), child.as_raw_handle()))
                .and_then(|()| {
                    checked(
                        (ResumeThread(child.main_thread_handle().as_raw_handle()) != u32::MAX)
                            .into(),
                    )
                })
        };
        if let Err(error) = resumed {
            child.kill().and_then(|()| child.wait()).ok();
            return Err(error);
        }
        Ok((child, group))
    }

    pub(super) fn kill(&self) {
        // SAFETY: The job's handle is open.
        unsafe { TerminateJobObject(self.0.as_raw_handle(), 1) };
    }

    fn set_limits(&self, flags: u32) -> io::Result<()> {
        let mut limits = JOBOBJECT_EXTENDED_LIMIT_INFORMATION::default();
        limits.BasicLimitInformation.LimitFlags = flags;
        // SAFETY: The job's handle is open, and the structure has the type and size of its class.
        checked(unsafe {
            SetInformationJobObject(
                self.0.as_raw_handle(),
                JobObjectExtendedLimitInformation,
                (&raw const limits).cast(),
                size_of_val(&limits) as u32,
            )
        })
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // A command may leave a server running on purpose, as it can on Unix.
        self.set_limits(0).ok();
    }
}

pub(super) fn shell(line: &str) -> Command {
    let mut shell = Command::new(env::var_os("COMSPEC").unwrap_or_else(|| "cmd.exe".into()));
    // `/d` skips the AutoRun commands. With `/s`, only the outermost quotes are removed.
    shell.args(["/d", "/s", "/c"]).raw_arg(format!("\"{line}\""));
    shell
}

pub(super) fn join_words(words: &[&str]) -> Option<String> {
    let quoted = |word: &&str| {
        let is_plain =
            |character: char| character.is_alphanumeric() || r"-_.:\".contains(character);
        // Quotes do not keep `cmd.exe` from expanding the name of a variable between two `%`.
        if word.contains(|of: char| of == '"' || of.is_control()) || word.matches('%').count() > 1 {
            None
        } else if !word.is_empty() && word.chars().all(is_plain) {
            Some((*word).to_owned())
        } else {
            // Backslashes before a quote are halved by the program that receives them.
            let trailing = &word[word.trim_end_matches('\\').len()..];
            Some(format!("\"{word}{trailing}\""))
        }
    };
    Some(words.iter().map(quoted).collect::<Option<Vec<_>>>()?.join(" "))
}

pub(super) fn split_words(line: &str) -> Vec<String> {
    let mut is_quoted = false;
    let words = line.split(|character: char| {
        is_quoted ^= character == '"';
        !is_quoted && character.is_whitespace()
    });
    words.filter(|word| !word.is_empty()).map(|word| word.replace('"', "")).collect()
}

/// Windows has no `python3`, and its own `python.exe` in `WindowsApps` may only open the Microsoft
/// Store. The installer of python.org puts only the launcher `py` on the `PATH` by default.
pub(super) fn python() -> (&'static str, &'static [&'static str]) {
    let path = env::var_os("PATH").unwrap_or_default();
    let directory_of = |program: &str| {
        env::split_paths(&path).find(|directory| directory.join(program).symlink_metadata().is_ok())
    };
    let is_installed = |directory: PathBuf| !directory.ends_with("WindowsApps");
    let uses_launcher =
        !directory_of("python.exe").is_some_and(is_installed) && directory_of("py.exe").is_some();
    (if uses_launcher { "py" } else { "python" }, &["-X", "utf8"])
}
