//! A file, directory or symbolic link, and its metadata.

use std::collections::BTreeMap;
use std::sync::Arc;

/// The directory cookies 0 and 1 belong to `.` and `..`.
const FIRST_COOKIE: u64 = 2;

/// The number of a node. Numbers are assigned in ascending order and never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Inode(pub(crate) u64);

pub(crate) const ROOT: Inode = Inode(1);

/// WASI's `filetype`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileType {
    /// The type of the standard streams, since WASI has no type for pipes.
    Unknown = 0,
    Directory = 3,
    File = 4,
    Symlink = 7,
}

pub(crate) struct Node {
    pub(crate) content: Content,
    pub(crate) links: u64,
    /// The number of open descriptors, which keep a node alive after its last link is removed.
    pub(super) descriptors: u64,
    pub(crate) accessed_ns: u64,
    pub(crate) modified_ns: u64,
    pub(crate) changed_ns: u64,
}

pub(crate) enum Content {
    /// The bytes are shared with the caller's input files until the first write.
    File(Arc<Vec<u8>>),
    Directory(Directory),
    Symlink(String),
}

/// A directory lists its entries in creation order. Each entry keeps its cookie, so a guest that
/// removes entries while it lists them neither skips nor repeats any.
pub(crate) struct Directory {
    pub(crate) parent: Inode,
    /// The length of this directory's path with a trailing slash, or 0 for the root.
    pub(super) prefix_bytes: usize,
    cookies: BTreeMap<String, u64>,
    entries: BTreeMap<u64, (String, Inode)>,
    next_cookie: u64,
}

impl Content {
    pub(crate) fn empty_directory() -> Self {
        Self::Directory(Directory {
            parent: ROOT,
            prefix_bytes: 0,
            cookies: BTreeMap::new(),
            entries: BTreeMap::new(),
            next_cookie: FIRST_COOKIE,
        })
    }

    pub(crate) fn file_type(&self) -> FileType {
        match self {
            Self::File(_) => FileType::File,
            Self::Directory(_) => FileType::Directory,
            Self::Symlink(_) => FileType::Symlink,
        }
    }

    pub(crate) fn size(&self) -> u64 {
        match self {
            Self::File(bytes) => bytes.len() as u64,
            Self::Directory(_) => 0,
            Self::Symlink(target) => target.len() as u64,
        }
    }
}

impl Node {
    /// Returns the bytes that count against the memory limit. Each hard link counts in full,
    /// because it becomes a separate output file.
    pub(super) fn footprint(&self) -> u64 {
        self.content.size() * self.links.max(1)
    }

    pub(super) fn touch(&mut self, now_ns: u64) {
        (self.modified_ns, self.changed_ns) = (now_ns, now_ns);
    }
}

impl Directory {
    /// Yields the cookie, name and inode of every entry whose cookie is at least `first`.
    pub(crate) fn list(&self, first: u64) -> impl Iterator<Item = (u64, &str, Inode)> {
        self.entries.range(first..).map(|(cookie, (name, inode))| (*cookie, name.as_str(), *inode))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn get(&self, name: &str) -> Option<Inode> {
        Some(self.entries.get(self.cookies.get(name)?)?.1)
    }

    pub(super) fn insert(&mut self, name: &str, inode: Inode) {
        self.cookies.insert(name.to_owned(), self.next_cookie);
        self.entries.insert(self.next_cookie, (name.to_owned(), inode));
        self.next_cookie += 1;
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<Inode> {
        Some(self.entries.remove(&self.cookies.remove(name)?)?.1)
    }
}
