//! Mixtures of experts on a GPU, with the bits of `experts`. All experts are in the GPU's memory, and the
//! routes never leave it.

use crate::experts::{ExpertGate, MixtureWeights, Router, router_input_scale};
use matrixai_kernels::gpu::exact::{
    DeviceArray, DeviceMatrix, DeviceNorm, DeviceRoutes, DeviceWeights, GpuStream,
};
use matrixai_model::{ModelLoadError, weights::StoredTensor};
use matrixai_protocol::language::Experts;

/// The weights of one layer's mixture.
#[derive(Debug)]
pub(crate) struct CudaMixture {
    router: CudaRouter,
    gate: ExpertGate,
    /// The gate, up and down matrices of all experts.
    matrices: [DeviceWeights; 3],
    /// The biases of the gate and up matrices, and those of the down matrix, with a row for each expert.
    /// Exactly the experts with a clamped gate have them.
    biases: [DeviceArray; 2],
}

/// The counterpart of a [`Router`].
#[derive(Debug)]
struct CudaRouter {
    settings: Experts,
    matrix: DeviceWeights,
    bias: Option<DeviceArray>,
    norm: Option<(DeviceArray, f32)>,
    share_factors: Option<DeviceArray>,
}

/// The buffers of a mixture, reused between calls.
#[derive(Debug, Default)]
pub(crate) struct CudaMixtureScratch {
    logits: DeviceArray,
    routes: DeviceRoutes,
    /// The router's input, then the experts' inputs, and finally their outputs.
    outer: DeviceArray,
    projected: DeviceArray,
    mixed: DeviceArray,
}

impl CudaMixture {
    pub(crate) fn load(on: &GpuStream, weights: &MixtureWeights) -> Result<Self, ModelLoadError> {
        let experts = Vec::from_iter((0..weights.experts.len()).map(|index| weights.expert(index)));
        let stacked =
            |part: usize| stack(on, experts.iter().map(|of| &of.matrices[part]).collect());
        let biases = |part: usize| {
            let all = experts.iter().flat_map(|of| &of.biases).flat_map(|biases| &biases[part]);
            on.array(&Vec::from_iter(all.copied()))
        };
        Ok(Self {
            router: CudaRouter::load(on, &weights.router),
            gate: weights.gate,
            matrices: [stacked(0)?, stacked(1)?, stacked(2)?],
            biases: [0, 1].map(biases),
        })
    }

    /// Works like [`crate::backend::Backend::mix_experts`]. `groups` is the products' scratch array.
    pub(crate) fn mix(
        &self,
        on: &GpuStream,
        [residual, x]: [DeviceMatrix<'_>; 2],
        (scratch, groups): (&mut CudaMixtureScratch, &mut DeviceArray<u32>),
        out: DeviceMatrix<'_>,
    ) {
        self.router.route(on, [residual, x], (scratch, groups));
        let CudaMixtureScratch { routes, outer, projected, mixed, .. } = scratch;
        let [gate, up, down] = self.matrices.each_ref().map(DeviceWeights::view);
        let (rows, width, inner) = (routes.rows(), x.columns(), down.columns());
        let (projected, mixed) =
            (on.shaped(projected, rows, 2 * inner), on.shaped(mixed, rows, inner));
        let inputs = on.routed_inputs(routes, x, outer);
        on.project_experts(inputs, routes.segments(), [gate, up], groups, projected);
        match self.gate {
            ExpertGate::Plain(function) => on.activate(function, projected, mixed),
            ExpertGate::Clamped { limit, steepness } => {
                let biases = self.biases[0].matrix(2 * inner);
                on.clamped_swiglu(routes, [projected, biases], [limit, steepness], mixed);
            }
        }
        let outputs = on.shaped(outer, rows, width);
        on.project_experts(mixed, routes.segments(), [down], groups, outputs);
        let biases = (!self.biases[1].is_empty()).then(|| self.biases[1].matrix(width));
        on.sum_experts(routes, (outputs, biases), out);
    }
}

impl CudaRouter {
    fn load(on: &GpuStream, router: &Router) -> Self {
        Self {
            settings: router.settings,
            matrix: on.weights(&router.matrix.matrix()),
            bias: router.bias.as_ref().map(|bias| on.array(bias)),
            norm: router.norm.as_ref().map(|(weight, epsilon)| (on.array(weight), *epsilon)),
            share_factors: router.share_factors.as_ref().map(|factors| on.array(factors)),
        }
    }

    /// Writes the routes to `scratch`, given the residual stream and the experts' input.
    fn route(
        &self,
        on: &GpuStream,
        [residual, x]: [DeviceMatrix<'_>; 2],
        (scratch, groups): (&mut CudaMixtureScratch, &mut DeviceArray<u32>),
    ) {
        let input = self.norm.as_ref().map_or(x, |(weights, epsilon)| {
            let (weights, epsilon) = (weights.row(), *epsilon);
            let norm = DeviceNorm { weights, bias: None, epsilon, has_offset: false };
            let normed = on.shaped(&mut scratch.outer, x.rows(), x.columns());
            on.norm(&norm, [residual, normed], None);
            on.scale(normed, router_input_scale(x.columns()), normed);
            normed
        });
        let logits = on.shaped(&mut scratch.logits, x.rows(), self.settings.count as usize);
        let [bias, factors] =
            [&self.bias, &self.share_factors].map(|vector| vector.as_ref().map(DeviceArray::row));
        on.project(input, [(self.matrix.view(), bias)], groups, logits);
        on.route(logits, (self.settings, factors), &mut scratch.routes);
    }
}

/// Uploads one matrix of every expert.
fn stack(on: &GpuStream, tensors: Vec<&StoredTensor>) -> Result<DeviceWeights, ModelLoadError> {
    // A file with a tensor for each expert may mix formats. Widening changes no bit of a floating-point
    // product, but a quantised one also rounds its activations.
    let is_mixed = tensors.iter().any(|tensor| tensor.format != tensors[0].format);
    if let Some(tensor) = tensors.iter().find(|tensor| is_mixed && tensor.format.is_quantised()) {
        return Err(ModelLoadError::MixedExperts(tensor.name.clone()));
    }
    let uniform =
        |of: &StoredTensor| if is_mixed { of.with_values(&of.values()) } else { of.clone() };
    let tensors = Vec::from_iter(tensors.into_iter().map(uniform));
    Ok(on.stacked_weights(&Vec::from_iter(tensors.iter().map(StoredTensor::matrix))))
}
