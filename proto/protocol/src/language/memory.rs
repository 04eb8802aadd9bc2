//! The estimates of the memory that a language model's training needs, all in bytes. The ledger
//! applies them to machines, so they are part of the rules.

use super::{Decoder, GroupSettings, LanguageSpec, LayerShape, Mixer, Objective, Precision};
use std::ops::Range;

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
        let (decoder, vocabulary) = (&self.decoder, self.decoder.vocabulary);
        4 * match self.options.objective {
            Objective::Sft => 0,
            Objective::Dpo { .. } => self.trainable_parameters(),
            Objective::Grpo(settings) => {
                let cache = decoder.cache_size(decoder.all_layers());
                let pages = u64::from(self.sampling_pages(settings));
                // Files with more than 12 bits for each weight are not quantised, so the sampler makes a copy
                // with 9 words for 32 weights.
                let weights = self.decoder.parameters();
                let copies = self.options.precision == Precision::Int8
                    && 2 * self.start_bytes() > 3 * weights;
                self.trainable_parameters()
                    + u64::from(copies) * (9 * weights).div_ceil(32)
                    + pages * cache.page_values
                    + u64::from(settings.group) * u64::from(vocabulary)
                    + MICRO_BATCH_TOKENS * (self.layer_activations() + 2 * self.channel_values())
            }
        }
    }

    /// Returns the number of pages in the sampler's KV cache. The completions of a group share the
    /// whole pages of their prompt, and each has two recurrent states if the model has such layers.
    #[must_use]
    pub fn sampling_pages(&self, settings: GroupSettings) -> u32 {
        let GroupSettings { group, max_tokens, .. } = settings;
        let state = self.decoder.cache_size(self.decoder.all_layers()).state_pages;
        (self.sequence + 1 - max_tokens) / PAGE_TOKENS
            + group * (max_tokens.div_ceil(PAGE_TOKENS) + 1 + 2 * state)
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
        // The messages of a backward call hold further copies of the channels.
        let passing = 2 * self.layer_activations() + 5 * self.channel_values();
        let activations = tokens * (self.saved_values(layers) + passing);
        let of_layer =
            self.decoder.all_layers().map(|layer| self.adapter_parameters(layer..layer + 1));
        let trainable = of_layer.max().unwrap_or(0) * layers;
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
        // The backward pass of a Gated DeltaNet keeps the gradients of each head's inputs apart.
        let terms = self.decoder.all_layers().map(|layer| match self.decoder.mixer(layer) {
            Mixer::DeltaNet(net) => 2 * net.value_heads * (net.key_width + net.value_width + 1),
            Mixer::Attention(_) => 0,
        });
        // Each channel has a gradient, and the per-layer embeddings are first computed in one buffer.
        3 * self.channel_values()
            + u64::from(terms.max().unwrap_or(0))
            + match self.options.recompute {
                true => self.layer_activations() + layers * u64::from(self.decoder.width),
                false => layers * self.layer_activations(),
            }
    }

    /// Returns the number of values in all channels of one token.
    fn channel_values(&self) -> u64 {
        (self.decoder.stream_width() - self.decoder.width).into()
    }

    /// Returns the number of the largest layer's activations for one token.
    fn layer_activations(&self) -> u64 {
        let Decoder { width, heads, ref features, .. } = self.decoder;
        let (rank, extensions) =
            (self.lora.as_ref().map_or(0, |lora| lora.rank), &features.extensions);
        let of_layer = |LayerShape { mixer, inner, .. }| {
            let mixed = match mixer {
                Mixer::Attention(of) => {
                    let (queries, keys) = (heads * of.head_width, of.key_heads * of.head_width);
                    // An extended layer also keeps its projections before it arranges them.
                    (2 + u32::from(features.head_norms)) * (queries + keys)
                        + u32::from(self.decoder.has_extended_layers()) * (queries + 3 * keys)
                        + u32::from(extensions.attention_gate) * 2 * queries
                }
                Mixer::DeltaNet(net) => {
                    net.channels() + 2 * (net.values() + net.value_heads) + rank
                }
            };
            let embedded =
                3 * extensions.per_layer_width + width * extensions.per_layer_width.min(1);
            (4 + 2 * u32::from(features.output_norms)) * width
                + mixed
                + 3 * inner
                + 7 * rank
                + embedded
        };
        self.decoder.layer_shapes(self.decoder.all_layers()).map(of_layer).max().unwrap_or(0).into()
    }
}

/// The sizes in the cache of a range of layers. Its pages hold either the keys and values of
/// [`PAGE_TOKENS`] tokens, or the recurrent states of some heads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheSize {
    /// The number of values in a page, without the padding that a device adds.
    pub page_values: u64,
    /// The number of heads whose states share a page.
    pub heads_per_page: u32,
    /// The number of pages in the recurrent state of all heads, which is 0 without Gated DeltaNet.
    pub state_pages: u32,
}

impl Decoder {
    /// Returns the layer under which a range of layers caches the keys and values that `layer` sees. That
    /// is the first one in the range that sees them.
    #[must_use]
    pub fn cache_owner(&self, first_layer: usize, layer: usize) -> usize {
        let Some(source) = self.key_source(layer) else { return layer };
        let sees = |other: &usize| *other == source || self.key_source(*other) == Some(source);
        (first_layer..layer).find(sees).unwrap_or(layer)
    }

    #[must_use]
    pub fn cache_size(&self, layers: Range<usize>) -> CacheSize {
        let (mut cached, mut heads, mut head_values) = (0, 0, 0);
        for layer in layers.clone() {
            match self.mixer(layer) {
                Mixer::DeltaNet(net) => {
                    heads += net.value_heads;
                    head_values = net.head_state_values().max(head_values);
                }
                Mixer::Attention(_) if self.cache_owner(layers.start, layer) == layer => {
                    cached += u64::from(self.cached_values(layer) * PAGE_TOKENS);
                }
                Mixer::Attention(_) => {}
            }
        }
        let page_values = cached.max(head_values.into());
        let heads_per_page =
            page_values.checked_div(head_values.into()).unwrap_or(1).min(heads.max(1).into())
                as u32;
        CacheSize { page_values, heads_per_page, state_pages: heads.div_ceil(heads_per_page) }
    }
}
