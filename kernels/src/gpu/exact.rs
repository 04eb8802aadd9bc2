//! The language model operators on a GPU (`cuda/exact.cu`), which demonstrate that a GPU can match
//! the CPU bit for bit.
//!
//! A thread pool can offload every matrix product of a step to it, and the row-wise operators are
//! compared one by one. Tensors do not stay on the device: every call copies its operands there and
//! back, so no worker trains this way.
#![allow(unsafe_code)]

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use cust::error::CudaResult;
use cust::launch;
use cust::memory::{CopyDestination, DeviceBuffer, DeviceCopy, DevicePointer};
use cust::module::Module;
use cust::stream::{Stream, StreamFlags};
use matrixai_protocol::philox::Draw;

use super::device::{Device, open_driver};
use crate::exact::{AdamStep, InstructionSet, MatmulDevice, MatrixMut, PIECE, Product};

/// The constants `SIDE`, `TERMS` and `LANES` of the CUDA kernels.
const SIDE: u32 = 64;
const TERMS: u32 = 16;
const LANES: u32 = 16;
const THREADS: u32 = LANES * LANES;
/// The number of rows in the self-test. It is odd, so that one warp is half empty.
const TEST_ROWS: usize = 3;

/// The CPU equivalent of a kernel. It takes the kernel's constants and one row of each of its four
/// arrays.
type CpuOperator = fn(InstructionSet, &[f32], [&mut [f32]; 4]);

const OPERATORS: [(&str, &[f32], CpuOperator); 9] = [
    ("exact_norm", &[0.0, 1e-6], norm),
    ("exact_norm", &[1.0, 1e-5], norm),
    ("exact_norm_back", &[0.0], norm_backward),
    ("exact_norm_back", &[1.0], norm_backward),
    ("exact_gelu", &[], gelu),
    ("exact_swiglu", &[], swiglu),
    ("exact_rotate", &[-1.0], rope),
    ("exact_softmax", &[0.7], softmax),
    ("exact_adamw", &[0.01, 0.9, 0.999, 0.1, 0.001, 0.19, 0.002, 1e-8, 0.03, 0.7], adamw),
];

/// A GPU with the language model kernels loaded.
#[derive(Debug)]
pub struct ExactGpu {
    // The module is declared first, so that it is unloaded before the device is dropped.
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
    /// Returns the GPUs of this machine's driver, or of `library` in its place.
    #[must_use]
    pub fn all(library: Option<&Path>) -> Vec<Self> {
        let load = |device: Device| {
            let module = device.make_current().and_then(|()| device.modules.load_exact()).ok()?;
            Some(Self { module, device, computed: 0.into(), declined: 0.into() })
        };
        if open_driver(library) {
            Device::all().into_iter().filter_map(load).collect()
        } else {
            Vec::new()
        }
    }

    /// Returns the number of products computed on this GPU and the number left to the CPU.
    #[must_use]
    pub fn products(&self) -> [u64; 2] {
        [&self.computed, &self.declined].map(|count| count.load(Ordering::Relaxed))
    }

    /// Returns the name of the first row-wise kernel that fails or differs from the CPU's result.
    #[must_use]
    pub fn wrong_operator(&self) -> Option<&'static str> {
        let agrees = |(name, constants, on_cpu): (&str, &[f32], CpuOperator), length: usize| {
            let mut host = test_values(TEST_ROWS * length);
            let device_result = self.rows(name, constants, &host, length);
            let mut rest = MatrixMut::new(&mut host, length);
            let mut arrays = [TEST_ROWS; 4].map(|rows| rest.take_rows(rows));
            for row in 0..TEST_ROWS {
                on_cpu(
                    InstructionSet::fastest(),
                    constants,
                    arrays.each_mut().map(|array| array.row(row)),
                );
            }
            device_result.is_ok_and(|device_result| {
                device_result.iter().zip(host).all(|(a, b)| a.to_bits() == b.to_bits())
            })
        };
        let wrong = |operator: &_| {
            ![1, 37, 2 * PIECE + 21].into_iter().all(|length| agrees(*operator, length))
        };
        OPERATORS.into_iter().find(wrong).map(|(name, ..)| name)
    }

    fn rows(
        &self,
        kernel: &str,
        constants: &[f32],
        arrays: &[f32],
        length: usize,
    ) -> CudaResult<Vec<f32>> {
        self.device.make_current()?;
        let (function, stream) =
            (self.module.get_function(kernel)?, Stream::new(StreamFlags::DEFAULT, None)?);
        let (numbers, rows) =
            (DeviceBuffer::from_slice(arrays)?, (arrays.len() / 4 / length) as u32);
        let mut operands = Operands {
            numbers: numbers.as_device_ptr(),
            rows,
            length: length as u32,
            constants: [0.0; 10],
        };
        operands.constants[..constants.len()].copy_from_slice(constants);
        // SAFETY: the buffer holds four arrays of these rows, and it lives until the stream has
        // been synchronised.
        unsafe {
            launch!(function<<<rows.div_ceil(THREADS / LANES), THREADS, 0, stream>>>(operands))
        }?;
        fetch(&stream, &numbers)
    }

    /// Computes a matrix product on the GPU. `totals` holds the initial sums and has the same shape
    /// as the result.
    fn product(
        &self,
        product: &Product<'_>,
        totals: &[f32],
        rows: u32,
        columns: u32,
    ) -> CudaResult<Vec<f32>> {
        self.device.make_current()?;
        let (function, stream) =
            (self.module.get_function("exact_product")?, Stream::new(StreamFlags::DEFAULT, None)?);
        let ([left, right], ends) = product.by_terms();
        let buffers = [
            DeviceBuffer::from_slice(&left)?,
            DeviceBuffer::from_slice(&right)?,
            DeviceBuffer::from_slice(totals)?,
        ];
        let ([left, right, out], ends) =
            (buffers.each_ref().map(|one| one.as_device_ptr()), DeviceBuffer::from_slice(&ends)?);
        let (grid, shared) = ((columns.div_ceil(SIDE), rows.div_ceil(SIDE)), 2 * TERMS * SIDE * 4);
        let (blocks, list) = (ends.len() as u32, ends.as_device_ptr());
        // SAFETY: the operands have a row for every term up to the last block end, and all buffers
        // live until the stream has been synchronised.
        unsafe {
            launch!(function<<<grid, THREADS, shared, stream>>>(left, right, out, rows, columns, list, blocks))
        }?;
        fetch(&stream, &buffers[2])
    }
}

impl MatmulDevice for ExactGpu {
    fn multiply(&self, product: &Product<'_>, out: &mut MatrixMut<'_>) -> bool {
        product.check(out);
        let (rows, columns) = (out.rows(), out.columns());
        let mut totals = vec![0.0; rows * columns];
        if product.adds {
            totals
                .chunks_mut(columns)
                .enumerate()
                .for_each(|(row, to)| to.copy_from_slice(out.row(row)));
        }
        let Some(Ok(totals)) =
            product.fused.then(|| self.product(product, &totals, rows as u32, columns as u32))
        else {
            self.declined.fetch_add(1, Ordering::Relaxed);
            return false;
        };
        totals
            .chunks(columns)
            .enumerate()
            .for_each(|(row, from)| out.row(row).copy_from_slice(from));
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

/// Generates four test arrays with values from beyond the range of `exp` down to subnormals. The
/// last array is non-negative, like second moments.
fn test_values(each: usize) -> Vec<f32> {
    let mut rng = Draw::new(&[0; 32], 0);
    let number = |index| {
        let size = [50.0, 4.0, 1.0, 1.0, 1e-15, 1e-38][rng.below(6) as usize];
        let number = rng.next_u32() as i32 as f32 / i32::MAX as f32 * size;
        if index < 3 * each { number } else { number.abs() }
    };
    (0..4 * each).map(number).collect()
}

fn norm(simd: InstructionSet, constants: &[f32], [x, weight, unit, y]: [&mut [f32]; 4]) {
    simd.norm(x, weight, constants[0] != 0.0, constants[1], unit, y);
}

fn norm_backward(
    simd: InstructionSet,
    constants: &[f32],
    [g, weight, unit, factor]: [&mut [f32]; 4],
) {
    simd.norm_backward(g, weight, constants[0] != 0.0, unit, factor[0]);
}

fn gelu(simd: InstructionSet, _: &[f32], [x, _, g, y]: [&mut [f32]; 4]) {
    simd.gelu(x, y);
    simd.gelu_backward(x, g);
}

fn swiglu(simd: InstructionSet, _: &[f32], [gate, up, g, y]: [&mut [f32]; 4]) {
    with_concatenated(gate, up, g.len(), |both| {
        simd.swiglu(both, y);
        simd.swiglu_backward(both, g);
    });
}

fn rope(simd: InstructionSet, constants: &[f32], [low, high, cosines, sines]: [&mut [f32]; 4]) {
    with_concatenated(low, high, sines.len(), |head| {
        simd.rope(head, &[cosines, sines].concat(), constants[0])
    });
}

fn softmax(simd: InstructionSet, constants: &[f32], [scores, slopes, g, out]: [&mut [f32]; 4]) {
    let pitch = g.len().next_multiple_of(LANES as usize);
    with_concatenated(scores, slopes, pitch, |both| {
        let (scores, slopes) = both.split_at_mut(pitch);
        simd.softmax(scores, g.len(), constants[0]);
        simd.softmax_backward(slopes, g.len(), scores, simd.dot(g, out), constants[0]);
    });
}

fn adamw(
    simd: InstructionSet,
    constants: &[f32],
    [weights, gradients, first, second]: [&mut [f32]; 4],
) {
    let [betas, rests, corrections] = [1, 3, 5].map(|i| [constants[i], constants[i + 1]]);
    let [rate, epsilon, decay, clip_factor] = [0, 7, 8, 9].map(|i| constants[i]);
    let step = AdamStep { rate, betas, rests, corrections, epsilon, decay, clip_factor };
    simd.adamw(&step, weights, gradients, first, second);
}

/// Concatenates two rows, each padded to `pitch` elements, runs `work` on the result and copies the
/// changes back.
fn with_concatenated(a: &mut [f32], b: &mut [f32], pitch: usize, work: impl FnOnce(&mut [f32])) {
    let padding = &vec![0.0; pitch - a.len()][..];
    let mut both = [&*a, padding, &*b, padding].concat();
    work(&mut both);
    a.copy_from_slice(&both[..a.len()]);
    b.copy_from_slice(&both[pitch..][..b.len()]);
}
