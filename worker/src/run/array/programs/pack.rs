//! Unpacks a bundle's files into one directory while their parts are downloaded. Symlinks are
//! created last and only in their portable form, so no path leads out of the directory.

use super::buckets::BucketAccess;
use super::{
    dirs::{OwnedDir, Owner, create_dirs},
    pack_part::hash_of,
    prepare_error::PrepareError,
};
use crate::{
    artifacts::blocking,
    run::{failure::Failure, job::Job},
};
use futures::{StreamExt as _, stream};
use matrixai_encryption::DataRole;
use matrixai_images::symlinks::destination_of;
use matrixai_proto::v1::BucketInput;
use matrixai_proto::v1::{Pack, PackedFile, PackedLink};
use matrixai_protocol::{
    Hash,
    array::{PACK_FILES_MAX, is_contained_path},
    sha256,
};
use prost::Message as _;
use std::{
    fs::{self, File, Permissions},
    io::{self, Write as _},
    os::unix::fs::{PermissionsExt as _, fchown, lchown, symlink},
    path::{Path, PathBuf},
    sync::Arc,
};

/// The number of parts of a job's packed input files that are downloaded concurrently.
pub(super) const CONCURRENT_DOWNLOADS: usize = 3;
/// The disk space in bytes that unpacking leaves free, capped at half of the currently free space.
const RESERVE_BYTES: u64 = 1 << 30;

/// The way in which tasks access a job's unpacked input files.
#[derive(Debug, Clone, Copy)]
pub(super) enum FileAccess {
    /// Tasks access the unpacked files through hard links, so the files must be read-only.
    Linked,
    /// As the lower layer of an overlay, owned by the container's user.
    Overlaid(Owner),
}

/// A job's unpacked input files, which are removed when this value is dropped.
#[derive(Debug)]
pub(super) struct Unpacked {
    /// The private directory that contains `root`.
    _dir: OwnedDir,
    pub(super) root: PathBuf,
    /// The paths, relative to `root`, of the files and symlinks, and of the empty directories.
    pub(super) paths: Vec<PathBuf>,
    pub(super) dirs: Vec<PathBuf>,
    /// A hash of the unpacked files' paths and contents.
    pub(super) digest: Hash,
}

/// A job's uploaded files, and the bucket that has its other inputs.
pub(super) type JobFiles = (Pack, Option<Arc<BucketAccess>>);

pub(super) async fn unpack(
    job: &Job,
    files: Option<JobFiles>,
    access: FileAccess,
) -> Result<Option<Arc<Unpacked>>, PrepareError> {
    let Some((pack, bucket)) = files else { return Ok(None) };
    let objects = bucket.as_ref().map_or(&[][..], |of| of.inputs());
    let encoded: Vec<u8> = objects.iter().fold(pack.encode_to_vec(), |mut all, object| {
        all.extend(object.encode_length_delimited_to_vec());
        all
    });
    let (digest, entries) = (sha256(&[&encoded]), pack.entries() + objects.len());
    let Pack { files, parts, folders: dirs, links } = pack;
    let bytes = files.iter().fold(0u64, |sum, file| sum.saturating_add(file.bytes));
    if entries > PACK_FILES_MAX
        || bytes != parts.iter().map(|part| u64::from(part.bytes)).sum::<u64>()
        || !files.iter().all(|file| is_contained_path(&file.path))
        || !dirs.iter().all(|dir| is_contained_path(dir))
        || !objects.iter().all(|object| is_contained_path(&object.path))
        || !links.iter().all(|link| destination_of(&link.path, &link.target).is_some())
    {
        return Err(Failure::bad_data(
            "the job's bundle lists too many files, files that do not match its parts, or paths \
             outside its directory",
        )
        .into());
    }
    let bytes = bytes.saturating_add(bucket.as_ref().map_or(0, |of| of.input_bytes()));
    let dir = job.env.work_area.programs.create_private_dir('p')?;
    let free = rustix::fs::statvfs(&dir.0)
        .map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
        .map_err(io::Error::from)?;
    if bytes > free - RESERVE_BYTES.min(free / 2) {
        return Err(PrepareError::Tasks(format!(
            "the job's files need {} MiB, but this machine's disk has only {} MiB free",
            bytes >> 20,
            free >> 20
        )));
    }
    let paths = files
        .iter()
        .map(|file| &file.path)
        .chain(links.iter().map(|link| &link.path))
        .chain(objects.iter().map(|object| &object.path));
    let (paths, dirs) =
        (paths.map(PathBuf::from).collect(), dirs.into_iter().map(PathBuf::from).collect());
    let root = dir.0.join("files");
    fs::create_dir(&root)?;
    let mut writer = Writer {
        unpacked: Unpacked { _dir: dir, root, paths, dirs, digest },
        access,
        files: files.into_iter(),
        open: None,
    };
    let mut fetching = stream::iter(parts)
        .map(|part| async move {
            let bytes =
                job.fetch_decrypted(DataRole::Input, &hash_of(&part)?, part.bytes.into()).await?;
            if bytes.len() == part.bytes as usize {
                Ok(bytes)
            } else {
                Err(Failure::bad_data("a part of the job's files is shorter than declared"))
            }
        })
        .buffered(CONCURRENT_DOWNLOADS);
    while let Some(part) = fetching.next().await {
        let part = part?;
        writer = blocking(move || writer.write(&part)).await?;
    }
    // The final empty write creates any remaining empty files.
    let mut writer = blocking(move || writer.write(&[])).await?;
    if let Some(bucket) = bucket {
        let objects = Arc::clone(&bucket);
        let create = move || {
            let file =
                |of: &BucketInput| PackedFile { path: of.path.clone(), ..PackedFile::default() };
            objects
                .inputs()
                .iter()
                .try_for_each(|of| {
                    writer.create_file(&file(of))?.set_permissions(Permissions::from_mode(0o644))
                })
                .map(|()| writer)
        };
        writer = blocking(create).await?;
        bucket.download(&writer.unpacked.root, matches!(access, FileAccess::Linked)).await?;
    }
    Ok(Some(Arc::new(blocking(move || writer.finish(&links)).await?)))
}

struct Writer {
    unpacked: Unpacked,
    access: FileAccess,
    /// The packed files that have not been created on disk yet.
    files: std::vec::IntoIter<PackedFile>,
    /// The file being written and its remaining bytes.
    open: Option<(File, u64)>,
}

impl Writer {
    fn write(mut self, mut bytes: &[u8]) -> io::Result<Self> {
        loop {
            if let Some((file, remaining)) = &mut self.open {
                let (now, later) = bytes
                    .split_at(bytes.len().min(usize::try_from(*remaining).unwrap_or(usize::MAX)));
                file.write_all(now)?;
                (*remaining, bytes) = (*remaining - now.len() as u64, later);
                if *remaining > 0 {
                    return Ok(self);
                }
            }
            let Some(next) = self.files.next() else { return Ok(self) };
            let created = self.create_file(&next).map_err(|error| {
                io::Error::other(format!("the job's file {}: {error}", next.path))
            })?;
            self.open = Some((created, next.bytes));
        }
    }

    /// Creates the empty directories and the symlinks. All directories come first, because a
    /// symlink among another symlink's parents could lead it outside.
    fn finish(self, links: &[PackedLink]) -> io::Result<Unpacked> {
        let owner = match self.access {
            FileAccess::Linked => None,
            FileAccess::Overlaid(owner) => owner,
        };
        let Unpacked { root, dirs, .. } = &self.unpacked;
        let parents = links.iter().filter_map(|link| Path::new(&link.path).parent());
        for dir in dirs.iter().map(PathBuf::as_path).chain(parents) {
            create_dirs(root, dir, owner)?;
        }
        for PackedLink { path, target } in links {
            let link = root.join(path);
            let created = symlink(target, &link).and_then(|()| {
                owner.map_or(Ok(()), |(uid, gid)| lchown(&link, Some(uid), Some(gid)))
            });
            created.map_err(|error| io::Error::other(format!("the job's link {path}: {error}")))?;
        }
        Ok(self.unpacked)
    }

    fn create_file(&self, file: &PackedFile) -> io::Result<File> {
        let (owner, mode) = match self.access {
            FileAccess::Linked => (None, 0o444),
            FileAccess::Overlaid(owner) => (owner, 0o644),
        };
        let (root, path) = (&self.unpacked.root, Path::new(&file.path));
        create_dirs(root, path.parent().unwrap_or(Path::new("")), owner)?;
        let created = File::create_new(root.join(path))?;
        if let Some((uid, gid)) = owner {
            fchown(&created, Some(uid), Some(gid))?;
        }
        created.set_permissions(Permissions::from_mode(if file.executable {
            mode | 0o111
        } else {
            mode
        }))?;
        Ok(created)
    }
}
