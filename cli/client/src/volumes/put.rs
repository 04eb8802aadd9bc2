//! Copies local files into a volume. Only the parts that the volume lacks are uploaded, and its
//! contents change in one command at the end.

use super::{inner_path, manifest};
use crate::{
    Client, Error, Notice, Result, TransferDirection,
    format::short_id,
    transfer::{Readers, TransferProgress, Uploader, packing::run_blocking},
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use matrixai_encryption::Cipher;
use matrixai_platform::fs::canonicalize;
use matrixai_proto::{
    envelope::Signer,
    v1::{self, Checkpoint, CheckpointDirectory, CheckpointPart, command::Kind},
};
use matrixai_protocol::checkpoint::Origin;
use matrixai_protocol::{
    Hash,
    checkpoint::{self, HEAD_BYTES, MANIFEST_BYTES_MAX, PARTS_MAX, SET_BYTES_MAX},
    sha256, storage,
};
use matrixai_saves::{
    segments,
    tree::{ENTRIES_MAX, KeptDirectory, ScannedFile, Tree},
};
use std::{
    collections::BTreeSet,
    fs, io,
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};
use tokio::sync::mpsc;

const CONCURRENT_UPLOADS: usize = 4;
const DIRECTORY_MODE: u32 = 0o755;

/// The place of a copy in its volume.
#[derive(Debug, Clone, Default)]
pub struct PutOptions {
    /// The directory in the volume that receives the file, or the contents of the directory.
    pub destination: String,
    /// Whether the volume's other entries in that directory are deleted.
    pub deletes_others: bool,
}

/// The result of a copy into a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeUpdate {
    /// The number of regular files that the volume now has.
    pub files: u64,
    /// Their total size, in bytes.
    pub bytes: u64,
    /// The size of the parts that the volume did not have before, in bytes.
    pub uploaded_bytes: u64,
}

/// The uploads to one volume.
struct PartStore<'a> {
    uploader: Uploader<'a>,
    origin: Origin,
    cipher: Cipher,
    known: BTreeSet<Vec<u8>>,
    progress: TransferProgress,
    uploaded_bytes: AtomicU64,
}

impl Client {
    /// Copies a file, or the contents of a directory, into a volume. Links, modes, modification times
    /// and empty directories are kept. An interrupted copy changes nothing, and resumes when repeated.
    ///
    /// # Errors
    /// Fails if a job uses the volume, if it changes meanwhile, if the files cannot be read, or if the
    /// volume would exceed its limits or the account its quota.
    pub async fn put_volume(
        &self,
        signer: &Signer,
        name: &str,
        source: &Path,
        options: &PutOptions,
    ) -> Result<VolumeUpdate> {
        let (destination, volume) =
            (inner_path(&options.destination)?, self.volume(signer, name).await?);
        if let Some(job) = volume.writers.first().or(volume.readers.first()) {
            return Err(Error::refused(format!("job {} uses the volume {name}", short_id(job)))
                .named("volume_in_use")
                .with_hint(": wait for it to end, or stop it"));
        }
        let id: [u8; 20] = volume
            .id
            .as_slice()
            .try_into()
            .map_err(|_| Error::refused("the volume's id is malformed"))?;
        let (old, action) =
            (self.volume_contents(&volume).await?, format!("read {}", source.display()));
        let (source, failed) = (source.to_owned(), move |error| Error::local(&action, error));
        let (dir, tree) = run_blocking({
            let failed = failed.clone();
            move || scan(&source).map_err(failed)
        })
        .await?;
        // `volume get` could not write such an entry again.
        let paths =
            tree.files.iter().map(|of| &of.path).chain(tree.directories.iter().map(|of| &of.path));
        if let Some(path) = paths
            .chain(tree.links.iter().flat_map(|of| [&of.path, &of.target]))
            .find(|path| str::from_utf8(path).is_err())
        {
            return Err(Error::usage(format!(
                "the name {:?} is not valid UTF-8",
                String::from_utf8_lossy(path)
            ))
            .with_hint(": rename it, or pack it into an archive (`tar`)"));
        }
        let store = PartStore {
            uploader: Uploader {
                client: self,
                signer,
                readers: Readers::Vault(storage::vault(&id)),
            },
            origin: storage::origin(id),
            cipher: self.volume_cipher(&volume).await?,
            known: old.parts.iter().map(|part| part.sha256.clone()).collect(),
            progress: TransferProgress::start(
                self,
                TransferDirection::Upload,
                tree.files.iter().map(|file| file.metadata.len()).sum(),
            ),
            uploaded_bytes: AtomicU64::new(0),
        };
        let ((sender, mut receiver), origin, cipher) =
            (mpsc::channel(1), store.origin, store.cipher.clone());
        let reading =
            run_blocking(move || read(&dir, tree, (origin, &cipher), &sender).map_err(failed));
        let uploads = stream::poll_fn(move |context| receiver.poll_recv(context))
            .map(|(hash, artifact)| store.put(hash, artifact));
        let (parts, (mut new, omitted)) =
            tokio::try_join!(uploads.buffered(CONCURRENT_UPLOADS).try_collect(), reading)?;
        omitted.into_iter().for_each(|notice| self.observer().notice(notice));
        new.parts = parts;
        let merged =
            store.merge(&old, new, (destination.as_bytes(), options.deletes_others)).await?;
        let (files, bytes) =
            (merged.files.len() as u64, merged.files.iter().map(|file| file.bytes).sum());
        let manifest = store.cipher.manifest_artifact(store.origin, &merged);
        let is_too_large = bytes > SET_BYTES_MAX
            || merged.parts.len() > PARTS_MAX
            || manifest.len() as u64 > MANIFEST_BYTES_MAX;
        if is_too_large
            || manifest::paths(&merged).count() > ENTRIES_MAX
            || !manifest::paths(&merged).all(checkpoint::is_inside)
        {
            return Err(Error::usage(format!(
                "a volume holds at most {} GiB in {ENTRIES_MAX} entries, with paths of at most 1,024 bytes",
                SET_BYTES_MAX >> 30
            )));
        }
        let manifest = store.put(sha256(&[&manifest]), manifest).await?.sha256;
        let commit = v1::CommitVolume {
            volume: volume.id,
            manifest,
            bytes,
            version: volume.version,
            ..Default::default()
        };
        self.submit_one(signer, Kind::CommitVolume(commit)).await?;
        Ok(VolumeUpdate { files, bytes, uploaded_bytes: store.uploaded_bytes.into_inner() })
    }
}

impl PartStore<'_> {
    async fn put(&self, hash: Hash, artifact: Vec<u8>) -> Result<CheckpointPart> {
        let part = CheckpointPart {
            sha256: hash.into(),
            bytes: (artifact.len() as u64 - self.cipher.stored_bytes(HEAD_BYTES as u64)) as u32,
        };
        if self.known.contains(&part.sha256) {
            self.progress.skipped(part.bytes.into());
        } else {
            self.uploaded_bytes.fetch_add(artifact.len() as u64, Ordering::Relaxed);
            self.uploader.put_part(hash, artifact, &self.progress).await?;
        }
        Ok(part)
    }

    async fn put_data(&self, data: &[u8]) -> Result<CheckpointPart> {
        let artifact = self.cipher.part_artifact(self.origin, data);
        self.put(sha256(&[&artifact]), artifact).await
    }

    /// Returns the old entries that the new ones do not replace, followed by the new ones below
    /// `destination`. A part that loses some of its files is stored again without them.
    async fn merge(
        &self,
        old: &Checkpoint,
        mut new: Checkpoint,
        (destination, deletes_others): (&[u8], bool),
    ) -> Result<Checkpoint> {
        if !destination.is_empty() {
            let files = new.files.iter_mut().map(|file| &mut file.path);
            let all = files
                .chain(new.links.iter_mut().map(|link| &mut link.path))
                .chain(new.directories.iter_mut().map(|dir| &mut dir.path));
            all.for_each(|path| *path = [destination, b"/", path].concat());
            let mode = |path: &[u8]| {
                old.directories
                    .iter()
                    .find(|dir| dir.path == path)
                    .map_or(DIRECTORY_MODE, |dir| dir.mode)
            };
            new.directories.extend(
                prefixes(destination)
                    .map(|path| CheckpointDirectory { path: path.to_vec(), mode: mode(path) }),
            );
        }
        if !deletes_others && let Some(path) = manifest::changed_kind(old, &new) {
            let path = String::from_utf8_lossy(path);
            return Err(Error::refused(format!(
                "/{} is a directory in only one of the volume and the copy",
                path.escape_debug()
            ))
            .with_hint(
                ": choose another destination directory, or replace its contents with --delete",
            ));
        }
        let (mut merged, slices) = {
            let replaced: BTreeSet<&[u8]> = manifest::paths(&new).collect();
            let directories: BTreeSet<&[u8]> =
                new.directories.iter().map(|dir| &dir.path[..]).collect();
            manifest::select(old, |path| {
                let is_below_a_file = prefixes(path)
                    .any(|parent| replaced.contains(parent) && !directories.contains(parent));
                !(replaced.contains(path)
                    || is_below_a_file
                    || deletes_others && manifest::is_within(path, destination))
            })
        };
        for (part, ranges) in slices {
            merged.parts.push(
                if ranges.iter().map(ExactSizeIterator::len).sum::<usize>() == part.bytes as usize {
                    part
                } else {
                    let artifact =
                        self.uploader.client.download_save_part(&self.cipher, &part).await?;
                    let data =
                        artifact.get(HEAD_BYTES..).filter(|data| data.len() == part.bytes as usize);
                    let data = data
                        .ok_or_else(|| Error::refused("a part of the volume has the wrong size"))?;
                    self.put_data(
                        &ranges.into_iter().map(|range| &data[range]).collect::<Vec<_>>().concat(),
                    )
                    .await?
                },
            );
        }
        merged.files.append(&mut new.files);
        merged.parts.append(&mut new.parts);
        merged.directories.append(&mut new.directories);
        merged.links.append(&mut new.links);
        merged.directories.sort_by(|one, other| one.path.cmp(&other.path));
        merged.links.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(merged)
    }
}

/// Iterates over the parents of a path, and the path itself.
fn prefixes(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..=path.len())
        .filter(|end| path.get(*end).is_none_or(|byte| *byte == b'/'))
        .map(|end| &path[..end])
}

fn scan(source: &Path) -> io::Result<(KeptDirectory, Tree)> {
    let (source, mut tree) = (canonicalize(source)?, Tree::default());
    let metadata = fs::metadata(&source)?;
    let directory = |path: &Path| KeptDirectory {
        task_dir: path.to_owned(),
        name: ".".to_owned(),
        as_nobody: false,
    };
    match source.parent().zip(source.file_name()) {
        _ if metadata.is_dir() => Ok((directory(&source), directory(&source).scan()?)),
        Some((parent, name)) if metadata.is_file() => {
            tree.files.push(ScannedFile { path: name.as_encoded_bytes().to_vec(), metadata });
            Ok((directory(parent), tree))
        }
        Some(_) | None => Err(io::Error::other("it is neither a file nor a directory")),
    }
}

/// Adds the name of the first file whose opening fails with the same error, because a segment's
/// reader does not report which of its files has failed.
fn with_file_name(error: io::Error, dir: &KeptDirectory, files: &[ScannedFile]) -> io::Error {
    let Some(code) = error.raw_os_error() else { return error };
    let Some(file) = files.iter().find(|file| {
        dir.open_file(&file.path).is_err_and(|again| again.raw_os_error() == Some(code))
    }) else {
        return error;
    };
    io::Error::new(error.kind(), format!("{}: {error}", String::from_utf8_lossy(&file.path)))
}

/// Sends the artifacts of a scan's parts in order. Returns the entries, and a notice for each omission.
fn read(
    dir: &KeptDirectory,
    tree: Tree,
    (origin, cipher): (Origin, &Cipher),
    parts: &mpsc::Sender<(Hash, Vec<u8>)>,
) -> io::Result<(Checkpoint, Vec<Notice>)> {
    let (mut files, mut omitted) = (Vec::new(), tree.omitted);
    for segment in segments::split(&tree.files) {
        let mut reader = segment.reader(dir);
        for data in reader.parts() {
            let data = data.map_err(|error| with_file_name(error, dir, &tree.files))?;
            let artifact = cipher.part_artifact(origin, &data);
            parts
                .blocking_send((sha256(&[&artifact]), artifact))
                .map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        if reader.found.has_vanished {
            return Err(io::Error::other("a file was deleted or renamed meanwhile"));
        }
        files.append(&mut reader.found.files);
        omitted.append(&mut reader.found.omitted);
    }
    let notice = |(path, reason): (Vec<u8>, &str)| Notice::FileSkipped {
        path: String::from_utf8_lossy(&path).into_owned(),
        reason: reason.to_owned(),
    };
    Ok((
        Checkpoint {
            files,
            directories: tree.directories,
            links: tree.links,
            ..Checkpoint::default()
        },
        omitted.into_iter().map(notice).collect(),
    ))
}
