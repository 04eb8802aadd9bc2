//! Selects the kernel for a CPU and a weight format, and handles the rows that do not fill its
//! registers.
#![allow(unsafe_code)]

use super::{
    activations::ActivationGroup,
    float_kernel::{self, CHAINS, COLUMN_STEP},
    format::{GROUP, WeightFormat},
    integer_kernel,
    matrix::StoredMatrix,
    reference,
    requantised::{Int8Block, RegisterKernel},
    words::{self, ROWS_MAX, Words},
};
use crate::exact::{
    lanes::{Detected, InstructionSet},
    matrix::{Matrix, MatrixMut},
};

/// The number of weight rows that every kernel can process at once.
pub(crate) const ROW_STEP: usize = CHAINS * ROWS_MAX;
/// The maximum number of tokens in [`KernelInput::Quantised`].
pub(crate) const TOKENS_MAX: usize = integer_kernel::TOKENS_MAX;

/// The activations of a product with stored weights.
#[derive(Clone, Copy)]
pub(crate) enum KernelInput<'a> {
    Floats(Matrix<'a>),
    Quantised(&'a [ActivationGroup]),
}

type Kernel = unsafe fn(&[u8], KernelInput<'_>, &mut MatrixMut<'_>);

/// The kernels of one kind of CPU.
struct Kernels {
    /// The products with weights in each of [`WeightFormat::ALL`], and then in [`WeightFormat::Int8`].
    stored: [Kernel; WeightFormat::ALL.len() + 1],
    int8: unsafe fn(Int8Block<'_>),
}

/// Returns all kernels, compiled with these target features.
macro_rules! kernels_for {
    ($words:ty, $features:literal) => {{
        #[target_feature(enable = $features)]
        fn int8(block: Int8Block<'_>) {
            block.multiply::<$words, RegisterKernel>();
        }
        #[target_feature(enable = $features)]
        fn kernel<const FORMAT: usize>(
            weights: &[u8],
            input: KernelInput<'_>,
            out: &mut MatrixMut<'_>,
        ) {
            run::<$words, FORMAT>(weights, input, out);
        }
        const STORED: [Kernel; WeightFormat::ALL.len() + 1] = [
            kernel::<0>,
            kernel::<1>,
            kernel::<2>,
            kernel::<3>,
            kernel::<4>,
            kernel::<5>,
            kernel::<6>,
            kernel::<7>,
            kernel::<8>,
            kernel::<9>,
            kernel::<10>,
            kernel::<11>,
            kernel::<12>,
            kernel::<13>,
            kernel::<14>,
        ];
        &Kernels { stored: STORED, int8 }
    }};
}

const fn format_at(index: usize) -> WeightFormat {
    if index < WeightFormat::ALL.len() { WeightFormat::ALL[index] } else { WeightFormat::Int8 }
}

#[inline(always)]
fn run<W: Words, const FORMAT: usize>(
    weights: &[u8],
    input: KernelInput<'_>,
    out: &mut MatrixMut<'_>,
) {
    let format = const { format_at(FORMAT) };
    if const { format_at(FORMAT).is_quantised() } {
        let KernelInput::Quantised(activations) = input else {
            unreachable!("the input is quantised")
        };
        integer_kernel::multiply::<W>(format, weights, activations, out);
    } else {
        let KernelInput::Floats(x) = input else { unreachable!("the input is not quantised") };
        for token in 0..x.rows() {
            float_kernel::multiply::<W>(format, weights, x.row(token), out.row(token));
        }
    }
}

impl InstructionSet {
    /// Returns the SIMD kernels, if this CPU has the extensions that they need.
    fn stored_kernels(self) -> Option<&'static Kernels> {
        match self.detected() {
            #[cfg(target_arch = "x86_64")]
            Detected::Avx512Amx | Detected::Avx512Vnni if is_x86_feature_detected!("avx512bw") => {
                Some(kernels_for!(words::x86::Avx512Words<true>, "avx512f,avx512bw,avx512vnni"))
            }
            #[cfg(target_arch = "x86_64")]
            Detected::Avx512 if is_x86_feature_detected!("avx512bw") => {
                Some(kernels_for!(words::x86::Avx512Words<false>, "avx512f,avx512bw"))
            }
            #[cfg(target_arch = "x86_64")]
            Detected::Avx512 | Detected::Avx2 if is_x86_feature_detected!("f16c") => {
                Some(kernels_for!(words::x86::Avx2Words, "avx2,fma,f16c"))
            }
            #[cfg(target_arch = "aarch64")]
            Detected::Neon if std::arch::is_aarch64_feature_detected!("dotprod") => {
                Some(kernels_for!(words::neon::NeonWords, "neon,dotprod"))
            }
            _ => None,
        }
    }

    fn stored_kernel(self, format: WeightFormat) -> Option<Kernel> {
        self.stored_kernels().map(|kernels| kernels.stored[format as usize])
    }

    /// Extends the sums of a product in int8 by one block of terms.
    pub(crate) fn multiply_int8(self, block: Int8Block<'_>) {
        #[cfg(target_arch = "x86_64")]
        if self.detected() == Detected::Avx512Amx {
            // SAFETY: this instruction set exists only if AMX is available.
            return unsafe { super::amx::multiply(block) };
        }
        match self.stored_kernels() {
            // SAFETY: the CPU has the kernel's target features.
            Some(kernels) => unsafe { (kernels.int8)(block) },
            None => block.multiply_plainly(),
        }
    }

    /// Whether a product in int8 can read a matrix without packing it.
    pub(crate) fn quantises_in_place(self, matrix: &StoredMatrix<'_>) -> bool {
        matrix.format == WeightFormat::Bf16
            && matrix.interleaved_head == 0
            && matrix.rows().is_multiple_of(GROUP)
            && matrix.columns().is_multiple_of(GROUP)
            && self.stored_kernels().is_some()
    }

    /// Whether [`InstructionSet::multiply_stored`] supports a matrix of floating-point weights.
    pub(crate) fn has_float_kernel(self, matrix: &StoredMatrix<'_>) -> bool {
        matrix.columns().is_multiple_of(COLUMN_STEP) && self.stored_kernel(matrix.format).is_some()
    }

    /// Multiplies the activations with the matrix's rows from `first` on, one for each column of
    /// `out`. With interleaved heads, those rows must consist of whole heads.
    pub(crate) fn multiply_stored(
        self,
        (matrix, first): (&StoredMatrix<'_>, usize),
        input: KernelInput<'_>,
        mut out: MatrixMut<'_>,
    ) {
        let (tokens, rows, row_bytes) = (out.rows(), out.columns(), matrix.row_bytes);
        let weights = &matrix.bytes[first * row_bytes..][..rows * row_bytes];
        match (self.stored_kernel(matrix.format), input) {
            (Some(kernel), _) => {
                let whole = rows / ROW_STEP * ROW_STEP;
                let (weights, rest) = weights.split_at(whole * row_bytes);
                // SAFETY: the CPU has the kernel's target features.
                unsafe { kernel(weights, input, &mut out.part(0..tokens, 0..whole)) };
                if whole < rows {
                    let (mut padded, mut results) = (rest.to_vec(), vec![0.0; tokens * ROW_STEP]);
                    padded.resize(ROW_STEP * row_bytes, 0);
                    // SAFETY: the CPU has the kernel's target features.
                    unsafe { kernel(&padded, input, &mut MatrixMut::new(&mut results, ROW_STEP)) };
                    for (token, results) in results.chunks(ROW_STEP).enumerate() {
                        out.row(token)[whole..].copy_from_slice(&results[..rows - whole]);
                    }
                }
            }
            (None, KernelInput::Quantised(activations)) => {
                for token in 0..tokens {
                    for (out, row) in out.row(token).iter_mut().zip(weights.chunks(row_bytes)) {
                        let own = activations[token..].iter().step_by(tokens);
                        *out = reference::quantised_dot(matrix.format, row, own);
                    }
                }
            }
            (None, KernelInput::Floats(_)) => unreachable!("the caller has checked for a kernel"),
        }
        if matrix.interleaved_head > 0 {
            separate_pairs(out, matrix.interleaved_head);
        }
    }
}

/// Moves the even elements of each head to its first half, and the odd ones to its second half.
fn separate_pairs(mut out: MatrixMut<'_>, head_width: usize) {
    let mut pairs = vec![0.0; head_width];
    for token in 0..out.rows() {
        for head in out.row(token).chunks_exact_mut(head_width) {
            pairs.copy_from_slice(head);
            let (low, high) = head.split_at_mut(head_width / 2);
            for ((low, high), pair) in low.iter_mut().zip(high).zip(pairs.as_chunks().0) {
                [*low, *high] = *pair;
            }
        }
    }
}

/// Returns the smallest number of rows into whose multiples a matrix can be divided among threads.
pub(crate) fn row_step(matrix: &StoredMatrix<'_>) -> usize {
    let head = matrix.interleaved_head.max(1);
    (1..=ROW_STEP).map(|heads| heads * head).find(|rows| rows % ROW_STEP == 0).unwrap_or(head)
}
