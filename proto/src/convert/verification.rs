//! Conversions of the terms and commitments of the proof of inference.

use super::{BadMessage, bytes};
use crate::v1;
use matrixai_protocol::verification::{AnswerCommitment, VerificationTerms};

impl From<v1::VerificationTerms> for VerificationTerms {
    fn from(
        v1::VerificationTerms { share_e6, at_once, verifier_wait_s }: v1::VerificationTerms,
    ) -> Self {
        Self { share_e6, at_once, verifier_wait_s }
    }
}

impl From<VerificationTerms> for v1::VerificationTerms {
    fn from(VerificationTerms { share_e6, at_once, verifier_wait_s }: VerificationTerms) -> Self {
        Self { share_e6, at_once, verifier_wait_s }
    }
}

impl TryFrom<&v1::AnswerCommitment> for AnswerCommitment {
    type Error = BadMessage;

    fn try_from(wire: &v1::AnswerCommitment) -> Result<Self, BadMessage> {
        Ok(Self {
            prover: bytes("prover", &wire.prover)?,
            first: wire.first,
            count: wire.count,
            root: bytes("root", &wire.root)?,
            evidence: bytes("evidence", &wire.evidence)?,
        })
    }
}

impl From<AnswerCommitment> for v1::AnswerCommitment {
    fn from(AnswerCommitment { prover, first, count, root, evidence }: AnswerCommitment) -> Self {
        Self { prover: prover.into(), first, count, root: root.into(), evidence: evidence.into() }
    }
}
