//! Files on Windows.

#![allow(unsafe_code)]

use super::{FileExt, FileStatus};
use crate::win32::{self, checked, security::PrivateDescriptor};
use std::{
    fs::{self, File, Metadata, OpenOptions},
    io::{self, ErrorKind, Seek as _, SeekFrom},
    os::windows::{
        fs::{self as windows, FileExt as _, OpenOptionsExt as _},
        io::AsRawHandle as _,
    },
    path::Path,
    ptr, thread,
    time::Duration,
};
use windows_sys::Win32::{
    Foundation::{ERROR_ACCESS_DENIED, ERROR_SHARING_VIOLATION},
    Storage::FileSystem::{
        BY_HANDLE_FILE_INFORMATION, FILE_BASIC_INFO, FILE_FLAG_BACKUP_SEMANTICS,
        FILE_FLAG_OPEN_REPARSE_POINT, FILE_SHARE_DELETE, FILE_SHARE_READ, FILE_SHARE_WRITE,
        FileBasicInfo, GetFileInformationByHandle, GetFileInformationByHandleEx, READ_CONTROL,
        ReOpenFile, WRITE_DAC,
    },
    System::IO::DeviceIoControl,
};

/// File times count intervals of 100 ns since 1601.
const TICKS_PER_S: i64 = 10_000_000;
const TICKS_BEFORE_1970: i64 = 11_644_473_600 * TICKS_PER_S;
/// The control code of `winioctl.h`.
const FSCTL_SET_SPARSE: u32 = 0x0009_00c4;
/// The pauses between the attempts to rename a file that is in use. They add up to two seconds.
const RENAME_PAUSES_MS: [u64; 8] = [5, 15, 30, 50, 100, 300, 500, 1_000];

impl FileExt for File {
    fn read_exact_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !buffer.is_empty() {
            let count = FileExt::read_at(self, buffer, offset)?;
            if count == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            (buffer, offset) = (&mut buffer[count..], offset + count as u64);
        }
        Ok(())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        keeping_cursor(self, || self.seek_read(buffer, offset))
    }

    fn write_all_at(&self, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            let count = keeping_cursor(self, || self.seek_write(bytes, offset))?;
            if count == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
            (bytes, offset) = (&bytes[count..], offset + count as u64);
        }
        Ok(())
    }
}

/// Runs a positional access, which moves the cursor on Windows, and puts the cursor back.
fn keeping_cursor(
    mut file: &File,
    access: impl FnOnce() -> io::Result<usize>,
) -> io::Result<usize> {
    let cursor = file.stream_position()?;
    let count = access();
    file.seek(SeekFrom::Start(cursor))?;
    count
}

/// Opens a file or a directory for its attributes and the rights in `access`.
fn open_entry(path: &Path, access: u32) -> io::Result<File> {
    File::options().access_mode(access).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)
}

pub(super) fn status_of_path(path: &Path) -> io::Result<FileStatus> {
    status_of_file(&open_entry(path, 0)?)
}

pub(super) fn status_of_file(file: &File) -> io::Result<FileStatus> {
    let (mut of, mut times) = (BY_HANDLE_FILE_INFORMATION::default(), FILE_BASIC_INFO::default());
    // SAFETY: The handle is open, and each structure has the type and size that its call expects.
    unsafe {
        checked(GetFileInformationByHandle(file.as_raw_handle(), &raw mut of))?;
        checked(GetFileInformationByHandleEx(
            file.as_raw_handle(),
            FileBasicInfo,
            (&raw mut times).cast(),
            size_of_val(&times) as u32,
        ))?;
    }
    let joined = |high: u32, low: u32| u64::from(high) << 32 | u64::from(low);
    let since_1970 = |ticks: i64| {
        let ticks = ticks.saturating_sub(TICKS_BEFORE_1970);
        (ticks.div_euclid(TICKS_PER_S), ticks.rem_euclid(TICKS_PER_S) * 100)
    };
    Ok(FileStatus {
        device: of.dwVolumeSerialNumber.into(),
        inode: joined(of.nFileIndexHigh, of.nFileIndexLow),
        bytes: joined(of.nFileSizeHigh, of.nFileSizeLow),
        modified: since_1970(times.LastWriteTime),
        // FAT keeps no time of change, and reports zero.
        changed: since_1970(match times.ChangeTime {
            0 => times.LastWriteTime,
            ticks => ticks,
        }),
    })
}

const fn is_private(mode: u32) -> bool {
    mode & 0o077 == 0
}

pub(super) fn open(options: &mut OpenOptions, path: &Path, mode: u32) -> io::Result<File> {
    let is_new = is_private(mode) && !path.exists();
    let file = options.open(path)?;
    // The standard library cannot pass a security descriptor, so the list is set while the file is
    // still empty.
    if is_new {
        set_file_mode(&file, mode)?;
    }
    Ok(file)
}

pub(super) fn no_follow(options: &mut OpenOptions) -> &mut OpenOptions {
    options.custom_flags(FILE_FLAG_OPEN_REPARSE_POINT)
}

pub(super) fn create_private_dir(path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    set_mode(path, 0o700)
}

pub(super) fn permission_bits(_: &Metadata) -> Option<u32> {
    None
}

pub(super) fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    if !is_private(mode) {
        return path.metadata().map(drop);
    }
    PrivateDescriptor::new()?.apply(&open_entry(path, READ_CONTROL | WRITE_DAC)?)
}

pub(super) fn set_file_mode(file: &File, mode: u32) -> io::Result<()> {
    if !is_private(mode) {
        return Ok(());
    }
    let shared = FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE;
    // SAFETY: The file's handle is open, and the new handle has no other owner.
    let reopened = unsafe {
        win32::owned(ReOpenFile(file.as_raw_handle(), READ_CONTROL | WRITE_DAC, shared, 0))?
    };
    PrivateDescriptor::new()?.apply(&reopened)
}

pub(super) fn symlink(target: &Path, link: &Path) -> io::Result<()> {
    // Windows does not resolve slashes in a link's target.
    let target: std::path::PathBuf = target.components().collect();
    if link.parent().unwrap_or(link).join(&target).is_dir() {
        windows::symlink_dir(target, link)?;
    } else {
        windows::symlink_file(target, link)?;
    }
    // Wine reports success without creating anything.
    link.symlink_metadata().map(drop).map_err(|_| ErrorKind::Unsupported.into())
}

pub(super) fn allocated_bytes(path: &Path) -> io::Result<u64> {
    fs4::FileExt::allocated_size(&open_entry(path, 0)?)
}

pub(super) fn make_sparse(file: &File) {
    let (handle, mut returned) = (file.as_raw_handle(), 0);
    let (input, output, overlapped) = (ptr::null(), ptr::null_mut(), ptr::null_mut());
    // SAFETY: The handle is open, and this control code needs no buffers.
    unsafe {
        DeviceIoControl(
            handle,
            FSCTL_SET_SPARSE,
            input,
            0,
            output,
            0,
            &raw mut returned,
            overlapped,
        )
    };
}

pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    path.metadata().map(drop)
}

pub(super) fn is_in_use(error: &io::Error) -> bool {
    let code = error.raw_os_error().map(i32::cast_unsigned);
    matches!(code, Some(ERROR_ACCESS_DENIED | ERROR_SHARING_VIOLATION))
}

pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    for pause_ms in RENAME_PAUSES_MS {
        match fs::rename(from, to) {
            Err(error) if is_in_use(&error) => thread::sleep(Duration::from_millis(pause_ms)),
            renamed => return renamed,
        }
    }
    fs::rename(from, to)
}

pub(super) fn path_from_bytes(bytes: Vec<u8>) -> io::Result<std::path::PathBuf> {
    String::from_utf8(bytes).map(Into::into).map_err(io::Error::other)
}
