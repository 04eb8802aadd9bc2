//! Loads the models that `serve` and a gateway run on this machine, and chooses their names and the engine's limits.

use super::{memory, resources};
use crate::{args::ServedModelArgs, inputs};
use indicatif::HumanBytes;
use matrixai_client::{
    Error, Result,
    embedding::PretrainedEncoder,
    training::{InputReader, language::Pretrained},
};
use matrixai_devices::DeviceChoice;
use matrixai_gateway::ModelOptions;
use matrixai_inference::{EngineLimits, InferenceEngine};
use matrixai_kernels::exact::PAGE_TOKENS;
use matrixai_protocol::{
    Hash,
    language::{Decoder, SEQUENCE_MAX},
    sha256,
};
use matrixai_server::{Fingerprint, ServedAdapter, ServedModel};
use matrixai_texts::adapter::AdapterConfig;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The default size of the KV cache, unless one full context needs more. Cached prefixes fill the
/// whole budget in time, so the default is not simply all free memory.
const DEFAULT_KV_CACHE_BYTES: u64 = 2 << 30;

pub(crate) struct ServedModels {
    pub(crate) models: Vec<ServedModel>,
    /// The names by which requests select the models and their adapters.
    pub(crate) names: Vec<String>,
    /// The context length, unless only embeddings are served, and the size of the KV cache if it is
    /// on this machine.
    pub(crate) context: Option<usize>,
    pub(crate) kv_cache_bytes: Option<u64>,
}

/// The hashes of the files that a model's options name.
pub(crate) struct ModelHashes {
    /// The hash from which the model's `system_fingerprint` is derived.
    pub(crate) model: Hash,
    /// The hash that also covers the further adapters. Without any, it equals `model`.
    pub(crate) with_adapters: Hash,
}

impl ServedModelArgs {
    /// Returns the options with the names that were left out, which are derived from the sources.
    pub(crate) fn options(&self) -> ModelOptions {
        ModelOptions {
            name: self.name.clone().unwrap_or_else(|| default_name(Path::new(&self.model))),
            model: self.model.clone(),
            revision: self.revision.clone(),
            adapters: self
                .adapters
                .iter()
                .map(|of| named_adapter(of.name.as_deref(), &of.directory))
                .collect(),
            context: self.context,
            kv_cache_mib: self.kv_cache_mib,
            batch: self.batch,
            threads: self.threads,
            device: self.device.map(|device| device.to_string()),
        }
    }
}

impl ServedModels {
    pub(crate) fn load(args: &ModelOptions, embedding_model: Option<&str>) -> Result<Self> {
        let reader = inputs::reader();
        let mut served =
            Self { models: Vec::new(), names: Vec::new(), context: None, kv_cache_bytes: None };
        args.names().into_iter().try_for_each(|name| served.add_name(name))?;
        // The embedding model is opened first, so that a mistake in its name is reported before the
        // language model is downloaded.
        let embedding = embedding_model.map(|model| {
            let name = default_name(Path::new(model));
            served.add_name(name.clone())?;
            let encoder = PretrainedEncoder::open(model, None, &reader)?.ok_or_else(|| {
                Error::usage(format!(
                    "--embedding-model: {model} is not an embedding model or a reranker, such as \
                     sentence-transformers/all-MiniLM-L6-v2"
                ))
            })?;
            load_encoder(name, &encoder, args)
        });
        let embedding = embedding.transpose()?;
        match PretrainedEncoder::open(&args.model, args.revision.as_deref(), &reader)? {
            Some(_) if !args.adapters.is_empty() => {
                return Err(Error::usage(format!(
                    "--adapter needs a language model, but {} is an embedding model",
                    args.model
                )));
            }
            Some(encoder) => served.models.push(load_encoder(args.name.clone(), &encoder, args)?),
            None => {
                let (model, limits) = load_decoder(args, &reader)?;
                served.models.push(model);
                (served.context, served.kv_cache_bytes) =
                    (Some(limits.context), Some(limits.kv_cache_bytes));
            }
        }
        served.models.extend(embedding);
        Ok(served)
    }

    fn add_name(&mut self, name: String) -> Result<()> {
        if self.names.contains(&name) {
            return Err(Error::usage(format!(
                "two models are named {name:?}: rename one with --name or --adapter NAME=DIRECTORY"
            )));
        }
        self.names.push(name);
        Ok(())
    }
}

/// Hashes a model's files without loading it. The call blocks while it reads all weights.
pub(crate) fn hash_files(options: &ModelOptions) -> Result<ModelHashes> {
    let (name, revision) = (options.model.as_str(), options.revision.as_deref());
    let reader = InputReader::new("");
    let fingerprint: Fingerprint = match PretrainedEncoder::open(name, revision, &reader)? {
        Some(encoder) => Box::new(encoder.fingerprint()?),
        None => Box::new(Pretrained::open(Some(name), revision, None, &reader)?.fingerprint()?),
    };
    let model = fingerprint().map_err(|error| Error::local(&format!("read {name}"), error))?;
    let mut with_adapters = model;
    for (_, directory) in &options.adapters {
        let adapter = hash_adapter(directory)
            .map_err(|error| Error::local(&format!("read {}", directory.display()), error))?;
        with_adapters = sha256(&[&with_adapters, &adapter]);
    }
    Ok(ModelHashes { model, with_adapters })
}

fn device_of(args: &ModelOptions) -> Result<Option<DeviceChoice>> {
    args.device.as_deref().map(str::parse).transpose().map_err(Error::usage)
}

/// Returns an adapter's directory with its name, which by default is that of the directory.
pub(crate) fn named_adapter(name: Option<&str>, directory: &Path) -> (String, PathBuf) {
    (name.map_or_else(|| default_name(directory), str::to_owned), directory.to_owned())
}

/// Returns a Hugging Face name unchanged, and the last component of a local path, so that clients
/// do not learn this machine's directories.
pub(crate) fn default_name(source: &Path) -> String {
    let Ok(canonical) = source.canonicalize() else { return source.display().to_string() };
    // A symbolic link keeps its own name. Only a path such as `.` has none.
    let name = source.file_name().or(canonical.file_name()).unwrap_or(source.as_os_str());
    let name = name.to_string_lossy();
    matrixai_model::gguf::model_name(&name).to_owned()
}

fn load_encoder(
    name: String,
    saved: &PretrainedEncoder,
    args: &ModelOptions,
) -> Result<ServedModel> {
    Ok(ServedModel::Encoder {
        name,
        tokenizer: saved.tokenizer()?,
        encoder: resources::on_device(device_of(args)?, |device| saved.load_on(device))?,
        thread_pool: resources::thread_pool(args.threads),
        fingerprint: Box::new(saved.fingerprint()?),
    })
}

fn load_decoder(args: &ModelOptions, reader: &InputReader) -> Result<(ServedModel, EngineLimits)> {
    let saved = Pretrained::open(Some(&args.model), args.revision.as_deref(), None, reader)?;
    let tokenizer = saved.tokenizer()?;
    saved.report_unapplied_settings(reader);
    let weight_bytes = resources::check_weights_fit(&saved)?;
    // A value of zero means that the operating system does not report free memory.
    let spare_bytes = match matrixai_platform::memory::free_bytes() {
        0 => u64::MAX,
        free => free.saturating_sub(weight_bytes),
    };
    let kv_cache_bytes = args.kv_cache_mib.map(|mib| mib.saturating_mul(1 << 20));
    let (context, kv_cache_bytes) =
        cache_limits(saved.decoder(), args.context, kv_cache_bytes, spare_bytes)?;
    memory::check_memory(
        weight_bytes.saturating_add(kv_cache_bytes),
        "lower --kv-cache or --context",
    )?;
    let limits = EngineLimits {
        context,
        kv_cache_bytes,
        batch_sequences: args.batch.into(),
        batch_tokens: resources::BATCH_TOKENS,
        reuses_prefixes: true,
    };

    let (engine, default_adapter, adapters) = resources::on_device(device_of(args)?, |device| {
        let (mut model, default_adapter) = saved.open_model_on(device)?;
        let mut adapters = Vec::new();
        for (name, directory) in &args.adapters {
            let id = saved.add_adapter_to(&mut model, directory, reader)?;
            let hash = hash_adapter(directory)
                .map_err(|error| Error::local(&format!("read {}", directory.display()), error))?;
            adapters.push(ServedAdapter { name: name.clone(), id: Some(id), hash });
        }
        let engine = InferenceEngine::new(model, resources::thread_pool(args.threads), limits)
            .map_err(|error| Error::usage(error.to_string()))?;
        Ok((engine, default_adapter, adapters))
    })?;
    let limits = *engine.limits();
    let (name, fingerprint) = (args.name.clone(), Box::new(saved.fingerprint()?));
    let model =
        ServedModel::Decoder { name, engine, tokenizer, default_adapter, adapters, fingerprint };
    Ok((model, limits))
}

/// Hashes an adapter's weights and its alpha, which is the only setting that the weights lack. The
/// rest of its config is left out, because it names a path.
fn hash_adapter(directory: &Path) -> io::Result<Hash> {
    let config = fs::read_to_string(directory.join("adapter_config.json"))?;
    let config = AdapterConfig::parse(&config).map_err(io::Error::other)?;
    let weights = fs::read(directory.join("adapter_model.safetensors"))?;
    Ok(sha256(&[&config.alpha_e12.to_le_bytes(), &weights]))
}

/// Chooses the context length and the size of the KV cache, given the options and the memory that
/// is free beside the weights. The cache always holds at least one full context.
fn cache_limits(
    decoder: &Decoder,
    context: Option<u32>,
    kv_cache_bytes: Option<u64>,
    spare_bytes: u64,
) -> Result<(usize, u64)> {
    if let Some(context) = context.filter(|context| *context > decoder.positions) {
        return Err(Error::usage(format!(
            "--context is {context}, but the model's context length is {}",
            decoder.positions
        )));
    }
    let bytes_of = |tokens| matrixai_inference::kv_cache_bytes(decoder, tokens);
    let wanted = context.unwrap_or(decoder.positions.min(SEQUENCE_MAX)) as usize;
    // A default context shrinks to what the cache holds, and a given one does not.
    let required = if context.is_some() { wanted } else { wanted.min(PAGE_TOKENS) };
    let budget = kv_cache_bytes.unwrap_or_else(|| {
        DEFAULT_KV_CACHE_BYTES.max(bytes_of(wanted)).min(spare_bytes / 2).max(bytes_of(required))
    });
    if budget < bytes_of(required) {
        return Err(Error::usage(format!(
            "--kv-cache is {}, but a context of {required} tokens needs {}",
            HumanBytes(budget),
            HumanBytes(bytes_of(required))
        )));
    }
    // The size of the first page includes the recurrent states, if the model has any.
    let page_bytes = bytes_of(2 * PAGE_TOKENS) - bytes_of(PAGE_TOKENS);
    let further_pages = budget.saturating_sub(bytes_of(PAGE_TOKENS)) / page_bytes.max(1);
    let capacity = further_pages.saturating_add(1).saturating_mul(PAGE_TOKENS as u64);
    Ok((capacity.min(wanted as u64) as usize, budget))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_texts::scratch::{self, ModelSizeOptions};

    #[test]
    fn the_kv_cache_holds_at_least_one_context() {
        let decoder = scratch::decoder(ModelSizeOptions::default(), 1_000, 300, 4_096).unwrap();
        let bytes_of = |tokens| matrixai_inference::kv_cache_bytes(&decoder, tokens);
        let limits = |context, budget, spare| cache_limits(&decoder, context, budget, spare);
        assert_eq!(limits(None, None, u64::MAX).unwrap(), (4_096, DEFAULT_KV_CACHE_BYTES));
        assert_eq!(limits(Some(100), None, u64::MAX).unwrap().0, 100);

        let small = bytes_of(1_024);
        assert_eq!(limits(None, None, 2 * small).unwrap(), (1_024, small));
        assert_eq!(limits(None, Some(small), u64::MAX).unwrap(), (1_024, small));
        assert_eq!(limits(Some(2_048), None, small).unwrap(), (2_048, bytes_of(2_048)));
        for (context, budget, reason) in [
            (Some(2_048), Some(small), "a context of 2048 tokens needs"),
            (None, Some(0), "--kv-cache is 0 B"),
            (Some(4_097), None, "context length is 4096"),
        ] {
            let error = limits(context, budget, u64::MAX).unwrap_err();
            assert!(error.message().contains(reason), "{error}");
        }
    }

    #[test]
    fn a_local_model_is_named_without_its_parent_directories() {
        let home = tempfile::tempdir().unwrap();
        let (directory, file) = (home.path().join("v1.5"), home.path().join("smol-Q8_0.gguf"));
        fs::create_dir_all(directory.join("inner")).unwrap();
        fs::write(&file, "").unwrap();
        assert_eq!(default_name(&directory), "v1.5");
        assert_eq!(default_name(&directory.join("inner/..")), "v1.5");
        assert_eq!(default_name(&file), "smol-Q8_0");
        assert_eq!(default_name(Path::new("owner/model")), "owner/model");
    }
}
