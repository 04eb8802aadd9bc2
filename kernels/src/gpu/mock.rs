//! A mock CUDA driver with simulated GPUs, for machines that have none. It interprets the shipped
//! PTX on the CPU, checks every access to memory and counts the work (`cuda/host/`). This shows
//! that the kernels and the host code give correct results, but it measures no speed.

mod build;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::ComputeMode;
pub use build::build_mock_driver;
use build::library_name;

/// A private copy of the mock driver, through which a test injects faults and reads counters.
#[derive(Debug)]
pub struct MockDriver {
    directory: PathBuf,
}

/// A simulated GPU of a mock driver.
#[derive(Debug, Clone, Copy)]
pub struct MockGpu {
    /// The PCI bus, by which `nvidia-smi` would order the GPU.
    pub bus: u8,
    /// The compute capability, such as (8, 6).
    pub capability: (i32, i32),
    pub compute_mode: ComputeMode,
}

/// The totals of a mock driver at its last synchronisation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MockTraffic {
    pub uploaded_bytes: u64,
    pub downloaded_bytes: u64,
    pub allocations: u64,
    pub synchronisations: u64,
    /// The launches by the host, of which the launch of a whole graph is one.
    pub launches: u64,
    /// The changes to the arguments of a node in an instantiated graph.
    pub node_updates: u64,
}

/// The work of a kernel, summed over its launches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MockCounts {
    pub launches: u64,
    /// The executed PTX instructions, with 32 for each one of a warp however few lanes are active.
    pub instructions: u64,
    /// The sectors of global memory that each instruction of a warp reads. No cache is modelled.
    pub sectors_read: u64,
    pub sectors_written: u64,
    /// The extra wavefronts that accesses to shared memory need.
    pub bank_conflicts: u64,
}

impl MockCounts {
    pub const SECTOR_BYTES: u64 = 32;

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            launches: operation(self.launches, other.launches),
            instructions: operation(self.instructions, other.instructions),
            sectors_read: operation(self.sectors_read, other.sectors_read),
            sectors_written: operation(self.sectors_written, other.sectors_written),
            bank_conflicts: operation(self.bank_conflicts, other.bank_conflicts),
        }
    }
}

impl std::iter::Sum for MockCounts {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), |sum, next| sum.combine(next, |a, b| a + b))
    }
}

impl MockDriver {
    /// Puts a copy of the driver into `directory`. It is built only if `cache` does not have one of
    /// the present sources yet.
    ///
    /// # Errors
    /// Fails like [`build_mock_driver`].
    pub fn new(cache: &Path, directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        fs::copy(build::cached(cache)?, directory.join(library_name()))?;
        fs::write(directory.join("counters"), "")?;
        Ok(Self { directory: directory.to_owned() })
    }

    #[must_use]
    pub fn library(&self) -> PathBuf {
        self.directory.join(library_name())
    }

    /// Returns the directory that replaces `/proc/driver/nvidia/gpus` for the mock driver with this
    /// library. It exists only after [`Self::install`].
    #[must_use]
    pub fn gpu_directory(library: &Path) -> PathBuf {
        library.with_file_name("gpus")
    }

    /// Replaces the two default GPUs for processes that load the driver later. `gpus` are in the
    /// driver's default order, which is fastest first.
    ///
    /// # Errors
    /// Fails if the directory cannot be written.
    pub fn install(&self, gpus: &[MockGpu]) -> io::Result<()> {
        let (mut host, listing) = (String::new(), Self::gpu_directory(&self.library()));
        if listing.exists() {
            fs::remove_dir_all(&listing)?;
        }
        for &MockGpu { bus, capability: (major, minor), compute_mode } in gpus {
            let mode = match compute_mode {
                ComputeMode::Shared => 0,
                ComputeMode::Prohibited => 2,
                ComputeMode::Exclusive => 3,
            };
            host.push_str(&format!("{bus} {major} {minor} {mode}\n"));
            let directory = listing.join(format!("0000:{bus:02x}:00.0"));
            fs::create_dir_all(&directory)?;
            let uuid = format!("GPU-{bus:02x}000000-0000-0000-0000-000000000000");
            let information = format!("Model: mock {major}.{minor}\nGPU UUID: {uuid}\n");
            fs::write(directory.join("information"), information)?;
        }
        fs::write(self.directory.join("host"), host)
    }

    /// Whether any process has a context on the installed GPU on this bus. No process may be
    /// opening that GPU meanwhile.
    #[must_use]
    pub fn is_open(&self, bus: u8) -> bool {
        fs::File::open(self.directory.join(format!("context-{bus}")))
            .is_ok_and(|lock| lock.try_lock().is_err())
    }

    /// Sets the faults of all later calls, one on each line, as `cuda/host/driver/faults.h`
    /// describes. The empty text clears them.
    ///
    /// # Errors
    /// Fails if the directory cannot be written.
    pub fn inject(&self, fault: &str) -> io::Result<()> {
        fs::write(self.directory.join("fault"), fault)
    }

    /// Returns the driver's counters.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn traffic(&self) -> io::Result<MockTraffic> {
        let text = fs::read_to_string(self.directory.join("counters"))?;
        let [
            uploaded_bytes,
            downloaded_bytes,
            allocations,
            synchronisations,
            launches,
            node_updates,
        ] = numbers(text.lines().next().unwrap_or_default());
        Ok(MockTraffic {
            uploaded_bytes,
            downloaded_bytes,
            allocations,
            synchronisations,
            launches,
            node_updates,
        })
    }

    /// Returns the counts of every kernel that had run at the last synchronisation, by name.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn kernel_counts(&self) -> io::Result<BTreeMap<String, MockCounts>> {
        let text = fs::read_to_string(self.directory.join("counters"))?;
        let kernels = text.lines().skip(1).filter_map(|line| line.split_once(' '));
        let parsed = kernels.map(|(name, line)| {
            let [launches, instructions, sectors_read, sectors_written, bank_conflicts] =
                numbers(line);
            let counts = MockCounts {
                launches,
                instructions,
                sectors_read,
                sectors_written,
                bank_conflicts,
            };
            (name.to_owned(), counts)
        });
        Ok(parsed.collect())
    }

    /// Returns the counts of the kernels that `work` runs, by name. The device must have been
    /// synchronised before the call, and `work` must end with a synchronisation.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn count(&self, work: impl FnOnce()) -> io::Result<BTreeMap<String, MockCounts>> {
        let before = self.kernel_counts()?;
        work();
        let mut counts = self.kernel_counts()?;
        counts.retain(|name, after| {
            *after = after.combine(before.get(name).copied().unwrap_or_default(), |a, b| a - b);
            after.launches > 0
        });
        Ok(counts)
    }
}

fn numbers<const N: usize>(line: &str) -> [u64; N] {
    let mut numbers = line.split(' ').map(|number| number.parse().unwrap_or(0));
    std::array::from_fn(|_| numbers.next().unwrap_or(0))
}
