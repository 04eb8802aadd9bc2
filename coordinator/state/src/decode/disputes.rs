//! Decodes the commands for disputes from their wire forms.

use super::{values::money, verification};
use crate::{
    command::{
        Command,
        disputes::{ChallengedResult, DisputeCommand, JudgeDispute, OpenDispute, PlayDispute},
    },
    ids::{DisputeId, Hash, JobId},
    outcome::{Detail, Refusal},
    rows::disputes::{Finding, FindingKind},
};
use matrixai_proto::{
    convert::bytes,
    referee::FINDING_TEXT_BYTES_MAX,
    v1::{self, open_dispute::Claim},
};

/// The longest outage that the administrators can allow, in seconds (a week).
const OUTAGE_S_MAX: u32 = 604_800;

pub(super) fn open(c: &v1::OpenDispute) -> Result<Command, Refusal> {
    let result = match c.claim.as_ref().ok_or_else(|| malformed("the claim is missing"))? {
        Claim::Segment(segment) => ChallengedResult::Segment(*segment),
        Claim::Checkpoint(round) => ChallengedResult::Checkpoint(*round),
        Claim::Task(task) => ChallengedResult::Task(*task),
        Claim::Streamed(answer) => ChallengedResult::Streamed(verification::sample(answer)?),
        Claim::Vindicated(id) => ChallengedResult::Vindicated(DisputeId(bytes("vindicated", id)?)),
    };
    let (job, bond_limit) = (JobId(bytes("job", &c.job)?), money("bond_limit", &c.bond_limit)?);
    Ok(Command::Dispute(DisputeCommand::Open(OpenDispute { job, result, bond_limit }).into()))
}

pub(super) fn play(c: &v1::PlayDispute) -> Result<Command, Refusal> {
    let (dispute, evidence) =
        (DisputeId(bytes("dispute", &c.dispute)?), bytes("evidence", &c.evidence)?);
    Ok(Command::Dispute(
        DisputeCommand::Play(PlayDispute { dispute, round: c.round, evidence }).into(),
    ))
}

pub(super) fn judge(c: v1::JudgeDispute) -> Result<Command, Refusal> {
    let v1::DisputeFinding { kind, index, is_last, defender, challenger, text } =
        c.finding.unwrap_or_default();
    let kind = FindingKind::ALL.into_iter().find(|known| known.as_str() == kind);
    let kind = kind
        .ok_or_else(|| malformed("the finding must be narrowed, decided, missing or undecided"))?;
    if text.len() > FINDING_TEXT_BYTES_MAX || text.contains(char::is_control) {
        return Err(malformed("a finding's text has at most 200 bytes and no control characters"));
    }
    let finding = Finding { kind, index, is_last, against: [defender, challenger], text };
    let (dispute, hearing) = (DisputeId(bytes("dispute", &c.dispute)?), c.hearing);
    Ok(Command::Dispute(DisputeCommand::Judge(JudgeDispute { dispute, hearing, finding }).into()))
}

pub(super) fn evidence_space(c: v1::ReportEvidenceSpace) -> Command {
    let v1::ReportEvidenceSpace { is_full, refuses_checkpoints } = c;
    Command::Dispute(DisputeCommand::ReportEvidenceSpace { is_full, refuses_checkpoints }.into())
}

pub(super) fn outage_s(c: v1::SetDisputeOutage) -> Result<u32, Refusal> {
    let outage_s = Some(c.outage_s).filter(|outage_s| *outage_s <= OUTAGE_S_MAX);
    outage_s.ok_or_else(|| malformed("the outage may be at most 7 days"))
}

pub(super) fn false_delta(named: Option<&v1::FalseDelta>) -> Result<Option<(u32, Hash)>, Refusal> {
    named.map(|named| Ok((named.virtual_worker, bytes("false_delta", &named.delta)?))).transpose()
}

fn malformed(what: &str) -> Refusal {
    Refusal::Malformed(Detail::new(what))
}
