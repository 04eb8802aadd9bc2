//! Checks that a model fits into the free memory of this machine.

use indicatif::HumanBytes;
use matrixai_client::{Error, ErrorKind, Result};
use matrixai_protocol::language::Decoder;

/// Estimates the memory that merging an adapter needs: the merged file in f32, and one matrix with
/// its change. The base model is read once from its mapped files, whose pages can be reclaimed.
pub(super) fn merge_bytes(decoder: &Decoder) -> u64 {
    let matrices = decoder.projections().iter().map(|projection| decoder.dims(*projection));
    let sizes = matrices.map(|(inputs, outputs)| u64::from(inputs) * u64::from(outputs));
    let largest = sizes.fold(u64::from(decoder.vocabulary) * u64::from(decoder.width), u64::max);
    4 * (decoder.parameters() + 2 * largest)
}

/// Fails early if `bytes` exceeds the free memory, rather than being killed by the OOM killer
/// later. `advice` tells the user how to reduce memory use.
pub(super) fn check_memory(bytes: u64, advice: &str) -> Result<()> {
    match matrixai_worker::free_bytes() {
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
