//! Reads the memory limit that cgroups (v1 or v2) impose on this process. A service's or
//! container's limit is set on its own cgroup or on an ancestor.

use std::{fs, path::Path};

/// The cgroup mount point.
pub(super) const ROOT: &str = "/sys/fs/cgroup";

/// The names of the memory control files in one cgroup version.
struct Files {
    limit: &'static str,
    used: &'static str,
    /// The `memory.stat` key for inactive page cache, which the kernel can reclaim.
    reclaimable: &'static str,
}

const V1: Files = Files {
    limit: "memory.limit_in_bytes",
    used: "memory.usage_in_bytes",
    reclaimable: "total_inactive_file ",
};
const V2: Files =
    Files { limit: "memory.max", used: "memory.current", reclaimable: "inactive_file " };

/// The memory limit of this process and the unused part of it, in bytes. Both are `None` if there
/// is no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Memory {
    pub(super) limit: Option<u64>,
    pub(super) free: Option<u64>,
}

impl Memory {
    /// Reads the tightest limits among the process's cgroups. `own` is the contents of
    /// `/proc/self/cgroup`.
    pub(super) fn read(root: &Path, own: &str) -> Self {
        let group = |limits: &str| {
            let mut groups = own.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
            groups
                .find(|(names, _)| names.split(',').any(|name| name == limits))
                .map(|(_, path)| path)
        };
        let (root, files, path) = match group("memory") {
            Some(path) => (root.join("memory"), V1, path),
            None => (root.to_owned(), V2, group("").unwrap_or_default()),
        };
        let mut memory = Self::default();
        // In a container the path may be the host's, in which case only the root of the hierarchy
        // exists.
        for dir in root
            .join(path.trim_start_matches('/'))
            .ancestors()
            .take_while(|dir| dir.starts_with(&root))
        {
            let read_file = |file: &str| fs::read_to_string(dir.join(file)).unwrap_or_default();
            let number = |text: &str| text.trim().parse::<u64>().ok();
            // The cgroup's memory limit file contains "max" if there is no limit.
            let Some(limit) = number(&read_file(files.limit)) else { continue };
            let reclaimable = read_file("memory.stat")
                .lines()
                .find_map(|line| number(line.strip_prefix(files.reclaimable)?));
            let used = number(&read_file(files.used))
                .unwrap_or(0)
                .saturating_sub(reclaimable.unwrap_or(0));
            let minimum =
                |known: Option<u64>, here: u64| Some(known.map_or(here, |known| known.min(here)));
            memory = Self {
                limit: minimum(memory.limit, limit),
                free: minimum(memory.free, limit.saturating_sub(used)),
            };
        }
        memory
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn system(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        root
    }

    #[test]
    fn the_smallest_limit_on_the_way_up_holds() {
        let root = system(&[
            ("system.slice/memory.max", "4000"),
            ("system.slice/memory.current", "3500"),
            ("system.slice/w.service/memory.max", "2000"),
            ("system.slice/w.service/memory.current", "900"),
            ("system.slice/w.service/memory.stat", "anon 1\ninactive_file 100"),
        ]);
        let found = Memory::read(root.path(), "0::/system.slice/w.service\n");
        assert_eq!(found, Memory { limit: Some(2_000), free: Some(500) });
        assert_eq!(Memory::read(root.path(), "0::/elsewhere\n"), Memory::default());

        let first = system(&[
            ("memory/docker/a/memory.limit_in_bytes", "700"),
            ("memory/memory.limit_in_bytes", "900"),
        ]);
        let own = "4:memory:/docker/a\n2:cpu:/b\n0::/\n";
        assert_eq!(Memory::read(first.path(), own).limit, Some(700));
        let own = "4:memory:/host/path\n";
        assert_eq!(
            Memory::read(first.path(), own).limit,
            Some(900),
            "a container sees its own group as the root"
        );
    }
}
