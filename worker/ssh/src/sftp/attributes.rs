//! File attributes in SFTP: those that a client sets, and those that the server reports.

use super::packet::{Reply, Request};
use crate::accounts::Accounts;
use chrono::{DateTime, Local, TimeDelta, Utc};
use rustix::{
    fs::{AtFlags, CWD, FileType, Timespec, Timestamps, futimens, utimensat},
    io::Errno,
};
use std::{
    fs::{self, File, Metadata, OpenOptions, Permissions},
    io,
    os::unix::fs::{
        MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, chown, fchown, lchown,
    },
    path::Path,
};

// The flags that say which attributes are present.
const SIZE: u32 = 1;
const OWNER: u32 = 2;
const PERMISSIONS: u32 = 4;
const TIMES: u32 = 8;
/// The bits of a file's mode that are not its type.
const PERMISSION_BITS: u32 = 0o7777;
/// A listing shows the time of day for files that are younger than this, and otherwise the year.
const RECENT: TimeDelta = TimeDelta::hours(365 * 12);

/// The attributes in a request. They are its last field, so extended attributes are left unread.
#[derive(Debug)]
pub(super) struct Attributes {
    size: Option<u64>,
    owner: Option<(u32, u32)>,
    pub(super) mode: Option<u32>,
    times: Option<Timestamps>,
}

impl Attributes {
    pub(super) fn read(request: &mut Request<'_>) -> io::Result<Self> {
        let flags = request.u32()?;
        let has = |flag| flags & flag != 0;
        let size = has(SIZE).then(|| request.u64()).transpose()?;
        let owner = if has(OWNER) { Some((request.u32()?, request.u32()?)) } else { None };
        let mode = if has(PERMISSIONS) { Some(request.u32()? & PERMISSION_BITS) } else { None };
        let mut time = || request.u32().map(|time| Timespec { tv_sec: time.into(), tv_nsec: 0 });
        let times = if has(TIMES) {
            Some(Timestamps { last_access: time()?, last_modification: time()? })
        } else {
            None
        };
        Ok(Self { size, owner, mode, times })
    }

    /// Applies the attributes to the file at `path`, following symbolic links.
    pub(super) fn apply(&self, path: &Path) -> io::Result<()> {
        if let Some(size) = self.size {
            // Opening a FIFO would otherwise wait for a reader.
            let nonblocking = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
            OpenOptions::new().write(true).custom_flags(nonblocking).open(path)?.set_len(size)?;
        }
        if let Some(mode) = self.mode {
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        if let Some(times) = &self.times {
            utimensat(CWD, path, times, AtFlags::empty())?;
        }
        self.owner.map_or(Ok(()), |(user, group)| chown(path, Some(user), Some(group)))
    }

    /// Applies the attributes to `path` itself, even if it is a symbolic link.
    pub(super) fn apply_without_following(&self, path: &Path) -> io::Result<()> {
        if self.size.is_some() {
            return Err(Errno::INVAL.into());
        }
        if !fs::symlink_metadata(path)?.is_symlink() {
            return self.apply(path);
        }
        if self.mode.is_some() {
            return Err(Errno::OPNOTSUPP.into());
        }
        if let Some(times) = &self.times {
            utimensat(CWD, path, times, AtFlags::SYMLINK_NOFOLLOW)?;
        }
        self.owner.map_or(Ok(()), |(user, group)| lchown(path, Some(user), Some(group)))
    }

    pub(super) fn apply_to_open(&self, file: &File) -> io::Result<()> {
        if let Some(size) = self.size {
            file.set_len(size)?;
        }
        if let Some(mode) = self.mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        if let Some(times) = &self.times {
            futimens(file, times)?;
        }
        self.owner.map_or(Ok(()), |(user, group)| fchown(file, Some(user), Some(group)))
    }
}

/// Appends a file's attributes to a reply.
pub(super) fn append(reply: Reply, file: &Metadata) -> Reply {
    let [accessed, modified] =
        [file.atime(), file.mtime()].map(|time| time.try_into().unwrap_or(0));
    let reply = reply.u32(SIZE | OWNER | PERMISSIONS | TIMES).u64(file.len());
    reply.u32(file.uid()).u32(file.gid()).u32(file.mode()).u32(accessed).u32(modified)
}

/// Returns a file's line in the format of `ls -l`, which clients display or parse.
pub(super) fn long_name(name: &[u8], file: &Metadata, accounts: &Accounts) -> Vec<u8> {
    let or_number =
        |name: Option<&str>, id: u32| name.map_or_else(|| id.to_string(), str::to_owned);
    let user = or_number(accounts.user_name(file.uid()), file.uid());
    let group = or_number(accounts.group_name(file.gid()), file.gid());
    let modified = DateTime::from_timestamp(file.mtime(), 0).unwrap_or_default();
    let is_recent = (TimeDelta::zero()..RECENT).contains(&(Utc::now() - modified));
    let time =
        modified.with_timezone(&Local).format(if is_recent { "%b %e %H:%M" } else { "%b %e  %Y" });
    let (mode, links, size) = (mode_text(file.mode()), file.nlink(), file.len());
    [format!("{mode}  {links:3} {user:8} {group:8} {size:8} {time} ").as_bytes(), name].concat()
}

/// Formats a mode like `drwxr-xr-x`.
fn mode_text(mode: u32) -> String {
    let mut text = String::from(match FileType::from_raw_mode(mode) {
        FileType::RegularFile => '-',
        FileType::Directory => 'd',
        FileType::Symlink => 'l',
        FileType::Fifo => 'p',
        FileType::Socket => 's',
        FileType::CharacterDevice => 'c',
        FileType::BlockDevice => 'b',
        FileType::Unknown => '?',
    });
    for (shift, special, letter) in [(6, 0o4000, 's'), (3, 0o2000, 's'), (0, 0o1000, 't')] {
        let allows = |bit: u32| (mode >> shift) & bit != 0;
        text.push(if allows(4) { 'r' } else { '-' });
        text.push(if allows(2) { 'w' } else { '-' });
        text.push(match (mode & special != 0, allows(1)) {
            (true, true) => letter,
            (true, false) => letter.to_ascii_uppercase(),
            (false, true) => 'x',
            (false, false) => '-',
        });
    }
    text
}
