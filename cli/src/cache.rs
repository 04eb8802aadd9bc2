//! Where the program keeps what it can do without, such as the coordinator that last answered.

use std::path::PathBuf;

/// The user's cache folder for this program.
pub(crate) fn cache_folder() -> Option<PathBuf> {
    let named = |variable| std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let cache = named("XDG_CACHE_HOME").or_else(|| Some(named("HOME")?.join(".cache")))?;
    Some(cache.join("matrixai"))
}
