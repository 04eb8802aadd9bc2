//! A pretrained model, optionally with a LoRA adapter. Opening it reads only its config and
//! tokenizer files, so that errors in them are reported before gigabytes of weights are downloaded.
//! A GGUF file holds all of these together, so opening one downloads it.

use super::{
    hyperparameters,
    options::LanguageOptions,
    source::{ADAPTER_CONFIG, ADAPTER_WEIGHTS, ModelSource, deferred_fingerprint, map_weights},
};
use crate::{
    Error, Notice, Result,
    catalog::{lookup::is_reference, model::ListedModel},
    training::InputReader,
};
use chrono::NaiveDateTime;
use matrixai_answers::ModelShape;
use matrixai_inference::{AdapterId, Model};
use matrixai_kernels::gpu::exact::ComputeDevice;
use matrixai_model::{
    gguf::{self, GgufMetadata},
    plan::Plan,
    weights,
};
use matrixai_protocol::{
    Hash,
    language::{BaseModel, Decoder, LanguageSpec, Lora, RANK_MAX},
};
use matrixai_texts::{
    PLAIN_TEMPLATE,
    adapter::{self, AdapterConfig},
    config::ModelConfig,
    gguf::text_files,
    tokenizer::{
        CONFIG, GENERATION_CONFIG, ModelTextFiles, ModelTokenizer, PROCESSOR_TEMPLATE,
        SPECIAL_TOKENS, TEMPLATE, TOKENIZER, TOKENIZER_CONFIG, TOOL_TEMPLATE,
        add_processor_template, add_tool_template, chat_templates,
    },
    unapplied,
};
use std::{
    fmt, io,
    path::{Path, PathBuf},
};

/// The names of the tokenizer files. MatrixAI does not read the last two, but some `transformers`
/// classes require them.
pub(super) const TOKENIZER_FILES: [&str; 6] =
    [TOKENIZER, TOKENIZER_CONFIG, SPECIAL_TOKENS, TEMPLATE, "vocab.json", "merges.txt"];

/// A saved model, in a local directory, a GGUF file or on the Hugging Face Hub, optionally with a
/// LoRA adapter.
#[derive(Debug)]
pub struct Pretrained {
    pub(crate) base: ModelSource,
    pub(crate) decoder: Decoder,
    /// The model's LoRA adapter. Its `start` file is not known until the weights are downloaded.
    pub(crate) adapter: Option<(ModelSource, Lora)>,
    /// Whether the model or the adapter is configured to use dropout.
    pub(super) dropout: bool,
    pub(crate) texts: ModelTextFiles,
    /// Whether a training leaves the weights of a public model on the Hub.
    pub(super) leaves_public_weights: bool,
    template_time: Option<NaiveDateTime>,
}

/// The local paths of a training job's initial weights.
#[derive(Debug, Clone, Default)]
pub(super) struct InitialWeightFiles {
    pub(super) base: Vec<PathBuf>,
    pub(super) adapter: Option<PathBuf>,
}

impl Pretrained {
    /// Opens a model. `model` may be an adapter's directory, and may be omitted if `adapter` is
    /// given, because an adapter names its base model. A GGUF file is named by its path, or on the
    /// Hub as `owner/repository/FILE.gguf`.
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
        base.check_revision(revision)?;
        let (ModelConfig { decoder, mut dropout }, mut texts) = match &base {
            ModelSource::Listing(listed) => listed_config(listed)?,
            ModelSource::Gguf(..) => gguf_config(&base, reader.leaves_public_weights)?,
            _ => saved_config(&base)?,
        };
        // An adapter was trained with the tokenizer and chat template in its own directory, so
        // those take precedence.
        let tokenizer_source = match &adapter {
            Some((source, _)) if source.text(TOKENIZER)?.is_some() => source,
            _ => &base,
        };
        if !std::ptr::eq(tokenizer_source, &base) {
            texts.retain(|name, _| !TOKENIZER_FILES.contains(&name.as_str()));
        }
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
        if chat_templates(&texts)[0].is_none()
            && let Some(json) = tokenizer_source.text(PROCESSOR_TEMPLATE)?
        {
            add_processor_template(&mut texts, &json)
                .map_err(|error| unusable(tokenizer_source, error))?;
        }
        if let Some(template) = tokenizer_source.text(TOOL_TEMPLATE)? {
            add_tool_template(&mut texts, &template)
                .map_err(|error| unusable(tokenizer_source, error))?;
        }
        if !texts.contains_key(TOKENIZER) {
            base.check_not_only_gguf()?;
        }
        let adapter = adapter.map(|(source, config)| {
            dropout |= config.dropout;
            lora_of(&source, &config, &decoder).map(|lora| (source, lora))
        });
        let InputReader { leaves_public_weights, template_time, .. } = *reader;
        let adapter = adapter.transpose()?;
        Ok(Self { base, adapter, decoder, dropout, texts, leaves_public_weights, template_time })
    }

    /// Returns the `catalog:` reference of the base model that [`open`](Self::open) would use for
    /// these arguments, if that is a listing.
    pub fn base_listing(
        model: Option<&str>,
        adapter: Option<&Path>,
        reader: &InputReader,
    ) -> Option<String> {
        let named = model.filter(|name| is_reference(name)).map(str::to_owned);
        named.or_else(|| {
            let (_, config) = saved_adapter(model.map(Path::new).or(adapter)?, reader).ok()?;
            config.base.filter(|name| is_reference(name))
        })
    }

    /// Builds the tokenizer. The date that its chat template sees is fixed now, so all examples of
    /// a training job use the same date.
    ///
    /// # Errors
    /// Fails if the tokenizer files are missing or unsupported.
    pub fn tokenizer(&self) -> Result<ModelTokenizer> {
        let tokenizer = ModelTokenizer::new(&self.texts)
            .map_err(|error| Error::usage(format!("{}: {error}", self.base)))?;
        Ok(tokenizer
            .for_decoder(&self.decoder)
            .at_time(self.template_time.unwrap_or_else(|| chrono::Local::now().naive_local())))
    }

    /// Tells the reader's observer about the settings in the model's files that generation does not
    /// apply.
    pub fn report_unapplied_settings(&self, reader: &InputReader) {
        let mut settings = unapplied::of_decoder(&self.texts);
        // Opening the model has already checked the header.
        if matches!(self.base, ModelSource::Gguf(..))
            && let Ok(files) = self.base.mapped_weights()
            && let Ok(metadata) = GgufMetadata::parse(files[0].bytes())
        {
            settings.extend(unapplied::of_gguf(&metadata));
        }
        report_unapplied(&settings, reader);
    }

    /// Whether the base model is a GGUF file, whose weights are usually quantised.
    pub(super) const fn is_gguf(&self) -> bool {
        matches!(self.base, ModelSource::Gguf(..))
    }

    /// Refuses a model that can only answer requests.
    ///
    /// # Errors
    /// Fails for a mixture of experts.
    pub fn check_trainable(&self) -> Result<()> {
        self.decoder.features.experts.map_or(Ok(()), |_| {
            let text = format!(
                "{} is a mixture of experts, which can be served but not trained or merged",
                self.base
            );
            Err(Error::usage(text).with_hint(": choose a dense model"))
        })
    }

    /// Returns the model's architecture.
    pub const fn decoder(&self) -> &Decoder {
        &self.decoder
    }

    /// Returns the base model's Hugging Face name, or the absolute path of its directory or GGUF
    /// file.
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
        hyperparameters::lora(options, &self.decoder, saved).map(drop)
    }

    /// Downloads the weights if necessary, and maps the model and its adapter into memory for
    /// inference. The files are not hashed, so a cached model opens at once.
    ///
    /// # Errors
    /// Fails if a weight file cannot be fetched or does not match the model's config.
    pub fn open_model(&self) -> Result<(Model, Option<AdapterId>)> {
        self.open_model_on(&ComputeDevice::Cpu)
    }

    /// Works like [`open_model`](Self::open_model), for any device.
    ///
    /// # Errors
    /// Also fails if the device fails or has too little memory.
    pub fn open_model_on(&self, device: &ComputeDevice) -> Result<(Model, Option<AdapterId>)> {
        let layers = 0..self.decoder.layers as usize;
        let mut model =
            Model::load_layers(device, &self.decoder, &self.base.mapped_weights()?, layers)
                .map_err(|error| unusable(&self.base, error))?;
        let adapter = self.adapter.as_ref();
        let adapter = adapter.map(|(source, lora)| add_adapter(&mut model, source, lora));
        Ok((model, adapter.transpose()?))
    }

    /// Adds the adapter in `directory` to the model that [`open_model`](Self::open_model) returned.
    /// The tokenizer and the chat template in that directory are not used, and the reader's observer
    /// is told if that template differs from the model's.
    ///
    /// # Errors
    /// Fails if the directory does not hold a LoRA adapter with this model's dimensions.
    pub fn add_adapter_to(
        &self,
        model: &mut Model,
        directory: &Path,
        reader: &InputReader,
    ) -> Result<AdapterId> {
        let (source, config) = saved_adapter(directory, reader)?;
        let mut texts = ModelTextFiles::new();
        for name in [TOKENIZER_CONFIG, TEMPLATE] {
            texts.extend(source.text(name)?.map(|text| (name.to_owned(), text)));
        }
        let ([own, _], [used, _]) = (chat_templates(&texts), chat_templates(&self.texts));
        if own.is_some_and(|own| own != used.as_deref().unwrap_or(PLAIN_TEMPLATE)) {
            let description = format!(
                "The chat template of {source} is not applied, because all adapters use that of \
                 {}. Serve the adapter with --model to use its own.",
                self.base
            );
            report_unapplied(&[description], reader);
        }
        add_adapter(model, &source, &lora_of(&source, &config, &self.decoder)?)
    }

    /// Returns a function that hashes the weights, adapter, config, tokenizer and chat template.
    /// The hash does not depend on where the files are. The function reads the whole model, so it
    /// should run in the background.
    ///
    /// # Errors
    /// Fails if a weight file cannot be fetched or opened.
    pub fn fingerprint(&self) -> Result<impl FnOnce() -> io::Result<Hash> + Send + use<>> {
        let (mut weights, mut texts) = (self.base.weight_paths()?, self.texts.clone());
        if let Some((source, lora)) = &self.adapter {
            weights.push(source.weight_path(ADAPTER_WEIGHTS)?);
            // The adapter's config names a path. Alpha is its only setting that the weights lack.
            texts.insert(ADAPTER_CONFIG.to_owned(), lora.alpha_e12.to_string());
        }
        deferred_fingerprint(weights, texts)
    }

    /// Downloads and hashes the weight files, unless they may stay on the Hub, and records them in
    /// `spec`.
    pub(super) fn fetch_into(&self, spec: &mut LanguageSpec) -> Result<InitialWeightFiles> {
        let mut adapter = None;
        if let Some(((source, _), lora)) = self.adapter.as_ref().zip(spec.lora.as_mut()) {
            let start = source.tensors(ADAPTER_WEIGHTS)?;
            (lora.start, adapter) = (Some(start.file), Some(start.path));
        }
        let mut base = Vec::new();
        let remote = if self.leaves_public_weights { self.base.remote_weights()? } else { None };
        spec.base = Some(if let ModelSource::Listing(listed) = &self.base {
            listed.pinned.weights.clone()
        } else if let Some(remote) = remote {
            remote
        } else {
            let files: Vec<_>;
            (files, base) = self.base.weights()?.into_iter().map(|of| (of.file, of.path)).unzip();
            BaseModel { hub: files.first().and_then(|file| self.base.public(file)), files }
        });
        spec.validate().map_err(|error| Error::usage(format!("{}: {error}", self.base)))?;
        Ok(InitialWeightFiles { base, adapter })
    }
}

/// Reads the `config.json` of a model directory, and returns it also as the first text file.
fn saved_config(base: &ModelSource) -> Result<(ModelConfig, ModelTextFiles)> {
    let Some(json) = base.text(CONFIG)? else {
        base.check_not_only_gguf()?;
        return Err(
            base.file_error(CONFIG, "the file is missing, so this is not a model directory")
        );
    };
    let config = ModelConfig::parse(&json).map_err(|fault| base.file_error(CONFIG, fault))?;
    Ok((config, ModelTextFiles::from([(CONFIG.to_owned(), json)])))
}

/// Returns the architecture and the tokenizer of a listed model that is to carry an adapter.
fn listed_config(listed: &ListedModel) -> Result<(ModelConfig, ModelTextFiles)> {
    listed.check_allows_training()?;
    let ModelShape::Decoder(decoder) = listed.pinned.shape.clone() else {
        return Err(Error::usage("an embedding model cannot have an adapter"));
    };
    // These files are saved with the adapter, so the seller must not choose their names.
    let config = listed.texts.get(CONFIG).map(|json| (CONFIG.to_owned(), json.clone()));
    Ok((ModelConfig { decoder, dropout: false }, config.into_iter().collect()))
}

/// Reads the architecture and the tokenizer from the header of a GGUF file.
fn gguf_config(base: &ModelSource, may_stay_remote: bool) -> Result<(ModelConfig, ModelTextFiles)> {
    let header = if may_stay_remote { base.remote_header()? } else { None };
    let find = if header.is_some() { weights::find_in_headers } else { weights::find };
    let files = header.map_or_else(|| base.mapped_weights(), |header| Ok(vec![header]))?;
    let invalid = |error| unusable(base, error);
    let decoder = gguf::decoder_of_parts(&files).map_err(invalid)?;
    // The tensors are checked here, so that a job is not submitted with a file that workers refuse.
    let plan = Plan::new(&decoder, None);
    find(&plan, 0..plan.base_tensors, &files).map_err(invalid)?;
    let metadata = GgufMetadata::parse(files[0].bytes()).map_err(invalid)?;
    let texts = text_files(&metadata, decoder.vocabulary).map_err(|error| unusable(base, error))?;
    Ok((ModelConfig { decoder, dropout: false }, texts))
}

/// Tells the reader's observer about settings that are not applied, given their descriptions.
pub(crate) fn report_unapplied(settings: &[impl ToString], reader: &InputReader) {
    for description in settings.iter().map(ToString::to_string) {
        reader.observer.notice(Notice::SettingsNotApplied { description });
    }
}

fn unusable(source: &ModelSource, reason: impl fmt::Display) -> Error {
    Error::usage(format!("{source}: {reason}"))
}

fn lora_of(source: &ModelSource, config: &AdapterConfig, decoder: &Decoder) -> Result<Lora> {
    let mut modules = config.targets.clone();
    // A list of targets may also name modules that only a multimodal model's towers have.
    if modules.is_empty() || decoder.is_extended() {
        let file = map_weights(&source.weight_path(ADAPTER_WEIGHTS)?)?;
        let tensors =
            weights::tensors(&file).map_err(|error| source.file_error(ADAPTER_WEIGHTS, error))?;
        modules = adapter::modules_of_tensors(tensors.iter().map(|tensor| tensor.name.as_str()));
        if modules.is_empty() {
            return Err(source.file_error(ADAPTER_WEIGHTS, "the file has no LoRA weights"));
        }
    }
    let targets = adapter::targets(decoder, &modules);
    let is_adaptable = |all: &Vec<_>| all.iter().all(|target| decoder.is_adaptable(*target));
    if decoder.features.experts.is_some() && !targets.as_ref().is_ok_and(is_adaptable) {
        let mut allowed = decoder.projections();
        allowed.retain(|projection| decoder.is_adaptable(*projection));
        let mut names = adapter::names(decoder, &allowed);
        let last = names.pop().unwrap_or_default();
        let reason = format!(
            "with a mixture of experts, `target_modules` may name only {} and {last}",
            names.join(", ")
        );
        return Err(source.file_error(ADAPTER_CONFIG, reason));
    }
    let targets = targets.map_err(|fault| source.file_error(ADAPTER_CONFIG, fault))?;
    Ok(Lora { rank: config.rank, alpha_e12: config.alpha_e12, targets, start: None })
}

fn add_adapter(model: &mut Model, source: &ModelSource, lora: &Lora) -> Result<AdapterId> {
    let file = map_weights(&source.weight_path(ADAPTER_WEIGHTS)?)?;
    model.add_adapter(lora, &file).map_err(|error| source.file_error(ADAPTER_WEIGHTS, error))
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

#[cfg(test)]
mod tests;
