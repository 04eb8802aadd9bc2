//! The user's `Run` registry key, whose commands Explorer starts at logon.
#![allow(unsafe_code)]

use super::formats;
use std::{
    env, fs,
    hash::{BuildHasher as _, RandomState},
    io::{self, ErrorKind},
    os::windows::{io::AsRawHandle as _, process::CommandExt as _},
    path::Path,
    process::{Child, Command},
};
use windows_registry::CURRENT_USER;
use windows_sys::Win32::{
    Foundation::{HANDLE_FLAG_INHERIT, SetHandleInformation},
    System::Threading::{
        CREATE_BREAKAWAY_FROM_JOB, CREATE_NEW_PROCESS_GROUP, CREATE_NO_WINDOW, DETACHED_PROCESS,
    },
    UI::WindowsAndMessaging::{GetSystemMetrics, SM_SHUTTINGDOWN},
};

pub(super) const LAUNCHER_SUFFIX: &str = "w.exe";
const RUN: &str = r"Software\Microsoft\Windows\CurrentVersion\Run";
/// The key in which Task Manager records the user's choice for each value of [`RUN`].
const APPROVED: &str = r"Software\Microsoft\Windows\CurrentVersion\Explorer\StartupApproved\Run";

pub(super) fn register(name: &str, program: &str, args: &[&str]) -> io::Result<()> {
    let line = formats::run_command(program, args)?;
    Ok(CURRENT_USER.create(RUN)?.set_string(name, line)?)
}

pub(super) fn unregister(name: &str) -> io::Result<()> {
    for path in [RUN, APPROVED] {
        if CURRENT_USER.open(path).and_then(|key| key.get_type(name)).is_ok() {
            CURRENT_USER.create(path)?.remove_value(name)?;
        }
    }
    Ok(())
}

pub(super) fn is_disabled(name: &str) -> bool {
    // The first byte is 2 for an enabled entry, and 3 for a disabled one.
    let choice = CURRENT_USER.open(APPROVED).and_then(|key| key.get_bytes(name));
    choice.is_ok_and(|choice| choice.first().is_some_and(|state| state & 1 == 1))
}

pub(super) fn is_logging_off() -> bool {
    // SAFETY: The call takes no pointer.
    unsafe { GetSystemMetrics(SM_SHUTTINGDOWN) != 0 }
}

pub(super) fn launcher(program: &[u8]) -> io::Result<Vec<u8>> {
    formats::with_gui_subsystem(program)
}

pub(super) fn spawn_detached(command: &mut Command) -> io::Result<Child> {
    // A child inherits every inheritable handle, even one that is not among its standard streams.
    // Later children still get this process's streams, because `Command` duplicates them.
    for stream in
        [io::stdin().as_raw_handle(), io::stdout().as_raw_handle(), io::stderr().as_raw_handle()]
    {
        // SAFETY: The call changes only a flag of the handle, and fails for an invalid one.
        unsafe { SetHandleInformation(stream, HANDLE_FLAG_INHERIT, 0) };
    }
    // A terminal or an SSH server may end the processes of its job object when it closes. A job
    // that lets no process leave refuses the first attempt.
    let detached = DETACHED_PROCESS | CREATE_NEW_PROCESS_GROUP;
    match command.creation_flags(detached | CREATE_BREAKAWAY_FROM_JOB).spawn() {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            command.creation_flags(detached).spawn()
        }
        spawned => spawned,
    }
}

pub(super) fn hide_console(command: &mut Command) {
    command.creation_flags(CREATE_NO_WINDOW);
}

pub(super) fn remove_executable(file: &Path) -> io::Result<()> {
    let own = env::current_exe().and_then(fs::canonicalize);
    if own.ok() == Some(fs::canonicalize(file)?) {
        return match file.parent() {
            Some(directory) => self_replace::self_delete_outside_path(directory),
            None => self_replace::self_delete(),
        };
    }
    fs::remove_file(file).or_else(|error| {
        let name = format!("matrixai-{:016x}.removed", RandomState::new().hash_one(file));
        fs::rename(file, env::temp_dir().join(name)).map_err(|_| error)
    })
}
