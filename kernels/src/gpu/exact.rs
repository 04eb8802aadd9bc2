//! The arithmetic of language models on a GPU (`cuda/exact.cu`), to show that it has the processor's bits there.
//!
//! A crew can hand it every product of a step. The operators on rows are compared one by one. Absent: tensors that stay on the device.
//! Every call copies its operands there and back, so no worker trains this way.
#![set_memory_limit(unsafe_code)]

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use cust::error::CudaResult;
use cust::launch;
use cust::memory::{CopyDestination, DeviceBuffer, DeviceCopy, DevicePointer};
use cust::module::Module;
use cust::stream::{Stream, StreamFlags};
use matrixai_protocol::philox::Draw;

use super::device::{Device, open_driver};
use crate::exact::{AdamStep, Instructions, MatrixMut, Multiplier, PIECE, Product};

/// `SIDE`, `TERMS` and `LANES` of the kernels.
const SIDE: u32 = 64;
const TERMS: u32 = 16;
const LANES: u32 = 16;
const THREADS: u32 = LANES * LANES;
/// Odd, so that a warp is half empty.
const TRIAL_ROWS: usize = 3;

/// What the processor makes of one row of each of a kernel's four arrays, given the constants.
type OnProcessor = fn(Instructions, &[f32], [&mut [f32]; 4]);

const OPERATORS: [(&str, &[f32], OnProcessor); 9] = [
    ("exact_norm", &[0.0, 1e-6], norm),
    ("exact_norm", &[1.0, 1e-5], norm),
    ("exact_norm_back", &[0.0], norm_back),
    ("exact_norm_back", &[1.0], norm_back),
    ("exact_gelu", &[], gelu),
    ("exact_swiglu", &[], swiglu),
    ("exact_rotate", &[-1.0], rotate),
    ("exact_softmax", &[0.7], softmax),
    ("exact_adamw", &[0.01, 0.9, 0.999, 0.1, 0.001, 0.19, 0.002, 1e-8, 0.03, 0.7], adamw),
];

/// A GPU with the kernels of language models.
#[derive(Debug)]
pub struct ExactGpu {
    // Unloaded before the device goes.
    module: Module,
    device: Device,
    computed: AtomicU64,
    declined: AtomicU64,
}

#[derive(Clone, Copy, DeviceCopy)]
#[repr(C)]
struct Operands {
    numbers: DevicePointer<f32>,
    rows: u32,
    length: u32,
    constants: [f32; 10],
}

impl ExactGpu {
    /// Those of this machine's driver, or of a library that takes its place.
    #[must_use]
    pub fn all(library: Option<&Path>) -> Vec<Self> {
        let load = |device: Device| {
            let module = device.enter().and_then(|()| device.modules.load_exact()).ok()?;
            Some(Self { module, device, computed: 0.into(), declined: 0.into() })
        };
        if open_driver(library) { Device::all().into_iter().filter_map(load).collect() } else { Vec::new() }
    }

    /// How many products it has computed, and how many it has left to the processor.
    #[must_use]
    pub fn products(&self) -> [u64; 2] {
        [&self.computed, &self.declined].map(|count| count.load(Ordering::Relaxed))
    }

    /// The first kernel for rows that fails, or has other bits than the processor.
    #[must_use]
    pub fn wrong_operator(&self) -> Option<&'static str> {
        let agrees = |(name, constants, on_processor): (&str, &[f32], OnProcessor), length: usize| {
            let mut here = trial_numbers(TRIAL_ROWS * length);
            let there = self.rows(name, constants, &here, length);
            let mut rest = MatrixMut::new(&mut here, length);
            let mut arrays = [TRIAL_ROWS; 4].map(|rows| rest.take_rows(rows));
            for row in 0..TRIAL_ROWS {
                on_processor(Instructions::fastest(), constants, arrays.each_mut().map(|array| array.row(row)));
            }
            there.is_ok_and(|there| there.iter().zip(here).all(|(a, b)| a.to_bits() == b.to_bits()))
        };
        let wrong = |operator: &_| ![1, 37, 2 * PIECE + 21].into_iter().all(|length| agrees(*operator, length));
        OPERATORS.into_iter().find(wrong).map(|(name, ..)| name)
    }

    fn rows(&self, kernel: &str, constants: &[f32], arrays: &[f32], length: usize) -> CudaResult<Vec<f32>> {
        self.device.enter()?;
        let (function, stream) = (self.module.get_function(kernel)?, Stream::new(StreamFlags::DEFAULT, None)?);
        let (numbers, rows) = (DeviceBuffer::from_slice(arrays)?, (arrays.len() / 4 / length) as u32);
        let mut operands =
            Operands { numbers: numbers.as_device_ptr(), rows, length: length as u32, constants: [0.0; 10] };
        operands.constants[..constants.len()].copy_from_slice(constants);
        // SAFETY: the buffer has four arrays of these rows, and outlives the wait for the stream.
        unsafe { launch!(function<<<rows.div_ceil(THREADS / LANES), THREADS, 0, stream>>>(operands)) }?;
        fetch(&stream, &numbers)
    }

    /// `totals` and the result have the product's shape.
    fn product(&self, product: &Product<'_>, totals: &[f32], rows: u32, columns: u32) -> CudaResult<Vec<f32>> {
        self.device.enter()?;
        let (function, stream) = (self.module.get_function("exact_product")?, Stream::new(StreamFlags::DEFAULT, None)?);
        let ([left, right], ends) = product.by_terms();
        let buffers =
            [DeviceBuffer::from_slice(&left)?, DeviceBuffer::from_slice(&right)?, DeviceBuffer::from_slice(totals)?];
        let ([left, right, out], ends) =
            (buffers.each_ref().map(|one| one.as_device_ptr()), DeviceBuffer::from_slice(&ends)?);
        let (grid, shared) = ((columns.div_ceil(SIDE), rows.div_ceil(SIDE)), 2 * TERMS * SIDE * 4);
        let (blocks, list) = (ends.len() as u32, ends.as_device_ptr());
        // SAFETY: the factors have a row for every term up to the last end, and all buffers outlive the wait for the stream.
        unsafe { launch!(function<<<grid, THREADS, shared, stream>>>(left, right, out, rows, columns, list, blocks)) }?;
        fetch(&stream, &buffers[2])
    }
}

impl Multiplier for ExactGpu {
    fn multiply(&self, product: &Product<'_>, out: &mut MatrixMut<'_>) -> bool {
        product.check(out);
        let (rows, columns) = (out.rows(), out.columns());
        let mut totals = vec![0.0; rows * columns];
        if product.adds {
            totals.chunks_mut(columns).enumerate().for_each(|(row, to)| to.copy_from_slice(out.row(row)));
        }
        let Some(Ok(totals)) = product.fused.then(|| self.product(product, &totals, rows as u32, columns as u32))
        else {
            self.declined.fetch_add(1, Ordering::Relaxed);
            return false;
        };
        totals.chunks(columns).enumerate().for_each(|(row, from)| out.row(row).copy_from_slice(from));
        self.computed.fetch_add(1, Ordering::Relaxed);
        true
    }
}

fn fetch(stream: &Stream, buffer: &DeviceBuffer<f32>) -> CudaResult<Vec<f32>> {
    stream.synchronize()?;
    let mut numbers = vec![0.0; buffer.len()];
    buffer.copy_to(&mut numbers[..])?;
    Ok(numbers)
}

/// Four arrays with numbers from beyond the exponential's range down to subnormal ones. The last is not negative, as second moments are.
fn trial_numbers(each: usize) -> Vec<f32> {
    let mut draw = Draw::new(&[0; 32], 0);
    let number = |place| {
        let size = [50.0, 4.0, 1.0, 1.0, 1e-15, 1e-38][draw.below(6) as usize];
        let number = draw.next_u32() as i32 as f32 / i32::MAX as f32 * size;
        if place < 3 * each { number } else { number.abs() }
    };
    (0..4 * each).map(number).collect()
}

fn norm(vectors: Instructions, constants: &[f32], [x, weight, unit, y]: [&mut [f32]; 4]) {
    vectors.norm(x, weight, constants[0] != 0.0, constants[1], unit, y);
}

fn norm_back(vectors: Instructions, constants: &[f32], [g, weight, unit, factor]: [&mut [f32]; 4]) {
    vectors.norm_back(g, weight, constants[0] != 0.0, unit, factor[0]);
}

fn gelu(vectors: Instructions, _: &[f32], [x, _, g, y]: [&mut [f32]; 4]) {
    vectors.gelu(x, y);
    vectors.gelu_back(x, g);
}

fn swiglu(vectors: Instructions, _: &[f32], [gate, up, g, y]: [&mut [f32]; 4]) {
    side_by_side(gate, up, g.len(), |both| {
        vectors.swiglu(both, y);
        vectors.swiglu_back(both, g);
    });
}

fn rotate(vectors: Instructions, constants: &[f32], [low, high, cosines, sines]: [&mut [f32]; 4]) {
    side_by_side(low, high, sines.len(), |head| vectors.rotate(head, &[cosines, sines].concat(), constants[0]));
}

fn softmax(vectors: Instructions, constants: &[f32], [scores, slopes, g, out]: [&mut [f32]; 4]) {
    let pitch = g.len().next_multiple_of(LANES as usize);
    side_by_side(scores, slopes, pitch, |both| {
        let (scores, slopes) = both.split_at_mut(pitch);
        vectors.softmax(scores, g.len(), constants[0]);
        vectors.softmax_back(slopes, g.len(), scores, vectors.dot(g, out), constants[0]);
    });
}

fn adamw(vectors: Instructions, constants: &[f32], [weights, gradients, first, second]: [&mut [f32]; 4]) {
    let [betas, rests, corrections] = [1, 3, 5].map(|i| [constants[i], constants[i + 1]]);
    let [rate, epsilon, decay, clip_factor] = [0, 7, 8, 9].map(|i| constants[i]);
    let step = AdamStep { rate, betas, rests, corrections, epsilon, decay, clip_factor };
    vectors.adamw(&step, weights, gradients, first, second);
}

/// Lets `work` change two rows as one, in which each takes `pitch` numbers.
fn side_by_side(a: &mut [f32], b: &mut [f32], pitch: usize, work: impl FnOnce(&mut [f32])) {
    let padding = &vec![0.0; pitch - a.len()][..];
    let mut both = [&*a, padding, &*b, padding].concat();
    work(&mut both);
    a.copy_from_slice(&both[..a.len()]);
    b.copy_from_slice(&both[pitch..][..b.len()]);
}
