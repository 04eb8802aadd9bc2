//! A disk cache of unpacked image layers, keyed by diff ID, with least-recently-used eviction.
//!
//! A layer is usable as soon as it is unpacked, and is synced to disk afterwards. Until then its
//! marker file holds the current boot ID, so the layer is discarded after a machine crash.

use crate::{
    error_context,
    ids::{HELPER_SUBCOMMAND, IdMap},
    remove::remove,
};
use matrixai_images::{Digest, UnpackOptions, unpack};
use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File},
    io::{self, Read, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::SystemTime,
};

/// The disk space in bytes that unpacking leaves free, capped at half of the currently free space.
const RESERVE_BYTES: u64 = 1 << 30;
/// The names of a layer's directory and of the marker file next to it. The marker holds the layer's
/// size, followed by `synced` or the boot ID.
const FILES: &str = "files";
const MARKER_FILE: &str = "note";

/// A cache of unpacked layers. Its directory is private to the worker, because layers may contain
/// untrusted setuid programs.
#[derive(Debug)]
pub struct LayerCache {
    dir: PathBuf,
    bytes_max: u64,
    entries: Mutex<BTreeMap<String, Arc<Mutex<Option<LayerUsage>>>>>,
}

#[derive(Debug, Clone, Copy)]
struct LayerUsage {
    bytes: u64,
    used: SystemTime,
}

/// A cached layer that cannot be evicted until this value is dropped.
#[derive(Debug, Clone)]
pub struct CachedLayer {
    /// The directory that contains the layer's files.
    pub dir: PathBuf,
    _pin: Arc<Mutex<Option<LayerUsage>>>,
}

impl LayerCache {
    /// Opens or creates the cache directory, and removes incomplete layers.
    ///
    /// # Errors
    /// Returns file system errors.
    pub fn open(dir: &Path, bytes_max: u64) -> io::Result<Self> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .map_err(error_context(dir.display()))?;
        let mut entries = BTreeMap::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let marker = entry.path().join(MARKER_FILE);
            let text = fs::read_to_string(&marker).unwrap_or_default();
            let bytes = text
                .split_once(' ')
                .filter(|(_, boot)| ["synced", &boot_id()].contains(boot))
                .and_then(|(bytes, _)| bytes.parse().ok());
            match bytes {
                Some(bytes) => {
                    let usage = LayerUsage { bytes, used: fs::metadata(marker)?.modified()? };
                    entries.insert(
                        entry.file_name().to_string_lossy().into_owned(),
                        Arc::new(Mutex::new(Some(usage))),
                    );
                }
                None if !entry.file_type()?.is_dir() => fs::remove_file(entry.path())?,
                None => remove(&entry.path())?,
            }
        }
        Ok(Self { dir: dir.to_owned(), bytes_max, entries: Mutex::new(entries) })
    }

    /// Returns the layer unpacked for this ID map if it is cached. Blocks while another thread
    /// unpacks it.
    pub fn find(&self, diff_id: &Digest, ids: IdMap) -> Option<CachedLayer> {
        self.get(diff_id, ids, || Err::<io::Empty, _>(io::ErrorKind::NotFound.into())).ok()
    }

    /// Returns the layer unpacked for this ID map, unpacking it from the reader that `blob` opens
    /// if it is not cached. This call blocks.
    ///
    /// # Errors
    /// Fails if `blob` fails, if the data is not a valid layer with this diff ID, or if there is
    /// not enough space.
    pub fn get<R: Read>(
        &self,
        diff_id: &Digest,
        ids: IdMap,
        blob: impl FnOnce() -> io::Result<R>,
    ) -> io::Result<CachedLayer> {
        let name = format!("{}-{}", ids.flavour(), hex::encode(diff_id));
        let (layer_dir, slot) =
            (self.dir.join(&name), Arc::clone(lock(&self.entries).entry(name).or_default()));
        let mut usage = lock(&slot);
        let bytes = match *usage {
            Some(LayerUsage { bytes, .. }) => {
                File::options()
                    .write(true)
                    .open(layer_dir.join(MARKER_FILE))?
                    .set_modified(SystemTime::now())?;
                bytes
            }
            None => self
                .insert(&layer_dir, blob()?, diff_id, ids)
                .inspect_err(|_| drop(remove(&layer_dir)))?,
        };
        *usage = Some(LayerUsage { bytes, used: SystemTime::now() });
        drop(usage);
        Ok(CachedLayer { dir: layer_dir.join(FILES), _pin: slot })
    }

    /// Unpacks a layer into a new directory on the cache's disk, without caching or syncing it. The
    /// caller removes the directory. This call blocks.
    ///
    /// # Errors
    /// See [`Self::get`].
    pub fn unpack_temporarily(
        &self,
        name: &str,
        diff_id: &Digest,
        ids: IdMap,
        blob: &[u8],
    ) -> io::Result<CachedLayer> {
        let dir = self.dir.join(name);
        fs::create_dir(&dir).map_err(error_context(dir.display()))?;
        unpack_for(ids, blob, &dir, diff_id, RESERVE_BYTES).inspect_err(|_| drop(remove(&dir)))?;
        Ok(CachedLayer { dir, _pin: Arc::default() })
    }

    /// Evicts unused layers until the cache fits its quota. Returns the total size in bytes of the
    /// layers in use.
    pub fn trim(&self) -> u64 {
        let mut entries = lock(&self.entries);
        let (mut idle, mut in_use) = (Vec::new(), 0u64);
        for (name, slot) in entries.iter() {
            let usage = slot.try_lock().ok().and_then(|usage| *usage);
            match usage {
                _ if Arc::strong_count(slot) > 1 => in_use += usage.map_or(0, |usage| usage.bytes),
                _ => idle.push((usage.map(|usage| (usage.used, usage.bytes)), name.clone())),
            }
        }
        idle.sort_unstable();
        let mut all =
            in_use + idle.iter().filter_map(|(usage, _)| Some(usage.as_ref()?.1)).sum::<u64>();
        for (usage, name) in idle {
            let layer_dir = self.dir.join(&name);
            // A layer without its marker file counts as removed, even if some of its files remain.
            if usage.is_none()
                || all > self.bytes_max && fs::remove_file(layer_dir.join(MARKER_FILE)).is_ok()
            {
                entries.remove(&name);
                all -= usage.map_or(0, |(_, bytes)| bytes);
                remove(&layer_dir).ok();
            }
        }
        in_use
    }

    /// Unpacks a layer into its cache directory, and returns its size in bytes.
    fn insert(
        &self,
        layer_dir: &Path,
        blob: impl Read,
        diff_id: &Digest,
        ids: IdMap,
    ) -> io::Result<u64> {
        let quota_left = self.bytes_max.saturating_sub(self.trim());
        let free = rustix::fs::statvfs(&self.dir)
            .map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))?;
        let bytes_max = quota_left.min(free - RESERVE_BYTES.min(free / 2));
        let files = layer_dir.join(FILES);
        remove(layer_dir).ok();
        fs::create_dir_all(&files)?;
        let bytes = unpack_for(ids, blob, &files, diff_id, bytes_max)?;
        let mut marker = File::create(layer_dir.join(MARKER_FILE))?;
        write!(marker, "{bytes} {}", boot_id())?;
        std::thread::Builder::new().name("layer-sync".to_owned()).spawn(move || {
            rustix::fs::syncfs(&marker)?;
            let synced = format!("{bytes} synced");
            std::os::unix::fs::FileExt::write_all_at(&marker, synced.as_bytes(), 0)?;
            marker.set_len(synced.len() as u64)
        })?;
        Ok(bytes)
    }
}

/// Unpacks a layer with the file ownership that this ID map needs, and returns its size in bytes.
fn unpack_for(
    ids: IdMap,
    blob: impl Read,
    files: &Path,
    diff_id: &Digest,
    bytes_max: u64,
) -> io::Result<u64> {
    match ids {
        IdMap::Ranged(..) => unpack_in_helper(blob, files, diff_id, bytes_max, ids),
        IdMap::Shifted(_) | IdMap::Fixed(_) | IdMap::Single => {
            let (owners, first_id) =
                (ids != IdMap::Single, if let IdMap::Fixed(first) = ids { first } else { 0 });
            unpack(
                blob,
                files,
                diff_id,
                UnpackOptions { owners, first_id, rootless: !owners, bytes_max },
            )
            .map_err(io::Error::other)
        }
    }
}

/// Unpacks a layer in a helper process whose user namespace maps the worker's subordinate IDs.
fn unpack_in_helper(
    mut blob: impl Read,
    files: &Path,
    diff_id: &Digest,
    bytes_max: u64,
    ids: IdMap,
) -> io::Result<u64> {
    let mut command = Command::new("/proc/self/exe");
    command
        .args([HELPER_SUBCOMMAND, "unpack", &serde_json::to_string(&ids)?])
        .arg(files)
        .args([hex::encode(diff_id), bytes_max.to_string()]);
    let mut helper =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let copied = helper.stdin.take().map_or(Ok(0), |mut input| io::copy(&mut blob, &mut input));
    let output = helper.wait_with_output()?;
    match (String::from_utf8_lossy(&output.stdout).parse(), copied) {
        (Ok(bytes), _) if output.status.success() => Ok(bytes),
        (_, Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
        _ => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}

/// The helper's side of [`unpack_in_helper`]: unpacks standard input and prints the layer's size in
/// bytes.
pub(crate) fn unpack_input(files: &Path, diff_id: &str, bytes_max: &str) -> io::Result<()> {
    let mut digest = Digest::default();
    hex::decode_to_slice(diff_id, &mut digest).map_err(io::Error::other)?;
    let options = UnpackOptions {
        owners: true,
        first_id: 0,
        rootless: true,
        bytes_max: bytes_max.parse().map_err(io::Error::other)?,
    };
    let bytes = unpack(io::stdin(), files, &digest, options).map_err(io::Error::other)?;
    let mut out = io::stdout();
    write!(out, "{bytes}").and_then(|()| out.flush())
}

fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .map_or_else(|_| std::process::id().to_string(), |id| id.trim().to_owned())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stray_file_does_not_keep_the_cache_from_opening() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        fs::write(directory.path().join("stray"), "weights")?;
        LayerCache::open(directory.path(), 1)?;
        assert_eq!(fs::read_dir(directory.path())?.count(), 0);
        Ok(())
    }
}
