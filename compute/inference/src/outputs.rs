//! The end of a forward pass: scoring the tokens of prompts, and sampling the next tokens.

use crate::{
    error::InferenceError,
    logits::{ScoredToken, scored_rows_max},
    model::Model,
    request::FinishReason,
    sampling::SamplerScratch,
    sequence::Sequence,
};
use matrixai_kernels::{
    Stopped, Throttle,
    exact::{InstructionSet, PoolScope, ThreadPool},
};
use std::sync::{Mutex, PoisonError};

/// Turns the last layer's hidden states into the sequences' scores and tokens.
#[derive(Debug, Default)]
pub(crate) struct OutputSampler {
    /// The sampling buffers that no thread is using. There is at most one for each thread.
    scratch: Mutex<Vec<SamplerScratch>>,
}

/// A row of the hidden states whose logits score a token of a prompt.
struct PromptRow {
    row: usize,
    /// The index of the sequence in the batch.
    sequence: usize,
    id: u32,
    alternatives: u8,
}

/// A throttle that limits the number of threads and never cancels.
struct Uninterrupted {
    threads: usize,
}

impl OutputSampler {
    /// Handles the outputs of a forward pass over `batch`, which has each sequence with the number
    /// of its tokens in the pass.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the work, in which case no sequence has changed.
    pub(crate) fn choose(
        &self,
        model: &mut Model,
        (thread_pool, throttle): (&mut ThreadPool, &mut dyn Throttle),
        batch: &mut [(&mut Sequence, usize)],
    ) -> Result<(), Stopped> {
        let (mut prompt_rows, mut sampled_rows, mut owners) = (Vec::new(), Vec::new(), Vec::new());
        let outputs = batch.iter().enumerate().flat_map(|(index, (sequence, count))| {
            sequence.outputs(*count).map(move |position| (index, sequence, position))
        });
        for (row, (index, sequence, position)) in outputs.enumerate() {
            if position + 1 < sequence.prompt_length {
                let (id, alternatives) =
                    (sequence.tokens[position + 1], sequence.logprobs.unwrap_or(0));
                prompt_rows.push(PromptRow { row, sequence: index, id, alternatives });
            } else {
                sampled_rows.push(row);
                owners.push(index);
            }
        }
        let vocabulary = model.decoder().vocabulary as usize;
        let height = scored_rows_max(vocabulary).max(batch.len());
        let mut pieces = sampled_rows.chunks(height).zip(owners.chunks(height));
        let (rows, mut owners) = pieces.next().unwrap_or_default();
        let mut scope = thread_pool.scope(throttle);
        let scores = score_prompts(model, &mut scope, &self.scratch, &prompt_rows)?;
        let mut logits = model.logits(&mut scope, rows)?;

        // The sequences change from here on, so the rest of the step cannot be cancelled.
        let mut uninterrupted = Uninterrupted { threads: scope.threads() };
        let mut scope = thread_pool.scope(&mut uninterrupted);
        for (PromptRow { sequence, .. }, score) in prompt_rows.into_iter().zip(scores) {
            let sequence = &mut batch[sequence].0;
            match score {
                Ok(token) => sequence.prompt_scores.get_or_insert_default().push(token),
                Err(error) => sequence.finish = Some(FinishReason::Failed(error.to_string())),
            }
        }
        loop {
            let mut generating = Vec::new();
            for (index, (sequence, _)) in batch.iter_mut().enumerate() {
                let rows = owners.partition_point(|owner| *owner == index);
                let own;
                ((own, logits), owners) = (logits.split_at(rows * vocabulary), &owners[rows..]);
                generating.extend((rows > 0).then_some((&mut **sequence, own)));
            }
            let generate = |simd, (sequence, logits): (&mut Sequence, &[f32]), scratch: &mut _| {
                for row in logits.chunks_exact(vocabulary) {
                    if sequence.wants_logits() {
                        sequence.generate(simd, row, scratch);
                    }
                }
            };
            each_with_scratch(&mut scope, &self.scratch, generating, generate)?;
            let Some((rows, next_owners)) = pieces.next() else { return Ok(()) };
            (logits, owners) = (model.logits(&mut scope, rows)?, next_owners);
        }
    }
}

impl Throttle for Uninterrupted {
    fn tick(&mut self) -> Result<(), Stopped> {
        Ok(())
    }

    fn threads(&self) -> usize {
        self.threads
    }
}

/// Computes the score of each row's token, from a bounded number of rows of logits at a time.
fn score_prompts(
    model: &mut Model,
    scope: &mut PoolScope<'_>,
    scratch: &Mutex<Vec<SamplerScratch>>,
    prompt_rows: &[PromptRow],
) -> Result<Vec<Result<ScoredToken, InferenceError>>, Stopped> {
    let vocabulary = model.decoder().vocabulary as usize;
    let height = scored_rows_max(vocabulary);
    let mut scores = vec![Err(InferenceError::Stopped); prompt_rows.len()];
    for (piece, scores) in prompt_rows.chunks(height).zip(scores.chunks_mut(height)) {
        let rows: Vec<usize> = piece.iter().map(|entry| entry.row).collect();
        let logits = model.logits(scope, &rows)?.chunks_exact(vocabulary);
        let items: Vec<_> = piece.iter().zip(logits).zip(scores).collect();
        each_with_scratch(scope, scratch, items, |simd, ((entry, logits), score), scratch| {
            *score =
                ScoredToken::new(simd, logits, entry.id, entry.alternatives, &mut scratch.logits);
        })?;
    }
    Ok(scores)
}

/// Runs `work` on every item in parallel, and lends it one of the sampling buffers.
fn each_with_scratch<T: Send>(
    scope: &mut PoolScope<'_>,
    unused: &Mutex<Vec<SamplerScratch>>,
    items: Vec<T>,
    work: impl Fn(InstructionSet, T, &mut SamplerScratch) + Sync,
) -> Result<(), Stopped> {
    let unused = || unused.lock().unwrap_or_else(PoisonError::into_inner);
    scope.each(items.into_iter(), |thread, item| {
        let mut scratch = unused().pop().unwrap_or_default();
        work(thread.instructions, item, &mut scratch);
        unused().push(scratch);
        Ok(())
    })
}
