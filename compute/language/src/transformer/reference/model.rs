//! The reference model, which maps tensors to layers and computes a batch's loss and gradients.

use super::{
    attention::Attention,
    layers::{
        Activation, Adapter, Linear, Norm, NormActivations, Tensors, backward_all, cross_entropy,
        forward_all,
    },
    sums::add,
};
use matrixai_protocol::language::{AttentionKind, DecoderFeatures, Family, Precision};

#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) family: Family,
    pub(crate) layers: usize,
    pub(crate) width: usize,
    pub(crate) heads: usize,
    /// The number of key and value heads.
    pub(crate) kv_heads: usize,
    /// The dimension of each attention head.
    pub(crate) head_dim: usize,
    /// The hidden size of the feed-forward network.
    pub(crate) hidden: usize,
    pub(crate) vocabulary: usize,
    /// The number of learned positions, which is also the maximum sequence length. It is unused
    /// with RoPE.
    pub(crate) positions: usize,
    pub(crate) epsilon: f64,
    pub(crate) rotary_base: u64,
    pub(crate) features: DecoderFeatures,
    /// Whether the output layer shares the embedding's weights.
    pub(crate) tied: bool,
    /// The LoRA rank and α. Adapters, like biases, are detected by their tensor names.
    pub(crate) lora: (usize, f64),
    pub(crate) precision: Precision,
}

struct Layer {
    norm_1: Norm,
    qkv: Vec<Linear>,
    /// The norms of the queries and the keys. The list is empty if the model has none.
    head_norms: Vec<Norm>,
    attention: Attention,
    attention_output: Linear,
    norm_2: Norm,
    up: Vec<Linear>,
    down: Linear,
    /// The norms of the attention's output and of the feed-forward network's output.
    output_norms: [Option<Norm>; 2],
}

/// The activations that a layer saves for the backward pass.
struct SavedActivations {
    norm_1: NormActivations,
    attention_input: Vec<f32>,
    qkv: Vec<f32>,
    attention: Vec<Vec<f32>>,
    mixed: Vec<f32>,
    norm_2: NormActivations,
    mlp_input: Vec<f32>,
    pre_activation: Vec<f32>,
    active: Vec<f32>,
    head_norms: Vec<NormActivations>,
    output_norms: [Option<NormActivations>; 2],
}

/// The assignment of a weight file's tensors to the model's layers.
pub(crate) struct Model {
    config: Config,
    embedding: usize,
    positions: Option<usize>,
    layers: Vec<Layer>,
    norm: Norm,
    head: Linear,
    activation: Activation,
}

/// A sequence of input tokens with the target for each. A `None` target is excluded from the loss.
pub(crate) struct Sequence {
    pub(crate) inputs: Vec<usize>,
    pub(crate) targets: Vec<Option<usize>>,
}

/// Looks up a file's tensors by name, checks their sizes and records which ones the model uses.
struct Finder<'a> {
    config: &'a Config,
    names: &'a [String],
    weights: &'a Tensors,
    used: Vec<bool>,
}

impl Finder<'_> {
    fn position_of(&self, name: &str) -> Option<usize> {
        let prefix = if self.config.family == Family::Gpt2 { "transformer." } else { "model." };
        self.names
            .iter()
            .map(|n| n.trim_start_matches("base_model.model."))
            .position(|n| n.strip_prefix(prefix).unwrap_or(n) == name)
    }

    fn find(&mut self, name: &str, size: usize) -> Result<usize, String> {
        let found = self.position_of(name).ok_or(format!("tensor {name} is missing"))?;
        self.used[found] = true;
        match self.weights[found].len() {
            real if real == size => Ok(found),
            real => Err(format!("tensor {name} has {real} numbers where the model has {size}")),
        }
    }

    fn bias(&mut self, name: &str, size: usize) -> Result<Option<usize>, String> {
        let name = format!("{name}.bias");
        self.position_of(&name).map(|_| self.find(&name, size)).transpose()
    }

    fn norm(&mut self, name: &str) -> Result<Norm, String> {
        self.norm_of_heads(name, 1, self.config.width)
    }

    fn norm_of_heads(&mut self, name: &str, heads: usize, width: usize) -> Result<Norm, String> {
        Ok(Norm {
            weight: self.find(&format!("{name}.weight"), width)?,
            bias: self.bias(name, width)?,
            centred: self.config.family == Family::Gpt2,
            epsilon: self.config.epsilon as f32,
            has_offset: self.config.features.norm_offset,
            heads,
        })
    }

    fn attention(&self, layer: usize) -> Attention {
        let Config { heads, kv_heads, head_dim, rotary_base, ref features, .. } = *self.config;
        let rotary_width = if self.config.family == Family::Gpt2 { 0 } else { head_dim as u32 };
        let kind = match features.layer_kinds.get(layer) {
            Some(&kind) => features.attention_kinds[kind as usize].clone(),
            None => AttentionKind::full(rotary_width, rotary_base),
        };
        let score_width =
            if features.score_width == 0 { head_dim } else { features.score_width as usize };
        Attention { heads, kv_heads, head_dim, score_width, kind }
    }

    fn linear(&mut self, name: &str, inputs: usize, outputs: usize) -> Result<Linear, String> {
        Ok(Linear {
            weight: self.find(&format!("{name}.weight"), inputs * outputs)?,
            bias: self.bias(name, outputs)?,
            outputs,
            is_input_major: self.config.family == Family::Gpt2,
            precision: self.config.precision,
            adapter: self
                .position_of(&format!("{name}.lora_A.weight"))
                .map(|_| self.adapter(name, inputs, outputs))
                .transpose()?,
        })
    }

    fn adapter(&mut self, name: &str, inputs: usize, outputs: usize) -> Result<Adapter, String> {
        let (rank, alpha) = self.config.lora;
        Ok(Adapter {
            a: self.find(&format!("{name}.lora_A.weight"), rank * inputs)?,
            b: self.find(&format!("{name}.lora_B.weight"), outputs * rank)?,
            rank,
            scale: (alpha / rank as f64) as f32,
        })
    }

    fn gpt2_layer(&mut self, i: usize) -> Result<Layer, String> {
        let (width, hidden) = (self.config.width, self.config.hidden);
        Ok(Layer {
            norm_1: self.norm(&format!("h.{i}.ln_1"))?,
            qkv: vec![self.linear(&format!("h.{i}.attn.c_attn"), width, 3 * width)?],
            head_norms: Vec::new(),
            attention: self.attention(i),
            output_norms: [None; 2],
            attention_output: self.linear(&format!("h.{i}.attn.c_proj"), width, width)?,
            norm_2: self.norm(&format!("h.{i}.ln_2"))?,
            up: vec![self.linear(&format!("h.{i}.mlp.c_fc"), width, hidden)?],
            down: self.linear(&format!("h.{i}.mlp.c_proj"), hidden, width)?,
        })
    }

    fn llama_layer(&mut self, i: usize) -> Result<Layer, String> {
        let Config { width, hidden, heads, kv_heads, head_dim, ref features, .. } = *self.config;
        let (queries, keys) = (head_dim * heads, head_dim * kv_heads);
        let name = |name: &str| format!("layers.{i}.{name}");
        let mut linears = |layers: &[(&str, usize)]| -> Result<Vec<Linear>, String> {
            layers.iter().map(|(end, outputs)| self.linear(&name(end), width, *outputs)).collect()
        };
        let (qkv, up) = if features.fused_projections {
            (
                linears(&[("self_attn.qkv_proj", queries + 2 * keys)])?,
                linears(&[("mlp.gate_up_proj", 2 * hidden)])?,
            )
        } else {
            (
                linears(&[
                    ("self_attn.q_proj", queries),
                    ("self_attn.k_proj", keys),
                    ("self_attn.v_proj", keys),
                ])?,
                linears(&[("mlp.gate_proj", hidden), ("mlp.up_proj", hidden)])?,
            )
        };
        let mut head_norms = Vec::new();
        if features.head_norms {
            head_norms.push(self.norm_of_heads(&name("self_attn.q_norm"), heads, head_dim)?);
            head_norms.push(self.norm_of_heads(&name("self_attn.k_norm"), kv_heads, head_dim)?);
        }
        let after_attention = self.norm(&name("post_attention_layernorm"))?;
        let (norm_2, output_norms) = if features.output_norms {
            let after_mlp = self.norm(&name("post_feedforward_layernorm"))?;
            (self.norm(&name("pre_feedforward_layernorm"))?, [after_attention, after_mlp].map(Some))
        } else {
            (after_attention, [None; 2])
        };
        Ok(Layer {
            norm_1: self.norm(&name("input_layernorm"))?,
            qkv,
            head_norms,
            attention: self.attention(i),
            attention_output: self.linear(&name("self_attn.o_proj"), queries, width)?,
            norm_2,
            up,
            down: self.linear(&name("mlp.down_proj"), hidden, width)?,
            output_norms,
        })
    }
}

impl Model {
    /// Builds the model from a file's tensor `names` and `weights`, all of which must belong to it.
    pub(crate) fn new(
        config: Config,
        names: &[String],
        weights: &Tensors,
    ) -> Result<Model, String> {
        let gpt2 = config.family == Family::Gpt2;
        let mut finder = Finder { config: &config, names, weights, used: vec![false; names.len()] };
        let size = config.vocabulary * config.width;
        let embedding =
            finder.find(if gpt2 { "wte.weight" } else { "embed_tokens.weight" }, size)?;
        let positions = if gpt2 {
            Some(finder.find("wpe.weight", config.positions * config.width)?)
        } else {
            None
        };
        let layer = |i| if gpt2 { finder.gpt2_layer(i) } else { finder.llama_layer(i) };
        let layers = (0..config.layers).map(layer).collect::<Result<_, _>>()?;
        let norm = finder.norm(if gpt2 { "ln_f" } else { "norm" })?;
        let head = if config.tied { embedding } else { finder.find("lm_head.weight", size)? };
        if let Some(i) = finder.used.iter().position(|used| !used) {
            return Err(format!("tensor {} does not belong to this model", names[i]));
        }
        Ok(Model {
            embedding,
            positions,
            layers,
            norm,
            head: Linear {
                weight: head,
                bias: None,
                outputs: config.vocabulary,
                is_input_major: false,
                precision: config.precision,
                adapter: None,
            },
            activation: match (gpt2, config.features.gelu_gate) {
                (true, _) => Activation::Gelu,
                (false, true) => Activation::GeGlu,
                (false, false) => Activation::SwiGlu,
            },
            config,
        })
    }

    /// Returns the batch's mean loss and the gradients of all tensors.
    pub(crate) fn gradients(&self, weights: &Tensors, batch: &[Sequence]) -> (f64, Tensors) {
        let counted = batch.iter().flat_map(|sequence| &sequence.targets).flatten().count();
        self.partial_gradients(weights, batch, counted)
    }

    /// Returns the part that some sequences have in the mean loss and in the gradients of a batch
    /// with `counted` targets.
    pub(crate) fn partial_gradients(
        &self,
        weights: &Tensors,
        batch: &[Sequence],
        counted: usize,
    ) -> (f64, Tensors) {
        let mut gradients: Tensors = weights.iter().map(|w| vec![0.0; w.len()]).collect();
        let mut embedded = vec![0.0; weights[self.embedding].len()];
        let share = 1.0 / counted as f32;
        let mut loss = 0.0;
        for sequence in batch {
            loss += self.add_sequence(weights, &mut gradients, &mut embedded, sequence, share);
        }
        // With a tied output layer, this sums its gradient and the embedding's. Otherwise the left
        // side is zero.
        add(&mut gradients[self.embedding], &embedded);
        (loss / counted as f64, gradients)
    }

    /// Runs the forward and backward pass for one sequence. The embedding's gradient is kept
    /// separate from the output layer's until the end of the step.
    fn add_sequence(
        &self,
        weights: &Tensors,
        gradients: &mut Tensors,
        embedded: &mut [f32],
        sequence: &Sequence,
        share: f32,
    ) -> f64 {
        let width = self.config.width;
        let tokens = &sequence.inputs;
        let mut x: Vec<f32> = Vec::with_capacity(tokens.len() * width);
        for token in tokens {
            x.extend_from_slice(&weights[self.embedding][token * width..][..width]);
        }
        self.scale_embeddings(&mut x);
        if let Some(positions) = self.positions {
            assert!(
                x.len() <= weights[positions].len(),
                "the sequence is longer than the model's positions"
            );
            add(&mut x, &weights[positions]);
        }
        let saved: Vec<SavedActivations> =
            self.layers.iter().map(|layer| self.layer_forward(layer, weights, &mut x)).collect();
        let (head_input, norm) = self.norm.forward(weights, &x);
        let mut logits = self.head.forward(weights, &head_input);

        let mut loss = 0.0;
        for (logits, target) in
            logits.chunks_exact_mut(self.config.vocabulary).zip(&sequence.targets)
        {
            match target {
                Some(target) => loss += f64::from(cross_entropy(logits, *target, share)),
                None => logits.fill(0.0),
            }
        }

        let g = self.head.backward(weights, gradients, &head_input, &logits);
        let mut g = self.norm.backward(weights, gradients, &norm, &g);
        for (layer, saved) in self.layers.iter().zip(&saved).rev() {
            self.layer_backward(layer, weights, gradients, saved, &mut g);
        }
        self.scale_embeddings(&mut g);
        for (token, g) in tokens.iter().zip(g.chunks_exact(width)) {
            add(&mut embedded[token * width..][..width], g);
        }
        if let Some(positions) = self.positions {
            add(&mut gradients[positions], &g);
        }
        loss
    }

    /// Multiplies embeddings, or their gradients, by √width if the model scales them.
    fn scale_embeddings(&self, x: &mut [f32]) {
        if self.config.features.scaled_embedding {
            x.iter_mut().for_each(|x| *x *= (self.config.width as f32).sqrt());
        }
    }

    fn layer_forward(&self, layer: &Layer, weights: &Tensors, x: &mut [f32]) -> SavedActivations {
        let rows = x.len() / self.config.width;
        let (attention_input, norm_1) = layer.norm_1.forward(weights, x);
        let mut qkv = forward_all(&layer.qkv, weights, &attention_input, rows);
        let mut head_norms = Vec::new();
        for (part, norm) in layer.head_norms.iter().enumerate() {
            layer.attention.replace(&mut qkv, part, |heads| {
                let (y, saved) = norm.forward(weights, heads);
                head_norms.push(saved);
                y
            });
        }
        layer.attention.apply_rope(&mut qkv, false);
        let (mixed, attention) = layer.attention.forward(&qkv);
        let mut output_norms = [None, None];
        let mut normed = |sublayer: usize, output: Vec<f32>| {
            let Some(norm) = layer.output_norms[sublayer] else { return output };
            let (y, saved) = norm.forward(weights, &output);
            output_norms[sublayer] = Some(saved);
            y
        };
        add(x, &normed(0, layer.attention_output.forward(weights, &mixed)));
        let (mlp_input, norm_2) = layer.norm_2.forward(weights, x);
        let pre_activation = forward_all(&layer.up, weights, &mlp_input, rows);
        let active = self.activation.forward(&pre_activation, self.config.hidden);
        add(x, &normed(1, layer.down.forward(weights, &active)));
        SavedActivations {
            norm_1,
            attention_input,
            qkv,
            attention,
            mixed,
            norm_2,
            mlp_input,
            pre_activation,
            active,
            head_norms,
            output_norms,
        }
    }

    /// Turns `g`, the gradient of the layer's output, into the gradient of its input.
    fn layer_backward(
        &self,
        layer: &Layer,
        weights: &Tensors,
        gradients: &mut Tensors,
        saved: &SavedActivations,
        g: &mut [f32],
    ) {
        let before_norm = |sublayer: usize, gradients: &mut Tensors, g: &[f32]| match layer
            .output_norms[sublayer]
            .zip(saved.output_norms[sublayer].as_ref())
        {
            Some((norm, saved)) => norm.backward(weights, gradients, saved, g),
            None => g.to_vec(),
        };
        let d = before_norm(1, gradients, g);
        let d = layer.down.backward(weights, gradients, &saved.active, &d);
        let d = self.activation.backward(&saved.pre_activation, &d, self.config.hidden);
        let d = backward_all(&layer.up, weights, gradients, &saved.mlp_input, &d);
        add(g, &layer.norm_2.backward(weights, gradients, &saved.norm_2, &d));
        let d = before_norm(0, gradients, g);
        let d = layer.attention_output.backward(weights, gradients, &saved.mixed, &d);
        let mut d = layer.attention.backward(&saved.qkv, &saved.mixed, &saved.attention, &d);
        layer.attention.apply_rope(&mut d, true);
        for (part, (norm, saved)) in layer.head_norms.iter().zip(&saved.head_norms).enumerate() {
            layer.attention.replace(&mut d, part, |d| norm.backward(weights, gradients, saved, d));
        }
        let d = backward_all(&layer.qkv, weights, gradients, &saved.attention_input, &d);
        add(g, &layer.norm_1.backward(weights, gradients, &saved.norm_1, &d));
    }
}
