//! The memory of a Linux machine, within the limits of this process's cgroups.

#[path = "cgroup.rs"]
mod cgroup;

use std::{fs, path::Path};

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Returns a field of `/proc/meminfo` in bytes.
fn meminfo_bytes(meminfo: &str, name: &str) -> Option<u64> {
    let rest = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    rest.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the memory limit and free memory of this process's cgroups.
fn cgroup_memory() -> cgroup::Memory {
    cgroup::Memory::read(Path::new(cgroup::ROOT), &read("/proc/self/cgroup"))
}

pub(super) fn total_bytes() -> u64 {
    ram_bytes(&read("/proc/meminfo"), cgroup_memory())
}

pub(super) fn free_bytes() -> u64 {
    usable_free_bytes(
        &read("/proc/meminfo"),
        read("/proc/sys/vm/overcommit_memory").trim() == "2",
        cgroup_memory(),
    )
}

/// Returns the usable free memory of the machine and of the process's cgroup. `strict` means that
/// the kernel does not overcommit.
fn usable_free_bytes(meminfo: &str, strict: bool, group: cgroup::Memory) -> u64 {
    let of = |name: &str| meminfo_bytes(meminfo, name).unwrap_or(0);
    let uncommitted = of("CommitLimit").saturating_sub(of("Committed_AS"));
    of("MemAvailable")
        .min(if strict { uncommitted } else { u64::MAX })
        .min(group.free.unwrap_or(u64::MAX))
}

/// Returns the machine's total memory, or the cgroup's limit if that is lower.
fn ram_bytes(meminfo: &str, group: cgroup::Memory) -> u64 {
    meminfo_bytes(meminfo, "MemTotal").unwrap_or(0).min(group.limit.unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_has_no_more_memory_than_its_limit() {
        let meminfo = "MemTotal:       131981020 kB\nMemFree: 1 kB\n";
        let of = |maximum: Option<u64>| cgroup::Memory { limit: maximum, free: None };
        assert_eq!(ram_bytes(meminfo, of(None)), 131_981_020 * 1024);
        assert_eq!(ram_bytes(meminfo, of(Some(1 << 30))), 1 << 30);
        assert_eq!(ram_bytes("", of(Some(1 << 30))), 0);
    }

    #[test]
    fn free_memory_respects_overcommit_and_cgroup_limits() {
        let meminfo = "MemTotal: 4096 kB\nMemAvailable:  2048 kB\nCommitLimit: 1536 \
                       kB\nCommitted_AS: 512 kB\n";
        let of = |free: Option<u64>| cgroup::Memory { limit: None, free };
        assert_eq!(usable_free_bytes(meminfo, false, of(None)), 2048 << 10);
        assert_eq!(usable_free_bytes(meminfo, true, of(None)), 1024 << 10);
        assert_eq!(usable_free_bytes(meminfo, false, of(Some(512 << 10))), 512 << 10);
        assert_eq!(usable_free_bytes("", false, of(None)), 0);
    }
}
