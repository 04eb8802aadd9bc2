//! Computes a benchmark work unit, or one GPU's share of its rows, as a sequence of kernel
//! launches.

use std::ops::Range;
use std::sync::atomic::AtomicBool;

use crate::cuda::memory::{DeviceBuffer, LockedBuffer};
use matrixai_protocol::drilling::{Kernel, Workload};

use super::device::Device;
use super::duty_cycle::DutyCycle;
use super::launch::{Digests, Epilogue, GRID_MAX, Key, Queue, Shape, Tensors, allocate, tile};
use super::{GpuError, GpuVariant};

/// The size in words (64 MiB) of the operands generated per batch. Small products run concurrently,
/// so that they saturate the GPU.
const BATCH_WORDS: usize = 16 << 20;
/// The operand size in words (1 GiB) above which double buffering would take too much memory.
const DOUBLE_BUFFER_WORDS_MAX: usize = 256 << 20;
/// The number of steps per lane in one launch. That takes 50 ms if every step waits for memory.
const STEPS_AT_ONCE: u32 = 1 << 16;
/// The cost of one step of the `memwalk` memory benchmark, in matrix product operations.
const OPS_PER_STEP: u64 = super::launch::OPS_AT_ONCE / STEPS_AT_ONCE as u64;

/// The share of a benchmark work unit that one GPU computes.
#[derive(Debug, Clone)]
pub(super) struct UnitShare<'a> {
    pub(super) workload: &'a Workload,
    pub(super) seed: &'a [u8; 32],
    pub(super) path: GpuVariant,
    /// The rows that this GPU computes of every matrix product, or of the MLP's batch. The
    /// `memwalk` memory benchmark always computes all lanes.
    pub(super) rows: Range<u32>,
    pub(super) stop: &'a AtomicBool,
    /// The ratio of idle time to working time, which limits the GPU's duty cycle.
    pub(super) idle_ratio: f64,
}

impl UnitShare<'_> {
    /// Computes the row digests of these rows, for each product in turn.
    pub(super) fn compute(&self, device: &Device) -> Result<Vec<u64>, GpuError> {
        device.make_current()?;
        let duty_cycle = &DutyCycle::new(self.stop, self.idle_ratio);
        match self.workload.kernel() {
            Kernel::Igemm | Kernel::Fgemm => self.products(device, duty_cycle),
            Kernel::Memwalk => self.walk(device, duty_cycle),
            Kernel::Qmlp => self.layers(device, duty_cycle),
            Kernel::Program => Ok(Vec::new()),
        }
    }

    fn key(&self) -> Key {
        Key(Workload::key(&self.workload.header(self.seed)))
    }

    /// Returns the cost of products of these sizes in `fgemm` operations. Int8 is 4 times as fast,
    /// or 16 times on tensor cores.
    fn work(&self, sizes: [u32; 4], floats: bool) -> u64 {
        let ops = 2 * sizes.into_iter().map(u64::from).product::<u64>();
        ops / if floats {
            1
        } else if self.path == GpuVariant::TensorCores {
            16
        } else {
            4
        }
    }

    /// Runs `igemm` or `fgemm`. The operands of the next batch of products are generated while the
    /// current batch is computed.
    fn products(&self, device: &Device, duty_cycle: &DutyCycle<'_>) -> Result<Vec<u64>, GpuError> {
        let [m, n, k, times, fma, ..] = *self.workload.params();
        let floats = self.workload.kernel() == Kernel::Fgemm;
        let rows = self.rows.len() as u32;
        let shape = Shape::new(rows, n, if floats { k * 4 } else { k });
        let words = shape.words();
        let both = words[0] + words[1];
        let together = (BATCH_WORDS / both).clamp(1, GRID_MAX as usize).min(times as usize) as u32;
        let lanes = if both * together as usize > DOUBLE_BUFFER_WORDS_MAX || together == times {
            1
        } else {
            2
        };
        let mut lanes = (0..lanes)
            .map(|_| {
                BatchStream::new(
                    duty_cycle,
                    words.map(|words| words * together as usize),
                    (rows * together) as usize,
                )
            })
            .collect::<Result<Vec<_>, _>>()?;

        let modules = &device.modules;
        let fill = |name| modules.fill.get_function(name);
        let (fill_left, fill_right, multiply) = match (floats, fma, self.path) {
            (true, 0, _) => ("fill_float_rows", "fill_float_columns", "fgemm_rounded"),
            (true, ..) => ("fill_float_rows", "fill_float_columns", "fgemm_fused"),
            (false, _, GpuVariant::TensorCores) => ("fill_bytes", "fill_bytes", "igemm_mma"),
            (false, ..) => ("fill_bytes", "fill_bytes", "igemm_dp4a"),
        };
        let (fill_left, fill_right) = (fill(fill_left)?, fill(fill_right)?);
        let module = if floats { &modules.fgemm } else { &modules.igemm };
        let tile = tile(!floats && self.path == GpuVariant::TensorCores);
        let multiply = modules.tiled(module, multiply, tile)?;

        let mut digests = Vec::with_capacity(rows as usize * times as usize);
        let first_row = u64::from(self.rows.start);
        for (batch, first) in (0..times).step_by(together as usize).enumerate() {
            let turn = batch % lanes.len();
            let lane = &mut lanes[turn];
            lane.collect(&mut digests)?;
            let count = together.min(times - first);
            let tensors = |stream| Tensors { key: self.key(), stream, tensor: first, count, k };
            if floats {
                lane.queue.fill_float_rows(
                    &fill_left,
                    &lane.left,
                    &shape,
                    first_row,
                    tensors(0),
                )?;
                lane.queue.fill_float_columns(&fill_right, &lane.right, &shape, tensors(1))?;
            } else {
                lane.queue.fill_bytes(
                    &fill_left,
                    &lane.left,
                    (&shape, true),
                    first_row,
                    tensors(0),
                )?;
                lane.queue.fill_bytes(&fill_right, &lane.right, (&shape, false), 0, tensors(1))?;
            }
            lane.queue.clear(&mut lane.digests)?;
            let result = Epilogue::Digests(Digests {
                sums: lane.digests.as_device_ptr(),
                first_row: u64::from(first) * u64::from(m) + first_row,
                rows_apart: u64::from(m),
            });
            let ops = self.work([rows, n, k, count], floats);
            lane.queue.multiply(
                &multiply,
                tile,
                (&lane.left, &lane.right),
                (shape, count, ops),
                result,
            )?;
            lane.queue.fetch(&lane.digests, &mut lane.host_buffer)?;
            lane.pending = (rows * count) as usize;
        }
        // The CUDA stream that is next in turn holds the oldest batch of matrix products, so its
        // digests are collected first.
        let batches = times.div_ceil(together) as usize;
        for turn in batches..batches + lanes.len() {
            let turn = turn % lanes.len();
            lanes[turn].collect(&mut digests)?;
        }
        Ok(digests)
    }

    /// Runs `qmlp`. The weights of the next layer are generated while the current layer is
    /// computed.
    fn layers(&self, device: &Device, duty_cycle: &DutyCycle<'_>) -> Result<Vec<u64>, GpuError> {
        let [_, width, depth, shift, ..] = *self.workload.params();
        let rows = self.rows.len() as u32;
        let shape = Shape::new(rows, width, width);
        let [left, right] = shape.words();
        let mut layers = [allocate::<u32>(left)?, allocate(left)?];
        let ahead = right <= DOUBLE_BUFFER_WORDS_MAX;
        let weights = (0..if ahead { 2 } else { 1 })
            .map(|_| allocate::<u32>(right))
            .collect::<Result<Vec<_>, _>>()?;
        let mut digests = allocate::<u64>(rows as usize)?;
        let mut host_buffer = LockedBuffer::new(&0u64, rows as usize)?;
        let (mut queue, filling) = (Queue::new(duty_cycle)?, Queue::new(duty_cycle)?);

        let modules = &device.modules;
        let fill = modules.fill.get_function("fill_bytes")?;
        let tensor_cores = self.path == GpuVariant::TensorCores;
        let tile = tile(tensor_cores);
        let multiply = modules.tiled(
            &modules.qmlp,
            if tensor_cores { "qmlp_mma" } else { "qmlp_dp4a" },
            tile,
        )?;
        let tensors =
            |stream, tensor| Tensors { key: self.key(), stream, tensor, count: 1, k: width };
        let make = |layer: u32| {
            let weights = &weights[layer as usize % weights.len()];
            if layer < depth {
                filling.fill_bytes(&fill, weights, (&shape, false), 0, tensors(2, layer))
            } else {
                Ok(())
            }
        };

        queue.fill_bytes(
            &fill,
            &layers[0],
            (&shape, true),
            u64::from(self.rows.start),
            tensors(0, 0),
        )?;
        make(0)?;
        let ops = self.work([rows, width, width, 1], false);
        for layer in 0..depth {
            queue.after(&filling)?;
            if ahead {
                // Wait until the previous layer has read the weights that are about to be replaced.
                filling.after(&queue)?;
                make(layer + 1)?;
            }
            let result = Epilogue::Layer(layers[1].as_device_ptr(), shift);
            let weights = &weights[layer as usize % weights.len()];
            queue.multiply(&multiply, tile, (&layers[0], weights), (shape, 1, ops), result)?;
            layers.swap(0, 1);
            if !ahead {
                filling.after(&queue)?;
                make(layer + 1)?;
            }
        }
        queue.clear(&mut digests)?;
        let sums = Digests {
            sums: digests.as_device_ptr(),
            first_row: u64::from(self.rows.start),
            rows_apart: 0,
        };
        queue.digest_layer(&modules.qmlp.get_function("qmlp_digest")?, &layers[0], shape, sums)?;
        queue.fetch(&digests, &mut host_buffer)?;
        queue.wait()?;
        Ok(host_buffer.to_vec())
    }

    /// Runs all lanes (chains of random reads) of the `memwalk` memory benchmark on the GPU.
    fn walk(&self, device: &Device, duty_cycle: &DutyCycle<'_>) -> Result<Vec<u64>, GpuError> {
        let ([_, q, rounds, ..], words) = (*self.workload.params(), self.workload.table_words());
        let lanes = 1u32 << q;
        let block = u32::try_from(words >> q).map_err(|_| GpuError::None(Kernel::Memwalk))?;
        let mut tables = [allocate::<u64>(words as usize)?, allocate(words as usize)?];
        let state = allocate::<u64>(lanes as usize)?;
        let mut host_buffer = LockedBuffer::new(&0u64, lanes as usize)?;
        let mut queue = Queue::new(duty_cycle)?;
        let module = &device.modules.memwalk;
        let (first, next) =
            (module.get_function("memwalk_table")?, module.get_function("memwalk_round")?);
        let pieces = || {
            (0..block)
                .step_by(STEPS_AT_ONCE as usize)
                .map(|from| (from, block.min(from.saturating_add(STEPS_AT_ONCE))))
        };
        for (from, to) in pieces() {
            queue.walk_table(&first, (&tables[0], &state), self.key(), (lanes, block, from, to))?;
            queue.add(u64::from(to - from) * OPS_PER_STEP)?;
        }
        for round in 1..=rounds {
            for (from, to) in pieces() {
                let tables = (&tables[0], &tables[1], &state);
                queue.walk(&next, tables, round, (lanes, block, from, to))?;
                queue.add(u64::from(to - from) * OPS_PER_STEP)?;
            }
            tables.swap(0, 1);
        }
        queue.fetch(&state, &mut host_buffer)?;
        queue.wait()?;
        Ok(host_buffer.to_vec())
    }
}

/// A CUDA stream with the buffers for one batch of products. The queue is dropped first, which
/// waits for its work.
#[derive(Debug)]
struct BatchStream<'a> {
    queue: Queue<'a>,
    left: DeviceBuffer<u32>,
    right: DeviceBuffer<u32>,
    digests: DeviceBuffer<u64>,
    /// The host buffer for the digests. It is pinned, so that the copy does not block the other
    /// stream.
    host_buffer: LockedBuffer<u64>,
    /// The number of digests that are being copied to the host.
    pending: usize,
}

impl<'a> BatchStream<'a> {
    fn new(
        duty_cycle: &'a DutyCycle<'a>,
        [left, right]: [usize; 2],
        digests: usize,
    ) -> Result<Self, GpuError> {
        Ok(Self {
            queue: Queue::new(duty_cycle)?,
            left: allocate(left)?,
            right: allocate(right)?,
            digests: allocate(digests)?,
            host_buffer: LockedBuffer::new(&0, digests)?,
            pending: 0,
        })
    }

    /// Waits for the previous batch, if any, and appends its digests to `into`.
    fn collect(&mut self, into: &mut Vec<u64>) -> Result<(), GpuError> {
        if self.pending > 0 {
            self.queue.wait()?;
            into.extend_from_slice(&self.host_buffer[..self.pending]);
            self.pending = 0;
        }
        Ok(())
    }
}
