//! The default browser on Windows. `cmd /c start` is avoided, because it interprets the `&` and `%`
//! of a URL.
#![allow(unsafe_code)]

use std::{
    ffi::OsStr,
    ptr::{null, null_mut},
};
use windows_sys::Win32::UI::{Shell::ShellExecuteW, WindowsAndMessaging::SW_SHOWNORMAL};

/// The largest result of `ShellExecuteW` that is an error code.
const ERROR_MAX: usize = 32;

pub(super) fn open(target: &OsStr) -> bool {
    let target = crate::win32::wide(target);
    // SAFETY: The string ends with a null and outlives the call, and the other pointers are optional.
    let result = unsafe {
        ShellExecuteW(null_mut(), null(), target.as_ptr(), null(), null(), SW_SHOWNORMAL)
    };
    result.addr() > ERROR_MAX
}
