//! The allocation of all memory that an engine needs on a device, before its first step.
//!
//! A *rehearsal* runs the largest batch with the device's kernels switched off, which gives every buffer its
//! largest size. The KV cache then takes its part of the remaining memory.

use crate::{
    backend::{
        AdapterId, Backend, CHUNK_CHECKPOINTS_MAX, SequenceChunk, StateAccess, StateCheckpoint,
    },
    forward::Network,
    scheduler::EngineLimits,
};
use matrixai_kernels::{
    Stopped, Unthrottled,
    exact::{InstructionSet, PAGE_TOKENS, ThreadPool},
    gpu::exact::DeviceError,
};

/// The most work that an engine can give its model at once.
#[derive(Debug)]
pub(crate) struct LargestLoad {
    pub(crate) limits: EngineLimits,
    /// The number of the model's adapters.
    pub(crate) adapters: usize,
    /// The number of rows whose logits are computed together, unless a batch has more sequences.
    pub(crate) scored: usize,
}

/// Allocates the activations of the largest batch and a KV cache of at most `pages`, on a device with memory of
/// its own. Returns the number of pages.
pub(crate) fn reserve<B: Backend>(
    network: &mut Network<B>,
    load: &LargestLoad,
    pages: usize,
) -> Result<usize, DeviceError> {
    if network.backend.free_bytes().is_none() {
        return Ok(pages);
    }
    network.backend.set_rehearsing(true);
    // The back end records any failure.
    rehearse(network, load).ok();
    network.backend.set_rehearsing(false);
    // Half of the memory is left for other models, such as those that check answers. A smaller
    // context would change answers, so one context and its two states are allocated in any case.
    let (shape, free) = (network.kv_shape(), network.backend.free_bytes().unwrap_or(0));
    let room = usize::try_from(free / 2 / shape.page_bytes()).unwrap_or(usize::MAX);
    let needed = load.limits.context.div_ceil(PAGE_TOKENS) + 2 * shape.state_pages;
    // A stage holds the sequences of all stages' batches.
    let is_whole = network.input_width().is_none() && network.has_head();
    let sequences = load.limits.batch_sequences * if is_whole { 1 } else { 16 };
    let useful = (needed + CHUNK_CHECKPOINTS_MAX * shape.state_pages).saturating_mul(sequences);
    let pages = pages.min(room).min(useful).max(needed);
    network.reserve_pages(pages);
    network.confirm().map(|()| pages)
}

/// Runs a batch that has the most sequences, tokens, positions and checkpoints that the limits allow.
fn rehearse<B: Backend>(network: &mut Network<B>, load: &LargestLoad) -> Result<(), Stopped> {
    let EngineLimits { context, batch_tokens, batch_sequences, .. } = load.limits;
    let (tokens, pages) = (vec![0; context], vec![0; context.div_ceil(PAGE_TOKENS)]);
    let state = vec![0; network.kv_shape().state_pages];
    let checkpoint = StateCheckpoint { position: context, pages: state.clone() };
    let checkpoints = vec![checkpoint; CHUNK_CHECKPOINTS_MAX];
    let chunk = |count: usize| SequenceChunk {
        tokens: &tokens[..count],
        position: context - count,
        pages: &pages,
        adapter: None,
        outputs: count,
        state: StateAccess { from: &state, to: &state, checkpoints: &checkpoints },
    };
    let prompts = (0..batch_tokens).step_by(context);
    let prompts = prompts.map(|done| chunk(context.min(batch_tokens - done)));
    let mut batch: Vec<_> = prompts.chain(vec![chunk(1); batch_sequences + 1]).collect();
    // A token without an output makes the last layer drop rows.
    batch.last_mut().into_iter().for_each(|last| last.outputs = 0);
    let rows: usize = batch.iter().map(|chunk| chunk.tokens.len()).sum();
    let input = network.input_width().map(|width| vec![0.0; rows * width]);
    let (mut thread_pool, mut throttle) =
        (ThreadPool::new(InstructionSet::fastest(), 1), Unthrottled);
    let scope = &mut thread_pool.scope(&mut throttle);
    // Adapters may differ in their ranks.
    for adapter in (0..load.adapters).map(|index| Some(AdapterId(index))).chain([None]) {
        batch.iter_mut().for_each(|chunk| chunk.adapter = adapter);
        network.forward(scope, &batch, input.as_deref())?;
    }
    if network.has_head() {
        let scored = load.scored.min(batch_tokens).max(batch_sequences);
        network.logits(scope, &Vec::from_iter(0..scored))?;
    }
    Ok(())
}
