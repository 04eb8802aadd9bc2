//! A pretrained model, optionally with a LoRA adapter. Opening it reads only its config and
//! tokenizer files, so that errors in them are reported before gigabytes of weights are downloaded.

use super::{
    hyperparameters,
    metadata::ModelMetadata,
    options::LanguageOptions,
    source::{ADAPTER_CONFIG, ADAPTER_WEIGHTS, ModelSource},
};
use crate::{Error, Result, training::InputReader};
use matrixai_protocol::language::{BaseModel, Decoder, LanguageSpec, Lora, RANK_MAX};
use matrixai_texts::{
    adapter::{self, AdapterConfig},
    config::ModelConfig,
    tokenizer::{
        CONFIG, GENERATION_CONFIG, ModelTextFiles, ModelTokenizer, SPECIAL_TOKENS, TEMPLATE,
        TOKENIZER, TOKENIZER_CONFIG,
    },
};
use std::path::{Path, PathBuf};

/// The names of the tokenizer files. MatrixAI does not read the last two, but some `transformers`
/// classes require them.
pub(super) const TOKENIZER_FILES: [&str; 6] =
    [TOKENIZER, TOKENIZER_CONFIG, SPECIAL_TOKENS, TEMPLATE, "vocab.json", "merges.txt"];

/// A saved model, in a local directory or on the Hugging Face Hub, optionally with a LoRA adapter.
#[derive(Debug)]
pub struct Pretrained {
    pub(super) base: ModelSource,
    pub(super) decoder: Decoder,
    /// The model's LoRA adapter. Its `start` file is not known until the weights are downloaded.
    pub(super) adapter: Option<(ModelSource, Lora)>,
    /// Whether the model or the adapter is configured to use dropout.
    pub(super) dropout: bool,
    pub(super) texts: ModelTextFiles,
}

/// The local paths of a training job's initial weights.
#[derive(Debug, Clone, Default)]
pub(super) struct InitialWeightFiles {
    pub(super) base: Vec<PathBuf>,
    pub(super) adapter: Option<PathBuf>,
}

impl Pretrained {
    /// Opens a model. `model` may be an adapter's directory, and may be omitted if `adapter` is
    /// given, because an adapter names its base model.
    ///
    /// # Errors
    /// Fails if the model cannot be found, or if its config describes an unsupported model.
    pub fn open(
        model: Option<&str>,
        revision: Option<&str>,
        adapter: Option<&Path>,
        reader: &InputReader,
    ) -> Result<Self> {
        let is_adapter =
            |name: &&str| adapter.is_none() && reader.resolve(name).join(ADAPTER_CONFIG).is_file();
        let (model, adapter) = model
            .filter(is_adapter)
            .map_or((model, adapter), |directory| (None, Some(Path::new(directory))));
        let adapter = adapter.map(|directory| saved_adapter(directory, reader)).transpose()?;
        let base = match (model, &adapter) {
            (Some(name), _) => ModelSource::open(name, revision, reader)?,
            (
                None,
                Some((source, AdapterConfig { base: Some(name), revision: adapter_revision, .. })),
            ) => ModelSource::open(name, revision.or(adapter_revision.as_deref()), reader)
                .map_err(|error| error.context(format_args!("the base model of {source}")))?,
            (None, _) => {
                return Err(Error::usage(
                    "the adapter does not name its base model (`base_model_name_or_path`)",
                ));
            }
        };
        if revision.is_some() && base.revision().is_none() {
            return Err(Error::usage(format!(
                "--revision applies only to models on the Hugging Face Hub, but {base} is a local \
                 directory"
            )));
        }
        let json = base.text(CONFIG)?.ok_or_else(|| {
            base.file_error(CONFIG, "the file is missing, so this is not a model directory")
        })?;
        let ModelConfig { decoder, mut dropout } =
            ModelConfig::parse(&json).map_err(|fault| base.file_error(CONFIG, fault))?;

        let mut texts = ModelTextFiles::from([(CONFIG.to_owned(), json)]);
        // An adapter was trained with the tokenizer and chat template in its own directory, so
        // those take precedence.
        let tokenizer_source = match &adapter {
            Some((source, _)) if source.text(TOKENIZER)?.is_some() => source,
            _ => &base,
        };
        let settings = if tokenizer_source.text(GENERATION_CONFIG)?.is_some() {
            tokenizer_source
        } else {
            &base
        };
        for (source, name) in TOKENIZER_FILES
            .map(|name| (tokenizer_source, name))
            .into_iter()
            .chain([(settings, GENERATION_CONFIG)])
        {
            texts.extend(source.text(name)?.map(|text| (name.to_owned(), text)));
        }
        let adapter = adapter.map(|(source, config)| -> Result<_> {
            dropout |= config.dropout;
            let targets = adapter::targets(decoder.family, &config.targets)
                .map_err(|fault| source.file_error(ADAPTER_CONFIG, fault))?;
            Ok((
                source,
                Lora { rank: config.rank, alpha_e12: config.alpha_e12, targets, start: None },
            ))
        });
        Ok(Self { base, adapter: adapter.transpose()?, decoder, dropout, texts })
    }

    /// Builds the tokenizer. The date that its chat template sees is fixed now, so all examples of
    /// a training job use the same date.
    ///
    /// # Errors
    /// Fails if the tokenizer files are missing or unsupported.
    pub fn tokenizer(&self) -> Result<ModelTokenizer> {
        let tokenizer = ModelTokenizer::new(&self.texts)
            .map_err(|error| Error::usage(format!("{}: {error}", self.base)))?;
        Ok(tokenizer.at_time(chrono::Local::now().naive_local()))
    }

    /// Returns the model's architecture.
    pub const fn decoder(&self) -> &Decoder {
        &self.decoder
    }

    /// Returns the base model's Hugging Face name, or the absolute path of its directory.
    pub fn name(&self) -> String {
        self.base.to_string()
    }

    /// Returns the absolute path of the adapter's directory, if the model has an adapter.
    pub fn adapter_name(&self) -> Option<String> {
        self.adapter.as_ref().map(|(source, _)| source.to_string())
    }

    /// Checks the LoRA options against the model's adapter.
    ///
    /// # Errors
    /// Fails if the method, rank, alpha or targets contradict the adapter.
    pub fn check_adapter(&self, options: &LanguageOptions) -> Result<()> {
        let saved = self.adapter.as_ref().map(|(_, lora)| lora);
        hyperparameters::lora(options, self.decoder.family, saved).map(drop)
    }

    /// Returns the metadata for saving the model with its adapter merged into the weights.
    ///
    /// # Errors
    /// Fails if the config or the tokenizer files are invalid.
    pub fn merged_metadata(&self) -> Result<ModelMetadata> {
        let mut texts = self.texts.clone();
        if texts.contains_key(TOKENIZER) {
            self.tokenizer()?.save_eos_ids(&mut texts);
        }
        ModelMetadata::new(texts, None)
    }

    /// Downloads and hashes the weight files, and records them in `spec`.
    pub(super) fn fetch_into(&self, spec: &mut LanguageSpec) -> Result<InitialWeightFiles> {
        let mut adapter = None;
        if let Some(((source, _), lora)) = self.adapter.as_ref().zip(spec.lora.as_mut()) {
            let start = source.tensors(ADAPTER_WEIGHTS)?;
            (lora.start, adapter) = (Some(start.file), Some(start.path));
        }
        let (files, base): (Vec<_>, _) =
            self.base.weights()?.into_iter().map(|local| (local.file, local.path)).unzip();
        spec.base =
            Some(BaseModel { hub: files.first().and_then(|file| self.base.public(file)), files });
        spec.validate().map_err(|error| Error::usage(format!("{}: {error}", self.base)))?;
        Ok(InitialWeightFiles { base, adapter })
    }
}

fn saved_adapter(directory: &Path, reader: &InputReader) -> Result<(ModelSource, AdapterConfig)> {
    let source = ModelSource::directory(directory, reader)?;
    let json = source.text(ADAPTER_CONFIG)?.ok_or_else(|| {
        source
            .file_error(ADAPTER_CONFIG, "the file is missing, so this is not an adapter directory")
    })?;
    let config =
        AdapterConfig::parse(&json).map_err(|error| source.file_error(ADAPTER_CONFIG, error))?;
    if !(1..=RANK_MAX).contains(&config.rank) {
        return Err(source.file_error(
            ADAPTER_CONFIG,
            format!("`r` is {}, and must be 1 to {RANK_MAX}", config.rank),
        ));
    }
    Ok((source, config))
}
