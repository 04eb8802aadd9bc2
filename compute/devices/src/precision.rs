//! Measures how many times as fast a device computes a training's products in int8 as in f32.
//!
//! The ratio depends on the hardware: it is above 2 on a CPU with VNNI, and below 1 on a Skylake
//! Xeon. Both precisions are timed in turn and the shortest time of each counts, because other load
//! only ever lengthens a run, and seldom all runs of one precision.

use matrixai_kernels::{
    Unthrottled,
    exact::{
        Factor, InstructionSet, Matrix, MatrixMut, Product, ProjectionScratch, StoredMatrix,
        ThreadPool, WeightFormat,
    },
    gpu::exact::{ComputeDevice, DeviceArray, DeviceProduct, ExactGpu, ProductOutput},
};
use matrixai_protocol::language::{Int8Speedup, Precision};
use std::time::{Duration, Instant};

/// The product on a CPU, which takes 1 to 3 ms on one core. A smaller one understates the gain.
const CPU_SHAPE: ProductShape = ProductShape { tokens: 128, width: 512 };
/// The products on a GPU. A larger one is tried while the previous one is too short to be timed.
/// The largest has the size of an 8B model's layers, and needs about 120 MB of memory.
const GPU_SHAPES: [ProductShape; 5] = [
    ProductShape { tokens: 32, width: 64 },
    ProductShape { tokens: 128, width: 256 },
    ProductShape { tokens: 512, width: 1_024 },
    ProductShape { tokens: 1_024, width: 2_048 },
    ProductShape { tokens: 2_048, width: 4_096 },
];
/// A GPU's run must last this long, so that its launches and the wait hardly count.
const GPU_RUN_MIN: Duration = Duration::from_millis(2);
/// The number of runs in each precision. The first run allocates buffers, so two are needed. Further
/// ones are made only while all runs together have taken less than `RUNS_TIME_MAX`.
const RUNS_MIN: usize = 2;
const RUNS_MAX: usize = 6;
const RUNS_TIME_MAX: Duration = Duration::from_millis(40);
/// The number 1 in bf16, the usual format of base models.
const BF16_ONE: [u8; 2] = [0x80, 0x3f];

/// The size of a product of activations with a square matrix of weights.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ProductShape {
    tokens: usize,
    width: usize,
}

/// The shortest times of a layer's forward and backward product.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ProductTimes {
    in_f32: Duration,
    in_int8: Duration,
}

/// Measures a device's speed in int8 relative to f32. This takes about 20 ms on a CPU, and a few
/// tenths of a second on a GPU, which uses the kernel variants that its self-test has chosen.
/// Returns `None` if the GPU fails or lacks the memory.
#[must_use]
pub fn measure_int8_speedup(device: &ComputeDevice) -> Option<Int8Speedup> {
    let times = match device.gpu() {
        None => time_on_cpu(CPU_SHAPE),
        Some(gpu) => first_long_enough(|shape| time_on_gpu(gpu, shape)),
    };
    times?.speedup()
}

impl ProductTimes {
    /// Calls `run`, which returns the duration of one run, with both precisions in turn.
    fn shortest(mut run: impl FnMut(Precision) -> Option<Duration>) -> Option<Self> {
        let mut shortest = Self { in_f32: Duration::MAX, in_int8: Duration::MAX };
        let mut spent = Duration::ZERO;
        for runs in 1..=RUNS_MAX {
            let (in_f32, in_int8) = (run(Precision::F32)?, run(Precision::Int8)?);
            shortest.in_f32 = shortest.in_f32.min(in_f32);
            shortest.in_int8 = shortest.in_int8.min(in_int8);
            spent += in_f32 + in_int8;
            if runs >= RUNS_MIN && spent >= RUNS_TIME_MAX {
                break;
            }
        }
        Some(shortest)
    }

    fn speedup(self) -> Option<Int8Speedup> {
        let percent = (100 * self.in_f32.as_nanos()).checked_div(self.in_int8.as_nanos())?;
        Int8Speedup::from_percent(u32::try_from(percent).unwrap_or(u32::MAX).max(1))
    }
}

/// Returns the times of the smallest of [`GPU_SHAPES`] that lasts long enough, or else of the largest.
fn first_long_enough(
    mut time: impl FnMut(ProductShape) -> Option<ProductTimes>,
) -> Option<ProductTimes> {
    let [smaller @ .., largest] = GPU_SHAPES;
    for shape in smaller {
        let times = time(shape)?;
        if times.in_f32.min(times.in_int8) >= GPU_RUN_MIN {
            return Some(times);
        }
    }
    time(largest)
}

fn time_on_cpu(ProductShape { tokens, width }: ProductShape) -> Option<ProductTimes> {
    let (bytes, x) = (BF16_ONE.repeat(width * width), vec![1.0; tokens * width]);
    let (weights, x) =
        (StoredMatrix::new(WeightFormat::Bf16, &bytes, width), Matrix::new(&x, width));
    let (mut out, mut scratch) = (vec![0.0; tokens * width], ProjectionScratch::default());
    let mut pool = ThreadPool::new(InstructionSet::fastest(), 1);
    ProductTimes::shortest(|precision| {
        let (started, mut throttle) = (Instant::now(), Unthrottled);
        let mut scope = pool.scope(&mut throttle);
        for weights in [Factor::StoredTransposed(weights), Factor::Stored(weights)] {
            let out = MatrixMut::new(&mut out, width);
            match precision {
                Precision::F32 => scope.multiply(Product::new(x, weights), out).ok()?,
                Precision::Int8 => scope.multiply_int8(x, &[weights], out, &mut scratch).ok()?,
            }
        }
        Some(started.elapsed())
    })
}

fn time_on_gpu(
    gpu: &ExactGpu,
    ProductShape { tokens, width }: ProductShape,
) -> Option<ProductTimes> {
    // The results are discarded, and a comparison with the baseline would only distort the times.
    let (stream, bytes) = (gpu.without_comparisons().stream(), BF16_ONE.repeat(width * width));
    let weights = stream.weights(&StoredMatrix::new(WeightFormat::Bf16, &bytes, width));
    let [x, out] = [(); 2].map(|()| stream.zeros::<f32>(tokens * width));
    stream.fill(&x, 1.0_f32.to_bits());
    stream.synchronise().ok()?;
    let (x, out, mut groups) = (x.matrix(width), out.matrix(width), DeviceArray::default());
    ProductTimes::shortest(|precision| {
        let started = Instant::now();
        for is_transposed in [true, false] {
            match precision {
                Precision::F32 => {
                    let product = DeviceProduct::of(x, weights.view(), is_transposed);
                    stream.multiply(product, ProductOutput::Overwrite(None), out);
                }
                Precision::Int8 => {
                    stream.multiply_int8(
                        x,
                        (weights.view(), is_transposed),
                        None,
                        &mut groups,
                        out,
                    );
                }
            }
        }
        stream.synchronise().ok()?;
        Some(started.elapsed())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Measures runs that take these times in µs, and returns the speedup and the unused times.
    fn measure(times_us: &[u64]) -> (Option<u32>, usize) {
        let mut times = times_us.iter().copied().map(Duration::from_micros);
        let speedup = ProductTimes::shortest(|_| times.next()).and_then(ProductTimes::speedup);
        (speedup.map(Int8Speedup::percent), times.len())
    }

    #[test]
    fn interruptions_and_the_first_run_do_not_distort_the_ratio() {
        let times_us = [5_000, 900, 1_000, 4_500, 7_000, 500, 1_100, 3_500, 1_000, 550, 4_000, 600];
        assert_eq!(measure(&times_us), (Some(200), 0));
    }

    #[test]
    fn a_slow_device_runs_each_precision_only_twice() {
        assert_eq!(measure(&[90_000, 90_000, 30_000, 40_000, 1, 1]), (Some(75), 2));
    }

    #[test]
    fn a_failed_run_gives_no_measurement() {
        assert_eq!(measure(&[1_000, 500, 1_000]), (None, 0));
    }

    #[test]
    fn a_gpu_computes_the_smallest_product_that_can_be_timed() {
        let largest_tried = |ops_per_ns: f64| {
            let mut tried = None;
            first_long_enough(|shape| {
                let ops = 4 * shape.tokens * shape.width * shape.width;
                let in_f32 = Duration::from_nanos((ops as f64 / ops_per_ns) as u64);
                tried = Some(shape);
                Some(ProductTimes { in_f32, in_int8: in_f32 / 2 })
            });
            tried
        };
        // These are a simulated GPU, and cards of 4 and of 50 Tflop/s.
        assert_eq!(largest_tried(0.1), Some(GPU_SHAPES[0]));
        assert_eq!(largest_tried(4_000.0), Some(GPU_SHAPES[3]));
        assert_eq!(largest_tried(50_000.0), Some(GPU_SHAPES[4]));
    }

    #[test]
    fn the_cpu_is_measured() {
        assert!(measure_int8_speedup(&ComputeDevice::Cpu).is_some());
    }
}
