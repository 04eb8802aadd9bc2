//! How much memory this process may use.

#[cfg_attr(target_os = "linux", path = "memory/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "memory/other.rs")]
mod system;

/// One part in this many of the available memory is held in reserve.
const RESERVE_DIVISOR: u64 = 64;

/// Returns the size of the memory that this process may use in bytes, or 0 if it is unknown.
#[must_use]
pub fn total_bytes() -> u64 {
    system::total_bytes()
}

/// Returns the number of bytes of memory that can be allocated now, less a small reserve.
#[must_use]
pub fn free_bytes() -> u64 {
    system::free_bytes() / RESERVE_DIVISOR * (RESERVE_DIVISOR - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_but_not_all_memory_is_free() {
        assert!((1..total_bytes()).contains(&free_bytes()));
    }
}
