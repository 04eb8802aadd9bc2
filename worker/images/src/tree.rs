//! The folder into which a stranger's layer is written, perhaps by root. The kernel resolves every parent as if the folder were `/`,
//! and what is done to a last name never follows a link, so nothing outside is touched. Nobody else may write there meanwhile.

use crate::stream::components;
use rustix::{
    fs::{self, AtFlags, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, Uid, XattrFlags},
    io::Errno,
};
use std::{collections::HashMap, fs::File, io, os::fd::OwnedFd, path::Path, rc::Rc};

/// What an entry takes at least.
const BLOCK_BYTES: u64 = 4096;
/// Folders within folders, by whatever links they were reached. Walking a tree holds a descriptor for each.
const DEPTH_MAX: usize = 128;
const ENTRIES_MAX: u64 = 4 << 20;
/// The kernel gives up on `..` in a link when anything on the machine is renamed or mounted meanwhile.
const RESOLUTIONS_MAX: usize = 256;
/// The runtime mounts these, and would follow links that an image has in them.
const RESERVED: [&str; 4] = ["dev", "proc", "sys", ".matrixai"];
const FOLDER: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

pub(crate) struct Tree {
    root: Rc<OwnedFd>,
    opaque: &'static str,
    /// The last parent's path and descriptor.
    last: Option<(Vec<u8>, Rc<OwnedFd>)>,
    /// By inode, since a path may lead elsewhere by the end.
    folders: HashMap<u64, Folder>,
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

struct Folder {
    depth: usize,
    /// `None` if no entry names it.
    attributes: Option<Attributes>,
}

impl Tree {
    pub(crate) fn open(folder: &Path, rootless: bool, bytes_max: u64) -> io::Result<Self> {
        let root = Rc::new(fs::open(folder, FOLDER, Mode::empty())?);
        if !children(&root)?.is_empty() {
            return Err(io::Error::other("it is not empty"));
        }
        let opaque = if rootless { "user.overlay.opaque" } else { "trusted.overlay.opaque" };
        Ok(Self { root, opaque, last: None, folders: HashMap::new(), entries: 0, bytes: 0, bytes_max })
    }

    /// Counts an entry, before it is written.
    pub(crate) fn charge(&mut self, bytes: u64) -> io::Result<()> {
        self.entries += 1;
        self.bytes = self.bytes.saturating_add(bytes.max(1).div_ceil(BLOCK_BYTES).saturating_mul(BLOCK_BYTES));
        if self.bytes > self.bytes_max {
            return Err(io::Error::other(format!("the layer takes more than the {} bytes allowed", self.bytes_max)));
        }
        if self.entries > ENTRIES_MAX {
            return Err(io::Error::other(format!("the layer has more than {ENTRIES_MAX} entries")));
        }
        Ok(())
    }

    /// The folder at a path, made if it is missing.
    pub(crate) fn parent(&mut self, names: &[&[u8]]) -> io::Result<Rc<OwnedFd>> {
        let Some((name, above)) = names.split_last() else { return Ok(self.root.clone()) };
        if names.len() > DEPTH_MAX {
            return Err(too_deep());
        }
        let path = names.join(&b'/');
        if let Some((_, folder)) = self.last.as_ref().filter(|(last, _)| *last == path) {
            return Ok(folder.clone());
        }
        let folder = Rc::new(match self.resolve(&path) {
            Err(Errno::NOENT | Errno::NOTDIR) => {
                let above = self.parent(above)?;
                if status(&above, name)?.is_some_and(|found| kind(&found) != FileType::CharacterDevice) {
                    return Err(io::Error::other("its folder is a file, or a link to nothing in this layer"));
                }
                self.charge(0)?;
                self.folder(&above, name, None)?
            }
            Err(Errno::NOSYS) => return Err(io::Error::other("this kernel has no openat2; use Linux 5.8 or newer")),
            resolved => resolved?,
        });
        self.last = Some((path, folder.clone()));
        Ok(folder)
    }

    pub(crate) fn folder(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        attributes: Option<Attributes>,
    ) -> io::Result<OwnedFd> {
        let depth = self.folders.get(&fs::fstat(parent)?.st_ino).map_or(0, |parent| parent.depth) + 1;
        if depth > DEPTH_MAX {
            return Err(too_deep());
        }
        let earlier = status(parent, name)?.map(|found| kind(&found));
        if earlier != Some(FileType::Directory) {
            self.replacing(parent, name, || fs::mkdirat(parent, name, Mode::RWXU))?;
        }
        let folder = enter(parent, name)?;
        // It takes the place of a whiteout, and must go on hiding what is below.
        if earlier == Some(FileType::CharacterDevice) {
            self.make_opaque(&folder)?;
        }
        self.folders.insert(fs::fstat(&folder)?.st_ino, Folder { depth, attributes });
        Ok(folder)
    }

    pub(crate) fn file(&mut self, parent: &OwnedFd, name: &[u8]) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(self.replacing(parent, name, || fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR))?.into())
    }

    pub(crate) fn symlink(&mut self, parent: &OwnedFd, name: &[u8], target: &[u8], its: Attributes) -> io::Result<()> {
        self.replacing(parent, name, || fs::symlinkat(target, parent, name))?;
        its.apply_at(parent, name)
    }

    pub(crate) fn fifo(&mut self, parent: &OwnedFd, name: &[u8], its: Attributes) -> io::Result<()> {
        self.replacing(parent, name, || fs::mknodat(parent, name, FileType::Fifo, Mode::RUSR, 0))?;
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        its.apply(&fs::openat(parent, name, flags, Mode::empty())?.into())
    }

    pub(crate) fn hard_link(&mut self, parent: &OwnedFd, name: &[u8], target: &[u8]) -> io::Result<()> {
        let missing = || io::Error::other("it is a hard link to no file of this layer");
        let mut names = components(target);
        let target = names.pop().ok_or_else(missing)?;
        names.insert(0, b".");
        let from = self.resolve(&names.join(&b'/')).map_err(|_| missing())?;
        let file = status(&from, target)?.filter(|found| kind(found) != FileType::Directory).ok_or_else(missing)?;
        if status(parent, name)?.is_some_and(|earlier| earlier.st_ino == file.st_ino) {
            return Ok(());
        }
        self.replacing(parent, name, || fs::linkat(&from, target, parent, name, AtFlags::empty()))
    }

    /// Hides what lower layers have under a name. What this layer has there stays (OCI image specification, "Whiteouts").
    pub(crate) fn whiteout(&mut self, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        if matches!(name, b"" | b"." | b"..") {
            return Err(io::Error::other("it is a whiteout without a name"));
        }
        match status(parent, name)?.map(|found| kind(&found)) {
            None => Ok(fs::mknodat(parent, name, FileType::CharacterDevice, Mode::empty(), 0)?),
            Some(FileType::Directory) => self.make_opaque(&enter(parent, name)?),
            Some(_) => Ok(()),
        }
    }

    pub(crate) fn make_opaque(&self, folder: &OwnedFd) -> io::Result<()> {
        fs::fsetxattr(folder, self.opaque, b"y", XattrFlags::empty()).map_err(|error| {
            io::Error::other(format!("{} cannot be set ({error}); keep images on ext4, XFS or Btrfs", self.opaque))
        })
    }

    /// Answers the bytes taken. Reserved names go now, and not entry by entry, so that it does not matter how they were reached.
    /// `root_id` is the user and group of the folders that no entry names; without it they stay the caller's.
    pub(crate) fn finish(self, root_id: Option<u32>) -> io::Result<u64> {
        for name in RESERVED {
            remove(&self.root, name.as_bytes())?;
        }
        self.settle(&self.root, root_id.filter(|id| *id != 0))?;
        Ok(self.bytes)
    }

    /// Gives the folders within one their attributes, the deepest first, since a mode may shut us out.
    fn settle(&self, parent: &OwnedFd, root_id: Option<u32>) -> io::Result<()> {
        for (name, kind) in children(parent)? {
            let folder = match kind {
                FileType::Directory | FileType::Unknown => match enter(parent, &name) {
                    Err(Errno::NOTDIR | Errno::LOOP) => continue,
                    entered => entered?,
                },
                _ => continue,
            };
            self.settle(&folder, root_id)?;
            match self.folders.get(&fs::fstat(&folder)?.st_ino).and_then(|folder| folder.attributes) {
                Some(attributes) => attributes.apply(&folder.into())?,
                None => {
                    if let Some(id) = root_id {
                        fs::fchown(&folder, Some(Uid::from_raw(id)), Some(Gid::from_raw(id)))?;
                    }
                    fs::fchmod(&folder, Mode::from_raw_mode(0o755))?;
                }
            }
        }
        Ok(())
    }

    fn resolve(&self, path: &[u8]) -> rustix::io::Result<OwnedFd> {
        let inside = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        let mut attempts = (0..RESOLUTIONS_MAX).map(|_| fs::openat2(&*self.root, path, FOLDER, Mode::empty(), inside));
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
                // The last parent's path may have led through what goes.
                self.last = None;
                remove(parent, name)?;
                Ok(make()?)
            }
            made => Ok(made?),
        }
    }
}

impl Attributes {
    /// The owner first, since a new one clears the setuid bits.
    pub(crate) fn apply(&self, file: &File) -> io::Result<()> {
        if let Some((user, group)) = self.owner {
            fs::fchown(file, Some(user), Some(group))?;
        }
        fs::fchmod(file, self.mode)?;
        Ok(fs::futimens(file, &self.times())?)
    }

    /// Of a symbolic link, which has no mode.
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
            let folder = enter(parent, name)?;
            children(&folder)?.iter().try_for_each(|(child, _)| remove(&folder, child))?;
            Ok(fs::unlinkat(parent, name, AtFlags::REMOVEDIR)?)
        }
        Err(error) => Err(error.into()),
    }
}

fn children(folder: &OwnedFd) -> io::Result<Vec<(Vec<u8>, FileType)>> {
    let mut children = Vec::new();
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        if !matches!(name, b"." | b"..") {
            children.push((name.to_vec(), entry.file_type()));
        }
    }
    Ok(children)
}

fn enter(parent: &OwnedFd, name: &[u8]) -> rustix::io::Result<OwnedFd> {
    fs::openat(parent, name, FOLDER | OFlags::NOFOLLOW, Mode::empty())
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
    io::Error::other(format!("it lies more than {DEPTH_MAX} folders deep"))
}
