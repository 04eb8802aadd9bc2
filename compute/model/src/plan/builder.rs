//! Lists the tensors of each kind of layer, with their names in `transformers` and PEFT.

use super::{
    extended::{
        DeltaTensors, EmbeddingGate, ExtendedAttention, ExtendedMixer, LayerEnding,
        PerLayerEmbedding, SharedKeys,
    },
    parts::{Adapter, HeadOrder, Initialiser, Linear, Norm, TensorId, TensorInfo, fraction},
    sublayer::{DenseBranch, Mixture, Sublayer},
};
use matrixai_protocol::language::{
    AttentionHeads, Decoder, DeltaNet, ExpertStorage, Family, Lora, Mixer, MixtureForm, Projection,
};

/// The mean square of randomly initialised weights, which is GPT-2's 0.02².
const MEAN_SQUARE: f32 = 0.0004;
/// The number of weights that share a scale in MXFP4.
const MXFP4_GROUP: usize = 32;

pub(super) struct PlanBuilder<'a> {
    pub(super) decoder: &'a Decoder,
    pub(super) tensors: Vec<TensorInfo>,
    /// The decoder's `key_sources`, whose positions are those of their channels.
    pub(super) key_sources: Vec<usize>,
}

impl PlanBuilder<'_> {
    fn tensor(&mut self, name: &str, shape: &[usize], first: Initialiser) -> TensorId {
        self.tensors.push(TensorInfo {
            name: name.into(),
            shape: shape.into(),
            range: 0..shape.iter().product(),
            initialiser: first,
        });
        self.tensors.len() - 1
    }

    pub(super) fn matrix(&mut self, name: &str, shape: &[usize]) -> TensorId {
        self.tensor(name, shape, Initialiser::with_mean_square(MEAN_SQUARE))
    }

    fn vector(&mut self, name: &str, length: u32, value: f32) -> TensorId {
        self.tensor(name, &[length as usize], Initialiser::Constant(value))
    }

    pub(super) fn norm(&mut self, name: &str, width: u32) -> Norm {
        let mut norm =
            self.rms_norm(&format!("{name}.weight"), width, self.decoder.features.norm_offset);
        if self.decoder.family == Family::Gpt2 {
            norm.bias = Some(self.vector(&format!("{name}.bias"), width, 0.0));
        }
        norm
    }

    fn rms_norm(&mut self, tensor: &str, width: u32, has_offset: bool) -> Norm {
        let weight = self.vector(tensor, width, if has_offset { 0.0 } else { 1.0 });
        Norm {
            weight,
            bias: None,
            epsilon: fraction(self.decoder.norm_epsilon_e12) as f32,
            has_offset,
        }
    }

    /// Adds a linear layer of outputs × inputs that has neither a bias nor an adapter.
    fn plain_linear(&mut self, name: &str, inputs: u32, outputs: u32) -> Linear {
        let (inputs, outputs) = (inputs as usize, outputs as usize);
        Linear::plain(self.matrix(&format!("{name}.weight"), &[outputs, inputs]), inputs, outputs)
    }

    /// Adds the sublayer of a layer that mixes tokens, or else its feed-forward network.
    pub(super) fn sublayer(
        &mut self,
        (block, layer): (&str, usize),
        is_attention: bool,
    ) -> Sublayer {
        let Decoder { width, family, ref features, .. } = *self.decoder;
        // With output norms, `post_attention_layernorm` names the norm of the attention's output.
        let (norm, output_norm) = match (family, is_attention, features.output_norms) {
            (Family::Gpt2, true, _) => ("ln_1", ""),
            (Family::Gpt2, false, _) => ("ln_2", ""),
            (_, true, _) => ("input_layernorm", "post_attention_layernorm"),
            (_, false, false) => ("post_attention_layernorm", ""),
            (_, false, true) if features.experts.is_some() => {
                ("pre_feedforward_layernorm_2", "post_feedforward_layernorm")
            }
            (_, false, true) => ("pre_feedforward_layernorm", "post_feedforward_layernorm"),
        };
        let norm = self.norm(&format!("{block}.{norm}"), width);
        let (mut head_norms, mut mixer, mut mixture) = (None, None, None);
        let (input_projections, output_projection);
        if let Some(experts) = features.experts.filter(|_| !is_attention) {
            let (listed, [gate, up, down]) = self.mixture(block, experts.count);
            (mixture, input_projections, output_projection) = (Some(listed), vec![gate, up], down);
        } else {
            let shape = self.decoder.layer_shape(layer);
            let mut own = shape.projections;
            own.retain(|(projection, _)| projection.is_feed_forward() != is_attention);
            let (output, inputs) =
                own.split_last().expect("every sublayer has an output projection");
            input_projections =
                inputs.iter().map(|of| self.linear(block, *of, MEAN_SQUARE)).collect();
            match shape.mixer {
                _ if !is_attention => {}
                Mixer::DeltaNet(net) => {
                    mixer = Some(ExtendedMixer::DeltaNet(self.delta_net(block, net)))
                }
                Mixer::Attention(shape) => {
                    let attention = self.attention((block, layer), shape);
                    match attention.norms {
                        _ if self.decoder.has_extended_layers() => {
                            mixer = Some(ExtendedMixer::Attention(attention))
                        }
                        [Some(query), Some(key)] => head_norms = Some([query, key]),
                        _ => {}
                    }
                }
            }
            // With this scaling, all sublayers together add as much variance to the residual stream
            // as one would.
            output_projection =
                self.linear(block, *output, MEAN_SQUARE / (2 * self.decoder.layers) as f32);
        }
        Sublayer {
            norm,
            input_projections,
            head_norms,
            output_projection,
            output_norm: features
                .output_norms
                .then(|| self.norm(&format!("{block}.{output_norm}"), width)),
            is_attention,
            mixture,
            mixer,
            ending: if is_attention { LayerEnding::default() } else { self.ending(block, layer) },
        }
    }

    fn attention(
        &mut self,
        (block, layer): (&str, usize),
        shape: AttentionHeads,
    ) -> ExtendedAttention {
        let (decoder, extensions) = (self.decoder, &self.decoder.features.extensions);
        let (source, widths) = (decoder.key_source(layer), decoder.head_norm_widths_of(layer));
        let channel = self.key_sources.iter().position(|of| *of == source.unwrap_or(layer));
        let norms =
            [(0, "q_norm", true), (1, "k_norm", source.is_none())].map(|(index, name, exists)| {
                widths
                    .filter(|_| exists)
                    .map(|widths| self.norm(&format!("{block}.self_attn.{name}"), widths[index]))
            });
        let normalises_values = extensions.value_norm && source.is_none();
        ExtendedAttention {
            heads: decoder.heads as usize,
            shape,
            norms,
            value_epsilon: normalises_values.then(|| fraction(decoder.norm_epsilon_e12) as f32),
            sinks: (extensions.attention_sinks)
                .then(|| self.vector(&format!("{block}.self_attn.sinks"), decoder.heads, 0.0)),
            has_gate: extensions.attention_gate,
            shared: channel.map(if source.is_some() {
                SharedKeys::Reads
            } else {
                SharedKeys::Writes
            }),
        }
    }

    fn delta_net(&mut self, block: &str, net: DeltaNet) -> DeltaTensors {
        let name = |tensor: &str| format!("{block}.linear_attn.{tensor}");
        let (shape, bound) = ([net.channels() as usize, 1, net.taps as usize], 0.5);
        DeltaTensors {
            net,
            convolution: self.tensor(
                &name("conv1d.weight"),
                &shape,
                Initialiser::Uniform { bound },
            ),
            rates: self.vector(&name("A_log"), net.value_heads, -1.0),
            biases: self.vector(&name("dt_bias"), net.value_heads, 0.0),
            norm: self.rms_norm(&name("norm.weight"), net.value_width, false),
        }
    }

    fn ending(&mut self, block: &str, layer: usize) -> LayerEnding {
        let (width, extensions) = (self.decoder.width, &self.decoder.features.extensions);
        let embedded = extensions.per_layer_width;
        let embedding = (embedded > 0).then(|| EmbeddingGate {
            gate: self.plain_linear(&format!("{block}.per_layer_input_gate"), width, embedded),
            projection: self.plain_linear(
                &format!("{block}.per_layer_projection"),
                embedded,
                width,
            ),
            norm: self.norm(&format!("{block}.post_per_layer_input_norm"), width),
            channel: self.key_sources.len() + layer,
        });
        let scalar =
            extensions.layer_scalars.then(|| self.vector(&format!("{block}.layer_scalar"), 1, 1.0));
        LayerEnding { embedding, scalar }
    }

    pub(super) fn per_layer_embedding(&mut self, model: &str) -> Option<PerLayerEmbedding> {
        let Decoder { vocabulary, width, layers, ref features, .. } = *self.decoder;
        let embedded = features.extensions.per_layer_width;
        let shape = [vocabulary as usize, (layers * embedded) as usize];
        (embedded > 0).then(|| PerLayerEmbedding {
            table: self.matrix(&format!("{model}.embed_tokens_per_layer.weight"), &shape),
            projection: self.plain_linear(
                &format!("{model}.per_layer_model_projection"),
                width,
                layers * embedded,
            ),
            norm: self.norm(&format!("{model}.per_layer_projection_norm"), embedded),
            first_channel: self.key_sources.len(),
        })
    }

    /// Returns a mixture with the linear layers of its dense branch, or else with some of its first expert.
    fn mixture(&mut self, block: &str, count: u32) -> (Mixture, [Linear; 3]) {
        let (width, form) = (self.decoder.width, self.decoder.features.extensions.mixture);
        let name = |tensor: &str| format!("{block}.{tensor}");
        let router = match form {
            MixtureForm::Plain | MixtureForm::SharedExpert { .. } => "mlp.gate",
            MixtureForm::BesideDense { .. } => "router.proj",
            MixtureForm::Clamped { .. } => "mlp.router",
        };
        let mut mixture = Mixture {
            router: self.plain_linear(&name(router), width, count).weight,
            router_bias: None,
            router_norm: None,
            share_factors: None,
            experts: (0..count)
                .map(|index| self.expert(&name(&format!("mlp.experts.{index}"))))
                .collect(),
            dense: None,
        };
        let (inner, first) = (self.decoder.inner as usize, &mixture.experts[0]);
        let of_expert = |at: usize| Linear::plain(first[at], width as usize, inner);
        let mut linears =
            [of_expert(0), of_expert(1), Linear::plain(first[2], inner, width as usize)];
        match form {
            MixtureForm::Plain => {}
            MixtureForm::Clamped { .. } => {
                mixture.router_bias = Some(self.vector(&name("mlp.router.bias"), count, 0.0))
            }
            MixtureForm::SharedExpert { inner } => {
                linears = self.network(&name("mlp.shared_expert"), inner);
                mixture.dense = Some(DenseBranch::Gated(self.plain_linear(
                    &name("mlp.shared_expert_gate"),
                    width,
                    1,
                )));
            }
            MixtureForm::BesideDense { inner } => {
                linears = self.network(&name("mlp"), inner);
                mixture.router_norm = Some(self.rms_norm(&name("router.scale"), width, false));
                mixture.share_factors =
                    Some(self.vector(&name("router.per_expert_scale"), count, 1.0));
                let norms = [
                    "pre_feedforward_layernorm",
                    "post_feedforward_layernorm_1",
                    "post_feedforward_layernorm_2",
                ];
                mixture.dense =
                    Some(DenseBranch::Normalised(norms.map(|norm| self.norm(&name(norm), width))));
            }
        }
        (mixture, linears)
    }

    /// Adds the gate, up and down projections of a feed-forward network.
    fn network(&mut self, prefix: &str, inner: u32) -> [Linear; 3] {
        let width = self.decoder.width;
        [("gate", width, inner), ("up", width, inner), ("down", inner, width)].map(
            |(name, inputs, outputs)| {
                self.plain_linear(&format!("{prefix}.{name}_proj"), inputs, outputs)
            },
        )
    }

    /// Adds an expert's tensors, in the order that [`crate::experts::ExpertWeights::assemble`] expects.
    fn expert(&mut self, prefix: &str) -> Vec<TensorId> {
        let Decoder { width, inner, ref features, .. } = *self.decoder;
        let MixtureForm::Clamped { storage, .. } = features.extensions.mixture else {
            return self.network(prefix, inner).map(|linear| linear.weight).into();
        };
        if storage == ExpertStorage::Separate {
            let matrices = self.network(prefix, inner).map(|linear| linear.weight);
            let biases =
                [("gate", inner), ("up", inner), ("down", width)].map(|(name, outputs)| {
                    self.vector(&format!("{prefix}.{name}_proj.bias"), outputs, 0.0)
                });
            return [matrices, biases].concat();
        }
        let (layers, mut ids) =
            ([("gate_up_proj", width, 2 * inner), ("down_proj", inner, width)], Vec::new());
        for (name, inputs, outputs) in
            layers.map(|(name, inputs, outputs)| (name, inputs as usize, outputs as usize))
        {
            if storage == ExpertStorage::Mxfp4 {
                ids.push(self.matrix(&format!("{prefix}.{name}_blocks"), &[outputs, inputs / 2]));
                ids.push(
                    self.matrix(
                        &format!("{prefix}.{name}_scales"),
                        &[outputs, inputs / MXFP4_GROUP],
                    ),
                );
            } else {
                ids.push(self.matrix(&format!("{prefix}.{name}.weight"), &[inputs, outputs]));
            }
        }
        ids.extend(
            layers.map(|(name, _, outputs)| {
                self.vector(&format!("{prefix}.{name}_bias"), outputs, 0.0)
            }),
        );
        ids
    }

    fn linear(
        &mut self,
        block: &str,
        (projection, dims): (Projection, (u32, u32)),
        mean_square: f32,
    ) -> Linear {
        let (inputs, outputs) = (dims.0 as usize, dims.1 as usize);
        let (name, is_input_major) =
            (self.projection_name(projection), self.decoder.family == Family::Gpt2);
        let shape = if is_input_major { [inputs, outputs] } else { [outputs, inputs] };
        let weight = self.tensor(
            &format!("{block}.{name}.weight"),
            &shape,
            Initialiser::with_mean_square(mean_square),
        );
        let bias = (self.decoder.biased.contains(&projection))
            .then(|| self.vector(&format!("{block}.{name}.bias"), dims.1, 0.0));
        Linear { weight, bias, adapter: None, inputs, outputs, is_input_major }
    }

    const fn projection_name(&self, projection: Projection) -> &'static str {
        match (projection, self.decoder.family, self.decoder.features.fused_projections) {
            (Projection::Query, Family::Gpt2, _) => "attn.c_attn",
            (Projection::Output, Family::Gpt2, _) => "attn.c_proj",
            (Projection::Up, Family::Gpt2, _) => "mlp.c_fc",
            (Projection::Down, Family::Gpt2, _) => "mlp.c_proj",
            (Projection::Query, _, true) => "self_attn.qkv_proj",
            (Projection::Up, _, true) => "mlp.gate_up_proj",
            (Projection::Query, ..) => "self_attn.q_proj",
            (Projection::Key, ..) => "self_attn.k_proj",
            (Projection::Value, ..) => "self_attn.v_proj",
            (Projection::Output, ..) => "self_attn.o_proj",
            (Projection::Gate, ..) => "mlp.gate_proj",
            (Projection::Up, ..) => "mlp.up_proj",
            (Projection::Down, ..) => "mlp.down_proj",
            (Projection::DeltaInput, ..) => "linear_attn.in_proj_qkv",
            (Projection::DeltaGate, ..) => "linear_attn.in_proj_z",
            (Projection::DeltaBeta, ..) => "linear_attn.in_proj_b",
            (Projection::DeltaDecay, ..) => "linear_attn.in_proj_a",
            (Projection::DeltaOutput, ..) => "linear_attn.out_proj",
        }
    }

    pub(super) fn adapter(
        &mut self,
        linear: &Linear,
        (projection, mixer): (Projection, Mixer),
        lora: &Lora,
    ) -> Adapter {
        let layer = format!(
            "base_model.model.{}",
            self.tensors[linear.weight].name.trim_end_matches(".weight")
        );
        let (rank, bound) = (lora.rank as usize, 1.0 / (linear.inputs as f32).sqrt());
        let a = self.tensor(
            &format!("{layer}.lora_A.weight"),
            &[rank, linear.inputs],
            Initialiser::Uniform { bound },
        );
        let b = self.tensor(
            &format!("{layer}.lora_B.weight"),
            &[linear.outputs, rank],
            Initialiser::Constant(0.0),
        );
        let order = match mixer {
            Mixer::DeltaNet(net) if net.is_converted && !projection.is_feed_forward() => {
                let is_scalar =
                    matches!(projection, Projection::DeltaBeta | Projection::DeltaDecay);
                let width = if is_scalar { 1 } else { net.value_width as usize };
                let (tensor, side, stride) = match projection {
                    Projection::DeltaOutput => (a, linear.inputs, 1),
                    _ => (b, linear.outputs, rank),
                };
                Some(HeadOrder {
                    net,
                    first: side - net.value_heads as usize * width,
                    width,
                    tensor,
                    stride,
                })
            }
            Mixer::DeltaNet(_) | Mixer::Attention(_) => None,
        };
        Adapter {
            a,
            b,
            rank,
            scale: (fraction(lora.alpha_e12) / f64::from(lora.rank)) as f32,
            order,
        }
    }
}
