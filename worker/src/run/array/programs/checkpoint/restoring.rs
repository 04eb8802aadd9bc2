//! Downloads the checkpoint from which a task resumes.
//!
//! The files are written where no program can reach them, and are moved into the task's directory
//! before its program starts. Their paths come from another machine and are validated, so nothing
//! is written outside that directory. Symlinks are created last, so nothing is written through one.

use super::{kept::inputs, storing::StoredCheckpoint};
use crate::{
    artifacts::blocking,
    run::{
        array::programs::dirs::{OwnedDir, Owner, create_dirs, set_link_owner, set_owner},
        failure::Failure,
        job::Job,
    },
};
use futures::{StreamExt as _, stream};
use matrixai_proto::{
    bounded,
    v1::{Checkpoint, CheckpointFile},
};
use matrixai_protocol::{
    Hash,
    checkpoint::{
        self, HEAD_BYTES, MANIFEST_BYTES_MAX, Origin, PART_BYTES_MAX, PARTS_MAX, SET_BYTES_MAX,
        is_inside,
    },
};
use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    io::{self, Write as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{PermissionsExt as _, symlink},
    },
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

/// The number of parts of a checkpoint that are downloaded concurrently.
const CONCURRENT_DOWNLOADS: usize = 4;

/// The bits of a saved mode that are restored. A worker may be root, so it must not create a setuid
/// or setgid program at another machine's request.
const FILE_MODE_BITS: u32 = 0o777;
const DIRECTORY_MODE_BITS: u32 = 0o3777;

/// A checkpoint's manifest, whose paths and sizes are valid.
#[derive(Debug)]
pub(super) struct Manifest {
    pub(super) origin: Origin,
    entries: Checkpoint,
    pub(super) parts: Vec<(Hash, u32)>,
}

/// Downloaded checkpoint files, staged under their indices and ready to move into a task's
/// directory.
#[derive(Debug)]
pub(in crate::run::array::programs) struct Restored {
    staging: OwnedDir,
    entries: Checkpoint,
}

/// Downloads a checkpoint with at most `entries_max` files, directories and links. Also returns its
/// origin and its parts.
pub(in crate::run::array::programs) async fn fetch(
    job: &Job,
    hash: Hash,
    entries_max: usize,
) -> Result<(Restored, (Origin, StoredCheckpoint)), Failure> {
    let manifest_bytes =
        job.cipher.decrypt_manifest(job.fetch(&hash, MANIFEST_BYTES_MAX).await?.to_vec())?;
    let bad =
        |reason: &str| Failure::BadData(format!("the checkpoint {} {reason}", hex::encode(hash)));
    let manifest = read(&manifest_bytes, entries_max).map_err(bad)?;
    let (origin, parts, stored) = (manifest.origin, manifest.parts.clone(), manifest.stored(hash));
    let staging = OwnedDir(job.env.work_area.programs.fresh_path('c'));
    let mut writer =
        blocking(move || Writer::new(staging, manifest)).await.map_err(local_failure)?;
    let fetching = stream::iter(parts).map(|(hash, bytes)| async move {
        let bytes_max = job.cipher.stored_bytes(u64::from(PART_BYTES_MAX) + HEAD_BYTES as u64);
        let (stored, cipher) = (job.fetch(&hash, bytes_max).await?, job.cipher.clone());
        let artifact = blocking(move || cipher.decrypt_part(stored.to_vec())).await?;
        let fits = checkpoint::read(&artifact)
            .is_some_and(|(from, part)| from == origin && part.len() == bytes as usize);
        if fits { Ok(artifact) } else { Err(bad("has an invalid part")) }
    });
    let mut fetching = std::pin::pin!(fetching.buffered(CONCURRENT_DOWNLOADS));
    while let Some(artifact) = fetching.next().await {
        let artifact = artifact?;
        writer = blocking(move || writer.write(&artifact[HEAD_BYTES..]).map(|()| writer))
            .await
            .map_err(local_failure)?;
    }
    Ok((writer.into_restored(), (origin, stored)))
}

/// Decodes a checkpoint manifest, and validates its paths and sizes.
pub(super) fn read(manifest_bytes: &[u8], entries_max: usize) -> Result<Manifest, &'static str> {
    let (origin, set) = checkpoint::read(manifest_bytes).ok_or("is none")?;
    let set: Checkpoint = bounded::decode(set).map_err(|_| "cannot be read")?;
    let bytes: u64 = set.files.iter().fold(0, |sum, file| file.bytes.saturating_add(sum));
    let parts: u64 = set.parts.iter().map(|part| u64::from(part.bytes)).sum();
    if set.files.len() + set.directories.len() + set.links.len() > entries_max
        || set.parts.len() > PARTS_MAX
        || bytes > SET_BYTES_MAX
        || bytes != parts
    {
        return Err("is larger than the limit or than its declared size");
    }
    if !set.files.iter().all(|file| is_inside(&file.path))
        || !set.directories.iter().all(|dir| is_inside(&dir.path))
        || !set.links.iter().all(|link| is_inside(&link.path))
    {
        return Err("has a file outside of its folder");
    }
    let parts =
        set.parts.iter().map(|part| Some((part.sha256.as_slice().try_into().ok()?, part.bytes)));
    let parts = parts.collect::<Option<_>>().ok_or("has a part without a hash")?;
    Ok(Manifest { origin, entries: set, parts })
}

impl Manifest {
    /// Describes the stored checkpoint of this manifest, whose own hash is given.
    pub(super) fn stored(&self, manifest: Hash) -> StoredCheckpoint {
        let bytes = self.entries.files.iter().map(|file| file.bytes).sum();
        let parts = self.parts.iter().map(|(hash, _)| *hash).collect();
        StoredCheckpoint { manifest, bytes, parts }
    }
}

/// Splits the byte stream of a downloaded checkpoint into consecutive files.
#[derive(Debug)]
pub(super) struct Writer {
    staging: OwnedDir,
    entries: Checkpoint,
    /// The index, handle and remaining bytes of the file being written.
    open: Option<(usize, File, u64)>,
}

impl Writer {
    pub(super) fn new(staging: OwnedDir, manifest: Manifest) -> io::Result<Self> {
        fs::create_dir(&staging.0)?;
        fs::set_permissions(&staging.0, Permissions::from_mode(0o700))?;
        for position in 0..manifest.entries.files.len() {
            File::create(staging.0.join(position.to_string()))?;
        }
        Ok(Self { staging, entries: manifest.entries, open: None })
    }

    pub(super) fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let (position, file, remaining) = match &mut self.open {
                Some(open) if open.2 > 0 => open,
                open => {
                    let position = open.as_ref().map_or(0, |(position, ..)| position + 1);
                    let entry =
                        self.entries.files.get(position).ok_or(io::ErrorKind::InvalidData)?;
                    let file = File::options()
                        .write(true)
                        .open(self.staging.0.join(position.to_string()))?;
                    open.insert((position, file, entry.bytes))
                }
            };
            let (now, later) =
                bytes.split_at(bytes.len().min(usize::try_from(*remaining).unwrap_or(usize::MAX)));
            file.write_all(now)
                .inspect_err(|error| tracing::warn!(%error, file = position, "failed to write a checkpoint file"))?;
            *remaining -= now.len() as u64;
            bytes = later;
        }
        Ok(())
    }

    /// Returns the restored checkpoint after all of its files have been written.
    pub(super) fn into_restored(self) -> Restored {
        Restored { staging: self.staging, entries: self.entries }
    }
}

/// Creates the checkpoint directory in a task's directory that no program can reach yet, and moves
/// in the restored entries if there are any. They replace task inputs of the same name, including
/// those in `kept_inputs`, which are the uploaded files of a workspace's kept directory.
pub(in crate::run::array::programs) fn position(
    restored: Option<&Restored>,
    kept_inputs: Option<&Path>,
    (task, dir): (&Path, &str),
    owner: Owner,
) -> io::Result<()> {
    create_dirs(task, Path::new(dir), owner)?;
    let root = task.join(dir);
    if let Some(restored) = restored {
        restored.create_entries(&root, owner)?;
    }
    if let Some(source) = kept_inputs {
        inputs::copy_missing(source, &root, owner)?;
    }
    // A directory may be read-only, so it gets its mode after its contents, which follow it in the
    // manifest. Each of these paths was created as a directory before any symlink existed.
    for dir in restored.iter().flat_map(|restored| restored.entries.directories.iter().rev()) {
        let mode = Permissions::from_mode(dir.mode & DIRECTORY_MODE_BITS);
        fs::set_permissions(root.join(as_path(&dir.path)), mode)?;
    }
    Ok(())
}

impl Restored {
    /// Returns the index of the task that saved the checkpoint, if its job is encrypted.
    pub(super) const fn task_index(&self) -> Option<u64> {
        self.entries.task_index
    }

    /// Creates the directories, then the files and then the symlinks. Creating a symlink never
    /// replaces an entry, so a manifest that places anything below one fails here.
    fn create_entries(&self, root: &Path, owner: Owner) -> io::Result<()> {
        let Checkpoint { files, directories, links, .. } = &self.entries;
        let others = files.iter().map(|file| &file.path).chain(links.iter().map(|link| &link.path));
        let parents = others.filter_map(|path| as_path(path).parent());
        for dir in directories.iter().map(|dir| as_path(&dir.path)).chain(parents) {
            create_dirs(root, dir, owner)?;
        }
        for (number, file) in files.iter().enumerate() {
            let staged = self.staging.0.join(number.to_string());
            set_attributes(&File::open(&staged)?, file)?;
            set_owner(&staged, owner)?;
            fs::rename(staged, root.join(as_path(&file.path)))?;
        }
        for link in links {
            let path = root.join(as_path(&link.path));
            symlink(as_path(&link.target), &path)?;
            set_link_owner(&path, owner)?;
        }
        Ok(())
    }
}

/// Sets a file's mode and modification time. A program's checkpoint records neither of them, but
/// only whether the file is executable.
fn set_attributes(file: &File, entry: &CheckpointFile) -> io::Result<()> {
    if let Some(ns) = entry.modified_ns {
        let offset = Duration::from_nanos(ns.unsigned_abs());
        file.set_modified(if ns < 0 { UNIX_EPOCH - offset } else { UNIX_EPOCH + offset })?;
    }
    let mode = entry.mode.unwrap_or(if entry.executable { 0o755 } else { 0o644 });
    file.set_permissions(Permissions::from_mode(mode & FILE_MODE_BITS))
}

fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

fn local_failure(error: io::Error) -> Failure {
    Failure::Internal(format!("restore a checkpoint: {error}"))
}
