//! Caches the parts in which large files and layers were uploaded, so that they need not be reread
//! to find that the cluster has them.
//!
//! The cache is only a hint in the user's cache directory. On any failure, the file is read again.

use matrixai_platform::fs::{FileStatus, create_private_dir_all};
use matrixai_proto::v1;
use matrixai_protocol::{Hash, sha256};
use prost::Message as _;
use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

/// The maximum number of cache entries. When it is reached, the older half is evicted.
const ENTRIES_MAX: usize = 4_096;
/// The maximum size of a cache entry, in bytes, which is enough for the parts of 400 GiB.
const ENTRY_BYTES_MAX: u64 = 1 << 20;
/// A file changed more recently than this could change again without its timestamps showing it.
const MIN_AGE: Duration = Duration::from_secs(2);

/// Returns a cache key that identifies a file's contents while it is unmodified; `None` for a file
/// that was just written or cannot be examined.
pub(super) fn cache_key(path: &Path, suffix: &[u8]) -> Option<Hash> {
    let FileStatus { device, inode, bytes, modified, changed: (changed_s, changed_ns) } =
        FileStatus::of_path(path).ok()?;
    let changed =
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(changed_s.try_into().ok()?))?;
    let fingerprint = format!("{:?}{modified:?}{changed_s}.{changed_ns}", (device, inode, bytes));
    (changed.elapsed().ok()? > MIN_AGE).then(|| sha256(&[fingerprint.as_bytes(), suffix]))
}

pub(super) fn parts_of(name: &Hash) -> Option<Vec<v1::PackPart>> {
    let bytes = crate::text::bytes_of(&folder()?.join(hex::encode(name)), ENTRY_BYTES_MAX).ok()?;
    Some(v1::Pack::decode(bytes.as_slice()).ok()?.parts)
}

pub(super) fn record(name: &Hash, parts: &[v1::PackPart]) -> Option<()> {
    let folder = folder()?;
    // The directory is private, because hashes of private files would let others confirm a guess of
    // their contents.
    create_private_dir_all(&folder).ok()?;
    let mut entries: Vec<_> = fs::read_dir(&folder).ok()?.flatten().collect();
    if entries.len() >= ENTRIES_MAX {
        entries
            .sort_by_cached_key(|entry| entry.metadata().and_then(|found| found.modified()).ok());
        entries
            .iter()
            .take(entries.len() / 2)
            .for_each(|entry| drop(fs::remove_file(entry.path())));
    }
    let pack = v1::Pack { parts: parts.to_vec(), ..v1::Pack::default() };
    fs::write(folder.join(hex::encode(name)), pack.encode_to_vec()).ok()
}

fn folder() -> Option<PathBuf> {
    Some(crate::cache::cache_dir()?.join("sent"))
}
