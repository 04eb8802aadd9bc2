//! In which parts large files and layers were sent before, so that they need not be read again to find that the cluster has them.
//!
//! Only a hint, in the user's cache folder: whatever fails here, the bytes are read.

use matrixai_proto::v1;
use matrixai_protocol::{Hash, sha256};
use prost::Message as _;
use std::{
    fs::{self, DirBuilder, Metadata},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::PathBuf,
    time::{Duration, SystemTime},
};

/// Notes that are kept; with more the older half goes.
const NOTES_MAX: usize = 4_096;
/// Longest note, bytes: the parts of 400 GiB.
const NOTE_BYTES_MAX: u64 = 1 << 20;
/// A file that is younger may be changed again without its times showing it.
const SETTLED: Duration = Duration::from_secs(2);

/// Names what is in a file as long as nobody changes it; none for one that has just been written.
pub(super) fn name_of(file: &Metadata, within: &[u8]) -> Option<Hash> {
    let changed = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(file.ctime().try_into().ok()?))?;
    let (place, modified) = ((file.dev(), file.ino(), file.len()), (file.mtime(), file.mtime_nsec()));
    let marks = format!("{place:?}{modified:?}{}.{}", file.ctime(), file.ctime_nsec());
    (changed.elapsed().ok()? > SETTLED).then(|| sha256(&[marks.as_bytes(), within]))
}

pub(super) fn parts_of(name: &Hash) -> Option<Vec<v1::PackPart>> {
    let bytes = crate::text::bytes_of(&folder()?.join(hex::encode(name)), NOTE_BYTES_MAX).ok()?;
    Some(v1::Pack::decode(bytes.as_slice()).ok()?.parts)
}

pub(super) fn note(name: &Hash, parts: &[v1::PackPart]) -> Option<()> {
    let folder = folder()?;
    // Hashes of private files let others confirm a guess.
    DirBuilder::new().recursive(true).mode(0o700).create(&folder).ok()?;
    let mut notes: Vec<_> = fs::read_dir(&folder).ok()?.flatten().collect();
    if notes.len() >= NOTES_MAX {
        notes.sort_by_cached_key(|note| note.metadata().and_then(|found| found.modified()).ok());
        notes.iter().take(notes.len() / 2).for_each(|note| drop(fs::remove_file(note.path())));
    }
    let pack = v1::Pack { parts: parts.to_vec(), ..v1::Pack::default() };
    fs::write(folder.join(hex::encode(name)), pack.encode_to_vec()).ok()
}

fn folder() -> Option<PathBuf> {
    Some(crate::cache::cache_folder()?.join("sent"))
}
