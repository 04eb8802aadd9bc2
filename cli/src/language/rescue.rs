//! Saves trained weights in another directory if the output directory cannot be written. The weights
//! exist only in this process, so the training would otherwise be lost.

use super::local::LocalOutcome;
use matrixai_client::{Result, transfer::random};
use matrixai_platform::fs::{canonicalize, create_private_dir};
use std::{
    env, fs,
    path::{Path, PathBuf},
};

/// Calls `save` with `directory`. After a failure, it tries a new private directory beside that one,
/// and then a temporary one. The verdict is then the first error, which says where `subject` is.
pub(super) fn save_or_rescue(
    directory: &Path,
    subject: &str,
    save: impl Fn(&Path) -> Result<LocalOutcome>,
) -> Result<LocalOutcome> {
    save(directory).or_else(|error| {
        let rescued = spare_directories(directory).into_iter().find_map(|spare| {
            create_private_dir(&spare).ok()?;
            let outcome = save(&spare).inspect_err(|_| drop(fs::remove_dir_all(&spare)));
            Some((outcome.ok()?, spare))
        });
        let Some((outcome, path)) = rescued else { return Err(error) };
        let mut hint = format!("; {subject} is saved in {} instead", path.display());
        if let Err(interruption) = &outcome.verdict {
            hint = format!("{hint}; {interruption}");
        }
        Ok(LocalOutcome { verdict: Err(error.with_hint(hint)), ..outcome })
    })
}

fn spare_directories(directory: &Path) -> Vec<PathBuf> {
    let Ok(bytes) = random() else { return Vec::new() };
    let id = hex::encode(&bytes[..8]);
    // A path such as `.` has no name of its own.
    let absolute = canonicalize(directory).unwrap_or_else(|_| directory.components().collect());
    let mut beside = absolute.into_os_string();
    beside.push(format!(".rescued-{id}"));
    vec![beside.into(), env::temp_dir().join(format!("matrixai-{id}"))]
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_client::Error;
    use serde_json::json;

    #[test]
    fn weights_that_cannot_be_written_are_saved_beside_the_directory() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("model");
        fs::create_dir_all(directory.join("weights")).unwrap();
        let outcome = save_or_rescue(&directory, "the model", |to| {
            fs::write(to.join("weights"), "1").map_err(|error| Error::local("write", error))?;
            Ok(LocalOutcome { value: json!(to), page: String::new(), verdict: Ok(()) })
        })
        .unwrap();

        let spare = outcome.value.as_str().unwrap();
        assert!(spare.contains("model.rescued-"), "{spare}");
        assert_eq!(fs::read_to_string(Path::new(spare).join("weights")).unwrap(), "1");
        assert!(outcome.verdict.unwrap_err().message_with_hint().contains(spare));
    }
}
