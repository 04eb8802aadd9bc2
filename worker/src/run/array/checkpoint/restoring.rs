//! Downloads the checkpoint from which a task resumes.
//!
//! The files are written where no program can reach them, and are moved into the task's directory
//! before its program starts. Their paths come from another machine and are validated, so nothing
//! is written outside that directory.

use super::storing::StoredCheckpoint;
use crate::{
    artifacts::blocking,
    run::{
        array::dirs::{OwnedDir, Owner, create_dirs, set_owner},
        failure::Failure,
        job::Job,
    },
};
use futures::{StreamExt as _, stream};
use matrixai_proto::{bounded, v1::Checkpoint};
use matrixai_protocol::{
    Hash,
    checkpoint::{
        self, FILES_MAX, HEAD_BYTES, MANIFEST_BYTES_MAX, Origin, PART_BYTES_MAX, PARTS_MAX,
        SET_BYTES_MAX, is_inside,
    },
};
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, File, Permissions},
    io::{self, Write as _},
    os::unix::{ffi::OsStrExt as _, fs::PermissionsExt as _},
    path::{Path, PathBuf},
};

/// The number of parts of a checkpoint that are downloaded concurrently.
const CONCURRENT_DOWNLOADS: usize = 4;

/// Downloaded checkpoint files, staged under their indices and ready to move into a task's
/// directory.
#[derive(Debug)]
pub(super) struct Restored {
    staging: OwnedDir,
    files: Vec<PathBuf>,
}

/// Downloads a checkpoint for a task. Also returns the parts that need not be uploaded again.
pub(super) async fn fetch(
    job: &Job,
    task: Origin,
    manifest: Hash,
) -> Result<(Restored, StoredCheckpoint), Failure> {
    let manifest_bytes = job.fetch(&manifest, MANIFEST_BYTES_MAX).await?;
    let bad = |reason: &str| {
        Failure::BadData(format!("the checkpoint {} {reason}", hex::encode(manifest)))
    };
    let (origin, (files, parts)) = read(&manifest_bytes).map_err(bad)?;
    let bytes = files.iter().map(|(_, bytes, _)| *bytes).sum();
    let staging = OwnedDir(job.env.workspace.fresh_path('c'));
    let mut writer = blocking(move || Writer::new(staging, &files)).await.map_err(local_failure)?;
    // Parts of another job or task cannot be reused for this task's uploads.
    let known = if origin == task {
        parts.iter().map(|(hash, _)| *hash).collect()
    } else {
        BTreeSet::new()
    };
    let fetching = stream::iter(parts).map(|(hash, bytes)| async move {
        let artifact = job.fetch(&hash, u64::from(PART_BYTES_MAX) + HEAD_BYTES as u64).await?;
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
    Ok((writer.into_restored(), StoredCheckpoint { manifest, bytes, parts: known }))
}

pub(super) type Files = Vec<(PathBuf, u64, bool)>;
pub(super) type Parts = Vec<(Hash, u32)>;

/// Decodes a checkpoint manifest, and validates its paths and sizes.
pub(super) fn read(manifest_bytes: &[u8]) -> Result<(Origin, (Files, Parts)), &'static str> {
    let (origin, set) = checkpoint::read(manifest_bytes).ok_or("is none")?;
    let set: Checkpoint = bounded::decode(set).map_err(|_| "cannot be read")?;
    let bytes: u64 = set.files.iter().fold(0, |sum, file| file.bytes.saturating_add(sum));
    let parts: u64 = set.parts.iter().map(|part| u64::from(part.bytes)).sum();
    if set.files.len() > FILES_MAX
        || set.parts.len() > PARTS_MAX
        || bytes > SET_BYTES_MAX
        || bytes != parts
    {
        return Err("is larger than the limit or than its declared size");
    }
    let path = |path: &[u8]| is_inside(path).then(|| PathBuf::from(OsStr::from_bytes(path)));
    let files = set.files.iter().map(|file| Some((path(&file.path)?, file.bytes, file.executable)));
    let files = files.collect::<Option<Files>>().ok_or("has a file outside of its folder")?;
    let parts =
        set.parts.iter().map(|part| Some((part.sha256.as_slice().try_into().ok()?, part.bytes)));
    Ok((origin, (files, parts.collect::<Option<Parts>>().ok_or("has a part without a hash")?)))
}

/// Splits the byte stream of a downloaded checkpoint into consecutive files.
#[derive(Debug)]
pub(super) struct Writer {
    staging: OwnedDir,
    paths: Vec<PathBuf>,
    sizes: Vec<u64>,
    /// The index, handle and remaining bytes of the file being written.
    open: Option<(usize, File, u64)>,
}

impl Writer {
    pub(super) fn new(staging: OwnedDir, files: &Files) -> io::Result<Self> {
        fs::create_dir(&staging.0)?;
        fs::set_permissions(&staging.0, Permissions::from_mode(0o700))?;
        for (position, (_, _, executable)) in files.iter().enumerate() {
            let file = staging.0.join(position.to_string());
            File::create(&file)?;
            fs::set_permissions(
                &file,
                Permissions::from_mode(if *executable { 0o755 } else { 0o644 }),
            )?;
        }
        let (paths, sizes) = files.iter().map(|(path, bytes, _)| (path.clone(), *bytes)).unzip();
        Ok(Self { staging, paths, sizes, open: None })
    }

    pub(super) fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let (position, file, remaining) = match &mut self.open {
                Some(open) if open.2 > 0 => open,
                open => {
                    let position = open.as_ref().map_or(0, |(position, ..)| position + 1);
                    let size = self.sizes.get(position).ok_or(io::ErrorKind::InvalidData)?;
                    let file = File::options()
                        .write(true)
                        .open(self.staging.0.join(position.to_string()))?;
                    open.insert((position, file, *size))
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
        Restored { staging: self.staging, files: self.paths }
    }
}

/// Creates the checkpoint directory in a task's directory that no program can reach yet, and moves
/// in the restored files if there are any. They replace task inputs of the same name.
pub(super) fn position(
    restored: Option<&Restored>,
    task: &Path,
    dir: &str,
    owner: Owner,
) -> io::Result<()> {
    create_dirs(task, Path::new(dir), owner)?;
    let Some(Restored { staging, files }) = restored else { return Ok(()) };
    let root = task.join(dir);
    for (number, path) in files.iter().enumerate() {
        create_dirs(&root, path.parent().unwrap_or(Path::new("")), owner)?;
        fs::rename(staging.0.join(number.to_string()), root.join(path))?;
        set_owner(&root.join(path), owner)?;
    }
    Ok(())
}

fn local_failure(error: io::Error) -> Failure {
    Failure::Internal(format!("restore a checkpoint: {error}"))
}
