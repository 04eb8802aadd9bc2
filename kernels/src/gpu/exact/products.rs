//! Matrix products, and the launches of their baseline (`cuda/exact/product.cuh` and `quantised.cuh`).

use super::arrays::{DeviceArray, DeviceMatrix};
use super::launch_list::THREADS;
use super::stream::GpuStream;
use super::tuned_products::{self, Activations, GROUP_WORDS, LAYERS_MAX, Layer};
use super::variants::{ProductKind, TunedKernel, TunedProduct, Variant, WeightLayout};
use super::weights::{ExpertSegments, WeightsView};
use crate::exact::{GROUP, WeightFormat};

/// The rows and columns of the kernels' tiles.
const WIDE: [usize; 2] = [128, 64];
const WIDE_QUANTISED: [usize; 2] = [64, 64];
const NARROW: [usize; 2] = [8, 32];

/// The way in which a product enters its output.
#[derive(Debug, Clone, Copy)]
pub enum ProductOutput<'a> {
    /// The product, plus any bias, replaces the output.
    Overwrite(Option<DeviceMatrix<'a>>),
    /// The sum of each block of terms is added to the output in turn.
    Accumulate,
    /// The whole product is added to the output.
    Add,
    /// The product times a factor replaces the output.
    Scale(f32),
    /// The product times a factor is added to the output, with one rounding.
    AddScaled(f32),
}

/// A matrix product with the bits of [`crate::exact::Product`].
#[derive(Debug, Clone, Copy)]
pub struct DeviceProduct<'a> {
    left: DeviceMatrix<'a>,
    right: WeightsView<'a>,
    /// Whether the rows of each operand run along the terms of the sums.
    along_terms: [bool; 2],
    ends: Option<DeviceMatrix<'a, u32>>,
}

#[derive(Clone, Copy)]
#[repr(C)]
struct ProductArguments<'a> {
    operands: [WeightsView<'a>; 2],
    out: DeviceMatrix<'a>,
    bias: u64,
    ends: u64,
    segments: u64,
    along_terms: [u32; 2],
    terms: u32,
    epilogue: u32,
    scale: f32,
    padding: u32,
}

impl<'a> DeviceProduct<'a> {
    /// Describes left · right, or left · rightᵀ if `is_transposed`.
    pub fn of(
        left: DeviceMatrix<'a>,
        right: impl Into<WeightsView<'a>>,
        is_transposed: bool,
    ) -> Self {
        Self { left, right: right.into(), along_terms: [true, is_transposed], ends: None }
    }

    /// Describes leftᵀ · right, whose sums over the rows form blocks that end at `ends`, or else
    /// after every 256 rows. `ends` must ascend to the number of rows.
    #[must_use]
    pub fn over_rows(
        [left, right]: [DeviceMatrix<'a>; 2],
        ends: Option<DeviceMatrix<'a, u32>>,
    ) -> Self {
        Self { left, right: right.into(), along_terms: [false; 2], ends }
    }
}

impl GpuStream {
    /// Computes a product. Weights are widened to f32 as they are read.
    pub fn multiply(
        &self,
        product: DeviceProduct<'_>,
        output: ProductOutput<'_>,
        out: DeviceMatrix<'_>,
    ) {
        if let (ProductOutput::Overwrite(bias), [true, true]) = (output, product.along_terms)
            && !product.right.format().is_quantised()
        {
            return self.project(
                product.left,
                [(product.right, bias)],
                &mut DeviceArray::default(),
                out,
            );
        }
        self.multiply_floats(product, output, None, out);
    }

    /// Queues the baseline of a product of floats.
    fn multiply_floats(
        &self,
        product: DeviceProduct<'_>,
        output: ProductOutput<'_>,
        segments: Option<ExpertSegments<'_>>,
        out: DeviceMatrix<'_>,
    ) {
        let DeviceProduct { left, right, along_terms, ends } = product;
        let operands = [left.into(), right];
        let [[rows, terms], [columns, right_terms]] = [0, 1].map(|i| {
            let WeightsView { rows, columns, .. } = operands[i];
            if along_terms[i] { [rows, columns] } else { [columns, rows] }
        });
        assert!(terms == right_terms && terms > 0, "the factors of a product agree");
        assert_eq!(out.shape(), [rows, columns], "the shape of a result");
        let (epilogue, bias, scale) = match output {
            ProductOutput::Overwrite(bias) => (0, bias, 1.0),
            ProductOutput::Accumulate => (1, None, 1.0),
            ProductOutput::Add => (2, None, 1.0),
            ProductOutput::Scale(scale) => (3, None, scale),
            ProductOutput::AddScaled(scale) => (4, None, scale),
        };
        let arguments = ProductArguments {
            operands,
            out,
            bias: bias.map_or(0, |bias| bias.list(out.columns())),
            ends: ends.map_or(0, |ends| ends.address),
            segments: segments.map_or(0, |segments| segments.address()),
            along_terms: along_terms.map(u32::from),
            terms,
            epilogue,
            scale,
            padding: 0,
        };
        let (kernel, tile) = match right.format() {
            _ if ExpertSegments::tokens(segments, out) <= NARROW[0] => {
                ("exact_product_narrow", NARROW)
            }
            WeightFormat::F32 => ("exact_product", WIDE),
            _ => ("exact_product_stored", WIDE),
        };
        self.launch(kernel, grid(out, segments, tile), &[&arguments]);
    }

    /// Writes x · Wᵀ for each of the matrices W, plus its bias, to consecutive columns of `out`,
    /// with the bits of [`crate::exact::PoolScope::project`]. `groups` is a scratch array.
    pub fn project<'a>(
        &self,
        x: DeviceMatrix<'_>,
        layers: impl IntoIterator<Item = (WeightsView<'a>, Option<DeviceMatrix<'a>>)>,
        groups: &mut DeviceArray<u32>,
        out: DeviceMatrix<'_>,
    ) {
        self.project_segments(x, None, &Vec::from_iter(layers), groups, out);
    }

    /// Works like [`GpuStream::project`] without biases, but multiplies each segment of rows by its
    /// own expert's matrices. The weights must come from [`GpuStream::stacked_weights`].
    pub fn project_experts<'a>(
        &self,
        x: DeviceMatrix<'_>,
        segments: ExpertSegments<'_>,
        layers: impl IntoIterator<Item = WeightsView<'a>>,
        groups: &mut DeviceArray<u32>,
        out: DeviceMatrix<'_>,
    ) {
        let layers: Vec<_> = layers.into_iter().map(|weights| (weights, None)).collect();
        self.project_segments(x, Some(segments), &layers, groups, out);
    }

    fn project_segments(
        &self,
        x: DeviceMatrix<'_>,
        segments: Option<ExpertSegments<'_>>,
        layers: &[Layer<'_>],
        groups: &mut DeviceArray<u32>,
        out: DeviceMatrix<'_>,
    ) {
        let agrees = |(weights, _): &Layer<'_>| x.shape() == [out.rows, weights.columns];
        assert!(layers.iter().all(agrees), "the factors of a product agree");
        if layers.iter().any(|(weights, _)| weights.format().is_quantised()) {
            self.quantise(x, 0, groups);
        }
        let (mut first, tokens) = (0, ExpertSegments::tokens(segments, out));
        let layout = segments.map_or(WeightLayout::OutputMajor, |_| {
            WeightLayout::Experts(tokens.next_power_of_two())
        });
        let alike = layers.chunk_by(|(one, _), (next, _)| one.has_rows_like(*next));
        for layers in alike.flat_map(|layers| layers.chunks(LAYERS_MAX)) {
            let (format, outputs) =
                (layers[0].0.format(), layers.iter().map(|of| of.0.rows()).sum::<usize>());
            let out = out.column_range(first..first + outputs);
            first += outputs;
            let baseline = |out: DeviceMatrix<'_>| {
                self.project_baseline((x, groups.address()), segments, layers, out)
            };
            let describe = |rows, tokens| {
                let kernel = tuned_products::kernel_for(layers, tokens)?;
                Some(TunedProduct { kernel, format, shape: [rows, outputs, x.columns()], layout })
            };
            // A rehearsal has no valid segments, so products of experts are compared at their first use.
            if segments.is_none() {
                self.compare_if_rehearsing((ProductKind::Projection, layers), tokens, |rows| {
                    describe(rows, rows)
                });
            }
            let Some(product) = describe(out.rows(), tokens) else {
                baseline(out);
                continue;
            };
            let activations = match format.is_quantised() {
                true => Activations::quantised(groups.address(), x.columns()),
                false => Activations::floats(x),
            };
            self.run_product(product, out, |variant, out| match variant {
                Variant::Baseline => baseline(out),
                Variant::Tuned => self.project_tuned(activations, segments, layers, out),
            });
        }
    }

    /// `groups` is the address of the quantised form of `x`, which quantised weights need.
    fn project_baseline(
        &self,
        (x, groups): (DeviceMatrix<'_>, u64),
        segments: Option<ExpertSegments<'_>>,
        layers: &[Layer<'_>],
        out: DeviceMatrix<'_>,
    ) {
        let mut first = 0;
        for &(weights, bias) in layers {
            let out = out.column_range(first..first + weights.rows());
            first += weights.rows();
            if !weights.format().is_quantised() {
                let product = DeviceProduct::of(x, weights, true);
                self.multiply_floats(product, ProductOutput::Overwrite(bias), segments, out);
                continue;
            }
            let (kernel, tile) = match ExpertSegments::tokens(segments, out) <= NARROW[0] {
                true => ("exact_quantised_narrow", NARROW),
                false => ("exact_quantised", WIDE_QUANTISED),
            };
            let bias = bias.map_or(0, |bias| bias.list(out.columns()));
            let list = segments.map_or(0, |segments| segments.address());
            self.launch(
                kernel,
                grid(out, segments, tile),
                &[&groups, &weights, &bias, &list, &out],
            );
        }
    }

    /// Writes x · W, or x · Wᵀ if `is_transposed`, plus any bias, with the bits of
    /// [`crate::exact::PoolScope::multiply_int8`]. `groups` is a scratch array.
    pub fn multiply_int8(
        &self,
        x: DeviceMatrix<'_>,
        (weights, is_transposed): (WeightsView<'_>, bool),
        bias: Option<DeviceMatrix<'_>>,
        groups: &mut DeviceArray<u32>,
        out: DeviceMatrix<'_>,
    ) {
        let WeightsView { rows, columns, .. } = weights;
        let [terms, outputs] = if is_transposed { [columns, rows] } else { [rows, columns] };
        assert!(x.shape() == [out.rows, terms] && out.columns == outputs, "the factors agree");
        if is_transposed && weights.format().is_quantised() {
            return self.project(x, [(weights, bias)], groups, out);
        }
        let scratch_words = tuned_products::requantised_words(weights);
        let scratch = self.quantise(x, scratch_words, groups);
        let (groups, format) = (groups.address(), weights.format());
        let layout =
            if is_transposed { WeightLayout::OutputMajor } else { WeightLayout::InputMajor };
        let describe = |rows| TunedProduct {
            kernel: TunedKernel::Int8,
            format,
            shape: [rows, out.columns(), x.columns()],
            layout,
        };
        let kind = ProductKind::Int8 { is_transposed };
        self.compare_if_rehearsing((kind, &[(weights, bias)]), x.rows(), |rows| {
            Some(describe(rows))
        });
        self.run_product(describe(x.rows()), out, |variant, out| match variant {
            Variant::Baseline => {
                let (along_terms, grid) =
                    (u32::from(is_transposed), grid(out, None, WIDE_QUANTISED));
                let bias = bias.map_or(0, |bias| bias.list(out.columns()));
                self.launch("exact_int8", grid, &[&groups, &weights, &along_terms, &bias, &out]);
            }
            Variant::Tuned => {
                let activations = Activations::quantised(groups, x.columns());
                self.multiply_requantised(
                    activations,
                    (weights, bias),
                    is_transposed,
                    scratch,
                    out,
                );
            }
        });
    }

    /// Quantises `x` into `groups`, and returns the address of `spare_words` further words there.
    fn quantise(
        &self,
        x: DeviceMatrix<'_>,
        spare_words: usize,
        groups: &mut DeviceArray<u32>,
    ) -> u64 {
        // The spare words start at a cache line.
        let words = x.rows() * x.columns().div_ceil(GROUP) * GROUP_WORDS;
        let spare = if spare_words == 0 { words } else { words.next_multiple_of(32) };
        self.fit(groups, spare + spare_words);
        let strips = x.columns().div_ceil(4 * THREADS);
        self.launch("exact_quantise", [x.rows(), strips, 1], &[&x, &groups.address()]);
        groups.address() + 4 * spare as u64
    }
}

fn grid(
    out: DeviceMatrix<'_>,
    segments: Option<ExpertSegments<'_>>,
    [rows, columns]: [usize; 2],
) -> [usize; 3] {
    let tokens = ExpertSegments::tokens(segments, out);
    [tokens.div_ceil(rows), out.columns().div_ceil(columns), ExpertSegments::count(segments)]
}
