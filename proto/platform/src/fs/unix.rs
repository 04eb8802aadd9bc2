//! Files on Linux and macOS.

use super::{FileExt, FileStatus};
use std::{
    fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions},
    io,
    os::unix::fs::{
        self as unix, DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _,
        PermissionsExt as _,
    },
    path::Path,
};

pub(super) use {fs::rename, unix::symlink};

/// The unit of `st_blocks` in stat(2).
const BLOCK_BYTES: u64 = 512;

impl FileExt for File {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        unix::FileExt::read_exact_at(self, buffer, offset)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        unix::FileExt::read_at(self, buffer, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        unix::FileExt::write_all_at(self, bytes, offset)
    }
}

pub(super) fn status_of_path(path: &Path) -> io::Result<FileStatus> {
    Ok(status(&fs::metadata(path)?))
}

pub(super) fn status_of_file(file: &File) -> io::Result<FileStatus> {
    Ok(status(&file.metadata()?))
}

fn status(of: &Metadata) -> FileStatus {
    FileStatus {
        device: of.dev(),
        inode: of.ino(),
        bytes: of.len(),
        modified: (of.mtime(), of.mtime_nsec()),
        changed: (of.ctime(), of.ctime_nsec()),
    }
}

pub(super) fn open(options: &mut OpenOptions, path: &Path, mode: u32) -> io::Result<File> {
    options.mode(mode).open(path)
}

pub(super) fn no_follow(options: &mut OpenOptions) -> &mut OpenOptions {
    options.custom_flags(rustix::fs::OFlags::NOFOLLOW.bits().cast_signed())
}

pub(super) fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

pub(super) fn permission_bits(metadata: &Metadata) -> Option<u32> {
    Some(metadata.mode() & 0o7777)
}

pub(super) fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode))
}

pub(super) fn set_file_mode(file: &File, mode: u32) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(mode))
}

pub(super) fn allocated_bytes(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path)?.blocks().saturating_mul(BLOCK_BYTES))
}

pub(super) fn make_sparse(_: &File) {}

pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

pub(super) fn path_from_bytes(bytes: Vec<u8>) -> io::Result<std::path::PathBuf> {
    use std::os::unix::ffi::OsStringExt as _;
    Ok(std::ffi::OsString::from_vec(bytes).into())
}

pub(super) const fn is_in_use(_: &io::Error) -> bool {
    false
}
