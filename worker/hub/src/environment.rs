//! Reads the environment variables that configure Hugging Face's own tools, with the same meanings.

use std::{env, fs, path::PathBuf, time::Duration};

/// The default and maximum read timeouts, in seconds.
const READ_TIMEOUT_S: u64 = 30;
const READ_TIMEOUT_S_MAX: u64 = 3600;

/// Returns the cache directory: `HF_HUB_CACHE`, or else `hub` in `HF_HOME`, which defaults to
/// `~/.cache/huggingface`.
#[must_use]
pub fn user_cache() -> PathBuf {
    path("HF_HUB_CACHE")
        .or_else(|| path("HUGGINGFACE_HUB_CACHE"))
        .unwrap_or_else(|| home().join("hub"))
}

/// Returns `HF_ENDPOINT`, or the address of the Hugging Face Hub if it is not set.
#[must_use]
pub fn user_endpoint() -> String {
    text("HF_ENDPOINT").unwrap_or_else(|| "https://huggingface.co".to_owned())
}

/// Returns the access token from `HF_TOKEN`, or the one that `hf auth login` has saved.
pub(crate) fn user_token() -> Option<String> {
    let token = text("HF_TOKEN").or_else(|| {
        fs::read_to_string(path("HF_TOKEN_PATH").unwrap_or_else(|| home().join("token"))).ok()
    })?;
    Some(token.trim().to_owned()).filter(|token| !token.is_empty())
}

pub(crate) fn is_offline() -> bool {
    text("HF_HUB_OFFLINE")
        .is_some_and(|value| ["1", "true", "yes", "on"].contains(&value.to_lowercase().as_str()))
}

/// Returns the read timeout. It is configurable because a mirror that must first fetch a file takes
/// longer to respond than the Hub.
pub(crate) fn read_timeout() -> Duration {
    let seconds = text("HF_HUB_DOWNLOAD_TIMEOUT").and_then(|seconds| seconds.parse().ok());
    Duration::from_secs(seconds.unwrap_or(READ_TIMEOUT_S).clamp(1, READ_TIMEOUT_S_MAX))
}

fn home() -> PathBuf {
    let caches = || {
        path("XDG_CACHE_HOME").unwrap_or_else(|| env::home_dir().unwrap_or_default().join(".cache"))
    };
    path("HF_HOME").unwrap_or_else(|| caches().join("huggingface"))
}

fn text(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

fn path(name: &str) -> Option<PathBuf> {
    let path = PathBuf::from(env::var_os(name).filter(|value| !value.is_empty())?);
    Some(match (path.strip_prefix("~"), env::home_dir()) {
        (Ok(rest), Some(home)) => home.join(rest),
        _ => path,
    })
}
