//! The launches of the tuned products (`cuda/products.cu`).

use super::arrays::{DeviceMatrix, dimension};
use super::launch_list::THREADS;
use super::stream::GpuStream;
use super::variants::TunedKernel;
use super::weights::{ExpertSegments, PANEL_ROWS, WeightsView};
use crate::exact::{GROUP, WeightFormat};

/// The number of words in a quantised group of activations, and of bytes in a requantised one of weights.
pub(super) const GROUP_WORDS: usize = 12;
const REQUANTISED_GROUP_BYTES: usize = WeightFormat::Int8.block().1;
/// The number of matrices that one launch can multiply.
pub(super) const LAYERS_MAX: usize = 3;
/// The kernels for floats need a multiple of this many terms.
const FLOAT_STEP: usize = 64;
/// The largest numbers of tokens for which the vector kernels and the narrow tile are used.
const FLOAT_VECTOR_TOKENS: usize = 32;
const QUANTISED_VECTOR_TOKENS: usize = 4;
const NARROW_TOKENS: usize = 64;
/// The side of the narrow and of the wide tile of the tensor cores.
const NARROW: usize = 32;
const WIDE: usize = 128;
/// Larger matrices are requantised in parts. This size holds any layer of an 8B model.
const REQUANTISED_BYTES_MAX: usize = 64 << 20;

/// A matrix of weights, with the bias of its outputs.
pub type Layer<'a> = (WeightsView<'a>, Option<DeviceMatrix<'a>>);

/// The left factor of a product, in floats or in quantised groups.
#[derive(Debug, Clone, Copy)]
pub(super) struct Activations {
    address: u64,
    row_bytes: u32,
    /// Whether earlier terms have been multiplied already, so that the output holds their sums.
    resumes: bool,
}

#[derive(Clone, Copy, Default)]
#[repr(C)]
struct LayerArgument {
    weights: u64,
    bias: u64,
    rows: u32,
    padding: u32,
}

#[derive(Clone, Copy)]
#[repr(C)]
struct Projection<'a> {
    layers: [LayerArgument; LAYERS_MAX],
    out: DeviceMatrix<'a>,
    x: u64,
    segments: u64,
    x_row_bytes: u32,
    terms: u32,
    row_bytes: u32,
    format: u32,
    resumes: u32,
    padding: u32,
}

impl Activations {
    pub(super) const fn floats(x: DeviceMatrix<'_>) -> Self {
        Self { address: x.address, row_bytes: 4 * x.stride, resumes: false }
    }

    pub(super) fn quantised(address: u64, terms: usize) -> Self {
        Self {
            address,
            row_bytes: dimension(4 * GROUP_WORDS * terms.div_ceil(GROUP)),
            resumes: false,
        }
    }

    /// Skips whole groups of quantised terms.
    const fn skip(self, terms: usize) -> Self {
        let address = self.address + (4 * GROUP_WORDS * (terms / GROUP)) as u64;
        Self { address, resumes: terms > 0, ..self }
    }
}

/// Returns the family of tuned kernels that multiplies this many tokens by layers with like rows.
pub(super) fn kernel_for(layers: &[Layer<'_>], tokens: usize) -> Option<TunedKernel> {
    if layers[0].0.format().is_quantised() {
        let is_vector = tokens <= QUANTISED_VECTOR_TOKENS;
        return Some(if is_vector {
            TunedKernel::QuantisedVector
        } else {
            TunedKernel::TensorCores
        });
    }
    let suits = |(weights, _): &Layer<'_>| {
        let is_aligned = (weights.address | u64::from(weights.row_bytes)).is_multiple_of(16);
        is_aligned && weights.columns() > 0 && weights.columns().is_multiple_of(FLOAT_STEP)
    };
    (tokens <= FLOAT_VECTOR_TOKENS && layers.iter().all(suits)).then_some(TunedKernel::FloatVector)
}

/// Returns the name of a kernel, and the tokens and outputs of its tile.
fn kernel_and_tile(format: WeightFormat, tokens: usize) -> (&'static str, [usize; 2]) {
    use WeightFormat::{
        Bf16, F16, F32, Int8, Iq4Nl, Iq4Xs, Mxfp4, Q4_0, Q4_1, Q4K, Q5_0, Q5_1, Q5K, Q6K, Q8_0,
    };
    const SIGNED: [&str; 2] = ["exact_tensor_narrow_signed", "exact_tensor_wide_signed"];
    const OFFSET: [&str; 2] = ["exact_tensor_narrow_offset", "exact_tensor_wide_offset"];
    const HALVES: [&str; 2] = ["exact_tensor_narrow_halves", "exact_tensor_wide_halves"];
    let floats =
        |one, four| if tokens == 1 { (one, [1, PANEL_ROWS]) } else { (four, [4, PANEL_ROWS]) };
    let quantised = |vector, [narrow, wide]: [&'static str; 2]| match tokens {
        ..=QUANTISED_VECTOR_TOKENS => (vector, [1, PANEL_ROWS]),
        _ if tokens <= NARROW_TOKENS => (narrow, [NARROW; 2]),
        _ => (wide, [WIDE; 2]),
    };
    match format {
        F32 => floats("exact_vector_f32", "exact_vector_f32_four"),
        F16 => floats("exact_vector_f16", "exact_vector_f16_four"),
        Bf16 => floats("exact_vector_bf16", "exact_vector_bf16_four"),
        Q4_0 => quantised("exact_vector_q4_0", OFFSET),
        Q4_1 => quantised("exact_vector_q4_1", OFFSET),
        Q5_0 => quantised("exact_vector_q5_0", OFFSET),
        Q5_1 => quantised("exact_vector_q5_1", OFFSET),
        Q8_0 => quantised("exact_vector_q8_0", SIGNED),
        Q4K => quantised("exact_vector_q4_k", OFFSET),
        Q5K => quantised("exact_vector_q5_k", OFFSET),
        Q6K => quantised("exact_vector_q6_k", HALVES),
        Iq4Nl => quantised("exact_vector_iq4_nl", SIGNED),
        Iq4Xs => quantised("exact_vector_iq4_xs", SIGNED),
        Mxfp4 => quantised("exact_vector_mxfp4", SIGNED),
        Int8 => quantised("exact_vector_int8", SIGNED),
    }
}

/// Returns the size in bytes of a requantised row, which is the same on average for the transpose.
const fn requantised_row_bytes(weights: WeightsView<'_>) -> usize {
    weights.columns().div_ceil(GROUP) * REQUANTISED_GROUP_BYTES
}

/// Returns the number of rows that are requantised at a time, which is whole panels.
fn requantised_rows(weights: WeightsView<'_>) -> usize {
    let tiles = REQUANTISED_BYTES_MAX / (WIDE * requantised_row_bytes(weights));
    (tiles.max(1) * WIDE).min(weights.rows().next_multiple_of(PANEL_ROWS))
}

/// Returns the size of the scratch memory that [`GpuStream::multiply_requantised`] needs.
pub(super) fn requantised_words(weights: WeightsView<'_>) -> usize {
    requantised_rows(weights) * requantised_row_bytes(weights) / 4
}

impl GpuStream {
    /// Writes x · Wᵀ, plus any bias, for each of some layers for which [`kernel_for`] finds a kernel.
    pub(super) fn project_tuned(
        &self,
        x: Activations,
        segments: Option<ExpertSegments<'_>>,
        layers: &[Layer<'_>],
        out: DeviceMatrix<'_>,
    ) {
        let (first, tokens) = (layers[0].0, ExpertSegments::tokens(segments, out));
        let (kernel, [tile_tokens, tile_outputs]) = kernel_and_tile(first.format(), tokens);
        let describe = |(weights, bias): &Layer<'_>| LayerArgument {
            weights: weights.address,
            bias: bias.map_or(0, |bias| bias.list(weights.rows())),
            rows: weights.rows,
            padding: 0,
        };
        let projection = Projection {
            layers: std::array::from_fn(|index| {
                layers.get(index).map(describe).unwrap_or_default()
            }),
            out,
            x: x.address,
            segments: segments.map_or(0, ExpertSegments::address),
            x_row_bytes: x.row_bytes,
            terms: first.columns,
            row_bytes: first.row_bytes,
            format: first.format,
            resumes: x.resumes.into(),
            padding: 0,
        };
        let tiles = layers.iter().map(|(weights, _)| weights.rows().div_ceil(tile_outputs)).sum();
        let grid = [tokens.div_ceil(tile_tokens), tiles, ExpertSegments::count(segments)];
        self.launch(kernel, grid, &[&projection]);
    }

    /// Writes x · W, or x · Wᵀ if `is_transposed`, plus any bias, in int8. `scratch` is the address of
    /// [`requantised_words`] words.
    pub(super) fn multiply_requantised(
        &self,
        x: Activations,
        (weights, bias): Layer<'_>,
        is_transposed: bool,
        scratch: u64,
        out: DeviceMatrix<'_>,
    ) {
        let step = requantised_rows(weights);
        for first in (0..weights.rows()).step_by(step) {
            let rows = first..weights.rows().min(first + step);
            let part = weights.row_range(rows.clone());
            // The rows are either outputs, or terms that continue the chains of the part before.
            let (x, terms, bias, out) = if is_transposed {
                (
                    x,
                    part.columns(),
                    bias.map(|bias| bias.column_range(rows.clone())),
                    out.column_range(rows),
                )
            } else {
                (x.skip(first), part.rows(), bias.filter(|_| rows.end == weights.rows()), out)
            };
            let shape = [out.columns(), terms.next_multiple_of(GROUP)];
            let requantised = WeightsView::at(scratch, WeightFormat::Int8, shape);
            let grid = [part.rows().div_ceil(PANEL_ROWS), part.columns().div_ceil(THREADS), 1];
            self.launch(
                "exact_requantise",
                grid,
                &[&part, &u32::from(is_transposed), &requantised],
            );
            self.project_tuned(x, None, &[(requantised, bias)], out);
        }
    }
}
