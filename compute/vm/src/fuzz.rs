//! Makes seeded random host calls, which must neither panic nor corrupt the file system.

use std::collections::BTreeSet;

use crate::call::{Call, Process};
use crate::files::{Entry, Files};
use crate::fs::inodes::FileSystem;
use crate::fuel::{Meter, SLICE};
use crate::imports::{Arguments, IMPORTS};
use crate::limits::{DESCRIPTORS_MAX, Limits};
use crate::rights;
use crate::wasi::fd::fd_close;

const MEMORY_BYTES: u64 = 4096;
const FILE_BYTES: u64 = 2000;
const PATHS: [&str; 14] =
    ["a", "b", "c", "a", "a/b", "b/a", "a/b/c", "a/", ".", "..", "a/../b", "/a", "", "é//."];
/// The memory holds small integers below this address, and one path in every 16 bytes above it.
const PATHS_ADDRESS: usize = 2048;
const EXTREMES: [u64; 8] =
    [MEMORY_BYTES - 1, MEMORY_BYTES, 1 << 24, 1 << 31, (1 << 32) - 1, (1 << 63) - 1, 1 << 63, !0];

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % bound
    }

    /// Draws mostly plausible arguments, since uniform ones would all fail the first check. In a
    /// pattern, `d` is a directory, `f` a descriptor, `p` a path, `r` rights and `s` a small
    /// number.
    fn arguments(&mut self, name: &str) -> Arguments {
        let pattern = match name {
            "path_open" => "dspsrrs",
            "path_link" => "dspdp",
            "path_rename" => "dpdp",
            "path_symlink" => "pdp",
            _ if name.starts_with("path_filestat") => "dsp",
            _ if name.starts_with("path") => "dp",
            _ if name.starts_with("matmul") => "...ssss",
            _ => "f",
        };
        let mut values = Vec::new();
        for kind in pattern.chars().chain(['.'; 9]) {
            let path = self.below(PATHS.len());
            match kind {
                'd' => values.push(3 + self.below(2) * self.below(3)),
                'f' => values.push(self.below(8)),
                'p' => values.extend([PATHS_ADDRESS + 16 * path, PATHS[path].len()]),
                'r' => values.push([rights::ALL, rights::DIRECTORY][self.below(2)] as usize),
                's' => values.push(self.below(10)),
                _ => values.push([self.below(5), 8 * self.below(200)][self.below(2)]),
            }
        }
        std::array::from_fn(|index| {
            *EXTREMES.get(self.below(100)).unwrap_or(&(values[index] as u64))
        })
    }
}

#[test]
fn random_host_calls_keep_the_file_system_consistent() {
    let mut never_succeeded: BTreeSet<_> = IMPORTS.iter().map(|import| import.name).collect();
    for seed in 0..400 {
        let mut random = Random(seed);
        let mut initial = [0; MEMORY_BYTES as usize];
        for byte in initial.iter_mut().step_by(4) {
            *byte = [random.below(3), random.below(256)][random.below(2)] as u8;
        }
        for (path, slot) in PATHS.iter().zip(initial[PATHS_ADDRESS..].chunks_mut(16)) {
            slot[..path.len()].copy_from_slice(path.as_bytes());
        }
        let limits =
            Limits { fuel: u64::MAX, memory_bytes: MEMORY_BYTES + FILE_BYTES, output_bytes: 500 };
        let mut process = Process::new([0; 32], Files::default(), limits);
        (process.args, process.stdin) = (vec!["name".into(), String::new()], vec![7; 300]);
        let proceed = &mut || true;
        let mut meter = Meter::new(limits.fuel, SLICE, proceed);
        for _ in 0..2000 {
            let import = &IMPORTS[random.below(IMPORTS.len())];
            // Losing the root directory early would make most later calls fail.
            let can_lose_root =
                matches!(import.name, "fd_close" | "fd_renumber" | "fd_fdstat_set_rights");
            let arguments = random.arguments(import.name);
            if can_lose_root && arguments[..2].contains(&3) && seed % 10 != 0 {
                continue;
            }
            let mut memory = initial.to_vec();
            let call = &mut Call::new(&mut memory, &mut process, &mut meter);
            if import.invoke(call, arguments) == Ok(0) {
                never_succeeded.remove(import.name);
            }
            assert!(process.fs.used_bytes() <= FILE_BYTES, "seed {seed}");
            assert!(process.stdout.len() <= 500, "seed {seed}");
        }
        for fd in 0..DESCRIPTORS_MAX as u32 {
            let _ = fd_close(&mut Call::new(&mut [], &mut process, &mut meter), fd);
        }
        let files = process.fs.to_files();
        let sizes = files.entries.values().map(|entry| match entry {
            Entry::File(bytes) => bytes.len() as u64,
            Entry::Symlink(target) => target.len() as u64,
            Entry::Directory => 0,
        });
        assert_eq!(sizes.sum::<u64>(), process.fs.used_bytes(), "seed {seed}");
        assert_eq!(FileSystem::from_files(files.clone(), 0).to_files(), files, "seed {seed}");
    }
    assert_eq!(
        Vec::from_iter(never_succeeded),
        ["proc_exit", "proc_raise", "sock_accept", "sock_recv", "sock_send", "sock_shutdown"]
    );
}
