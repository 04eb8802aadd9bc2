//! Decodes the commands for checks of answers from their wire forms.

use crate::{
    command::verification::{
        AnswerChecked, AnswerFinding, RerunCompared, RerunFinding, SampleAnswer,
    },
    ids::JobId,
    outcome::{Detail, Refusal},
};
use matrixai_proto::{convert::bytes, v1};
use matrixai_protocol::{array::CHUNKS_MAX, verification::AnswerOpening};

/// The maximum length of the audit path from an answer's leaf to a commitment.
const PATH_HASHES_MAX: usize = CHUNKS_MAX.ilog2() as usize;

pub(super) fn sample(c: &v1::SampleAnswer) -> Result<SampleAnswer, Refusal> {
    let commitment = c.commitment.as_ref().filter(|of| (of.first, of.count) == (0, 1));
    let commitment = commitment.ok_or_else(|| malformed("the commitment must cover one answer"))?;
    Ok(SampleAnswer {
        job: JobId(bytes("job", &c.job)?),
        commitment: commitment.try_into()?,
        signature: bytes("signature", &c.signature)?,
        memory_bytes: c.memory_bytes,
    })
}

pub(super) fn checked(c: &v1::AnswerChecked) -> Result<AnswerChecked, Refusal> {
    if c.path.len() > PATH_HASHES_MAX {
        return Err(malformed("the audit path is too long"));
    }
    let finding = match c.finding.as_str() {
        "opened" => {
            let (result, witness) = (bytes("result", &c.result)?, bytes("witness", &c.witness)?);
            let path = c.path.iter().map(|hash| bytes("path", hash)).collect::<Result<_, _>>()?;
            AnswerFinding::Opened(AnswerOpening { result, witness }, path)
        }
        "differs" => AnswerFinding::Differs(bytes("dissent", &c.dissent)?),
        "stored" => AnswerFinding::Stored(bytes("result", &c.result)?),
        "missing" => AnswerFinding::Missing,
        "failed" => AnswerFinding::Failed,
        _ => return Err(malformed("finding must be opened, differs, stored, missing or failed")),
    };
    let v1::AnswerChecked { check, attempt, cpu_us, .. } = *c;
    Ok(AnswerChecked { job: JobId(bytes("job", &c.job)?), check, attempt, finding, cpu_us })
}

pub(super) fn compared(c: &v1::RerunCompared) -> Result<RerunCompared, Refusal> {
    let finding = RerunFinding::ALL.into_iter().find(|finding| finding.as_str() == c.finding);
    let finding = finding.ok_or_else(|| malformed("the finding of the comparison is unknown"))?;
    let v1::RerunCompared { check, attempt, fuel, .. } = *c;
    Ok(RerunCompared { job: JobId(bytes("job", &c.job)?), check, attempt, finding, fuel })
}

fn malformed(reason: &str) -> Refusal {
    Refusal::Malformed(Detail::new(reason))
}
