//! Loads a model into local memory, after checking that it fits.

use super::pretrained::{InitialWeightFiles, Pretrained};
use indicatif::HumanBytes;
use matrixai_client::{Error, ErrorKind, Result, text};
use matrixai_language::transformer::Transformer;
use matrixai_protocol::{
    Hash,
    language::{
        AdamW, Decoder, FILE_BYTES_MAX, LanguageSpec, Lora, RateDecay, RateSchedule, SEQUENCE_MAX,
    },
};
use std::path::PathBuf;

/// Fails early if `bytes` exceeds the free memory, rather than being killed by the OOM killer
/// later. `advice` tells the user how to reduce memory use.
pub(super) fn check_memory(bytes: u64, advice: &str) -> Result<()> {
    match matrixai_worker::free_bytes() {
        // Zero means that the operating system does not report free memory.
        free if free == 0 || bytes <= free => Ok(()),
        free => {
            let (bytes, free) = (HumanBytes(bytes), HumanBytes(free));
            Err(Error::new(
                ErrorKind::Local,
                format!("this needs about {bytes} of memory, but only {free} are free: {advice}"),
            )
            .named("memory"))
        }
    }
}

/// Loads a model. `seed` initialises the weights that no file provides. `threads` defaults to one
/// per CPU core.
pub(super) fn load(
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

/// Loads a saved model and its adapter for generation or merging.
pub(super) fn load_saved(saved: &Pretrained, threads: Option<u16>) -> Result<Transformer> {
    let mut spec =
        untrained_spec(saved.decoder.clone(), saved.adapter.as_ref().map(|(_, lora)| lora.clone()));
    let files = saved.fetch_into(&mut spec)?;
    load(&spec, &files, &[0; 32], threads)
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
