//! Moves a model that was paid for out of a directory before another training writes there. The
//! cluster keeps a job's data only for a while, so this may be the only copy.

use super::{
    directory::{EVIDENCE, ModelDirectory, PICTURE, RECEIPT},
    job_of, readme,
};
use crate::{
    Error, Result,
    format::short_id,
    training::language::{MANIFEST, STAGES_MANIFEST, earlier_files},
};
use matrixai_files::sync_parent;
use matrixai_platform::fs::{canonicalize, rename};
use matrixai_protocol::sha256;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// A language model or an adapter that was trained on a cluster, together with its proof.
#[derive(Debug)]
pub struct PaidModel {
    directory: PathBuf,
    /// The training job. A training in stages has several, and is not identified by them.
    pub job: Option<Vec<u8>>,
    /// The directory beside the present one to which [`PaidModel::move_aside`] moves the model.
    pub aside: PathBuf,
}

impl PaidModel {
    /// Returns the model in an output directory, unless there is none or it was trained locally.
    pub fn find(directory: &Path) -> Option<Self> {
        let marker =
            [RECEIPT, STAGES_MANIFEST].into_iter().find(|of| directory.join(of).is_file())?;
        let job = job_of(directory);
        let id = match &job {
            Some(job) => short_id(job),
            None => short_id(&sha256(&[&fs::read(directory.join(marker)).unwrap_or_default()])),
        };
        // A path such as `.` has no name of its own, and a link may lead to another file system.
        let directory = canonicalize(directory).unwrap_or_else(|_| directory.to_owned());
        let candidate = |number: u32| {
            let mut name = directory.clone().into_os_string();
            name.push(if number == 1 { format!(".{id}") } else { format!(".{id}.{number}") });
            PathBuf::from(name)
        };
        // A directory without the marker is left from an interrupted move of this same model.
        let aside = (1..).map(candidate).find(|aside| !aside.join(marker).exists())?;
        Some(Self { directory, job, aside })
    }

    /// Checks that the model can be moved, so that a training fails before it is paid for.
    ///
    /// # Errors
    /// Fails if the directory is a mount point, or if its parent cannot be written.
    pub fn check_movable(&self) -> Result<()> {
        let inside = self.directory.join(format!("{MANIFEST}-{}-probe", std::process::id()));
        let beside = self.aside.with_file_name(inside.file_name().unwrap_or_default());
        let moved = fs::write(&inside, "").and_then(|()| fs::rename(&inside, &beside));
        // Only one of the two files exists.
        let _ = (fs::remove_file(&inside), fs::remove_file(&beside));
        moved.map_err(|error| self.failure(error).with_hint(": choose another output directory"))
    }

    /// Moves the model and its proof. The user's own files stay where they are.
    ///
    /// # Errors
    /// Fails if the other directory cannot be created on the same file system, or if a file cannot
    /// be renamed. The files that have been moved by then are moved back.
    pub fn move_aside(&self) -> Result<()> {
        let mut names = earlier_files(&self.directory)?;
        if readme::is_generated(&ModelDirectory(self.directory.clone())) {
            names.push(readme::README);
        }
        // The markers go last, so that the next run completes an interrupted move.
        names.extend([PICTURE, EVIDENCE, RECEIPT]);
        let (is_new, mut moved) = (!self.aside.exists(), Vec::new());
        let Err(error) = self.move_files(&names, &mut moved) else { return Ok(()) };
        let error = self.failure(error);
        // The markers return first, so that the next run can complete the move if this fails too.
        while let Some(name) = moved.last()
            && rename(&self.aside.join(name), &self.directory.join(name)).is_ok()
        {
            moved.pop();
        }
        if !moved.is_empty() {
            let (names, directory) = (moved.join(", "), self.directory.display());
            return Err(
                error.with_detail(format!("; {names} could not be moved back to {directory}"))
            );
        }
        if is_new {
            // A directory that stays contains no part of the model.
            fs::remove_file(self.aside.join(MANIFEST)).ok();
            fs::remove_dir(&self.aside).ok();
        }
        Err(error)
    }

    fn failure(&self, error: io::Error) -> Error {
        Error::local(&format!("move the earlier model to {}", self.aside.display()), error)
    }

    /// Moves the files that exist, and appends the name of each to `moved`.
    fn move_files<'a>(&self, names: &[&'a str], moved: &mut Vec<&'a str>) -> io::Result<()> {
        fs::create_dir_all(&self.aside)?;
        // The proof includes the training data, which the directory's mode may keep private.
        fs::set_permissions(&self.aside, fs::metadata(&self.directory)?.permissions())?;
        fs::copy(self.directory.join(MANIFEST), self.aside.join(MANIFEST))?;
        for &name in names.iter().filter(|name| self.directory.join(name).exists()) {
            rename(&self.directory.join(name), &self.aside.join(name))
                .map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
            moved.push(name);
        }
        sync_parent(&self.aside.join(MANIFEST))?;
        sync_parent(&self.aside)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn write(directory: &Path, files: &[(&str, &str)]) {
        fs::create_dir_all(directory.join(EVIDENCE)).unwrap();
        fs::write(directory.join(MANIFEST), "model.safetensors\n").unwrap();
        files.iter().for_each(|(name, text)| fs::write(directory.join(name), text).unwrap());
    }

    #[test]
    fn a_paid_model_moves_with_its_proof_and_never_onto_another() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("model");
        write(&directory, &[("model.safetensors", "local"), ("README.md", "My notes")]);
        assert!(PaidModel::find(&directory).is_none());

        let receipt = format!(r#"{{"job": "{}"}}"#, "ab".repeat(20));
        let mut moved = Vec::new();
        for (weights, marker) in [("1", RECEIPT), ("2", RECEIPT), ("3", STAGES_MANIFEST)] {
            write(&directory, &[("model.safetensors", weights), (marker, &receipt)]);
            let paid = PaidModel::find(&directory).unwrap();
            paid.check_movable().and_then(|()| paid.move_aside()).unwrap();
            assert!(PaidModel::find(&directory).is_none() && paid.aside.join(marker).is_file());
            moved.push(paid.aside);
        }
        let weights =
            |aside: &PathBuf| fs::read_to_string(aside.join("model.safetensors")).unwrap();
        assert_eq!(Vec::from_iter(moved.iter().map(weights)), ["1", "2", "3"]);
        assert!(moved[0].ends_with("model.ababababab") && moved[1].ends_with("model.ababababab.2"));
        assert_eq!(fs::read_to_string(directory.join("README.md")).unwrap(), "My notes");
    }

    #[test]
    fn a_failed_move_is_rolled_back_and_names_the_file() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("model");
        write(&directory, &[("model.safetensors", "1"), (PICTURE, ""), (RECEIPT, "{}")]);
        let paid = PaidModel::find(&directory).unwrap();
        fs::create_dir_all(paid.aside.join(PICTURE)).unwrap();

        let error = paid.move_aside().unwrap_err();
        assert!(error.message().contains(PICTURE), "{error}");
        for name in ["model.safetensors", EVIDENCE, RECEIPT] {
            assert!(directory.join(name).exists() && !paid.aside.join(name).exists(), "{name}");
        }
    }
}
