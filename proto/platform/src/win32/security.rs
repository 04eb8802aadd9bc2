//! The access control list of private files and objects.

#![allow(unsafe_code)]

use super::{checked, owned, wide};
use std::{io, os::windows::io::AsRawHandle, ptr, slice};
use windows_sys::Win32::{
    Foundation::{ERROR_INVALID_FUNCTION, ERROR_NOT_SUPPORTED, LocalFree},
    Security::{
        Authorization::{
            ConvertSidToStringSidW, ConvertStringSecurityDescriptorToSecurityDescriptorW,
            SDDL_REVISION_1,
        },
        DACL_SECURITY_INFORMATION, GetTokenInformation, PROTECTED_DACL_SECURITY_INFORMATION,
        PSECURITY_DESCRIPTOR, SetKernelObjectSecurity, TOKEN_QUERY, TOKEN_USER, TokenUser,
    },
    System::Threading::{GetCurrentProcess, OpenProcessToken},
};

/// A security descriptor that admits only this process's user and the system. It inherits nothing,
/// and the entries of a directory inherit it.
#[derive(Debug)]
pub(crate) struct PrivateDescriptor(pub(crate) PSECURITY_DESCRIPTOR);

impl PrivateDescriptor {
    pub(crate) fn new() -> io::Result<Self> {
        let text = wide(format!("D:P(A;OICI;FA;;;{})(A;OICI;FA;;;SY)", user_sid()?));
        let mut descriptor = ptr::null_mut();
        // SAFETY: The text ends with a zero, and the size is optional.
        checked(unsafe {
            ConvertStringSecurityDescriptorToSecurityDescriptorW(
                text.as_ptr(),
                SDDL_REVISION_1,
                &raw mut descriptor,
                ptr::null_mut(),
            )
        })?;
        Ok(Self(descriptor))
    }

    /// Replaces the list of an object that was opened with `WRITE_DAC`. It is not an error that a
    /// file system, such as FAT, has no lists.
    pub(crate) fn apply(&self, object: &impl AsRawHandle) -> io::Result<()> {
        let parts = DACL_SECURITY_INFORMATION | PROTECTED_DACL_SECURITY_INFORMATION;
        // SAFETY: The handle is open, and the descriptor is valid until `self` is dropped.
        let applied =
            checked(unsafe { SetKernelObjectSecurity(object.as_raw_handle(), parts, self.0) });
        applied.or_else(|error| match error.raw_os_error().map(i32::cast_unsigned) {
            Some(ERROR_INVALID_FUNCTION | ERROR_NOT_SUPPORTED) => Ok(()),
            _ => Err(error),
        })
    }
}

impl Drop for PrivateDescriptor {
    fn drop(&mut self) {
        // SAFETY: The conversion allocated the descriptor with `LocalAlloc`.
        unsafe { LocalFree(self.0) };
    }
}

/// Returns the security identifier of this process's user, such as `S-1-5-21-1-2-3-1000`.
pub(crate) fn user_sid() -> io::Result<String> {
    let (mut token, mut length, mut text) = (ptr::null_mut(), 0, ptr::null_mut());
    // The structure is followed by its identifier, which has at most 68 bytes.
    let mut buffer = [0_u64; 16];
    // SAFETY: The buffer is aligned for `TOKEN_USER`, and its size is passed. The text ends with a
    // zero, and it is freed after it has been copied.
    unsafe {
        checked(OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY, &raw mut token))?;
        let token = owned(token)?;
        let (user, bytes) = (buffer.as_mut_ptr(), size_of_val(&buffer) as u32);
        let handle = token.as_raw_handle();
        checked(GetTokenInformation(handle, TokenUser, user.cast(), bytes, &raw mut length))?;
        checked(ConvertSidToStringSidW((*user.cast::<TOKEN_USER>()).User.Sid, &raw mut text))?;
        let count = (0..).take_while(|&at| *text.add(at) != 0).count();
        let sid = String::from_utf16_lossy(slice::from_raw_parts(text, count));
        LocalFree(text.cast());
        Ok(sid)
    }
}
