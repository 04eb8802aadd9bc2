//! Configures the allocator of a coordinator (docs/decisions/0065-resident-memory.md).

use std::{io, os::unix::process::CommandExt as _, process::Command};

/// The time in ms after which a coordinator returns unused memory to the system. Memory that it kept for
/// longer would stay resident at the size of the largest burst.
pub const PURGE_DELAY_MS: i32 = 100;

/// Re-executes this process without huge pages and with this purge delay in ms, of which -1 means never.
/// mimalloc reads its settings only at process start. Variables that the operator has set are kept. If
/// this fails, the process can continue, only with more memory.
///
/// # Errors
/// Fails if the executable cannot be re-executed.
pub fn configure_allocator(purge_delay_ms: i32) -> io::Result<()> {
    let settings = [("MIMALLOC_PURGE_DELAY", purge_delay_ms), ("MIMALLOC_ALLOW_THP", 0)];
    let unset = settings.into_iter().filter(|(name, _)| std::env::var_os(name).is_none());
    let unset: Vec<_> = unset.map(|(name, value)| (name, value.to_string())).collect();
    if unset.is_empty() {
        return Ok(());
    }
    // The executable's real path and name are used, because process listings would otherwise show
    // "exe".
    let mut args = std::env::args_os();
    let program_name = args.next().unwrap_or_default();
    Err(Command::new(std::env::current_exe()?).arg0(program_name).args(args).envs(unset).exec())
}
