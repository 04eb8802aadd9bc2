//! States that programs can run here. The settings need this fact, and the rest of this module needs them.

/// Whether workers on this operating system can run native programs and containers.
pub const RUNS_PROGRAMS: bool = true;
