//! The cost per element of the CPU's operators, in matrix product operations. The costs are reported
//! to the throttle, and decide whether an operator is worth dividing among threads.

/// The cost of copies and additions.
pub(super) const LIGHT: usize = 24;
/// The cost of non-linear functions.
pub(super) const HEAVY: usize = 80;
