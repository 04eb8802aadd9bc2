//! Converts between the caller's [`Files`] and the guest's file system, without copying contents.

use std::collections::BTreeMap;

use super::inodes::FileSystem;
use super::node::{Content, ROOT};
use super::resolve::Location;
use crate::files::{Entry, Files};

impl FileSystem {
    /// Creates the entries in the order of their paths, which determines their inode numbers and
    /// their order in listings, and puts every directory before its contents.
    pub(crate) fn from_files(files: Files, now_ns: u64) -> Self {
        let mut fs = Self::new(now_ns);
        let mut inodes = BTreeMap::from([(String::new(), ROOT)]);
        for (path, entry) in files.entries {
            let (parent, name) = path.rsplit_once('/').unwrap_or(("", &path));
            let (parent, name) = (inodes[parent], Some(name.to_owned()));
            let content = match entry {
                Entry::File(bytes) => Content::File(bytes),
                Entry::Directory => Content::empty_directory(),
                Entry::Symlink(target) => Content::Symlink(target),
            };
            let at = Location { parent, name, inode: None, trailing_slash: false };
            inodes.insert(path, fs.create(&at, content).expect("`Files` has the same limits"));
        }
        fs
    }

    pub(crate) fn to_files(&self) -> Files {
        let mut files = Files::default();
        let mut pending = Vec::from_iter(self.directory(ROOT).map(|root| (String::new(), root)));
        while let Some((prefix, directory)) = pending.pop() {
            for (_, name, inode) in directory.list(0) {
                let Ok(node) = self.node(inode) else { continue };
                let entry = match &node.content {
                    Content::File(bytes) => Entry::File(bytes.clone()),
                    Content::Symlink(target) => Entry::Symlink(target.clone()),
                    Content::Directory(child) => {
                        pending.push((format!("{prefix}{name}/"), child));
                        Entry::Directory
                    }
                };
                files.entries.insert(format!("{prefix}{name}"), entry);
            }
        }
        files
    }
}
