//! Reads the parent process on Windows and macOS.

use std::{ffi::OsString, path::PathBuf};
use sysinfo::{ProcessRefreshKind, ProcessesToUpdate, System, UpdateKind};

pub(super) fn parent_client() -> Option<(PathBuf, Vec<OsString>)> {
    let (mut system, own) = (System::new().ok()?, sysinfo::get_current_pid().ok()?);
    let wanted =
        ProcessRefreshKind::nothing().with_exe(UpdateKind::Always).with_cmd(UpdateKind::Always);
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[own]), false, wanted);
    let parent = system.process(own)?.parent()?;
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[parent]), false, wanted);
    let parent = system.process(parent)?;
    let program = parent.exe()?;
    let is_client = program.file_stem()?.eq_ignore_ascii_case("ssh");
    is_client.then(|| (program.to_owned(), parent.cmd().iter().skip(1).cloned().collect()))
}
