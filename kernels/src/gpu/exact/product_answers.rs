//! The known answers of the products that have two variants. They reach every tuned kernel, and
//! include subnormal inputs and results.
//!
//! The CPU computes the answers once for each process. A check downloads all results, about 70 KB.

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use super::arrays::DeviceArray;
use super::loaded::{DeviceError, LoadedDevice};
use super::sampling::VariantMode;
use super::stream::GpuStream;
use super::variants::{PerKernel, ProductKind, TunedKernel, Variant};
use super::weights::{DeviceWeights, ExpertSegments, PANEL_ROWS};
use super::workloads::{random_inputs, random_weights};
use crate::exact::{
    Factor, InstructionSet, Matrix, MatrixMut, ProjectionScratch, StoredMatrix, ThreadPool,
    WeightFormat,
};
use crate::throttle::Unthrottled;

/// The shape of each format's matrix, which is one panel of rows and a part of a second.
const WEIGHTS: [usize; 2] = [35, 256];
/// The numbers of tokens for which the narrow and the wide tensor-core tiles are chosen.
const NARROW_TOKENS: usize = 9;
const WIDE_TOKENS: usize = 67;
/// The row of the inputs that also serves as a bias.
const BIAS_ROW: usize = 3;
/// The bits that fill the results before a check, which no product gives.
const POISON: u32 = 0xffab_cdef;

/// A product of some rows of the inputs with the matrices of some formats.
#[derive(Debug)]
struct Case {
    kernel: TunedKernel,
    kind: ProductKind,
    formats: Vec<WeightFormat>,
    rows: Range<usize>,
    /// The number of leading rows of each matrix that are used.
    matrix_rows: usize,
    /// Whether the first half of the rows goes to the second expert, and the other half to the first.
    has_experts: bool,
}

#[derive(Debug)]
struct Answers {
    inputs: Vec<f32>,
    /// The matrices of two experts in each of [`WeightFormat::ALL`]. Other cases use the first.
    weights: Vec<Vec<u8>>,
    /// Each case, and the place of its answer in `results`.
    cases: Vec<(Case, Range<usize>)>,
    results: Vec<f32>,
}

static ANSWERS: LazyLock<Answers> = LazyLock::new(Answers::compute);

/// The operands of the cases on a device.
#[derive(Debug)]
pub(super) struct ProductAnswers {
    on: GpuStream,
    inputs: DeviceArray,
    weights: Vec<DeviceWeights>,
    /// Three segments for each case, of which the last is unused.
    segments: DeviceArray<u32>,
    groups: DeviceArray<u32>,
    results: DeviceArray,
}

fn cases() -> Vec<Case> {
    use TunedKernel::{FloatVector, Int8, QuantisedVector, TensorCores};
    use WeightFormat::{Bf16, F16, Q4K, Q6K, Q8_0};
    let (quantised, floats): (Vec<_>, Vec<_>) =
        WeightFormat::ALL.into_iter().partition(|format| format.is_quantised());
    let case = |kernel, kind, formats: &[WeightFormat], rows| Case {
        kernel,
        kind,
        formats: formats.to_vec(),
        rows,
        matrix_rows: WEIGHTS[0],
        has_experts: false,
    };
    let (projection, int8) =
        (ProductKind::Projection, |is_transposed| ProductKind::Int8 { is_transposed });
    let experts = |kernel, format, rows| Case {
        has_experts: true,
        ..case(kernel, projection, &[format], rows)
    };
    vec![
        case(FloatVector, projection, &floats, 0..1),
        case(FloatVector, projection, &floats, 0..3),
        // Matrices of one format share a launch.
        case(FloatVector, projection, &[Bf16; 3], 2..3),
        experts(FloatVector, Bf16, 2..4),
        case(QuantisedVector, projection, &quantised, 1..2),
        case(QuantisedVector, projection, &[Q4K; 3], 1..3),
        experts(QuantisedVector, Q4K, 2..4),
        case(TensorCores, projection, &quantised, 0..NARROW_TOKENS),
        case(TensorCores, projection, &[Q8_0, Q4K, Q6K], 0..WIDE_TOKENS),
        experts(TensorCores, Q4K, 0..2 * NARROW_TOKENS),
        // A whole panel has no padding, so every word of its requantised form matters.
        Case { matrix_rows: PANEL_ROWS, ..case(Int8, int8(true), &[Bf16], 1..2) },
        case(Int8, int8(true), &[F16], 0..NARROW_TOKENS),
        case(Int8, int8(false), &[Q4K], 0..NARROW_TOKENS),
    ]
}

impl Case {
    /// Returns the outputs and the terms.
    const fn shape(&self) -> [usize; 2] {
        let [rows, columns] = [self.matrix_rows, WEIGHTS[1]];
        match self.kind {
            ProductKind::Int8 { is_transposed: false } => [self.formats.len() * columns, rows],
            _ => [self.formats.len() * rows, columns],
        }
    }

    /// Returns the part of the inputs that is each matrix's bias. A case of only the two tiny tokens
    /// has none, because it would hide their results.
    fn bias(&self) -> Option<Range<usize>> {
        let (start, outputs) = (BIAS_ROW * WEIGHTS[1], self.shape()[0] / self.formats.len());
        (!self.has_experts && self.rows.end > 2).then_some(start..start + outputs)
    }

    /// Describes the product whose result has this index within the case's results.
    fn describe(&self, index: usize) -> String {
        let [outputs, _] = self.shape();
        let format = self.formats[index % outputs * self.formats.len() / outputs];
        let precision = if self.kernel == TunedKernel::Int8 { " in int8" } else { "" };
        format!("a {}-token product with {format:?} weights{precision}", self.rows.len())
    }
}

impl Answers {
    fn compute() -> Self {
        let (mut inputs, width) = (random_inputs(WIDE_TOKENS * WEIGHTS[1]), WEIGHTS[1]);
        // The first token is subnormal. The second is as small as quantisation allows, so that its
        // products with small weights are subnormal.
        for (row, factor) in [(0, f32::from_bits(1 << 19)), (1, f32::from_bits(27 << 23))] {
            inputs[row * width..][..width].iter_mut().for_each(|value| *value *= factor);
        }
        // The first output, whose weights are tiny, stays subnormal with this bias.
        inputs[BIAS_ROW * width] = 0.0;
        let weights = WeightFormat::ALL.map(|format| {
            let mut bytes = random_weights(format, [2 * WEIGHTS[0], WEIGHTS[1]]);
            let row_bytes = bytes.len() / (2 * WEIGHTS[0]);
            make_tiny(format, &mut bytes[..row_bytes]);
            bytes
        });
        let mut answers =
            Self { inputs, weights: weights.into(), cases: Vec::new(), results: Vec::new() };
        for case in cases() {
            let start = answers.results.len();
            let Range { start: first, end } = case.rows;
            let middle = if case.has_experts { first.midpoint(end) } else { first };
            for (expert, rows) in [(1, first..middle), (0, middle..end)] {
                if !rows.is_empty() {
                    answers.results.extend(answers.on_cpu(&case, expert, rows));
                }
            }
            answers.cases.push((case, start..answers.results.len()));
        }
        answers
    }

    fn matrix(&self, format: WeightFormat, expert: usize, rows: usize) -> StoredMatrix<'_> {
        let both = &self.weights[format as usize];
        let row_bytes = both.len() / (2 * WEIGHTS[0]);
        StoredMatrix::new(format, &both[expert * both.len() / 2..][..rows * row_bytes], WEIGHTS[1])
    }

    fn on_cpu(&self, case: &Case, expert: usize, rows: Range<usize>) -> Vec<f32> {
        let [outputs, terms] = case.shape();
        let x = Matrix::new(&self.inputs, WEIGHTS[1]).part(rows, 0..terms);
        let matrices: Vec<_> = case
            .formats
            .iter()
            .map(|format| self.matrix(*format, expert, case.matrix_rows))
            .collect();
        let (mut results, scratch) =
            (vec![0.0; x.rows() * outputs], &mut ProjectionScratch::default());
        let (mut thread_pool, throttle) =
            (ThreadPool::new(InstructionSet::fastest(), 1), &mut Unthrottled);
        let (mut scope, out) = (thread_pool.scope(throttle), MatrixMut::new(&mut results, outputs));
        let computed = match case.kind {
            ProductKind::Int8 { is_transposed } => {
                let factor = if is_transposed { Factor::StoredTransposed } else { Factor::Stored };
                scope.multiply_int8(
                    x,
                    &Vec::from_iter(matrices.into_iter().map(factor)),
                    out,
                    scratch,
                )
            }
            ProductKind::Projection | ProductKind::Float { .. } => {
                scope.project(x, &matrices, out, scratch)
            }
        };
        computed.expect("nothing stops an unthrottled product");
        if let Some(bias) = case.bias() {
            let biases = self.inputs[bias].iter().cycle();
            results.iter_mut().zip(biases).for_each(|(result, bias)| *result += bias);
        }
        results
    }
}

/// Makes a row's weights about 2⁻³⁵ if its format has such numbers, and otherwise makes its halves
/// subnormal. With the second token, its results or its products of scales are then subnormal.
fn make_tiny(format: WeightFormat, row: &mut [u8]) {
    if format == WeightFormat::Mxfp4 {
        return row.iter_mut().step_by(format.block().1).for_each(|scale| *scale = 127 - 40);
    }
    for [low, high] in row.as_chunks_mut().0 {
        (*low, *high) = match format {
            WeightFormat::F32 | WeightFormat::Bf16 => (*low, *high & 0x80 | 0x2e),
            _ => (*low & 6 | 1, *high & 0x80),
        };
    }
}

impl ProductAnswers {
    pub(super) fn new(device: &Arc<LoadedDevice>) -> Self {
        let on = GpuStream::new(device, VariantMode::SelfTest(Variant::Baseline));
        let upload = |format| {
            on.stacked_weights(&[0, 1].map(|expert| ANSWERS.matrix(format, expert, WEIGHTS[0])))
        };
        let segments = |(case, _): &(Case, _)| {
            let half = case.rows.len() as u32 / 2;
            [1, 0, half, 0, half, half, 0, 0, 0]
        };
        Self {
            segments: on.array(&Vec::from_iter(ANSWERS.cases.iter().flat_map(segments))),
            inputs: on.array(&ANSWERS.inputs),
            weights: WeightFormat::ALL.map(upload).into(),
            groups: DeviceArray::default(),
            results: on.zeros(ANSWERS.results.len()),
            on,
        }
    }

    /// Runs each kernel's cases in the given variant, and names each kernel's first wrong product.
    pub(super) fn check(
        &mut self,
        variants: PerKernel<Variant>,
    ) -> Result<PerKernel<Option<String>>, DeviceError> {
        let Self { on, inputs, weights, segments, groups, results } = self;
        // The results of the previous check must not stand in for those of a kernel that does nothing.
        on.fill(results, POISON);
        on.fill(groups, 0);
        for (index, (case, place)) in ANSWERS.cases.iter().enumerate() {
            let [outputs, terms] = case.shape();
            let x = inputs.matrix(WEIGHTS[1]).row_range(case.rows.clone()).column_range(0..terms);
            let views = case
                .formats
                .iter()
                .map(|format| weights[*format as usize].view().row_range(0..case.matrix_rows));
            on.mode = VariantMode::SelfTest(variants[case.kernel as usize]);
            let out = results.slice(place.clone(), outputs);
            if case.has_experts {
                let list = segments.matrix(3).row_range(3 * index..3 * (index + 1));
                let segments = ExpertSegments { list, rows_max: case.rows.len() / 2 };
                on.project_experts(x, segments, views, groups, out);
            } else {
                let bias = case.bias().map(|range| inputs.slice(range.clone(), range.len()));
                let layers: Vec<_> = views.map(|view| (view, bias)).collect();
                on.multiply_as(case.kind, x, &layers, groups, out);
            }
        }
        let mut found = vec![0.0; results.len()];
        if on.download([results.whole(&mut found)]).is_err() {
            on.synchronise()?;
        }
        let is_wrong = |at: usize| found[at].to_bits() != ANSWERS.results[at].to_bits();
        Ok(TunedKernel::ALL.map(|kernel| {
            let mut own = ANSWERS.cases.iter().filter(|(case, _)| case.kernel == kernel);
            own.find_map(|(case, place)| Some(case.describe(place.clone().position(is_wrong)?)))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answers_of_every_kernel_are_finite_and_include_subnormal_numbers() {
        assert!(ANSWERS.results.iter().all(|result| result.is_finite()));
        for kernel in TunedKernel::ALL {
            let own = ANSWERS.cases.iter().filter(|(case, _)| case.kernel == kernel);
            let results: Vec<f32> =
                own.flat_map(|(_, place)| &ANSWERS.results[place.clone()]).copied().collect();
            assert!(results.iter().any(|result| result.is_subnormal()), "{kernel:?}");
            let normal = results.iter().filter(|result| result.is_normal()).count();
            assert!(2 * normal > results.len(), "{kernel:?}");
        }
    }
}
