//! The inode table: the lifetime of nodes, the contents of files and the accounting of space.

use std::collections::{BTreeMap, TryReserveError};
use std::sync::Arc;

use super::node::{Content, Directory, FileType, Inode, Node, ROOT};
use crate::failure::{CallResult, Errno, ensure};
use crate::fuel::Meter;
use crate::limits::MEMORY_BYTES_MAX;

pub(crate) struct FileSystem {
    nodes: BTreeMap<Inode, Node>,
    next_inode: u64,
    pub(super) entries: usize,
    /// The sum of the nodes' footprints.
    used_bytes: u64,
    capacity_bytes: u64,
    pub(super) now_ns: u64,
}

impl FileSystem {
    pub(super) fn new(now_ns: u64) -> Self {
        let mut fs = Self {
            nodes: BTreeMap::new(),
            next_inode: ROOT.0,
            entries: 0,
            used_bytes: 0,
            capacity_bytes: u64::MAX,
            now_ns,
        };
        fs.allocate(Content::empty_directory());
        fs
    }

    /// Sets the time and the space for the next host call. Both change while the guest computes.
    pub(crate) fn begin_call(&mut self, now_ns: u64, capacity_bytes: u64) {
        (self.now_ns, self.capacity_bytes) = (now_ns, capacity_bytes);
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes
    }

    pub(crate) fn node(&self, inode: Inode) -> Result<&Node, Errno> {
        self.nodes.get(&inode).ok_or(Errno::Noent)
    }

    pub(crate) fn file_type(&self, inode: Inode) -> Result<FileType, Errno> {
        Ok(self.node(inode)?.content.file_type())
    }

    pub(crate) fn directory(&self, inode: Inode) -> Result<&Directory, Errno> {
        match &self.node(inode)?.content {
            Content::Directory(directory) => Ok(directory),
            Content::File(_) | Content::Symlink(_) => Err(Errno::Notdir),
        }
    }

    pub(crate) fn file(&self, inode: Inode) -> Result<&[u8], Errno> {
        match &self.node(inode)?.content {
            Content::File(bytes) => Ok(bytes),
            Content::Directory(_) | Content::Symlink(_) => Err(Errno::Isdir),
        }
    }

    /// Truncates or zero-extends a file to `size` bytes, and returns its contents for writing.
    pub(crate) fn resize(
        &mut self,
        inode: Inode,
        size: u64,
        meter: &mut Meter<'_>,
    ) -> CallResult<&mut [u8]> {
        ensure(size <= MEMORY_BYTES_MAX, Errno::Fbig)?;
        let old_size = self.file(inode)?.len() as u64;
        let (growth, copies) = (size.saturating_sub(old_size), self.node(inode)?.links.max(1));
        self.check_space(growth * copies)?;
        meter.charge_bytes(growth)?;
        self.used_bytes = self.used_bytes - old_size * copies + size * copies;
        let node = self.nodes.get_mut(&inode).ok_or(Errno::Noent)?;
        node.touch(self.now_ns);
        let Content::File(bytes) = &mut node.content else { return Err(Errno::Isdir.into()) };
        Ok(resize_buffer(bytes, size as usize)?)
    }

    pub(crate) fn set_times(
        &mut self,
        inode: Inode,
        accessed_ns: Option<u64>,
        modified_ns: Option<u64>,
    ) {
        let now_ns = self.now_ns;
        self.update(inode, |node| {
            node.accessed_ns = accessed_ns.unwrap_or(node.accessed_ns);
            node.modified_ns = modified_ns.unwrap_or(node.modified_ns);
            node.changed_ns = now_ns;
        });
    }

    pub(crate) fn open(&mut self, inode: Inode) {
        self.update(inode, |node| node.descriptors += 1);
    }

    pub(crate) fn close(&mut self, inode: Inode) {
        self.update(inode, |node| node.descriptors -= 1);
    }

    pub(super) fn check_space(&self, bytes: u64) -> Result<(), Errno> {
        ensure(bytes <= self.capacity_bytes.saturating_sub(self.used_bytes), Errno::Nospc)
    }

    pub(super) fn directory_mut(&mut self, inode: Inode) -> Result<&mut Directory, Errno> {
        match self.nodes.get_mut(&inode).map(|node| &mut node.content) {
            Some(Content::Directory(directory)) => Ok(directory),
            _ => Err(Errno::Notdir),
        }
    }

    /// Creates a node with one link, which the caller enters into a directory.
    pub(super) fn allocate(&mut self, content: Content) -> Inode {
        let inode = Inode(self.next_inode);
        self.next_inode += 1;
        let [accessed_ns, modified_ns, changed_ns] = [self.now_ns; 3];
        let node = Node { content, links: 1, descriptors: 0, accessed_ns, modified_ns, changed_ns };
        self.used_bytes += node.footprint();
        self.nodes.insert(inode, node);
        inode
    }

    /// Changes a node, updates the used space, and frees the node if nothing refers to it.
    pub(super) fn update(&mut self, inode: Inode, change: impl FnOnce(&mut Node)) {
        let Some(node) = self.nodes.get_mut(&inode) else { return };
        self.used_bytes -= node.footprint();
        change(node);
        if node.links == 0 && node.descriptors == 0 {
            self.nodes.remove(&inode);
        } else {
            self.used_bytes += node.footprint();
        }
    }
}

/// Resizes a copy-on-write buffer with fallible allocations. Its capacity stays within twice its
/// size, or a guest could exhaust the host by growing and truncating one file after another.
fn resize_buffer(shared: &mut Arc<Vec<u8>>, size: usize) -> Result<&mut [u8], TryReserveError> {
    if Arc::get_mut(shared).is_none() || size < shared.capacity() / 2 {
        let mut copy = Vec::new();
        copy.try_reserve_exact(size)?;
        copy.extend_from_slice(&shared[..size.min(shared.len())]);
        *shared = Arc::new(copy);
    }
    let bytes = Arc::make_mut(shared);
    if size > bytes.capacity() {
        bytes.try_reserve_exact(size - bytes.len() + size / 2)?;
    }
    bytes.resize(size, 0);
    Ok(bytes)
}
