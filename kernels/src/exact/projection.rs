//! The linear layers of inference: products of activations with stored weights, divided among
//! threads. A token's result depends neither on the other tokens nor on the threads.

use super::{
    matrix::{Matrix, MatrixMut},
    packed::pieces,
    product::{Factor, Product},
    stored::{
        activations::ActivationGroup,
        dispatch::{KernelInput, TOKENS_MAX, row_step},
        format::GROUP,
        matrix::StoredMatrix,
    },
    thread_pool::PoolScope,
};
use crate::throttle::Stopped;

/// Floating-point weights are packed for more tokens than this, and read in place otherwise.
const UNPACKED_TOKENS_MAX: usize = 3;
/// The minimum and maximum size of a task, in multiplications of one weight with one token. Reading
/// a weight from memory counts as `TOKENS_PER_FETCH` tokens.
const TASK_SIZE_MIN: usize = 1 << 17;
const TASK_SIZE_MAX: usize = 1 << 23;
const TOKENS_PER_FETCH: usize = 4;

/// The buffer for quantised activations, reused between calls.
#[derive(Debug, Default)]
pub struct ProjectionScratch(Vec<ActivationGroup>);

impl ProjectionScratch {
    /// Returns room for this many groups, whose contents are arbitrary.
    pub(super) fn fit(&mut self, groups: usize) -> &mut [ActivationGroup] {
        if self.0.len() < groups {
            self.0.resize(groups, ActivationGroup::default());
        }
        &mut self.0[..groups]
    }
}

/// A range of one matrix's rows, to be multiplied with some of the tokens.
struct ProjectionTask<'a> {
    rows: (&'a StoredMatrix<'a>, usize),
    input: KernelInput<'a>,
    out: MatrixMut<'a>,
    ops: usize,
}

impl PoolScope<'_> {
    /// Writes `x · Wᵀ` for each of the matrices W to consecutive columns of `out`. `x` has one row
    /// per token.
    ///
    /// Floating-point weights give the bits of [`Product`]. For quantised weights, the activations
    /// are quantised too (protocol.md §2.11).
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    ///
    /// # Panics
    /// Panics if the shapes do not agree.
    pub fn project(
        &mut self,
        x: Matrix<'_>,
        weights: &[StoredMatrix<'_>],
        out: MatrixMut<'_>,
        scratch: &mut ProjectionScratch,
    ) -> Result<(), Stopped> {
        self.project_groups(x, &[(x.rows(), weights)], out, scratch)
    }

    /// Works like [`PoolScope::project`] for consecutive groups of tokens, each of which is given by its
    /// number of tokens and has matrices of its own. The threads share the work of all groups at once.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    ///
    /// # Panics
    /// Panics if the shapes do not agree.
    pub fn project_groups(
        &mut self,
        x: Matrix<'_>,
        token_groups: &[(usize, &[StoredMatrix<'_>])],
        mut out: MatrixMut<'_>,
        scratch: &mut ProjectionScratch,
    ) -> Result<(), Stopped> {
        let (columns, outputs, groups) = (x.columns(), out.columns(), x.columns() / GROUP);
        for (_, weights) in token_groups {
            assert!(weights.iter().all(|matrix| matrix.columns() == columns), "the factors agree");
            assert_eq!(
                weights.iter().map(StoredMatrix::rows).sum::<usize>(),
                outputs,
                "the shape of a result"
            );
        }
        let tokens: usize = token_groups.iter().map(|(tokens, _)| tokens).sum();
        assert_eq!([x.rows(), out.rows()], [tokens; 2], "the groups cover all tokens");
        // Each group that has tokens, with its rows and the number of tokens in each of its bands.
        let (mut placed, mut top) = (Vec::new(), 0);
        for &(count, weights) in token_groups.iter().filter(|(count, _)| *count > 0) {
            placed.push((top..top + count, count.div_ceil(count.div_ceil(TOKENS_MAX)), weights));
            top += count;
        }
        if placed
            .iter()
            .flat_map(|(.., weights)| *weights)
            .any(|matrix| matrix.format().is_quantised())
        {
            let (mut rest, mut bands) = (scratch.fit(tokens * groups), Vec::new());
            for rows in placed.iter().flat_map(|(rows, band, _)| pieces(rows.clone(), *band)) {
                let to;
                (to, rest) = rest.split_at_mut(rows.len() * groups);
                bands.push((rows, to));
            }
            self.each(bands.into_iter(), |thread, (rows, to)| {
                thread.instructions.quantise(x.part(rows, 0..columns), to);
                Ok(())
            })?;
        }
        let mut tasks = Vec::new();
        for (own, band, weights) in placed {
            let (input, mut out) = (x.part(own.clone(), 0..columns), out.take_rows(own.len()));
            let row_size = columns * (band + TOKENS_PER_FETCH);
            let task_rows = task_rows(outputs, row_size, self.threads());
            for matrix in weights {
                let (mut out, is_quantised) =
                    (out.take_columns(matrix.rows()), matrix.format().is_quantised());
                let is_read_in_place = own.len() <= UNPACKED_TOKENS_MAX
                    && self.instructions().has_float_kernel(matrix);
                if !is_quantised && !is_read_in_place {
                    self.multiply(Product::new(input, Factor::StoredTransposed(*matrix)), out)?;
                    continue;
                }
                for band in pieces(own.clone(), band) {
                    let input = if is_quantised {
                        KernelInput::Quantised(&scratch.0[band.start * groups..band.end * groups])
                    } else {
                        KernelInput::Floats(input)
                    };
                    let mut out = out.take_rows(band.len());
                    for rows in
                        pieces(0..matrix.rows(), task_rows.next_multiple_of(row_step(matrix)))
                    {
                        let (out, ops) = (out.take_columns(rows.len()), rows.len() * row_size);
                        tasks.push(ProjectionTask { rows: (matrix, rows.start), input, out, ops });
                    }
                }
            }
        }
        self.each(tasks.into_iter(), |thread, ProjectionTask { rows, input, out, ops }| {
            thread.instructions.multiply_stored(rows, input, out);
            thread.record_ops(ops)
        })
    }
}

/// Returns the number of weight rows in a task, such that all threads get equally many tasks.
fn task_rows(outputs: usize, row_size: usize, threads: usize) -> usize {
    let size = outputs * row_size;
    let tasks = size.div_ceil(TASK_SIZE_MAX).next_multiple_of(threads);
    outputs.div_ceil(tasks.min(size.div_ceil(TASK_SIZE_MIN)).max(1))
}
