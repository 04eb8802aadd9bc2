//! The places of keys, values and recurrent states within the pages of a cache.
//!
//! A page holds either the keys and values of `PAGE_TOKENS` tokens in all layers, or the states of some heads
//! of Gated DeltaNets. One pool and one budget therefore cover both.

use matrixai_kernels::exact::{PAGE_TOKENS, PageLayout};
use matrixai_protocol::language::{Decoder, Mixer};
use std::ops::Range;

/// The layout of the pages for a range of layers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KvShape {
    pub(crate) page_floats: usize,
    /// The number of floats between the states of consecutive heads, and the number of heads in a page.
    pub(crate) slot_floats: usize,
    pub(crate) slots_per_page: usize,
    /// The number of pages in the recurrent state of one sequence.
    pub(crate) state_pages: usize,
}

impl KvShape {
    pub(crate) fn new(decoder: &Decoder, layers: Range<usize>) -> Self {
        let size = decoder.cache_size(layers.clone());
        let slots = layers.clone().map(|layer| match decoder.mixer(layer) {
            Mixer::DeltaNet(net) => net.head_state_values() as usize,
            Mixer::Attention(_) => 0,
        });
        Self {
            page_floats: key_offset(decoder, layers).max(size.page_values as usize),
            slot_floats: slots.max().unwrap_or(0),
            slots_per_page: size.heads_per_page as usize,
            state_pages: size.state_pages as usize,
        }
    }

    pub(crate) const fn page_bytes(self) -> u64 {
        (self.page_floats * size_of::<f32>()) as u64
    }
}

/// Returns the number of floats that the keys and values of a cache's first layers take in a page.
pub(crate) fn key_offset(decoder: &Decoder, layers: Range<usize>) -> usize {
    let floats = |layer: usize| match decoder.mixer(layer) {
        Mixer::Attention(heads) if decoder.cache_owner(layers.start, layer) == layer => {
            heads.key_heads as usize * PageLayout { head_width: heads.head_width as usize }.floats()
        }
        Mixer::Attention(_) | Mixer::DeltaNet(_) => 0,
    };
    layers.clone().map(floats).sum()
}

/// Returns the number of heads with a recurrent state in these layers.
pub(crate) fn state_slots(decoder: &Decoder, layers: Range<usize>) -> usize {
    let heads = |layer| {
        if let Mixer::DeltaNet(net) = decoder.mixer(layer) { net.value_heads as usize } else { 0 }
    };
    layers.map(heads).sum()
}

/// Returns the memory that a cache needs for one sequence of this many tokens, in bytes.
#[must_use]
pub fn kv_cache_bytes(decoder: &Decoder, tokens: usize) -> u64 {
    stage_cache_bytes(decoder, decoder.all_layers(), tokens)
}

/// Works like [`kv_cache_bytes`] for a range of layers. A sequence has two recurrent states, because a forward
/// pass that is cancelled must leave the earlier one intact.
#[must_use]
pub fn stage_cache_bytes(decoder: &Decoder, layers: Range<usize>, tokens: usize) -> u64 {
    let shape = KvShape::new(decoder, layers);
    shape.page_bytes().saturating_mul((tokens.div_ceil(PAGE_TOKENS) + 2 * shape.state_pages) as u64)
}
