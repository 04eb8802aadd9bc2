//! The files of a set, fetched for a task that goes on from it.
//!
//! They are made where no program can reach them, and moved into the task's folder before its program begins. Their paths come from another machine, and are
//! checked: nothing is written outside that folder.

use super::{
    super::folder::{Owner, TaskFolder, give_to, make_folders},
    storing::Stored,
};
use crate::{
    artifacts::blocking,
    run::{Failure, Job},
};
use futures::{StreamExt as _, stream};
use matrixai_proto::{bounded, v1::Checkpoint};
use matrixai_protocol::{
    Hash,
    checkpoint::{
        self, FILES_MAX, HEAD_BYTES, MANIFEST_BYTES_MAX, Origin, PART_BYTES_MAX, PARTS_MAX, SET_BYTES_MAX, is_inside,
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

/// Parts that are fetched at once.
const FETCHED_AT_ONCE: usize = 4;

/// Files that are ready to be put into a task's folder, by their numbers.
#[derive(Debug)]
pub(super) struct Restored {
    made: TaskFolder,
    files: Vec<PathBuf>,
}

/// Fetches a set for a task; answers also what of it need not be sent again.
pub(super) async fn fetch(job: &Job, task: Origin, manifest: Hash) -> Result<(Restored, Stored), Failure> {
    let named = job.fetch(&manifest, MANIFEST_BYTES_MAX).await?;
    let bad = |why: &str| Failure::BadData(format!("the checkpoint {} {why}", hex::encode(manifest)));
    let (of, (files, parts)) = read(&named).map_err(bad)?;
    let bytes = files.iter().map(|(_, bytes, _)| *bytes).sum();
    let made = TaskFolder(job.env.workplace.fresh('c'));
    let mut writer = blocking(move || Writer::new(made, &files)).await.map_err(local)?;
    // Parts of another job are not this one's.
    let known = if of == task { parts.iter().map(|(hash, _)| *hash).collect() } else { BTreeSet::new() };
    let fetching = stream::iter(parts).map(|(hash, bytes)| async move {
        let artifact = job.fetch(&hash, u64::from(PART_BYTES_MAX) + HEAD_BYTES as u64).await?;
        let fits = checkpoint::read(&artifact).is_some_and(|(from, part)| from == of && part.len() == bytes as usize);
        if fits { Ok(artifact) } else { Err(bad("has a part that is none")) }
    });
    let mut fetching = std::pin::pin!(fetching.buffered(FETCHED_AT_ONCE));
    while let Some(artifact) = fetching.next().await {
        let artifact = artifact?;
        writer = blocking(move || writer.write(&artifact[HEAD_BYTES..]).map(|()| writer)).await.map_err(local)?;
    }
    Ok((writer.done(), Stored { manifest, bytes, parts: known }))
}

pub(super) type Files = Vec<(PathBuf, u64, bool)>;
pub(super) type Parts = Vec<(Hash, u32)>;

/// Reads what names a set, and checks it against everything that it could do here.
pub(super) fn read(named: &[u8]) -> Result<(Origin, (Files, Parts)), &'static str> {
    let (of, set) = checkpoint::read(named).ok_or("is none")?;
    let set: Checkpoint = bounded::decode(set).map_err(|_| "cannot be read")?;
    let bytes: u64 = set.files.iter().fold(0, |sum, file| file.bytes.saturating_add(sum));
    let parts: u64 = set.parts.iter().map(|part| u64::from(part.bytes)).sum();
    if set.files.len() > FILES_MAX || set.parts.len() > PARTS_MAX || bytes > SET_BYTES_MAX || bytes != parts {
        return Err("has more than it may have, or than it says");
    }
    let path = |path: &[u8]| is_inside(path).then(|| PathBuf::from(OsStr::from_bytes(path)));
    let files = set.files.iter().map(|file| Some((path(&file.path)?, file.bytes, file.executable)));
    let files = files.collect::<Option<Files>>().ok_or("has a file outside of its folder")?;
    let parts = set.parts.iter().map(|part| Some((part.sha256.as_slice().try_into().ok()?, part.bytes)));
    Ok((of, (files, parts.collect::<Option<Parts>>().ok_or("has a part without a hash")?)))
}

/// Writes a stream of bytes into one file after the other.
#[derive(Debug)]
pub(super) struct Writer {
    made: TaskFolder,
    paths: Vec<PathBuf>,
    sizes: Vec<u64>,
    /// The file that is being written, by its number, and how much of it is still to come.
    open: Option<(usize, File, u64)>,
}

impl Writer {
    pub(super) fn new(made: TaskFolder, files: &Files) -> io::Result<Self> {
        fs::create_dir(&made.0)?;
        fs::set_permissions(&made.0, Permissions::from_mode(0o700))?;
        for (place, (_, _, executable)) in files.iter().enumerate() {
            let file = made.0.join(place.to_string());
            File::create(&file)?;
            fs::set_permissions(&file, Permissions::from_mode(if *executable { 0o755 } else { 0o644 }))?;
        }
        let (paths, sizes) = files.iter().map(|(path, bytes, _)| (path.clone(), *bytes)).unzip();
        Ok(Self { made, paths, sizes, open: None })
    }

    pub(super) fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let (place, file, left) = match &mut self.open {
                Some(open) if open.2 > 0 => open,
                open => {
                    let place = open.as_ref().map_or(0, |(place, ..)| place + 1);
                    let size = self.sizes.get(place).ok_or(io::ErrorKind::InvalidData)?;
                    let file = File::options().write(true).open(self.made.0.join(place.to_string()))?;
                    open.insert((place, file, *size))
                }
            };
            let (now, later) = bytes.split_at(bytes.len().min(usize::try_from(*left).unwrap_or(usize::MAX)));
            file.write_all(now).inspect_err(|error| tracing::warn!(%error, file = place, "write a checkpoint"))?;
            *left -= now.len() as u64;
            bytes = later;
        }
        Ok(())
    }

    /// All of them are written.
    pub(super) fn done(self) -> Restored {
        Restored { made: self.made, files: self.paths }
    }
}

/// Puts a checkpoint folder into a task's folder that no program can reach yet, with the files of a set if there is one. What a task is given anyway lies there
/// already, and gives way to what an earlier attempt made of it.
pub(super) fn place(restored: Option<&Restored>, task: &Path, folder: &str, owner: Owner) -> io::Result<()> {
    make_folders(task, Path::new(folder), owner)?;
    let Some(Restored { made, files }) = restored else { return Ok(()) };
    let root = task.join(folder);
    for (number, path) in files.iter().enumerate() {
        make_folders(&root, path.parent().unwrap_or(Path::new("")), owner)?;
        fs::rename(made.0.join(number.to_string()), root.join(path))?;
        give_to(&root.join(path), owner)?;
    }
    Ok(())
}

fn local(error: io::Error) -> Failure {
    Failure::Internal(format!("restore a checkpoint: {error}"))
}
