//! The functions that open, create, link, rename and remove files by path.

use std::sync::Arc;

use crate::call::Call;
use crate::descriptors::{Descriptor, FD_FLAGS, Target};
use crate::failure::{CallResult, Errno, ensure};
use crate::fs::node::{Content, FileType, Inode};
use crate::fs::resolve::Location;
use crate::memory::copy_prefix;
use crate::rights;

/// The only bit of WASI's `lookupflags`.
const FOLLOW_SYMLINK: u32 = 1;

// The bits of WASI's `oflags`.
const CREATE: u32 = 1;
const DIRECTORY: u32 = 2;
const EXCLUSIVE: u32 = 4;
const TRUNCATE: u32 = 8;

pub(crate) fn path_open(
    call: &mut Call<'_, '_>,
    fd: u32,
    lookup_flags: u32,
    path: u32,
    length: u32,
    open_flags: u32,
    requested_rights: u64,
    inheriting: u64,
    flags: u32,
    result: u32,
) -> CallResult {
    let has = |bits: u32| open_flags & bits == bits;
    ensure(open_flags >> 4 == 0 && flags & !FD_FLAGS == 0, Errno::Inval)?;
    ensure(!has(CREATE | DIRECTORY), Errno::Inval)?;
    let needed = rights::PATH_OPEN
        | if has(CREATE) { rights::PATH_CREATE_FILE } else { 0 }
        | if has(TRUNCATE) { rights::PATH_FILESTAT_SET_SIZE } else { 0 };
    let lookup_flags = if has(CREATE | EXCLUSIVE) { 0 } else { lookup_flags };
    let at = lookup(call, fd, needed, (path, length), lookup_flags)?;
    let allowed = call.process.descriptors.get(fd)?.inheriting;
    let new_fd = call.process.descriptors.lowest_free()?;
    call.memory.range(result, size_of::<u32>())?;

    let fs = &mut call.process.fs;
    let inode = if has(CREATE) && (at.inode.is_none() || has(EXCLUSIVE)) {
        fs.create(&at, Content::File(Arc::default()))?
    } else {
        fs.existing(&at)?
    };
    let applicable = match fs.file_type(inode)? {
        FileType::Directory => {
            ensure(!has(CREATE) && requested_rights & rights::FD_WRITE == 0, Errno::Isdir)?;
            rights::DIRECTORY
        }
        FileType::Symlink => return Err(Errno::Loop.into()),
        FileType::File | FileType::Unknown => {
            ensure(!has(DIRECTORY), Errno::Notdir)?;
            rights::FILE
        }
    };
    if has(TRUNCATE) {
        fs.resize(inode, 0, call.meter)?;
    }
    fs.open(inode);
    let granted = requested_rights & allowed & applicable;
    let descriptor = Descriptor::new(Target::Node(inode), granted, inheriting & allowed);
    *call.process.descriptors.slot(new_fd)? = Some(Descriptor { flags, ..descriptor });
    Ok(call.memory.write(result, &new_fd.to_le_bytes())?)
}

pub(crate) fn path_create_directory(
    call: &mut Call<'_, '_>,
    fd: u32,
    path: u32,
    length: u32,
) -> CallResult {
    let at = entry(call, fd, rights::PATH_CREATE_DIRECTORY, (path, length))?;
    call.process.fs.create(&at, Content::empty_directory())?;
    Ok(())
}

pub(crate) fn path_remove_directory(
    call: &mut Call<'_, '_>,
    fd: u32,
    path: u32,
    length: u32,
) -> CallResult {
    let at = entry(call, fd, rights::PATH_REMOVE_DIRECTORY, (path, length))?;
    Ok(call.process.fs.remove_directory(&at)?)
}

pub(crate) fn path_unlink_file(
    call: &mut Call<'_, '_>,
    fd: u32,
    path: u32,
    length: u32,
) -> CallResult {
    let at = entry(call, fd, rights::PATH_UNLINK_FILE, (path, length))?;
    Ok(call.process.fs.remove_file(&at)?)
}

pub(crate) fn path_rename(
    call: &mut Call<'_, '_>,
    fd: u32,
    path: u32,
    length: u32,
    new_fd: u32,
    new_path: u32,
    new_length: u32,
) -> CallResult {
    let from = entry(call, fd, rights::PATH_RENAME_SOURCE, (path, length))?;
    let to = entry(call, new_fd, rights::PATH_RENAME_TARGET, (new_path, new_length))?;
    call.process.fs.rename(&from, &to, call.meter)
}

pub(crate) fn path_link(
    call: &mut Call<'_, '_>,
    fd: u32,
    lookup_flags: u32,
    path: u32,
    length: u32,
    new_fd: u32,
    new_path: u32,
    new_length: u32,
) -> CallResult {
    let from = lookup(call, fd, rights::PATH_LINK_SOURCE, (path, length), lookup_flags)?;
    let to = entry(call, new_fd, rights::PATH_LINK_TARGET, (new_path, new_length))?;
    Ok(call.process.fs.link(call.process.fs.existing(&from)?, &to)?)
}

pub(crate) fn path_symlink(
    call: &mut Call<'_, '_>,
    target: u32,
    target_length: u32,
    fd: u32,
    path: u32,
    length: u32,
) -> CallResult {
    let at = entry(call, fd, rights::PATH_SYMLINK, (path, length))?;
    let target = call.memory.path(target, target_length)?;
    ensure(!target.is_empty(), Errno::Noent)?;
    ensure(!target.starts_with('/'), Errno::Perm)?;
    call.process.fs.create(&at, Content::Symlink(target.to_owned()))?;
    Ok(())
}

pub(crate) fn path_readlink(
    call: &mut Call<'_, '_>,
    fd: u32,
    path: u32,
    length: u32,
    buffer: u32,
    capacity: u32,
    result: u32,
) -> CallResult {
    let at = lookup(call, fd, rights::PATH_READLINK, (path, length), 0)?;
    let node = call.process.fs.node(call.process.fs.existing(&at)?)?;
    let Content::Symlink(target) = &node.content else { return Err(Errno::Inval.into()) };
    let used = copy_prefix(call.memory.bytes_mut(buffer, capacity as usize)?, target.as_bytes());
    Ok(call.memory.write_size(result, used)?)
}

/// Returns the directory that is open as `fd`, which must have these rights.
pub(super) fn base_directory(
    call: &mut Call<'_, '_>,
    fd: u32,
    rights: u64,
) -> Result<Inode, Errno> {
    let descriptor = call.process.descriptors.get(fd)?;
    let inode = descriptor.inode().ok_or(Errno::Notdir)?;
    call.process.fs.directory(inode)?;
    descriptor.require(rights)?;
    Ok(inode)
}

/// Resolves a path to the node that an operation uses. As in POSIX, a trailing slash makes the
/// resolution follow a final symbolic link.
pub(super) fn lookup(
    call: &mut Call<'_, '_>,
    fd: u32,
    rights: u64,
    (path, length): (u32, u32),
    lookup_flags: u32,
) -> CallResult<Location> {
    let base = base_directory(call, fd, rights)?;
    let path = call.memory.path(path, length)?;
    let follow = lookup_flags & FOLLOW_SYMLINK != 0 || path.ends_with('/');
    call.process.fs.resolve(base, path, follow, call.meter)
}

/// Resolves a path to the directory entry that an operation creates or removes.
fn entry(
    call: &mut Call<'_, '_>,
    fd: u32,
    rights: u64,
    (path, length): (u32, u32),
) -> CallResult<Location> {
    let base = base_directory(call, fd, rights)?;
    call.process.fs.resolve(base, call.memory.path(path, length)?, false, call.meter)
}
