//! The cache's layout, which is that of `huggingface_hub`: for each model `blobs/HASH`, links to those in `snapshots/COMMIT/`, and in
//! `refs/` the commit that a branch or tag last pointed at.

use crate::remote::is_commit;
use matrixai_protocol::Hash;
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

const MODEL_PREFIX: &str = "models--";
const BLOBS: &str = "blobs";

/// One model's folder. All names that it is given are plain.
#[derive(Debug, Clone)]
pub(crate) struct Shelf(PathBuf);

impl Shelf {
    pub(crate) fn new(cache: &Path, model: &str) -> Self {
        Self(cache.join(format!("{MODEL_PREFIX}{}", model.replace('/', "--"))))
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.0
    }

    pub(crate) fn blob(&self, name: &str) -> PathBuf {
        self.0.join(BLOBS).join(name)
    }

    pub(crate) fn file(&self, snapshot: &str, name: &str) -> PathBuf {
        self.0.join("snapshots").join(snapshot).join(name)
    }

    /// The SHA-256 that the cache records for a file: a large file is a link to `blobs/SHA256`. That blob may be another link, into the
    /// store that `huggingface_hub` shares between models. The names there are Xet hashes, so only the first link tells the SHA-256.
    pub(crate) fn recorded_sha256(&self, snapshot: &str, name: &str) -> Option<Hash> {
        let target = fs::read_link(self.file(snapshot, name))
            .ok()
            .filter(|to| to.parent().is_some_and(|to| to.ends_with(BLOBS)))?;
        hex::decode(target.file_name()?.as_encoded_bytes()).ok()?.try_into().ok()
    }

    /// Whether a snapshot has a file of weights.
    pub(crate) fn has_weights(&self, snapshot: &str) -> bool {
        let files = entries(&self.file(snapshot, "")).unwrap_or_default();
        files.iter().any(|path| path.extension().is_some_and(|end| end == "safetensors") && path.is_file())
    }

    /// The snapshot that a revision last meant.
    pub(crate) fn snapshot(&self, revision: &str) -> String {
        let noted = fs::read_to_string(self.0.join("refs").join(revision)).unwrap_or_default();
        if is_commit(noted.trim()) { noted.trim() } else { revision }.to_owned()
    }

    pub(crate) fn note(&self, revision: &str, commit: &str) -> io::Result<()> {
        if self.snapshot(revision) == commit {
            return Ok(());
        }
        replace(&self.0.join("refs").join(revision), &|path| fs::write(path, commit))
    }

    pub(crate) fn link(&self, snapshot: &str, name: &str, blob: &str) -> io::Result<()> {
        let target = Path::new("../..").join(BLOBS).join(blob);
        replace(&self.file(snapshot, name), &|path| {
            // Some file systems have no links.
            std::os::unix::fs::symlink(&target, path).or_else(|_| fs::copy(self.blob(blob), path).map(drop))
        })
    }
}

/// Removes blobs, the least lately used first, until the rest has at most `bytes_max`. Downloads that are under way stay.
pub(crate) fn trim(cache: &Path, bytes_max: u64) -> io::Result<()> {
    let mut shelves = entries(cache)?;
    shelves.retain(|shelf| shelf.file_name().is_some_and(|name| name.to_string_lossy().starts_with(MODEL_PREFIX)));
    let mut blobs = Vec::new();
    for shelf in &shelves {
        for path in entries(&shelf.join(BLOBS))? {
            if let Some(found) = unless_gone(fs::metadata(&path))?.filter(fs::Metadata::is_file) {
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
        let file = unless_gone(File::open(&path))?;
        if file.as_ref().is_none_or(|file| file.try_lock().is_ok()) {
            unless_gone(fs::remove_file(&path))?;
            total -= bytes;
        }
    }
    for shelf in shelves {
        // This fails for all but empty folders, which names of models that never came would pile up.
        let _ = fs::remove_dir(shelf.join(BLOBS)).and_then(|()| fs::remove_dir(shelf));
    }
    Ok(())
}

fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    unless_gone(fs::read_dir(folder))?.into_iter().flatten().map(|entry| Ok(entry?.path())).collect()
}

/// Other processes rename and remove files meanwhile.
fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Readers see the old file or the new one, never a part.
fn replace(path: &Path, make: &dyn Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    static MADE: AtomicU64 = AtomicU64::new(0);
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let new = path.with_file_name(format!(".{}-{}", std::process::id(), MADE.fetch_add(1, Ordering::Relaxed)));
    unless_gone(fs::remove_file(&new))?;
    make(&new).and_then(|()| fs::rename(&new, path))
}
