//! The functions that manage descriptors, their flags and their rights.

use crate::call::Call;
use crate::descriptors::FD_FLAGS;
use crate::failure::{CallResult, Errno, ensure};
use crate::fs::node::FileType;
use crate::rights;

/// The C library's working directory starts as `/`, so this name serves both relative and absolute
/// paths.
const PREOPEN_NAME: &[u8] = b"/";
/// The highest value of WASI's `advice`.
const ADVICE_MAX: u32 = 5;

pub(crate) fn fd_close(call: &mut Call<'_, '_>, fd: u32) -> CallResult {
    let descriptor = call.process.descriptors.slot(fd)?.take().ok_or(Errno::Badf)?;
    if let Some(inode) = descriptor.inode() {
        call.process.fs.close(inode);
    }
    Ok(())
}

pub(crate) fn fd_renumber(call: &mut Call<'_, '_>, from: u32, to: u32) -> CallResult {
    call.process.descriptors.get(from)?;
    if from != to {
        fd_close(call, to)?;
        *call.process.descriptors.slot(to)? = call.process.descriptors.slot(from)?.take();
    }
    Ok(())
}

pub(crate) fn fd_fdstat_get(call: &mut Call<'_, '_>, fd: u32, result: u32) -> CallResult {
    let descriptor = call.process.descriptors.get(fd)?;
    let file_type = match descriptor.inode() {
        Some(inode) => call.process.fs.file_type(inode)?,
        None => FileType::Unknown,
    };
    let type_and_flags = file_type as u64 | u64::from(descriptor.flags) << 16;
    let record = [type_and_flags, descriptor.rights, descriptor.inheriting];
    Ok(call.memory.write_words(result, &record)?)
}

pub(crate) fn fd_fdstat_set_flags(call: &mut Call<'_, '_>, fd: u32, flags: u32) -> CallResult {
    let descriptor = call.process.descriptors.get(fd)?;
    descriptor.require(rights::FD_FDSTAT_SET_FLAGS)?;
    ensure(flags & !FD_FLAGS == 0, Errno::Inval)?;
    descriptor.flags = flags;
    Ok(())
}

pub(crate) fn fd_fdstat_set_rights(
    call: &mut Call<'_, '_>,
    fd: u32,
    rights: u64,
    inheriting: u64,
) -> CallResult {
    let descriptor = call.process.descriptors.get(fd)?;
    descriptor.require(rights)?;
    ensure(inheriting & !descriptor.inheriting == 0, Errno::Notcapable)?;
    (descriptor.rights, descriptor.inheriting) = (rights, inheriting);
    Ok(())
}

pub(crate) fn fd_prestat_get(call: &mut Call<'_, '_>, fd: u32, result: u32) -> CallResult {
    ensure(call.process.descriptors.get(fd)?.is_preopened, Errno::Badf)?;
    // The low half of the record is the tag 0, which means a directory.
    Ok(call.memory.write_words(result, &[(PREOPEN_NAME.len() as u64) << 32])?)
}

pub(crate) fn fd_prestat_dir_name(
    call: &mut Call<'_, '_>,
    fd: u32,
    buffer: u32,
    length: u32,
) -> CallResult {
    ensure(call.process.descriptors.get(fd)?.is_preopened, Errno::Badf)?;
    ensure(length as usize >= PREOPEN_NAME.len(), Errno::Nametoolong)?;
    Ok(call.memory.write(buffer, PREOPEN_NAME)?)
}

// Files are in memory, so the following functions only have to check their arguments.

pub(crate) fn fd_advise(
    call: &mut Call<'_, '_>,
    fd: u32,
    _offset: u64,
    _length: u64,
    advice: u32,
) -> CallResult {
    call.process.descriptors.inode(fd, rights::FD_ADVISE)?;
    Ok(ensure(advice <= ADVICE_MAX, Errno::Inval)?)
}

pub(crate) fn fd_sync(call: &mut Call<'_, '_>, fd: u32) -> CallResult {
    Ok(call.process.descriptors.get(fd)?.require(rights::FD_SYNC)?)
}

pub(crate) fn fd_datasync(call: &mut Call<'_, '_>, fd: u32) -> CallResult {
    Ok(call.process.descriptors.get(fd)?.require(rights::FD_DATASYNC)?)
}
