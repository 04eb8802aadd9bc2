//! The SFTP server behind `sftp` and `scp` (protocol version 3, as OpenSSH speaks it). It has a
//! process of its own and handles one request at a time, so it may block on files.

use russh_sftp::{
    protocol::{self, Attrs, Data, FileAttributes, Handle, Name, OpenFlags, Status, StatusCode},
    server::{Handler, StatusReply},
};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};
use std::{
    collections::HashMap,
    fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions, ReadDir},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{
            DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _,
            PermissionsExt as _, chown, symlink,
        },
    },
    path::{Path, PathBuf},
};
use tokio::{
    io::{BufReader, join, stdin, stdout},
    sync::oneshot,
};

/// The maximum number of files and directories that a client has open.
const HANDLES_MAX: usize = 1_024;
/// The maximum number of bytes in the reply to one read, which stays below OpenSSH's packet limit.
const READ_BYTES_MAX: u32 = 255 << 10;
/// The number of directory entries in one reply.
const ENTRIES_PER_REPLY: usize = 100;
/// The bits of a file's mode that are not its type.
const PERMISSION_BITS: u32 = 0o7777;

/// Serves SFTP on the standard input and output until the input ends.
pub async fn serve_sftp() {
    let (running, ended) = oneshot::channel();
    let files = FileServer { open: HashMap::new(), opened: 0, _running: running };
    let input = BufReader::with_capacity(READ_BYTES_MAX as usize, stdin());
    russh_sftp::server::run(join(input, stdout()), files).await;
    // The library serves on a task of its own, which drops the handler when it ends.
    ended.await.ok();
}

struct FileServer {
    open: HashMap<String, Opened>,
    opened: u64,
    _running: oneshot::Sender<()>,
}

enum Opened {
    File(File),
    Directory(ReadDir),
}

struct SftpError(StatusReply);

impl From<io::Error> for SftpError {
    fn from(error: io::Error) -> Self {
        let code = match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => StatusCode::NoSuchFile,
            io::ErrorKind::PermissionDenied => StatusCode::PermissionDenied,
            _ => StatusCode::Failure,
        };
        Self(code.with_message(error.to_string()))
    }
}

impl From<SftpError> for StatusReply {
    fn from(error: SftpError) -> Self {
        error.0
    }
}

type Reply<T> = Result<T, SftpError>;

impl FileServer {
    fn insert(&mut self, id: u32, opened: Opened) -> Reply<Handle> {
        if self.open.len() >= HANDLES_MAX {
            return Err(io::Error::other("too many files are open").into());
        }
        self.opened += 1;
        self.open.insert(self.opened.to_string(), opened);
        Ok(Handle { id, handle: self.opened.to_string() })
    }

    fn file(&self, handle: &str) -> Reply<&File> {
        match self.open.get(handle) {
            Some(Opened::File(file)) => Ok(file),
            Some(Opened::Directory(_)) | None => Err(unknown_handle()),
        }
    }
}

impl Handler for FileServer {
    type Error = SftpError;

    fn unimplemented(&self) -> SftpError {
        SftpError(StatusCode::OpUnsupported.into())
    }

    async fn open(
        &mut self,
        id: u32,
        path: String,
        flags: OpenFlags,
        attributes: FileAttributes,
    ) -> Reply<Handle> {
        let mode = attributes.permissions.unwrap_or(0o666) & PERMISSION_BITS;
        self.insert(id, Opened::File(OpenOptions::from(flags).mode(mode).open(path)?))
    }

    async fn close(&mut self, id: u32, handle: String) -> Reply<Status> {
        self.open.remove(&handle).ok_or_else(unknown_handle)?;
        done(id, Ok(()))
    }

    async fn read(&mut self, id: u32, handle: String, offset: u64, length: u32) -> Reply<Data> {
        let mut data = vec![0; length.min(READ_BYTES_MAX) as usize];
        let count = self.file(&handle)?.read_at(&mut data, offset)?;
        data.truncate(count);
        if count == 0 { Err(SftpError(StatusCode::Eof.into())) } else { Ok(Data { id, data }) }
    }

    async fn write(
        &mut self,
        id: u32,
        handle: String,
        offset: u64,
        data: Vec<u8>,
    ) -> Reply<Status> {
        done(id, self.file(&handle)?.write_all_at(&data, offset))
    }

    async fn stat(&mut self, id: u32, path: String) -> Reply<Attrs> {
        Ok(Attrs { id, attrs: attributes_of(&fs::metadata(path)?) })
    }

    async fn lstat(&mut self, id: u32, path: String) -> Reply<Attrs> {
        Ok(Attrs { id, attrs: attributes_of(&fs::symlink_metadata(path)?) })
    }

    async fn fstat(&mut self, id: u32, handle: String) -> Reply<Attrs> {
        Ok(Attrs { id, attrs: attributes_of(&self.file(&handle)?.metadata()?) })
    }

    async fn setstat(&mut self, id: u32, path: String, new: FileAttributes) -> Reply<Status> {
        let truncate = |size| OpenOptions::new().write(true).open(&path)?.set_len(size);
        new.size.map(truncate).transpose()?;
        done(id, set_attributes(Path::new(&path), &new))
    }

    async fn fsetstat(&mut self, id: u32, handle: String, new: FileAttributes) -> Reply<Status> {
        let file = self.file(&handle)?;
        new.size.map(|size| file.set_len(size)).transpose()?;
        done(id, set_attributes(Path::new(&format!("/proc/self/fd/{}", file.as_raw_fd())), &new))
    }

    async fn opendir(&mut self, id: u32, path: String) -> Reply<Handle> {
        self.insert(id, Opened::Directory(fs::read_dir(path)?))
    }

    async fn readdir(&mut self, id: u32, handle: String) -> Reply<Name> {
        let Some(Opened::Directory(entries)) = self.open.get_mut(&handle) else {
            return Err(unknown_handle());
        };
        let mut files = Vec::new();
        while files.len() < ENTRIES_PER_REPLY
            && let Some(entry) = entries.next().transpose()?
        {
            // An entry that has just been removed is left out.
            let Ok(metadata) = entry.metadata() else { continue };
            let name = entry.file_name().to_string_lossy().into_owned();
            files.push(protocol::File::new(name, attributes_of(&metadata)));
        }
        if files.is_empty() {
            Err(SftpError(StatusCode::Eof.into()))
        } else {
            Ok(Name { id, files })
        }
    }

    async fn remove(&mut self, id: u32, path: String) -> Reply<Status> {
        done(id, fs::remove_file(path))
    }

    async fn mkdir(&mut self, id: u32, path: String, attributes: FileAttributes) -> Reply<Status> {
        let mode = attributes.permissions.unwrap_or(0o777) & PERMISSION_BITS;
        done(id, DirBuilder::new().mode(mode).create(path))
    }

    async fn rmdir(&mut self, id: u32, path: String) -> Reply<Status> {
        done(id, fs::remove_dir(path))
    }

    async fn realpath(&mut self, id: u32, path: String) -> Reply<Name> {
        Ok(name(id, &resolve(&std::env::current_dir()?.join(path))?))
    }

    async fn rename(&mut self, id: u32, from: String, to: String) -> Reply<Status> {
        done(id, fs::rename(from, to))
    }

    async fn readlink(&mut self, id: u32, path: String) -> Reply<Name> {
        Ok(name(id, &fs::read_link(path)?))
    }

    /// OpenSSH sends the target first, contrary to the protocol's draft, and other clients follow
    /// it.
    async fn symlink(&mut self, id: u32, target: String, link: String) -> Reply<Status> {
        done(id, symlink(target, link))
    }
}

fn unknown_handle() -> SftpError {
    io::Error::other("the handle is not open").into()
}

fn done(id: u32, result: io::Result<()>) -> Reply<Status> {
    result?;
    let (error_message, language_tag) = (String::new(), String::new());
    Ok(Status { id, status_code: StatusCode::Ok, error_message, language_tag })
}

fn name(id: u32, path: &Path) -> Name {
    Name { id, files: vec![protocol::File::dummy(path.to_string_lossy())] }
}

/// Canonicalises a path whose last component may not exist yet, as the target of `scp -r`.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    fs::canonicalize(path).or_else(|error| match path.parent().zip(path.file_name()) {
        Some((parent, name)) => Ok(fs::canonicalize(parent)?.join(name)),
        None => Err(error),
    })
}

/// Converts metadata. The library's own conversion reports symbolic links as regular files.
fn attributes_of(metadata: &Metadata) -> FileAttributes {
    let seconds = |time: i64| Some(time.try_into().unwrap_or(0));
    FileAttributes {
        size: Some(metadata.len()),
        uid: Some(metadata.uid()),
        gid: Some(metadata.gid()),
        permissions: Some(metadata.mode()),
        atime: seconds(metadata.atime()),
        mtime: seconds(metadata.mtime()),
        ..FileAttributes::empty()
    }
}

/// Sets the owner, the permissions and the times that a request includes.
fn set_attributes(path: &Path, new: &FileAttributes) -> io::Result<()> {
    if new.uid.is_some() || new.gid.is_some() {
        chown(path, new.uid, new.gid)?;
    }
    if let Some(mode) = new.permissions {
        fs::set_permissions(path, Permissions::from_mode(mode & PERMISSION_BITS))?;
    }
    if let Some(times) = new.atime.zip(new.mtime) {
        let [last_access, last_modification] =
            [times.0, times.1].map(|seconds| Timespec { tv_sec: seconds.into(), tv_nsec: 0 });
        utimensat(CWD, path, &Timestamps { last_access, last_modification }, AtFlags::empty())?;
    }
    Ok(())
}
