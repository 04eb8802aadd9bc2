//! Loads a model's weights into local memory.

use super::{
    preparation::LanguageJob,
    pretrained::{InitialWeightFiles, Pretrained},
};
use crate::{Error, Result, text};
use matrixai_language::transformer::Transformer;
use matrixai_protocol::{
    Hash,
    language::{
        AdamW, Decoder, FILE_BYTES_MAX, LanguageSpec, Lora, RateDecay, RateSchedule, SEQUENCE_MAX,
    },
};
use std::path::PathBuf;

impl LanguageJob {
    /// Loads the job's initial model, for training on this machine. `seed` initialises the weights
    /// that no file provides, and `threads` defaults to one per CPU core.
    ///
    /// # Errors
    /// Fails if a weight file cannot be read or does not match the model's config.
    pub fn load_model(&self, seed: &Hash, threads: Option<u16>) -> Result<Transformer> {
        load(self.language(), &self.initial_weights, seed, threads)
    }
}

impl Pretrained {
    /// Downloads the weights if necessary, and loads the model with its adapter. `threads` defaults
    /// to one per CPU core.
    ///
    /// # Errors
    /// Fails if a weight file cannot be fetched or does not match the model's config.
    pub fn load(&self, threads: Option<u16>) -> Result<Transformer> {
        let mut spec = untrained_spec(
            self.decoder.clone(),
            self.adapter.as_ref().map(|(_, lora)| lora.clone()),
        );
        let files = self.fetch_into(&mut spec)?;
        load(&spec, &files, &[0; 32], threads)
    }
}

fn load(
    spec: &LanguageSpec,
    files: &InitialWeightFiles,
    seed: &Hash,
    threads: Option<u16>,
) -> Result<Transformer> {
    let read = |path: &PathBuf| text::bytes_of(path, FILE_BYTES_MAX);
    let base = files.base.iter().map(read).collect::<Result<Vec<_>>>()?;
    let adapter = files.adapter.as_ref().map(read).transpose()?;
    let threads = threads
        .map_or_else(|| std::thread::available_parallelism().map_or(1, usize::from), usize::from);
    Transformer::new(
        spec,
        &base.iter().map(Vec::as_slice).collect::<Vec<_>>(),
        adapter.as_deref(),
        seed,
        threads,
    )
    .map_err(|error| Error::usage(format!("the model's weights cannot be used: {error}")))
}

/// Builds the spec of a model that will not be trained. Its training settings are the smallest
/// valid values.
pub(super) fn untrained_spec(decoder: Decoder, lora: Option<Lora>) -> LanguageSpec {
    LanguageSpec {
        sequence: decoder.positions.min(SEQUENCE_MAX),
        decoder,
        base: None,
        lora,
        optimiser: AdamW::default(),
        schedule: RateSchedule {
            peak_e12: 1,
            floor_e12: 0,
            decline: RateDecay::Constant,
            steps: 1,
            warmup_steps: 0,
            round_warmup_steps: 0,
        },
        mean_tokens: 1,
        watched: 1,
        patience: 0,
        papers: None,
    }
}
