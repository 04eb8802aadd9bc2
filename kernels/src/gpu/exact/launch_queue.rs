//! The launches that a stream defers during a decoding step, so that it can replay them as graphs.
//!
//! All other work is launched at once, because the device would be idle while the host collects it.
//! Deferring never changes the order of work: a stream flushes its queue before every other call,
//! and every queue of a device is flushed before any of the device's memory is freed.

use std::ptr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::cuda::sys::CUstream;

use super::graphs::GraphCache;
use super::launch_list::{Argument, LaunchList};
use crate::gpu::DriverError;

/// The length of a step's first graph, which keeps the device busy while the host queues the rest.
const FIRST_LAUNCHES_MAX: usize = 48;
/// The length of any later graph, which suffices for the deepest models with adapters.
const LAUNCHES_MAX: usize = 8192;

/// The queues of all streams of a device.
#[derive(Debug, Default)]
pub(super) struct LaunchQueues(Mutex<Vec<Weak<Mutex<LaunchQueue>>>>);

/// The deferred launches of one stream. A flush needs the device's context to be current.
#[derive(Debug, Default)]
pub(super) struct LaunchQueue {
    /// The address of the driver's handle of the stream, which must outlive all deferred launches.
    stream: usize,
    deferred: LaunchList,
    /// The number of launches that may be deferred, which is 0 outside a decoding step.
    capacity: usize,
    graphs: GraphCache,
    /// The error of a flush before a release of memory, which the stream's next flush reports.
    failure: Option<DriverError>,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl LaunchQueues {
    pub(super) fn register(&self, queue: &Arc<Mutex<LaunchQueue>>, stream: CUstream) {
        lock(queue).stream = stream.expose_provenance();
        let mut all = lock(&self.0);
        all.retain(|queue| queue.strong_count() > 0);
        all.push(Arc::downgrade(queue));
    }

    /// Hands all deferred launches to the driver, which waits for them before it frees memory. Any
    /// stream may have used an array, and any thread may drop it.
    pub(super) fn flush_all(&self) {
        for queue in lock(&self.0).iter().filter_map(Weak::upgrade) {
            let mut queue = lock(&queue);
            // The launches end at an arbitrary point, so a graph of them would not be used again.
            queue.failure = queue.failure.or(queue.launch_each().err());
        }
    }
}

impl LaunchQueue {
    /// Starts or ends a decoding step. Launches that are still deferred are discarded, so the queue
    /// must have been flushed unless its stream has failed.
    pub(super) fn restart(&mut self, is_decoding: bool) {
        self.capacity = if is_decoding { FIRST_LAUNCHES_MAX } else { 0 };
        self.deferred.clear();
    }

    /// Defers a launch, or starts it outside a decoding step. `make_current` precedes any call of
    /// the driver.
    pub(super) fn push(
        &mut self,
        (function, grid): (usize, [u32; 3]),
        arguments: &[&dyn Argument],
        make_current: impl FnOnce() -> Result<(), DriverError>,
    ) -> Result<(), DriverError> {
        if self.capacity == 0 {
            make_current()?;
            self.deferred.push(function, grid, arguments);
            return self.flush();
        }
        if self.deferred.len() >= self.capacity {
            make_current()?;
            self.capacity = LAUNCHES_MAX;
            self.flush()?;
        }
        self.deferred.push(function, grid, arguments);
        Ok(())
    }

    /// Hands the deferred launches to the driver.
    pub(super) fn flush(&mut self) -> Result<(), DriverError> {
        let on = ptr::with_exposed_provenance_mut(self.stream);
        let result = self.failure.map_or_else(|| self.graphs.launch(&mut self.deferred, on), Err);
        self.deferred.clear();
        result
    }

    fn launch_each(&mut self) -> Result<(), DriverError> {
        let result = self.deferred.launch_each(ptr::with_exposed_provenance_mut(self.stream));
        self.deferred.clear();
        result
    }
}
