//! Path resolution. As WASI requires, a path cannot leave the directory in which it starts.

use super::inodes::FileSystem;
use super::node::{Content, Inode};
use crate::failure::{CallResult, Errno, ensure};
use crate::fuel::{self, Meter};
use crate::limits::{NAME_BYTES_MAX, SYMLINKS_MAX};

/// The directory entry that a path names, which need not exist.
pub(crate) struct Location {
    pub(super) parent: Inode,
    /// The entry's name, or `None` if the path ends in `.` or `..`.
    pub(super) name: Option<String>,
    pub(crate) inode: Option<Inode>,
    pub(crate) trailing_slash: bool,
}

impl FileSystem {
    /// Resolves `path` from the directory `base`. `follow` applies to a symbolic link in the last
    /// component, since the others are always followed.
    pub(crate) fn resolve(
        &self,
        base: Inode,
        path: &str,
        follow: bool,
        meter: &mut Meter<'_>,
    ) -> CallResult<Location> {
        let mut pending = Vec::new();
        push_components(&mut pending, path, meter)?;
        let mut trailing_slash = path.ends_with('/');
        let (mut current, mut ancestors, mut symlinks) = (base, Vec::new(), 0);
        while let Some(name) = pending.pop() {
            let directory = self.directory(current)?;
            if name == ".." {
                current = ancestors.pop().ok_or(Errno::Notcapable)?;
            }
            if matches!(name, "." | "..") {
                continue;
            }
            ensure(name.len() <= NAME_BYTES_MAX, Errno::Nametoolong)?;
            let (inode, is_last) = (directory.get(name), pending.is_empty());
            if let Some(inode) = inode
                && let Content::Symlink(target) = &self.node(inode)?.content
                && (follow || !is_last)
            {
                symlinks += 1;
                ensure(symlinks <= SYMLINKS_MAX, Errno::Loop)?;
                trailing_slash |= is_last && target.ends_with('/');
                push_components(&mut pending, target, meter)?;
            } else if is_last {
                let name = Some(name.to_owned());
                return Ok(Location { parent: current, name, inode, trailing_slash });
            } else {
                ancestors.push(current);
                current = inode.ok_or(Errno::Noent)?;
            }
        }
        Ok(Location { parent: current, name: None, inode: Some(current), trailing_slash })
    }

    /// Returns the node at a location, which must be a directory if the path ended in a slash.
    pub(crate) fn existing(&self, location: &Location) -> Result<Inode, Errno> {
        let inode = location.inode.ok_or(Errno::Noent)?;
        if location.trailing_slash {
            self.directory(inode)?;
        }
        Ok(inode)
    }
}

/// Pushes the components of `path` so that the first is on top, and charges for their lookup.
fn push_components<'a>(
    pending: &mut Vec<&'a str>,
    path: &'a str,
    meter: &mut Meter<'_>,
) -> CallResult {
    ensure(!path.is_empty(), Errno::Noent)?;
    ensure(!path.starts_with('/'), Errno::Notcapable)?;
    meter.charge(fuel::ENTRY * path.split('/').count() as u64)?;
    pending.extend(path.rsplit('/').filter(|name| !name.is_empty()));
    Ok(())
}
