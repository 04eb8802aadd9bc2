//! The MatrixAI Virtual Machine runs WASI preview 1 programs with the same result and the same fuel
//! on every host (docs/reference/virtual-machine.md).
//!
//! An [`Execution`] is a pure function of a [`Module`] and an [`Invocation`]. This crate uses none
//! of the host's files, clocks, network or threads. Every outcome that depends on the host is an
//! [`Interrupted`], which the guest cannot observe.

#[cfg(not(all(target_pointer_width = "64", target_endian = "little")))]
compile_error!("The virtual machine is deterministic only on 64-bit little-endian hosts.");

mod call;
mod descriptors;
mod ending;
mod failure;
mod files;
mod fs;
mod fuel;
mod host;
mod imports;
mod instrument;
mod limits;
mod machine;
mod matrix;
mod memory;
mod module;
mod rights;
mod wasi;

#[cfg(test)]
mod fuzz;

pub use ending::{Ending, Interrupted, TrapKind};
pub use files::{FileError, Files};
pub use limits::{ENTRIES_MAX, Limits, MEMORY_BYTES_MAX, MODULE_BYTES_MAX, PATH_BYTES_MAX};
pub use machine::{Execution, Invocation, run};
pub use module::{Module, ModuleError};

/// The version of the semantics and the fuel schedule. Any change that can alter an [`Execution`]
/// or the set of accepted modules needs a new version.
pub const VERSION: u32 = 1;
