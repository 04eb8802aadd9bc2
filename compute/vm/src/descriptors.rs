//! The guest's table of file descriptors.

use crate::failure::{Errno, ensure};
use crate::fs::node::{Inode, ROOT};
use crate::limits::DESCRIPTORS_MAX;
use crate::rights;

/// The only bit of WASI's `fdflags` that has an effect, since nothing blocks or is cached.
pub(crate) const APPEND: u32 = 1;
/// All the bits of WASI's `fdflags`.
pub(crate) const FD_FLAGS: u32 = 0x1f;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Stdin,
    Stdout,
    Stderr,
    Node(Inode),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Descriptor {
    pub(crate) target: Target,
    pub(crate) position: u64,
    pub(crate) flags: u32,
    pub(crate) rights: u64,
    /// The most rights that a descriptor can have if it is opened through this one.
    pub(crate) inheriting: u64,
    pub(crate) is_preopened: bool,
}

pub(crate) struct Descriptors(Vec<Option<Descriptor>>);

impl Descriptor {
    pub(crate) fn new(target: Target, rights: u64, inheriting: u64) -> Self {
        Self { target, position: 0, flags: 0, rights, inheriting, is_preopened: false }
    }

    pub(crate) fn require(&self, rights: u64) -> Result<(), Errno> {
        ensure(self.rights & rights == rights, Errno::Notcapable)
    }

    pub(crate) fn inode(&self) -> Option<Inode> {
        if let Target::Node(inode) = self.target { Some(inode) } else { None }
    }
}

impl Descriptors {
    /// Creates a table with the standard streams, and the root directory as descriptor 3.
    pub(crate) fn standard() -> Self {
        let stream = |target, right| Some(Descriptor::new(target, rights::STREAM | right, 0));
        let root = Descriptor::new(Target::Node(ROOT), rights::DIRECTORY, rights::ALL);
        let mut slots = vec![
            stream(Target::Stdin, rights::FD_READ),
            stream(Target::Stdout, rights::FD_WRITE),
            stream(Target::Stderr, rights::FD_WRITE),
            Some(Descriptor { is_preopened: true, ..root }),
        ];
        slots.resize(DESCRIPTORS_MAX, None);
        Self(slots)
    }

    pub(crate) fn get(&mut self, fd: u32) -> Result<&mut Descriptor, Errno> {
        self.slot(fd)?.as_mut().ok_or(Errno::Badf)
    }

    /// Returns the node of a descriptor that has these rights and is not a stream.
    pub(crate) fn inode(&mut self, fd: u32, rights: u64) -> Result<Inode, Errno> {
        let descriptor = self.get(fd)?;
        let inode = descriptor.inode().ok_or(Errno::Spipe)?;
        descriptor.require(rights)?;
        Ok(inode)
    }

    pub(crate) fn lowest_free(&self) -> Result<u32, Errno> {
        Ok(self.0.iter().position(Option::is_none).ok_or(Errno::Mfile)? as u32)
    }

    pub(crate) fn slot(&mut self, fd: u32) -> Result<&mut Option<Descriptor>, Errno> {
        self.0.get_mut(fd as usize).ok_or(Errno::Badf)
    }
}
