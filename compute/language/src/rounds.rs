//! Distributed training in DiLoCo rounds (protocol.md §2.8). In each round, every virtual worker
//! runs the inner optimiser for a [`segment`] from the same [`checkpoint`], and the outer optimiser
//! combines their [`delta`]s into the next checkpoint. Only an [`excerpt`] of each checkpoint is
//! kept after the job. Training on a single machine is one segment.

pub mod checkpoint;
pub mod delta;
pub mod excerpt;
pub mod merkle;
pub mod run;
pub mod schedule;
pub mod segment;
#[cfg(test)]
pub(crate) mod tests;
