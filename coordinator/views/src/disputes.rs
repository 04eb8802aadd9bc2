//! The view of a dispute, as JSON and as text.

use super::common::mai;
use matrixai_proto::v1;
use serde::Serialize;

/// A dispute about one result of a job. Ids and hashes are hexadecimal, and money is in MAI.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DisputeView {
    /// The dispute's id.
    pub id: String,
    /// The id of the job to which the result belongs.
    pub job: String,
    /// The account that owns the job.
    pub buyer: String,
    /// A description of the disputed result, such as "segment 3".
    pub subject: String,
    /// "queued", "playing", "judging" or "closed".
    pub stage: String,
    /// "defender_lost", "challenger_lost", "both_lost", "stored", "undecided" or "dropped". It is
    /// empty until the verdict.
    pub verdict: String,
    /// The party that delivered the result.
    pub defender: Option<DisputePartyView>,
    /// The party that contests the result. It is absent if the coordinators only confirm that the
    /// defender's results are stored.
    pub challenger: Option<DisputePartyView>,
    /// The rounds of the bisection so far.
    pub rounds: Vec<DisputeRoundView>,
    /// The price of the repeated work, which the loser owes.
    pub cost: String,
    /// The part of the cost that has been paid.
    pub paid: String,
    /// The time at which the dispute was opened.
    pub opened_ms: u64,
    /// The time of the verdict.
    pub decided_ms: Option<u64>,
    /// Sentences that explain the claims, the recomputed step and the consequences.
    pub explanation: Vec<String>,
    /// The money that a machine has lost by silence, while that may still return.
    pub escrow: Option<DisputeEscrowView>,
}

/// The forfeited pay and the cost of a machine that has run out of time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DisputeEscrowView {
    /// The silent machine.
    pub machine: String,
    /// The amount in escrow.
    pub amount: String,
    /// The game's final deadline or, if the opponent is convicted, the time at which the amount returns.
    pub due_ms: u64,
    /// Whether the opponent has been convicted.
    pub vindicated: bool,
}

/// The defender or the challenger of a dispute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DisputePartyView {
    /// The machine that plays. It is absent if the job's owner plays itself.
    pub machine: Option<String>,
    /// The party's account.
    pub owner: String,
    /// The money that is reserved for the other party's costs.
    pub bond: String,
    /// The time by which the party must move, if it is its turn.
    pub due_ms: Option<u64>,
    /// Whether the party has run out of time, so that its deposit is frozen until it plays.
    pub silent: bool,
    /// Whether the referee has found the party's result to be wrong.
    pub convicted: bool,
}

/// One round of a dispute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DisputeRoundView {
    /// The SHA-256 of the defender's evidence, once it has moved.
    pub defender: Option<String>,
    /// The SHA-256 of the challenger's evidence, once it has moved.
    pub challenger: Option<String>,
    /// The finding on which a majority of the coordinators has agreed.
    pub finding: Option<DisputeFindingView>,
    /// The node numbers of the coordinators that signed the finding.
    pub judges: Vec<u64>,
}

/// The coordinators' finding on one round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DisputeFindingView {
    /// "narrowed", "decided", "missing" or "undecided".
    pub kind: String,
    /// The first step in which the parties differ, if the finding narrows the dispute.
    pub index: u32,
    /// Whether the next round is the last.
    pub is_last: bool,
    /// Whether the defender is wrong, or its evidence is missing.
    pub defender: bool,
    /// Whether the challenger is wrong, or its evidence is missing.
    pub challenger: bool,
    /// The name of the step, or the reason for the decision.
    pub text: String,
}

impl DisputeView {
    /// Returns the verdict in words, or the stage if there is no verdict yet.
    pub fn status_text(&self) -> &str {
        let is_convicted = |party: &Option<DisputePartyView>| party.iter().any(|of| of.convicted);
        let (defender, challenger) = (is_convicted(&self.defender), is_convicted(&self.challenger));
        let has_game = self.challenger.is_some() && !self.rounds.is_empty();
        match (self.verdict.as_str(), self.stage.as_str()) {
            ("defender_lost", _) if challenger && !defender => "the challenger lost in the end",
            ("challenger_lost", _) if defender && !challenger => "the defender lost in the end",
            ("defender_lost", _) if has_game && !defender => "the defender ran out of time",
            ("challenger_lost", _) if has_game && !challenger => "the challenger ran out of time",
            ("defender_lost", _) => "the defender lost",
            ("challenger_lost", _) => "the challenger lost",
            ("both_lost", _) => "both parties lost",
            ("stored", _) => "the results are stored",
            ("", "queued") => "waiting for another dispute to end",
            ("", "playing") => "waiting for the parties' evidence",
            ("", "judging") => "waiting for the coordinators' finding",
            ("", stage) => stage,
            (verdict, _) => verdict,
        }
    }
}

impl From<&v1::Dispute> for DisputeView {
    fn from(dispute: &v1::Dispute) -> Self {
        Self {
            id: hex::encode(&dispute.id),
            job: hex::encode(&dispute.job),
            buyer: hex::encode(&dispute.buyer),
            subject: dispute.subject.clone(),
            stage: dispute.stage.clone(),
            verdict: dispute.verdict.clone(),
            defender: dispute.defender.as_ref().map(Into::into),
            challenger: dispute.challenger.as_ref().map(Into::into),
            rounds: dispute.rounds.iter().map(Into::into).collect(),
            cost: mai(&dispute.cost),
            paid: mai(&dispute.paid),
            opened_ms: dispute.opened_ms,
            decided_ms: known_time(dispute.decided_ms),
            explanation: dispute.explanation.clone(),
            escrow: dispute.escrow.as_ref().map(|escrow| DisputeEscrowView {
                machine: hex::encode(&escrow.machine),
                amount: mai(&escrow.amount),
                due_ms: escrow.due_ms,
                vindicated: escrow.vindicated,
            }),
        }
    }
}

impl From<&v1::DisputeParty> for DisputePartyView {
    fn from(party: &v1::DisputeParty) -> Self {
        Self {
            machine: known_hex(&party.machine),
            owner: hex::encode(&party.owner),
            bond: mai(&party.bond),
            due_ms: known_time(party.due_ms),
            silent: party.silent,
            convicted: party.convicted,
        }
    }
}

impl From<&v1::DisputeRound> for DisputeRoundView {
    fn from(round: &v1::DisputeRound) -> Self {
        Self {
            defender: known_hex(&round.defender),
            challenger: known_hex(&round.challenger),
            finding: round.finding.as_ref().map(Into::into),
            judges: round.judges.clone(),
        }
    }
}

impl From<&v1::DisputeFinding> for DisputeFindingView {
    fn from(finding: &v1::DisputeFinding) -> Self {
        Self {
            kind: finding.kind.clone(),
            index: finding.index,
            is_last: finding.is_last,
            defender: finding.defender,
            challenger: finding.challenger,
            text: finding.text.clone(),
        }
    }
}

/// Returns whether a dispute is only the coordinators' check that a segment's inputs are stored, and has
/// found no fault. Such a check has no challenger, and every training on one machine has some.
pub fn is_routine_storage_check(dispute: &v1::Dispute) -> bool {
    dispute.challenger.is_none() && matches!(dispute.verdict.as_str(), "" | "stored" | "dropped")
}

fn known_hex(bytes: &[u8]) -> Option<String> {
    (!bytes.is_empty()).then(|| hex::encode(bytes))
}

fn known_time(ms: u64) -> Option<u64> {
    (ms > 0).then_some(ms)
}
