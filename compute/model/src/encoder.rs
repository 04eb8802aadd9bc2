//! The dimensions of an encoder, its differences from BERT, and the way in which its output becomes
//! one embedding or one score.

use crate::error::ModelLoadError;

/// The supported values of `model_type`, each with its differences from BERT.
pub const ENCODER_TYPES: [(&str, EncoderFeatures); 4] = [
    ("bert", EncoderFeatures::BERT),
    ("mpnet", EncoderFeatures::MPNET),
    ("roberta", EncoderFeatures::ROBERTA),
    ("xlm-roberta", EncoderFeatures::ROBERTA),
];

const VOCABULARY_MAX: u32 = 1 << 20;
const POSITIONS_MAX: u32 = 1 << 16;
const TOKEN_TYPES_MAX: u32 = 256;
const WIDTH_MAX: u32 = 1 << 14;
const LAYERS_MAX: u32 = 256;
const INNER_MAX: u32 = 1 << 16;
/// An epsilon of 1, in units of 10⁻¹².
const EPSILON_E12_MAX: u64 = 1_000_000_000_000;
/// The number of buckets of a relative attention bias. `transformers` implements no other number.
pub const RELATIVE_BUCKETS: u32 = 32;
/// The prefix of the relative attention bias, which all layers share.
pub const RELATIVE_BIAS: &str = "encoder.relative_attention_bias.";

/// The way in which the hidden states of a text's tokens are reduced to one vector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pooling {
    /// The mean over all tokens, including `[CLS]` and `[SEP]`.
    Mean,
    /// The hidden state of the first token, which is `[CLS]`.
    First,
}

/// The function that turns a cross-encoder's logit into its score.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScoreActivation {
    Identity,
    Sigmoid,
}

/// The convention by which a checkpoint names its tensors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EncoderLayout {
    Bert,
    /// RoBERTa and XLM-RoBERTa.
    Roberta,
    Mpnet,
}

/// The names of the tensors in which the layouts differ.
#[derive(Debug, Clone, Copy)]
pub struct EncoderTensorNames {
    /// The prefix that the encoder's tensors have in a checkpoint with a head.
    pub prefix: &'static str,
    /// The projections of the queries, keys and values, within a layer.
    pub attention_inputs: [&'static str; 3],
    pub attention_output: &'static str,
    /// The module that contains the norm after attention.
    pub attention_norm: &'static str,
    /// The two linear layers of the sequence-classification head, with a tanh between them.
    pub head: [&'static str; 2],
    /// The prefixes of the tensors that are ignored, unless they belong to a head that is used.
    pub unused: &'static [&'static str],
}

/// The ways in which an encoder differs from a BERT embedding model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EncoderFeatures {
    pub layout: EncoderLayout,
    /// The id of the padding token, if positions are numbered as in RoBERTa (Liu et al., arXiv
    /// 1907.11692). That token has its id as its position, and the others count from the next one.
    pub padding_id: Option<u32>,
    /// The number of buckets of the relative attention bias of MPNet (Song et al., arXiv
    /// 2004.09297), which is [`RELATIVE_BUCKETS`], or 0 if there is no bias.
    pub relative_buckets: u32,
    /// The activation function of a cross-encoder, whose output is one score instead of an embedding.
    pub head: Option<ScoreActivation>,
}

/// An encoder with the layers of BERT (Devlin et al., arXiv 1810.04805): learned positions, exact
/// GELU, and a norm after each residual connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncoderConfig {
    pub vocabulary: u32,
    /// The number of learned position embeddings.
    pub positions: u32,
    /// The number of token type embeddings, which is 0 in MPNet. Every token of a single text has
    /// type 0.
    pub token_types: u32,
    /// The hidden size, which is also the size of an embedding.
    pub width: u32,
    pub layers: u32,
    pub heads: u32,
    /// The intermediate size of the feed-forward network.
    pub inner: u32,
    /// The epsilon of LayerNorm, in units of 10⁻¹².
    pub norm_epsilon_e12: u64,
    /// The maximum length of a text in tokens, including `[CLS]` and `[SEP]`.
    pub sequence_max: u32,
    pub pooling: Pooling,
    /// Whether embeddings are scaled to unit length.
    pub normalises: bool,
    pub features: EncoderFeatures,
}

impl EncoderLayout {
    #[must_use]
    pub const fn names(self) -> EncoderTensorNames {
        const BERT: EncoderTensorNames = EncoderTensorNames {
            prefix: "bert.",
            attention_inputs: [
                "attention.self.query",
                "attention.self.key",
                "attention.self.value",
            ],
            attention_output: "attention.output.dense",
            attention_norm: "attention.output",
            head: ["pooler.dense", "classifier"],
            unused: &["pooler.", "cls."],
        };
        const ROBERTA: EncoderTensorNames = EncoderTensorNames {
            prefix: "roberta.",
            head: ["classifier.dense", "classifier.out_proj"],
            unused: &["pooler.", "lm_head.", "classifier."],
            ..BERT
        };
        match self {
            Self::Bert => BERT,
            Self::Roberta => ROBERTA,
            Self::Mpnet => EncoderTensorNames {
                prefix: "mpnet.",
                attention_inputs: ["attention.attn.q", "attention.attn.k", "attention.attn.v"],
                attention_output: "attention.attn.o",
                attention_norm: "attention",
                ..ROBERTA
            },
        }
    }
}

impl EncoderFeatures {
    pub const BERT: Self =
        Self { layout: EncoderLayout::Bert, padding_id: None, relative_buckets: 0, head: None };
    pub const ROBERTA: Self =
        Self { layout: EncoderLayout::Roberta, padding_id: Some(1), ..Self::BERT };
    pub const MPNET: Self =
        Self { layout: EncoderLayout::Mpnet, relative_buckets: RELATIVE_BUCKETS, ..Self::ROBERTA };

    /// Returns a tensor's name without the prefix that a checkpoint with a head adds.
    #[must_use]
    pub fn stem<'a>(&self, name: &'a str) -> &'a str {
        name.strip_prefix(self.layout.names().prefix).unwrap_or(name)
    }

    /// Returns whether the tensor with this [stem](Self::stem) belongs to a cross-encoder's head.
    #[must_use]
    pub fn is_in_head(&self, stem: &str) -> bool {
        self.head.is_some() && self.layout.names().head.iter().any(|layer| stem.starts_with(layer))
    }

    /// Returns whether the tensor with this [stem](Self::stem) is ignored.
    #[must_use]
    pub fn is_unused(&self, stem: &str) -> bool {
        self.layout.names().unused.iter().any(|prefix| stem.starts_with(prefix))
            && !self.is_in_head(stem)
    }
}

impl EncoderConfig {
    /// Returns whether the model is anything other than a BERT embedding model. Workers that do not
    /// announce extended models cannot run it.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        self.features != EncoderFeatures::BERT
    }

    /// Returns whether a GPU can run the model. GPUs have no kernel for a relative attention bias.
    #[must_use]
    pub const fn runs_on_gpu(&self) -> bool {
        self.features.relative_buckets == 0
    }

    /// Returns the largest number of tokens for which the model has position embeddings.
    #[must_use]
    pub fn usable_positions(&self) -> u32 {
        let first = self.features.padding_id.map_or(0, |id| id.saturating_add(1));
        self.positions.saturating_sub(first)
    }

    /// Returns the number of valid ids in an input. A cross-encoder's input gives each token as
    /// `type · vocabulary + id`, so that a commitment to the request covers the token types. They
    /// cannot be derived from the separators, because a text may contain the separator token.
    #[must_use]
    pub fn input_ids(&self) -> u32 {
        let types = if self.features.head.is_some() { self.token_types.max(1) } else { 1 };
        self.vocabulary.saturating_mul(types)
    }

    /// Checks the dimensions against their limits and against each other.
    ///
    /// # Errors
    /// Names the first invalid setting as the model's config files do.
    pub fn validate(&self) -> Result<(), ModelLoadError> {
        let token_types_min = u64::from(self.features.layout != EncoderLayout::Mpnet);
        let ranges: [(&str, u64, u64, u64); 9] = [
            ("vocab_size", self.vocabulary.into(), 1, VOCABULARY_MAX.into()),
            ("max_position_embeddings", self.positions.into(), 2, POSITIONS_MAX.into()),
            ("type_vocab_size", self.token_types.into(), token_types_min, TOKEN_TYPES_MAX.into()),
            ("hidden_size", self.width.into(), 1, WIDTH_MAX.into()),
            ("num_hidden_layers", self.layers.into(), 1, LAYERS_MAX.into()),
            ("num_attention_heads", self.heads.into(), 1, self.width.into()),
            ("intermediate_size", self.inner.into(), 1, INNER_MAX.into()),
            ("layer_norm_eps × 10¹²", self.norm_epsilon_e12, 1, EPSILON_E12_MAX),
            ("max_seq_length", self.sequence_max.into(), 2, self.usable_positions().into()),
        ];
        for (name, value, min, max) in ranges {
            if !(min..=max).contains(&value) {
                let reason = format!("{name} is {value}, and must be {min} to {max}");
                return Err(ModelLoadError::Spec(reason));
            }
        }
        if !self.width.is_multiple_of(self.heads) {
            let reason = "hidden_size must be a multiple of num_attention_heads";
            return Err(ModelLoadError::Spec(reason.to_owned()));
        }
        if ![0, RELATIVE_BUCKETS].contains(&self.features.relative_buckets) {
            let reason = format!("relative_attention_num_buckets must be {RELATIVE_BUCKETS}");
            return Err(ModelLoadError::Spec(reason));
        }
        Ok(())
    }
}
