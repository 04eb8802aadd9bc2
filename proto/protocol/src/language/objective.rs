//! The objectives of a language model's training, and the work that their examples take (§2.13).

use super::{E12, LanguageSpec, SEQUENCE_MAX};
use crate::{
    limit::{SpecError, check, require},
    reruns::REPLAYED_FUEL_MAX,
};
use serde::{Deserialize, Serialize};

/// The maximum number of completions that are sampled for one prompt.
pub const GROUP_MAX: u32 = 256;
/// The maximum size in bytes of a prompt or a completion that a machine sends for display.
pub const SAMPLE_BYTES_MAX: usize = 1024;
/// The largest magnitude of a reward. The loss of GRPO is this number minus the reward, so it is never
/// negative, and a lower loss is better as in every other training.
pub const REWARD_MAX: u32 = 1000;
/// The operations that one unit of a reward program's fuel is billed as. A core interprets about 3
/// billion units per second, and does about 50 billion operations.
pub const OPS_PER_FUEL: u64 = 16;
/// The first rules version in which workers can declare the feature `marked_answers`, which the reward
/// `number` needs.
pub const MARKED_ANSWERS_RULES_VERSION: u32 = 7;

/// The quantity that a training optimises.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Objective {
    /// The cross-entropy of given tokens, as in pretraining and supervised fine-tuning.
    #[default]
    Sft,
    /// Direct preference optimisation (Rafailov et al., arXiv 2305.18290). An example is a prompt with
    /// a chosen and a rejected answer, and the reference is the model at the start.
    Dpo { beta_e12: u64 },
    /// Group relative policy optimisation (Shao et al., arXiv 2402.03300). An example is a prompt, for
    /// which the current model samples a group of completions.
    Grpo(GroupSettings),
}

/// The limits of the sampling and the rewards for one prompt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSettings {
    /// The number of completions.
    pub group: u32,
    /// The maximum number of tokens in a completion, including the one that ends it.
    pub max_tokens: u32,
    /// The fuel that all reward programs together may use, or 0 if there are none.
    pub fuel: u64,
}

/// Sums over some examples of DPO or GRPO. All are 0 in any other training.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectiveTally {
    pub examples: u64,
    /// The work that is billed, in training tokens.
    pub work: u64,
    /// The number of completions or answers, and of their tokens.
    pub completions: u64,
    pub completion_tokens: u64,
    /// The sum of the groups' mean rewards, or of the pairs' margins, in millionths.
    pub score_e6: i64,
    /// The number of groups whose rewards differ, or of pairs that are ranked correctly.
    pub separated: u64,
    /// The number of groups for which a reward has failed.
    pub failures: u64,
}

impl Objective {
    /// Returns the name in messages, job files and options.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Sft => "sft",
            Self::Dpo { .. } => "dpo",
            Self::Grpo(_) => "grpo",
        }
    }

    #[must_use]
    pub const fn is_sft(self) -> bool {
        matches!(self, Self::Sft)
    }

    /// Returns the settings of GRPO, or `None` for another objective.
    #[must_use]
    pub const fn groups(self) -> Option<GroupSettings> {
        match self {
            Self::Grpo(settings) => Some(settings),
            Self::Sft | Self::Dpo { .. } => None,
        }
    }
}

impl ObjectiveTally {
    /// Adds two tallies. The sums saturate, because a machine may report any numbers.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            examples: self.examples.saturating_add(other.examples),
            work: self.work.saturating_add(other.work),
            completions: self.completions.saturating_add(other.completions),
            completion_tokens: self.completion_tokens.saturating_add(other.completion_tokens),
            score_e6: self.score_e6.saturating_add(other.score_e6),
            separated: self.separated.saturating_add(other.separated),
            failures: self.failures.saturating_add(other.failures),
        }
    }

    /// Returns the fields in their order as little-endian words, or nothing if all are 0.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        let Self { examples, work, completions, completion_tokens, score_e6, separated, failures } =
            self;
        let score = score_e6.cast_unsigned();
        let words = [examples, work, completions, completion_tokens, score, separated, failures];
        if words == [0; 7] { Vec::new() } else { words.map(u64::to_le_bytes).concat() }
    }

    /// Reads the result of [`ObjectiveTally::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (words, []) = bytes.as_chunks::<8>() else { return None };
        let words: [[u8; 8]; 7] =
            if words.is_empty() { [[0; 8]; 7] } else { words.try_into().ok()? };
        let [examples, work, completions, completion_tokens, score, separated, failures] =
            words.map(u64::from_le_bytes);
        let score_e6 = score.cast_signed();
        Some(Self { examples, work, completions, completion_tokens, score_e6, separated, failures })
    }
}

impl std::iter::Sum for ObjectiveTally {
    fn sum<I: Iterator<Item = Self>>(tallies: I) -> Self {
        tallies.fold(Self::default(), Self::plus)
    }
}

impl LanguageSpec {
    pub(super) fn validate_objective(&self) -> Result<(), SpecError> {
        match self.options.objective {
            Objective::Sft => {
                check("sequence", self.sequence, 1, self.decoder.positions.min(SEQUENCE_MAX))
            }
            Objective::Dpo { beta_e12 } => {
                require(self.base.is_some(), "DPO needs a base model")?;
                check("beta_e12", beta_e12, 1, 100 * E12)?;
                check("sequence", self.sequence, 1, SEQUENCE_MAX)
            }
            Objective::Grpo(GroupSettings { group, max_tokens, fuel }) => {
                require(self.lora.is_some(), "GRPO trains only LoRA adapters")?;
                check("group", group, 2, GROUP_MAX)?;
                check("max_tokens", max_tokens, 1, self.decoder.positions.min(SEQUENCE_MAX))?;
                check("fuel", fuel, 0, REPLAYED_FUEL_MAX)?;
                check("sequence", self.sequence, max_tokens.into(), SEQUENCE_MAX)
            }
        }
    }

    /// Returns the most work, in training tokens, that an example with this many input tokens takes
    /// apart from its reward programs. The pass of DPO's reference model counts half.
    #[must_use]
    pub fn work_of(&self, tokens: u32) -> u32 {
        match self.options.objective {
            Objective::Sft => tokens,
            Objective::Dpo { .. } => tokens + tokens.div_ceil(2),
            Objective::Grpo(GroupSettings { group, max_tokens, .. }) => {
                let together = ((self.sequence + 1).saturating_sub(tokens) / max_tokens).max(1);
                let sampled = group * max_tokens;
                sampling_work(tokens, sampled) + group.div_ceil(together) * tokens + sampled
            }
        }
    }

    /// Returns the work of an example of mean length, in training tokens.
    #[must_use]
    pub fn mean_work(&self) -> u32 {
        self.work_of(self.mean_tokens)
    }

    /// Returns the work of evaluating an example of mean length, in training tokens. A forward pass
    /// costs about half as much as training.
    #[must_use]
    pub const fn evaluation_work(&self) -> u32 {
        match self.options.objective {
            Objective::Sft => self.mean_tokens.div_ceil(2),
            Objective::Dpo { .. } => self.mean_tokens,
            Objective::Grpo(settings) => sampling_work(self.mean_tokens, settings.max_tokens),
        }
    }

    /// Returns the most work that any example can take, in training tokens.
    #[must_use]
    pub fn work_max(&self) -> u64 {
        u64::from(self.work_of(self.sequence)) + self.fuel_work(self.reward_fuel())
    }

    /// Returns the fuel that the reward programs may use for one example.
    #[must_use]
    pub fn reward_fuel(&self) -> u64 {
        self.options.objective.groups().map_or(0, |settings| settings.fuel)
    }

    /// Converts the fuel of reward programs to training tokens, rounding up.
    #[must_use]
    pub fn fuel_work(&self, fuel: u64) -> u64 {
        (fuel * OPS_PER_FUEL).div_ceil(self.token_ops())
    }
}

/// Returns the work of sampling, in training tokens. The prompt takes only a forward pass. A sampled
/// token does too, but is limited by the memory's bandwidth and takes about as long as a trained one.
#[must_use]
pub const fn sampling_work(prompt_tokens: u32, sampled_tokens: u32) -> u32 {
    prompt_tokens.div_ceil(2) + sampled_tokens
}
