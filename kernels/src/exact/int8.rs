//! Products with frozen weights in int8 (protocol.md §2.9), divided among threads. A token's result
//! depends neither on the other tokens nor on the threads, and the products keep no copy of a matrix.

use super::{
    floats::Floats,
    lanes::LANES,
    matrix::{Matrix, MatrixMut},
    packed::{BLOCK, pieces},
    product::{COLUMNS_MAX, Factor, OPS_PER_FETCH},
    projection::ProjectionScratch,
    stored::{
        activations::ActivationGroup,
        format::{GROUP, WeightFormat},
        matrix::{RowPrefetcher, StoredMatrix},
        requantised::{BUNDLE_TOKENS, BlockWeights, Int8Block, STRIP_OUTPUTS},
    },
    thread_pool::{PoolScope, ThreadContext},
};
use crate::throttle::Stopped;
use std::ops::Range;

/// The maximum number of tokens that are multiplied with a block of weights once it is quantised.
/// More would amortise the quantisation better, but their sums would no longer stay in L2.
const BAND_TOKENS: usize = 22 * BUNDLE_TOKENS;
/// The cost of quantising one activation, in matrix product operations.
const OPS_PER_ACTIVATION: usize = 32;

/// A thread's buffers, reused between calls.
#[derive(Debug, Default)]
pub(super) struct Int8Scratch {
    quantised: Floats,
    sums: Floats,
}

/// Some outputs of one factor, for the tokens of a band.
struct Int8Task<'a> {
    factor: &'a Factor<'a>,
    outputs: Range<usize>,
    out: MatrixMut<'a>,
}

impl<'a> Factor<'a> {
    /// Returns the weights if their file has already quantised them along the terms.
    fn as_quantised(&self) -> Option<StoredMatrix<'a>> {
        match self {
            Self::StoredTransposed(matrix) if matrix.format().is_quantised() => Some(*matrix),
            _ => None,
        }
    }

    fn prefetcher(&self, terms: Range<usize>, outputs: Range<usize>) -> RowPrefetcher {
        match self {
            Self::Plain(_) => RowPrefetcher::default(),
            Self::Stored(matrix) => RowPrefetcher::new(matrix, terms, outputs),
            Self::StoredTransposed(matrix) => RowPrefetcher::new(matrix, outputs, terms),
        }
    }
}

impl PoolScope<'_> {
    /// Writes `x · W` for each of the factors W to consecutive columns of `out`.
    ///
    /// Weights that their file has quantised along the terms give the bits of
    /// [`PoolScope::project`]. All others are widened to f32, and give those of [`super::int8_dot`].
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    ///
    /// # Panics
    /// Panics if the shapes do not agree.
    pub fn multiply_int8(
        &mut self,
        x: Matrix<'_>,
        factors: &[Factor<'_>],
        mut out: MatrixMut<'_>,
        scratch: &mut ProjectionScratch,
    ) -> Result<(), Stopped> {
        let outputs = |factors: &[Factor<'_>]| factors.iter().map(|of| of.shape().1).sum();
        assert_eq!((out.rows(), out.columns()), (x.rows(), outputs(factors)), "a result's shape");
        for x in bands(x) {
            let mut out = out.take_rows(x.rows());
            let is_alike = |a: &Factor<'_>, b: &Factor<'_>| {
                a.as_quantised().is_some() == b.as_quantised().is_some()
            };
            for run in factors.chunk_by(is_alike) {
                let out = out.take_columns(outputs(run));
                match run.iter().map(Factor::as_quantised).collect::<Option<Vec<_>>>() {
                    Some(matrices) => self.project(x, &matrices, out, scratch)?,
                    None => self.multiply_band(x, run, (out, false), scratch)?,
                }
            }
        }
        Ok(())
    }

    /// Returns a matrix's rows in [`WeightFormat::Int8`], or `None` if they do not consist of whole groups.
    /// Products with that copy have the same bits in int8, and are several times as fast for few tokens.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    pub fn requantise(&mut self, matrix: &StoredMatrix<'_>) -> Result<Option<Vec<u8>>, Stopped> {
        let columns = matrix.columns();
        let Some(row_bytes) = WeightFormat::Int8.row_bytes(columns) else { return Ok(None) };
        let mut bytes = vec![0; matrix.rows() * row_bytes];
        self.each(
            bytes.chunks_mut(STRIP_OUTPUTS * row_bytes).enumerate(),
            |thread, (strip, to)| {
                let (mut values, mut groups) =
                    (vec![0.0; columns], vec![ActivationGroup::default(); columns / GROUP]);
                for (row, to) in (strip * STRIP_OUTPUTS..).zip(to.chunks_mut(row_bytes)) {
                    thread.instructions.widen(matrix, row, 0, &mut values);
                    thread.instructions.quantise(Matrix::new(&values, columns), &mut groups);
                    to.as_chunks_mut()
                        .0
                        .iter_mut()
                        .zip(&groups)
                        .for_each(|(to, of)| *to = of.to_block());
                }
                thread.record_ops(OPS_PER_ACTIVATION * to.len())
            },
        )?;
        Ok(Some(bytes))
    }

    /// Continues the sums in `out` with further terms, so that a product can be computed in parts.
    /// The earlier parts must consist of whole groups of 32 terms.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    ///
    /// # Panics
    /// Panics if the shapes do not agree, or the file has quantised the weights along the terms.
    pub fn continue_int8(
        &mut self,
        x: Matrix<'_>,
        factor: Factor<'_>,
        mut out: MatrixMut<'_>,
        scratch: &mut ProjectionScratch,
    ) -> Result<(), Stopped> {
        assert!(factor.as_quantised().is_none(), "only requantised products have parts");
        assert_eq!((out.rows(), out.columns()), (x.rows(), factor.shape().1), "a result's shape");
        bands(x).try_for_each(|x| {
            self.multiply_band(x, &[factor], (out.take_rows(x.rows()), true), scratch)
        })
    }

    fn multiply_band(
        &mut self,
        x: Matrix<'_>,
        factors: &[Factor<'_>],
        (mut out, continues): (MatrixMut<'_>, bool),
        scratch: &mut ProjectionScratch,
    ) -> Result<(), Stopped> {
        let (tokens, terms, groups) = (x.rows(), x.columns(), x.columns().div_ceil(GROUP));
        assert!(terms > 0 && factors.iter().all(|of| of.shape().0 == terms), "the factors agree");
        let activations = scratch.fit(tokens * groups);
        let bundles = pieces(0..tokens, BUNDLE_TOKENS).map(|rows| x.part(rows, 0..terms));
        let bundles: Vec<_> = bundles.zip(activations.chunks_mut(BUNDLE_TOKENS * groups)).collect();
        self.each(bundles.into_iter(), |thread, (x, to)| {
            thread.instructions.quantise_for_int8(x, to);
            thread.record_ops(OPS_PER_ACTIVATION * x.rows() * terms)
        })?;

        // Every thread gets equally many tasks of nearly the same width.
        let strips: usize = factors.iter().map(|of| of.shape().1.div_ceil(STRIP_OUTPUTS)).sum();
        let count = strips.div_ceil(COLUMNS_MAX / STRIP_OUTPUTS).next_multiple_of(self.threads());
        let mut tasks = Vec::new();
        for factor in factors {
            let (outputs, own) = (factor.shape().1, factor.shape().1.div_ceil(STRIP_OUTPUTS));
            let parts = (own * count).div_ceil(strips).min(own);
            for part in 0..parts {
                let [first, end] = [part, part + 1].map(|i| own * i / parts * STRIP_OUTPUTS);
                let outputs = first..end.min(outputs);
                tasks.push(Int8Task { factor, out: out.take_columns(outputs.len()), outputs });
            }
        }
        tasks.sort_by_key(|task| std::cmp::Reverse(task.outputs.len()));
        self.each(tasks.into_iter(), |thread, task| task.run(thread, activations, continues))
    }
}

/// Divides the tokens into bands of nearly equal size.
fn bands(x: Matrix<'_>) -> impl Iterator<Item = Matrix<'_>> {
    let even = x.rows().div_ceil(x.rows().div_ceil(BAND_TOKENS).max(1));
    let rows = pieces(0..x.rows(), even.next_multiple_of(BUNDLE_TOKENS));
    rows.map(move |rows| x.part(rows, 0..x.columns()))
}

impl Int8Task<'_> {
    fn run(
        mut self,
        thread: &mut ThreadContext<'_>,
        activations: &[ActivationGroup],
        continues: bool,
    ) -> Result<(), Stopped> {
        let Int8Scratch { mut quantised, mut sums } = std::mem::take(&mut thread.scratch.int8);
        let (tokens, strips) = (self.out.rows(), self.outputs.len().div_ceil(STRIP_OUTPUTS));
        sums.fit(tokens * strips * STRIP_OUTPUTS);
        let has_whole_strips = self.outputs.len().is_multiple_of(STRIP_OUTPUTS);
        if continues {
            self.each_sum(&mut sums, |sums, out| sums[..out.len()].copy_from_slice(out));
        }
        let (all_terms, all_outputs) = self.factor.shape();
        for terms in pieces(0..all_terms, BLOCK) {
            let (simd, packing) = (thread.instructions, &mut thread.scratch.product);
            let weights = match *self.factor {
                Factor::Stored(matrix) | Factor::StoredTransposed(matrix)
                    if simd.quantises_in_place(&matrix) =>
                {
                    let is_transposed = matches!(self.factor, Factor::StoredTransposed(_));
                    BlockWeights::Bf16 { matrix, output: self.outputs.start, is_transposed }
                }
                _ => {
                    // The stride has an extra cache line, as that of a floating-point product does.
                    let step = (terms.len() + 1) * LANES;
                    let panels = packing.panels.fit(strips * STRIP_OUTPUTS / LANES * step);
                    let part = (terms.clone(), self.outputs.clone());
                    self.factor.pack(simd, part, (panels, step), &mut packing.widened);
                    BlockWeights::Packed { panels, step }
                }
            };
            // A single thread continues with the next outputs, and others at least share its L3.
            let Range { start, end } = self.outputs;
            let upcoming = match all_terms - terms.end {
                0 => [
                    self.factor
                        .prefetcher(0..BLOCK.min(all_terms), end..all_outputs.min(2 * end - start)),
                    RowPrefetcher::of_result(&mut self.out),
                ],
                left => [
                    self.factor.prefetcher(terms.end..terms.end + left.min(BLOCK), start..end),
                    RowPrefetcher::default(),
                ],
            };
            simd.multiply_int8(Int8Block {
                weights,
                strips,
                terms: terms.len(),
                activations,
                tokens,
                first_group: terms.start / GROUP,
                upcoming,
                sums: &mut sums,
                is_first: terms.start == 0 && !continues,
                out: (has_whole_strips && terms.end == all_terms)
                    .then(|| self.out.part(0..tokens, 0..end - start)),
                quantised: &mut quantised,
            });
            thread.record_ops((tokens + 2 * OPS_PER_FETCH) * terms.len() * self.outputs.len())?;
        }
        if !has_whole_strips {
            self.each_sum(&mut sums, |sums, out| out.copy_from_slice(&sums[..out.len()]));
        }
        thread.scratch.int8 = Int8Scratch { quantised, sums };
        Ok(())
    }

    /// Pairs each token's sums for a strip with their place in the result.
    fn each_sum(
        &mut self,
        sums: &mut [f32],
        visit: impl Fn(&mut [f32; STRIP_OUTPUTS], &mut [f32]),
    ) {
        let strips = self.outputs.len().div_ceil(STRIP_OUTPUTS);
        for (bundle, sums) in sums.as_chunks_mut().0.chunks_mut(strips * BUNDLE_TOKENS).enumerate()
        {
            let tokens = sums.len() / strips;
            for token in 0..tokens {
                let row = self.out.row(bundle * BUNDLE_TOKENS + token);
                for (strip, out) in row.chunks_mut(STRIP_OUTPUTS).enumerate() {
                    visit(&mut sums[strip * tokens + token], out);
                }
            }
        }
    }
}
