//! Windows cannot lock a directory. The lock is a kernel object that is named after the directory's
//! identity, and the process that creates the object holds it. A mutex would belong to one thread.

#![allow(unsafe_code)]

use crate::{
    fs::FileStatus,
    win32::{owned, wide},
};
use std::{io, os::windows::io::OwnedHandle, path::Path, ptr, thread, time::Duration};
use windows_sys::Win32::{
    Foundation::{ERROR_ACCESS_DENIED, ERROR_ALREADY_EXISTS, GetLastError, SetLastError},
    System::Threading::CreateEventW,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) type Held = OwnedHandle;

pub(super) fn try_acquire(directory: &Path) -> io::Result<Option<Held>> {
    let (device, inode) = FileStatus::of_path(directory)?.identity();
    let name = wide(format!(r"Global\MatrixAI-directory-{device:x}-{inode:x}"));
    // SAFETY: The name ends with a zero, and the new handle has no other owner.
    let (event, code) = unsafe {
        SetLastError(0);
        let handle = CreateEventW(ptr::null(), 0, 0, name.as_ptr());
        let code = GetLastError();
        (owned(handle), code)
    };
    // Access is denied if another user has created the object.
    if matches!(code, ERROR_ALREADY_EXISTS | ERROR_ACCESS_DENIED) {
        Ok(None)
    } else {
        event.map(Some)
    }
}

pub(super) fn acquire(directory: &Path) -> io::Result<Held> {
    loop {
        match try_acquire(directory)? {
            Some(held) => return Ok(held),
            None => thread::sleep(POLL_INTERVAL),
        }
    }
}
