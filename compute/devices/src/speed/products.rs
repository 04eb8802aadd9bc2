//! Times the matrix products of whole layers by the device's clock, including the quantisation of
//! their inputs.

use super::scale::SpeedScale;
use matrixai_kernels::{
    exact::WeightFormat,
    gpu::exact::{
        DeviceError, DeviceWeights, ExactGpu, GpuStream, ProductKind, SyntheticOperands,
        TunedKernel, Variant,
    },
};
use std::{fmt, time::Duration};

/// The least size of the weights that decoding reads, which is over three times the largest L2 cache.
const DECODED_BYTES_MIN: usize = 400 << 20;

const MEASURED: [(Phase, WeightFormat); 11] = [
    (Phase::Decoding, WeightFormat::Q4_0),
    (Phase::Decoding, WeightFormat::Q4K),
    (Phase::Decoding, WeightFormat::Q6K),
    (Phase::Decoding, WeightFormat::Q8_0),
    (Phase::Decoding, WeightFormat::Bf16),
    (Phase::Prefill, WeightFormat::Q4_0),
    (Phase::Prefill, WeightFormat::Q4K),
    (Phase::Prefill, WeightFormat::Q6K),
    (Phase::Prefill, WeightFormat::Q8_0),
    (Phase::TrainingF32, WeightFormat::Bf16),
    (Phase::TrainingInt8, WeightFormat::Bf16),
];

/// The work that a measurement stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The products of one token, whose limit is the memory bandwidth.
    Decoding,
    Prefill,
    /// The forward and backward products with frozen weights, as in LoRA.
    TrainingF32,
    TrainingInt8,
}

/// The times of one phase's products with weights of one format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProductSpeed {
    pub phase: Phase,
    pub format: WeightFormat,
    pub tokens: usize,
    /// The size of the distinct weights that the timed products read.
    pub weight_bytes: u64,
    pub multiply_adds: u64,
    /// The device's nominal memory bandwidth in bytes per second, if its driver reports one.
    pub memory_bytes_per_s: Option<u64>,
    /// The time of each variant. The tuned one is absent if there is none, or if it is faulty.
    pub times: Vec<(Variant, Duration)>,
}

impl Phase {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Decoding => "decoding",
            Self::Prefill => "prefill",
            Self::TrainingF32 => "training_f32",
            Self::TrainingInt8 => "training_int8",
        }
    }

    fn kinds(self) -> Vec<ProductKind> {
        let directions = [true, false].into_iter();
        match self {
            Self::Decoding | Self::Prefill => vec![ProductKind::Projection],
            Self::TrainingF32 => {
                directions.map(|is_transposed| ProductKind::Float { is_transposed }).collect()
            }
            Self::TrainingInt8 => {
                directions.map(|is_transposed| ProductKind::Int8 { is_transposed }).collect()
            }
        }
    }

    const fn kernel(self, format: WeightFormat) -> Option<TunedKernel> {
        match self {
            Self::Decoding if format.is_quantised() => Some(TunedKernel::QuantisedVector),
            Self::Decoding => Some(TunedKernel::FloatVector),
            Self::Prefill => Some(TunedKernel::TensorCores),
            Self::TrainingF32 => None,
            Self::TrainingInt8 => Some(TunedKernel::Int8),
        }
    }
}

impl ProductSpeed {
    #[must_use]
    pub fn bytes_per_s(&self, time: Duration) -> f64 {
        self.weight_bytes as f64 / time.as_secs_f64()
    }

    /// Returns the operations per second, of which a multiply-add is two.
    #[must_use]
    pub fn operations_per_s(&self, time: Duration) -> f64 {
        2.0 * self.multiply_adds as f64 / time.as_secs_f64()
    }

    /// Returns the rate at which the weights are read, as a fraction of the nominal bandwidth.
    #[must_use]
    pub fn bandwidth_share(&self, time: Duration) -> Option<f64> {
        self.memory_bytes_per_s.map(|nominal| self.bytes_per_s(time) / nominal as f64)
    }
}

impl fmt::Display for ProductSpeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.phase.name(), self.format)?;
        for (separator, &(variant, time)) in [": ", ", "].into_iter().zip(&self.times) {
            write!(f, "{separator}{} ", variant.name())?;
            if self.phase != Phase::Decoding {
                write!(f, "{:.2} Top/s", self.operations_per_s(time) / 1e12)?;
                continue;
            }
            write!(f, "{:.1} GB/s", self.bytes_per_s(time) / 1e9)?;
            if let Some(share) = self.bandwidth_share(time) {
                write!(f, " ({:.0} % of the bandwidth)", 100.0 * share)?;
            }
        }
        Ok(())
    }
}

/// Measures decoding, prefill and training in both variants. This needs about 1 GB of the GPU's
/// memory. The variants are compared on these shapes first, which may change [`ExactGpu::variants`].
///
/// # Errors
/// Fails if the GPU does, or has too little free memory.
pub fn measure_products(
    gpu: &ExactGpu,
    scale: SpeedScale,
) -> Result<Vec<ProductSpeed>, DeviceError> {
    MEASURED.into_iter().map(|(phase, format)| measure(gpu, scale, phase, format)).collect()
}

fn measure(
    gpu: &ExactGpu,
    scale: SpeedScale,
    phase: Phase,
    format: WeightFormat,
) -> Result<ProductSpeed, DeviceError> {
    let (shapes, is_decoding) = (layer_shapes(scale), phase == Phase::Decoding);
    let layer_weights: usize = shapes.iter().flatten().map(|[rows, columns]| rows * columns).sum();
    let layer_bytes = layer_weights / format.block().0 * format.block().1;
    let exceeds_cache = is_decoding && scale == SpeedScale::Full;
    let layers = if exceeds_cache { DECODED_BYTES_MIN.div_ceil(layer_bytes) } else { 1 };
    let tokens = if is_decoding { 1 } else { scale.prompt_tokens() };

    let on = gpu.stream();
    let upload = |shapes: &Vec<[usize; 2]>| -> Vec<DeviceWeights> {
        shapes.iter().map(|shape| on.synthetic_weights(format, *shape)).collect()
    };
    let weights: Vec<_> = (0..layers).flat_map(|_| shapes.iter().map(upload)).collect();
    let mut products: Vec<(ProductKind, Vec<_>, SyntheticOperands)> = Vec::new();
    for kind in phase.kinds() {
        for matrices in &weights {
            let views: Vec<_> = matrices.iter().map(|matrix| (matrix.view(), None)).collect();
            // Only inference multiplies several matrices in one launch.
            for views in views.chunks(if kind == ProductKind::Projection { views.len() } else { 1 })
            {
                let operands = on.synthetic_operands(tokens, kind.shape(views));
                products.push((kind, views.to_vec(), operands));
            }
        }
    }
    let mut queue = |on: &GpuStream| {
        for (kind, views, operands) in &mut products {
            on.multiply_synthetic(*kind, views, (operands, tokens));
        }
    };
    // As for a model, the rehearsal allocates the scratch memory and compares the variants.
    on.set_rehearsing(true);
    queue(&on);
    on.synchronise()?;

    let choices = gpu.variants();
    let has_tuned = phase.kernel(format).is_some_and(|kernel| choices[kernel as usize].is_usable());
    let time = |variant| {
        let on = gpu.forcing(variant).stream();
        Ok((variant, on.time(scale.runs(), is_decoding, || queue(&on))?))
    };
    let variants = [Variant::Baseline].into_iter().chain(has_tuned.then_some(Variant::Tuned));
    Ok(ProductSpeed {
        phase,
        format,
        tokens,
        weight_bytes: (layers * layer_bytes) as u64,
        multiply_adds: (phase.kinds().len() * layers * layer_weights * tokens) as u64,
        memory_bytes_per_s: gpu.memory_bytes_per_s(),
        times: variants.map(time).collect::<Result<_, DeviceError>>()?,
    })
}

/// Returns the rows and columns of a layer's matrices, grouped by the inputs that they share.
fn layer_shapes(scale: SpeedScale) -> [Vec<[usize; 2]>; 4] {
    let of = scale.decoder();
    let [width, inner, queries, keys] =
        [of.width, of.inner, of.heads * of.head_width, of.key_heads * of.head_width]
            .map(|dimension| dimension as usize);
    [
        vec![[queries, width], [keys, width], [keys, width]],
        vec![[width, queries]],
        vec![[inner, width]; 2],
        vec![[width, inner]],
    ]
}
