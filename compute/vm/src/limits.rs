//! The limits on a guest's resources. A guest can observe them, so they are part of the semantics.

/// The maximum size of a module.
pub const MODULE_BYTES_MAX: u64 = 32 << 20;
/// The maximum of [`Limits::memory_bytes`], which is the address space of 32-bit WebAssembly.
pub const MEMORY_BYTES_MAX: u64 = 4 << 30;
/// The maximum number of entries in all directories together.
pub const ENTRIES_MAX: usize = 1 << 16;
/// The maximum length of a path argument, of a link's target and of an entry's path from the root.
pub const PATH_BYTES_MAX: usize = 1024;

pub(crate) const NAME_BYTES_MAX: usize = 255;
/// The maximum number of symbolic links that one path resolution follows.
pub(crate) const SYMLINKS_MAX: usize = 40;
pub(crate) const DESCRIPTORS_MAX: usize = 1024;
/// The maximum number of buffers in a read or write, and of subscriptions in a poll.
pub(crate) const VECTOR_MAX: u32 = 1024;
pub(crate) const DIMENSION_MAX: usize = 1 << 24;

pub(crate) const CALL_DEPTH_MAX: usize = 100_000;
pub(crate) const STACK_BYTES_MAX: usize = 16 << 20;
pub(crate) const TABLES_MAX: usize = 4;
pub(crate) const TABLE_ELEMENTS_MAX: usize = 1 << 20;
/// A call or branch of two bytes copies all the values of its type, so wide types would let a small
/// module expand into a very large amount of compiled code.
pub(crate) const PARAMETERS_MAX: usize = 64;
pub(crate) const RESULTS_MAX: usize = 16;
/// The maximum number of local variables in all functions together. A few bytes can declare
/// thousands of them, and each takes time to compile.
pub(crate) const LOCALS_MAX: usize = 1 << 24;

/// The limits that the caller chooses for one execution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The fuel that the program may use.
    pub fuel: u64,
    /// The size of linear memory and files together. It is capped at [`MEMORY_BYTES_MAX`].
    pub memory_bytes: u64,
    /// The size of each of standard output and standard error. A program that prints more traps.
    pub output_bytes: u64,
}
