//! Matrix products with weights that stay in their file's format (protocol.md §2.11).
//!
//! In f32, training widens the weights while it packs them, and then multiplies as usual. Inference
//! does the same for floating-point weights. With quantised weights, it also quantises the
//! activations and multiplies integers, which is two to three times as fast. In int8, all other
//! weights are quantised as they are read.

pub(super) mod activations;
#[cfg(target_arch = "x86_64")]
pub(super) mod amx;
pub(super) mod dispatch;
mod float_kernel;
pub(super) mod format;
mod integer_kernel;
pub(super) mod matrix;
pub(super) mod panels;
pub(super) mod reference;
pub(super) mod requantised;
#[cfg(test)]
mod tests;
mod unpack;
mod words;
