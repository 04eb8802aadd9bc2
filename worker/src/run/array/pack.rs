//! The files of a bundle, written into one folder as their parts come. Links are made last and only in their portable form, so no path
//! leads out of the folder.

use super::{
    super::{Failure, Job},
    bundle::Setback,
    folder::{Owner, TaskFolder, make_folders},
};
use crate::{artifacts::blocking, symlinks::destination_of};
use futures::{StreamExt as _, stream};
use matrixai_proto::v1::{Pack, PackPart, PackedFile, PackedLink};
use matrixai_protocol::{
    Hash,
    array::{PACK_FILES_MAX, PACK_PART_BYTES_MAX, is_contained_path},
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

/// Parts that are fetched at once.
pub(super) const FETCHED_AT_ONCE: usize = 3;
/// What a pack leaves free on the disk, bytes, or half of what there is.
const LEFT_BYTES: u64 = 1 << 30;

/// How tasks get at the files.
#[derive(Debug, Clone, Copy)]
pub(super) enum Use {
    /// By links, so nobody may change them.
    Linked,
    /// Below an overlay, as files of the container's user.
    Overlaid(Owner),
}

/// A pack's files; removed when this is dropped.
#[derive(Debug)]
pub(super) struct Unpacked {
    /// Closed to others; `root` is in it.
    _folder: TaskFolder,
    pub(super) root: PathBuf,
    /// Of its files and links, and of its empty folders, within `root`.
    pub(super) paths: Vec<PathBuf>,
    pub(super) folders: Vec<PathBuf>,
    /// Of their paths and contents.
    pub(super) digest: Hash,
}

pub(super) async fn unpack(job: &Job, pack: Option<Pack>, used: Use) -> Result<Option<Arc<Unpacked>>, Setback> {
    let Some(pack) = pack else { return Ok(None) };
    let (digest, entries) = (sha256(&[&pack.encode_to_vec()]), pack.entries());
    let Pack { files, parts, folders, links } = pack;
    let bytes = files.iter().fold(0u64, |sum, file| sum.saturating_add(file.bytes));
    if entries > PACK_FILES_MAX
        || bytes != parts.iter().map(|part| u64::from(part.bytes)).sum::<u64>()
        || !files.iter().all(|file| is_contained_path(&file.path))
        || !folders.iter().all(|folder| is_contained_path(folder))
        || !links.iter().all(|link| destination_of(&link.path, &link.target).is_some())
    {
        return Err(Failure::bad_data(
            "the files of its bundle are too many, not those of its parts, or outside their folder",
        )
        .into());
    }
    let folder = job.env.workplace.closed_folder('p')?;
    let free = rustix::fs::statvfs(&folder.0)
        .map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
        .map_err(io::Error::from)?;
    if bytes > free - LEFT_BYTES.min(free / 2) {
        return Err(Setback::Tasks(format!(
            "the job's files have {} MiB, and this machine's disk has {} free",
            bytes >> 20,
            free >> 20
        )));
    }
    let paths = files.iter().map(|file| &file.path).chain(links.iter().map(|link| &link.path));
    let (paths, folders) = (paths.map(PathBuf::from).collect(), folders.into_iter().map(PathBuf::from).collect());
    let root = folder.0.join("files");
    fs::create_dir(&root)?;
    let mut writer = Writer {
        unpacked: Unpacked { _folder: folder, root, paths, folders, digest },
        used,
        files: files.into_iter(),
        open: None,
    };
    let mut fetching = stream::iter(parts)
        .map(|part| async move {
            let bytes = job.fetch(&hash_of(&part)?, part.bytes.into()).await?;
            if bytes.len() == part.bytes as usize {
                Ok(bytes)
            } else {
                Err(Failure::bad_data("a part of its files is too short"))
            }
        })
        .buffered(FETCHED_AT_ONCE);
    while let Some(part) = fetching.next().await {
        let part = part?;
        writer = blocking(move || writer.write(&part)).await?;
    }
    // Empty files may be all there is.
    Ok(Some(Arc::new(blocking(move || writer.write(&[])?.finish(&links)).await?)))
}

/// The artifact that a part is.
pub(super) fn hash_of(part: &PackPart) -> Result<Hash, Failure> {
    let hash = Hash::try_from(part.sha256.as_slice()).ok().filter(|_| part.bytes <= PACK_PART_BYTES_MAX);
    hash.ok_or_else(|| Failure::bad_data("its bundle has a part that is none"))
}

struct Writer {
    unpacked: Unpacked,
    used: Use,
    /// Those that are not made yet.
    files: std::vec::IntoIter<PackedFile>,
    /// The one that is being written, and how much of it is still to come.
    open: Option<(File, u64)>,
}

impl Writer {
    fn write(mut self, mut bytes: &[u8]) -> io::Result<Self> {
        loop {
            if let Some((file, left)) = &mut self.open {
                let (now, later) = bytes.split_at(bytes.len().min(usize::try_from(*left).unwrap_or(usize::MAX)));
                file.write_all(now)?;
                (*left, bytes) = (*left - now.len() as u64, later);
                if *left > 0 {
                    return Ok(self);
                }
            }
            let Some(next) = self.files.next() else { return Ok(self) };
            let made =
                self.make(&next).map_err(|error| io::Error::other(format!("the job's file {}: {error}", next.path)))?;
            self.open = Some((made, next.bytes));
        }
    }

    /// Adds the empty folders and the links. All folders come first: a link among the parents of another link could lead that one outside.
    fn finish(self, links: &[PackedLink]) -> io::Result<Unpacked> {
        let owner = match self.used {
            Use::Linked => None,
            Use::Overlaid(owner) => owner,
        };
        let Unpacked { root, folders, .. } = &self.unpacked;
        let parents = links.iter().filter_map(|link| Path::new(&link.path).parent());
        for folder in folders.iter().map(PathBuf::as_path).chain(parents) {
            make_folders(root, folder, owner)?;
        }
        for PackedLink { path, target } in links {
            let link = root.join(path);
            let made = symlink(target, &link)
                .and_then(|()| owner.map_or(Ok(()), |(uid, gid)| lchown(&link, Some(uid), Some(gid))));
            made.map_err(|error| io::Error::other(format!("the job's link {path}: {error}")))?;
        }
        Ok(self.unpacked)
    }

    fn make(&self, file: &PackedFile) -> io::Result<File> {
        let (owner, mode) = match self.used {
            Use::Linked => (None, 0o444),
            Use::Overlaid(owner) => (owner, 0o644),
        };
        let (root, path) = (&self.unpacked.root, Path::new(&file.path));
        make_folders(root, path.parent().unwrap_or(Path::new("")), owner)?;
        let made = File::create_new(root.join(path))?;
        if let Some((uid, gid)) = owner {
            fchown(&made, Some(uid), Some(gid))?;
        }
        made.set_permissions(Permissions::from_mode(if file.executable { mode | 0o111 } else { mode }))?;
        Ok(made)
    }
}
