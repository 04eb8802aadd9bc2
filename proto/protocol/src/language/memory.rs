//! The estimates of the memory that a language model's training needs, all in bytes. The ledger
//! applies them to machines, so they are part of the rules.

use super::{Decoder, GroupSettings, LanguageSpec, Objective, Precision};

/// The number of tokens in a micro-batch, unless one example has more.
const MICRO_BATCH_TOKENS: u64 = 512;
/// The number of tokens in a page of a KV cache.
pub const PAGE_TOKENS: u32 = 64;

impl LanguageSpec {
    /// Estimates the memory of a training in rounds. It covers the weight files, ten copies of the
    /// trainable weights (including gradients, moments, checkpoints, outer momentum and deltas), and
    /// the activations of one micro-batch.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.start_bytes()
            + 4 * 10 * self.trainable_parameters()
            + self.activation_bytes()
            + self.objective_bytes()
    }

    /// Estimates the further memory of one model: DPO's reference weights, or the adapter, KV cache,
    /// logits, activations and quantised weights of GRPO's sampler.
    fn objective_bytes(&self) -> u64 {
        let Decoder { vocabulary, layers, key_heads, head_width, .. } = self.decoder;
        4 * match self.options.objective {
            Objective::Sft => 0,
            Objective::Dpo { .. } => self.trainable_parameters(),
            Objective::Grpo(settings) => {
                let cached = u64::from(self.sampling_pages(settings) * PAGE_TOKENS);
                // Files with more than 12 bits for each weight are not quantised, so the sampler makes a copy
                // with 9 words for 32 weights.
                let weights = self.decoder.parameters();
                let copies = self.options.precision == Precision::Int8
                    && 2 * self.start_bytes() > 3 * weights;
                self.trainable_parameters()
                    + u64::from(copies) * (9 * weights).div_ceil(32)
                    + cached * 2 * u64::from(layers) * u64::from(key_heads * head_width)
                    + u64::from(settings.group) * u64::from(vocabulary)
                    + MICRO_BATCH_TOKENS * self.layer_activations()
            }
        }
    }

    /// Returns the number of pages in the sampler's KV cache. The completions of a group share the
    /// whole pages of their prompt.
    #[must_use]
    pub const fn sampling_pages(&self, settings: GroupSettings) -> u32 {
        let GroupSettings { group, max_tokens, .. } = settings;
        (self.sequence + 1 - max_tokens) / PAGE_TOKENS
            + group * (max_tokens.div_ceil(PAGE_TOKENS) + 1)
    }

    /// Returns [`LanguageSpec::memory_bytes`], which no longer differs from a local training's.
    #[must_use]
    pub fn local_memory_bytes(&self) -> u64 {
        self.memory_bytes()
    }

    /// Estimates the memory of a member of a step-synchronous job. It checks other members' shares on
    /// a second model, which adds three copies of the trainable weights. The two models share the
    /// frozen weights, and can take turns with one set of activations.
    #[must_use]
    pub fn step_memory_bytes(&self) -> u64 {
        self.memory_bytes() + 4 * 3 * self.trainable_parameters() + self.objective_bytes()
    }

    /// Estimates the memory that a worker before rules version 6 needs. Its second model has
    /// activations of its own, and one before version 5 also packs the frozen weights for the forward
    /// and the backward pass.
    #[must_use]
    pub fn older_worker_memory_bytes(&self, is_step: bool) -> u64 {
        let Decoder { vocabulary, width, .. } = self.decoder;
        let packed = 2 * self.decoder.parameters() + u64::from(vocabulary) * u64::from(width);
        let packs = self.lora.is_some() && !self.needs_current_workers();
        let own = match is_step {
            true => self.step_memory_bytes() + self.activation_bytes(),
            false => self.memory_bytes(),
        };
        own + 4 * u64::from(packs) * packed
    }

    /// Estimates the memory that a pipeline stage with this many layers needs to train their
    /// adapters, besides its frozen weights. A micro-batch is one example. Each trainable weight has
    /// ten copies, including those in messages.
    #[must_use]
    pub fn stage_memory_bytes(&self, layers: u64, is_last: bool) -> u64 {
        let tokens = u64::from(self.sequence);
        let logits = tokens.min(MICRO_BATCH_TOKENS) * u64::from(self.decoder.vocabulary);
        let activations = tokens * (self.saved_values(layers) + 2 * self.layer_activations());
        let trainable = self.trainable_parameters() / u64::from(self.decoder.layers) * layers;
        4 * (10 * trainable + (activations + u64::from(is_last) * logits) / 8 * 9)
    }

    /// Estimates the size of one micro-batch's activations. The gradients and scratch buffers of the
    /// backward pass take about as much as one more layer, and every buffer has an eighth to spare.
    #[must_use]
    pub fn activation_bytes(&self) -> u64 {
        let Decoder { vocabulary, layers, .. } = self.decoder;
        let tokens = MICRO_BATCH_TOKENS.max(self.sequence.into());
        let values = tokens * (self.saved_values(layers.into()) + self.layer_activations())
            + MICRO_BATCH_TOKENS * u64::from(vocabulary);
        4 * (values / 8 * 9)
    }

    /// Returns the number of values that so many layers save for one token.
    fn saved_values(&self, layers: u64) -> u64 {
        match self.options.recompute {
            true => self.layer_activations() + layers * u64::from(self.decoder.width),
            false => layers * self.layer_activations(),
        }
    }

    /// Returns the number of one layer's activations for one token.
    fn layer_activations(&self) -> u64 {
        let Decoder { width, heads, key_heads, head_width, inner, .. } = self.decoder;
        let rank = self.lora.as_ref().map_or(0, |lora| lora.rank);
        let features = &self.decoder.features;
        let normed = u32::from(features.head_norms) * (heads + key_heads) * head_width
            + u32::from(features.output_norms) * 2 * width;
        u64::from(4 * width + 2 * (heads + key_heads) * head_width + 3 * inner + 7 * rank + normed)
    }
}
