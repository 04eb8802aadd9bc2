//! Products on synthetic operands, with which the variants are tested and timed.
#![allow(unsafe_code)]

use std::ptr;
use std::time::Duration;

use matrixai_protocol::philox::Draw;

use crate::cuda::sys;

use super::arrays::{DeviceArray, DeviceMatrix, dimension};
use super::loaded::DeviceError;
use super::products::{DeviceProduct, ProductOutput};
use super::stream::GpuStream;
use super::tuned_products::Layer;
use super::variants::ProductKind;
use super::weights::DeviceWeights;
use crate::exact::{StoredMatrix, WeightFormat};
use crate::gpu::DriverError;

/// The number of random values or blocks after which synthetic operands repeat. It is prime, so
/// that the rows of a matrix differ.
const PERIOD: usize = 16_381;
/// The maximum number of values that synthetic inputs take in memory. Beyond it their rows overlap.
const INPUTS_MAX: usize = 1 << 20;

/// The random inputs, the scratch memory and the result of products with up to a number of rows.
#[derive(Debug)]
pub struct SyntheticOperands {
    inputs: DeviceArray,
    /// The distance between the rows of the inputs, and their length.
    stride: usize,
    terms: usize,
    groups: DeviceArray<u32>,
    out: DeviceArray,
}

impl ProductKind {
    /// Returns the outputs and the terms of the product with matrices that share their inputs.
    #[must_use]
    pub fn shape(self, layers: &[Layer<'_>]) -> [usize; 2] {
        let shape = |(of, _): &Layer<'_>| match self {
            Self::Float { is_transposed: false } | Self::Int8 { is_transposed: false } => {
                [of.columns(), of.rows()]
            }
            Self::Projection | Self::Float { .. } | Self::Int8 { .. } => [of.rows(), of.columns()],
        };
        let terms = layers.first().map_or(0, |first| shape(first)[1]);
        [layers.iter().map(|of| shape(of)[0]).sum(), terms]
    }
}

impl GpuStream {
    /// Uploads a matrix of finite random weights with this many rows and columns.
    #[must_use]
    pub fn synthetic_weights(&self, format: WeightFormat, shape: [usize; 2]) -> DeviceWeights {
        self.weights(&StoredMatrix::new(format, &random_weights(format, shape), shape[1]))
    }

    /// Allocates the operands of products with up to `rows` rows and this [`ProductKind::shape`].
    #[must_use]
    pub fn synthetic_operands(
        &self,
        rows: usize,
        [outputs, terms]: [usize; 2],
    ) -> SyntheticOperands {
        let stride = terms.min((INPUTS_MAX / rows).max(4) / 4 * 4);
        let length = (rows - 1) * stride + terms;
        let period = random_inputs(length.min(PERIOD));
        let mut inputs = period.repeat(length.div_ceil(PERIOD));
        inputs.truncate(length);
        let (inputs, mut out) = (self.array(&inputs), DeviceArray::default());
        self.fit(&mut out, rows * outputs);
        SyntheticOperands { inputs, stride, terms, groups: DeviceArray::default(), out }
    }

    /// Queues the product of `rows` synthetic inputs with some matrices, plus their biases.
    pub fn multiply_synthetic(
        &self,
        kind: ProductKind,
        layers: &[Layer<'_>],
        (operands, rows): (&mut SyntheticOperands, usize),
    ) {
        let SyntheticOperands { inputs, stride, terms, groups, out } = operands;
        assert!((rows - 1) * *stride + *terms <= inputs.len(), "the inputs have these rows");
        let mut x = inputs.slice(0..*terms, *terms);
        (x.rows, x.stride) = (dimension(rows), dimension(*stride));
        let [outputs, _] = kind.shape(layers);
        self.multiply_as(kind, x, layers, groups, out.slice(0..rows * outputs, outputs));
    }

    /// Writes the products of `x` with each of the matrices, plus its bias, to consecutive columns of `out`.
    pub(super) fn multiply_as(
        &self,
        kind: ProductKind,
        x: DeviceMatrix<'_>,
        layers: &[Layer<'_>],
        groups: &mut DeviceArray<u32>,
        out: DeviceMatrix<'_>,
    ) {
        let mut end = 0;
        let parts = layers.iter().map(|&of| {
            let start = end;
            end += kind.shape(&[of])[0];
            (of, out.column_range(start..end))
        });
        match kind {
            ProductKind::Projection => {
                self.project(x, layers.iter().copied(), groups, out);
            }
            ProductKind::Float { is_transposed } => parts.for_each(|((of, bias), out)| {
                let product = DeviceProduct::of(x, of, is_transposed);
                self.multiply(product, ProductOutput::Overwrite(bias), out);
            }),
            ProductKind::Int8 { is_transposed } => parts.for_each(|((of, bias), out)| {
                self.multiply_int8(x, (of, is_transposed), bias, groups, out);
            }),
        }
    }

    /// Runs some work `runs` times, and returns its shortest time by the device's clock. The work
    /// of a decoding step is replayed as a CUDA graph, as in a model.
    ///
    /// # Errors
    /// Returns the stream's failure.
    pub fn time(
        &self,
        runs: usize,
        is_decoding: bool,
        mut queue: impl FnMut(),
    ) -> Result<Duration, DeviceError> {
        let events = [(); 2].map(|()| {
            let mut event = ptr::null_mut();
            self.attempt(|| {
                // SAFETY: the driver writes one handle.
                Ok(DriverError::check(unsafe { sys::cuEventCreate(&raw mut event, 0) })?)
            });
            event
        });
        let ([start, end], mut shortest_ms) = (events, f32::INFINITY);
        for run in 0..runs {
            // SAFETY: a stream calls the driver only if it has not failed, so the event exists.
            let record = |event| self.call(|on| unsafe { sys::cuEventRecord(event, on) });
            self.set_decoding(is_decoding);
            // An untimed repetition keeps the device busy while the host queues the timed one.
            if run > 0 {
                queue();
            }
            record(start);
            queue();
            record(end);
            self.synchronise().ok();
            let mut elapsed_ms = f32::INFINITY;
            self.attempt(|| {
                // SAFETY: both events exist and have completed, and the driver writes one number.
                let result = unsafe { sys::cuEventElapsedTime(&raw mut elapsed_ms, start, end) };
                Ok(DriverError::check(result)?)
            });
            shortest_ms = shortest_ms.min(elapsed_ms);
        }
        for event in events.into_iter().filter(|event| !event.is_null()) {
            // SAFETY: the event exists, and is not used again.
            let _ = unsafe { sys::cuEventDestroy_v2(event) };
        }
        self.failure().cloned().map_or(Ok(()), Err)?;
        Ok(Duration::try_from_secs_f64(f64::from(shortest_ms) / 1e3).unwrap_or(Duration::MAX))
    }
}

/// Returns seeded random values of magnitude below 4.
pub(super) fn random_inputs(count: usize) -> Vec<f32> {
    let mut draw = Draw::new(&[0; 32], 1);
    (0..count).map(|_| f32::from(draw.next_u32() as i16) / 9_001.0).collect()
}

/// Returns the bytes of a matrix of seeded random weights, all of which are finite.
pub(super) fn random_weights(format: WeightFormat, [rows, columns]: [usize; 2]) -> Vec<u8> {
    let ((block_weights, block_bytes), mut draw) = (format.block(), Draw::new(&[0; 32], 2));
    let blocks = rows * columns / block_weights;
    let mut period = Vec::new();
    for _ in 0..blocks.min(PERIOD) {
        // The mask keeps every half and every f32 between 2⁻³¹ and 1 in magnitude.
        let half = || (draw.next_u32() as u16 & 0xbbff | 0x3000).to_le_bytes();
        let start = period.len();
        period.extend(std::iter::repeat_with(half).flatten().take(block_bytes));
        if format == WeightFormat::Mxfp4 {
            // The scale is a power of two with the bias 127.
            period[start] = 120 + period[start] % 8;
        }
    }
    let mut bytes = period.repeat(blocks.div_ceil(PERIOD));
    bytes.truncate(blocks * block_bytes);
    bytes
}
