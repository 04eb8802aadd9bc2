//! The memory and the threads with which a model runs on this machine.

use super::memory;
use matrixai_client::{Result, training::language::Pretrained};
use matrixai_kernels::exact::{InstructionSet, ThreadPool};
use std::{fs, path::Path};

/// The maximum number of tokens in one forward pass. Activation memory grows with this number.
pub(super) const BATCH_TOKENS: usize = 256;

/// Returns a thread pool, by default with one thread per CPU core.
pub(crate) fn thread_pool(threads: Option<u16>) -> ThreadPool {
    let threads = threads
        .map_or_else(|| std::thread::available_parallelism().map_or(1, usize::from), usize::from);
    ThreadPool::new(InstructionSet::fastest(), threads)
}

/// Fails unless the model's weights fit into free memory, and returns their size in bytes.
///
/// The weight files are mapped, so a larger model would not be killed. But every token reads all
/// weights, which would then come from the disk each time.
pub(super) fn check_weights_fit(saved: &Pretrained) -> Result<u64> {
    let name = saved.name();
    let bytes = local_weight_bytes(Path::new(&name)).unwrap_or_else(|| {
        // The size of a model on the Hub is estimated from the smallest format that its files can
        // have. Q4_0 takes 18 bytes for 32 weights, and BF16 takes 64.
        let block_bytes = if name.ends_with(".gguf") { 18 } else { 64 };
        saved.decoder().parameters() / 32 * block_bytes
    });
    memory::check_memory(bytes, "use a smaller model, or a quantised GGUF file")?;
    Ok(bytes)
}

/// Returns the size of a GGUF file, or of the safetensors files in a model's directory.
fn local_weight_bytes(path: &Path) -> Option<u64> {
    let found = fs::metadata(path).ok()?;
    if found.is_file() {
        return Some(found.len());
    }
    let sizes = fs::read_dir(path).ok()?.flatten().filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let is_weights = name.starts_with("model") && name.ends_with(".safetensors");
        fs::metadata(entry.path()).ok().filter(|_| is_weights).map(|found| found.len())
    });
    Some(sizes.sum())
}
