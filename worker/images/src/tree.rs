//! Safe writes into the directory that receives an untrusted layer, possibly as root. The kernel
//! resolves every parent path as if the directory were `/`, and operations on the last component
//! never follow symlinks, so nothing outside is touched. No other process may write to the
//! directory meanwhile.

use crate::stream::components;
use rustix::{
    fs::{
        self, AtFlags, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps,
        Uid, XattrFlags,
    },
    io::Errno,
};
use std::{collections::HashMap, fs::File, io, os::fd::OwnedFd, path::Path, rc::Rc};

/// The minimum number of bytes that each unpacked entry counts against the layer's size limit.
const BLOCK_BYTES: u64 = 4096;
/// The maximum directory depth, including directories reached through symlinks. Walking the tree
/// holds one file descriptor per level.
const DEPTH_MAX: usize = 128;
const ENTRIES_MAX: u64 = 4 << 20;
/// The maximum number of `openat2` attempts. Resolving `..` in a symlink fails with EAGAIN if
/// anything on the machine is renamed or mounted concurrently.
const RESOLUTIONS_MAX: usize = 256;
/// The top-level names removed from layers. The runtime mounts over them, and would follow any
/// symlinks that an image had there.
const RESERVED: [&str; 4] = ["dev", "proc", "sys", ".matrixai"];
const DIR_FLAGS: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

pub(crate) struct Tree {
    root: Rc<OwnedFd>,
    opaque: &'static str,
    /// The path and descriptor of the most recently used parent directory.
    last: Option<(Vec<u8>, Rc<OwnedFd>)>,
    /// The created directories, keyed by inode because later entries may change where a path leads.
    dirs: HashMap<u64, DirInfo>,
    entries: u64,
    bytes: u64,
    bytes_max: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct Attributes {
    pub(crate) owner: Option<(Uid, Gid)>,
    pub(crate) mode: Mode,
    pub(crate) modified: Timespec,
}

struct DirInfo {
    depth: usize,
    /// The directory's attributes, or `None` if the archive has no entry for it.
    attributes: Option<Attributes>,
}

impl Tree {
    pub(crate) fn open(dir: &Path, rootless: bool, bytes_max: u64) -> io::Result<Self> {
        let root = Rc::new(fs::open(dir, DIR_FLAGS, Mode::empty())?);
        if !children(&root)?.is_empty() {
            return Err(io::Error::other("the directory is not empty"));
        }
        let opaque = if rootless { "user.overlay.opaque" } else { "trusted.overlay.opaque" };
        Ok(Self { root, opaque, last: None, dirs: HashMap::new(), entries: 0, bytes: 0, bytes_max })
    }

    /// Charges an entry against the size and count limits before it is written.
    pub(crate) fn charge(&mut self, bytes: u64) -> io::Result<()> {
        self.entries += 1;
        self.bytes = self
            .bytes
            .saturating_add(bytes.max(1).div_ceil(BLOCK_BYTES).saturating_mul(BLOCK_BYTES));
        if self.bytes > self.bytes_max {
            return Err(io::Error::other(format!(
                "the layer takes more than the {} bytes allowed",
                self.bytes_max
            )));
        }
        if self.entries > ENTRIES_MAX {
            return Err(io::Error::other(format!("the layer has more than {ENTRIES_MAX} entries")));
        }
        Ok(())
    }

    /// Opens the directory at a path, creating it if it is missing.
    pub(crate) fn parent(&mut self, names: &[&[u8]]) -> io::Result<Rc<OwnedFd>> {
        let Some((name, above)) = names.split_last() else { return Ok(self.root.clone()) };
        if names.len() > DEPTH_MAX {
            return Err(too_deep());
        }
        let path = names.join(&b'/');
        if let Some((_, dir)) = self.last.as_ref().filter(|(last, _)| *last == path) {
            return Ok(dir.clone());
        }
        let dir = Rc::new(match self.resolve(&path) {
            Err(Errno::NOENT | Errno::NOTDIR) => {
                let above = self.parent(above)?;
                if status(&above, name)?
                    .is_some_and(|found| kind(&found) != FileType::CharacterDevice)
                {
                    return Err(io::Error::other(
                        "its parent is a file, or a symlink whose target is not in this layer",
                    ));
                }
                self.charge(0)?;
                self.create_dir(&above, name, None)?
            }
            Err(Errno::NOSYS) => {
                return Err(io::Error::other("this kernel has no openat2; use Linux 5.8 or newer"));
            }
            resolved => resolved?,
        });
        self.last = Some((path, dir.clone()));
        Ok(dir)
    }

    pub(crate) fn create_dir(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        attributes: Option<Attributes>,
    ) -> io::Result<OwnedFd> {
        let depth = self.dirs.get(&fs::fstat(parent)?.st_ino).map_or(0, |parent| parent.depth) + 1;
        if depth > DEPTH_MAX {
            return Err(too_deep());
        }
        let earlier = status(parent, name)?.map(|found| kind(&found));
        if earlier != Some(FileType::Directory) {
            self.replacing(parent, name, || fs::mkdirat(parent, name, Mode::RWXU))?;
        }
        let dir = open_dir(parent, name)?;
        // A directory that replaces a whiteout must be opaque, so that it still hides the lower
        // layers.
        if earlier == Some(FileType::CharacterDevice) {
            self.make_opaque(&dir)?;
        }
        self.dirs.insert(fs::fstat(&dir)?.st_ino, DirInfo { depth, attributes });
        Ok(dir)
    }

    pub(crate) fn file(&mut self, parent: &OwnedFd, name: &[u8]) -> io::Result<File> {
        let flags =
            OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(self
            .replacing(parent, name, || fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR))?
            .into())
    }

    pub(crate) fn symlink(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        target: &[u8],
        attributes: Attributes,
    ) -> io::Result<()> {
        self.replacing(parent, name, || fs::symlinkat(target, parent, name))?;
        attributes.apply_at(parent, name)
    }

    pub(crate) fn fifo(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        attributes: Attributes,
    ) -> io::Result<()> {
        self.replacing(parent, name, || fs::mknodat(parent, name, FileType::Fifo, Mode::RUSR, 0))?;
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        attributes.apply(&fs::openat(parent, name, flags, Mode::empty())?.into())
    }

    pub(crate) fn hard_link(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        target: &[u8],
    ) -> io::Result<()> {
        let missing = || io::Error::other("the hard link's target is not a file in this layer");
        let mut names = components(target);
        let target = names.pop().ok_or_else(missing)?;
        names.insert(0, b".");
        let from = self.resolve(&names.join(&b'/')).map_err(|_| missing())?;
        let file = status(&from, target)?
            .filter(|found| kind(found) != FileType::Directory)
            .ok_or_else(missing)?;
        if status(parent, name)?.is_some_and(|earlier| earlier.st_ino == file.st_ino) {
            return Ok(());
        }
        self.replacing(parent, name, || fs::linkat(&from, target, parent, name, AtFlags::empty()))
    }

    /// Creates a whiteout that hides a name in lower layers. An entry of this layer with that name
    /// stays (OCI image specification, "Whiteouts").
    pub(crate) fn whiteout(&mut self, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        if matches!(name, b"" | b"." | b"..") {
            return Err(io::Error::other("the entry is a whiteout without a name"));
        }
        match status(parent, name)?.map(|found| kind(&found)) {
            None => Ok(fs::mknodat(parent, name, FileType::CharacterDevice, Mode::empty(), 0)?),
            Some(FileType::Directory) => self.make_opaque(&open_dir(parent, name)?),
            Some(_) => Ok(()),
        }
    }

    pub(crate) fn make_opaque(&self, dir: &OwnedFd) -> io::Result<()> {
        fs::fsetxattr(dir, self.opaque, b"y", XattrFlags::empty()).map_err(|error| {
            io::Error::other(format!(
                "{} cannot be set ({error}); keep images on ext4, XFS or Btrfs",
                self.opaque
            ))
        })
    }

    /// Completes the layer and returns its disk usage in bytes. Reserved names are removed here and
    /// not per entry, so that it does not matter how they were reached. `root_id` is the UID and
    /// GID for directories without an archive entry; if it is `None`, the caller keeps owning them.
    pub(crate) fn finish(self, root_id: Option<u32>) -> io::Result<u64> {
        for name in RESERVED {
            remove(&self.root, name.as_bytes())?;
        }
        self.apply_dir_attributes(&self.root, root_id.filter(|id| *id != 0))?;
        Ok(self.bytes)
    }

    /// Applies attributes to all subdirectories, deepest first, since a directory's mode may deny
    /// further access.
    fn apply_dir_attributes(&self, parent: &OwnedFd, root_id: Option<u32>) -> io::Result<()> {
        for (name, kind) in children(parent)? {
            let dir = match kind {
                FileType::Directory | FileType::Unknown => match open_dir(parent, &name) {
                    Err(Errno::NOTDIR | Errno::LOOP) => continue,
                    entered => entered?,
                },
                _ => continue,
            };
            self.apply_dir_attributes(&dir, root_id)?;
            match self.dirs.get(&fs::fstat(&dir)?.st_ino).and_then(|dir| dir.attributes) {
                Some(attributes) => attributes.apply(&dir.into())?,
                None => {
                    if let Some(id) = root_id {
                        fs::fchown(&dir, Some(Uid::from_raw(id)), Some(Gid::from_raw(id)))?;
                    }
                    fs::fchmod(&dir, Mode::from_raw_mode(0o755))?;
                }
            }
        }
        Ok(())
    }

    fn resolve(&self, path: &[u8]) -> rustix::io::Result<OwnedFd> {
        let inside = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        let mut attempts = (0..RESOLUTIONS_MAX)
            .map(|_| fs::openat2(&*self.root, path, DIR_FLAGS, Mode::empty(), inside));
        attempts.find(|attempt| !matches!(attempt, Err(Errno::AGAIN))).unwrap_or(Err(Errno::AGAIN))
    }

    fn replacing<T>(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        make: impl Fn() -> rustix::io::Result<T>,
    ) -> io::Result<T> {
        match make() {
            Err(Errno::EXIST) => {
                // The cached parent path may have passed through the entry that is being removed.
                self.last = None;
                remove(parent, name)?;
                Ok(make()?)
            }
            made => Ok(made?),
        }
    }
}

impl Attributes {
    /// Applies the attributes to a file. The owner is set first, because changing it clears the
    /// setuid bits.
    pub(crate) fn apply(&self, file: &File) -> io::Result<()> {
        if let Some((user, group)) = self.owner {
            fs::fchown(file, Some(user), Some(group))?;
        }
        fs::fchmod(file, self.mode)?;
        Ok(fs::futimens(file, &self.times())?)
    }

    /// Applies a tar entry's file attributes to a symlink, which has no mode.
    fn apply_at(&self, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        if let Some((user, group)) = self.owner {
            fs::chownat(parent, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        Ok(fs::utimensat(parent, name, &self.times(), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    fn times(&self) -> Timestamps {
        Timestamps { last_access: self.modified, last_modification: self.modified }
    }
}

fn remove(parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
    match fs::unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => {
            let dir = open_dir(parent, name)?;
            children(&dir)?.iter().try_for_each(|(child, _)| remove(&dir, child))?;
            Ok(fs::unlinkat(parent, name, AtFlags::REMOVEDIR)?)
        }
        Err(error) => Err(error.into()),
    }
}

fn children(dir: &OwnedFd) -> io::Result<Vec<(Vec<u8>, FileType)>> {
    let mut children = Vec::new();
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        if !matches!(name, b"." | b"..") {
            children.push((name.to_vec(), entry.file_type()));
        }
    }
    Ok(children)
}

fn open_dir(parent: &OwnedFd, name: &[u8]) -> rustix::io::Result<OwnedFd> {
    fs::openat(parent, name, DIR_FLAGS | OFlags::NOFOLLOW, Mode::empty())
}

fn status(parent: &OwnedFd, name: &[u8]) -> io::Result<Option<Stat>> {
    match fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => Ok(None),
        found => Ok(Some(found?)),
    }
}

fn kind(status: &Stat) -> FileType {
    FileType::from_raw_mode(status.st_mode)
}

fn too_deep() -> io::Error {
    io::Error::other(format!("the entry is more than {DEPTH_MAX} directories deep"))
}
