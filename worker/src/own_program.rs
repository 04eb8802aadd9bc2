//! Names the executable from which the worker starts its helper processes.

/// The path under which a process finds its own executable, even after an upgrade has replaced it.
pub(crate) const PATH: &str = "/proc/self/exe";
