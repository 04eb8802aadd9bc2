//! File attributes, timestamps and directory listings.

use super::path::{base_directory, lookup};
use crate::call::Call;
use crate::failure::{CallResult, Errno, ensure};
use crate::fs::node::{FileType, Inode};
use crate::memory::copy_prefix;
use crate::{fuel, rights};

/// The device number of the file system. The standard streams have device 0.
const DEVICE: u64 = 1;

pub(crate) fn fd_filestat_get(call: &mut Call<'_, '_>, fd: u32, result: u32) -> CallResult {
    let descriptor = call.process.descriptors.get(fd)?;
    descriptor.require(rights::FD_FILESTAT_GET)?;
    match descriptor.inode() {
        Some(inode) => write_filestat(call, inode, result),
        None => Ok(call.memory.write_words(result, &[0; 8])?),
    }
}

pub(crate) fn path_filestat_get(
    call: &mut Call<'_, '_>,
    fd: u32,
    lookup_flags: u32,
    path: u32,
    length: u32,
    result: u32,
) -> CallResult {
    let at = lookup(call, fd, rights::PATH_FILESTAT_GET, (path, length), lookup_flags)?;
    write_filestat(call, call.process.fs.existing(&at)?, result)
}

pub(crate) fn fd_filestat_set_times(
    call: &mut Call<'_, '_>,
    fd: u32,
    accessed_ns: u64,
    modified_ns: u64,
    flags: u32,
) -> CallResult {
    let inode = call.process.descriptors.inode(fd, rights::FD_FILESTAT_SET_TIMES)?;
    set_times(call, inode, accessed_ns, modified_ns, flags)
}

pub(crate) fn path_filestat_set_times(
    call: &mut Call<'_, '_>,
    fd: u32,
    lookup_flags: u32,
    path: u32,
    length: u32,
    accessed_ns: u64,
    modified_ns: u64,
    flags: u32,
) -> CallResult {
    let at = lookup(call, fd, rights::PATH_FILESTAT_SET_TIMES, (path, length), lookup_flags)?;
    set_times(call, call.process.fs.existing(&at)?, accessed_ns, modified_ns, flags)
}

/// Lists a directory from `cookie` onwards. The last entry is truncated to fill the buffer, which
/// tells the guest that there are more.
pub(crate) fn fd_readdir(
    call: &mut Call<'_, '_>,
    fd: u32,
    buffer: u32,
    length: u32,
    cookie: u64,
    result: u32,
) -> CallResult {
    let inode = base_directory(call, fd, rights::FD_READDIR)?;
    let directory = call.process.fs.directory(inode)?;
    let buffer = call.memory.bytes_mut(buffer, length as usize)?;
    let dots = [(0, ".", inode), (1, "..", directory.parent)].into_iter().skip(cookie as usize);
    let mut used = 0;
    for (cookie, name, inode) in dots.chain(directory.list(cookie)) {
        if used == buffer.len() {
            break;
        }
        call.meter.charge(fuel::ENTRY)?;
        // The parent of a removed directory may no longer exist.
        let file_type = call.process.fs.file_type(inode).unwrap_or(FileType::Directory);
        let header = [cookie + 1, inode.0, name.len() as u64 | (file_type as u64) << 32];
        used += copy_prefix(&mut buffer[used..], bytemuck::cast_slice(&header));
        used += copy_prefix(&mut buffer[used..], name.as_bytes());
    }
    Ok(call.memory.write_size(result, used)?)
}

fn write_filestat(call: &mut Call<'_, '_>, inode: Inode, result: u32) -> CallResult {
    let node = call.process.fs.node(inode)?;
    let record = [
        DEVICE,
        inode.0,
        node.content.file_type() as u64,
        node.links,
        node.content.size(),
        node.accessed_ns,
        node.modified_ns,
        node.changed_ns,
    ];
    Ok(call.memory.write_words(result, &record)?)
}

fn set_times(
    call: &mut Call<'_, '_>,
    inode: Inode,
    accessed_ns: u64,
    modified_ns: u64,
    flags: u32,
) -> CallResult {
    ensure(flags >> 4 == 0, Errno::Inval)?;
    let now_ns = call.realtime_ns();
    // Each timestamp has two flags: one selects the given time and the other the current time.
    let select = |flags: u32, given_ns| match flags & 0b11 {
        0b00 => Ok(None),
        0b01 => Ok(Some(given_ns)),
        0b10 => Ok(Some(now_ns)),
        _ => Err(Errno::Inval),
    };
    call.process.fs.set_times(inode, select(flags, accessed_ns)?, select(flags >> 2, modified_ns)?);
    Ok(())
}
