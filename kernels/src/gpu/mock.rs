//! A mock CUDA driver with simulated GPUs, for machines that have none. It compiles the kernels'
//! own source for the CPU with the machine's C++ compiler (`cuda/host/`). This shows that the
//! kernels and the host code agree and give correct results, but says nothing about speed or real
//! hardware.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::{fs, io};

use matrixai_protocol::sha256;

use super::ComputeMode;

macro_rules! files {
    ($($name:literal),* $(,)?) => { [$(($name, include_str!(concat!("../../cuda/", $name)))),*] };
}

const FILES: [(&str, &str); 32] = files![
    "common.cuh",
    "digest.cuh",
    "exact.cu",
    "exact/attention.cuh",
    "exact/decoding.cuh",
    "exact/heads.cuh",
    "exact/optimiser.cuh",
    "exact/product.cuh",
    "exact/quantised.cuh",
    "exact/real.cuh",
    "exact/rows.cuh",
    "exact/sums.cuh",
    "exact/weights.cuh",
    "fgemm.cu",
    "fill.cu",
    "igemm.cu",
    "instructions.cuh",
    "memwalk.cu",
    "mma.cuh",
    "peak.cu",
    "qmlp.cu",
    "simt.cuh",
    "tile.cuh",
    "host/driver.cpp",
    "host/driver.h",
    "host/exact.cpp",
    "host/fibers.cpp",
    "host/kernels.cpp",
    "host/memory.cpp",
    "host/memory.h",
    "host/shim.h",
    "host/flags",
];

const LIBRARY: &str = "libcuda_mock.so";
/// The instrumentation of the kernels, whose hooks are in `host/memory.cpp`.
const CHECKED: &str = "-fsanitize=thread,alignment";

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
    pub launches: u64,
}

impl MockDriver {
    /// Puts a copy of the driver into `directory`. It is built only if `cache` does not have one of
    /// the present sources yet.
    ///
    /// # Errors
    /// Fails like [`build_mock_driver`].
    pub fn new(cache: &Path, directory: &Path) -> io::Result<Self> {
        let sources: Vec<_> = FILES.iter().map(|(_, text)| text.as_bytes()).collect();
        let hash = sha256(&sources);
        let cache = cache
            .join(format!("mock-{:08x}", u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]])));
        fs::create_dir_all(&cache)?;
        let lock = fs::File::create(cache.join("lock"))?;
        lock.lock()?;
        if !cache.join(LIBRARY).exists() {
            fs::rename(build_mock_driver(&cache.join("build"))?, cache.join(LIBRARY))?;
        }
        fs::create_dir_all(directory)?;
        fs::copy(cache.join(LIBRARY), directory.join(LIBRARY))?;
        fs::write(directory.join("counters"), "")?;
        Ok(Self { directory: directory.to_owned() })
    }

    #[must_use]
    pub fn library(&self) -> PathBuf {
        self.directory.join(LIBRARY)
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

    /// Sets the fault of all later calls, as `cuda/host/driver.cpp` describes. The empty text
    /// clears it.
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
        let mut numbers = text.split(' ').map(|number| number.parse().unwrap_or(0));
        let [uploaded_bytes, downloaded_bytes, allocations, synchronisations, launches] =
            std::array::from_fn(|_| numbers.next().unwrap_or(0));
        Ok(MockTraffic {
            uploaded_bytes,
            downloaded_bytes,
            allocations,
            synchronisations,
            launches,
        })
    }
}

/// Builds the mock driver in `directory` and returns the path of its library.
///
/// # Errors
/// Fails if there is no C++ compiler or the directory cannot be written.
pub fn build_mock_driver(directory: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(directory.join("host"))?;
    fs::create_dir_all(directory.join("exact"))?;
    for (name, text) in FILES {
        fs::write(directory.join(name), text)?;
    }
    let compiler = std::env::var_os("CXX").unwrap_or_else(|| "c++".into());
    let compile = |arguments: &str| {
        let mut command = Command::new(&compiler);
        command.current_dir(directory.join("host")).arg("@flags").args(arguments.split(' '));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()
    };
    let parts = [
        compile(&format!(
            "{CHECKED} -D__CUDA_ARCH__=750 -DTABLE=TURING -c kernels.cpp -o turing.o"
        ))?,
        compile(&format!(
            "{CHECKED} -D__CUDA_ARCH__=860 -DTABLE=AMPERE -c kernels.cpp -o ampere.o"
        ))?,
        compile(&format!("{CHECKED} -c exact.cpp"))?,
        compile("-O2 -c driver.cpp fibers.cpp memory.cpp")?,
    ];
    for part in parts {
        finish(part)?;
    }
    let objects = "turing.o ampere.o exact.o driver.o fibers.o memory.o";
    finish(compile(&format!("-shared {objects} -ldl -o {LIBRARY}"))?)?;
    Ok(directory.join("host").join(LIBRARY))
}

fn finish(compiler: Child) -> io::Result<()> {
    let output = compiler.wait_with_output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!(
        "the C++ compiler failed to build the mock driver: {}",
        stderr.lines().next().unwrap_or_default()
    )))
}
