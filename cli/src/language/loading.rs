//! A model in this machine's memory, if that suffices.

use super::pretrained::{Pretrained, StartFiles};
use crate::{
    error::{CliError, Code, Result},
    text,
};
use indicatif::HumanBytes;
use matrixai_language::transformer::Transformer;
use matrixai_protocol::{
    Hash,
    language::{AdamW, RateDecay, Decoder, FILE_BYTES_MAX, LanguageSpec, Lora, RateSchedule, SEQUENCE_MAX},
};
use std::path::PathBuf;

/// Refuses what the system would kill half way; `advice` says what needs less.
pub(super) fn check_memory(bytes: u64, advice: &str) -> Result<()> {
    match matrixai_worker::free_bytes() {
        // Zero: the system does not say.
        free if free == 0 || bytes <= free => Ok(()),
        free => {
            let (bytes, free) = (HumanBytes(bytes), HumanBytes(free));
            Err(CliError::new(
                Code::Local,
                format!("this needs about {bytes} of memory, and {free} are free: {advice}"),
            )
            .named("memory"))
        }
    }
}

/// `seed` draws the weights that no file has. Without `threads` there is one a core.
pub(super) fn load(spec: &LanguageSpec, files: &StartFiles, seed: &Hash, threads: Option<u16>) -> Result<Transformer> {
    let read = |path: &PathBuf| text::bytes_of(path, FILE_BYTES_MAX);
    let base = files.base.iter().map(read).collect::<Result<Vec<_>>>()?;
    let adapter = files.adapter.as_ref().map(read).transpose()?;
    let threads = threads.map_or_else(|| std::thread::available_parallelism().map_or(1, usize::from), usize::from);
    Transformer::new(spec, &base.iter().map(Vec::as_slice).collect::<Vec<_>>(), adapter.as_deref(), seed, threads)
        .map_err(|fault| CliError::usage(format!("the model's weights cannot be used: {fault}")))
}

/// A saved model with its adapter, for generating or merging.
pub(super) fn load_saved(saved: &Pretrained, threads: Option<u16>) -> Result<Transformer> {
    let mut spec = untrained_spec(saved.decoder.clone(), saved.adapter.as_ref().map(|(_, lora)| lora.clone()));
    let files = saved.fetch_into(&mut spec)?;
    load(&spec, &files, &[0; 32], threads)
}

/// The spec of a model outside a training. Its settings for training are the least that a spec may have.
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
