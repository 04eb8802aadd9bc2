//! The directories in which programs keep a user's files. Callers append their own name.
//!
//! An XDG variable with an absolute path wins on every system. Without one, Linux and macOS use the
//! defaults of the XDG Base Directory Specification. Windows uses `%LOCALAPPDATA%` for all of them,
//! because keys and the identity of a machine must not roam to other machines. Each function returns
//! `None` if the environment names no directory.

use std::{env, path::PathBuf};

/// Returns `$HOME`, or `%USERPROFILE%` on Windows.
#[must_use]
pub fn home() -> Option<PathBuf> {
    let home = env::var_os(if cfg!(windows) { "USERPROFILE" } else { "HOME" })?;
    (!home.is_empty()).then(|| home.into())
}

/// Returns the directory for files that can be downloaded or computed again.
#[must_use]
pub fn cache() -> Option<PathBuf> {
    base("XDG_CACHE_HOME", ".cache", "cache")
}

/// Returns the directory for settings and keys.
#[must_use]
pub fn config() -> Option<PathBuf> {
    base("XDG_CONFIG_HOME", ".config", "config").or_else(|| Some(env::home_dir()?.join(".config")))
}

/// Returns the directory for logs and for the state of running programs.
#[must_use]
pub fn state() -> Option<PathBuf> {
    base("XDG_STATE_HOME", ".local/state", "state")
        .or_else(|| Some(env::home_dir()?.join(".local/state")))
}

/// Returns the directory for installed programs and their data.
#[must_use]
pub fn data() -> Option<PathBuf> {
    base("XDG_DATA_HOME", ".local/share", "data")
}

fn base(variable: &str, unix: &str, windows: &str) -> Option<PathBuf> {
    let named = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    named(variable).or_else(|| {
        if cfg!(windows) {
            let local = named("LOCALAPPDATA").or_else(|| Some(home()?.join(r"AppData\Local")))?;
            Some(local.join("MatrixAI").join(windows))
        } else {
            Some(home()?.join(unix))
        }
    })
}
