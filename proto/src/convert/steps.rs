//! Conversions for the records and commitments of step-synchronous training.

use super::{BadMessage, bytes};
use crate::v1;
use matrixai_protocol::{
    Hash,
    language::SampledGroup,
    steps::{Contribution, ShareOpening, ShareRecord, StepRecord},
};

impl TryFrom<v1::StepShare> for ShareRecord {
    type Error = BadMessage;

    fn try_from(wire: v1::StepShare) -> Result<Self, BadMessage> {
        Ok(Self {
            machine: bytes("machine", &wire.machine)?,
            examples: wire.examples,
            loss: wire.loss,
            sum: bytes("sum", &wire.sum)?,
            seal: bytes("seal", &wire.seal)?,
            tally: wire.tally.unwrap_or_default().into(),
            rewards: wire.rewards,
        })
    }
}

impl From<&ShareRecord> for v1::StepShare {
    fn from(share: &ShareRecord) -> Self {
        Self {
            machine: share.machine.to_vec(),
            examples: share.examples.clone(),
            loss: share.loss,
            sum: share.sum.to_vec(),
            seal: share.seal.to_vec(),
            tally: (share.tally != Default::default()).then(|| share.tally.into()),
            rewards: share.rewards.clone(),
        }
    }
}

impl TryFrom<v1::CompletedStep> for StepRecord {
    type Error = BadMessage;

    fn try_from(wire: v1::CompletedStep) -> Result<Self, BadMessage> {
        Ok(Self {
            step: wire.step,
            shares: wire.shares.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            total: bytes("total", &wire.total)?,
            waited_ms: wire.waited_ms,
        })
    }
}

impl From<&StepRecord> for v1::CompletedStep {
    fn from(record: &StepRecord) -> Self {
        Self {
            step: record.step,
            shares: record.shares.iter().map(Into::into).collect(),
            total: record.total.to_vec(),
            signature: None,
            waited_ms: record.waited_ms,
        }
    }
}

impl TryFrom<v1::SegmentContribution> for Contribution {
    type Error = BadMessage;

    fn try_from(wire: v1::SegmentContribution) -> Result<Self, BadMessage> {
        Ok(Self {
            machine: bytes("machine", &wire.machine)?,
            commitment: bytes("commitment", &wire.commitment)?,
            examples: wire.examples,
            tokens: wire.tokens,
        })
    }
}

impl From<&Contribution> for v1::SegmentContribution {
    fn from(contribution: &Contribution) -> Self {
        Self {
            machine: contribution.machine.to_vec(),
            commitment: contribution.commitment.to_vec(),
            examples: contribution.examples,
            tokens: contribution.tokens,
        }
    }
}

impl TryFrom<v1::OpenedShares> for ShareOpening {
    type Error = BadMessage;

    fn try_from(wire: v1::OpenedShares) -> Result<Self, BadMessage> {
        let hashes = |name, list: &[Vec<u8>]| -> Result<Vec<Hash>, BadMessage> {
            list.iter().map(|hash| bytes(name, hash)).collect()
        };
        Ok(Self {
            claim: bytes("claim", &wire.claim)?,
            traces: hashes("traces", &wire.traces)?,
            path: hashes("path", &wire.path)?,
        })
    }
}

impl From<&ShareOpening> for v1::OpenedShares {
    fn from(opening: &ShareOpening) -> Self {
        let hashes = |list: &[Hash]| list.iter().map(|hash| hash.to_vec()).collect();
        Self {
            claim: opening.claim.to_vec(),
            traces: hashes(&opening.traces),
            path: hashes(&opening.path),
        }
    }
}

impl From<v1::SampledGroup> for SampledGroup {
    fn from(v1::SampledGroup { step, position, example, completions }: v1::SampledGroup) -> Self {
        let completions = completions.into_iter().map(|completion| completion.ids).collect();
        Self { step, position, example, completions }
    }
}

impl From<SampledGroup> for v1::SampledGroup {
    fn from(SampledGroup { step, position, example, completions }: SampledGroup) -> Self {
        let completions = completions.into_iter().map(|ids| v1::CompletionTokens { ids }).collect();
        Self { step, position, example, completions }
    }
}
