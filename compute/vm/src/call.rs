//! The state of the guest process, and the context in which a host function works on it.

use matrixai_kernels::exact::ProductScratch;

use crate::descriptors::Descriptors;
use crate::files::Files;
use crate::fs::inodes::FileSystem;
use crate::fs::node::ROOT;
use crate::fuel::Meter;
use crate::limits::{Limits, MEMORY_BYTES_MAX};
use crate::memory::GuestMemory;

/// The real-time clock starts at 2000-01-01T00:00:00Z, because programs often treat 0 as "no time".
const EPOCH_NS: u64 = 946_684_800_000_000_000;

/// The state of the guest outside the WebAssembly instance.
pub(crate) struct Process {
    pub(crate) args: Vec<String>,
    /// The environment variables, each as `NAME=value`.
    pub(crate) environment: Vec<String>,
    pub(crate) seed: [u8; 32],
    /// The number of random blocks that have been generated.
    pub(crate) random_blocks: u64,
    pub(crate) slept_ns: u64,
    pub(crate) stdin: Vec<u8>,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: Vec<u8>,
    pub(crate) fs: FileSystem,
    pub(crate) descriptors: Descriptors,
    pub(crate) limits: Limits,
    pub(crate) scratch: ProductScratch,
}

/// The context of one host call.
pub(crate) struct Call<'a, 'm> {
    pub(crate) memory: GuestMemory<'a>,
    pub(crate) process: &'a mut Process,
    pub(crate) meter: &'a mut Meter<'m>,
}

impl Process {
    /// Creates a process without arguments, environment variables or standard input.
    pub(crate) fn new(seed: [u8; 32], files: Files, limits: Limits) -> Self {
        let mut fs = FileSystem::from_files(files, EPOCH_NS);
        fs.open(ROOT);
        Self {
            args: Vec::new(),
            environment: Vec::new(),
            seed,
            random_blocks: 0,
            slept_ns: 0,
            stdin: Vec::new(),
            stdout: Vec::new(),
            stderr: Vec::new(),
            fs,
            descriptors: Descriptors::standard(),
            limits: Limits { memory_bytes: limits.memory_bytes.min(MEMORY_BYTES_MAX), ..limits },
            scratch: ProductScratch::default(),
        }
    }

    /// Returns whether a linear memory of this size fits beside the files.
    pub(crate) fn has_room_for(&self, memory_bytes: u64) -> bool {
        memory_bytes.saturating_add(self.fs.used_bytes()) <= self.limits.memory_bytes
    }
}

impl<'a, 'm> Call<'a, 'm> {
    pub(crate) fn new(
        memory: &'a mut [u8],
        process: &'a mut Process,
        meter: &'a mut Meter<'m>,
    ) -> Self {
        let capacity_bytes = process.limits.memory_bytes.saturating_sub(memory.len() as u64);
        let call = Self { memory: GuestMemory(memory), process, meter };
        call.process.fs.begin_call(call.realtime_ns(), capacity_bytes);
        call
    }

    /// Reads the monotonic clock, on which a unit of fuel takes one nanosecond.
    pub(crate) fn monotonic_ns(&self) -> u64 {
        self.meter.used().saturating_add(self.process.slept_ns)
    }

    pub(crate) fn realtime_ns(&self) -> u64 {
        self.monotonic_ns().saturating_add(EPOCH_NS)
    }
}
