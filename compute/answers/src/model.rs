//! A job's model, validated: its shape, its files, and the memory that a range of its layers needs.

use crate::{TEXT_RULES_VERSION, merge::merge_bytes};
use matrixai_inference::{ARITHMETIC_VERSION, InferenceError, stage_cache_bytes};
use matrixai_kernels::gpu::exact::DeviceError;
use matrixai_model::{
    ModelLoadError,
    encoder::{EncoderConfig, EncoderFeatures, EncoderLayout, Pooling, ScoreActivation},
    pieces::PIECE_BYTES_MAX,
};
use matrixai_proto::v1;
use matrixai_protocol::{
    Hash,
    language::{BaseModel, Decoder, LanguageSpec, Lora, ModelFile},
    sha256,
};
use prost::Message as _;
use std::{fmt::Display, ops::Range};

/// The maximum size in bytes of the artifact with a model's tokenizer and configuration.
pub const TEXTS_BYTES_MAX: u64 = 128 << 20;
/// The memory in bytes that a worker and the engine's buffers need besides weights and KV cache.
const OVERHEAD_BYTES: u64 = 48 << 20;

/// The reason why a model cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ModelError {
    #[error("the model was described by a version of MatrixAI that computes other answers")]
    OtherVersion,
    #[error("the model is invalid: {0}")]
    Invalid(String),
    #[error("the model needs more memory than the machine has")]
    TooLarge,
    #[error(transparent)]
    Device(#[from] DeviceError),
}

impl From<ModelLoadError> for ModelError {
    fn from(error: ModelLoadError) -> Self {
        match error {
            ModelLoadError::Device(error) => Self::Device(error),
            error => Self::invalid(error),
        }
    }
}

impl From<InferenceError> for ModelError {
    fn from(error: InferenceError) -> Self {
        match error {
            InferenceError::Device(error) => Self::Device(error),
            error => Self::invalid(error),
        }
    }
}

impl ModelError {
    pub(crate) fn invalid(reason: impl Display) -> Self {
        Self::Invalid(reason.to_string())
    }
}

/// The architecture of a model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ModelShape {
    Decoder(Decoder),
    Encoder(EncoderConfig),
}

/// The machines with a GPU that do some work on it. The others give the same bits on their CPUs, although
/// they are measured and priced as GPUs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum GpuSupport {
    #[default]
    All,
    /// The machines whose workers have the feature `extended_models`.
    WithExtendedModels,
    None,
}

/// A model whose files are identified by their hashes.
#[derive(Debug, Clone)]
pub struct PinnedModel {
    pub shape: ModelShape,
    pub weights: BaseModel,
    /// The LoRA adapter that is merged into the weights before anything else, and its file.
    pub merged_adapter: Option<(Lora, ModelFile)>,
    /// The LoRA adapter and its file.
    pub adapter: Option<(Lora, ModelFile)>,
    /// The artifact with the tokenizer, the chat template and the configuration.
    pub texts: ModelFile,
    /// The maximum number of tokens of a prompt and its answer.
    pub context: usize,
    /// The pieces of the weight files, if the model is split into stages.
    pub pieces: Vec<v1::ModelPiece>,
    /// The training that the machines run instead of answering requests.
    pub training: Option<LanguageSpec>,
    /// The hash of the bundle's salt and of all the above, which every commitment includes.
    pub key: Hash,
}

impl PinnedModel {
    /// Reads the model of a bundle.
    ///
    /// # Errors
    /// Fails if the model is incomplete or exceeds a limit, or if this build would compute other
    /// answers than the bundle's author.
    pub fn of(bundle: &v1::InferenceBundle) -> Result<Self, ModelError> {
        let missing = |what| ModelError::Invalid(format!("it has no {what}"));
        let wire = bundle.model.clone().ok_or_else(|| missing("description"))?;
        if (wire.arithmetic_version, wire.text_version) != (ARITHMETIC_VERSION, TEXT_RULES_VERSION)
        {
            return Err(ModelError::OtherVersion);
        }
        let hashes = [sha256(&[&bundle.salt]), sha256(&[&wire.encode_to_vec()])];
        let shape = match (wire.decoder, wire.encoder) {
            (Some(of), None) => ModelShape::Decoder(of.try_into().map_err(ModelError::invalid)?),
            (None, Some(of)) => ModelShape::Encoder(encoder_config(&of)?),
            _ => return Err(missing("single architecture")),
        };
        let with_file = |wire: v1::Lora| {
            let lora = Lora::try_from(wire).map_err(ModelError::invalid)?;
            lora.start.clone().map(|file| (lora, file)).ok_or_else(|| missing("adapter file"))
        };
        let (weights, texts) = wire.weights.zip(wire.texts).ok_or_else(|| missing("files"))?;
        let training = wire.training.map(LanguageSpec::try_from).transpose();
        let model = Self {
            training: training.map_err(ModelError::invalid)?,
            shape,
            weights: weights.try_into().map_err(ModelError::invalid)?,
            merged_adapter: wire.merged_adapter.map(with_file).transpose()?,
            adapter: wire.adapter.map(with_file).transpose()?,
            texts: texts.try_into().map_err(ModelError::invalid)?,
            context: wire.context as usize,
            pieces: wire.pieces,
            key: sha256(&[b"MatrixAI/answer/model/v1", hashes.as_flattened()]),
        };
        model.validate().map(|()| model)
    }

    fn validate(&self) -> Result<(), ModelError> {
        self.weights.validate().map_err(ModelError::invalid)?;
        let positions = match &self.shape {
            ModelShape::Decoder(of) => {
                of.validate().map(|()| of.positions).map_err(ModelError::invalid)
            }
            ModelShape::Encoder(of) => {
                of.validate().map(|()| of.sequence_max).map_err(ModelError::invalid)
            }
        };
        if !(1..=positions? as usize).contains(&self.context) || self.texts.bytes > TEXTS_BYTES_MAX
        {
            return Err(ModelError::invalid("its context or its tokenizer is too large"));
        }
        if let Some(training) = &self.training {
            training.validate().map_err(ModelError::invalid)?;
            if self.shape != ModelShape::Decoder(training.decoder.clone()) {
                return Err(ModelError::invalid("its training is that of another architecture"));
            }
        }
        if let ModelShape::Decoder(decoder) = &self.shape
            && decoder.features.experts.is_some()
        {
            let mut targets = self.adapter.iter().flat_map(|(lora, _)| &lora.targets);
            if self.merged_adapter.is_some() || !targets.all(|of| decoder.is_adaptable(*of)) {
                return Err(ModelError::invalid(
                    "a mixture of experts takes only one adapter, on its attention",
                ));
            }
        }
        if self.merged_adapter.is_some()
            && (!self.pieces.is_empty() || self.weights.files.iter().any(ModelFile::is_gguf))
        {
            return Err(ModelError::invalid(
                "an adapter can be merged only into whole safetensors files",
            ));
        }
        // Pieces that follow each other cannot overlap, so their order of arrival does not matter.
        let mut end = (0, 0);
        for piece in &self.pieces {
            let file = self.weights.files.get(piece.file as usize);
            let last = piece.offset.saturating_add(piece.bytes);
            let is_inside = file.is_some_and(|file| last <= file.bytes);
            let has_size = (1..=PIECE_BYTES_MAX as u64).contains(&piece.bytes);
            if !is_inside || !has_size || (piece.file, piece.offset) < end {
                return Err(ModelError::invalid("a piece is outside its file, or out of order"));
            }
            end = (piece.file, last);
        }
        Ok(())
    }

    /// Returns the range of all layers.
    #[must_use]
    pub const fn all_layers(&self) -> Range<u32> {
        0..self.shape.layers()
    }

    /// Returns the pieces that a range of layers needs.
    pub fn pieces_of(&self, layers: &Range<u32>) -> impl Iterator<Item = &v1::ModelPiece> {
        self.pieces.iter().filter(move |piece| is_needed_by(piece, layers))
    }

    /// Returns the size of the weights of a range of layers, in bytes. A model without pieces is
    /// always loaded whole.
    #[must_use]
    pub fn weight_bytes(&self, layers: &Range<u32>) -> u64 {
        let base: u64 = match (&self.shape, &self.merged_adapter) {
            (ModelShape::Decoder(decoder), Some((_, file))) => {
                merge_bytes(decoder).saturating_add(file.bytes)
            }
            _ if self.pieces.is_empty() => self.weights.files.iter().map(|file| file.bytes).sum(),
            _ => self.pieces_of(layers).map(|piece| piece.bytes).sum(),
        };
        base.saturating_add(self.adapter.as_ref().map_or(0, |(_, file)| file.bytes))
    }

    /// Returns the size in bytes of the cache that a range of layers needs for one full context, including
    /// its recurrent states.
    #[must_use]
    pub fn context_bytes(&self, layers: &Range<u32>) -> u64 {
        let ModelShape::Decoder(decoder) = &self.shape else { return 0 };
        stage_cache_bytes(decoder, self.existing(layers), self.context)
    }

    /// Returns the number of pages that each sequence takes in the cache of a range of layers, besides
    /// those of its tokens. They hold two copies of its recurrent state.
    #[must_use]
    pub fn sequence_pages(&self, layers: &Range<u32>) -> u64 {
        let ModelShape::Decoder(decoder) = &self.shape else { return 0 };
        2 * u64::from(decoder.cache_size(self.existing(layers)).state_pages)
    }

    /// Returns the indices of the model's layers in a range, which may come from an untrusted peer.
    fn existing(&self, layers: &Range<u32>) -> Range<usize> {
        let end = layers.end.min(self.shape.layers());
        layers.start.min(end) as usize..end as usize
    }

    /// Returns the least memory, in bytes, with which a machine can run a range of layers.
    #[must_use]
    pub fn memory_bytes(&self, layers: &Range<u32>) -> u64 {
        let is_last = layers.end == self.all_layers().end;
        let working = match &self.training {
            Some(training) => training.stage_memory_bytes(layers.len() as u64, is_last),
            None => self.context_bytes(layers),
        };
        let parts = [self.weight_bytes(layers), working, OVERHEAD_BYTES];
        parts.into_iter().fold(0, u64::saturating_add)
    }
}

impl ModelShape {
    /// Returns the description of a model of this shape for this build, without its files.
    #[must_use]
    pub fn to_wire(&self) -> v1::InferenceModel {
        let (decoder, encoder) = match self {
            Self::Decoder(decoder) => (Some(decoder.into()), None),
            Self::Encoder(config) => (None, Some(encoder_shape(config))),
        };
        let (arithmetic_version, text_version) = (ARITHMETIC_VERSION, TEXT_RULES_VERSION);
        v1::InferenceModel {
            arithmetic_version,
            text_version,
            decoder,
            encoder,
            ..Default::default()
        }
    }

    #[must_use]
    pub const fn layers(&self) -> u32 {
        match self {
            Self::Decoder(decoder) => decoder.layers,
            Self::Encoder(config) => config.layers,
        }
    }

    /// Returns the number of values in a row of hidden states between two stages, or in an embedding.
    #[must_use]
    pub fn width(&self) -> usize {
        match self {
            Self::Decoder(decoder) => decoder.stream_width() as usize,
            Self::Encoder(config) => config.width as usize,
        }
    }

    /// Returns whether only workers with the feature `extended_models` know the architecture.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        match self {
            Self::Decoder(decoder) => decoder.is_extended(),
            Self::Encoder(config) => config.is_extended(),
        }
    }

    /// Returns the GPU machines that answer with the model on their GPUs, among those that know it.
    #[must_use]
    pub fn gpu_support(&self) -> GpuSupport {
        match self {
            Self::Decoder(of) if of.features.experts.is_some() && !of.is_extended() => {
                GpuSupport::WithExtendedModels
            }
            Self::Encoder(config) if !config.runs_on_gpu() => GpuSupport::None,
            Self::Decoder(_) | Self::Encoder(_) => GpuSupport::All,
        }
    }
}

/// Returns whether a range of layers needs a piece. A piece that no layer uses, such as one of a vision
/// tower, names the layer after the last.
#[must_use]
pub fn is_needed_by(piece: &v1::ModelPiece, layers: &Range<u32>) -> bool {
    piece.layers.is_empty() || piece.layers.iter().any(|layer| layers.contains(layer))
}

fn encoder_config(wire: &v1::EncoderShape) -> Result<EncoderConfig, ModelError> {
    let layout = match v1::EncoderLayout::try_from(wire.layout).or(Err(ModelError::OtherVersion))? {
        v1::EncoderLayout::Bert => EncoderLayout::Bert,
        v1::EncoderLayout::Roberta => EncoderLayout::Roberta,
        v1::EncoderLayout::Mpnet => EncoderLayout::Mpnet,
    };
    let head = match v1::EncoderHead::try_from(wire.head).or(Err(ModelError::OtherVersion))? {
        v1::EncoderHead::None => None,
        v1::EncoderHead::Identity => Some(ScoreActivation::Identity),
        v1::EncoderHead::Sigmoid => Some(ScoreActivation::Sigmoid),
    };
    let (padding_id, relative_buckets) = (wire.padding_id, wire.relative_buckets);
    Ok(EncoderConfig {
        vocabulary: wire.vocabulary,
        positions: wire.positions,
        token_types: wire.token_types,
        width: wire.width,
        layers: wire.layers,
        heads: wire.heads,
        inner: wire.inner,
        norm_epsilon_e12: wire.norm_epsilon_e12,
        sequence_max: wire.sequence_max,
        pooling: if wire.pools_first { Pooling::First } else { Pooling::Mean },
        normalises: wire.normalises,
        features: EncoderFeatures { layout, padding_id, relative_buckets, head },
    })
}

fn encoder_shape(config: &EncoderConfig) -> v1::EncoderShape {
    let layout = match config.features.layout {
        EncoderLayout::Bert => v1::EncoderLayout::Bert,
        EncoderLayout::Roberta => v1::EncoderLayout::Roberta,
        EncoderLayout::Mpnet => v1::EncoderLayout::Mpnet,
    };
    let head = match config.features.head {
        None => v1::EncoderHead::None,
        Some(ScoreActivation::Identity) => v1::EncoderHead::Identity,
        Some(ScoreActivation::Sigmoid) => v1::EncoderHead::Sigmoid,
    };
    v1::EncoderShape {
        vocabulary: config.vocabulary,
        positions: config.positions,
        token_types: config.token_types,
        width: config.width,
        layers: config.layers,
        heads: config.heads,
        inner: config.inner,
        norm_epsilon_e12: config.norm_epsilon_e12,
        sequence_max: config.sequence_max,
        pools_first: config.pooling == Pooling::First,
        normalises: config.normalises,
        layout: layout.into(),
        padding_id: config.features.padding_id,
        relative_buckets: config.features.relative_buckets,
        head: head.into(),
    }
}
