//! Memory and launches: what the kernels are called with. Types and constants are those of `cuda/*.cuh`.
//!
//! A launch is unsafe for what it lets a device do with the addresses that it is given. Here each gets them from the buffers
//! that it was made for, with the sizes that those were allocated by, and every buffer outlives its stream's work: a `Queue`
//! waits for it when it is dropped, and whoever owns both drops the queue first.
#![set_memory_limit(unsafe_code)]

use cust::context::CurrentContext;
use cust::error::CudaResult;
use cust::event::{Event, EventFlags};
use cust::function::{Function, GridSize};
use cust::launch;
use cust::memory::{AsyncCopyDestination, DeviceBuffer, DeviceCopy, DevicePointer, LockedBuffer};
use cust::stream::{Stream, StreamFlags, StreamWaitEventFlags};

use super::Trouble;
use super::module::{MMA, PANEL_BYTES, SIMT, Tile};
use super::rhythm::Rhythm;

const THREADS: u32 = 256;
/// Threads of a block of `memwalk`: few, so that few lanes still reach all multiprocessors.
const WALKERS: u32 = 64;
/// Most blocks in the y and z of a grid.
pub(super) const GRID_MAX: u32 = 65_535;
/// Work between two looks at whether to stop, in operations of `fgemm`: 70 ms on a T4 that rounds twice, 4 on an H100, where
/// what a look costs (some 20 us) still does not count. It also keeps launches short on a device that draws somebody's screen.
pub(super) const OPS_AT_ONCE: u64 = 1 << 38;

/// A key of Philox, aligned as the device wants it.
#[derive(Debug, Clone, Copy, DeviceCopy)]
#[repr(C, align(8))]
pub(super) struct Key(pub(super) [u32; 2]);

#[derive(Debug, Clone, Copy, DeviceCopy)]
#[repr(C)]
pub(super) struct Shape {
    pub(super) rows: u32,
    pub(super) columns: u32,
    padded_rows: u32,
    padded_columns: u32,
    pub(super) panels: u32,
}

impl Shape {
    /// Of products with rows of `depth_bytes`.
    pub(super) fn new(rows: u32, columns: u32, depth_bytes: u32) -> Self {
        // Whole tiles of either kind.
        let (padded_rows, padded_columns) = (rows.next_multiple_of(MMA.rows), columns.next_multiple_of(MMA.columns));
        Self { rows, columns, padded_rows, padded_columns, panels: depth_bytes.div_ceil(PANEL_BYTES) }
    }

    /// 32-bit words of one left operand and one right one.
    pub(super) fn words(&self) -> [usize; 2] {
        [self.padded_rows, self.padded_columns]
            .map(|rows| rows as usize * self.panels as usize * PANEL_BYTES as usize / 4)
    }

    fn tiles(&self, tile: Tile) -> u32 {
        self.rows.div_ceil(tile.rows) * self.columns.div_ceil(tile.columns)
    }
}

/// Where row digests go.
#[derive(Debug, Clone, Copy, DeviceCopy)]
#[repr(C)]
pub(super) struct Digests {
    pub(super) sums: DevicePointer<u64>,
    pub(super) first_row: u64,
    pub(super) rows_apart: u64,
}

/// Elements of which tensors make an operand, one a product.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tensors {
    pub(super) key: Key,
    pub(super) stream: u32,
    /// Number of the first.
    pub(super) tensor: u32,
    pub(super) count: u32,
    /// Elements along the inner product.
    pub(super) k: u32,
}

/// A stream that is never far behind: it is waited for whenever enough work is queued, and then one may also stop.
#[derive(Debug)]
pub(super) struct Queue<'a> {
    pub(super) stream: Stream,
    rhythm: &'a Rhythm<'a>,
    queued: u64,
}

impl<'a> Queue<'a> {
    pub(super) fn new(rhythm: &'a Rhythm<'a>) -> CudaResult<Self> {
        Ok(Self { stream: Stream::new(StreamFlags::DEFAULT, None)?, rhythm, queued: 0 })
    }

    /// Counts what was queued.
    pub(super) fn add(&mut self, ops: u64) -> Result<(), Trouble> {
        self.queued = self.queued.saturating_add(ops);
        if self.queued < OPS_AT_ONCE { Ok(()) } else { self.wait() }
    }

    /// Until all is done, and the device has rested.
    pub(super) fn wait(&mut self) -> Result<(), Trouble> {
        if self.rhythm.rests() {
            // The other streams, too: they would work on.
            CurrentContext::synchronize()?;
        } else {
            self.stream.synchronize()?;
        }
        self.queued = 0;
        Ok(self.rhythm.beat()?)
    }

    /// What is queued here from now on begins after everything that the other has now.
    pub(super) fn after(&self, other: &Queue<'_>) -> CudaResult<()> {
        let event = Event::new(EventFlags::DISABLE_TIMING)?;
        event.record(&other.stream)?;
        self.stream.wait_event(event, StreamWaitEventFlags::DEFAULT)
    }

    /// Rows `first..` of int8 tensors, as left or right operands of these products.
    pub(super) fn fill_bytes(
        &self,
        function: &Function<'_>,
        out: &DeviceBuffer<u32>,
        (shape, left): (&Shape, bool),
        first: u64,
        of: Tensors,
    ) -> CudaResult<()> {
        let (rows, padded) = if left { (shape.rows, shape.padded_rows) } else { (shape.columns, shape.padded_columns) };
        let (stream, out, left) = (&self.stream, out.as_device_ptr(), u32::from(left));
        let Tensors { key, stream: s, tensor, k, .. } = of;
        let (grid, panels) = (fill_grid(padded * 2, shape.panels, of.count), shape.panels);
        // SAFETY: see above; the kernel writes `padded` rows of `panels` panels for each of `count` tensors.
        unsafe {
            launch!(function<<<grid, THREADS, 0, stream>>>(out, key, s, tensor, first, rows, padded, k, panels, left))
        }
    }

    /// Rows `first..` of float tensors, as left operands.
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
        // SAFETY: as above.
        unsafe { launch!(function<<<grid, THREADS, 0, stream>>>(out, key, s, tensor, first, rows, padded, k, panels)) }
    }

    /// All columns of float tensors, as right operands.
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
        // SAFETY: as above.
        unsafe { launch!(function<<<grid, THREADS, 0, stream>>>(out, key, s, tensor, columns, padded, k, panels)) }
    }

    /// Products of operands, in as many launches as keep each short. `last` is the kernel's own last argument or arguments.
    pub(super) fn multiply(
        &mut self,
        (function, shared): &(Function<'_>, u32),
        tile: Tile,
        (left, right): (&DeviceBuffer<u32>, &DeviceBuffer<u32>),
        (shape, count, ops): (Shape, u32, u64),
        result: Product,
    ) -> Result<(), Trouble> {
        let (left, right, shared) = (left.as_device_ptr(), right.as_device_ptr(), *shared);
        let tiles = shape.tiles(tile);
        let launches = ops.div_ceil(OPS_AT_ONCE).clamp(1, u64::from(tiles)) as u32;
        let each = tiles.div_ceil(launches);
        for first in (0..tiles).step_by(each as usize) {
            let (stream, grid) = (&self.stream, GridSize::xyz(each.min(tiles - first), 1, count));
            // SAFETY: the operands have `shape`, `count` of them, and so has what `result` names.
            unsafe {
                match result {
                    Product::Digests(digests) => {
                        launch!(function<<<grid, THREADS, shared, stream>>>(left, right, shape, first, digests))
                    }
                    Product::Layer(out, shift) => {
                        launch!(function<<<grid, THREADS, shared, stream>>>(left, right, shape, first, out, shift))
                    }
                }?;
            }
            self.add(ops / u64::from(launches))?;
        }
        Ok(())
    }

    /// Row digests of activations.
    pub(super) fn digest_layer(
        &self,
        function: &Function<'_>,
        layer: &DeviceBuffer<u32>,
        shape: Shape,
        digests: Digests,
    ) -> CudaResult<()> {
        let (stream, layer) = (&self.stream, layer.as_device_ptr());
        // A warp for each pair of rows.
        let grid = (shape.padded_rows / 2).div_ceil(THREADS / 32);
        // SAFETY: the layer is a left operand of `shape`; there is a digest for each of its rows.
        unsafe { launch!(function<<<grid, THREADS, 0, stream>>>(layer, shape, digests)) }
    }

    /// Words `from..to` of every lane's block of the first table.
    pub(super) fn walk_table(
        &self,
        function: &Function<'_>,
        (table, state): (&DeviceBuffer<u64>, &DeviceBuffer<u64>),
        key: Key,
        (lanes, block, from, to): (u32, u32, u32, u32),
    ) -> CudaResult<()> {
        let (stream, table, state) = (&self.stream, table.as_device_ptr(), state.as_device_ptr());
        let grid = lanes.div_ceil(WALKERS);
        // SAFETY: the table has `lanes` blocks, the state a word for each.
        unsafe { launch!(function<<<grid, WALKERS, 0, stream>>>(table, state, key, lanes, block, from, to)) }
    }

    /// Steps `from..to` of every lane in a round.
    pub(super) fn walk(
        &self,
        function: &Function<'_>,
        (before, after, state): (&DeviceBuffer<u64>, &DeviceBuffer<u64>, &DeviceBuffer<u64>),
        (round, shift): (u32, u32),
        (lanes, block, from, to): (u32, u32, u32, u32),
    ) -> CudaResult<()> {
        let (stream, before, after) = (&self.stream, before.as_device_ptr(), after.as_device_ptr());
        let (state, grid) = (state.as_device_ptr(), lanes.div_ceil(WALKERS));
        // SAFETY: as above; a word shifted by `shift` is an index of the table.
        unsafe {
            launch!(function<<<grid, WALKERS, 0, stream>>>(before, after, state, round, lanes, block, from, to, shift))
        }
    }

    /// A loop in registers, by as many blocks as there are results for.
    pub(super) fn peak(&self, function: &Function<'_>, out: &DeviceBuffer<u32>, steps: u32) -> CudaResult<()> {
        let (stream, blocks, out) = (&self.stream, out.len() as u32 / THREADS, out.as_device_ptr());
        // SAFETY: every thread of these blocks writes one word.
        unsafe { launch!(function<<<blocks, THREADS, 0, stream>>>(out, steps)) }
    }

    pub(super) fn clear(&self, digests: &mut DeviceBuffer<u64>) -> CudaResult<()> {
        // SAFETY: nobody reads them before this stream has come by.
        unsafe { digests.set_zero_async(&self.stream) }
    }

    /// Begins to copy to pinned memory, which is there after `wait`.
    pub(super) fn fetch(&self, from: &DeviceBuffer<u64>, to: &mut LockedBuffer<u64>) -> CudaResult<()> {
        // SAFETY: the caller keeps `to` and does not look at it before it has waited.
        unsafe { from.async_copy_to(to, &self.stream) }
    }
}

impl Drop for Queue<'_> {
    fn drop(&mut self) {
        // After an error there is nothing left to wait for.
        self.stream.synchronize().ok();
    }
}

/// What becomes of a product.
#[derive(Debug, Clone, Copy)]
pub(super) enum Product {
    /// Digests of its rows.
    Digests(Digests),
    /// The next layer's input, by this shift.
    Layer(DevicePointer<u32>, u32),
}

/// Memory on the current device.
pub(super) fn room<T: DeviceCopy>(length: usize) -> CudaResult<DeviceBuffer<T>> {
    // SAFETY: only kernels that were preceded by others that fill it read it.
    unsafe { DeviceBuffer::uninitialized(length) }
}

/// Threads of a panel, panels, tensors.
fn fill_grid(threads: u32, panels: u32, count: u32) -> GridSize {
    GridSize::xyz(threads.div_ceil(THREADS), panels.min(GRID_MAX), count)
}

/// The tile of a kernel on tensor cores or ordinary ones.
pub(super) fn tile(tensor_cores: bool) -> Tile {
    if tensor_cores { MMA } else { SIMT }
}
