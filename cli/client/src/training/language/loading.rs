//! Loads a model for training on this machine. Its weight files are mapped into memory.

use super::{
    preparation::LanguageJob,
    pretrained::{InitialWeightFiles, Pretrained},
};
use crate::{Error, Result};
use matrixai_language::transformer::Transformer;
use matrixai_model::WeightFile;
use matrixai_protocol::{Hash, language::LanguageSpec};
use std::path::PathBuf;

impl LanguageJob {
    /// Loads the job's initial model, for training on this machine. `seed` initialises the weights
    /// that no file provides, and `threads` defaults to one per CPU core.
    ///
    /// # Errors
    /// Fails if a weight file cannot be read or does not match the model's config.
    pub fn load_model(&self, seed: &Hash, threads: Option<u16>) -> Result<Transformer> {
        if self.lacks_weights() {
            return Err(Error::usage("the job was prepared without the base model's weights"));
        }
        load(self.language(), &self.initial_weights, seed, threads)
    }

    /// Reads the file of the adapter from which the job continues, if it has one.
    ///
    /// The result is a copy in memory, because the training may replace the file, and Windows cannot
    /// replace a mapped one.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn initial_adapter(&self) -> Result<Option<WeightFile>> {
        let mapped = self.initial_weights.adapter.as_deref().map(super::source::map_weights);
        Ok(mapped.transpose()?.map(|file| WeightFile::from(file.bytes().to_vec())))
    }
}

impl Pretrained {
    /// Downloads the weights if necessary, and loads the model with its adapter. `threads` defaults
    /// to one per CPU core.
    ///
    /// # Errors
    /// Fails if a weight file cannot be fetched or does not match the model's config.
    pub fn load(&self, threads: Option<u16>) -> Result<Transformer> {
        let mut spec = LanguageSpec::untrained(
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
    let map = |path: &PathBuf| {
        WeightFile::map(path)
            .map_err(|error| Error::local(&format!("read {}", path.display()), error))
    };
    let base = files.base.iter().map(map).collect::<Result<Vec<_>>>()?;
    let adapter = files.adapter.as_ref().map(map).transpose()?;
    let threads = threads
        .map_or_else(|| std::thread::available_parallelism().map_or(1, usize::from), usize::from);
    Transformer::from_files(spec, &base, adapter.as_ref(), seed, threads)
        .map_err(|error| Error::usage(format!("the model's weights cannot be used: {error}")))
}
