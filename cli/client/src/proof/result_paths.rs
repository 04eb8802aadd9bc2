//! The paths of a task's output files in the receipt of a verified program.

use matrixai_platform::names::{LocalNames, NameRules};
use std::path::Path;

/// Returns the local paths below `directory` for a task's output paths, which must stay inside it.
///
/// A name that this system cannot hold gets a substitute. A receipt may have been made on another
/// system, so that system's substitutes are used if the directory has all of them.
pub fn result_paths(directory: &Path, paths: &[String]) -> Vec<String> {
    let on = |rules| {
        let mut names = LocalNames::in_empty_directory(rules);
        paths.iter().map(|path| names.local_path(path)).collect::<Vec<_>>()
    };
    let is_present = |local: &Vec<String>| {
        NameRules::LOCAL.check_paths(local.iter().map(String::as_str)).is_ok()
            && local.iter().all(|path| directory.join(path).is_file())
    };
    let systems = [NameRules::LOCAL, NameRules::Windows, NameRules::MacOs];
    systems.into_iter().map(on).find(is_present).unwrap_or_else(|| on(NameRules::LOCAL))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_from_windows_is_read_with_its_substitutes() {
        let (directory, paths) = (tempfile::tempdir().unwrap(), ["a:b", "c"].map(str::to_owned));
        assert_eq!(result_paths(directory.path(), &paths), paths);
        let saved = paths.clone().map(|name| NameRules::Windows.local_name(&name));
        saved.iter().for_each(|name| std::fs::write(directory.path().join(name), "").unwrap());
        assert_eq!(result_paths(directory.path(), &paths), saved);
        assert_ne!(saved, paths);
    }
}
