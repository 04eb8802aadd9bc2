//! A file system that moves the sealed files of records and of the archive to the operator's bucket, and
//! downloads one again when it is used.
//!
//! A stub with the file's length, SHA-256 and key is written after the upload, and only then may the file be
//! removed. A change to the file removes its stub first.

use crate::{
    bucket::OperatorBucket,
    files::{self, AppendFile, Files, FilesError, OsFiles, STUB, UNFINISHED, stub_of},
};
use matrixai_protocol::{Hash, Sha256};
use std::{
    collections::{BTreeSet, VecDeque},
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock},
    time::{Duration, SystemTime},
};

/// The directories with files that can move, the extension of those files, and the number of the first ones
/// that stay. Start-up reads the first pack of the archive. The last file always stays, because it grows.
const SEALED: [(&str, &str, usize); 2] = [("records", "tiles", 0), ("segments", "pack", 1)];
/// The number of downloaded files that stay on the disk. Each has at most about 64 MiB.
const CACHED_FILES: usize = 16;
const READ_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct BucketFiles {
    data: PathBuf,
    /// The start of the keys of new objects. A restored cluster uses the names of its files again.
    era_prefix: String,
    bucket: Arc<OperatorBucket>,
    /// Every use of a sealed file holds this lock for reading, and its removal holds it for writing.
    presence: RwLock<()>,
    /// Each handle for appending to a sealed file holds a clone of this.
    appending: Arc<()>,
    /// The downloaded files, oldest first. The lock is held during a download.
    cached: Mutex<VecDeque<PathBuf>>,
    /// The files that have been removed, with the keys of their objects.
    garbage: Mutex<Vec<(PathBuf, String)>>,
}

/// The length and the hash of a file.
type Summary = (u64, Hash);
/// The summary of a file, and the key of its object.
type Stub = (Summary, String);

#[derive(Debug)]
struct Appender {
    file: Box<dyn AppendFile>,
    _appending: Option<Arc<()>>,
}

impl AppendFile for Appender {
    fn append(&mut self, bytes: &[u8]) -> Result<(), FilesError> {
        self.file.append(bytes)
    }

    fn sync(&mut self) -> Result<(), FilesError> {
        self.file.sync()
    }
}

impl BucketFiles {
    pub(crate) fn new(data: &Path, era: &[u8], bucket: Arc<OperatorBucket>) -> Self {
        Self {
            era_prefix: era
                .get(..8)
                .map_or_else(String::new, |id| format!("era-{}/", hex::encode(id))),
            data: data.to_owned(),
            bucket,
            presence: RwLock::default(),
            appending: Arc::default(),
            cached: Mutex::default(),
            garbage: Mutex::default(),
        }
    }

    /// Moves the sealed files that have been neither changed nor downloaded for `age` to the bucket, for as
    /// long as `proceed` is true.
    pub(crate) fn offload(
        &self,
        age: Duration,
        proceed: impl Fn() -> bool,
    ) -> Result<(), FilesError> {
        for (dir, extension, kept) in SEALED {
            let names = self.list(&self.data.join(dir))?;
            let paths = names.iter().map(|name| self.data.join(dir).join(name));
            let mut paths: Vec<_> =
                paths.filter(|path| path.extension().is_some_and(|of| of == extension)).collect();
            paths.pop();
            for path in paths.iter().skip(kept).take_while(|_| proceed()) {
                let is_old =
                    |of: &(u64, SystemTime)| of.1.elapsed().is_ok_and(|since| since >= age);
                if let Some(version) = version(path).filter(is_old) {
                    self.move_to_bucket(path, version)?;
                }
            }
        }
        let garbage = lock(&self.garbage).clone();
        for (path, key) in garbage {
            if !stub_of(&path).exists() {
                self.bucket.delete(&key).map_err(failed("delete", &path))?;
            }
            lock(&self.garbage).retain(|(other, _)| *other != path);
        }
        Ok(())
    }

    fn move_to_bucket(&self, path: &Path, before: (u64, SystemTime)) -> Result<(), FilesError> {
        let (Some(key), summary) = (self.key(path), summary(path)?) else { return Ok(()) };
        let stub = (summary, key.clone());
        // The stub may come from a backup, or the operator may have changed the bucket.
        let is_uploaded = read_stub(path)?.as_ref() == Some(&stub)
            && self.bucket.has(&key, summary.0).map_err(failed("find", path))?;
        if !is_uploaded {
            let file = File::open(path).map_err(failed("open", path))?;
            self.bucket.upload(&key, file).map_err(failed("upload", path))?;
        }
        let _presence = self.presence.write().unwrap_or_else(PoisonError::into_inner);
        if version(path) == Some(before) && Arc::strong_count(&self.appending) == 1 {
            write_stub(path, &stub)?;
            OsFiles.remove(path)?;
        }
        Ok(())
    }

    /// Returns the key for a new object of a file that can move to the bucket.
    fn key(&self, path: &Path) -> Option<String> {
        let key = path.strip_prefix(&self.data).ok()?;
        let (parent, found) = (key.parent()?, key.extension()?);
        let is_sealed = SEALED.iter().any(|(dir, of, _)| parent == Path::new(dir) && found == *of);
        is_sealed.then(|| format!("{}{}", self.era_prefix, key.display()))
    }

    /// Calls `work` while a file is on the disk, or does not exist at all.
    fn with_file<T>(
        &self,
        path: &Path,
        work: impl FnOnce() -> Result<T, FilesError>,
    ) -> Result<T, FilesError> {
        if self.key(path).is_none() {
            return work();
        }
        loop {
            let presence = self.presence.read().unwrap_or_else(PoisonError::into_inner);
            if path.exists() || !stub_of(path).exists() {
                return work();
            }
            drop(presence);
            self.download(path)?;
        }
    }

    /// Opens a file for appending, after which the bucket's copy is outdated.
    fn appender(
        &self,
        path: &Path,
        open: impl FnOnce() -> Result<Box<dyn AppendFile>, FilesError>,
    ) -> Result<Box<dyn AppendFile>, FilesError> {
        self.with_file(path, || {
            let appending = self.key(path).map(|_| Arc::clone(&self.appending));
            self.remove_stub(path)?;
            Ok(Box::new(Appender { file: open()?, _appending: appending }) as _)
        })
    }

    fn remove_stub(&self, path: &Path) -> Result<(), FilesError> {
        if !self.is_remote(path) {
            return Ok(());
        }
        OsFiles.remove(&stub_of(path))?;
        OsFiles.sync_dir(path.parent().unwrap_or(path))
    }

    /// Brings a file back. If the bucket has no intact copy, the file counts as deleted from now on, so
    /// that it is fetched from a peer.
    fn download(&self, path: &Path) -> Result<(), FilesError> {
        let mut cached = lock(&self.cached);
        if path.exists() {
            return Ok(());
        }
        let unfinished = self.data.join(format!("download{UNFINISHED}"));
        let mut file = OsFiles.create(&unfinished)?;
        let stub = read_stub(path)?;
        let mut sink = |bytes: &[u8]| file.append(bytes).map_err(io::Error::other);
        // These files only grow, so the stub in an older backup describes the start of the object.
        let is_found =
            stub.as_ref().map(|((bytes, _), key)| self.bucket.download(key, *bytes, &mut sink));
        let is_found = is_found.transpose().map_err(failed("download", path))?;
        if is_found != Some(true) || Some(summary(&unfinished)?) != stub.map(|(of, _)| of) {
            tracing::error!(path = %path.display(), "a file in the bucket is missing or corrupt");
            return self.remove_stub(path);
        }
        file.sync()?;
        let _presence = self.presence.write().unwrap_or_else(PoisonError::into_inner);
        if self.is_remote(path) {
            files::publish(&OsFiles, &unfinished, path)?;
        }
        cached.retain(|other| other != path);
        cached.push_back(path.to_owned());
        let excess = cached.len().saturating_sub(CACHED_FILES);
        let mut oldest = cached.drain(..excess).filter(|path| self.is_remote(path));
        oldest.try_for_each(|path| OsFiles.remove(&path))
    }
}

impl Files for BucketFiles {
    fn create_dir(&self, dir: &Path) -> Result<(), FilesError> {
        OsFiles.create_dir(dir)
    }

    fn create(&self, path: &Path) -> Result<Box<dyn AppendFile>, FilesError> {
        self.appender(path, || OsFiles.create(path))
    }

    fn reopen(&self, path: &Path) -> Result<Box<dyn AppendFile>, FilesError> {
        self.appender(path, || OsFiles.reopen(path))
    }

    fn truncate(&self, path: &Path, len: u64) -> Result<(), FilesError> {
        self.with_file(path, || self.remove_stub(path).and_then(|()| OsFiles.truncate(path, len)))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), FilesError> {
        self.with_file(from, || {
            [from, to].into_iter().try_for_each(|path| self.remove_stub(path))?;
            OsFiles.rename(from, to)
        })
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), FilesError> {
        OsFiles.sync_dir(dir)
    }

    fn read(&self, path: &Path, offset: u64, len: usize) -> Result<Vec<u8>, FilesError> {
        self.with_file(path, || OsFiles.read(path, offset, len))
    }

    fn len(&self, path: &Path) -> Result<u64, FilesError> {
        let _presence = self.presence.read().unwrap_or_else(PoisonError::into_inner);
        OsFiles.len(path).or_else(|error| match error {
            FilesError::Missing { .. } => {
                read_stub(path)?.map(|((bytes, _), _)| bytes).ok_or(error)
            }
            _ => Err(error),
        })
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, FilesError> {
        let _presence = self.presence.read().unwrap_or_else(PoisonError::into_inner);
        let names = OsFiles.list(dir)?;
        let names = names.iter().map(|name| name.strip_suffix(STUB).unwrap_or(name).to_owned());
        Ok(names.collect::<BTreeSet<_>>().into_iter().collect())
    }

    fn remove(&self, path: &Path) -> Result<(), FilesError> {
        let _presence = self.presence.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(key) = self.key(path) {
            let key = read_stub(path)?.map_or(key, |(_, key)| key);
            self.remove_stub(path)?;
            lock(&self.garbage).push((path.to_owned(), key));
        }
        OsFiles.remove(path)
    }

    fn free(&self, dir: &Path) -> Result<u64, FilesError> {
        OsFiles.free(dir)
    }

    fn is_remote(&self, path: &Path) -> bool {
        self.key(path).is_some() && stub_of(path).exists()
    }
}

/// Returns a file's length and the time of its last change.
fn version(path: &Path) -> Option<(u64, SystemTime)> {
    fs::metadata(path).and_then(|of| Ok((of.len(), of.modified()?))).ok()
}

fn summary(path: &Path) -> Result<Summary, FilesError> {
    let (mut hasher, mut length) = (Sha256::with_prefix(&[]), 0);
    loop {
        let bytes = OsFiles.read(path, length, READ_BYTES)?;
        if bytes.is_empty() {
            return Ok((length, hasher.finish()));
        }
        hasher.update(&bytes);
        length += bytes.len() as u64;
    }
}

/// Reads a file's stub, unless it is missing or corrupt.
fn read_stub(path: &Path) -> Result<Option<Stub>, FilesError> {
    let bytes = match OsFiles.read(&stub_of(path), 0, 256) {
        Err(FilesError::Missing { .. } | FilesError::Unreadable { .. }) => return Ok(None),
        read => read?,
    };
    let parse = || {
        let words: Vec<_> = str::from_utf8(&bytes).ok()?.split_whitespace().collect();
        let [length, hash, key] = words[..] else { return None };
        Some(((length.parse().ok()?, hex::decode(hash).ok()?.try_into().ok()?), key.to_owned()))
    };
    Ok(parse())
}

fn write_stub(path: &Path, ((length, hash), key): &Stub) -> Result<(), FilesError> {
    let unfinished = path.with_extension(format!("{}{UNFINISHED}", &STUB[1..]));
    let mut file = OsFiles.create(&unfinished)?;
    file.append(format!("{length} {} {key}\n", hex::encode(hash)).as_bytes())?;
    file.sync()?;
    files::publish(&OsFiles, &unfinished, &stub_of(path))
}

fn failed<E: ToString>(action: &'static str, path: &Path) -> impl FnOnce(E) -> FilesError {
    move |error| FilesError::Io { action, path: path.to_owned(), detail: error.to_string() }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
