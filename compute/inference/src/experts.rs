//! Mixtures of experts on the CPU (protocol.md §2.11).
//!
//! A token's experts and their shares follow from its own logits alone, no token is dropped, and the
//! outputs are added in ascending order of the experts. A token's result therefore does not depend on
//! its batch. The matrices stay in their files, and only those of chosen experts are read.

use matrixai_kernels::{
    Stopped,
    exact::{
        Activation, Floats, InstructionSet, Matrix, MatrixMut, PoolScope, ProjectionScratch,
        StoredMatrix,
    },
};
use matrixai_model::weights::StoredTensor;
use matrixai_protocol::language::Experts;

/// The softmax needs rows of whole vectors of this many values.
const LANES: usize = 16;
/// The cost per element of an activation function, in operations of a matrix product.
const ACTIVATION_OPS: usize = 80;

/// The weights of one layer's mixture.
#[derive(Debug)]
pub(crate) struct MixtureWeights {
    pub(crate) settings: Experts,
    pub(crate) activation: Activation,
    pub(crate) router: StoredTensor,
    /// The gate, up and down matrices of each expert.
    pub(crate) experts: Vec<[StoredTensor; 3]>,
}

/// The assignment of one token to one expert.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ExpertRoute {
    pub expert: u32,
    /// The token's row in the batch.
    pub row: u32,
    /// The factor of the expert's output.
    pub share: f32,
}

/// The buffers of a mixture, reused between calls. Except for the logits, they have one row per route.
#[derive(Debug, Default)]
pub(crate) struct MixtureScratch {
    projection: ProjectionScratch,
    logits: Floats,
    /// The experts' inputs, and later their outputs.
    outer: Floats,
    projected: Floats,
    mixed: Floats,
}

impl MixtureScratch {
    /// Returns the routes of the rows of `x`, in ascending order of experts and rows.
    pub(crate) fn route(
        &mut self,
        scope: &mut PoolScope<'_>,
        (router, settings): (&StoredTensor, Experts),
        x: Matrix<'_>,
    ) -> Result<Vec<ExpertRoute>, Stopped> {
        let (count, mut routes) = (settings.count as usize, Vec::new());
        let pitch = count.next_multiple_of(LANES);
        let logits = self.logits.fit(x.rows() * pitch);
        let mut padded = MatrixMut::new(logits, pitch);
        scope.project(x, &[router.matrix()], padded.take_columns(count), &mut self.projection)?;
        for (row, logits) in (0..).zip(logits.chunks_exact_mut(pitch)) {
            let chosen = choose(scope.instructions(), settings, logits);
            routes.extend(chosen.map(|(expert, share)| ExpertRoute {
                expert: expert as u32,
                row,
                share,
            }));
        }
        routes.sort_by_key(|route| route.expert);
        Ok(routes)
    }

    /// Adds the output of each route's expert, times its share, to the route's row of `sums`. The routes
    /// must be in the order that [`Self::route`] gives them.
    pub(crate) fn add_outputs<'a>(
        &mut self,
        scope: &mut PoolScope<'_>,
        (matrices_of, activation): (impl Fn(u32) -> &'a [StoredTensor; 3], Activation),
        (x, routes): (Matrix<'_>, &[ExpertRoute]),
        mut sums: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let experts: Vec<(usize, [StoredMatrix<'_>; 3])> = routes
            .chunk_by(|a, b| a.expert == b.expert)
            .map(|run| (run.len(), matrices_of(run[0].expert).each_ref().map(StoredTensor::matrix)))
            .collect();
        let Some((_, [gate, ..])) = experts.first() else { return Ok(()) };
        let (width, inner, rows) = (x.columns(), gate.rows(), routes.len());
        let [inputs, outputs] = [0..2, 2..3].map(|part| {
            Vec::from_iter(experts.iter().map(|(tokens, all)| (*tokens, &all[part.clone()])))
        });
        let Self { projection, outer, projected, mixed, .. } = self;
        let (outer, projected, mixed) =
            (outer.fit(rows * width), projected.fit(rows * 2 * inner), mixed.fit(rows * inner));
        for (to, route) in outer.chunks_exact_mut(width).zip(routes) {
            to.copy_from_slice(x.row(route.row as usize));
        }
        scope.project_groups(
            Matrix::new(outer, width),
            &inputs,
            MatrixMut::new(projected, 2 * inner),
            projection,
        )?;
        let projected = Matrix::new(projected, 2 * inner);
        scope.rows([MatrixMut::new(mixed, inner)], ACTIVATION_OPS, &|simd, row, [out]| {
            activation.forward(simd, projected.row(row), out);
        })?;
        scope.project_groups(
            Matrix::new(mixed, inner),
            &outputs,
            MatrixMut::new(outer, width),
            projection,
        )?;
        for (output, route) in outer.chunks_exact(width).zip(routes) {
            scope.instructions().add_scaled(sums.row(route.row as usize), route.share, output);
        }
        Ok(())
    }
}

/// Returns a token's experts in ascending order, with their shares. The logits are padded to whole vectors.
fn choose(
    simd: InstructionSet,
    settings: Experts,
    logits: &mut [f32],
) -> impl Iterator<Item = (usize, f32)> {
    let (count, active) = (settings.count as usize, settings.active as usize);
    // The experts so far, best first. Only a strictly greater logit moves ahead, so a tie goes to the lower
    // index, and neither the sign of a zero nor the bits of a NaN matter.
    let mut chosen: Vec<usize> = Vec::with_capacity(active + 1);
    for expert in 0..count {
        let beaten =
            chosen.iter().rev().take_while(|other| logits[expert] > logits[**other]).count();
        chosen.insert(chosen.len() - beaten, expert);
        chosen.truncate(active);
    }
    chosen.sort_unstable();
    simd.softmax(logits, count, 1.0);
    let total = if settings.normalises {
        chosen.iter().fold(0.0, |sum, expert| sum + logits[*expert])
    } else {
        1.0
    };
    chosen.into_iter().map(move |expert| (expert, logits[expert] / total))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(logits: [f32; 5], normalises: bool) -> Vec<(usize, f32)> {
        let mut padded = [7.0; LANES];
        padded[..5].copy_from_slice(&logits);
        choose(InstructionSet::fastest(), Experts { count: 5, active: 2, normalises }, &mut padded)
            .collect()
    }

    #[test]
    fn a_tie_goes_to_the_lower_index() {
        assert_eq!(chosen([-1.0, 3.0, 0.0, 3.0, 3.0], true), [(1, 0.5), (3, 0.5)]);
        assert_eq!(chosen([-0.0, 0.0, 0.0, -0.0, 0.0], false), [(0, 0.2), (1, 0.2)]);
        let experts =
            |nan| chosen([1.0, nan, 2.0, 5.0, 0.0], true).into_iter().map(|(expert, _)| expert);
        assert!(experts(f32::NAN).eq(experts(-f32::NAN)));
    }
}
