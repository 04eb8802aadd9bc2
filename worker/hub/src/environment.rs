//! The variables by which people set up Hugging Face's own tools, with the same meanings.

use std::{env, fs, path::PathBuf, time::Duration};

/// How long a hub may stay silent, seconds: by default, and at most.
const SILENCE_S: u64 = 30;
const SILENCE_S_MAX: u64 = 3600;

/// `HF_HUB_CACHE`, or `hub` in `HF_HOME`, which is `~/.cache/huggingface` by default.
#[must_use]
pub fn user_cache() -> PathBuf {
    path("HF_HUB_CACHE").or_else(|| path("HUGGINGFACE_HUB_CACHE")).unwrap_or_else(|| home().join("hub"))
}

/// `HF_ENDPOINT`, or Hugging Face's hub.
#[must_use]
pub fn user_endpoint() -> String {
    text("HF_ENDPOINT").unwrap_or_else(|| "https://huggingface.co".to_owned())
}

/// `HF_TOKEN`, or the one that `hf auth login` has saved.
pub(crate) fn user_token() -> Option<String> {
    let token = text("HF_TOKEN")
        .or_else(|| fs::read_to_string(path("HF_TOKEN_PATH").unwrap_or_else(|| home().join("token"))).ok())?;
    Some(token.trim().to_owned()).filter(|token| !token.is_empty())
}

pub(crate) fn is_offline() -> bool {
    text("HF_HUB_OFFLINE").is_some_and(|value| ["1", "true", "yes", "on"].contains(&value.to_lowercase().as_str()))
}

/// A mirror that has to fetch a file first is silent for longer than the hub.
pub(crate) fn silence() -> Duration {
    let seconds = text("HF_HUB_DOWNLOAD_TIMEOUT").and_then(|seconds| seconds.parse().ok());
    Duration::from_secs(seconds.unwrap_or(SILENCE_S).clamp(1, SILENCE_S_MAX))
}

fn home() -> PathBuf {
    let caches = || path("XDG_CACHE_HOME").unwrap_or_else(|| env::home_dir().unwrap_or_default().join(".cache"));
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
