//! Tests the format of shards, and the order in which a sampler reads them.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::{rounds::run::TrainingRun, tokens::TokenDataset, transformer::tests::support};
use matrixai_protocol::{sha256, spec::TrainingSpec};
use matrixai_training::Context;
use std::sync::Mutex;

#[derive(Debug, Default)]
struct Files {
    all: Vec<Vec<u8>>,
    fetched: Mutex<Vec<usize>>,
    rejected: Mutex<Vec<String>>,
}

impl ShardSource for Files {
    fn fetch(&self, entry: &ShardEntry) -> Option<WeightFile> {
        let position = self.all.iter().position(|bytes| sha256(&[bytes]) == entry.hash)?;
        self.fetched.lock().unwrap().push(position);
        Some(self.all[position].clone().into())
    }

    fn reject(&self, error: TokenDatasetError) {
        self.rejected.lock().unwrap().push(error.to_string());
    }
}

/// Returns a shard of examples whose second ids are these numbers.
fn shard(numbers: std::ops::Range<u32>) -> Vec<u8> {
    let (ids, mut bytes) = (Vec::from_iter(numbers.map(|number| [0, number])), Vec::new());
    Shard::encode(
        &Vec::from_iter(ids.iter().map(|ids| Example { ids, loss_mask: &[false, true] })),
        &mut bytes,
    );
    bytes
}

fn job(all: Vec<Vec<u8>>) -> (Context, TokenDataset, Files) {
    let entry = |bytes: &Vec<u8>| ShardEntry {
        hash: sha256(&[bytes]),
        examples: bytes.len() as u32 / 14,
        bytes: bytes.len() as u32,
    };
    let sample =
        TokenDataset::new([Example { ids: &[0, 0], loss_mask: &[false, true] }], 0, [0; 32])
            .unwrap();
    let index = sample.with_shards(all.iter().map(entry).collect()).unwrap().to_bytes();
    let mut language = LanguageSpec { mean_tokens: 1, ..support::spec(support::llama(), 0, &[]) };
    language.options.sharded = true;
    let tokens = TokenDataset::parse(&index, &language).unwrap();
    let unsharded = LanguageSpec { options: Default::default(), ..language.clone() };
    assert_eq!(TokenDataset::parse(&index, &unsharded), Err(TokenDatasetError::Tensor("ids")));
    let spec = TrainingSpec::of_language(language, &index, 3, 1);
    (Context { spec, job: [1; 20], beacon: [2; 32] }, tokens, Files { all, ..Files::default() })
}

#[test]
fn an_epoch_has_every_example_once_and_fetches_shards_as_it_reaches_them() {
    let (context, tokens, files) = job([0..7, 7..8, 8..21, 21..30].map(shard).into());
    let run = TrainingRun::new(&context, &tokens).with_shard_source(&files);
    let (mut sampler, mut seen) = (run.sampler(), Vec::new());
    for step in 0..20 {
        let batch = sampler.try_batch(step, 0).unwrap();
        assert_eq!(
            *batch,
            *run.sampler().batch(step, 0),
            "the order does not depend on earlier calls"
        );
        seen.extend(batch.iter().map(|example| example.ids[1]));
        let mut fetched = files.fetched.lock().unwrap().clone();
        fetched.sort_unstable();
        assert_eq!(fetched, Vec::from_iter(run.shards_of(0..step + 1)));
    }
    assert_ne!(seen[..30], seen[30..]);
    for epoch in seen.chunks_mut(30) {
        epoch.sort_unstable();
        assert_eq!(epoch, Vec::from_iter(0..30));
    }
}

#[test]
fn an_invalid_shard_stops_the_sampler_with_a_reason() {
    let (context, tokens, files) = job(vec![shard(1 << 30..(1 << 30) + 3)]);
    assert!(
        TrainingRun::new(&context, &tokens)
            .with_shard_source(&files)
            .sampler()
            .try_batch(0, 0)
            .is_err()
    );
    assert_eq!(
        *files.rejected.lock().unwrap(),
        ["shard 0 of the dataset has a token id outside the vocabulary"]
    );
}

#[test]
fn no_changed_byte_makes_an_accepted_shard_panic() {
    let valid = shard(0..3);
    for (position, value) in
        (0..valid.len()).flat_map(|position| [0, 1, 2, 5, 255].map(|value| (position, value)))
    {
        let mut bytes = valid.clone();
        bytes[position] = value;
        let accepted = Shard::parse(bytes.into(), 3);
        // Only the ids can change without breaking the layout.
        assert_eq!(
            accepted.is_some(),
            position < 24 || value == valid[position],
            "{position}: {value}"
        );
        assert!(
            accepted.is_none_or(|shard| shard.examples().all(|example| example.loss_tokens() == 1))
        );
    }
    let unaligned = WeightFile::from([&[0], &valid[..]].concat()).slice(1..valid.len() + 1);
    assert_eq!(Shard::parse(unaligned, 3).unwrap().example(2).ids, [0, 2]);
}
