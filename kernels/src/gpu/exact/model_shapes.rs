//! Compares the variants on a model's own weights while the model is loaded.
//!
//! A rehearsal launches nothing, and its activations hold arbitrary bits. Each of its products is
//! therefore repeated on another stream with random inputs, in every shape class up to its own. The
//! model has computed nothing yet, so a difference costs it nothing, and its first steps are not
//! slowed down by the comparisons of new classes.

use super::sampling::VariantMode;
use super::stream::GpuStream;
use super::tuned_products::Layer;
use super::variants::{ProductKind, TunedProduct};

/// The limit of the memory for results and quantised inputs, which is freed before the rehearsal
/// continues. It is also at most a quarter of the free memory.
const OPERAND_BYTES_MAX: u64 = 256 << 20;

impl GpuStream {
    /// Compares the products of up to `rows` rows with some matrices, if this is a rehearsal.
    /// `describe` returns the product for a number of rows, unless that has no tuned kernel. The
    /// classes for which the memory does not suffice are compared at their first use instead.
    pub(super) fn compare_if_rehearsing(
        &self,
        (kind, layers): (ProductKind, &[Layer<'_>]),
        rows: usize,
        describe: impl Fn(usize) -> Option<TunedProduct>,
    ) {
        if !self.is_rehearsing() || self.mode != VariantMode::Checked {
            return;
        }
        let is_new =
            |rows: &usize| describe(*rows).is_some_and(|of| self.device.variants().is_new(&of));
        // The other stream may read the weights only after this one has uploaded them.
        if !row_classes(rows).any(|rows| is_new(&rows)) || self.synchronise().is_err() {
            return;
        }
        // A lack of memory must stop only the comparison, which therefore has its own stream.
        let on = GpuStream::new(&self.device, self.mode);
        let shape @ [outputs, terms] = kind.shape(layers);
        let bytes = OPERAND_BYTES_MAX.min(on.free_bytes() / 4);
        let rows_max = rows.min((bytes / (4 * outputs + 2 * terms) as u64) as usize);
        let mut operands = None;
        for rows in row_classes(rows_max).filter(is_new) {
            let operands = operands.get_or_insert_with(|| on.synthetic_operands(rows, shape));
            on.multiply_synthetic(kind, layers, (operands, rows));
            // A wait for each product lets a difference be attributed to its shape.
            on.synchronise().ok();
        }
    }
}

/// Yields `rows`, and then each smaller power of two. The first one thus sizes all memory.
fn row_classes(rows: usize) -> impl Iterator<Item = usize> {
    let smaller = (0..rows.next_power_of_two().ilog2()).rev().map(|power| 1 << power);
    (rows > 0).then_some(rows).into_iter().chain(smaller)
}
