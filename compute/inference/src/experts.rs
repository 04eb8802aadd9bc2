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
use matrixai_model::{
    experts::ExpertWeights,
    plan::{Plan, fraction},
    weights::StoredTensor,
};
use matrixai_protocol::language::{Experts, MixtureForm};
use std::{cell::OnceCell, iter::repeat_n};

/// The softmax needs rows of whole vectors of this many values.
const LANES: usize = 16;
/// The cost per element of an activation function, in operations of a matrix product.
const ACTIVATION_OPS: usize = 80;

/// The weights of one layer's mixture.
#[derive(Debug)]
pub(crate) struct MixtureWeights {
    pub(crate) router: Router,
    pub(crate) gate: ExpertGate,
    pub(crate) form: MixtureForm,
    /// The tensors of each expert, and its weights once a token has been routed to it.
    pub(crate) experts: Vec<(Vec<StoredTensor>, OnceCell<ExpertWeights>)>,
}

/// The weights of a [`matrixai_model::plan::Mixture`] that choose the experts and their shares.
#[derive(Debug)]
pub(crate) struct Router {
    pub(crate) settings: Experts,
    pub(crate) matrix: StoredTensor,
    pub(crate) bias: Option<Vec<f32>>,
    /// The weight and the epsilon of the router's own norm.
    pub(crate) norm: Option<(Vec<f32>, f32)>,
    pub(crate) share_factors: Option<Vec<f32>>,
}

/// The activation function of the experts.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ExpertGate {
    Plain(Activation),
    Clamped { limit: f32, steepness: f32 },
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

impl MixtureWeights {
    pub(crate) fn expert(&self, index: usize) -> &ExpertWeights {
        let (tensors, weights) = &self.experts[index];
        weights.get_or_init(|| ExpertWeights::assemble(self.form, tensors))
    }
}

impl ExpertGate {
    pub(crate) fn of(plan: &Plan) -> Self {
        match plan.decoder.features.extensions.mixture {
            MixtureForm::Clamped { limit_e12, steepness_e12, .. } => Self::Clamped {
                limit: fraction(limit_e12) as f32,
                steepness: fraction(steepness_e12) as f32,
            },
            _ => Self::Plain(plan.activation()),
        }
    }

    fn forward(self, simd: InstructionSet, x: &[f32], y: &mut [f32]) {
        match self {
            Self::Plain(activation) => activation.forward(simd, x, y),
            Self::Clamped { limit, steepness } => simd.clamped_swiglu(x, y, limit, steepness),
        }
    }
}

impl MixtureScratch {
    /// Returns the routes of a batch's rows in ascending order of experts and rows, given the residual
    /// stream and the experts' input.
    pub(crate) fn route(
        &mut self,
        scope: &mut PoolScope<'_>,
        router: &Router,
        [residual, x]: [Matrix<'_>; 2],
    ) -> Result<Vec<ExpertRoute>, Stopped> {
        let (settings, width) = (router.settings, x.columns());
        if let Some((weight, epsilon)) = &router.norm {
            let rows = [&mut self.outer, &mut self.mixed]
                .map(|of| MatrixMut::new(of.fit(x.rows() * width), width));
            scope.rows(rows, ACTIVATION_OPS, &|simd, row, [y, unit]| {
                simd.norm(residual.row(row), weight, false, *epsilon, unit, y);
                simd.scale(y, router_input_scale(width));
            })?;
        }
        let x = if router.norm.is_some() { Matrix::new(&self.outer, width) } else { x };
        let (count, mut routes) = (settings.count as usize, Vec::new());
        let pitch = count.next_multiple_of(LANES);
        let logits = self.logits.fit(x.rows() * pitch);
        let mut padded = MatrixMut::new(logits, pitch);
        scope.project(
            x,
            &[router.matrix.matrix()],
            padded.take_columns(count),
            &mut self.projection,
        )?;
        for (row, logits) in (0..).zip(logits.chunks_exact_mut(pitch)) {
            if let Some(bias) = &router.bias {
                scope.instructions().add(&mut logits[..count], bias);
            }
            let chosen = choose(scope.instructions(), settings, logits);
            routes.extend(chosen.map(|(expert, share)| ExpertRoute {
                expert: expert as u32,
                row,
                share:
                    router.share_factors.as_ref().map_or(share, |factors| share * factors[expert]),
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
        (weights_of, activation): (impl Fn(u32) -> &'a ExpertWeights, ExpertGate),
        (x, routes): (Matrix<'_>, &[ExpertRoute]),
        mut sums: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let (mut experts, mut biases) = (Vec::<(usize, [StoredMatrix<'_>; 3])>::new(), Vec::new());
        for run in routes.chunk_by(|a, b| a.expert == b.expert) {
            let weights = weights_of(run[0].expert);
            experts.push((run.len(), weights.matrices.each_ref().map(StoredTensor::matrix)));
            biases.extend(weights.biases.iter().flat_map(|biases| repeat_n(biases, run.len())));
        }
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
        let rows = [MatrixMut::new(mixed, inner), MatrixMut::new(projected, 2 * inner)];
        scope.rows(rows, ACTIVATION_OPS, &|simd, row, [out, projected]| {
            if let Some([bias, _]) = biases.get(row) {
                simd.add(projected, bias);
            }
            activation.forward(simd, projected, out);
        })?;
        scope.project_groups(
            Matrix::new(mixed, inner),
            &outputs,
            MatrixMut::new(outer, width),
            projection,
        )?;
        for (row, (output, route)) in outer.chunks_exact_mut(width).zip(routes).enumerate() {
            if let Some([_, bias]) = biases.get(row) {
                scope.instructions().add(output, bias);
            }
            scope.instructions().add_scaled(sums.row(route.row as usize), route.share, output);
        }
        Ok(())
    }
}

/// Returns the factor that follows a router's own norm, in a decoder of this width.
pub(crate) fn router_input_scale(width: usize) -> f32 {
    1.0 / (width as f32).sqrt()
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
