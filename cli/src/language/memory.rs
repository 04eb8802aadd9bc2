//! Checks that a model fits into the free memory of this machine.

use indicatif::HumanBytes;
use matrixai_client::{Error, ErrorKind, Result};

/// Returns whether `bytes` fit into the free memory, as far as that is known.
pub(super) fn fits(bytes: u64) -> bool {
    check_memory(bytes, "").is_ok()
}

/// Fails early if `bytes` exceeds the free memory, rather than being killed by the OOM killer
/// later. `advice` tells the user how to reduce memory use.
pub(super) fn check_memory(bytes: u64, advice: &str) -> Result<()> {
    match matrixai_platform::memory::free_bytes() {
        // A value of zero means that the operating system does not report free memory.
        free if free == 0 || bytes <= free => Ok(()),
        free => {
            let (bytes, free) = (HumanBytes(bytes), HumanBytes(free));
            Err(Error::new(
                ErrorKind::Local,
                format!("this needs about {bytes} of memory, but only {free} are free: {advice}"),
            )
            .named("memory"))
        }
    }
}
