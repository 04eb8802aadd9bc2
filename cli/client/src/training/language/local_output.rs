//! The output directory of a training on this machine, for as long as that training runs.

use super::{
    metadata::{MANIFEST, earlier_files, local_output_directory},
    options::LanguageOptions,
};
use crate::{Error, Result};
use matrixai_platform::locks::DirectoryLock;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The subdirectory for the weights of an interrupted training, if the directory has a model.
const INTERRUPTED: &str = "interrupted";

/// An output directory that no other training can use until this value is dropped.
#[derive(Debug)]
pub struct LocalOutput {
    directory: PathBuf,
    /// The place for interrupted weights that is not the start of the training.
    aside: PathBuf,
    is_new: bool,
    _lock: Option<DirectoryLock>,
}

impl LocalOutput {
    /// Creates and locks the directory, and removes the temporary files of a killed training.
    ///
    /// # Errors
    /// Fails like [`local_output_directory`], and if another training is using the directory.
    pub fn lock(out: Option<&Path>, options: &LanguageOptions) -> Result<Self> {
        let directory = local_output_directory(out, &options.job_name()?)?;
        let failed = |error| Error::local(&format!("write {}", directory.display()), error);
        let is_new = !directory.exists();
        fs::create_dir_all(&directory).map_err(failed)?;
        let lock = DirectoryLock::try_acquire(&directory);
        match lock {
            Ok(Some(_)) => remove_temporary_files(&directory),
            Ok(None) => {
                return Err(Error::usage(format!(
                    "another training is writing to {}: wait for it, or choose another output \
                     directory",
                    directory.display()
                )));
            }
            // Some network file systems have no locks.
            Err(_) => {}
        }
        let starts = [options.adapter.as_deref(), options.model.as_deref().map(Path::new)];
        let starts: Vec<_> = starts.into_iter().flatten().flat_map(fs::canonicalize).collect();
        let mut aside = directory.join(INTERRUPTED);
        if fs::canonicalize(&aside).is_ok_and(|aside| starts.contains(&aside)) {
            aside.push(INTERRUPTED);
        }
        Ok(Self { directory, aside, is_new, _lock: lock.ok().flatten() })
    }

    /// Returns the directory of the checkpoint and of the finished model.
    pub fn path(&self) -> &Path {
        &self.directory
    }

    /// Returns the directory for the weights of an interrupted training. They never replace a model,
    /// which may be a finished one or the start from which the training has to resume.
    pub fn path_if_interrupted(&self) -> &Path {
        let is_free = earlier_files(&self.directory).is_ok_and(|files| files.is_empty());
        if is_free { &self.directory } else { &self.aside }
    }

    /// Removes the weights of an interruption, once the training has finished.
    pub fn remove_interrupted(&self) {
        // A file that stays only takes space.
        for name in earlier_files(&self.aside).into_iter().flatten().chain([MANIFEST]) {
            fs::remove_file(self.aside.join(name)).ok();
        }
        fs::remove_dir(&self.aside).ok();
    }
}

impl Drop for LocalOutput {
    fn drop(&mut self) {
        if self.is_new {
            // This fails unless the directory is still empty.
            fs::remove_dir(&self.directory).ok();
        }
    }
}

/// Removes the files whose names consist of the manifest's name, a process id and a model file's name.
fn remove_temporary_files(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let parts = name.strip_prefix(MANIFEST).and_then(|rest| rest.get(1..)?.split_once('-'));
        if parts.is_some_and(|(process, name)| process.parse::<u32>().is_ok() && name != "probe") {
            fs::remove_file(entry.path()).ok();
        }
    }
}
