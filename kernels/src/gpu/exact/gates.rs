//! The launches of the gates and caps of extended layers (`cuda/layers/gates.cuh`).

use super::arrays::{DeviceMatrix, dimension};
use super::attention::DeviceBatch;
use super::rows::strips;
use super::stream::GpuStream;

/// The places of an attention layer's queries, keys and values before they are arranged.
#[derive(Debug, Clone, Copy)]
pub struct UnarrangedHeads<'a> {
    /// The queries, each followed by its gate if `has_gates`.
    pub queries: DeviceMatrix<'a>,
    pub has_gates: bool,
    pub keys: DeviceMatrix<'a>,
    pub values: DeviceMatrix<'a>,
    /// The width of a head.
    pub width: usize,
}

impl GpuStream {
    /// Replaces each value x with cap · tanh(x / cap).
    pub fn soft_cap(&self, cap: f32, x: DeviceMatrix<'_>) {
        self.launch("exact_soft_cap", strips(x), &[&x, &cap, &(-2.0 / cap)]);
    }

    /// Multiplies each row by the [`crate::exact::logistic`] function of its entry of `gates`.
    pub fn gate_rows(&self, gates: DeviceMatrix<'_>, x: DeviceMatrix<'_>) {
        self.launch("exact_gate_rows", strips(x), &[&x, &gates.list(x.rows())]);
    }

    /// Multiplies the row at position p by entry ⌊p / `period`⌋ of `factors`.
    pub fn scale_queries(
        &self,
        batch: &DeviceBatch,
        (factors, period): (DeviceMatrix<'_>, u32),
        x: DeviceMatrix<'_>,
    ) {
        assert!(
            batch.end().div_ceil(period as usize) <= factors.len(),
            "the table suits the batch"
        );
        let (positions, factors) = (batch.positions().list(x.rows()), factors.list(factors.len()));
        self.launch("exact_scale_queries", strips(x), &[&x, &positions, &factors, &period]);
    }

    /// Multiplies the outputs of heads of this width by the sigmoids of their gates. In `projected`,
    /// a gate follows each head's query.
    pub fn gate_heads(&self, projected: DeviceMatrix<'_>, width: usize, x: DeviceMatrix<'_>) {
        let has_gates = projected.rows == x.rows && projected.columns >= 2 * x.columns;
        assert!(has_gates && x.columns().is_multiple_of(width), "the shapes agree");
        self.launch("exact_gate_heads", strips(x), &[&x, &projected, &dimension(width)]);
    }

    /// Writes each row's queries, keys and values side by side.
    pub fn arrange(&self, heads: &UnarrangedHeads<'_>, to: DeviceMatrix<'_>) {
        let UnarrangedHeads { queries, has_gates, keys, values, width } = *heads;
        let pitch = width * (1 + usize::from(has_gates));
        let columns = queries.columns() / pitch * width + keys.columns() + values.columns();
        let has_rows = [queries.rows, keys.rows, values.rows] == [to.rows; 3];
        assert!(has_rows && columns == to.columns(), "the shapes agree");
        let [width, pitch] = [width, pitch].map(dimension);
        self.launch("exact_arrange", strips(to), &[&queries, &width, &pitch, &keys, &values, &to]);
    }
}
