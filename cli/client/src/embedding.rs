//! Opens a pretrained embedding model or reranker, such as `sentence-transformers/all-MiniLM-L6-v2`.

use crate::{
    Error, Result,
    training::{
        InputReader,
        language::{
            report_unapplied,
            source::{ADAPTER_CONFIG, ModelSource, deferred_fingerprint},
        },
    },
};
use matrixai_inference::Encoder;
use matrixai_kernels::gpu::exact::ComputeDevice;
use matrixai_model::encoder::EncoderConfig;
use matrixai_protocol::Hash;
use matrixai_texts::{
    encoder::{self, ENCODE_CONFIG, EncoderTokenizer, MODULES, SENTENCE_CONFIG},
    tokenizer::{CONFIG, ModelTextFiles, TOKENIZER, TOKENIZER_CONFIG},
    unapplied,
};
use std::{fmt, io};

/// An embedding model in a local directory or on the Hugging Face Hub. Opening it reads only its
/// config and tokenizer files.
#[derive(Debug)]
pub struct PretrainedEncoder {
    pub(crate) source: ModelSource,
    config: EncoderConfig,
    pub(crate) texts: ModelTextFiles,
}

impl PretrainedEncoder {
    /// Opens a model, or returns `None` if it is not a supported encoder. The network is not used for a
    /// GGUF file, or for a model whose cached config shows that it is not an encoder. The reader's
    /// observer is told about the encoder's settings that are not applied.
    ///
    /// # Errors
    /// Fails if the model cannot be found, or if it is an encoder with unsupported settings.
    pub fn open(name: &str, revision: Option<&str>, reader: &InputReader) -> Result<Option<Self>> {
        if ModelSource::names_gguf(name, reader)
            || ModelSource::cached_config(name, revision, reader)
                .is_some_and(|config| !encoder::is_encoder(&config))
        {
            return Ok(None);
        }
        let source = ModelSource::open(name, revision, reader)?;
        let Some(json) = source.text(CONFIG)?.filter(|json| encoder::is_encoder(json)) else {
            return Ok(None);
        };
        source.check_revision(revision)?;
        let mut texts = ModelTextFiles::from([(CONFIG.to_owned(), json)]);
        for name in [TOKENIZER, TOKENIZER_CONFIG, MODULES, SENTENCE_CONFIG] {
            texts.extend(source.text(name)?.map(|text| (name.to_owned(), text)));
        }
        let invalid = |error| unusable(&source, error);
        if let Some(name) = encoder::pooling_file(&texts).map_err(invalid)? {
            texts.extend(source.text(&name)?.map(|text| (name, text)));
        }
        if let Some(json) = source.text(ENCODE_CONFIG)? {
            encoder::add_encode_config(&mut texts, json).map_err(invalid)?;
        }
        let config = encoder::encoder_config(&texts).map_err(invalid)?;
        report_unapplied(&unapplied::of_encoder(&texts), reader);
        if source.text(ADAPTER_CONFIG)?.is_some() {
            let description = format!(
                "The adapter in {source}/{ADAPTER_CONFIG} is not applied, because an embedding \
                 model cannot have one. Merge it into the weights with `peft`."
            );
            report_unapplied(&[description], reader);
        }
        Ok(Some(Self { source, config, texts }))
    }

    /// Returns the model's Hugging Face name, or the absolute path of its directory.
    pub fn name(&self) -> String {
        self.source.to_string()
    }

    /// Returns the model's dimensions and pooling.
    pub const fn config(&self) -> &EncoderConfig {
        &self.config
    }

    /// Downloads the weights if necessary, and maps them into memory.
    ///
    /// # Errors
    /// Fails if a weight file cannot be fetched or does not match the model's config.
    pub fn load(&self) -> Result<Encoder> {
        self.load_on(&ComputeDevice::Cpu)
    }

    /// Works like [`load`](Self::load), for any device.
    ///
    /// # Errors
    /// Also fails if the device fails or has too little memory.
    pub fn load_on(&self, device: &ComputeDevice) -> Result<Encoder> {
        Encoder::on_device(device, &self.config, &self.source.mapped_weights()?)
            .map_err(|error| unusable(&self.source, error))
    }

    /// Builds the tokenizer.
    ///
    /// # Errors
    /// Fails if the tokenizer files are missing or unsupported.
    pub fn tokenizer(&self) -> Result<EncoderTokenizer> {
        EncoderTokenizer::new(&self.texts).map_err(|error| unusable(&self.source, error))
    }

    /// Returns a function that hashes the weights, the config files and the tokenizer. That
    /// function reads the whole model, so it should run in the background.
    ///
    /// # Errors
    /// Fails if a weight file cannot be fetched or opened.
    pub fn fingerprint(&self) -> Result<impl FnOnce() -> io::Result<Hash> + Send + use<>> {
        deferred_fingerprint(self.source.weight_paths()?, self.texts.clone())
    }
}

fn unusable(source: &ModelSource, reason: impl fmt::Display) -> Error {
    Error::usage(format!("{source}: {reason}"))
}
