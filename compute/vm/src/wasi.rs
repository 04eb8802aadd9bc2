//! The functions of WASI preview 1. Each has the name and the parameters of its WebAssembly import.
//! A parameter named `result` is the address at which the function stores its result.
#![expect(clippy::too_many_arguments, reason = "WASI defines the signatures")]

pub(crate) mod clock;
pub(crate) mod fd;
pub(crate) mod io;
pub(crate) mod metadata;
pub(crate) mod path;
pub(crate) mod process;
pub(crate) mod socket;
