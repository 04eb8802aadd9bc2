//! Device memory and kernel launches. The types and constants mirror those in `cuda/*.cuh`.
//!
//! A launch is unsafe because the device can access the addresses that it is given. Here each
//! launch takes its addresses from buffers that were allocated for it, with matching sizes, and
//! every buffer outlives its stream's work: a `Queue` synchronises when it is dropped, and the
//! owner of both drops the queue first.
#![allow(unsafe_code)]

use crate::cuda::context::CurrentContext;
use crate::cuda::error::CudaResult;
use crate::cuda::event::{Event, EventFlags};
use crate::cuda::function::{Function, GridSize};
use crate::cuda::launch;
#[cfg(feature = "cuda")]
use crate::cuda::memory::AsyncCopyDestination;
use crate::cuda::memory::{DeviceBuffer, DeviceCopy, DevicePointer, LockedBuffer};
use crate::cuda::stream::{Stream, StreamFlags, StreamWaitEventFlags};

use super::GpuError;
use super::duty_cycle::DutyCycle;
use super::module::{MMA, PANEL_BYTES, SIMT, Tile};

const THREADS: u32 = 256;
/// The number of threads per `memwalk` block. It is small, so that even a few lanes spread over all
/// multiprocessors.
const MEMWALK_THREADS: u32 = 64;
/// The maximum number of blocks in a grid's y and z dimensions.
pub(super) const GRID_MAX: u32 = 65_535;
/// The work between two checks of the stop flag, in `fgemm` operations. It takes 70 ms on a T4
/// without FMA and 4 ms on an H100, where the cost of a check (about 20 us) is still negligible. It
/// also keeps launches short on a GPU that drives a display.
pub(super) const OPS_AT_ONCE: u64 = 1 << 38;

/// A Philox key with the alignment that the device requires.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(feature = "cuda", derive(DeviceCopy))]
#[repr(C, align(8))]
pub(super) struct Key(pub(super) [u32; 2]);

#[derive(Debug, Clone, Copy)]
#[cfg_attr(feature = "cuda", derive(DeviceCopy))]
#[repr(C)]
pub(super) struct Shape {
    pub(super) rows: u32,
    pub(super) columns: u32,
    padded_rows: u32,
    padded_columns: u32,
    pub(super) panels: u32,
}

impl Shape {
    /// Returns the shape of matrix products whose inner dimension is `depth_bytes` bytes.
    pub(super) fn new(rows: u32, columns: u32, depth_bytes: u32) -> Self {
        // Pad the matrices to whole tiles, for both tensor cores and ordinary cores.
        let (padded_rows, padded_columns) =
            (rows.next_multiple_of(MMA.rows), columns.next_multiple_of(MMA.columns));
        Self {
            rows,
            columns,
            padded_rows,
            padded_columns,
            panels: depth_bytes.div_ceil(PANEL_BYTES),
        }
    }

    /// Returns the sizes of one left and one right operand in 32-bit words.
    pub(super) fn words(&self) -> [usize; 2] {
        [self.padded_rows, self.padded_columns]
            .map(|rows| rows as usize * self.panels as usize * PANEL_BYTES as usize / 4)
    }

    fn tiles(&self, tile: Tile) -> u32 {
        self.rows.div_ceil(tile.rows) * self.columns.div_ceil(tile.columns)
    }
}

/// The place in GPU memory to which a kernel writes the digests of its output rows.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(feature = "cuda", derive(DeviceCopy))]
#[repr(C)]
pub(super) struct Digests {
    pub(super) sums: DevicePointer<u64>,
    pub(super) first_row: u64,
    pub(super) rows_apart: u64,
}

/// Identifies the pseudo-random tensors that fill an operand, one per product.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tensors {
    pub(super) key: Key,
    pub(super) stream: u32,
    /// The number of the first pseudo-random tensor that fills the operand.
    pub(super) tensor: u32,
    pub(super) count: u32,
    /// The inner dimension of the matrix product, in elements.
    pub(super) k: u32,
}

/// A CUDA stream with bounded queued work. It synchronises whenever enough work is queued, which is
/// also when it can be cancelled.
#[derive(Debug)]
pub(super) struct Queue<'a> {
    pub(super) stream: Stream,
    duty_cycle: &'a DutyCycle<'a>,
    queued: u64,
}

impl<'a> Queue<'a> {
    pub(super) fn new(duty_cycle: &'a DutyCycle<'a>) -> CudaResult<Self> {
        Ok(Self { stream: Stream::new(StreamFlags::DEFAULT, None)?, duty_cycle, queued: 0 })
    }

    /// Records operations that were queued on the GPU, and synchronises once enough have
    /// accumulated.
    pub(super) fn add(&mut self, ops: u64) -> Result<(), GpuError> {
        self.queued = self.queued.saturating_add(ops);
        if self.queued < OPS_AT_ONCE { Ok(()) } else { self.wait() }
    }

    /// Waits until all queued work is done and the duty cycle's idle time has passed.
    pub(super) fn wait(&mut self) -> Result<(), GpuError> {
        if self.duty_cycle.is_limited() {
            // Wait for all streams, since the others would keep the GPU busy during the pause.
            CurrentContext::synchronize()?;
        } else {
            self.stream.synchronize()?;
        }
        self.queued = 0;
        Ok(self.duty_cycle.pause()?)
    }

    /// Makes work that is queued here from now on wait for everything already queued on `other`.
    pub(super) fn after(&self, other: &Queue<'_>) -> CudaResult<()> {
        let event = Event::new(EventFlags::DISABLE_TIMING)?;
        event.record(&other.stream)?;
        self.stream.wait_event(event, StreamWaitEventFlags::DEFAULT)
    }

    /// Generates the rows of int8 tensors from `first` on, as left or right operands of products of
    /// this shape.
    pub(super) fn fill_bytes(
        &self,
        function: &Function<'_>,
        out: &DeviceBuffer<u32>,
        (shape, left): (&Shape, bool),
        first: u64,
        of: Tensors,
    ) -> CudaResult<()> {
        let (rows, padded) = if left {
            (shape.rows, shape.padded_rows)
        } else {
            (shape.columns, shape.padded_columns)
        };
        let (stream, out, left) = (&self.stream, out.as_device_ptr(), u32::from(left));
        let Tensors { key, stream: s, tensor, k, .. } = of;
        let (grid, panels) = (fill_grid(padded * 2, shape.panels, of.count), shape.panels);
        // SAFETY: see the top of this file. The kernel writes `padded` rows of `panels` panels for
        // each of `count` tensors.
        unsafe {
            launch!(function<<<grid, THREADS, 0, stream>>>(out, key, s, tensor, first, rows, padded, k, panels, left))
        }
    }

    /// Generates the rows of float tensors from `first` on, as left operands.
    pub(super) fn fill_float_rows(
        &self,
        function: &Function<'_>,
        out: &DeviceBuffer<u32>,
        shape: &Shape,
        first: u64,
        of: Tensors,
    ) -> CudaResult<()> {
        let (stream, out, Shape { rows, padded_rows: padded, panels, .. }) =
            (&self.stream, out.as_device_ptr(), *shape);
        let Tensors { key, stream: s, tensor, k, .. } = of;
        let grid = fill_grid(padded * 2, panels, of.count);
        // SAFETY: see the top of this file. The kernel writes `padded` columns of `panels` panels
        // for each of `count` tensors.
        unsafe {
            launch!(function<<<grid, THREADS, 0, stream>>>(out, key, s, tensor, first, rows, padded, k, panels))
        }
    }

    /// Generates all columns of float tensors, as right operands.
    pub(super) fn fill_float_columns(
        &self,
        function: &Function<'_>,
        out: &DeviceBuffer<u32>,
        shape: &Shape,
        of: Tensors,
    ) -> CudaResult<()> {
        let (stream, out, Shape { columns, padded_columns: padded, panels, .. }) =
            (&self.stream, out.as_device_ptr(), *shape);
        let Tensors { key, stream: s, tensor, k, .. } = of;
        let grid = fill_grid(padded, panels, of.count);
        // SAFETY: see the top of this file. The kernel writes `padded` columns of `panels` panels
        // for each of `count` tensors.
        unsafe {
            launch!(function<<<grid, THREADS, 0, stream>>>(out, key, s, tensor, columns, padded, k, panels))
        }
    }

    /// Launches matrix products, split into enough launches to keep each one short. `result`
    /// selects the kernel's final arguments.
    pub(super) fn multiply(
        &mut self,
        (function, shared): &(Function<'_>, u32),
        tile: Tile,
        (left, right): (&DeviceBuffer<u32>, &DeviceBuffer<u32>),
        (shape, count, ops): (Shape, u32, u64),
        result: Epilogue,
    ) -> Result<(), GpuError> {
        let (left, right, shared) = (left.as_device_ptr(), right.as_device_ptr(), *shared);
        let tiles = shape.tiles(tile);
        let launches = ops.div_ceil(OPS_AT_ONCE).clamp(1, u64::from(tiles)) as u32;
        let each = tiles.div_ceil(launches);
        for first in (0..tiles).step_by(each as usize) {
            let (stream, grid) = (&self.stream, GridSize::xyz(each.min(tiles - first), 1, count));
            // SAFETY: there are `count` pairs of operands of `shape`, and the buffer in `result`
            // has the matching size.
            unsafe {
                match result {
                    Epilogue::Digests(digests) => {
                        launch!(function<<<grid, THREADS, shared, stream>>>(left, right, shape, first, digests))
                    }
                    Epilogue::Layer(out, shift) => {
                        launch!(function<<<grid, THREADS, shared, stream>>>(left, right, shape, first, out, shift))
                    }
                }?;
            }
            self.add(ops / u64::from(launches))?;
        }
        Ok(())
    }

    /// Computes the row digests of a layer's activations.
    pub(super) fn digest_layer(
        &self,
        function: &Function<'_>,
        layer: &DeviceBuffer<u32>,
        shape: Shape,
        digests: Digests,
    ) -> CudaResult<()> {
        let (stream, layer) = (&self.stream, layer.as_device_ptr());
        // Each warp handles a pair of rows.
        let grid = (shape.padded_rows / 2).div_ceil(THREADS / 32);
        // SAFETY: the layer is a left operand of `shape`, and there is a digest for each of its
        // rows.
        unsafe { launch!(function<<<grid, THREADS, 0, stream>>>(layer, shape, digests)) }
    }

    /// Generates words `from..to` of every lane's block of the initial table of the `memwalk`
    /// memory benchmark.
    pub(super) fn walk_table(
        &self,
        function: &Function<'_>,
        (table, state): (&DeviceBuffer<u64>, &DeviceBuffer<u64>),
        key: Key,
        (lanes, block, from, to): (u32, u32, u32, u32),
    ) -> CudaResult<()> {
        let (stream, table, state) = (&self.stream, table.as_device_ptr(), state.as_device_ptr());
        let grid = lanes.div_ceil(MEMWALK_THREADS);
        // SAFETY: the table has `lanes` blocks, and the state has one word per lane.
        unsafe {
            launch!(function<<<grid, MEMWALK_THREADS, 0, stream>>>(table, state, key, lanes, block, from, to))
        }
    }

    /// Runs steps `from..to` of every lane in one round of the `memwalk` memory benchmark.
    pub(super) fn walk(
        &self,
        function: &Function<'_>,
        (before, after, state): (&DeviceBuffer<u64>, &DeviceBuffer<u64>, &DeviceBuffer<u64>),
        round: u32,
        (lanes, block, from, to): (u32, u32, u32, u32),
    ) -> CudaResult<()> {
        let words = before.len() as u64;
        let (stream, before, after) = (&self.stream, before.as_device_ptr(), after.as_device_ptr());
        let (state, grid) = (state.as_device_ptr(), lanes.div_ceil(MEMWALK_THREADS));
        // SAFETY: the sizes are as in `walk_table`, and every index is below `words`.
        unsafe {
            launch!(function<<<grid, MEMWALK_THREADS, 0, stream>>>(before, after, state, round, lanes, block, from, to, words))
        }
    }

    /// Launches the peak benchmark loop with one thread per word of `out`.
    pub(super) fn peak(
        &self,
        function: &Function<'_>,
        out: &DeviceBuffer<u32>,
        steps: u32,
    ) -> CudaResult<()> {
        let (stream, blocks, out) = (&self.stream, out.len() as u32 / THREADS, out.as_device_ptr());
        // SAFETY: every thread of these blocks writes one word.
        unsafe { launch!(function<<<blocks, THREADS, 0, stream>>>(out, steps)) }
    }

    pub(super) fn clear(&self, digests: &mut DeviceBuffer<u64>) -> CudaResult<()> {
        // SAFETY: nothing reads the digests before this stream has cleared them.
        unsafe { digests.set_zero_async(&self.stream) }
    }

    /// Starts an asynchronous copy to pinned host memory, which is complete after `wait`.
    pub(super) fn fetch(
        &self,
        from: &DeviceBuffer<u64>,
        to: &mut LockedBuffer<u64>,
    ) -> CudaResult<()> {
        // SAFETY: the caller keeps `to` alive and does not read it before it has waited.
        unsafe { from.async_copy_to(to, &self.stream) }
    }
}

impl Drop for Queue<'_> {
    fn drop(&mut self) {
        // After a driver error there is nothing left to wait for.
        self.stream.synchronize().ok();
    }
}

/// The final step (epilogue) that a GPU kernel applies to its matrix product.
#[derive(Debug, Clone, Copy)]
pub(super) enum Epilogue {
    /// The matrix product is reduced to one digest per row.
    Digests(Digests),
    /// The product is requantised with this shift and stored as the next layer's input.
    Layer(DevicePointer<u32>, u32),
}

/// Allocates uninitialised memory on the current device.
pub(super) fn allocate<T: DeviceCopy>(length: usize) -> CudaResult<DeviceBuffer<T>> {
    // SAFETY: the buffer is read only by kernels that run after others have filled it.
    unsafe { DeviceBuffer::uninitialized(length) }
}

/// Returns the grid of a fill kernel, whose dimensions cover the threads of a panel, the panels and
/// the tensors.
fn fill_grid(threads: u32, panels: u32, count: u32) -> GridSize {
    GridSize::xyz(threads.div_ceil(THREADS), panels.min(GRID_MAX), count)
}

/// Returns the tile size of a kernel on tensor cores or on ordinary cores.
pub(super) fn tile(tensor_cores: bool) -> Tile {
    if tensor_cores { MMA } else { SIMT }
}
