//! Conversions for a language model's training specification and its checkpoint measurements.

use super::{
    BadMessage, bytes,
    decoder::{projection_names, projections},
    optional,
};
use crate::v1::{self, training_options::Objective as WireObjective};
use matrixai_protocol::{
    language::{
        AdamW, BaseModel, BuyerRewards, GroupSettings, HubModel, LanguageSpec, Lora, ModelFile,
        Objective, ObjectiveTally, Precision, RateDecay, RateSchedule, TrainingOptions,
    },
    reading::{CheckpointReading, CheckpointTallies},
};

/// The last suffix of the family's name in a training with other than the default options. A release that
/// ignored the options would train a different model, so the suffix makes it refuse the message instead.
const OPTIONS_SUFFIX: &str = "+options";

const fn decline_name(decline: RateDecay) -> &'static str {
    match decline {
        RateDecay::Constant => "constant",
        RateDecay::Linear => "linear",
        RateDecay::Cosine => "cosine",
    }
}

/// Returns the variant in `all` that has this name.
pub(super) fn named<T: Copy>(
    field: &'static str,
    all: &[T],
    name_of: fn(T) -> &'static str,
    name: &str,
) -> Result<T, BadMessage> {
    all.iter().copied().find(|one| name_of(*one) == name).ok_or(BadMessage::Unknown(field))
}

impl TryFrom<v1::LanguageSpec> for LanguageSpec {
    type Error = BadMessage;

    fn try_from(wire: v1::LanguageSpec) -> Result<Self, BadMessage> {
        let v1::AdamW { beta1_e12, beta2_e12, epsilon_e12, weight_decay_e12, clip_norm_e12 } =
            wire.optimiser.unwrap_or_default();
        let v1::RateSchedule {
            peak_e12,
            floor_e12,
            decline,
            steps,
            warmup_steps,
            round_warmup_steps,
        } = wire.schedule.unwrap_or_default();
        let decline = named(
            "decline",
            &[RateDecay::Constant, RateDecay::Linear, RateDecay::Cosine],
            decline_name,
            &decline,
        )?;
        let (mut decoder, mut options) =
            (wire.decoder.unwrap_or_default(), TrainingOptions::default());
        if let Some(v1::TrainingOptions {
            precision,
            recompute,
            objective,
            sharded,
            buyer_rewards,
        }) = wire.options
        {
            let precision = named("precision", &Precision::ALL, Precision::as_str, &precision)?;
            let family = decoder.family.strip_suffix(OPTIONS_SUFFIX);
            decoder.family = family.ok_or(BadMessage::Unknown("family"))?.to_owned();
            let objective = objective.map_or(Objective::Sft, Into::into);
            let buyer_rewards = match buyer_rewards {
                Some(v1::BuyerRewards { key, wait_s }) => {
                    Some(BuyerRewards { key: bytes("key", &key)?, wait_s })
                }
                None => None,
            };
            options = TrainingOptions { precision, recompute, objective, sharded, buyer_rewards };
        }
        Ok(Self {
            decoder: decoder.try_into()?,
            base: wire.base.map(TryInto::try_into).transpose()?,
            lora: wire.lora.map(TryInto::try_into).transpose()?,
            optimiser: AdamW { beta1_e12, beta2_e12, epsilon_e12, weight_decay_e12, clip_norm_e12 },
            schedule: RateSchedule {
                peak_e12,
                floor_e12,
                decline,
                steps,
                warmup_steps,
                round_warmup_steps,
            },
            sequence: wire.sequence,
            mean_tokens: wire.mean_tokens,
            watched: wire.watched,
            patience: wire.patience,
            papers: optional("papers", &wire.papers)?,
            options,
        })
    }
}

impl From<&LanguageSpec> for v1::LanguageSpec {
    fn from(spec: &LanguageSpec) -> Self {
        let AdamW { beta1_e12, beta2_e12, epsilon_e12, weight_decay_e12, clip_norm_e12 } =
            spec.optimiser;
        let RateSchedule { peak_e12, floor_e12, decline, steps, warmup_steps, round_warmup_steps } =
            spec.schedule;
        let decline = decline_name(decline).to_owned();
        let options = (!spec.options.is_default()).then(|| v1::TrainingOptions {
            precision: spec.options.precision.as_str().to_owned(),
            recompute: spec.options.recompute,
            sharded: spec.options.sharded,
            buyer_rewards: (spec.options.buyer_rewards)
                .map(|BuyerRewards { key, wait_s }| v1::BuyerRewards { key: key.into(), wait_s }),
            objective: match spec.options.objective {
                Objective::Sft => None,
                Objective::Dpo { beta_e12 } => {
                    Some(WireObjective::Dpo(v1::DpoSettings { beta_e12 }))
                }
                Objective::Grpo(GroupSettings { group, max_tokens, fuel }) => {
                    Some(WireObjective::Grpo(v1::GrpoSettings { group, max_tokens, fuel }))
                }
            },
        });
        let mut decoder = v1::Decoder::from(&spec.decoder);
        decoder.family.extend(options.is_some().then_some(OPTIONS_SUFFIX));
        Self {
            decoder: Some(decoder),
            base: spec.base.as_ref().map(Into::into),
            lora: spec.lora.as_ref().map(Into::into),
            optimiser: Some(v1::AdamW {
                beta1_e12,
                beta2_e12,
                epsilon_e12,
                weight_decay_e12,
                clip_norm_e12,
            }),
            schedule: Some(v1::RateSchedule {
                peak_e12,
                floor_e12,
                decline,
                steps,
                warmup_steps,
                round_warmup_steps,
            }),
            sequence: spec.sequence,
            mean_tokens: spec.mean_tokens,
            watched: spec.watched,
            patience: spec.patience,
            papers: spec.papers.map(Vec::from).unwrap_or_default(),
            options,
        }
    }
}

impl From<WireObjective> for Objective {
    fn from(wire: WireObjective) -> Self {
        match wire {
            WireObjective::Dpo(v1::DpoSettings { beta_e12 }) => Self::Dpo { beta_e12 },
            WireObjective::Grpo(v1::GrpoSettings { group, max_tokens, fuel }) => {
                Self::Grpo(GroupSettings { group, max_tokens, fuel })
            }
        }
    }
}

impl From<v1::ObjectiveTally> for ObjectiveTally {
    fn from(wire: v1::ObjectiveTally) -> Self {
        let v1::ObjectiveTally {
            examples,
            work,
            completions,
            completion_tokens,
            score_e6,
            separated,
            failures,
        } = wire;
        Self { examples, work, completions, completion_tokens, score_e6, separated, failures }
    }
}

impl From<ObjectiveTally> for v1::ObjectiveTally {
    fn from(tally: ObjectiveTally) -> Self {
        let ObjectiveTally {
            examples,
            work,
            completions,
            completion_tokens,
            score_e6,
            separated,
            failures,
        } = tally;
        Self { examples, work, completions, completion_tokens, score_e6, separated, failures }
    }
}

impl TryFrom<v1::BaseModel> for BaseModel {
    type Error = BadMessage;

    fn try_from(wire: v1::BaseModel) -> Result<Self, BadMessage> {
        Ok(Self {
            hub: wire.hub.map(|v1::HubModel { name, revision }| HubModel { name, revision }),
            files: wire.files.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
        })
    }
}

impl From<&BaseModel> for v1::BaseModel {
    fn from(base: &BaseModel) -> Self {
        let hub =
            base.hub.clone().map(|HubModel { name, revision }| v1::HubModel { name, revision });
        Self { hub, files: base.files.iter().map(Into::into).collect() }
    }
}

impl From<&Lora> for v1::Lora {
    fn from(lora: &Lora) -> Self {
        Self {
            rank: lora.rank,
            alpha_e12: lora.alpha_e12,
            targets: projection_names(&lora.targets),
            start: lora.start.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<v1::Lora> for Lora {
    type Error = BadMessage;

    fn try_from(wire: v1::Lora) -> Result<Self, BadMessage> {
        Ok(Self {
            rank: wire.rank,
            alpha_e12: wire.alpha_e12,
            targets: projections("targets", &wire.targets)?,
            start: wire.start.map(TryInto::try_into).transpose()?,
        })
    }
}

impl TryFrom<v1::ModelFile> for ModelFile {
    type Error = BadMessage;

    fn try_from(wire: v1::ModelFile) -> Result<Self, BadMessage> {
        Ok(Self { name: wire.name, sha256: bytes("sha256", &wire.sha256)?, bytes: wire.bytes })
    }
}

impl From<&ModelFile> for v1::ModelFile {
    fn from(file: &ModelFile) -> Self {
        Self { name: file.name.clone(), sha256: file.sha256.to_vec(), bytes: file.bytes }
    }
}

impl TryFrom<v1::CheckpointReading> for CheckpointReading {
    type Error = BadMessage;

    fn try_from(wire: v1::CheckpointReading) -> Result<Self, BadMessage> {
        let v1::CheckpointReading { excerpt, loss_e6, held_back_loss_e6, diverged_at, tallies } =
            wire;
        let tallies = tallies.map(|of| CheckpointTallies {
            steps: of.steps.unwrap_or_default().into(),
            evaluated: of.evaluated.unwrap_or_default().into(),
            waited_ms: of.waited_ms,
        });
        Ok(Self {
            excerpt: bytes("excerpt", &excerpt)?,
            loss_e6,
            held_back_loss_e6,
            diverged_at,
            tallies,
        })
    }
}

impl From<CheckpointReading> for v1::CheckpointReading {
    fn from(reading: CheckpointReading) -> Self {
        let CheckpointReading { excerpt, loss_e6, held_back_loss_e6, diverged_at, tallies } =
            reading;
        let tallies = tallies.map(|of| v1::CheckpointTallies {
            steps: Some(of.steps.into()),
            evaluated: Some(of.evaluated.into()),
            waited_ms: of.waited_ms,
        });
        Self { excerpt: excerpt.to_vec(), loss_e6, held_back_loss_e6, diverged_at, tallies }
    }
}
