//! Conversions of the terms and commitments of inference jobs and verified programs.

use super::{BadMessage, bytes};
use crate::v1;
use matrixai_protocol::{
    reruns::{ReportedFuel, RerunTerms},
    verification::{AnswerCommitment, VerificationTerms},
};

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

impl From<v1::RerunTerms> for RerunTerms {
    fn from(v1::RerunTerms { share_e6, tolerance_e15, checks_unrented }: v1::RerunTerms) -> Self {
        Self { share_e6, tolerance_e15, checks_unrented }
    }
}

impl From<RerunTerms> for v1::RerunTerms {
    fn from(RerunTerms { share_e6, tolerance_e15, checks_unrented }: RerunTerms) -> Self {
        Self { share_e6, tolerance_e15, checks_unrented }
    }
}

impl From<v1::ReportedFuel> for ReportedFuel {
    fn from(v1::ReportedFuel { total, peak_task, peak }: v1::ReportedFuel) -> Self {
        Self { total, peak_task, peak }
    }
}

impl From<ReportedFuel> for v1::ReportedFuel {
    fn from(ReportedFuel { total, peak_task, peak }: ReportedFuel) -> Self {
        Self { total, peak_task, peak }
    }
}
