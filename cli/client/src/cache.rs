//! The location of disposable cached data, such as which coordinator answered last.

use std::path::PathBuf;

/// Returns the user's cache directory for `matrixai`.
pub(crate) fn cache_dir() -> Option<PathBuf> {
    let named =
        |variable| std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let cache = named("XDG_CACHE_HOME").or_else(|| Some(named("HOME")?.join(".cache")))?;
    Some(cache.join("matrixai"))
}
