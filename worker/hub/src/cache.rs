//! The cache layout of `huggingface_hub`. Each model has `blobs/HASH`, links to those blobs in
//! `snapshots/COMMIT/`, and the last known commit of each branch or tag in `refs/`.
//!
//! Where symbolic links are not available, as on Windows, a snapshot has the files themselves.

use crate::remote::is_commit;
use matrixai_platform::{
    fs::{FileStatus, is_in_use, symlink},
    names::{LocalNames, NameRules},
};
use matrixai_protocol::Hash;
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

const MODEL_PREFIX: &str = "models--";
const BLOBS: &str = "blobs";

/// The cache directory of one model. All names passed to it must already be validated as relative
/// paths that stay inside it.
#[derive(Debug, Clone)]
pub(crate) struct ModelCache(PathBuf);

impl ModelCache {
    pub(crate) fn new(cache: &Path, model: &str) -> Self {
        Self(cache.join(format!("{MODEL_PREFIX}{}", model.replace('/', "--"))))
    }

    /// Returns the directory of a data set, which has the same layout.
    pub(crate) fn of_dataset(cache: &Path, name: &str) -> Self {
        Self(cache.join(format!("datasets--{}", name.replace('/', "--"))))
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.0
    }

    pub(crate) fn blob(&self, name: &str) -> PathBuf {
        self.0.join(BLOBS).join(name)
    }

    pub(crate) fn file(&self, snapshot: &str, name: &str) -> PathBuf {
        self.entry(&format!("snapshots/{snapshot}/{name}"))
    }

    /// Returns the place of a path that contains names from the Hub or from a job.
    fn entry(&self, path: &str) -> PathBuf {
        self.0.join(LocalNames::new(NameRules::LOCAL, &self.0).local_path(path))
    }

    /// Returns the SHA-256 that the cache records for a file, since a large file is a link to
    /// `blobs/SHA256`. That blob may be another link, into the store that `huggingface_hub` shares
    /// between models. The names there are Xet hashes, so only the first link gives the SHA-256.
    pub(crate) fn recorded_sha256(&self, snapshot: &str, name: &str) -> Option<Hash> {
        let target = fs::read_link(self.file(snapshot, name))
            .ok()
            .filter(|to| to.parent().is_some_and(|to| to.ends_with(BLOBS)))?;
        hex::decode(target.file_name()?.as_encoded_bytes()).ok()?.try_into().ok()
    }

    /// Whether a cached snapshot of the model has a safetensors or GGUF file.
    pub(crate) fn has_weights(&self, snapshot: &str) -> bool {
        let files = entries(&self.entry(&format!("snapshots/{snapshot}"))).unwrap_or_default();
        files.iter().any(|path| {
            path.extension().is_some_and(|end| end == "safetensors" || end == "gguf")
                && path.is_file()
        })
    }

    /// Returns the cached snapshot that a revision of the model last resolved to.
    pub(crate) fn snapshot(&self, revision: &str) -> String {
        let recorded =
            fs::read_to_string(self.entry(&format!("refs/{revision}"))).unwrap_or_default();
        if is_commit(recorded.trim()) { recorded.trim() } else { revision }.to_owned()
    }

    pub(crate) fn record_ref(&self, revision: &str, commit: &str) -> io::Result<()> {
        if self.snapshot(revision) == commit {
            return Ok(());
        }
        replace(&self.entry(&format!("refs/{revision}")), &|path| fs::write(path, commit))
    }

    pub(crate) fn link(&self, snapshot: &str, name: &str, blob: &str) -> io::Result<()> {
        let model_directory = "../".repeat(2 + name.matches('/').count());
        let target = Path::new(&model_directory).join(BLOBS).join(blob);
        let (file, blob) = (self.file(snapshot, name), self.blob(blob));
        // Windows cannot replace a file that another process has mapped.
        let identity = |path| FileStatus::of_path(path).ok().map(|status| status.identity());
        if !file.is_symlink() && identity(&file).is_some_and(|of| Some(of) == identity(&blob)) {
            return Ok(());
        }
        replace(&file, &|path| {
            // A hard link needs no privilege on Windows, and takes no space. FAT has neither kind.
            symlink(&target, path)
                .or_else(|_| fs::hard_link(&blob, path))
                .or_else(|_| fs::copy(&blob, path).map(drop))
        })
    }
}

/// Evicts the least recently used blobs until the cache has at most `bytes_max` bytes. Downloads in
/// progress are kept.
pub(crate) fn trim(cache: &Path, bytes_max: u64) -> io::Result<()> {
    let mut model_directories = entries(cache)?;
    model_directories.retain(|model_directory| {
        model_directory
            .file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with(MODEL_PREFIX))
    });
    let mut blobs = Vec::new();
    for model_directory in &model_directories {
        for path in entries(&model_directory.join(BLOBS))? {
            if let Some(found) =
                ignore_not_found(fs::metadata(&path))?.filter(fs::Metadata::is_file)
            {
                blobs.push((found.modified()?, found.len(), path));
            }
        }
    }
    blobs.sort();
    let mut total: u64 = blobs.iter().map(|(_, bytes, _)| bytes).sum();
    for (_, bytes, path) in blobs {
        if total <= bytes_max {
            break;
        }
        let file = ignore_not_found(File::open(&path))?;
        if file.as_ref().is_none_or(|file| file.try_lock().is_ok()) {
            match ignore_not_found(fs::remove_file(&path)) {
                // Windows keeps a file that a task has mapped. A later call evicts it.
                Err(error) if is_in_use(&error) => {}
                removed => total -= removed.map(|_| bytes)?,
            }
        }
    }
    for model_directory in model_directories {
        // Remove empty directories, which failed downloads would otherwise accumulate. The call
        // fails harmlessly for all others.
        let _ = fs::remove_dir(model_directory.join(BLOBS))
            .and_then(|()| fs::remove_dir(model_directory));
    }
    Ok(())
}

fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    ignore_not_found(fs::read_dir(directory))?
        .into_iter()
        .flatten()
        .map(|entry| Ok(entry?.path()))
        .collect()
}

/// Maps `NotFound` to `None`, because other processes may rename and remove files concurrently.
fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Replaces a file or a symbolic link atomically, after creating its directory.
pub(crate) fn replace(path: &Path, make: &dyn Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    matrixai_files::replace_entry(path, make)
}
