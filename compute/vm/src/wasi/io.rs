//! Reading, writing and seeking in files and the standard streams.

use std::ops::Range;

use crate::call::Call;
use crate::descriptors::{APPEND, Target};
use crate::ending::{Ending, TrapKind};
use crate::failure::{CallResult, Errno, ensure};
use crate::fs::node::Inode;
use crate::limits::VECTOR_MAX;
use crate::memory::copy_prefix;
use crate::{fuel, rights};

const SEEK_SET: u32 = 0;
const SEEK_CURRENT: u32 = 1;
const SEEK_END: u32 = 2;

/// The validated buffers of a vectored read or write.
struct Buffers {
    ranges: Vec<Range<usize>>,
    total: usize,
}

pub(crate) fn fd_read(
    call: &mut Call<'_, '_>,
    fd: u32,
    iovecs: u32,
    count: u32,
    result: u32,
) -> CallResult {
    let descriptor = *call.process.descriptors.get(fd)?;
    descriptor.require(rights::FD_READ)?;
    let buffers = buffers(call, iovecs, count)?;
    let length = read(call, descriptor.target, descriptor.position, buffers)?;
    call.process.descriptors.get(fd)?.position += length as u64;
    Ok(call.memory.write_size(result, length)?)
}

pub(crate) fn fd_pread(
    call: &mut Call<'_, '_>,
    fd: u32,
    iovecs: u32,
    count: u32,
    offset: u64,
    result: u32,
) -> CallResult {
    let inode = call.process.descriptors.inode(fd, rights::FD_READ | rights::FD_SEEK)?;
    let buffers = buffers(call, iovecs, count)?;
    let length = read(call, Target::Node(inode), offset, buffers)?;
    Ok(call.memory.write_size(result, length)?)
}

pub(crate) fn fd_write(
    call: &mut Call<'_, '_>,
    fd: u32,
    iovecs: u32,
    count: u32,
    result: u32,
) -> CallResult {
    let descriptor = *call.process.descriptors.get(fd)?;
    descriptor.require(rights::FD_WRITE)?;
    let buffers = buffers(call, iovecs, count)?;
    if let Some(inode) = descriptor.inode() {
        let size = call.process.fs.file(inode)?.len() as u64;
        let offset = if descriptor.flags & APPEND == 0 { descriptor.position } else { size };
        write(call, inode, offset, &buffers)?;
        call.process.descriptors.get(fd)?.position = offset + buffers.total as u64;
    } else {
        print(call, descriptor.target, &buffers)?;
    }
    Ok(call.memory.write_size(result, buffers.total)?)
}

pub(crate) fn fd_pwrite(
    call: &mut Call<'_, '_>,
    fd: u32,
    iovecs: u32,
    count: u32,
    offset: u64,
    result: u32,
) -> CallResult {
    let inode = call.process.descriptors.inode(fd, rights::FD_WRITE | rights::FD_SEEK)?;
    let buffers = buffers(call, iovecs, count)?;
    write(call, inode, offset, &buffers)?;
    Ok(call.memory.write_size(result, buffers.total)?)
}

pub(crate) fn fd_seek(
    call: &mut Call<'_, '_>,
    fd: u32,
    offset: u64,
    whence: u32,
    result: u32,
) -> CallResult {
    let can_tell = call.process.descriptors.get(fd)?.require(rights::FD_TELL).is_ok();
    let only_tells = can_tell && (offset, whence) == (0, SEEK_CURRENT);
    let right = if only_tells { rights::FD_TELL } else { rights::FD_SEEK };
    let inode = call.process.descriptors.inode(fd, right)?;
    let descriptor = call.process.descriptors.get(fd)?;
    let origin = match whence {
        SEEK_SET => 0,
        SEEK_CURRENT => descriptor.position,
        SEEK_END => call.process.fs.file(inode)?.len() as u64,
        _ => return Err(Errno::Inval.into()),
    };
    let position = offset.cast_signed().checked_add_unsigned(origin).ok_or(Errno::Overflow)?;
    descriptor.position = u64::try_from(position).map_err(|_| Errno::Inval)?;
    Ok(call.memory.write_words(result, &[descriptor.position])?)
}

pub(crate) fn fd_tell(call: &mut Call<'_, '_>, fd: u32, result: u32) -> CallResult {
    fd_seek(call, fd, 0, SEEK_CURRENT, result)
}

pub(crate) fn fd_allocate(
    call: &mut Call<'_, '_>,
    fd: u32,
    offset: u64,
    length: u64,
) -> CallResult {
    let inode = call.process.descriptors.inode(fd, rights::FD_ALLOCATE)?;
    let end = offset.saturating_add(length);
    if end > call.process.fs.file(inode)?.len() as u64 {
        call.process.fs.resize(inode, end, call.meter)?;
    }
    Ok(())
}

pub(crate) fn fd_filestat_set_size(call: &mut Call<'_, '_>, fd: u32, size: u64) -> CallResult {
    let inode = call.process.descriptors.inode(fd, rights::FD_FILESTAT_SET_SIZE)?;
    call.process.fs.resize(inode, size, call.meter)?;
    Ok(())
}

fn buffers(call: &mut Call<'_, '_>, iovecs: u32, count: u32) -> CallResult<Buffers> {
    ensure(count <= VECTOR_MAX, Errno::Inval)?;
    call.meter.charge(fuel::ITEM * u64::from(count))?;
    let mut buffers = Buffers { ranges: Vec::with_capacity(count as usize), total: 0 };
    for iovec in call.memory.bytes(iovecs, 8 * count as usize)?.as_chunks::<8>().0 {
        let [address, length]: [u32; 2] = bytemuck::pod_read_unaligned(iovec);
        buffers.ranges.push(call.memory.range(address, length as usize)?);
        buffers.total += length as usize;
    }
    ensure(buffers.total <= u32::MAX as usize, Errno::Inval)?;
    Ok(buffers)
}

fn read(
    call: &mut Call<'_, '_>,
    target: Target,
    offset: u64,
    buffers: Buffers,
) -> CallResult<usize> {
    let contents = match target {
        Target::Node(inode) => call.process.fs.file(inode)?,
        Target::Stdin => &call.process.stdin,
        Target::Stdout | Target::Stderr => return Err(Errno::Badf.into()),
    };
    let unread = contents.get(offset as usize..).unwrap_or_default();
    call.meter.charge_bytes(unread.len().min(buffers.total) as u64)?;
    let mut length = 0;
    for range in buffers.ranges {
        length += copy_prefix(&mut call.memory.0[range], &unread[length..]);
    }
    Ok(length)
}

/// Writes all the buffers to a file, or none of them if they do not fit.
fn write(call: &mut Call<'_, '_>, inode: Inode, offset: u64, buffers: &Buffers) -> CallResult {
    if buffers.total == 0 {
        return Ok(());
    }
    call.meter.charge_bytes(buffers.total as u64)?;
    let end = offset.saturating_add(buffers.total as u64);
    let size = end.max(call.process.fs.file(inode)?.len() as u64);
    let contents = call.process.fs.resize(inode, size, call.meter)?;
    let mut offset = offset as usize;
    for range in &buffers.ranges {
        offset += copy_prefix(&mut contents[offset..], &call.memory.0[range.clone()]);
    }
    Ok(())
}

/// Appends to an output stream. Exceeding the limit is a trap, because few programs check whether
/// printing failed, and a truncated result would otherwise look like a success.
fn print(call: &mut Call<'_, '_>, target: Target, buffers: &Buffers) -> CallResult {
    call.meter.charge_bytes(buffers.total as u64)?;
    let process = &mut *call.process;
    let stream = if target == Target::Stderr { &mut process.stderr } else { &mut process.stdout };
    for range in &buffers.ranges {
        let length = range.len().min(process.limits.output_bytes as usize - stream.len());
        stream.try_reserve(length)?;
        stream.extend_from_slice(&call.memory.0[range.start..][..length]);
        if length < range.len() {
            return Err(Ending::Trap(TrapKind::OutputLimit).into());
        }
    }
    Ok(())
}
