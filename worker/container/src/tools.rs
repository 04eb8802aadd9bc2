//! Finds and runs the host programs that containers need.

use std::{
    io,
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::{Command, Stdio},
};

/// The directories searched after `PATH`, which lacks `sbin` for ordinary users.
const FALLBACK_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns the path of an executable.
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let own = std::env::var_os("PATH").unwrap_or_default();
    let mut files = std::env::split_paths(&own)
        .chain(std::env::split_paths(FALLBACK_PATH))
        .map(|dir| dir.join(name));
    files.find(|file| {
        file.is_absolute()
            && file
                .metadata()
                .is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
    })
}

/// Runs a command and returns its standard output. If the command fails, the error contains its
/// standard error.
pub(crate) fn run_for_output(command: &mut Command) -> io::Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let result = command.stdin(Stdio::null()).output().map_err(crate::error_context(&name))?;
    if result.status.success() {
        return Ok(String::from_utf8_lossy(&result.stdout).into_owned());
    }
    Err(io::Error::other(format!("{name}: {}", String::from_utf8_lossy(&result.stderr).trim())))
}
