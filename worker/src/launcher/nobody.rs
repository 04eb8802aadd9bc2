//! Determines whether programs can run as `nobody` instead of as the worker's user. The worker must
//! be root, and `nobody` must be mapped in its user namespace (user_namespaces(7)), which is not so
//! if only one ID is mapped.

use super::NOBODY;
use rustix::process::geteuid;
use std::fs;

/// Whether this process can switch to the unprivileged user `nobody`.
pub(crate) fn is_available() -> bool {
    let read_proc =
        |file: &str| fs::read_to_string(format!("/proc/self/{file}")).unwrap_or_default();
    geteuid().is_root()
        && is_mapped(&read_proc("uid_map"))
        && is_mapped(&read_proc("gid_map"))
        && read_proc("setgroups").trim() != "deny"
}

/// Whether an ID map (`INSIDE OUTSIDE COUNT` per line) includes `nobody`. An unreadable map is
/// assumed to include it.
fn is_mapped(map: &str) -> bool {
    let has = |line: &str| {
        let mut numbers = line.split_whitespace().map(|number| number.parse::<u64>().unwrap_or(0));
        let (first, count) = (numbers.next().unwrap_or(0), numbers.nth(1).unwrap_or(0));
        (first..first + count).contains(&u64::from(NOBODY))
    };
    map.trim().is_empty() || map.lines().any(has)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_is_available_only_if_mapped() {
        assert!(is_mapped("         0          0 4294967295\n"));
        assert!(is_mapped("0 1000 1\n1 100000 65536\n"));
        assert!(!is_mapped("         0       1000          1\n") && !is_mapped("0 100000 65534\n"));
    }
}
