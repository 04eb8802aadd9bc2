//! A saved model as the subject of an inference job: its description by hashes, its pieces, and the
//! upload of the files that machines cannot get from a hub.

mod job_file;

pub use job_file::{InferenceFile, InferenceOptions, InferenceOrder};

use crate::{
    Client, Error, Result, Signer,
    embedding::PretrainedEncoder,
    format,
    training::{
        InputReader,
        language::{
            Pretrained,
            source::{
                ADAPTER_CONFIG, ADAPTER_WEIGHTS, LocalFile, ModelSource, fingerprint_of,
                map_weights,
            },
        },
    },
    transfer::{Readers, Uploader},
    v1,
};
use matrixai_answers::{ModelShape, PinnedModel, TEXT_RULES_VERSION, TEXTS_BYTES_MAX};
use matrixai_inference::ARITHMETIC_VERSION;
use matrixai_model::{WeightFile, pieces, plan::Plan};
use matrixai_protocol::{
    Hash, MODEL_BYTES_MAX,
    language::{BaseModel, Lora, ModelFile},
    sha256,
};
use matrixai_texts::tokenizer::ModelTextFiles;

/// A language model or an embedding model whose files are on this machine and have been hashed.
#[derive(Debug)]
pub struct InferenceSource {
    shape: ModelShape,
    base: BaseModel,
    weights: Vec<LocalFile>,
    adapter: Option<(Lora, LocalFile)>,
    /// The tokenizer, the chat template and the configuration, as one JSON object.
    texts: Vec<u8>,
    /// The description of a model that is sold by use, whose weights are not on this machine.
    listed: Option<v1::InferenceModel>,
}

impl InferenceSource {
    /// Opens a model's or an adapter's directory, a GGUF file or a model on the Hugging Face Hub.
    /// The call blocks while it downloads and hashes the weights.
    ///
    /// # Errors
    /// Fails if the model cannot be found or is not supported.
    pub fn open(name: &str, revision: Option<&str>, reader: &InputReader) -> Result<Self> {
        if let Some(encoder) = PretrainedEncoder::open(name, revision, reader)? {
            let shape = ModelShape::Encoder(encoder.config().clone());
            return Self::new(shape, &encoder.source, None, &encoder.texts);
        }
        let Pretrained { base, decoder, adapter, texts, .. } =
            Pretrained::open(Some(name), revision, None, reader)?;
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
        let weights = source.weights()?;
        let hub = weights.first().and_then(|local| source.public(&local.file));
        let base =
            BaseModel { hub, files: weights.iter().map(|local| local.file.clone()).collect() };
        Ok(Self { shape, base, weights, adapter, texts, listed: None })
    }

    /// Returns a model that is sold by use, from the description in its manifest.
    pub(crate) fn listed(model: v1::InferenceModel, texts: Vec<u8>) -> Result<Self> {
        // A listing outlives the engine version with which it was published.
        let listed = Some(v1::InferenceModel {
            arithmetic_version: ARITHMETIC_VERSION,
            text_version: TEXT_RULES_VERSION,
            ..model
        });
        let bundle = v1::InferenceBundle { model: listed.clone(), ..Default::default() };
        let PinnedModel { shape, weights: base, .. } = PinnedModel::of(&bundle)
            .map_err(|error| Error::refused(error.to_string()).named("bad_listing"))?;
        Ok(Self { shape, base, weights: Vec::new(), adapter: None, texts, listed })
    }

    /// Returns the base model alone.
    #[must_use]
    pub fn without_adapter(self) -> Self {
        Self { adapter: None, ..self }
    }

    /// Returns the model's architecture.
    pub const fn shape(&self) -> &ModelShape {
        &self.shape
    }

    /// Returns the commit of a public model on the Hub.
    pub fn revision(&self) -> Option<&str> {
        self.base.hub.as_ref().map(|hub| hub.revision.as_str())
    }

    /// Returns the model's text files, as a JSON object of their names and contents.
    pub fn texts(&self) -> &[u8] {
        &self.texts
    }

    /// Returns the description of the model, for prompts and answers of at most `context` tokens.
    pub fn describe(&self, context: usize) -> v1::InferenceModel {
        if let Some(listed) = self.listed.clone() {
            return v1::InferenceModel { context: context as u32, ..listed };
        }
        let (sha256, bytes) = (sha256(&[&self.texts]), self.texts.len() as u64);
        let adapter = self.adapter.as_ref().map(|(lora, local)| {
            (&Lora { start: Some(local.file.clone()), ..lora.clone() }).into()
        });
        v1::InferenceModel {
            weights: Some((&self.base).into()),
            adapter,
            texts: Some((&ModelFile { name: "texts.json".to_owned(), sha256, bytes }).into()),
            context: context as u32,
            ..self.shape.to_wire()
        }
    }

    /// Returns whether these are the files of a pinned model.
    pub fn is(&self, model: &PinnedModel) -> bool {
        let hashes = |files: &[ModelFile]| files.iter().map(|file| file.sha256).collect::<Vec<_>>();
        let adapter = self.adapter.as_ref().map(|(_, local)| local.file.sha256);
        hashes(&self.base.files) == hashes(&model.weights.files)
            && adapter == model.adapter.as_ref().map(|(_, file)| file.sha256)
    }

    /// Maps the weight files and the adapter's file into memory.
    ///
    /// # Errors
    /// Fails if a file cannot be opened.
    pub fn map(&self) -> Result<(Vec<WeightFile>, Option<WeightFile>)> {
        if self.listed.is_some() {
            return Err(Error::usage(
                "the model is sold by use, so only its hosts have its weights",
            ));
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
        if self.listed.is_some() {
            return 0;
        }
        let weights = self.weights.iter().filter(|_| self.base.hub.is_none());
        let files = weights.chain(self.adapter.as_ref().map(|(_, local)| local));
        files.map(|local| local.file.bytes).sum::<u64>() + self.texts.len() as u64
    }

    /// Uploads the text files, the adapter, and the weights unless they are on the Hub. The weights
    /// are sent as `pieces` if there are any.
    ///
    /// # Errors
    /// Fails if a file is too large, cannot be read or is refused.
    pub async fn upload(
        &self,
        (client, signer): (&Client, &Signer),
        readers: Readers,
        pieces: &[v1::ModelPiece],
    ) -> Result<()> {
        if self.listed.is_some() {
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
        let (files, _) = self.map()?;
        for piece in pieces.iter().filter(|_| self.base.hub.is_none()) {
            let range = piece.offset as usize..(piece.offset + piece.bytes) as usize;
            let bytes = files.get(piece.file as usize).and_then(|file| file.bytes().get(range));
            uploader
                .put(bytes.ok_or_else(|| Error::usage("the model's files have changed"))?)
                .await?;
        }
        uploader.put(&self.texts).await.map(drop)
    }
}

/// Returns the hash of a model's files, which equals the one that
/// [`Pretrained::fingerprint`] computes from their contents.
pub fn files_hash(model: &PinnedModel, mut texts: ModelTextFiles) -> Hash {
    let mut hashes: Vec<Hash> = model.weights.files.iter().map(|file| file.sha256).collect();
    if let Some((lora, file)) = &model.adapter {
        hashes.push(file.sha256);
        texts.insert(ADAPTER_CONFIG.to_owned(), lora.alpha_e12.to_string());
    }
    fingerprint_of(&hashes, &texts)
}
