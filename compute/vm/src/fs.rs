//! The in-memory file system of a running guest.

pub(crate) mod inodes;
mod namespace;
pub(crate) mod node;
pub(crate) mod resolve;
mod snapshot;
