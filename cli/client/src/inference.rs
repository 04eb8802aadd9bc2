//! A saved model as the subject of an inference job: its description by hashes, its pieces, and the
//! upload of the files that machines cannot get from a hub.

mod job_file;
mod origin;

pub use job_file::{InferenceFile, InferenceOptions, InferenceOrder};
pub use origin::ModelOrigin;

use crate::{
    Client, Error, Result, Signer,
    catalog::{lookup::is_reference, model::ListedModel},
    embedding::PretrainedEncoder,
    format,
    training::{
        InputReader,
        language::{
            Pretrained, report_unapplied,
            source::{
                ADAPTER_CONFIG, ADAPTER_WEIGHTS, LocalFile, ModelSource, fingerprint_of,
                map_weights,
            },
        },
    },
    transfer::{Readers, Uploader},
    v1,
};
use matrixai_answers::{ModelShape, PinnedModel, TEXTS_BYTES_MAX, is_needed_by};
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::{WeightFile, pieces, plan::Plan, weights};
use matrixai_protocol::{
    Hash, MODEL_BYTES_MAX,
    language::{BaseModel, LanguageSpec, Lora, ModelFile},
    sha256,
    spec::EXTENDED_MODELS_RULES_VERSION,
};
use matrixai_texts::{tokenizer::ModelTextFiles, unapplied};
use std::sync::Arc;

/// A language model or an embedding model whose files are on this machine and have been hashed.
#[derive(Debug)]
pub struct InferenceSource {
    shape: ModelShape,
    base: BaseModel,
    weights: Vec<LocalFile>,
    adapter: Option<(Lora, LocalFile)>,
    /// The tokenizer, the chat template and the configuration, as one JSON object.
    texts: Vec<u8>,
    /// The base model if it is sold by use, in which case its weights are not on this machine.
    listed: Option<Arc<ListedModel>>,
}

impl InferenceSource {
    /// Opens a model's or an adapter's directory, a GGUF file, a model on the Hugging Face Hub or the
    /// reader's listed model. The call blocks while it downloads and hashes the weights.
    ///
    /// # Errors
    /// Fails if the model cannot be found or is not supported.
    pub fn open(name: &str, revision: Option<&str>, reader: &InputReader) -> Result<Self> {
        if let Some(listed) = reader.listed.as_ref().filter(|_| is_reference(name)) {
            ModelSource::open(name, None, reader)?.check_revision(revision)?;
            let settings = match listed.pinned.shape {
                ModelShape::Decoder(_) => unapplied::of_decoder(&listed.texts),
                ModelShape::Encoder(_) => unapplied::of_encoder(&listed.texts),
            };
            report_unapplied(&settings, reader);
            return Ok(Self::listed(listed));
        }
        if let Some(encoder) = PretrainedEncoder::open(name, revision, reader)? {
            let shape = ModelShape::Encoder(encoder.config().clone());
            return Self::new(shape, &encoder.source, None, &encoder.texts);
        }
        let saved = Pretrained::open(Some(name), revision, None, reader)?;
        saved.report_unapplied_settings(reader);
        let Pretrained { base, decoder, adapter, texts, .. } = saved;
        let adapter =
            adapter.map(|(source, lora)| source.tensors(ADAPTER_WEIGHTS).map(|file| (lora, file)));
        Self::new(ModelShape::Decoder(decoder), &base, adapter.transpose()?, &texts)
    }

    fn new(
        shape: ModelShape,
        source: &ModelSource,
        adapter: Option<(Lora, LocalFile)>,
        texts: &ModelTextFiles,
    ) -> Result<Self> {
        let texts =
            serde_json::to_vec(texts).map_err(|error| Error::local("pack the tokenizer", error))?;
        if texts.len() as u64 > TEXTS_BYTES_MAX {
            let limit = format::bytes(TEXTS_BYTES_MAX);
            return Err(Error::usage(format!("{source}: its tokenizer has more than {limit}")));
        }
        if let ModelSource::Listing(listed) = source {
            return Ok(Self { adapter, texts, ..Self::listed(listed) });
        }
        let weights = source.weights()?;
        let hub = weights.first().and_then(|local| source.public(&local.file));
        let base =
            BaseModel { hub, files: weights.iter().map(|local| local.file.clone()).collect() };
        Ok(Self { shape, base, weights, adapter, texts, listed: None })
    }

    fn listed(listed: &Arc<ListedModel>) -> Self {
        let PinnedModel { shape, weights: base, .. } = listed.pinned.clone();
        let (texts, listed) = (listed.artifact.clone(), Some(Arc::clone(listed)));
        Self { shape, base, weights: Vec::new(), adapter: None, texts, listed }
    }

    /// Returns the base model alone.
    #[must_use]
    pub fn without_adapter(self) -> Self {
        match &self.listed {
            Some(listed) => Self::listed(listed),
            None => Self { adapter: None, ..self },
        }
    }

    /// Returns the model's architecture.
    pub const fn shape(&self) -> &ModelShape {
        &self.shape
    }

    /// Returns whether workers before rules version 6 cannot load the model.
    pub fn needs_current_workers(&self) -> bool {
        let has_experts =
            matches!(&self.shape, ModelShape::Decoder(of) if of.features.experts.is_some());
        let has_new_format = || {
            let listed = self.map().ok().and_then(|(files, _)| weights::list(&files).ok());
            listed
                .iter()
                .flatten()
                .flatten()
                .any(|of| matches!(of.format, WeightFormat::Iq4Nl | WeightFormat::Iq4Xs))
        };
        let is_gguf = self.base.files.iter().any(ModelFile::is_gguf);
        has_experts || is_gguf && (self.base.files.len() > 1 || has_new_format())
    }

    /// Returns the commit of a public model on the Hub.
    pub fn revision(&self) -> Option<&str> {
        self.base.hub.as_ref().filter(|_| self.listed.is_none()).map(|hub| hub.revision.as_str())
    }

    /// Returns the model's text files, as a JSON object of their names and contents.
    pub fn texts(&self) -> &[u8] {
        &self.texts
    }

    /// Returns the description of the model, for prompts and answers of at most `context` tokens.
    pub fn describe(&self, context: usize) -> v1::InferenceModel {
        match &self.listed {
            Some(listed) if self.adapter.is_none() => {
                v1::InferenceModel { context: context as u32, ..listed.described.clone() }
            }
            _ => self.describe_files(context),
        }
    }

    /// Returns the description for machines that train an adapter on this model, which must have
    /// no adapter of the buyer.
    pub fn describe_training(&self, training: &LanguageSpec) -> v1::InferenceModel {
        v1::InferenceModel { training: Some(training.into()), ..self.describe_files(1) }
    }

    fn describe_files(&self, context: usize) -> v1::InferenceModel {
        let (sha256, bytes) = (sha256(&[&self.texts]), self.texts.len() as u64);
        let adapter = self.adapter.as_ref().map(|(lora, local)| {
            (&Lora { start: Some(local.file.clone()), ..lora.clone() }).into()
        });
        v1::InferenceModel {
            weights: Some((&self.base).into()),
            merged_adapter: self.listed.as_ref().and_then(|of| of.described.adapter.clone()),
            adapter,
            texts: Some((&ModelFile { name: "texts.json".to_owned(), sha256, bytes }).into()),
            context: context as u32,
            ..self.shape.to_wire()
        }
    }

    /// Returns whether these are the files of a pinned model.
    pub fn is(&self, model: &PinnedModel) -> bool {
        let hashes = |files: &[ModelFile]| files.iter().map(|file| file.sha256).collect::<Vec<_>>();
        let listed = self.listed.iter().flat_map(|of| &of.pinned.adapter).map(|(_, file)| file);
        let adapters = listed.chain(self.adapter.iter().map(|(_, local)| &local.file));
        let pinned = model.merged_adapter.iter().chain(&model.adapter);
        hashes(&self.base.files) == hashes(&model.weights.files)
            && adapters.map(|file| file.sha256).eq(pinned.map(|(_, file)| file.sha256))
    }

    /// Maps the weight files and the adapter's file into memory.
    ///
    /// # Errors
    /// Fails if a file cannot be opened.
    pub fn map(&self) -> Result<(Vec<WeightFile>, Option<WeightFile>)> {
        if let Some(listed) = &self.listed {
            return Err(listed.no_weights());
        }
        let weights = self.weights.iter().map(|local| map_weights(&local.path));
        let adapter = self.adapter.as_ref().map(|(_, local)| map_weights(&local.path));
        Ok((weights.collect::<Result<_>>()?, adapter.transpose()?))
    }

    /// Divides the weights into pieces by layer. The call blocks while it hashes them.
    ///
    /// # Errors
    /// Fails for an embedding model, and if the files do not match the model's configuration.
    pub fn pieces(&self) -> Result<Vec<v1::ModelPiece>> {
        let ModelShape::Decoder(decoder) = &self.shape else {
            return Err(Error::usage("an embedding model cannot be split into stages"));
        };
        let (files, _) = self.map()?;
        let all = pieces::divide(&Plan::new(decoder, None), &files);
        let hashed = |piece: pieces::FilePiece| v1::ModelPiece {
            file: piece.file as u32,
            offset: piece.range.start as u64,
            bytes: piece.range.len() as u64,
            sha256: sha256(&[&files[piece.file].bytes()[piece.range]]).into(),
            layers: piece.layers,
        };
        Ok(all.map_err(|error| Error::usage(error.to_string()))?.into_iter().map(hashed).collect())
    }

    /// Returns the number of bytes that [`Self::upload`] sends.
    pub fn upload_bytes(&self) -> u64 {
        if self.listed.is_some() && self.adapter.is_none() {
            return 0;
        }
        let weights = self.weights.iter().filter(|_| self.base.hub.is_none());
        let files = weights.chain(self.adapter.as_ref().map(|(_, local)| local));
        files.map(|local| local.file.bytes).sum::<u64>() + self.texts.len() as u64
    }

    /// Uploads the text files, the adapter, and the weights unless they are on the Hub. The weights
    /// are sent as `pieces` if there are any, without those that no layer uses.
    ///
    /// # Errors
    /// Fails if a file is too large, cannot be read or is refused.
    pub async fn upload(
        &self,
        (client, signer): (&Client, &Signer),
        readers: Readers,
        pieces: &[v1::ModelPiece],
    ) -> Result<()> {
        if self.listed.is_some() && self.adapter.is_none() {
            return Ok(());
        }
        let uploader = Uploader { client, signer, readers };
        let whole = self.weights.iter().filter(|_| self.base.hub.is_none() && pieces.is_empty());
        for local in whole.chain(self.adapter.as_ref().map(|(_, local)| local)) {
            if local.file.bytes > MODEL_BYTES_MAX {
                let (path, limit) = (local.path.display(), format::bytes(MODEL_BYTES_MAX));
                let text = format!("{path} has more than {limit}, which is the limit of an upload");
                return Err(Error::usage(text).with_hint(": --stages uploads it in pieces"));
            }
            uploader.put_model_file(&local.path, &local.file).await?;
        }
        let files = if pieces.is_empty() { Vec::new() } else { self.map()?.0 };
        let layers = 0..self.shape.layers();
        for piece in pieces.iter().filter(|of| self.base.hub.is_none() && is_needed_by(of, &layers))
        {
            let range = piece.offset as usize..(piece.offset + piece.bytes) as usize;
            let bytes = files.get(piece.file as usize).and_then(|file| file.bytes().get(range));
            uploader
                .put(bytes.ok_or_else(|| Error::usage("the model's files have changed"))?)
                .await?;
        }
        uploader.put(&self.texts).await.map(drop)
    }
}

/// Checks that a cluster can tell which of its workers support the architectures that need the
/// feature `extended_models`.
///
/// # Errors
/// Fails if the cluster's rules version is too old.
pub fn check_extended_models(rules_version: u32) -> Result<()> {
    if rules_version >= EXTENDED_MODELS_RULES_VERSION {
        return Ok(());
    }
    Err(Error::refused(format!(
        "this model's architecture needs rules version {EXTENDED_MODELS_RULES_VERSION}, but the \
         cluster runs version {rules_version}"
    ))
    .with_hint(": run it on this computer with --here, or ask the operator to upgrade the cluster"))
}

/// Returns the hash of a model's files, which equals the one that
/// [`Pretrained::fingerprint`] computes from their contents.
pub fn files_hash(model: &PinnedModel, mut texts: ModelTextFiles) -> Hash {
    let mut hashes: Vec<Hash> = model.weights.files.iter().map(|file| file.sha256).collect();
    hashes.extend(model.merged_adapter.iter().map(|(_, file)| file.sha256));
    if let Some((lora, file)) = &model.adapter {
        hashes.push(file.sha256);
        texts.insert(ADAPTER_CONFIG.to_owned(), lora.alpha_e12.to_string());
    }
    fingerprint_of(&hashes, &texts)
}
