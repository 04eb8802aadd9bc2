//! The weights of a decoder's layers on a back end, and the loader that finds them in files.

use crate::{
    backend::{AttentionLayer, Backend, EmbeddingWeights, LinearWeights, LoraWeights, NormWeights},
    experts::MixtureWeights,
};
use matrixai_model::{
    ModelLoadError, WeightFile,
    plan::{Linear, Norm, Plan, Sublayer, TensorId},
    weights::{self, StoredTensor},
};
use std::{collections::BTreeMap, ops::Range};

/// The attention or feed-forward half of a transformer block.
#[derive(Debug)]
pub(crate) struct SublayerWeights<B: Backend> {
    pub(crate) norm: NormWeights<B>,
    pub(crate) input: AdaptedLinear<B>,
    /// The attention parameters and the index of their RoPE table, or `None` in a feed-forward
    /// sublayer.
    pub(crate) attention: Option<(AttentionLayer<B>, usize)>,
    pub(crate) output: AdaptedLinear<B>,
    pub(crate) output_norm: Option<NormWeights<B>>,
    /// The experts that take the place of `input` and `output`.
    pub(crate) mixture: Option<B::Mixture>,
}

/// Linear layers with a common input, and their LoRA matrices in each of the model's adapters.
#[derive(Debug)]
pub(crate) struct AdaptedLinear<B: Backend> {
    pub(crate) base: LinearWeights<B>,
    pub(crate) adapters: Vec<Vec<LoraWeights<B>>>,
}

/// The final norm and the output projection.
#[derive(Debug)]
pub(crate) struct HeadWeights<B: Backend> {
    pub(crate) norm: NormWeights<B>,
    pub(crate) linear: LinearWeights<B>,
}

/// Moves the tensors of a plan to a back end.
pub(crate) struct LayerLoader<'a, B: Backend> {
    backend: &'a mut B,
    plan: &'a Plan,
    tensors: BTreeMap<TensorId, StoredTensor>,
    /// The matrices so far, so that a tied one is loaded once.
    matrices: BTreeMap<TensorId, B::Matrix>,
}

impl<'a, B: Backend> LayerLoader<'a, B> {
    pub(crate) fn new(
        backend: &'a mut B,
        plan: &'a Plan,
        wanted: Range<TensorId>,
        files: &[WeightFile],
    ) -> Result<Self, ModelLoadError> {
        Ok(Self::of_tensors(backend, plan, weights::find(plan, wanted, files)?))
    }

    pub(crate) fn of_tensors(
        backend: &'a mut B,
        plan: &'a Plan,
        tensors: Vec<(TensorId, StoredTensor)>,
    ) -> Self {
        Self { backend, plan, tensors: tensors.into_iter().collect(), matrices: BTreeMap::new() }
    }

    pub(crate) fn embedding(&mut self) -> EmbeddingWeights<B> {
        EmbeddingWeights {
            tokens: self.matrix(self.plan.embedding),
            scale: self.plan.embedding_scale(),
            token_type: None,
            positions: self.plan.positions.map(|id| self.matrix(id)),
        }
    }

    /// Loads the two sublayers of each of these layers.
    pub(crate) fn sublayers(
        &mut self,
        layers: Range<usize>,
    ) -> Result<Vec<SublayerWeights<B>>, ModelLoadError> {
        let first = layers.start;
        (2 * first..2 * layers.end).map(|index| self.sublayer(index, index / 2 - first)).collect()
    }

    /// Loads a sublayer, whose layer has the position `cache_layer` in the KV cache.
    pub(crate) fn sublayer(
        &mut self,
        index: usize,
        cache_layer: usize,
    ) -> Result<SublayerWeights<B>, ModelLoadError> {
        let plan = self.plan;
        let (sublayer, kind) = (&plan.sublayers[index], plan.decoder.layer_kind(index / 2));
        let attention = AttentionLayer {
            cache_layer,
            head_norms: match sublayer.head_norms {
                Some([query, key]) => Some([self.norm(query)?, self.norm(key)?]),
                None => None,
            },
            window: plan.decoder.attention_kinds()[kind].window as usize,
            scale: plan.score_scale(),
        };
        let adapted = |base| AdaptedLinear { base, adapters: Vec::new() };
        let mixture = sublayer.mixture.as_ref().zip(plan.decoder.features.experts).map(
            |(mixture, settings)| {
                let experts = mixture
                    .experts
                    .iter()
                    .map(|ids| ids.map(|id| self.tensors[&id].clone()))
                    .collect();
                let (router, activation) =
                    (self.tensors[&mixture.router].clone(), plan.activation());
                self.backend.load_mixture(MixtureWeights { settings, activation, router, experts })
            },
        );
        Ok(SublayerWeights {
            mixture: mixture.transpose()?,
            norm: self.norm(sublayer.norm)?,
            input: adapted(self.linear(&sublayer.input_projections)?),
            attention: sublayer.is_attention.then_some((attention, kind)),
            output: adapted(self.linear(&[sublayer.output_projection])?),
            output_norm: sublayer.output_norm.map(|norm| self.norm(norm)).transpose()?,
        })
    }

    pub(crate) fn head(&mut self) -> Result<HeadWeights<B>, ModelLoadError> {
        Ok(HeadWeights {
            norm: self.norm(self.plan.norm)?,
            linear: self.linear(&[self.plan.head])?,
        })
    }

    /// Loads the LoRA matrices of a sublayer's input projections and of its output projection.
    pub(crate) fn adapter(&mut self, sublayer: &Sublayer) -> [Vec<LoraWeights<B>>; 2] {
        [self.lora(&sublayer.input_projections), self.lora(&[sublayer.output_projection])]
    }

    fn lora(&mut self, linears: &[Linear]) -> Vec<LoraWeights<B>> {
        let mut loaded = Vec::new();
        for (first_column, linear) in with_first_columns(linears) {
            if let Some(adapter) = linear.adapter {
                let (a, b) = (self.matrix(adapter.a), self.matrix(adapter.b));
                loaded.push(LoraWeights { a, b, scale: adapter.scale, first_column });
            }
        }
        loaded
    }

    fn linear(&mut self, linears: &[Linear]) -> Result<LinearWeights<B>, ModelLoadError> {
        let (mut matrices, mut biases) = (Vec::new(), Vec::new());
        for (first_column, linear) in with_first_columns(linears) {
            matrices.push(self.matrix(linear.weight));
            if let Some(bias) = linear.bias {
                biases.push((first_column, self.vector(bias, false)?));
            }
        }
        Ok(LinearWeights { matrices, biases, is_input_major: linears[0].is_input_major })
    }

    pub(crate) fn norm(&mut self, norm: Norm) -> Result<NormWeights<B>, ModelLoadError> {
        Ok(NormWeights {
            weight: self.vector(norm.weight, norm.has_offset)?,
            bias: norm.bias.map(|id| self.vector(id, false)).transpose()?,
            epsilon: norm.epsilon,
        })
    }

    fn matrix(&mut self, id: TensorId) -> B::Matrix {
        self.matrices
            .entry(id)
            .or_insert_with(|| self.backend.load_matrix(&self.tensors[&id]))
            .clone()
    }

    fn vector(&mut self, id: TensorId, adds_one: bool) -> Result<B::Vector, ModelLoadError> {
        let mut values = widened(&self.tensors[&id])?;
        if adds_one {
            values.iter_mut().for_each(|value| *value += 1.0);
        }
        Ok(self.backend.load_vector(&values))
    }
}

/// Converts a whole tensor to f32.
pub(crate) fn widened(tensor: &StoredTensor) -> Result<Vec<f32>, ModelLoadError> {
    let mut values = vec![0.0; tensor.shape.iter().product()];
    tensor.widen(&mut values)?;
    Ok(values)
}

/// Pairs each linear layer with the first of its columns in their common output.
fn with_first_columns(linears: &[Linear]) -> impl Iterator<Item = (usize, &Linear)> {
    linears.iter().scan(0, |end, linear| {
        *end += linear.outputs;
        Some((*end - linear.outputs, linear))
    })
}
