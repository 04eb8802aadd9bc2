//! The encoding of SFTP's requests and replies.

use crate::error_text::describe;
use rustix::io::Errno;
use std::{ffi::OsStr, io, os::unix::ffi::OsStrExt as _, path::Path};

/// The maximum size of a packet, and of the file data in it. Both are OpenSSH's limits.
pub(super) const PACKET_BYTES_MAX: u32 = 256 << 10;
pub(super) const DATA_BYTES_MAX: u32 = 255 << 10;

// The types of packets.
pub(super) const INIT: u8 = 1;
pub(super) const VERSION: u8 = 2;
pub(super) const OPEN: u8 = 3;
pub(super) const CLOSE: u8 = 4;
pub(super) const READ: u8 = 5;
pub(super) const WRITE: u8 = 6;
pub(super) const LSTAT: u8 = 7;
pub(super) const FSTAT: u8 = 8;
pub(super) const SETSTAT: u8 = 9;
pub(super) const FSETSTAT: u8 = 10;
pub(super) const OPENDIR: u8 = 11;
pub(super) const READDIR: u8 = 12;
pub(super) const REMOVE: u8 = 13;
pub(super) const MKDIR: u8 = 14;
pub(super) const RMDIR: u8 = 15;
pub(super) const REALPATH: u8 = 16;
pub(super) const STAT: u8 = 17;
pub(super) const RENAME: u8 = 18;
pub(super) const READLINK: u8 = 19;
pub(super) const SYMLINK: u8 = 20;
const STATUS: u8 = 101;
pub(super) const HANDLE: u8 = 102;
pub(super) const DATA: u8 = 103;
pub(super) const NAME: u8 = 104;
pub(super) const ATTRS: u8 = 105;
pub(super) const EXTENDED: u8 = 200;
pub(super) const EXTENDED_REPLY: u8 = 201;

/// The size of a reply's length, type and id.
const HEADER_BYTES: usize = 9;

/// The unread part of a request. Reading past its end fails with `EINVAL`, which the client
/// receives as the status "Bad message".
#[derive(Debug)]
pub(super) struct Request<'a>(pub(super) &'a [u8]);

impl<'a> Request<'a> {
    pub(super) fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk().ok_or(Errno::INVAL)?;
        self.0 = rest;
        Ok(*first)
    }

    pub(super) fn u32(&mut self) -> io::Result<u32> {
        self.array().map(u32::from_be_bytes)
    }

    pub(super) fn u64(&mut self) -> io::Result<u64> {
        self.array().map(u64::from_be_bytes)
    }

    pub(super) fn string(&mut self) -> io::Result<&'a [u8]> {
        let length = self.u32()? as usize;
        let (first, rest) = self.0.split_at_checked(length).ok_or(Errno::INVAL)?;
        self.0 = rest;
        Ok(first)
    }

    pub(super) fn path(&mut self) -> io::Result<&'a Path> {
        self.string().map(|bytes| Path::new(OsStr::from_bytes(bytes)))
    }
}

/// A reply that is being built.
#[derive(Debug)]
pub(super) struct Reply(Vec<u8>);

impl Reply {
    pub(super) fn new(kind: u8) -> Self {
        let mut header = vec![0; HEADER_BYTES];
        header[4] = kind;
        Self(header)
    }

    pub(super) fn success() -> Self {
        Self::status(0, "Success")
    }

    pub(super) fn end_of_file() -> Self {
        Self::status(1, "End of file")
    }

    /// Returns the status that OpenSSH sends for an error. Where that has only the text "Failure",
    /// this one gives the cause, such as a full disk.
    pub(super) fn error(error: &io::Error) -> Self {
        match Errno::from_io_error(error) {
            Some(Errno::NOENT | Errno::NOTDIR | Errno::BADF | Errno::LOOP) => {
                Self::no_such_file("No such file")
            }
            Some(Errno::PERM | Errno::ACCESS) => Self::status(3, "Permission denied"),
            Some(Errno::NAMETOOLONG | Errno::INVAL) => Self::status(5, "Bad message"),
            Some(Errno::NOSYS) => Self::status(8, "Operation unsupported"),
            _ => Self::status(4, &describe(error)),
        }
    }

    pub(super) fn no_such_file(text: &str) -> Self {
        Self::status(2, text)
    }

    fn status(code: u32, text: &str) -> Self {
        Self::new(STATUS).u32(code).string(text.as_bytes()).string(b"")
    }

    /// Returns a list of one name without attributes.
    pub(super) fn path(path: &Path) -> Self {
        let name = path.as_os_str().as_bytes();
        Self::new(NAME).u32(1).string(name).string(name).u32(0)
    }

    pub(super) fn u32(mut self, value: u32) -> Self {
        self.0.extend_from_slice(&value.to_be_bytes());
        self
    }

    pub(super) fn u64(mut self, value: u64) -> Self {
        self.0.extend_from_slice(&value.to_be_bytes());
        self
    }

    pub(super) fn string(mut self, bytes: &[u8]) -> Self {
        self = self.u32(bytes.len() as u32);
        self.0.extend_from_slice(bytes);
        self
    }

    /// Returns the fields after the header.
    pub(super) fn body(&self) -> &[u8] {
        &self.0[HEADER_BYTES..]
    }

    /// Returns the packet that answers the request `id`.
    pub(super) fn finish(mut self, id: u32) -> Vec<u8> {
        let length = self.0.len() as u32 - 4;
        self.0[..4].copy_from_slice(&length.to_be_bytes());
        self.0[5..HEADER_BYTES].copy_from_slice(&id.to_be_bytes());
        self.0
    }
}
