//! The two halves of a layer, and the tensors that each of them uses.

use super::{
    extended::{ExtendedMixer, LayerEnding, SharedKeys},
    parts::{Linear, Norm, TensorId},
};

/// The attention or feed-forward sublayer of a block: a norm, the input projections that read its
/// output, and an output projection into the residual stream.
#[derive(Debug, Clone)]
pub struct Sublayer {
    pub norm: Norm,
    pub input_projections: Vec<Linear>,
    /// The norms of each head's query and key, which precede RoPE. A `mixer` has its own.
    pub head_norms: Option<[Norm; 2]>,
    pub output_projection: Linear,
    /// The norm between the output projection and the residual stream.
    pub output_norm: Option<Norm>,
    /// Whether the sublayer mixes tokens, by attention or by a Gated DeltaNet.
    pub is_attention: bool,
    /// The mixture that the sublayer is. The projections above are then those of its dense branch, and
    /// are unused if it has none.
    pub mixture: Option<Mixture>,
    /// The token mixer, in a decoder that has extended layers.
    pub mixer: Option<ExtendedMixer>,
    pub ending: LayerEnding,
}

/// The tensors of a mixture of experts.
#[derive(Debug, Clone)]
pub struct Mixture {
    /// The matrix that gives each expert a logit.
    pub router: TensorId,
    pub router_bias: Option<TensorId>,
    /// The router's own norm of the residual stream, whose output is divided by √width.
    pub router_norm: Option<Norm>,
    /// The factor of each expert's share.
    pub share_factors: Option<TensorId>,
    /// The tensors of each expert, from which [`crate::experts::ExpertWeights`] are assembled.
    pub experts: Vec<Vec<TensorId>>,
    pub dense: Option<DenseBranch>,
}

/// The way in which a network that every token passes joins the output of a mixture's experts.
#[derive(Debug, Clone, Copy)]
pub enum DenseBranch {
    /// The network reads the experts' input, and its output is multiplied by the sigmoid of this projection.
    Gated(Linear),
    /// These are the norms of the network's input, of its output, and of the experts' output.
    Normalised([Norm; 3]),
}

impl Mixture {
    /// Iterates over the tensors that choose the experts and their shares.
    pub fn router_tensors(&self) -> impl Iterator<Item = TensorId> {
        let norm = self.router_norm.map(|norm| norm.weight);
        [Some(self.router), self.router_bias, norm, self.share_factors].into_iter().flatten()
    }
}

impl Sublayer {
    /// Iterates over the norms of the sublayer's input, of plain attention's heads, and of its output.
    pub fn norms(&self) -> impl Iterator<Item = Norm> {
        [self.norm].into_iter().chain(self.head_norms.into_iter().flatten()).chain(self.output_norm)
    }

    /// Iterates over the sublayer's tensors, including its adapters.
    pub fn tensors(&self) -> impl Iterator<Item = TensorId> {
        let routed = self
            .mixture
            .iter()
            .flat_map(|of| of.experts.iter().flatten().copied().chain(of.router_tensors()));
        self.unrouted_tensors().chain(routed)
    }

    /// Iterates over the sublayer's tensors, apart from those of a router and its experts.
    pub fn unrouted_tensors(&self) -> impl Iterator<Item = TensorId> {
        let linears = self.input_projections.iter().chain([&self.output_projection]);
        let of_linears = linears.filter(|_| self.has_projections()).flat_map(|linear| {
            let adapter = linear.adapter.into_iter().flat_map(|adapter| [adapter.a, adapter.b]);
            [linear.weight].into_iter().chain(linear.bias).chain(adapter)
        });
        let of_norms = self.norms().flat_map(|norm| [norm.weight].into_iter().chain(norm.bias));
        let of_branch = match self.mixture.as_ref().and_then(|of| of.dense) {
            Some(DenseBranch::Gated(gate)) => vec![gate.weight],
            Some(DenseBranch::Normalised(norms)) => norms.map(|norm| norm.weight).into(),
            None => Vec::new(),
        };
        let of_mixer = self.mixer.iter().flat_map(ExtendedMixer::tensors);
        of_linears.chain(of_norms).chain(of_branch).chain(of_mixer).chain(self.ending.tensors())
    }

    /// Returns whether every token passes the sublayer's input and output projections.
    pub fn has_projections(&self) -> bool {
        self.mixture.as_ref().is_none_or(|mixture| mixture.dense.is_some())
    }

    /// Returns the channel that the sublayer reads or writes. It has at most one.
    pub fn channel(&self) -> Option<usize> {
        match self.mixer {
            Some(ExtendedMixer::Attention(attention)) => attention
                .shared
                .map(|(SharedKeys::Reads(channel) | SharedKeys::Writes(channel))| channel),
            _ => self.ending.embedding.map(|gate| gate.channel),
        }
    }

    /// Returns the total output width of the sublayer's input projections.
    pub fn projected_width(&self) -> usize {
        self.input_projections.iter().map(|entry| entry.outputs).sum()
    }
}
