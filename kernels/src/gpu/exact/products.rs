//! The launches of matrix products (`cuda/exact/product.cuh` and `quantised.cuh`).

use super::arrays::{DeviceArray, DeviceMatrix, WeightsView};
use super::stream::{GpuStream, THREADS};
use crate::exact::WeightFormat;

/// The rows and columns of the kernels' tiles.
const WIDE: [usize; 2] = [128, 64];
const WIDE_QUANTISED: [usize; 2] = [64, 64];
const NARROW: [usize; 2] = [8, 32];
/// The number of activations in a group, and the words that the quantised group takes.
const GROUP: usize = 32;
const GROUP_WORDS: usize = 12;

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
    along_terms: [u32; 2],
    terms: u32,
    epilogue: u32,
    scale: f32,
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
            along_terms: along_terms.map(u32::from),
            terms,
            epilogue,
            scale,
        };
        let (kernel, tile) = match right.format() {
            _ if out.rows() <= NARROW[0] => ("exact_product_narrow", NARROW),
            WeightFormat::F32 => ("exact_product", WIDE),
            _ => ("exact_product_stored", WIDE),
        };
        self.launch(kernel, grid(out, tile), &[&arguments]);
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
        let (mut first, mut is_quantised) = (0, false);
        for (weights, bias) in layers {
            let out = out.column_range(first..first + weights.rows());
            first += weights.rows();
            if !weights.format().is_quantised() {
                self.multiply(
                    DeviceProduct::of(x, weights, true),
                    ProductOutput::Overwrite(bias),
                    out,
                );
                continue;
            }
            assert!(x.shape() == [out.rows, weights.columns], "the factors of a product agree");
            if !std::mem::replace(&mut is_quantised, true) {
                self.quantise(x, groups);
            }
            let (kernel, tile) = match x.rows() <= NARROW[0] {
                true => ("exact_quantised_narrow", NARROW),
                false => ("exact_quantised", WIDE_QUANTISED),
            };
            let bias = bias.map_or(0, |bias| bias.list(out.columns()));
            self.launch(kernel, grid(out, tile), &[&groups.address(), &weights, &bias, &out]);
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
        self.quantise(x, groups);
        let (along_terms, bias) =
            (u32::from(is_transposed), bias.map_or(0, |bias| bias.list(out.columns())));
        self.launch(
            "exact_int8",
            grid(out, WIDE_QUANTISED),
            &[&groups.address(), &weights, &along_terms, &bias, &out],
        );
    }

    fn quantise(&self, x: DeviceMatrix<'_>, groups: &mut DeviceArray<u32>) {
        self.fit(groups, x.rows() * x.columns().div_ceil(GROUP) * GROUP_WORDS);
        let strips = x.columns().div_ceil(4 * THREADS);
        self.launch("exact_quantise", [x.rows(), strips, 1], &[&x, &groups.address()]);
    }
}

fn grid(out: DeviceMatrix<'_>, [rows, columns]: [usize; 2]) -> [usize; 3] {
    [out.rows().div_ceil(rows), out.columns().div_ceil(columns), 1]
}
