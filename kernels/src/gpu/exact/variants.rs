//! The choice between the baseline of a product and its tuned variant.

use super::arrays::DeviceMatrix;
use super::stream::GpuStream;
use crate::exact::WeightFormat;

/// A family of tuned kernels in `cuda/products.cu`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TunedKernel {
    /// The products of a few tokens with weights in f32, F16 or BF16.
    FloatVector,
    /// The products of one or two tokens with quantised weights.
    QuantisedVector,
    /// The products of more tokens with quantised weights.
    TensorCores,
    /// The products in int8, which requantise their weights and then use one of the last two.
    Int8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Variant {
    Baseline,
    Tuned,
}

/// A product that has a tuned kernel.
#[derive(Debug, Clone, Copy)]
#[allow(dead_code)]
pub(super) struct TunedProduct {
    pub(super) kernel: TunedKernel,
    pub(super) format: WeightFormat,
    /// The numbers of tokens, outputs and terms.
    pub(super) shape: [usize; 3],
}

impl GpuStream {
    /// Computes a product. `queue` queues one variant, which overwrites any matrix of `out`'s shape.
    pub(super) fn run_product(
        &self,
        _product: TunedProduct,
        out: DeviceMatrix<'_>,
        queue: impl Fn(Variant, DeviceMatrix<'_>),
    ) {
        queue(if self.device.has_tuned_products { Variant::Tuned } else { Variant::Baseline }, out);
    }
}
