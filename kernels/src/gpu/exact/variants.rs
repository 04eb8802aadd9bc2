//! The two variants of a matrix product, and the reasons for which a device uses one of them.
//!
//! Both variants are written to give the CPU's bits. The baseline is simple, whereas the tuned
//! kernels depend on details of the hardware, so a device may give up any of those and continue.

use std::fmt;
use std::time::Duration;

use crate::exact::WeightFormat;
use crate::gpu::DriverError;

/// The environment variable with which an operator forces the baseline.
pub const GPU_KERNELS_ENV: &str = "MATRIXAI_GPU_KERNELS";

/// One of the two implementations of a product.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Variant {
    Baseline,
    Tuned,
}

/// A group of tuned kernels, which a device uses or gives up as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TunedKernel {
    /// The products of a few tokens with floating-point weights.
    FloatVector,
    /// The products of up to four tokens with quantised weights.
    QuantisedVector,
    /// The products of more tokens with quantised weights.
    TensorCores,
    /// The products in int8 whose weights are requantised first.
    Int8,
}

/// One value for each [`TunedKernel`], in the order of [`TunedKernel::ALL`].
pub type PerKernel<T> = [T; TunedKernel::ALL.len()];

/// The operator with which activations are multiplied with weights.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProductKind {
    /// `GpuStream::project`, which inference uses.
    Projection,
    /// `GpuStream::multiply`, with which training computes x · W or x · Wᵀ in f32.
    Float { is_transposed: bool },
    /// `GpuStream::multiply_int8`.
    Int8 { is_transposed: bool },
}

/// The description of a product that has a tuned kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TunedProduct {
    pub(super) kernel: TunedKernel,
    pub(super) format: WeightFormat,
    /// The rows and the columns of the result, and the terms of each sum.
    pub(super) shape: [usize; 3],
    pub(super) layout: WeightLayout,
}

/// The way in which a product reads its weights, which selects different code in a kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WeightLayout {
    /// The product is x · Wᵀ.
    OutputMajor,
    /// The product is x · W.
    InputMajor,
    /// Each segment of rows is multiplied with the transposed matrix of its own expert. The
    /// number is the bound on a segment's rows, rounded up to a power of two.
    Experts(usize),
}

/// The variant that a device uses for one group of kernels, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VariantChoice {
    pub kernel: TunedKernel,
    pub reason: ChoiceReason,
    /// The times of one product in the self-test, if both variants were timed.
    pub times: Option<VariantTimes>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VariantTimes {
    pub baseline: Duration,
    pub tuned: Duration,
}

/// The reason for a [`VariantChoice`]. Only the first two select the tuned variant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChoiceReason {
    Faster,
    /// The tuned kernel is correct, and the device had too little free memory to time it.
    Untimed,
    Slower,
    /// The operator has forced the baseline.
    Forced,
    /// The driver cannot compile the tuned kernels.
    NotLoaded(DriverError),
    /// The tuned kernel has failed a test on small inputs, which the text names.
    WrongAnswer(String),
    /// The tuned kernel has differed from the baseline on a model's product, which the text names.
    Differs(String),
    /// The tuned kernel shares code with this one, which is faulty.
    SharesCode(TunedKernel),
}

impl Variant {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Baseline => "baseline",
            Self::Tuned => "tuned",
        }
    }
}

impl TunedKernel {
    pub const ALL: [Self; 4] =
        [Self::FloatVector, Self::QuantisedVector, Self::TensorCores, Self::Int8];

    /// Returns the name that logs and reports use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::FloatVector => "float_vector",
            Self::QuantisedVector => "quantised_vector",
            Self::TensorCores => "tensor_cores",
            Self::Int8 => "int8",
        }
    }

    /// Returns the other group that launches some of the same kernels.
    pub(super) const fn sharing_code(self) -> Option<Self> {
        match self {
            Self::FloatVector | Self::QuantisedVector => None,
            Self::TensorCores => Some(Self::Int8),
            Self::Int8 => Some(Self::TensorCores),
        }
    }
}

impl VariantChoice {
    #[must_use]
    pub const fn variant(&self) -> Variant {
        match self.reason {
            ChoiceReason::Faster | ChoiceReason::Untimed => Variant::Tuned,
            _ => Variant::Baseline,
        }
    }

    /// Whether the baseline is used because the tuned kernel does not work on this device.
    #[must_use]
    pub const fn is_fallback(&self) -> bool {
        !self.is_usable() && !matches!(self.reason, ChoiceReason::Forced)
    }

    /// Whether the tuned kernel has passed all tests so far, even if it is the slower one.
    #[must_use]
    pub const fn is_usable(&self) -> bool {
        matches!(self.reason, ChoiceReason::Faster | ChoiceReason::Untimed | ChoiceReason::Slower)
    }

    /// Returns how many times as fast as the baseline the tuned kernel was in the self-test.
    #[must_use]
    pub fn speedup(&self) -> Option<f64> {
        let times = self.times.filter(|times| !times.tuned.is_zero())?;
        Some(times.baseline.div_duration_f64(times.tuned))
    }
}

impl fmt::Display for TunedProduct {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [rows, columns, terms] = self.shape;
        write!(f, "a product of {rows} x {terms} inputs with ")?;
        write!(f, "{terms} x {columns} {:?} weights", self.format)
    }
}

impl fmt::Display for ChoiceReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Faster => f.write_str("the tuned kernel is correct and faster"),
            Self::Untimed => f.write_str(
                "the tuned kernel is correct, and the GPU had too little free memory to time it",
            ),
            Self::Slower => f.write_str("the tuned kernel is correct but not faster"),
            Self::Forced => write!(f, "{GPU_KERNELS_ENV} asks for the baseline"),
            Self::NotLoaded(error) => {
                write!(f, "the driver cannot load the tuned kernels: {error}")
            }
            Self::WrongAnswer(test) => {
                write!(f, "the tuned kernel gives a wrong result for {test}")
            }
            Self::Differs(product) => {
                write!(f, "the tuned kernel differs from the baseline for {product}")
            }
            Self::SharesCode(other) => {
                write!(f, "the tuned kernel shares code with {}, which is faulty", other.name())
            }
        }
    }
}

impl fmt::Display for VariantChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kernel, variant) = (self.kernel.name(), self.variant().name());
        write!(f, "the {kernel} products use the {variant} variant, because {}", self.reason)
    }
}
