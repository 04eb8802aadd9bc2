//! The standard requests of SFTP, and the files that a client has open.

use super::{
    attributes::{self, Attributes},
    packet::{self, DATA_BYTES_MAX, Reply, Request},
};
use crate::accounts::Accounts;
use rustix::{
    fs::{CWD, Dir, Mode, OFlags, RenameFlags, open, renameat_with},
    io::Errno,
};
use std::{
    ffi::OsStr,
    fs::{self, DirBuilder, File, Metadata},
    io,
    os::{
        fd::AsRawFd as _,
        unix::{
            ffi::OsStrExt as _,
            fs::{DirBuilderExt as _, FileExt as _, symlink},
        },
    },
    path::{Path, PathBuf},
};

/// The maximum number of files and directories that a client has open.
pub(super) const HANDLES_MAX: usize = 1_000;
/// The number of directory entries in one reply.
const ENTRIES_PER_REPLY: usize = 100;
/// The flags of a request to open a file, after the two bits for reading and writing.
const OPEN_FLAGS: [(u32, OFlags); 4] =
    [(4, OFlags::APPEND), (8, OFlags::CREATE), (16, OFlags::TRUNC), (32, OFlags::EXCL)];

/// The state of a session. A handle is a position in the list of open files.
#[derive(Debug, Default)]
pub(super) struct FileServer(Vec<Option<Opened>>);

#[derive(Debug)]
enum Opened {
    File(File),
    Directory(Dir),
}

impl FileServer {
    /// Performs a request of the type `kind`.
    pub(super) fn handle(&mut self, kind: u8, request: &mut Request<'_>) -> io::Result<Reply> {
        let stat = |file: Metadata| attributes::append(Reply::new(packet::ATTRS), &file);
        match kind {
            packet::OPEN => return self.open_file(request),
            packet::OPENDIR => {
                let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
                let directory = Dir::new(open(request.path()?, flags, Mode::empty())?)?;
                return self.insert(Opened::Directory(directory));
            }
            packet::READ => return self.read(request),
            packet::READDIR => return self.read_directory(request),
            packet::STAT => return fs::metadata(request.path()?).map(stat),
            packet::LSTAT => return fs::symlink_metadata(request.path()?).map(stat),
            packet::FSTAT => return self.file(request)?.metadata().map(stat),
            packet::REALPATH => return Ok(Reply::path(&resolve(request.path()?)?)),
            packet::READLINK => return Ok(Reply::path(&fs::read_link(request.path()?)?)),
            packet::CLOSE => {
                self.0.get_mut(position(request)?).and_then(Option::take).ok_or(Errno::BADF)?;
            }
            packet::WRITE => {
                let (file, offset) = (self.file(request)?, request.u64()?);
                file.write_all_at(request.string()?, offset)?;
            }
            packet::SETSTAT => {
                let path = request.path()?;
                Attributes::read(request)?.apply(path)?;
            }
            packet::FSETSTAT => {
                let file = self.file(request)?;
                Attributes::read(request)?.apply_to_open(file)?;
            }
            packet::MKDIR => {
                let (path, mode) = (request.path()?, Attributes::read(request)?.mode);
                DirBuilder::new().mode(mode.unwrap_or(0o777)).create(path)?;
            }
            packet::REMOVE => fs::remove_file(request.path()?)?,
            packet::RMDIR => fs::remove_dir(request.path()?)?,
            packet::RENAME => rename_without_replacing(request.path()?, request.path()?)?,
            // OpenSSH sends the target first, contrary to the draft, and other clients follow it.
            packet::SYMLINK => symlink(request.path()?, request.path()?)?,
            _ => return Err(Errno::NOSYS.into()),
        }
        Ok(Reply::success())
    }

    /// Reads a handle from a request, and returns its file.
    pub(super) fn file(&self, request: &mut Request<'_>) -> io::Result<&File> {
        match self.0.get(position(request)?) {
            Some(Some(Opened::File(file))) => Ok(file),
            _ => Err(io::Error::other("The handle is not that of an open file")),
        }
    }

    fn insert(&mut self, opened: Opened) -> io::Result<Reply> {
        let free = self.0.iter().position(Option::is_none).unwrap_or(self.0.len());
        if free == HANDLES_MAX {
            return Err(Errno::MFILE.into());
        }
        self.0.resize_with(self.0.len().max(free + 1), || None);
        self.0[free] = Some(opened);
        Ok(Reply::new(packet::HANDLE).string(&(free as u32).to_be_bytes()))
    }

    fn open_file(&mut self, request: &mut Request<'_>) -> io::Result<Reply> {
        let (path, wanted) = (request.path()?, request.u32()?);
        let mode = Mode::from_raw_mode(Attributes::read(request)?.mode.unwrap_or(0o666));
        let access = match wanted & 3 {
            3 => OFlags::RDWR,
            2 => OFlags::WRONLY,
            _ => OFlags::RDONLY,
        };
        let others = OPEN_FLAGS.iter().filter(|(bit, _)| wanted & bit != 0);
        let flags = others.fold(access | OFlags::CLOEXEC, |flags, (_, flag)| flags | *flag);
        self.insert(Opened::File(open(path, flags, mode)?.into()))
    }

    fn read(&self, request: &mut Request<'_>) -> io::Result<Reply> {
        let (file, offset) = (self.file(request)?, request.u64()?);
        let mut data = vec![0; request.u32()?.min(DATA_BYTES_MAX) as usize];
        Ok(match file.read_at(&mut data, offset)? {
            0 if !data.is_empty() => Reply::end_of_file(),
            count => Reply::new(packet::DATA).string(&data[..count]),
        })
    }

    fn read_directory(&mut self, request: &mut Request<'_>) -> io::Result<Reply> {
        let Some(Some(Opened::Directory(entries))) = self.0.get_mut(position(request)?) else {
            return Err(io::Error::other("The handle is not that of an open directory"));
        };
        // This path stays valid if the directory is renamed.
        let directory = PathBuf::from(format!("/proc/self/fd/{}", entries.fd()?.as_raw_fd()));
        let mut files = Vec::new();
        while files.len() < ENTRIES_PER_REPLY
            && let Some(entry) = entries.next().transpose()?
        {
            let name = entry.file_name().to_bytes().to_vec();
            // An entry that has just been removed is left out.
            let file = fs::symlink_metadata(directory.join(OsStr::from_bytes(&name)));
            files.extend(file.map(|file| (name, file)));
        }
        if files.is_empty() {
            return Ok(Reply::end_of_file());
        }
        let (accounts, mut reply) =
            (Accounts::read(), Reply::new(packet::NAME).u32(files.len() as u32));
        for (name, file) in &files {
            let line = attributes::long_name(name, file, &accounts);
            reply = attributes::append(reply.string(name).string(&line), file);
        }
        Ok(reply)
    }
}

/// Reads a handle. A malformed one gives a position at which no file is open.
fn position(request: &mut Request<'_>) -> io::Result<usize> {
    let handle = request.string()?.try_into();
    Ok(handle.map_or(HANDLES_MAX, |bytes| u32::from_be_bytes(bytes) as usize))
}

/// Renames a file unless its new name exists, which clients use for locking.
fn rename_without_replacing(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Some file systems, such as NFS, do not support the flag.
        Err(Errno::INVAL) if fs::symlink_metadata(to).is_err() => fs::rename(from, to),
        renamed => Ok(renamed?),
    }
}

/// Canonicalises a path whose last component may not exist yet, as the target of `scp -r`.
pub(super) fn resolve(path: &Path) -> io::Result<PathBuf> {
    let path = Path::new(".").join(path);
    let missing = match fs::canonicalize(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => error,
        resolved => return resolved,
    };
    let Some((parent, name)) = path.parent().zip(path.file_name()) else { return Err(missing) };
    let parent = fs::canonicalize(parent)?;
    // The recursion ends, because a cycle of links has failed above with `ELOOP`.
    match fs::read_link(parent.join(name)) {
        Ok(target) => resolve(&parent.join(target)),
        Err(_) => Ok(parent.join(name)),
    }
}
