//! Stops the allocator from using huge pages, which add a quarter to the resident memory
//! (docs/decisions/0065-resident-memory.md), and from returning freed memory to the system. While a snapshot is encoded,
//! modified pages are copied on write and freed afterwards. If the allocator returned them, the
//! next snapshot would pay a page fault and zeroing for each, which would dominate the latency of
//! the first entry after a view is taken (docs/decisions/0002-snapshots.md).

use std::{hint::black_box, io, os::unix::process::CommandExt as _, process::Command, thread};

/// The environment variables that disable purging and huge pages in mimalloc, which reads them once at
/// process start.
const SETTINGS: [(&str, &str); 2] = [("MIMALLOC_PURGE_DELAY", "-1"), ("MIMALLOC_ALLOW_THP", "0")];
/// The size of each allocation when memory is reserved, in bytes.
const BLOCK: usize = 1 << 20;
/// The size of a virtual memory page in bytes, used as the stride that touches every page of an
/// allocation.
const PAGE: usize = 4 << 10;

/// Re-executes this process with those of the allocator's settings that the operator has not set. If
/// this fails, the process can continue, only more slowly and with more memory.
///
/// # Errors
/// Fails if the executable cannot be re-executed.
pub fn configure_allocator() -> io::Result<()> {
    let unset = SETTINGS.into_iter().filter(|(name, _)| std::env::var_os(name).is_none());
    let unset: Vec<_> = unset.collect();
    if unset.is_empty() {
        return Ok(());
    }
    // The executable's real path and name are used, because process listings would otherwise show
    // "exe".
    let mut args = std::env::args_os();
    let program_name = args.next().unwrap_or_default();
    Err(Command::new(std::env::current_exe()?).arg0(program_name).args(args).envs(unset).exec())
}

/// Allocates, touches and frees `bytes` bytes on a background thread, so that the memory is already
/// mapped for the first snapshot.
pub fn reserve(bytes: u64) {
    let blocks = usize::try_from(bytes).unwrap_or(usize::MAX) / BLOCK;
    let touched = || {
        let mut block = vec![0u8; BLOCK];
        block.iter_mut().step_by(PAGE).for_each(|byte| *byte = 1);
        black_box(block)
    };
    let reserve = move || drop((0..blocks).map(|_| touched()).collect::<Vec<_>>());
    // If the thread cannot start, the only cost is a slightly slower first snapshot.
    let _ = thread::Builder::new().name("memory".to_owned()).spawn(reserve);
}
