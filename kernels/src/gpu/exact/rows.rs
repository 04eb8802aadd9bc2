//! The launches of the operators on rows and single values (`cuda/exact/rows.cuh`).
//!
//! The entries of a list of rows or ids are on the device, so the caller must keep them in range.

use std::ops::RangeInclusive;

use super::arrays::{DeviceArray, DeviceMatrix, dimension};
use super::launch_list::THREADS;
use super::stream::GpuStream;
use super::weights::WeightsView;
use crate::exact::Activation;

/// The number of rows that a block handles if each takes half a warp.
pub(super) const HALF_WARPS: usize = 16;
/// The widths of the heads that a whole block normalises in shared memory (`StagedPieces` in
/// `cuda/exact/quads.cuh`). Half a warp is as fast for narrower ones.
const STAGED_WIDTHS: RangeInclusive<usize> = 260..=8192;

/// A normalisation layer, which is LayerNorm if it has a bias and RMSNorm otherwise. A row that is
/// wider than the weights consists of heads that are normalised separately.
#[derive(Debug, Clone, Copy)]
pub struct DeviceNorm<'a> {
    pub weights: DeviceMatrix<'a>,
    pub bias: Option<DeviceMatrix<'a>>,
    pub epsilon: f32,
    /// Whether the factor is 1 + w instead of w.
    pub has_offset: bool,
}

#[derive(Clone, Copy)]
#[repr(C)]
struct NormArgument {
    weights: u64,
    bias: u64,
    width: u32,
    has_offset: u32,
    epsilon: f32,
    padding: u32,
}

impl DeviceNorm<'_> {
    /// Returns the kernels' argument, and the number of heads in all rows of `x`.
    fn argument(&self, x: DeviceMatrix<'_>) -> (NormArgument, usize) {
        let width = self.weights.len();
        assert!(x.columns().is_multiple_of(width), "a row consists of whole heads");
        let argument = NormArgument {
            weights: self.weights.list(width),
            bias: self.bias.map_or(0, |bias| bias.list(width)),
            width: dimension(width),
            has_offset: self.has_offset.into(),
            epsilon: self.epsilon,
            padding: 0,
        };
        (argument, x.len() / width)
    }

    /// Whether `exact_norm_staged` can process these operands.
    fn is_staged(&self, operands: &[DeviceMatrix<'_>]) -> bool {
        let width = self.weights.len();
        let mut vectors = self.bias.iter().chain([&self.weights]);
        let is_aligned = width.is_multiple_of(4) && vectors.all(|of| of.address.is_multiple_of(16));
        STAGED_WIDTHS.contains(&width) && is_aligned && operands.iter().all(has_quads)
    }
}

impl GpuStream {
    /// Normalises `x` into `y`, which may be the same matrix. `saved` receives the values before
    /// the weights and each head's scale factor, which the backward pass needs.
    pub fn norm(
        &self,
        norm: &DeviceNorm<'_>,
        [x, y]: [DeviceMatrix<'_>; 2],
        saved: Option<[&mut DeviceArray; 2]>,
    ) {
        assert_eq!(x.shape(), y.shape(), "the shape of a result");
        let (is_staged, (norm, heads)) = (norm.is_staged(&[x, y]), norm.argument(x));
        let (unit, factors) = saved.map_or_else(Default::default, |[unit, factors]| {
            (self.shaped(unit, x.rows(), x.columns()), self.shaped(factors, heads, 1).address)
        });
        if is_staged {
            let (grid, absent) = ([heads, 1, 1], DeviceMatrix::<f32>::default());
            self.launch("exact_norm_staged", grid, &[&x, &absent, &norm, &y, &unit, &factors]);
        } else {
            self.launch("exact_norm", half_warps(heads), &[&x, &norm, &y, &unit, &factors]);
        }
    }

    /// Computes `x += update`, and normalises the sum into `y`. Wide rows take a single launch.
    pub fn add_and_norm(&self, norm: &DeviceNorm<'_>, [update, x, y]: [DeviceMatrix<'_>; 3]) {
        assert!(update.shape() == x.shape() && y.shape() == x.shape(), "the shapes agree");
        if !norm.is_staged(&[update, x, y]) {
            self.add(update, x);
            return self.norm(norm, [x, y], None);
        }
        let ((norm, heads), absent) = (norm.argument(x), DeviceMatrix::<f32>::default());
        self.launch("exact_norm_staged", [heads, 1, 1], &[&x, &update, &norm, &y, &absent, &0_u64]);
    }

    /// Computes the gradient of a norm's input from that of its output, `g`. The result is added to
    /// `to`, or else replaces `g`.
    pub fn norm_backward(
        &self,
        norm: &DeviceNorm<'_>,
        g: DeviceMatrix<'_>,
        [unit, factors]: [&DeviceArray; 2],
        to: Option<DeviceMatrix<'_>>,
    ) {
        let ((norm, heads), unit) = (norm.argument(g), unit.matrix(g.columns()));
        assert!(
            unit.shape() == g.shape() && to.unwrap_or(g).shape() == g.shape(),
            "the shapes agree"
        );
        let (factors, to) = (factors.matrix(1).list(heads), to.unwrap_or_default());
        self.launch("exact_norm_back", half_warps(heads), &[&g, &norm, &unit, &factors, &to]);
    }

    /// Adds the column sums of `g`, or of `g` times `factors`, to the single row `to`. Each head of
    /// a row counts as a further row. `ends` is as in [`super::DeviceProduct::over_rows`].
    pub fn add_column_sums(
        &self,
        (g, factors): (DeviceMatrix<'_>, Option<DeviceMatrix<'_>>),
        ends: Option<DeviceMatrix<'_, u32>>,
        to: DeviceMatrix<'_>,
    ) {
        let has_heads = to.rows == 1 && g.columns.is_multiple_of(to.columns);
        assert!(has_heads && factors.unwrap_or(g).shape() == g.shape(), "the shapes agree");
        let (factors, ends) = (factors.unwrap_or_default(), ends.map_or(0, |ends| ends.address));
        self.launch("exact_column_sums", strips(to), &[&g, &factors, &ends, &to]);
    }

    pub fn activate(&self, function: Activation, x: DeviceMatrix<'_>, y: DeviceMatrix<'_>) {
        assert!(x.rows == y.rows && function.output_width(x.columns()) == y.columns());
        self.launch("exact_activate", strips(y), &[&x, &function, &y]);
    }

    /// Replaces the input `x` with its gradient, given the output's gradient `g`.
    pub fn activate_backward(
        &self,
        function: Activation,
        x: DeviceMatrix<'_>,
        g: DeviceMatrix<'_>,
    ) {
        assert!(x.rows == g.rows && function.output_width(x.columns()) == g.columns());
        assert_ne!(function, Activation::GeluErf, "only inference uses this function");
        self.launch("exact_activate_back", strips(g), &[&x, &function, &g]);
    }

    /// Computes `to += x`. A single row is added to every row.
    pub fn add(&self, mut x: DeviceMatrix<'_>, to: DeviceMatrix<'_>) {
        if x.rows == 1 {
            (x.rows, x.stride) = (to.rows, 0);
        }
        assert_eq!(x.shape(), to.shape(), "the shapes agree");
        self.launch("exact_add", strips(to), &[&x, &to]);
    }

    /// Computes `to = x · factor`.
    pub fn scale(&self, x: DeviceMatrix<'_>, factor: f32, to: DeviceMatrix<'_>) {
        assert_eq!(x.shape(), to.shape(), "the shapes agree");
        let (table, grid) =
            (WeightsView::from(x), [to.rows(), to.columns().div_ceil(4 * THREADS), 1]);
        self.launch("exact_embed", grid, &[&table, &0_u64, &factor, &0_u32, &to]);
    }

    /// Copies row `sources[i]` of `x` to row `targets[i]` of `to`. An absent list stands for all
    /// rows in order.
    pub fn copy_rows(
        &self,
        (x, sources): (DeviceMatrix<'_>, Option<DeviceMatrix<'_, u32>>),
        (to, targets): (DeviceMatrix<'_>, Option<DeviceMatrix<'_, u32>>),
    ) {
        let count = sources.map_or(x.rows(), |list| list.len());
        assert!(x.columns == to.columns && (targets.is_some() || to.rows() == count));
        let [sources, targets] = [sources, targets].map(|list| list.map_or(0, |of| of.list(count)));
        self.launch("exact_copy_rows", [count, strips(to)[1], 1], &[&x, &sources, &targets, &to]);
    }

    pub fn copy(&self, x: DeviceMatrix<'_>, to: DeviceMatrix<'_>) {
        self.copy_rows((x, None), (to, None));
    }

    /// Writes `scale` times row `ids[i]` of a table to row i of `to`, or adds it if `adds`.
    pub fn embed(
        &self,
        table: WeightsView<'_>,
        ids: DeviceMatrix<'_, u32>,
        (scale, adds): (f32, bool),
        to: DeviceMatrix<'_>,
    ) {
        assert_eq!(table.columns, to.columns, "the shapes agree");
        let grid = [to.rows(), to.columns().div_ceil(4 * THREADS), 1];
        self.launch(
            "exact_embed",
            grid,
            &[&table, &ids.list(to.rows()), &scale, &u32::from(adds), &to],
        );
    }

    /// Adds `scale` times row i of `g` to row `ids[i]` of a table, in ascending order of i.
    pub fn embed_backward(
        &self,
        g: DeviceMatrix<'_>,
        ids: DeviceMatrix<'_, u32>,
        scale: f32,
        table: DeviceMatrix<'_>,
    ) {
        assert_eq!(table.columns, g.columns, "the shapes agree");
        self.launch("exact_embed_back", strips(g), &[&g, &ids.list(g.rows()), &scale, &table]);
    }

    /// Writes each row's cross-entropy in nats, and replaces the logits with the gradient of
    /// `share` times that loss.
    pub fn cross_entropy(
        &self,
        logits: DeviceMatrix<'_>,
        targets: DeviceMatrix<'_, u32>,
        share: f32,
        losses: DeviceMatrix<'_>,
    ) {
        let (rows, targets) = (logits.rows(), targets.list(logits.rows()));
        self.launch(
            "exact_cross_entropy",
            [rows, 1, 1],
            &[&logits, &targets, &share, &losses.list(rows)],
        );
    }

    /// Writes the low and the high word of the sum of each row's bit patterns, in which −0 counts
    /// as +0 and all NaNs are alike.
    pub fn sum_row_bits(&self, x: DeviceMatrix<'_>, sums: DeviceMatrix<'_, u32>) {
        self.launch("exact_row_bits", half_warps(x.rows()), &[&x, &sums.list(2 * x.rows())]);
    }

    /// Adds a hash of an array to a word.
    pub(super) fn digest<T>(&self, array: &DeviceArray<T>, to: DeviceMatrix<'_, u32>) {
        self.launch(
            "exact_digest",
            [1; 3],
            &[&array.address(), &dimension(array.len()), &to.list(1)],
        );
    }
}

/// Whether every row starts at a multiple of 16 bytes, so that it can be loaded in quads.
pub(super) const fn has_quads(x: &DeviceMatrix<'_>) -> bool {
    x.address.is_multiple_of(16) && x.stride.is_multiple_of(4)
}

/// Returns the grid that has one thread for each value.
pub(super) const fn strips(x: DeviceMatrix<'_>) -> [usize; 3] {
    [x.rows(), x.columns().div_ceil(THREADS), 1]
}

/// Returns the grid that has half a warp for each item.
pub(super) const fn half_warps(items: usize) -> [usize; 3] {
    [items.div_ceil(HALF_WARPS), 1, 1]
}
