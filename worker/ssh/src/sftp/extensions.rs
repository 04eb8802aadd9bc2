//! OpenSSH's extensions of SFTP (section 4 of its file `PROTOCOL`).

use super::{
    attributes::Attributes,
    files::{FileServer, HANDLES_MAX, resolve},
    packet::{DATA_BYTES_MAX, EXTENDED_REPLY, PACKET_BYTES_MAX, Reply, Request},
};
use crate::accounts::Accounts;
use rustix::{
    fs::{StatVfs, StatVfsMountFlags, fstatvfs, statvfs},
    io::Errno,
};
use std::{
    env::current_dir,
    ffi::OsStr,
    fs, io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, MetadataExt as _},
    },
    path::{Path, PathBuf},
};

/// The name, version and implementation of an extension.
pub(super) type Extension =
    (&'static str, &'static str, fn(&FileServer, &mut Request<'_>) -> io::Result<Reply>);

pub(super) const EXTENSIONS: [Extension; 11] = [
    ("posix-rename@openssh.com", "1", |_, request| {
        done(fs::rename(request.path()?, request.path()?))
    }),
    ("statvfs@openssh.com", "2", |_, request| Ok(file_system(&statvfs(request.path()?)?))),
    ("fstatvfs@openssh.com", "2", |server, request| {
        Ok(file_system(&fstatvfs(server.file(request)?)?))
    }),
    ("hardlink@openssh.com", "1", |_, request| {
        done(fs::hard_link(request.path()?, request.path()?))
    }),
    ("fsync@openssh.com", "1", |server, request| done(server.file(request)?.sync_all())),
    ("lsetstat@openssh.com", "1", set_link_attributes),
    ("limits@openssh.com", "1", limits),
    ("expand-path@openssh.com", "1", expand_path),
    ("copy-data", "1", copy_data),
    ("home-directory", "1", home_directory),
    ("users-groups-by-id@openssh.com", "1", names_of_ids),
];

pub(super) fn handle(server: &FileServer, request: &mut Request<'_>) -> io::Result<Reply> {
    let wanted = request.string()?;
    let extension = EXTENSIONS.into_iter().find(|(name, ..)| name.as_bytes() == wanted);
    extension.ok_or(Errno::NOSYS)?.2(server, request)
}

fn done(result: io::Result<()>) -> io::Result<Reply> {
    result.map(|()| Reply::success())
}

fn numbers(numbers: &[u64]) -> Reply {
    numbers.iter().copied().fold(Reply::new(EXTENDED_REPLY), Reply::u64)
}

fn file_system(of: &StatVfs) -> Reply {
    let flags = u64::from(of.f_flag.contains(StatVfsMountFlags::RDONLY))
        | u64::from(of.f_flag.contains(StatVfsMountFlags::NOSUID)) << 1;
    let blocks = [of.f_bsize, of.f_frsize, of.f_blocks, of.f_bfree, of.f_bavail];
    let others = [of.f_files, of.f_ffree, of.f_favail, of.f_fsid, flags, of.f_namemax];
    numbers(&[&blocks[..], &others].concat())
}

fn set_link_attributes(_: &FileServer, request: &mut Request<'_>) -> io::Result<Reply> {
    let path = request.path()?;
    done(Attributes::read(request)?.apply_without_following(path))
}

fn limits(_: &FileServer, _: &mut Request<'_>) -> io::Result<Reply> {
    let [packet, data] = [PACKET_BYTES_MAX, DATA_BYTES_MAX].map(u64::from);
    Ok(numbers(&[packet, data, data, HANDLES_MAX as u64]))
}

/// Canonicalises a path that may begin with `~` or `~user`.
fn expand_path(_: &FileServer, request: &mut Request<'_>) -> io::Result<Reply> {
    let mut path = request.path()?.to_owned();
    if let Some(after) = path.as_os_str().as_bytes().strip_prefix(b"~") {
        let (user, rest) = after.split_at(after.iter().take_while(|byte| **byte != b'/').count());
        let Some(home) = home_of(user)? else { return Ok(Reply::no_such_file("no such user")) };
        path =
            Path::new(OsStr::from_bytes(&[home.as_os_str().as_bytes(), rest].concat())).to_owned();
    }
    Ok(Reply::path(&resolve(&path)?))
}

fn home_directory(_: &FileServer, request: &mut Request<'_>) -> io::Result<Reply> {
    let home = home_of(request.string()?)?;
    Ok(Reply::path(&home.ok_or_else(|| io::Error::other("The user does not exist"))?))
}

/// Returns a user's home directory. The empty name stands for the session's starting directory.
fn home_of(user: &[u8]) -> io::Result<Option<PathBuf>> {
    if user.is_empty() {
        return current_dir().map(Some);
    }
    Ok(Accounts::read().user_named(user).map(|user| PathBuf::from(&user.home)))
}

/// Copies a range of one file into another. The length 0 means the rest of the file.
fn copy_data(server: &FileServer, request: &mut Request<'_>) -> io::Result<Reply> {
    let (from, from_offset, length) = (server.file(request)?, request.u64()?, request.u64()?);
    let (to, to_offset) = (server.file(request)?, request.u64()?);
    let (source, target) = (from.metadata()?, to.metadata()?);
    // Such a copy could extend its own source without end.
    if (source.dev(), source.ino()) == (target.dev(), target.ino()) {
        return Err(io::Error::other("The source and the target are the same file"));
    }
    let (mut buffer, mut copied) = (vec![0; DATA_BYTES_MAX as usize], 0);
    let limit = if length == 0 { u64::MAX } else { length };
    while copied < limit {
        let wanted = (limit - copied).min(DATA_BYTES_MAX.into()) as usize;
        match from.read_at(&mut buffer[..wanted], from_offset.saturating_add(copied))? {
            0 if length == 0 => break,
            0 => return Ok(Reply::end_of_file()),
            count => {
                to.write_all_at(&buffer[..count], to_offset.saturating_add(copied))?;
                copied += count as u64;
            }
        }
    }
    Ok(Reply::success())
}

/// Translates a list of user ids and a list of group ids. An unknown id gets the empty name.
fn names_of_ids(_: &FileServer, request: &mut Request<'_>) -> io::Result<Reply> {
    let (accounts, mut reply) = (Accounts::read(), Reply::new(EXTENDED_REPLY));
    for name_of in [Accounts::user_name, Accounts::group_name] {
        let (mut ids, mut names) = (Request(request.string()?), Reply::new(EXTENDED_REPLY));
        while !ids.0.is_empty() {
            names = names.string(name_of(&accounts, ids.u32()?).unwrap_or_default().as_bytes());
            if names.body().len() > DATA_BYTES_MAX as usize / 2 {
                return Err(io::Error::other("The names do not fit in one packet"));
            }
        }
        reply = reply.string(names.body());
    }
    Ok(reply)
}
