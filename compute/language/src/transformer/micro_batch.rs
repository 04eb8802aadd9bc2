//! Splits a batch into micro-batches of sequences that go through the model together, with one row
//! per token. The split does not affect the result, since every sum over rows ends a block at the
//! end of each sequence.

use crate::{
    tokens::Example,
    tree::{TokenTree, positions},
};
use matrixai_kernels::exact::BLOCK;
use std::ops::Range;

/// The maximum number of rows in a micro-batch, unless a single sequence has more. It is enough to
/// amortise loading the weights, and bounds memory for any batch size.
pub(super) const ROWS_MAX: usize = 512;

#[derive(Debug, Default)]
pub(super) struct MicroBatch {
    pub(super) ids: Vec<u32>,
    pub(super) positions: Vec<usize>,
    /// The range of rows (one per token) that each sequence of the micro-batch occupies.
    pub(super) sequences: Vec<Range<usize>>,
    /// In a [`TokenTree`], the number of rows in the first sequence, which all others continue.
    pub(super) prefix: usize,
    /// The end row of each block, for sums over the micro-batch's rows that are accumulated block
    /// by block.
    pub(super) ends: Vec<usize>,
    /// The rows that contribute to the loss, each with its target token id.
    pub(super) targets: Vec<(usize, u32)>,
}

impl MicroBatch {
    /// Splits a batch into micro-batches, in order.
    pub(super) fn split(examples: &[Example<'_>]) -> impl Iterator<Item = Self> {
        let mut examples = examples.iter().filter(|example| example.ids.len() > 1).peekable();
        std::iter::from_fn(move || {
            let mut micro_batch = Self::default();
            while let Some(example) = examples.next_if(|next| {
                micro_batch.rows() == 0 || micro_batch.rows() + next.ids.len() - 1 <= ROWS_MAX
            }) {
                let (top, length) = (micro_batch.rows(), example.ids.len() - 1);
                micro_batch.targets.extend(
                    (0..length)
                        .filter(|i| example.loss_mask[i + 1])
                        .map(|i| (top + i, example.ids[i + 1])),
                );
                micro_batch.push(&example.ids[..length], 0);
            }
            (micro_batch.rows() > 0).then_some(micro_batch)
        })
    }

    pub(super) fn of_tree(tree: &TokenTree<'_>) -> Self {
        let targets = (tree.prefix()..).zip(tree.targets()).collect();
        Self { targets, ..Self::branched(&tree.ids(), &tree.branches()) }
    }

    /// Creates a micro-batch without targets whose last rows form branches of these lengths. In sums
    /// over rows, it counts as one sequence.
    pub(super) fn branched(ids: &[u32], branches: &[usize]) -> Self {
        let mut micro_batch = Self::default();
        micro_batch.push(ids, 0);
        if !branches.is_empty() {
            let prefix = ids.len() - branches.iter().sum::<usize>();
            let lengths = [prefix].into_iter().filter(|rows| *rows > 0).chain(branches.to_vec());
            let sequences = lengths.scan(0, |end, rows| {
                *end += rows;
                Some(*end - rows..*end)
            });
            micro_batch.sequences = sequences.collect();
            (micro_batch.prefix, micro_batch.positions) = (prefix, positions(ids.len(), branches));
        }
        micro_batch
    }

    /// Returns the number of the prefix's rows that precede one of the sequences.
    pub(super) const fn past(&self, sequence: &Range<usize>) -> usize {
        if sequence.start == 0 { 0 } else { self.prefix }
    }

    /// Adds a sequence to the micro-batch. Its first token is at `position` in the context.
    pub(super) fn push(&mut self, ids: &[u32], position: usize) {
        let rows = self.rows()..self.rows() + ids.len();
        self.ids.extend(ids);
        self.positions.extend(position..position + ids.len());
        self.ends.extend(rows.clone().step_by(BLOCK).map(|start| rows.end.min(start + BLOCK)));
        self.sequences.push(rows);
    }

    /// Gives every target the same weight in the total loss.
    pub(super) fn shares(&self, share: Option<f32>) -> Option<Vec<f32>> {
        share.map(|share| vec![share; self.targets.len()])
    }

    pub(super) const fn rows(&self) -> usize {
        self.ids.len()
    }

    /// Returns the number of the micro-batch's rows before `row` that contribute to the loss.
    pub(super) fn targets_before(&self, row: usize) -> usize {
        self.targets.partition_point(|target| target.0 < row)
    }
}
