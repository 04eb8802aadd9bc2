//! Language model training as pure computation (protocol.md §2.8): a bit-reproducible transformer,
//! its tokenized dataset, and the two ways in which untrusted machines train it together: step by
//! step (§2.10), or in DiLoCo rounds. Preference tuning and reinforcement learning (§2.13) are further
//! objectives of the first way.
//!
//! By design, the crate has no networking, files, clocks, tokenizers or randomness of its own.
//! Threads and SIMD come from the kernels crate and do not affect the results.
#![forbid(unsafe_code)]

pub mod objective;
pub mod rounds;
pub mod steps;
pub mod tokens;
pub mod transformer;
pub mod tree;
