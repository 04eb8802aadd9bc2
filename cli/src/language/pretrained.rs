//! A model that somebody has saved, perhaps with an adapter. Opening it reads only its small files, so that whatever is wrong with
//! them is said before gigabytes are fetched.

use super::source::{ADAPTER_CONFIG, ADAPTER_WEIGHTS, Source};
use crate::error::{CliError, Result};
use matrixai_protocol::language::{BaseModel, Decoder, LanguageSpec, Lora, RANK_MAX};
use matrixai_texts::{
    adapter::{self, AdapterConfig},
    config::ModelConfig,
    tokenizer::{
        CONFIG, FolderTexts, GENERATION_CONFIG, ModelTokenizer, SPECIAL_TOKENS, TEMPLATE, TOKENIZER, TOKENIZER_CONFIG,
    },
};
use std::path::{Path, PathBuf};

/// The last two are not read here; some classes of `transformers` want them.
pub(super) const TOKENIZER_FILES: [&str; 6] =
    [TOKENIZER, TOKENIZER_CONFIG, SPECIAL_TOKENS, TEMPLATE, "vocab.json", "merges.txt"];

#[derive(Debug)]
pub(super) struct Pretrained {
    pub(super) base: Source,
    pub(super) decoder: Decoder,
    /// Its adapter, whose `start` is not known yet.
    pub(super) adapter: Option<(Source, Lora)>,
    /// Whether model or adapter ask for dropout.
    pub(super) dropout: bool,
    pub(super) texts: FolderTexts,
}

/// Where the files that a training starts from lie on this machine.
#[derive(Debug, Clone, Default)]
pub(crate) struct StartFiles {
    pub(super) base: Vec<PathBuf>,
    pub(super) adapter: Option<PathBuf>,
}

impl Pretrained {
    /// `model` may be an adapter's folder, and may be left out beside `adapter`: an adapter names its base model.
    pub(super) fn open(model: Option<&str>, revision: Option<&str>, adapter: Option<&Path>) -> Result<Self> {
        let is_adapter = |name: &&str| adapter.is_none() && Path::new(name).join(ADAPTER_CONFIG).is_file();
        let (model, adapter) =
            model.filter(is_adapter).map_or((model, adapter), |folder| (None, Some(Path::new(folder))));
        let adapter = adapter.map(saved_adapter).transpose()?;
        let base = match (model, &adapter) {
            (Some(name), _) => Source::open(name, revision)?,
            (None, Some((source, AdapterConfig { base: Some(name), revision: its, .. }))) => {
                Source::open(name, revision.or(its.as_deref()))
                    .map_err(|error| CliError { message: format!("the base model of {source}: {error}"), ..error })?
            }
            (None, _) => {
                return Err(CliError::usage("the adapter does not name its base model (`base_model_name_or_path`)"));
            }
        };
        if revision.is_some() && base.revision().is_none() {
            return Err(CliError::usage(format!("--revision is for a model at the hub, and {base} is a folder")));
        }
        let json = base.text(CONFIG)?.ok_or_else(|| base.wrong(CONFIG, "it is missing: this is no model's folder"))?;
        let ModelConfig { decoder, mut dropout } =
            ModelConfig::parse(&json).map_err(|fault| base.wrong(CONFIG, fault))?;

        let mut texts = FolderTexts::from([(CONFIG.to_owned(), json)]);
        // An adapter was trained with the tokenizer and the template that lie beside it.
        let words = match &adapter {
            Some((source, _)) if source.text(TOKENIZER)?.is_some() => source,
            _ => &base,
        };
        let settings = if words.text(GENERATION_CONFIG)?.is_some() { words } else { &base };
        for (source, name) in
            TOKENIZER_FILES.map(|name| (words, name)).into_iter().chain([(settings, GENERATION_CONFIG)])
        {
            texts.extend(source.text(name)?.map(|text| (name.to_owned(), text)));
        }
        let adapter = adapter.map(|(source, config)| -> Result<_> {
            dropout |= config.dropout;
            let targets = adapter::targets(decoder.family, &config.targets)
                .map_err(|fault| source.wrong(ADAPTER_CONFIG, fault))?;
            Ok((source, Lora { rank: config.rank, alpha_e12: config.alpha_e12, targets, start: None }))
        });
        Ok(Self { base, adapter: adapter.transpose()?, decoder, dropout, texts })
    }

    /// Its chat template sees the present time for as long as the tokenizer lives, so a training has one date.
    pub(super) fn tokenizer(&self) -> Result<ModelTokenizer> {
        let tokenizer =
            ModelTokenizer::new(&self.texts).map_err(|fault| CliError::usage(format!("{}: {fault}", self.base)))?;
        Ok(tokenizer.at_time(chrono::Local::now().naive_local()))
    }

    /// Fetches and hashes the weights, and enters them in the spec.
    pub(super) fn fetch_into(&self, spec: &mut LanguageSpec) -> Result<StartFiles> {
        let mut adapter = None;
        if let Some(((source, _), lora)) = self.adapter.as_ref().zip(spec.lora.as_mut()) {
            let start = source.tensors(ADAPTER_WEIGHTS)?;
            (lora.start, adapter) = (Some(start.file), Some(start.path));
        }
        let (files, base): (Vec<_>, _) = self.base.weights()?.into_iter().map(|local| (local.file, local.path)).unzip();
        spec.base = Some(BaseModel { hub: files.first().and_then(|file| self.base.public(file)), files });
        spec.validate().map_err(|error| CliError::usage(format!("{}: {error}", self.base)))?;
        Ok(StartFiles { base, adapter })
    }
}

fn saved_adapter(folder: &Path) -> Result<(Source, AdapterConfig)> {
    let source = Source::folder(folder)?;
    let json = source
        .text(ADAPTER_CONFIG)?
        .ok_or_else(|| source.wrong(ADAPTER_CONFIG, "it is missing: this is no adapter's folder"))?;
    let config = AdapterConfig::parse(&json).map_err(|fault| source.wrong(ADAPTER_CONFIG, fault))?;
    if !(1..=RANK_MAX).contains(&config.rank) {
        return Err(source.wrong(ADAPTER_CONFIG, format!("`r` is {}, and must be 1 to {RANK_MAX}", config.rank)));
    }
    Ok((source, config))
}
