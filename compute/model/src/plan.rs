//! The tensors of a decoder: their names in `transformers` and PEFT, their shapes, their
//! initialisation, and the layers that use them.

use matrixai_kernels::exact::Activation;
use matrixai_protocol::language::{
    Decoder, E12, Family, LanguageSpec, Lora, Projection, TrainingOptions,
};
use std::ops::Range;

/// The mean square of randomly initialised weights, which is GPT-2's 0.02².
const MEAN_SQUARE: f32 = 0.0004;
pub const HEAD_NAME: &str = "lm_head.weight";

/// The way in which a tensor is initialised before the first training step.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Initialiser {
    /// The tensor's initial values are loaded from a weight file.
    Loaded,
    /// The values are sampled from ½N(+2s, s²) + ½N(−2s, s²), where s is `deviation`.
    Mixture {
        deviation: f32,
    },
    /// The tensor's initial values are sampled uniformly within ± `bound`.
    Uniform {
        bound: f32,
    },
    Constant(f32),
}

/// A tensor's name, shape, initialisation and range among the trainable parameters.
#[derive(Debug, Clone, PartialEq)]
pub struct TensorInfo {
    pub name: String,
    pub shape: Vec<usize>,
    pub range: Range<usize>,
    pub initialiser: Initialiser,
}

/// An index into [`Plan::tensors`].
pub type TensorId = usize;

/// A linear layer, `y = x · W + b`.
#[derive(Debug, Clone, Copy)]
pub struct Linear {
    pub weight: TensorId,
    pub bias: Option<TensorId>,
    pub adapter: Option<Adapter>,
    pub inputs: usize,
    pub outputs: usize,
    /// Whether W is stored as inputs × outputs, as in GPT-2's blocks.
    pub is_input_major: bool,
}

/// A LoRA adapter. A is rank × inputs and B is outputs × rank, regardless of how W is stored.
#[derive(Debug, Clone, Copy)]
pub struct Adapter {
    pub a: TensorId,
    pub b: TensorId,
    pub rank: usize,
    /// The LoRA adapter's scale, α / rank.
    pub scale: f32,
}

/// A normalisation layer, which is LayerNorm if it has a bias and RMSNorm otherwise.
#[derive(Debug, Clone, Copy)]
pub struct Norm {
    pub weight: TensorId,
    pub bias: Option<TensorId>,
    pub epsilon: f32,
    /// Whether the norm multiplies by 1 + w, rounded to f32, instead of its weight w.
    pub has_offset: bool,
}

/// The attention or feed-forward sublayer of a block: a norm, the input projections that read its
/// output, and an output projection into the residual stream.
#[derive(Debug, Clone)]
pub struct Sublayer {
    pub norm: Norm,
    pub input_projections: Vec<Linear>,
    /// The norms of each head's query and key, which precede RoPE.
    pub head_norms: Option<[Norm; 2]>,
    pub output_projection: Linear,
    /// The norm between the output projection and the residual stream.
    pub output_norm: Option<Norm>,
    pub is_attention: bool,
    /// The mixture that the sublayer is. The projections above are then those of its first expert.
    pub mixture: Option<Mixture>,
}

/// The tensors of a mixture of experts.
#[derive(Debug, Clone)]
pub struct Mixture {
    /// The matrix that gives each expert a logit.
    pub router: TensorId,
    /// The gate, up and down matrices of each expert.
    pub experts: Vec<[TensorId; 3]>,
}

#[derive(Debug, Clone)]
pub struct Plan {
    pub decoder: Decoder,
    /// The base model's tensors in the order of their use, followed by the adapters' tensors. Every
    /// range starts at 0.
    pub tensors: Vec<TensorInfo>,
    /// The number of tensors that belong to the base model.
    pub base_tensors: usize,
    pub embedding: TensorId,
    pub positions: Option<TensorId>,
    /// The sublayers, two per transformer block.
    pub sublayers: Vec<Sublayer>,
    pub norm: Norm,
    pub head: Linear,
    pub options: TrainingOptions,
}

struct PlanBuilder<'a> {
    decoder: &'a Decoder,
    tensors: Vec<TensorInfo>,
}

/// Converts a hyperparameter from units of 10⁻¹² to a floating-point number.
pub fn fraction(e12: u64) -> f64 {
    e12 as f64 / E12 as f64
}

impl Initialiser {
    fn with_mean_square(square: f32) -> Self {
        Self::Mixture { deviation: (square / 5.0).sqrt() }
    }
}

impl Sublayer {
    /// Iterates over all norms of the sublayer.
    pub fn norms(&self) -> impl Iterator<Item = Norm> {
        [self.norm].into_iter().chain(self.head_norms.into_iter().flatten()).chain(self.output_norm)
    }

    /// Iterates over the sublayer's tensors, including its adapters.
    pub fn tensors(&self) -> impl Iterator<Item = TensorId> {
        let linears = self.input_projections.iter().chain([&self.output_projection]);
        let of_linears = linears.flat_map(|linear| {
            let adapter = linear.adapter.into_iter().flat_map(|adapter| [adapter.a, adapter.b]);
            [linear.weight].into_iter().chain(linear.bias).chain(adapter)
        });
        let of_norms = self.norms().flat_map(|norm| [norm.weight].into_iter().chain(norm.bias));
        let of_mixture = self
            .mixture
            .iter()
            .flat_map(|of| of.experts[1..].as_flattened().iter().chain([&of.router]));
        of_linears.chain(of_norms).chain(of_mixture.copied())
    }

    /// Returns the total output width of the sublayer's input projections.
    pub fn projected_width(&self) -> usize {
        self.input_projections.iter().map(|entry| entry.outputs).sum()
    }
}

impl Plan {
    pub fn new(decoder: &Decoder, lora: Option<&Lora>) -> Self {
        let (width, vocabulary) = (decoder.width as usize, decoder.vocabulary as usize);
        let [embedding, blocks, norm] = match decoder.family {
            Family::Gpt2 => ["transformer.wte.weight", "transformer.h", "transformer.ln_f"],
            Family::Llama => ["model.embed_tokens.weight", "model.layers", "model.norm"],
        };
        let (mut list, usual) = (
            PlanBuilder { decoder, tensors: Vec::new() },
            Initialiser::with_mean_square(MEAN_SQUARE),
        );
        let embedding = list.tensor(embedding, &[vocabulary, width], usual);
        let positions = (decoder.family == Family::Gpt2).then(|| {
            list.tensor("transformer.wpe.weight", &[decoder.positions as usize, width], usual)
        });
        let mut sublayers = Vec::new();
        for block in 0..decoder.layers {
            sublayers.extend(
                [true, false]
                    .map(|is_attention| list.sublayer(&format!("{blocks}.{block}"), is_attention)),
            );
        }
        let norm = list.norm(norm, decoder.width);
        let weight = if decoder.tied {
            embedding
        } else {
            list.tensor(HEAD_NAME, &[vocabulary, width], usual)
        };
        let head = Linear {
            weight,
            bias: None,
            adapter: None,
            inputs: width,
            outputs: vocabulary,
            is_input_major: false,
        };
        let own = list.tensors.len();
        let linears = sublayers.iter_mut().flat_map(|sublayer| {
            sublayer.input_projections.iter_mut().chain([&mut sublayer.output_projection])
        });
        for (linear, projection) in linears.zip(decoder.projections().iter().cycle()) {
            linear.adapter = lora
                .filter(|lora| lora.targets.contains(projection))
                .map(|lora| list.adapter(linear, lora));
        }
        Self {
            decoder: decoder.clone(),
            tensors: list.tensors,
            base_tensors: own,
            embedding,
            positions,
            sublayers,
            norm,
            head,
            options: TrainingOptions::default(),
        }
    }

    /// Returns the plan of a training, with its adapters and its options.
    pub fn of_training(spec: &LanguageSpec) -> Self {
        Self { options: spec.options, ..Self::new(&spec.decoder, spec.lora.as_ref()) }
    }

    pub fn linears(&self) -> impl Iterator<Item = &Linear> {
        self.sublayers
            .iter()
            .flat_map(|sublayer| {
                sublayer.input_projections.iter().chain([&sublayer.output_projection])
            })
            .chain([&self.head])
    }

    /// Returns for each tensor the stage of the backward pass that completes its gradient. Stage n
    /// is the n-th sublayer from the end, counted from 0, and the last stage is the embedding.
    pub fn backward_stages(&self) -> Vec<usize> {
        let mut stages = vec![0; self.tensors.len()];
        for (stage, sublayer) in self.sublayers.iter().rev().enumerate() {
            sublayer.tensors().for_each(|id| stages[id] = stage);
        }
        for id in self.positions.into_iter().chain([self.embedding]) {
            stages[id] = self.sublayers.len();
        }
        stages
    }

    pub const fn width(&self) -> usize {
        self.decoder.width as usize
    }

    /// Returns the activation function of the feed-forward networks.
    pub const fn activation(&self) -> Activation {
        match self.decoder.family {
            Family::Gpt2 => Activation::Gelu,
            Family::Llama if self.decoder.features.gelu_gate => Activation::GeGlu,
            Family::Llama => Activation::SwiGlu,
        }
    }

    /// Returns the factor of the attention scores.
    pub fn score_scale(&self) -> f32 {
        let width = self.decoder.features.score_width;
        1.0 / (if width == 0 { self.decoder.head_width } else { width } as f32).sqrt()
    }

    /// Returns the factor of the token embeddings, if the model scales them.
    pub fn embedding_scale(&self) -> Option<f32> {
        self.decoder.features.scaled_embedding.then(|| (self.decoder.width as f32).sqrt())
    }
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

    fn bias(&mut self, layer: &str, length: usize) -> TensorId {
        self.tensor(&format!("{layer}.bias"), &[length], Initialiser::Constant(0.0))
    }

    fn norm(&mut self, name: &str, width: u32) -> Norm {
        let (width, has_offset) = (width as usize, self.decoder.features.norm_offset);
        let identity = Initialiser::Constant(if has_offset { 0.0 } else { 1.0 });
        Norm {
            has_offset,
            weight: self.tensor(&format!("{name}.weight"), &[width], identity),
            bias: (self.decoder.family == Family::Gpt2).then(|| self.bias(name, width)),
            epsilon: fraction(self.decoder.norm_epsilon_e12) as f32,
        }
    }

    fn sublayer(&mut self, block: &str, is_attention: bool) -> Sublayer {
        use Projection::{Down, Gate, Key, Output, Query, Up, Value};
        let Decoder { width, ref features, .. } = *self.decoder;
        if let Some(experts) = features.experts.filter(|_| !is_attention) {
            return self.mixture(block, experts.count as usize);
        }
        let (norm, input_projections, output_projection): (_, &[_], _) =
            match (self.decoder.family, is_attention) {
                (Family::Llama, true) if features.fused_projections => (
                    "input_layernorm",
                    &[(Query, "self_attn.qkv_proj")],
                    (Output, "self_attn.o_proj"),
                ),
                (Family::Llama, false) if features.fused_projections => (
                    "post_attention_layernorm",
                    &[(Up, "mlp.gate_up_proj")],
                    (Down, "mlp.down_proj"),
                ),
                (Family::Gpt2, true) => {
                    ("ln_1", &[(Query, "attn.c_attn")], (Output, "attn.c_proj"))
                }
                (Family::Gpt2, false) => ("ln_2", &[(Up, "mlp.c_fc")], (Down, "mlp.c_proj")),
                (Family::Llama, true) => (
                    "input_layernorm",
                    &[
                        (Query, "self_attn.q_proj"),
                        (Key, "self_attn.k_proj"),
                        (Value, "self_attn.v_proj"),
                    ],
                    (Output, "self_attn.o_proj"),
                ),
                (Family::Llama, false) => (
                    "post_attention_layernorm",
                    &[(Gate, "mlp.gate_proj"), (Up, "mlp.up_proj")],
                    (Down, "mlp.down_proj"),
                ),
            };
        // With output norms, `post_attention_layernorm` names the norm of the attention's output.
        let (norm, output_norm) = match (features.output_norms, is_attention) {
            (false, _) => (norm, None),
            (true, true) => (norm, Some("post_attention_layernorm")),
            (true, false) => ("pre_feedforward_layernorm", Some("post_feedforward_layernorm")),
        };
        Sublayer {
            norm: self.norm(&format!("{block}.{norm}"), width),
            input_projections: input_projections
                .iter()
                .map(|&entry| self.linear(block, entry, MEAN_SQUARE))
                .collect(),
            head_norms: self.decoder.head_norm_widths().filter(|_| is_attention).map(
                |[query, key]| {
                    [("q_norm", query), ("k_norm", key)]
                        .map(|(name, width)| self.norm(&format!("{block}.self_attn.{name}"), width))
                },
            ),
            // With this scaling, all sublayers together add as much variance to the residual stream
            // as one would.
            output_projection: self.linear(
                block,
                output_projection,
                MEAN_SQUARE / (2 * self.decoder.layers) as f32,
            ),
            output_norm: output_norm.map(|name| self.norm(&format!("{block}.{name}"), width)),
            is_attention,
            mixture: None,
        }
    }

    fn mixture(&mut self, block: &str, count: usize) -> Sublayer {
        let norm = self.norm(&format!("{block}.post_attention_layernorm"), self.decoder.width);
        let (shape, usual) =
            ([count, self.decoder.width as usize], Initialiser::with_mean_square(MEAN_SQUARE));
        let router = self.tensor(&format!("{block}.mlp.gate.weight"), &shape, usual);
        let projections = [
            (Projection::Gate, "gate_proj"),
            (Projection::Up, "up_proj"),
            (Projection::Down, "down_proj"),
        ];
        let expert = |index| {
            let prefix = format!("{block}.mlp.experts.{index}");
            projections.map(|projection| self.linear(&prefix, projection, MEAN_SQUARE))
        };
        let experts: Vec<[Linear; 3]> = (0..count).map(expert).collect();
        let [gate, up, down] = experts[0];
        let experts = experts.iter().map(|linears| linears.map(|linear| linear.weight)).collect();
        Sublayer {
            norm,
            input_projections: vec![gate, up],
            head_norms: None,
            output_projection: down,
            output_norm: None,
            is_attention: false,
            mixture: Some(Mixture { router, experts }),
        }
    }

    fn linear(
        &mut self,
        block: &str,
        (projection, name): (Projection, &str),
        mean_square: f32,
    ) -> Linear {
        let (inputs, outputs) = self.decoder.dims(projection);
        let (inputs, outputs, is_input_major) =
            (inputs as usize, outputs as usize, self.decoder.family == Family::Gpt2);
        let shape = if is_input_major { [inputs, outputs] } else { [outputs, inputs] };
        let weight = self.tensor(
            &format!("{block}.{name}.weight"),
            &shape,
            Initialiser::with_mean_square(mean_square),
        );
        let bias = self
            .decoder
            .biased
            .contains(&projection)
            .then(|| self.bias(&format!("{block}.{name}"), outputs));
        Linear { weight, bias, adapter: None, inputs, outputs, is_input_major }
    }

    fn adapter(&mut self, linear: &Linear, lora: &Lora) -> Adapter {
        let layer = format!(
            "base_model.model.{}",
            self.tensors[linear.weight].name.trim_end_matches(".weight")
        );
        let (rank, bound) = (lora.rank as usize, 1.0 / (linear.inputs as f32).sqrt());
        Adapter {
            a: self.tensor(
                &format!("{layer}.lora_A.weight"),
                &[rank, linear.inputs],
                Initialiser::Uniform { bound },
            ),
            b: self.tensor(
                &format!("{layer}.lora_B.weight"),
                &[linear.outputs, rank],
                Initialiser::Constant(0.0),
            ),
            rank,
            scale: (fraction(lora.alpha_e12) / f64::from(lora.rank)) as f32,
        }
    }
}
