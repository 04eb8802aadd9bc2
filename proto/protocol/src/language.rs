//! The hyperparameters of a language model's training job (§2.8), apart from the data, batch size
//! and rounds that all training jobs have. Fractions are integers in units of 10⁻¹², because signed
//! messages contain no floats and millionths are too coarse for AdamW's ε.

mod buyer_rewards;
mod decoder;
mod extensions;
mod features;
mod int8_speedup;
mod layers;
mod memory;
mod objective;
mod options;
mod origin;

pub use buyer_rewards::*;
pub use decoder::*;
pub use extensions::*;
pub use features::*;
pub use int8_speedup::*;
pub use layers::LayerShape;
pub use memory::{CacheSize, PAGE_TOKENS};
pub use objective::*;
pub use options::*;
pub use origin::*;

use crate::Hash;
use crate::limit::{SpecError, check, require};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The value 1 in units of 10⁻¹².
pub const E12: u64 = 1_000_000_000_000;

pub const SEQUENCE_MAX: u32 = 1 << 15;
pub const RANK_MAX: u32 = 1024;
pub const WATCHED_MAX: u32 = 4096;
/// The maximum number of trainable parameters in a training job on a cluster, chosen so that
/// AdamW's two moments fit in one artifact.
pub const TRAINED_MAX: u64 = 2_000_000_000;

/// The former name of [`RateDecay`].
#[deprecated(note = "renamed to `RateDecay`")]
pub type Decline = RateDecay;

/// The configuration of low-rank adapters (LoRA; Hu et al., arXiv 2106.09685), which compute W + (α
/// / rank) · B · A with W frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lora {
    pub rank: u32,
    pub alpha_e12: u64,
    /// The projections that receive an adapter in every transformer block that has them, in ascending order.
    pub targets: Vec<Projection>,
    /// An adapter saved by `peft` from which training continues. If `None`, A is initialised
    /// randomly and B is zero.
    pub start: Option<ModelFile>,
}

/// The hyperparameters of AdamW (Loshchilov and Hutter, arXiv 1711.05101), with the same meaning as
/// in PyTorch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdamW {
    pub beta1_e12: u64,
    pub beta2_e12: u64,
    pub epsilon_e12: u64,
    pub weight_decay_e12: u64,
    /// The gradient norm at which gradients are clipped, or 0 for no clipping.
    pub clip_norm_e12: u64,
}

/// The shape of the learning rate's decay after warm-up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RateDecay {
    Constant,
    Linear,
    Cosine,
}

/// The learning rate schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateSchedule {
    pub peak_e12: u64,
    /// The minimum learning rate, towards which the rate decays.
    pub floor_e12: u64,
    pub decline: RateDecay,
    /// The planned total number of steps of one virtual worker. Stopping early does not change the
    /// schedule.
    pub steps: u32,
    /// The number of warm-up steps at the start of training.
    pub warmup_steps: u32,
    /// The number of warm-up steps at the start of each round, which are needed because AdamW's
    /// moments restart from zero.
    pub round_warmup_steps: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LanguageSpec {
    pub decoder: Decoder,
    /// The pretrained model to fine-tune. If `None`, the weights are initialised randomly.
    pub base: Option<BaseModel>,
    /// The LoRA configuration. If `None`, all weights are trained.
    pub lora: Option<Lora>,
    pub optimiser: AdamW,
    pub schedule: RateSchedule,
    /// The maximum number of input tokens in an example. `mean_tokens` is the mean over the
    /// training set, rounded down. Machines check both values against the data. In GRPO, `sequence`
    /// limits the tokens of a prompt and of the completions that are trained on together.
    pub sequence: u32,
    pub mean_tokens: u32,
    /// The number of training examples, and also of validation examples, on which each checkpoint's
    /// losses are evaluated.
    pub watched: u32,
    /// The early-stopping patience: training ends after this many consecutive rounds without a new
    /// lowest validation loss. The value 0 disables early stopping.
    pub patience: u32,
    /// An artifact with the model metadata for the output directory, such as the tokenizer. Workers
    /// do not read it.
    pub papers: Option<Hash>,
    /// The encoding of a [`crate::spec::TrainingSpec`] stores the options beside this struct, so that
    /// a job without them has the same bytes as in formats 3 to 5.
    #[serde(skip)]
    pub options: TrainingOptions,
}

impl Default for AdamW {
    /// Returns PyTorch's default hyperparameters for AdamW.
    fn default() -> Self {
        Self {
            beta1_e12: E12 / 10 * 9,
            beta2_e12: E12 / 1000 * 999,
            epsilon_e12: 10_000,
            weight_decay_e12: E12 / 100,
            clip_norm_e12: 0,
        }
    }
}

impl LanguageSpec {
    /// Builds the spec of a model that will not be trained. Its training settings are the smallest
    /// valid values.
    #[must_use]
    pub fn untrained(decoder: Decoder, lora: Option<Lora>) -> Self {
        Self {
            sequence: decoder.positions.min(SEQUENCE_MAX),
            decoder,
            base: None,
            lora,
            optimiser: AdamW::default(),
            schedule: RateSchedule {
                peak_e12: 1,
                floor_e12: 0,
                decline: RateDecay::Constant,
                steps: 1,
                warmup_steps: 0,
                round_warmup_steps: 0,
            },
            mean_tokens: 1,
            watched: 1,
            patience: 0,
            papers: None,
            options: TrainingOptions::default(),
        }
    }

    /// Validates the specification. The other methods assume that validation has succeeded.
    ///
    /// # Errors
    /// Reports the first parameter that is out of range or inconsistent with the others.
    pub fn validate(&self) -> Result<(), SpecError> {
        let Self { decoder, optimiser, schedule, .. } = self;
        decoder.validate()?;
        require(decoder.features.experts.is_none(), "a mixture of experts cannot be trained")?;
        require(
            !decoder.features.extensions.attention_sinks,
            "attention with sinks cannot be trained",
        )?;
        require(
            self.lora.is_some() || !decoder.is_extended(),
            "only LoRA adapters can be trained for this architecture",
        )?;
        self.base.iter().try_for_each(BaseModel::validate)?;
        if let Some(lora) = &self.lora {
            require(self.base.is_some(), "LoRA adapters need a base model")?;
            check("rank", lora.rank, 1, RANK_MAX)?;
            check("alpha_e12", lora.alpha_e12, 1, 65_536 * E12)?;
            let fit = !lora.targets.is_empty() && decoder.has(&lora.targets);
            require(fit, "targets must list projections of this model family in ascending order")?;
            lora.start.iter().try_for_each(ModelFile::validate)?;
        }
        require(
            self.lora.is_some() || self.options.precision == Precision::F32,
            "the precision int8 applies only to LoRA",
        )?;
        require(
            !self.options.sharded || self.options.objective.is_sft(),
            "DPO and GRPO cannot use a sharded dataset",
        )?;
        check("beta1_e12", optimiser.beta1_e12, 0, E12 - 1)?;
        check("beta2_e12", optimiser.beta2_e12, 0, E12 - 1)?;
        check("epsilon_e12", optimiser.epsilon_e12, 1, E12)?;
        check("weight_decay_e12", optimiser.weight_decay_e12, 0, 10 * E12)?;
        check("clip_norm_e12", optimiser.clip_norm_e12, 0, 1000 * E12)?;
        check("peak_e12", schedule.peak_e12, 1, 10 * E12)?;
        check("floor_e12", schedule.floor_e12, 0, schedule.peak_e12)?;
        check("steps", schedule.steps, 1, u32::MAX)?;
        check("warmup_steps", schedule.warmup_steps, 0, schedule.steps)?;
        check("round_warmup_steps", schedule.round_warmup_steps, 0, schedule.steps)?;
        self.validate_objective()?;
        self.validate_buyer_rewards()?;
        check("mean_tokens", self.mean_tokens, 1, self.sequence)?;
        check("watched", self.watched, 1, WATCHED_MAX)
    }

    /// Returns the number of trainable parameters.
    #[must_use]
    pub fn trainable_parameters(&self) -> u64 {
        match self.lora {
            Some(_) => self.adapter_parameters(self.decoder.all_layers()),
            None => self.decoder.parameters(),
        }
    }

    /// Returns the number of parameters in the LoRA adapters of a range of layers.
    #[must_use]
    pub fn adapter_parameters(&self, layers: Range<usize>) -> u64 {
        let Some(lora) = &self.lora else { return 0 };
        let all = self.decoder.layer_shapes(layers).flat_map(|shape| shape.projections);
        let adapted = all.filter(|(projection, _)| lora.targets.contains(projection));
        adapted.map(|(_, (inputs, outputs))| u64::from(inputs + outputs)).sum::<u64>()
            * u64::from(lora.rank)
    }

    /// Returns the operations needed to train on an example of mean length.
    #[must_use]
    pub fn example_ops(&self) -> u64 {
        self.token_ops().saturating_mul(self.mean_work().into())
    }

    /// Returns the operations needed to train on one token of such an example (Kaplan et al., arXiv
    /// 2001.08361, table 1). Per weight and token, the forward pass takes 2, the input gradient 2,
    /// and the weight gradient another 2 unless the weight is frozen. The token mixers'
    /// operations count three times.
    ///
    /// Recomputation repeats the forward pass of each layer up to its last projection. An operation
    /// on 8-bit integers counts half, which is about its relative time on a CPU with VNNI.
    #[must_use]
    pub fn token_ops(&self) -> u64 {
        self.token_ops_in(self.options.precision)
    }

    /// Scales an amount that is proportional to the billed operations to the amount for the same
    /// training in f32. Deadlines use this, because int8 is not faster than f32 on every device.
    #[must_use]
    pub fn as_in_f32(&self, billed: u128) -> u128 {
        if self.options.precision == Precision::F32 {
            return billed;
        }
        let in_f32 = billed.saturating_mul(self.token_ops_in(Precision::F32).into());
        in_f32.checked_div(self.token_ops().into()).unwrap_or(billed)
    }

    fn token_ops_in(&self, precision: Precision) -> u64 {
        let sampled = self.options.objective.groups().map_or(0, |settings| settings.max_tokens);
        let (decoder, tokens) = (&self.decoder, u64::from(self.mean_tokens) + u64::from(sampled));
        let (multiplied, repeats) = (decoder.multiplied(), u64::from(self.options.recompute));
        let inner = decoder.layer_shapes(decoder.all_layers()).map(|shape| u64::from(shape.inner));
        let unrepeated = inner.sum::<u64>() + u64::from(decoder.vocabulary);
        let repeated = 2 * repeats * (multiplied - unrepeated * u64::from(decoder.width));
        let weights = match self.lora {
            Some(_) => {
                (4 * multiplied + repeated) / precision.speed_up()
                    + (6 + 2 * repeats) * self.trainable_parameters()
            }
            None => 6 * multiplied + repeated,
        };
        weights + (3 + repeats) * decoder.mixer_ops(decoder.all_layers(), tokens)
    }

    /// Returns the total size in bytes of the files that a machine downloads before its first step.
    #[must_use]
    pub fn start_bytes(&self) -> u64 {
        self.base
            .iter()
            .flat_map(|base| &base.files)
            .chain(self.adapter())
            .map(|file| file.bytes)
            .sum()
    }

    /// Returns the model files that the buyer uploads to the coordinators.
    pub fn buyers_files(&self) -> impl Iterator<Item = &ModelFile> {
        self.base
            .iter()
            .filter(|base| base.hub.is_none())
            .flat_map(|base| &base.files)
            .chain(self.adapter())
    }

    /// Returns the LoRA adapter from which training continues, if there is one.
    #[must_use]
    pub fn adapter(&self) -> Option<&ModelFile> {
        self.lora.as_ref()?.start.as_ref()
    }

    /// Whether the model has [`DecoderFeatures`] or a GGUF file, which workers before rules version
    /// 5 do not support.
    #[must_use]
    pub fn needs_current_workers(&self) -> bool {
        self.decoder.features != DecoderFeatures::default()
            || self.base.iter().flat_map(|base| &base.files).any(ModelFile::is_gguf)
    }
}

/// Returns the number of segments to replay in addition to the first and the last. The result is a
/// tenth of the remaining segments, clamped to between 1 and 8.
#[must_use]
pub fn spot_checks(segments: u64) -> u32 {
    segments.saturating_sub(2).div_ceil(10).clamp(1, 8) as u32
}

impl LanguageSpec {
    /// The former name of [`LanguageSpec::trainable_parameters`].
    #[deprecated(note = "renamed to `trainable_parameters`")]
    #[must_use]
    pub fn trained(&self) -> u64 {
        self.trainable_parameters()
    }
}
