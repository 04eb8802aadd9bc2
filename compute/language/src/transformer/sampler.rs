//! The sampling of GRPO's completions. The forward passes are those of the inference engine, whose
//! logits have the bits of training, and tokens are drawn from the probabilities that training
//! differentiates.

use super::{costs::HEAVY, cpu::token_loss, micro_batch::ROWS_MAX};
use crate::objective::{Completion, ObjectiveExample};
use matrixai_inference::{AdapterId, Model, SequenceChunk, StateAccess};
use matrixai_kernels::{
    Stopped,
    exact::{Floats, InstructionSet, PAGE_TOKENS, PoolScope},
    gpu::exact::ComputeDevice,
};
use matrixai_model::{ModelLoadError, WeightFile};
use matrixai_protocol::{
    Hash,
    language::{GroupSettings, LanguageSpec},
    philox::Philox,
};

// The ledger's rules count the pages that the kernels index, and cannot depend on that package.
const _: () = assert!(PAGE_TOKENS == matrixai_protocol::language::PAGE_TOKENS as usize);

/// The number of sequences that are decoded together, unless one group has more. Beyond it, reading the
/// weights is no longer the larger part of the time.
const SEQUENCES_MAX: usize = 32;
/// The integer weight of a token whose probability is 1, which is 2⁴⁰.
const CERTAINTY: f32 = (1u64 << 40) as f32;

#[derive(Debug)]
pub(super) struct Sampler {
    pub(super) model: Model,
    /// The adapter's file, whose last bytes are the trainable parameters, and its id in the model.
    adapter: Option<(WeightFile, AdapterId)>,
    pages: usize,
    max_tokens: u32,
}

/// A completion that is being sampled.
struct Sequence<'a> {
    prompt: &'a [u32],
    seed: &'a Hash,
    /// The completion's number in its group.
    number: u32,
    pages: Vec<usize>,
    /// The pages of the current recurrent state and of the next one.
    states: [Vec<usize>; 2],
    completion: Completion,
}

impl Sampler {
    pub(super) fn load(
        (spec, settings): (&LanguageSpec, GroupSettings),
        base: &[WeightFile],
        device: &ComputeDevice,
    ) -> Result<Self, ModelLoadError> {
        let (layers, pages) =
            (0..spec.decoder.layers as usize, spec.sampling_pages(settings) as usize);
        let mut model = Model::load_layers(device, &spec.decoder, base, layers)?
            .with_precision(spec.options.precision);
        model.reserve_pages(pages);
        model.confirm()?;
        Ok(Self { model, adapter: None, pages, max_tokens: settings.max_tokens })
    }

    /// Whether the sampler's adapter has exactly these weights.
    pub(super) fn has_weights(&self, weights: &[f32]) -> bool {
        self.adapter.as_ref().is_some_and(|(file, _)| {
            let words = file.bytes()[file.bytes().len() - 4 * weights.len()..].as_chunks().0;
            // The fold has no early exit, so that the compiler vectorises it.
            let pairs = words.iter().zip(weights);
            pairs.fold(true, |same, (word, weight)| {
                same & (u32::from_le_bytes(*word) == weight.to_bits())
            })
        })
    }

    pub(super) fn set_adapter(
        &mut self,
        spec: &LanguageSpec,
        file: WeightFile,
    ) -> Result<(), ModelLoadError> {
        self.adapter = None;
        self.model.remove_adapters();
        let id =
            self.model.add_adapter(spec.lora.as_ref().expect("GRPO trains an adapter"), &file)?;
        self.adapter = Some((file, id));
        Ok(())
    }

    /// Returns how many of the first prompts [`Sampler::sample`] takes at once, which is at least one.
    pub(super) fn capacity(&self, prompts: &[ObjectiveExample<'_>], count: u32) -> usize {
        let (count, mut pages) = (count as usize, 0);
        let fitting = prompts.iter().take(SEQUENCES_MAX / count).take_while(|prompt| {
            let (shared, own) = self.pages_of(prompt.example.prompt());
            pages += shared + count * (own + 2 * self.model.state_pages());
            pages <= self.pages
        });
        fitting.count().max(1)
    }

    /// Returns the number of pages that the completions of a prompt share, and that each has to itself.
    fn pages_of(&self, prompt: &[u32]) -> (usize, usize) {
        let shared = prompt.len() / PAGE_TOKENS;
        (shared, (prompt.len() + self.max_tokens as usize - 1).div_ceil(PAGE_TOKENS) - shared)
    }

    /// Samples `count` completions of each prompt, and returns them in order.
    pub(super) fn sample(
        &mut self,
        scope: &mut PoolScope<'_>,
        (prompts, count): (&[ObjectiveExample<'_>], u32),
        stop_ids: &[u32],
    ) -> Result<Vec<Completion>, Stopped> {
        let (mut sequences, mut free) = (Vec::new(), 0..);
        for ObjectiveExample { example, seed, .. } in prompts {
            let (prompt, (shared, own)) = (example.prompt(), self.pages_of(example.prompt()));
            let shared: Vec<usize> = free.by_ref().take(shared).collect();
            for number in 0..count {
                let pages = shared.iter().copied().chain(free.by_ref().take(own)).collect();
                sequences.push(Sequence {
                    prompt,
                    seed,
                    number,
                    pages,
                    states: [(); 2]
                        .map(|()| free.by_ref().take(self.model.state_pages()).collect()),
                    completion: Completion::default(),
                });
            }
        }
        for group in sequences.chunks_mut(count as usize) {
            self.prefill(scope, group)?;
        }
        let (adapter, max_tokens) = (self.adapter.as_ref().map(|(_, id)| *id), self.max_tokens);
        loop {
            let mut running: Vec<_> = sequences
                .iter_mut()
                .filter(|of| !of.completion.has_ended(stop_ids, max_tokens))
                .collect();
            if running.is_empty() {
                return Ok(sequences.into_iter().map(|sequence| sequence.completion).collect());
            }
            let chunks =
                running.iter().map(|Sequence { prompt, pages, states, completion, .. }| {
                    let done = completion.ids.len() - 1;
                    let (tokens, position) = (&completion.ids[done..], prompt.len() + done);
                    SequenceChunk {
                        tokens,
                        position,
                        pages,
                        adapter,
                        outputs: 1,
                        state: access(states),
                    }
                });
            self.model.forward(scope, &chunks.collect::<Vec<_>>(), None)?;
            running.iter_mut().for_each(|sequence| sequence.states.reverse());
            let logits = self.model.logits(scope, &Vec::from_iter(0..running.len()))?;
            let rows = logits.chunks(logits.len() / running.len());
            extend(scope, running.iter_mut().map(|sequence| &mut **sequence).zip(rows))?;
        }
    }

    /// Computes a group's prompt once, and draws the first token of each completion.
    fn prefill(
        &mut self,
        scope: &mut PoolScope<'_>,
        group: &mut [Sequence<'_>],
    ) -> Result<(), Stopped> {
        let Some((Sequence { prompt, pages, states, .. }, others)) = group.split_first_mut() else {
            return Ok(());
        };
        let adapter = self.adapter.as_ref().map(|(_, id)| *id);
        for (tokens, position) in prompt.chunks(ROWS_MAX).zip((0..).step_by(ROWS_MAX)) {
            let outputs = usize::from(position + tokens.len() == prompt.len());
            self.model.forward(
                scope,
                &[SequenceChunk {
                    tokens,
                    position,
                    pages,
                    adapter,
                    outputs,
                    state: access(states),
                }],
                None,
            )?;
            states.reverse();
        }
        for (from, to) in others.iter().flat_map(|other| states[0].iter().zip(&other.states[0])) {
            self.model.copy_page(*from, *to);
        }
        if !prompt.len().is_multiple_of(PAGE_TOKENS) {
            let partial = prompt.len() / PAGE_TOKENS;
            others
                .iter()
                .for_each(|other| self.model.copy_page(pages[partial], other.pages[partial]));
        }
        let logits = self.model.logits(scope, &[0])?;
        extend(scope, group.iter_mut().map(|sequence| (sequence, logits)))
    }
}

fn access([from, to]: &[Vec<usize>; 2]) -> StateAccess<'_> {
    StateAccess { from, to, checkpoints: &[] }
}

/// Appends a token to each sequence, given its logits.
fn extend<'a, 'b: 'a>(
    scope: &mut PoolScope<'_>,
    sequences: impl Iterator<Item = (&'a mut Sequence<'b>, &'a [f32])>,
) -> Result<(), Stopped> {
    scope.each(sequences.collect::<Vec<_>>().into_iter(), |thread, (sequence, logits)| {
        let place = (sequence.number, sequence.completion.ids.len() as u32);
        let (id, loss) = draw_token(thread.instructions, logits, sequence.seed, place);
        sequence.completion.ids.push(id);
        sequence.completion.losses.push(loss);
        thread.record_ops(HEAVY * logits.len())
    })
}

/// Draws a completion's token at a position, both counted from 0, and returns it with its loss. If the
/// logits are not finite, the result is token 0 with the loss NaN.
///
/// A token's weight is its probability times 2⁴⁰, rounded down. The result is the first token whose
/// cumulative weight exceeds the random fraction of the total weight.
#[must_use]
pub fn draw_token(
    simd: InstructionSet,
    logits: &[f32],
    seed: &Hash,
    (completion, position): (u32, u32),
) -> (u32, f32) {
    if !logits.iter().fold(true, |finite, logit| finite & logit.is_finite()) {
        return (0, f32::NAN);
    }
    // Softmax needs a row that is padded to whole SIMD vectors.
    let mut probabilities = Floats::zeros(logits.len().next_multiple_of(16));
    probabilities[..logits.len()].copy_from_slice(logits);
    let statistics = simd.softmax(&mut probabilities, logits.len(), 1.0);
    let weights = || probabilities[..logits.len()].iter().map(|of| (of * CERTAINTY) as i64);
    let [low, high, ..] = Philox::from_hash(seed).block([position, completion, 0, 0]);
    let fraction = i128::from(high) << 32 | i128::from(low);
    let mut rest = ((fraction * i128::from(weights().sum::<i64>())) >> 64) as i64;
    let id = weights().position(|weight| {
        rest -= weight;
        rest < 0
    });
    let id = id.expect("the most probable token has a weight");
    (id as u32, token_loss(statistics, logits[id]))
}
