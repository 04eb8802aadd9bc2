//! The operations that change directories. Each makes all its checks before it changes anything.

use super::inodes::FileSystem;
use super::node::{Content, FileType, Inode};
use super::resolve::Location;
use crate::failure::{CallResult, Errno, ensure};
use crate::fuel::{self, Meter};
use crate::limits::{ENTRIES_MAX, PATH_BYTES_MAX};

impl FileSystem {
    pub(crate) fn create(&mut self, at: &Location, content: Content) -> Result<Inode, Errno> {
        self.check_new_entry(at, &content)?;
        let inode = self.allocate(content);
        self.attach(at, inode)?;
        Ok(inode)
    }

    pub(crate) fn link(&mut self, inode: Inode, at: &Location) -> Result<(), Errno> {
        ensure(self.file_type(inode)? != FileType::Directory, Errno::Perm)?;
        self.check_new_entry(at, &self.node(inode)?.content)?;
        self.update(inode, |node| node.links += 1);
        self.attach(at, inode)
    }

    pub(crate) fn remove_file(&mut self, at: &Location) -> Result<(), Errno> {
        ensure(self.file_type(self.existing(at)?)? != FileType::Directory, Errno::Isdir)?;
        self.unlink(at)
    }

    pub(crate) fn remove_directory(&mut self, at: &Location) -> Result<(), Errno> {
        ensure(self.directory(self.existing(at)?)?.is_empty(), Errno::Notempty)?;
        self.unlink(at)
    }

    pub(crate) fn rename(
        &mut self,
        from: &Location,
        to: &Location,
        meter: &mut Meter<'_>,
    ) -> CallResult {
        let inode = self.existing(from)?;
        let is_directory = self.file_type(inode)? == FileType::Directory;
        ensure(from.name.is_some(), Errno::Inval)?;
        ensure(is_directory || !to.trailing_slash, Errno::Notdir)?;
        let path_bytes = self.path_bytes(to)?;
        if to.inode == Some(inode) {
            return Ok(());
        }
        // A move lengthens the path of every descendant. Without a check of each, a guest could
        // nest directories until the list of its files no longer fits in the host's memory.
        let mut moved = Vec::new();
        let mut pending = vec![(inode, path_bytes)];
        while let Some((inode, path_bytes)) = pending.pop() {
            ensure(inode != to.parent, Errno::Inval)?;
            ensure(path_bytes <= PATH_BYTES_MAX, Errno::Nametoolong)?;
            let Ok(directory) = self.directory(inode) else { continue };
            moved.push((inode, path_bytes + 1));
            for (_, name, child) in directory.list(0) {
                meter.charge(fuel::ENTRY)?;
                pending.push((child, path_bytes + 1 + name.len()));
            }
        }
        match to.inode {
            Some(_) if is_directory => self.remove_directory(to)?,
            Some(_) => self.remove_file(to)?,
            None => {}
        }
        for (inode, prefix_bytes) in moved {
            self.directory_mut(inode)?.prefix_bytes = prefix_bytes;
        }
        self.detach(from)?;
        Ok(self.attach(to, inode)?)
    }

    fn check_new_entry(&self, at: &Location, content: &Content) -> Result<(), Errno> {
        ensure(at.inode.is_none(), Errno::Exist)?;
        ensure(!at.trailing_slash || content.file_type() == FileType::Directory, Errno::Noent)?;
        ensure(self.path_bytes(at)? <= PATH_BYTES_MAX, Errno::Nametoolong)?;
        ensure(self.entries < ENTRIES_MAX, Errno::Nospc)?;
        self.check_space(content.size())
    }

    /// Returns the length of a location's path from the root. A removed directory has no path, even
    /// if it is still open.
    fn path_bytes(&self, at: &Location) -> Result<usize, Errno> {
        ensure(self.node(at.parent)?.links > 0, Errno::Noent)?;
        Ok(self.directory(at.parent)?.prefix_bytes + entry_name(at)?.len())
    }

    fn attach(&mut self, at: &Location, inode: Inode) -> Result<(), Errno> {
        let prefix_bytes = self.path_bytes(at)? + 1;
        self.directory_mut(at.parent)?.insert(entry_name(at)?, inode);
        if let Ok(directory) = self.directory_mut(inode) {
            (directory.parent, directory.prefix_bytes) = (at.parent, prefix_bytes);
        }
        self.entries += 1;
        self.touch_entry(at.parent, inode);
        Ok(())
    }

    fn detach(&mut self, at: &Location) -> Result<Inode, Errno> {
        let inode = self.directory_mut(at.parent)?.remove(entry_name(at)?).ok_or(Errno::Noent)?;
        self.entries -= 1;
        self.touch_entry(at.parent, inode);
        Ok(inode)
    }

    fn unlink(&mut self, at: &Location) -> Result<(), Errno> {
        let inode = self.detach(at)?;
        self.update(inode, |node| node.links -= 1);
        Ok(())
    }

    fn touch_entry(&mut self, parent: Inode, inode: Inode) {
        let now_ns = self.now_ns;
        self.update(parent, |node| node.touch(now_ns));
        self.update(inode, |node| node.changed_ns = now_ns);
    }
}

fn entry_name(at: &Location) -> Result<&str, Errno> {
    at.name.as_deref().ok_or(Errno::Inval)
}
