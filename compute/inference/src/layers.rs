//! The weights of a decoder's layers on a back end, and the loader that finds them in files.

use crate::{
    backend::{
        AttentionLayer, Backend, DeltaLayer, EmbeddingWeights, LinearWeights, LoraWeights,
        NormWeights, PerLayerWeights,
    },
    cache_layout::{key_offset, state_slots},
    experts::{ExpertGate, MixtureWeights, Router},
};
use matrixai_model::{
    ModelLoadError, WeightFile,
    plan::{DenseBranch, ExtendedMixer, Linear, Mixture, Norm, Plan, Sublayer, TensorId},
    weights::{self, StoredTensor},
};
use matrixai_protocol::language::Mixer;
use std::{cell::OnceCell, collections::BTreeMap, ops::Range};

/// The attention or feed-forward half of a transformer block.
#[derive(Debug)]
pub(crate) struct SublayerWeights<B: Backend> {
    pub(crate) norm: NormWeights<B>,
    pub(crate) input: AdaptedLinear<B>,
    /// The parameters of an attention sublayer, and the index of their RoPE table.
    pub(crate) attention: Option<(AttentionLayer<B>, usize)>,
    pub(crate) delta_net: Option<DeltaLayer<B>>,
    /// Whether the sublayer adds something to the cache that no earlier one does.
    pub(crate) fills_cache: bool,
    pub(crate) output: AdaptedLinear<B>,
    pub(crate) output_norm: Option<NormWeights<B>>,
    /// Whether the sublayer is a mixture of experts. `input` and `output` then belong to its `branch`.
    pub(crate) is_mixture: bool,
    /// The mixture's router and experts, unless a referee supplies their output.
    pub(crate) experts: Option<B::Mixture>,
    pub(crate) branch: Option<BranchWeights<B>>,
    pub(crate) embedding: Option<EmbeddingGateWeights<B>>,
    /// The factor of the residual stream after the layer.
    pub(crate) scalar: Option<f32>,
}

/// Linear layers with a common input, and their LoRA matrices in each of the model's adapters.
#[derive(Debug)]
pub(crate) struct AdaptedLinear<B: Backend> {
    pub(crate) base: LinearWeights<B>,
    pub(crate) adapters: Vec<Vec<LoraWeights<B>>>,
}

/// The weights of a [`matrixai_model::plan::EmbeddingGate`].
#[derive(Debug)]
pub(crate) struct EmbeddingGateWeights<B: Backend> {
    pub(crate) gate: LinearWeights<B>,
    pub(crate) projection: LinearWeights<B>,
    pub(crate) norm: NormWeights<B>,
    pub(crate) channel: usize,
}

/// The weights of a [`matrixai_model::plan::DenseBranch`].
#[derive(Debug)]
pub(crate) enum BranchWeights<B: Backend> {
    Gated(LinearWeights<B>),
    Normalised([NormWeights<B>; 3]),
}

/// The final norm and the output projection.
#[derive(Debug)]
pub(crate) struct HeadWeights<B: Backend> {
    pub(crate) norm: NormWeights<B>,
    pub(crate) linear: LinearWeights<B>,
    /// The bound of the soft cap on the logits.
    pub(crate) cap: Option<f32>,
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

    pub(crate) fn per_layer_embedding(
        &mut self,
    ) -> Result<Option<PerLayerWeights<B>>, ModelLoadError> {
        let Some(plan) = self.plan.per_layer else { return Ok(None) };
        let (projection, norm) = (self.linear(&[plan.projection])?, self.norm(plan.norm)?);
        Ok(Some(PerLayerWeights { plan, table: self.matrix(plan.table), projection, norm }))
    }

    /// Loads the two sublayers of each of these layers.
    pub(crate) fn sublayers(
        &mut self,
        layers: Range<usize>,
    ) -> Result<Vec<SublayerWeights<B>>, ModelLoadError> {
        let first = layers.start;
        // A device that is full must not make the host read and rearrange the remaining weights.
        let load = |index| match self.backend.failure() {
            Some(failure) => Err(failure.clone().into()),
            None => self.sublayer(index, first),
        };
        (2 * first..2 * layers.end).map(load).collect()
    }

    /// Loads a sublayer, for a cache that starts with the layer `first`.
    pub(crate) fn sublayer(
        &mut self,
        index: usize,
        first: usize,
    ) -> Result<SublayerWeights<B>, ModelLoadError> {
        let (plan, layer) = (self.plan, index / 2);
        let (sublayer, decoder) = (&plan.sublayers[index], &plan.decoder);
        let delta_net = match sublayer.mixer {
            Some(ExtendedMixer::DeltaNet(tensors)) => Some(DeltaLayer {
                heads: self
                    .backend
                    .load_delta_heads(tensors.heads(|id| self.tensors[&id].values())),
                first_slot: state_slots(decoder, first..layer),
            }),
            _ => None,
        };
        let branch = match sublayer.mixture.as_ref().and_then(|mixture| mixture.dense) {
            Some(DenseBranch::Gated(gate)) => Some(BranchWeights::Gated(self.linear(&[gate])?)),
            Some(DenseBranch::Normalised([input, output, experts])) => {
                Some(BranchWeights::Normalised([
                    self.norm(input)?,
                    self.norm(output)?,
                    self.norm(experts)?,
                ]))
            }
            None => None,
        };
        let embedding = match sublayer.ending.embedding {
            Some(of) => Some(EmbeddingGateWeights {
                gate: self.linear(&[of.gate])?,
                projection: self.linear(&[of.projection])?,
                norm: self.norm(of.norm)?,
                channel: of.channel,
            }),
            None => None,
        };
        let mixture =
            sublayer.mixture.as_ref().filter(|mixture| self.tensors.contains_key(&mixture.router));
        let mut adapted = |linears: &[Linear]| {
            let base = self.linear(if sublayer.has_projections() { linears } else { &[] });
            base.map(|base| AdaptedLinear { base, adapters: Vec::new() })
        };
        Ok(SublayerWeights {
            input: adapted(&sublayer.input_projections)?,
            output: adapted(&[sublayer.output_projection])?,
            norm: self.norm(sublayer.norm)?,
            attention: self.attention(index, first)?,
            delta_net,
            fills_cache: sublayer.is_attention && decoder.cache_owner(first, layer) == layer,
            output_norm: sublayer.output_norm.map(|norm| self.norm(norm)).transpose()?,
            is_mixture: sublayer.mixture.is_some(),
            experts: mixture.map(|mixture| self.mixture(mixture)).transpose()?,
            branch,
            embedding,
            scalar: sublayer
                .ending
                .scalar
                .map(|id| self.values(id, false).map(|all| all[0]))
                .transpose()?,
        })
    }

    fn attention(
        &mut self,
        index: usize,
        first: usize,
    ) -> Result<Option<(AttentionLayer<B>, usize)>, ModelLoadError> {
        let (plan, layer) = (self.plan, index / 2);
        let (sublayer, decoder, kind) =
            (&plan.sublayers[index], &plan.decoder, plan.decoder.layer_kind(layer));
        let (true, Mixer::Attention(heads)) = (sublayer.is_attention, decoder.mixer(layer)) else {
            return Ok(None);
        };
        let extended =
            if let Some(ExtendedMixer::Attention(of)) = sublayer.mixer { Some(of) } else { None };
        let plain = sublayer.head_norms.map_or([None; 2], |norms| norms.map(Some));
        let [query, key] = extended
            .map_or(plain, |of| of.norms)
            .map(|norm| norm.map(|norm| self.norm(norm)).transpose());
        let value = extended.and_then(|of| of.value_epsilon).map(|epsilon| {
            let weight = self.backend.load_vector(&vec![1.0; heads.head_width as usize]);
            NormWeights { weight, bias: None, epsilon }
        });
        let attention = AttentionLayer {
            cache_offset: key_offset(decoder, first..decoder.cache_owner(first, layer)),
            key_heads: heads.key_heads as usize,
            head_width: heads.head_width as usize,
            head_norms: [query?, key?, value],
            extended,
            query_scaling: decoder.features.extensions.query_scaling,
            sinks: extended.and_then(|of| of.sinks).map(|id| self.vector(id, false)).transpose()?,
            window: decoder.attention_kinds()[kind].window as usize,
            scale: plan.score_scale_of(heads.head_width),
        };
        Ok(Some((attention, kind)))
    }

    fn mixture(&mut self, mixture: &Mixture) -> Result<B::Mixture, ModelLoadError> {
        let expert = |ids: &Vec<TensorId>| {
            (ids.iter().map(|id| self.tensors[id].clone()).collect(), OnceCell::new())
        };
        let weights = MixtureWeights {
            router: self.router(mixture)?,
            gate: ExpertGate::of(self.plan),
            form: self.plan.decoder.features.extensions.mixture,
            experts: mixture.experts.iter().map(expert).collect(),
        };
        self.backend.load_mixture(weights)
    }

    pub(crate) fn router(&self, mixture: &Mixture) -> Result<Router, ModelLoadError> {
        let optional = |id: Option<TensorId>| id.map(|id| self.values(id, false)).transpose();
        let norm = mixture.router_norm;
        Ok(Router {
            settings: self.plan.decoder.features.experts.expect("only such a decoder has mixtures"),
            matrix: self.tensors[&mixture.router].clone(),
            bias: optional(mixture.router_bias)?,
            norm: optional(norm.map(|of| of.weight))?.zip(norm.map(|of| of.epsilon)),
            share_factors: optional(mixture.share_factors)?,
        })
    }

    pub(crate) fn head(&mut self) -> Result<HeadWeights<B>, ModelLoadError> {
        Ok(HeadWeights {
            norm: self.norm(self.plan.norm)?,
            linear: self.linear(&[self.plan.head])?,
            cap: self.plan.logit_cap(),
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
                if let Some(order) = adapter.order {
                    let reorder = |tensor: &mut StoredTensor| {
                        *tensor = tensor.with_values(&order.to_stored(&tensor.values()))
                    };
                    self.tensors.entry(order.tensor).and_modify(reorder);
                }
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
        Ok(LinearWeights {
            matrices,
            biases,
            is_input_major: linears.iter().any(|of| of.is_input_major),
        })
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
        self.values(id, adds_one).map(|values| self.backend.load_vector(&values))
    }

    fn values(&self, id: TensorId, adds_one: bool) -> Result<Vec<f32>, ModelLoadError> {
        let mut values = widened(&self.tensors[&id])?;
        if adds_one {
            values.iter_mut().for_each(|value| *value += 1.0);
        }
        Ok(values)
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
