//! MLP training as pure computation: the dataset, the model, one virtual worker's round (a
//! *segment*), the reduction of all deltas into the next checkpoint, and the recomputation of a
//! whole proof (protocol.md §2.2–2.4, §5.2).
//!
//! The result must be bit-identical regardless of which machines did which share, so everything
//! here is a function of the spec, the job's id, the beacon and the data. By design, the crate has
//! no networking, files, clocks, threads, randomness of its own, fused or reordered float
//! operations, or C library functions. Speed comes from vectorising over *different* outputs (see
//! `math/gemm.rs`), never from reordering a sum.
#![forbid(unsafe_code)]

mod context;
pub mod dataset;
pub mod init;
pub mod math;
pub mod model;
pub mod reduce;
pub mod segment;
pub mod throttle;
pub mod verify;
pub mod weights;

pub use context::Context;
