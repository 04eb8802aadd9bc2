//! Long-running processes on Windows.
#![allow(unsafe_code)]

use std::{
    fs::File,
    io,
    os::windows::{io::AsHandle as _, process::CommandExt as _},
    path::Path,
    process::Command,
};
use windows_sys::Win32::System::{Console::FreeConsole, Threading::CREATE_NEW_PROCESS_GROUP};

pub(super) fn restart(_: &[(&str, &str)]) -> io::Error {
    io::ErrorKind::Unsupported.into()
}

pub(super) fn detach() {
    // SAFETY: The call has no arguments, and fails harmlessly if the process has no console.
    unsafe { FreeConsole() };
}

pub(super) fn standard_error() -> io::Result<File> {
    io::stderr().as_handle().try_clone_to_owned().map(File::from)
}

pub(super) fn shield_from_ctrl_c(command: &mut Command) {
    command.creation_flags(CREATE_NEW_PROCESS_GROUP);
}

pub(super) const fn give_to_owner(_: &Path, _: &File) -> io::Result<()> {
    Ok(())
}
