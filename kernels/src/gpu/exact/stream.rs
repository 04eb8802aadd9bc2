//! A CUDA stream: allocations, copies and launches, which the device executes in order.
//!
//! Queuing work never fails. The first error is recorded, all later work is skipped, and the next
//! wait returns `Stopped`. A failure therefore cannot be overlooked, since every result needs a wait.
//! Copies pass through pinned memory, because the driver would otherwise wait for the device.
//! The launches of a decoding step are deferred, as `launch_queue.rs` describes.
#![allow(unsafe_code)]

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Instant;
use std::{slice, thread};

use crate::cuda::memory::{DeviceBuffer, LockedBuffer};
use crate::cuda::stream::{Stream, StreamFlags};
use crate::cuda::sys::{self, CUresult, CUstream};

use super::arrays::{Allocation, DeviceArray, DeviceMatrix, Word, dimension};
use super::launch_list::Argument;
use super::launch_queue::{LaunchQueue, lock};
use super::loaded::{DeviceError, LoadedDevice};
use super::sampling::VariantMode;
use super::step_state::Comparisons;
use crate::gpu::DriverError;
use crate::throttle::Stopped;

/// The bounds of a stream's pinned memory. Larger copies are made in pieces.
const PINNED_BYTES_MIN: usize = 1 << 20;
const PINNED_BYTES_MAX: usize = 64 << 20;

/// A queue of work on one GPU. Its methods panic if the shapes of their operands do not agree.
#[derive(Debug)]
pub struct GpuStream {
    // The graphs, the stream and the pinned memory are declared first, so that the context outlives them.
    queue: Arc<Mutex<LaunchQueue>>,
    stream: Option<Stream>,
    staging: Mutex<Staging>,
    pub(super) comparisons: Mutex<Comparisons>,
    pub(super) device: Arc<LoadedDevice>,
    pub(super) mode: VariantMode,
    /// The stream's place in the order in which the device's streams were opened.
    number: u64,
    /// A failure that concerns only this stream.
    failure: OnceLock<DeviceError>,
    is_rehearsing: AtomicBool,
}

#[derive(Debug, Default)]
struct Staging {
    pinned: Option<LockedBuffer<u8>>,
    /// The number of bytes that queued copies still use.
    used: usize,
    /// The time of the first copy since the last wait, with which a period of work begins.
    busy_since: Option<Instant>,
}

// SAFETY: pinned memory is ordinary host memory, which the buffer owns.
unsafe impl Send for Staging {}

/// A copy to the host, which [`GpuStream::download`] performs.
#[derive(Debug)]
pub struct Download<'a> {
    address: u64,
    to: &'a mut [u8],
}

impl<'a, T: Word> DeviceMatrix<'a, T> {
    /// Describes a copy of a contiguous view to a slice of the same length.
    pub fn to(self, values: &'a mut [T]) -> Download<'a> {
        Download::new(self.list(values.len()), values)
    }
}

impl<'a> Download<'a> {
    fn new<T: Word>(address: u64, values: &'a mut [T]) -> Self {
        // SAFETY: a word has no padding, and every bit pattern is a valid one.
        let to = unsafe { slice::from_raw_parts_mut(values.as_mut_ptr().cast(), 4 * values.len()) };
        Self { address, to }
    }
}

impl<T: Word> DeviceArray<T> {
    /// Describes a copy of the whole array, which may have more than 2³² elements.
    pub fn whole<'a>(&'a self, values: &'a mut [T]) -> Download<'a> {
        assert_eq!(self.len(), values.len(), "a copy has its array's length");
        Download::new(self.address(), values)
    }
}

impl GpuStream {
    pub(super) fn new(device: &Arc<LoadedDevice>, mode: VariantMode) -> Self {
        let number = device.variants().open_stream(mode);
        Self::numbered(device, mode, number)
    }

    /// Opens a stream for a model that starts from the results of this stream's model, and that
    /// must therefore stop whenever a faulty tuned kernel stops this one.
    #[must_use]
    pub fn fork(&self) -> Self {
        Self::numbered(&self.device, self.mode, self.number)
    }

    fn numbered(device: &Arc<LoadedDevice>, mode: VariantMode, number: u64) -> Self {
        let mut opened = Self {
            queue: Arc::default(),
            stream: None,
            staging: Mutex::default(),
            comparisons: Mutex::default(),
            device: Arc::clone(device),
            mode,
            number,
            failure: OnceLock::new(),
            is_rehearsing: AtomicBool::new(false),
        };
        opened.stream = opened.attempt(|| Ok(Stream::new(StreamFlags::NON_BLOCKING, None)?));
        if let Some(stream) = &opened.stream {
            device.queues.register(&opened.queue, stream.as_inner());
        }
        opened
    }

    /// Returns the failure that has stopped this stream or its whole device.
    #[must_use]
    pub fn failure(&self) -> Option<&DeviceError> {
        self.device.failure().or(self.failure.get()).or_else(|| self.device.rejection(self.number))
    }

    /// Switches kernel launches off or on. A rehearsal of the largest batch allocates all memory
    /// that later batches need, and takes no time.
    pub fn set_rehearsing(&self, is_rehearsing: bool) {
        self.is_rehearsing.store(is_rehearsing, Ordering::Relaxed);
    }

    pub(super) fn is_rehearsing(&self) -> bool {
        self.is_rehearsing.load(Ordering::Relaxed)
    }

    /// Returns the device's free memory in bytes, or 0 after a failure.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        self.attempt(|| Ok(crate::cuda::memory::mem_get_info()?.0 as u64)).unwrap_or(0)
    }

    /// Sets an array's length. The contents are then arbitrary.
    pub fn fit<T>(&self, array: &mut DeviceArray<T>, length: usize) {
        array.length = length;
        if length > array.allocation.as_ref().map_or(0, |of| of.buffer.len()) {
            // An array that grows gets spare capacity, since batches differ a little in length.
            let capacity = length + array.allocation.take().map_or(0, |_| length / 8);
            array.allocation = self.attempt(|| {
                // SAFETY: the host reads the memory only as words, for which all bits are valid.
                let buffer = unsafe { DeviceBuffer::uninitialized(capacity) }?;
                Ok(Allocation { buffer, device: Arc::clone(&self.device) })
            });
        }
    }

    /// Resizes an array and views it as a matrix that is about to be written.
    pub fn shaped<'a, T>(
        &self,
        array: &'a mut DeviceArray<T>,
        rows: usize,
        columns: usize,
    ) -> DeviceMatrix<'a, T> {
        self.fit(array, rows * columns);
        array.matrix(columns)
    }

    #[must_use]
    pub fn zeros<T: Default>(&self, length: usize) -> DeviceArray<T> {
        let mut array = DeviceArray::default();
        self.fit(&mut array, length);
        self.fill(&array, 0);
        array
    }

    /// Sets every element of an array to a bit pattern.
    pub fn fill<T>(&self, array: &DeviceArray<T>, bits: u32) {
        if !array.is_empty() {
            // SAFETY: the array has this many words.
            self.call(|on| unsafe {
                sys::cuMemsetD32Async(array.address(), bits, array.len(), on)
            });
        }
    }

    /// Replaces an array's contents and length.
    pub fn upload<T: Word>(&self, values: &[T], to: &mut DeviceArray<T>) {
        self.fit(to, values.len());
        // SAFETY: a word has no padding.
        let bytes = unsafe { slice::from_raw_parts(values.as_ptr().cast(), 4 * values.len()) };
        self.send(bytes, to.address());
    }

    #[must_use]
    pub fn array<T: Word + Default>(&self, values: &[T]) -> DeviceArray<T> {
        let mut array = DeviceArray::default();
        self.upload(values, &mut array);
        array
    }

    /// Waits for all queued work, and copies results to the host. Up to 64 MiB take one wait.
    ///
    /// # Errors
    /// Returns `Stopped` if the stream has failed, in which case the results are invalid.
    pub fn download<const N: usize>(&self, parts: [Download<'_>; N]) -> Result<(), Stopped> {
        let staging = &mut *self.staging();
        let total: usize = parts.iter().map(|part| part.to.len()).sum();
        let mut pieces = parts.into_iter().flat_map(|Download { address, to }| {
            (address..).step_by(PINNED_BYTES_MAX).zip(to.chunks_mut(PINNED_BYTES_MAX))
        });
        let mut next = pieces.next();
        loop {
            let mut room = total.min(PINNED_BYTES_MAX);
            let (mut offset, mut pending) = (self.reserve(staging, room)?, Vec::new());
            while let Some((address, to)) = next.take_if(|(_, to)| to.len() <= room) {
                let (pinned, bytes) = (staging.bytes()[offset..].as_mut_ptr().cast(), to.len());
                // SAFETY: both ranges have this length, and the pinned one is untouched until the wait.
                self.call(|on| unsafe { sys::cuMemcpyDtoHAsync_v2(pinned, address, bytes, on) });
                pending.push((offset, to));
                (offset, room, next) = (offset + bytes, room - bytes, pieces.next());
            }
            self.wait(staging)?;
            for (offset, to) in pending {
                to.copy_from_slice(&staging.bytes()[offset..][..to.len()]);
            }
            if next.is_none() {
                return Ok(());
            }
        }
    }

    /// Waits for all queued work.
    ///
    /// # Errors
    /// Returns the stream's failure.
    pub fn synchronise(&self) -> Result<(), DeviceError> {
        self.wait(&mut self.staging()).ok();
        self.failure().cloned().map_or(Ok(()), Err)
    }

    /// Queues a kernel on a grid of blocks. An empty grid does nothing.
    pub(super) fn launch(&self, name: &str, grid: [usize; 3], arguments: &[&dyn Argument]) {
        let kernel = &self.device.kernels[name];
        let sizes = arguments.iter().map(|argument| size_of_val(*argument));
        assert!(sizes.eq(kernel.parameters.iter().copied()), "the arguments suit {name}");
        let is_skipped = self.is_rehearsing() || self.failure().is_some();
        if grid.contains(&0) || is_skipped {
            return;
        }
        let (launch, make_current) =
            ((kernel.handle, grid.map(dimension)), || Ok(self.device.device.make_current()?));
        let pushed = lock(&self.queue).push(launch, arguments, make_current);
        pushed.unwrap_or_else(|error| self.record(error.into()));
    }

    /// Says whether the launches until the next wait are a decoding step, whose kernels are so short
    /// that the host could not launch them one by one as fast as they run.
    pub(super) fn set_decoding(&self, is_decoding: bool) {
        self.attempt(|| Ok(lock(&self.queue).flush()?));
        lock(&self.queue).restart(is_decoding);
    }

    pub(super) fn send(&self, bytes: &[u8], address: u64) {
        let staging = &mut *self.staging();
        staging.busy_since.get_or_insert_with(Instant::now);
        let addresses = (address..).step_by(PINNED_BYTES_MIN);
        for (address, piece) in addresses.zip(bytes.chunks(PINNED_BYTES_MIN)) {
            let Ok(offset) = self.reserve(staging, piece.len()) else { return };
            let pinned = &mut staging.bytes()[offset..][..piece.len()];
            pinned.copy_from_slice(piece);
            let from = pinned.as_ptr().cast();
            // SAFETY: both ranges have this length, and the pinned one is untouched until the wait.
            self.call(|on| unsafe { sys::cuMemcpyHtoDAsync_v2(address, from, piece.len(), on) });
        }
    }

    /// Returns the offset of unused pinned memory, for which it may have to wait.
    fn reserve(&self, staging: &mut Staging, bytes: usize) -> Result<usize, Stopped> {
        if staging.used + bytes > staging.bytes().len() {
            self.wait(staging)?;
            // The margin leaves room for a step's uploads before its largest download.
            if bytes + PINNED_BYTES_MIN > staging.bytes().len() {
                // SAFETY: the bytes are read only after a copy has written them.
                let allocate =
                    || Ok(unsafe { LockedBuffer::uninitialized(bytes + PINNED_BYTES_MIN) }?);
                staging.pinned = Some(self.attempt(allocate).ok_or(Stopped)?);
            }
        }
        staging.used += bytes;
        Ok(staging.used - bytes)
    }

    fn wait(&self, staging: &mut Staging) -> Result<(), Stopped> {
        self.set_decoding(false);
        self.fetch_comparisons();
        // Copies that were queued before a failure may still use the pinned memory.
        if let Some(stream) = &self.stream {
            let waited = self.device.device.make_current().and_then(|()| stream.synchronize());
            self.attempt(|| Ok(waited?));
        }
        self.settle_comparisons();
        staging.used = 0;
        if let Some(since) = staging.busy_since.take().filter(|_| self.device.idle_ratio > 0.0) {
            thread::sleep(since.elapsed().mul_f64(self.device.idle_ratio));
        }
        self.failure().map_or(Ok(()), |_| Err(Stopped))
    }

    fn staging(&self) -> MutexGuard<'_, Staging> {
        lock(&self.staging)
    }

    /// Makes a call that cust does not wrap, after all deferred launches.
    pub(super) fn call(&self, call: impl FnOnce(CUstream) -> CUresult) {
        let Some(stream) = &self.stream else { return };
        self.attempt(|| {
            lock(&self.queue).flush()?;
            Ok(DriverError::check(call(stream.as_inner()))?)
        });
    }

    /// Calls the driver unless the stream has failed, and records any error.
    pub(super) fn attempt<T>(&self, call: impl FnOnce() -> Result<T, DeviceError>) -> Option<T> {
        if self.failure().is_some() {
            return None;
        }
        let current = self.device.device.make_current().map_err(DeviceError::from);
        current.and_then(|()| call()).map_err(|error| self.record(error)).ok()
    }

    fn record(&self, error: DeviceError) {
        match error {
            DeviceError::OutOfMemory => self.failure.set(error).unwrap_or(()),
            _ => self.device.withdraw(error),
        }
    }
}

impl Staging {
    fn bytes(&mut self) -> &mut [u8] {
        self.pinned.as_mut().map_or(&mut [], LockedBuffer::as_mut_slice)
    }
}

impl Drop for GpuStream {
    fn drop(&mut self) {
        // Queued copies must end before their pinned memory is freed.
        self.synchronise().ok();
    }
}
