//! Keeps as many pairs or prompts as fit into one dataset, since DPO and GRPO have no shards.
//!
//! Every example gets a random priority, and the sample is the longest run of first priorities that
//! fits. It is therefore uniform, needs bounded memory, and does not depend on the order in which
//! threads supply the parts of the data.

use crate::{examples::Tokenized, tasks::PromptTask};
use matrixai_protocol::{Hash, sha256};
use std::collections::BTreeMap;

/// The size in a dataset of a token with its loss mask, and of an example's end offset, in bytes.
const TOKEN_BYTES: usize = 5;
const END_BYTES: usize = 4;

/// A uniform sample of examples whose size in a dataset is limited.
#[derive(Debug)]
pub struct ExampleSample {
    seed: u64,
    bytes_max: u64,
    bytes: u64,
    offered: usize,
    /// The first priority that did not fit.
    cutoff: Option<Hash>,
    kept: BTreeMap<Hash, SampledExample>,
}

#[derive(Debug)]
struct SampledExample {
    /// The number of the example's part, and its position in that part.
    place: (usize, usize),
    bytes: u64,
    tokens: (Vec<u32>, Vec<bool>),
    task: Option<PromptTask>,
}

impl ExampleSample {
    /// Starts a sample whose examples take at most `bytes_max` bytes.
    #[must_use]
    pub const fn new(seed: u64, bytes_max: u64) -> Self {
        Self { seed, bytes_max, bytes: 0, offered: 0, cutoff: None, kept: BTreeMap::new() }
    }

    /// Takes the examples out of the part with this number, which keeps its statistics. In GRPO,
    /// `tasks` has the prompt of each example, and otherwise it is empty.
    pub fn add(&mut self, part: usize, tokenized: &mut Tokenized, tasks: &[&PromptTask]) {
        for (index, tokens) in std::mem::take(&mut tokenized.examples).into_iter().enumerate() {
            self.offered += 1;
            let numbers = [self.seed, part as u64, index as u64].map(u64::to_le_bytes);
            let priority = sha256(&[b"MatrixAI/sample/v1", numbers.as_flattened()]);
            if self.cutoff.is_some_and(|cutoff| priority > cutoff) {
                continue;
            }
            let task = tasks.get(index).map(|task| task.without_prompt());
            let record_bytes = task.as_ref().map_or(0, |task| task.record_bytes() + END_BYTES);
            let bytes = (TOKEN_BYTES * tokens.0.len() + END_BYTES + record_bytes) as u64;
            self.bytes += bytes;
            self.kept
                .insert(priority, SampledExample { place: (part, index), bytes, tokens, task });
            while self.bytes > self.bytes_max
                && let Some((priority, evicted)) = self.kept.pop_last()
            {
                self.bytes -= evicted.bytes;
                self.cutoff = Some(priority);
            }
        }
    }

    /// Returns the number of examples that have been added, whether or not they are kept.
    #[must_use]
    pub const fn offered(&self) -> usize {
        self.offered
    }

    /// Returns the kept examples in the order of the data, with these statistics, and their prompts.
    #[must_use]
    pub fn finish(self, statistics: Tokenized) -> (Tokenized, Vec<PromptTask>) {
        let mut kept: Vec<SampledExample> = self.kept.into_values().collect();
        kept.sort_unstable_by_key(|example| example.place);
        let (mut all, mut tasks) = (statistics, Vec::new());
        for example in kept {
            all.examples.push(example.tokens);
            tasks.extend(example.task);
        }
        (all, tasks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples parts of 100 examples, and returns the numbers and the total size of those that are kept.
    fn sampled(parts: [u32; 4], seed: u64, bytes_max: u64) -> (Vec<u32>, usize) {
        let mut sample = ExampleSample::new(seed, bytes_max);
        for part in parts {
            let example = |number: u32| {
                let length = 2 + number as usize % 7;
                (vec![number; length], vec![true; length])
            };
            let examples = (100 * part..100 * part + 100).map(example).collect();
            sample.add(part as usize, &mut Tokenized { examples, ..Tokenized::default() }, &[]);
        }
        let (kept, _) = sample.finish(Tokenized::default());
        let bytes = kept.iter().map(|example| 5 * example.ids.len() + 4).sum();
        (kept.iter().map(|example| example.ids[0]).collect(), bytes)
    }

    #[test]
    fn a_sample_fills_its_limit_from_all_parts_in_any_order() {
        assert_eq!(sampled([2, 0, 3, 1], 1, 1 << 20).0, (0..400).collect::<Vec<u32>>());
        let (kept, bytes) = sampled([0, 1, 2, 3], 1, 3000);
        // The largest example has 44 bytes.
        assert!((3000 - 43..=3000).contains(&bytes), "{bytes}");
        assert!((0..4).all(|part| kept.iter().any(|number| number / 100 == part)), "{kept:?}");
        assert_eq!(sampled([3, 1, 0, 2], 1, 3000).0, kept);
        assert_ne!(sampled([0, 1, 2, 3], 2, 3000).0, kept);
    }
}
