//! Stored rows of disputes.

use crate::{
    ids::{AccountId, DisputeId, Hash, JobId, MachineId, NodeId},
    keyed::Identified,
    money::Money,
};
use matrixai_proto::v1;
use prost::Message as _;
use serde::{Deserialize, Serialize};

/// The part of a job that a dispute concerns. A subject has at most one pending dispute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Subject {
    /// The accuracy that the verifiers of an MLP have measured.
    Accuracy,
    /// The replay of this segment of a training in rounds.
    Replay(u64),
    /// The delta of this round and virtual worker, which a member has found to be false.
    Delta(u32, u32),
    /// The members' reductions after this many rounds.
    Reduction(u32),
    /// The contribution at this position in this segment of a step-synchronous job.
    Shares(u32, u32),
    /// The fingerprints that a verifier has reported for such a contribution.
    Fingerprints(u32, u32),
    /// The members' reports of this checkpoint of a step-synchronous job.
    Checkpoint(u32),
    /// The check with this number of an inference job or a verified program.
    Check(u32),
    /// The buyer's challenge of the claim with this hash.
    Challenge(Hash),
}

/// One of the two roles in a dispute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The party that holds the claim to be true.
    Defender,
    /// The party that holds the claim to be false.
    Challenger,
}

impl Side {
    /// Both roles, in the order in which they are stored.
    pub const BOTH: [Self; 2] = [Self::Defender, Self::Challenger];

    /// Returns the opposite role.
    #[must_use]
    pub const fn other(self) -> Self {
        match self {
            Self::Defender => Self::Challenger,
            Self::Challenger => Self::Defender,
        }
    }
}

/// The signer of a party's moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Player {
    /// A machine plays.
    Machine(MachineId),
    /// The job's owner plays on its own computer.
    Buyer(AccountId),
}

/// A party to a dispute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Party {
    /// The signer of the party's moves.
    pub player: Player,
    /// The account that pays or is paid.
    pub owner: AccountId,
    /// The money that was reserved on that account until the verdict.
    pub bond: Money,
    /// The time that each round adds to the party's clock, in ms.
    pub allowance_ms: u64,
    /// The time that is left on the party's clock, in ms.
    pub clock_ms: u64,
    /// Whether the party has run out of time, which freezes its deposit.
    pub is_silent: bool,
    /// Whether the referee has proven the party wrong.
    pub is_convicted: bool,
}

impl Party {
    /// Returns the party's machine, unless the buyer plays.
    pub const fn machine(&self) -> Option<MachineId> {
        match self.player {
            Player::Machine(machine) => Some(machine),
            Player::Buyer(_) => None,
        }
    }
}

/// The stage that a dispute has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DisputeStage {
    /// The challenger's funds do not cover the cost yet, or a party plays another game.
    Queued,
    /// A party has to move.
    Playing,
    /// The coordinators have to agree on a finding.
    Judging,
    /// Nothing more can happen.
    Closed,
}

impl DisputeStage {
    /// Returns the stage's name in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Playing => "playing",
            Self::Judging => "judging",
            Self::Closed => "closed",
        }
    }
}

/// The result of a dispute for its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The claim does not stand.
    DefenderLost,
    /// The challenger is eliminated, which does not confirm the claim.
    ChallengerLost,
    /// The coordinators' own result differs from those of both parties.
    BothLost,
    /// The coordinators store the artifacts in question.
    Stored,
    /// The referee cannot decide, so a vote does.
    Undecided,
    /// The game was not played to its end, and nobody pays.
    Dropped,
}

impl Verdict {
    /// Returns the verdict's name in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::DefenderLost => "defender_lost",
            Self::ChallengerLost => "challenger_lost",
            Self::BothLost => "both_lost",
            Self::Stored => "stored",
            Self::Undecided => "undecided",
            Self::Dropped => "dropped",
        }
    }

    /// Returns the verdict against one party.
    pub(crate) const fn against(side: Side) -> Self {
        match side {
            Side::Defender => Self::DefenderLost,
            Side::Challenger => Self::ChallengerLost,
        }
    }

    /// Returns whether a party has lost.
    pub fn is_against(self, side: Side) -> bool {
        self == Self::BothLost || self == Self::against(side)
    }
}

/// The kinds of findings, which `DisputeFinding` in disputes.proto describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FindingKind {
    /// The next round examines one step.
    Narrowed,
    /// The marked parties are wrong.
    Decided,
    /// The evidence of the marked parties is not stored.
    Missing,
    /// The referee cannot decide.
    Undecided,
}

impl FindingKind {
    /// All kinds of findings.
    pub const ALL: [Self; 4] = [Self::Narrowed, Self::Decided, Self::Missing, Self::Undecided];

    /// Returns the kind's name in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Narrowed => "narrowed",
            Self::Decided => "decided",
            Self::Missing => "missing",
            Self::Undecided => "undecided",
        }
    }
}

/// A coordinator's finding in one hearing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The kind of finding.
    pub kind: FindingKind,
    /// The step that the next round examines.
    pub index: u32,
    /// Whether one party's evidence suffices in the next round.
    pub is_last: bool,
    /// Whether the finding marks the defender, and whether it marks the challenger.
    pub against: [bool; 2],
    /// The name of the step, or the reason for the decision.
    pub text: String,
}

impl From<&Finding> for v1::DisputeFinding {
    fn from(finding: &Finding) -> Self {
        let Finding { kind, index, is_last, against: [defender, challenger], text } =
            finding.clone();
        Self { kind: kind.as_str().to_owned(), index, is_last, defender, challenger, text }
    }
}

/// One round of a game.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisputeRound {
    /// The artifacts with the defender's and the challenger's evidence.
    pub moves: [Option<Hash>; 2],
    /// The agreed finding.
    pub finding: Option<Finding>,
    /// The coordinators that signed that finding.
    pub judges: Vec<NodeId>,
}

/// A dispute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisputeRow {
    /// The dispute's id.
    pub id: DisputeId,
    /// The job whose result is disputed.
    pub job: JobId,
    /// The job's owner.
    pub buyer: AccountId,
    /// The disputed part of the job.
    pub subject: Subject,
    /// The encoded `DisputeCase`. It is stored because a rollback deletes the rows that it came from.
    pub(crate) case: Vec<u8>,
    /// The inputs that the buyer supplies, until the coordinators have confirmed that they are stored.
    pub required: Vec<Hash>,
    /// The machine that made the claim. It is not the defender if its worker cannot play.
    pub accused: MachineId,
    /// The defender and, unless only storage is in question, the challenger.
    pub parties: Vec<Party>,
    /// Whether the parties move. Otherwise the coordinators decide on their own.
    pub is_game: bool,
    /// The stage that the dispute has reached.
    pub stage: DisputeStage,
    /// The rounds so far. There are none before the start.
    pub rounds: Vec<DisputeRound>,
    /// The number of findings that have been agreed on.
    pub hearing: u32,
    /// Each coordinator's finding in the current hearing.
    pub findings: Vec<(NodeId, Finding)>,
    /// The price of the repeated work, which the loser pays.
    pub cost: Money,
    /// The part of the defender's bond that is pay of a settled training, and returns to the buyer if
    /// the defender loses.
    pub refund: Money,
    /// The part of the cost that was paid.
    pub paid: Money,
    /// The verdict. A party that has lost by silence may still finish the game afterwards.
    pub verdict: Option<Verdict>,
    /// Whether a rollback has discarded the result, so that the subject now names another one.
    pub(crate) is_superseded: bool,
    /// The ledger time at which the dispute was opened, in ms.
    pub opened_ms: u64,
    /// The ledger time of the verdict, in ms, or 0 before it.
    pub decided_ms: u64,
    /// The ledger time up to which the clocks have been charged, in ms.
    pub charged_ms: u64,
    /// The time for which the dispute has waited for funds or for a finding, in ms.
    pub(crate) waited_ms: u64,
    /// The ledger time of the dispute's timer, in ms.
    pub(crate) due_ms: u64,
}

impl Identified for DisputeRow {
    type Id = DisputeId;

    fn id(&self) -> &DisputeId {
        &self.id
    }
}

impl DisputeRow {
    /// Returns the disputed claim with its context.
    pub fn case(&self) -> v1::DisputeCase {
        v1::DisputeCase::decode(self.case.as_slice()).unwrap_or_default()
    }

    /// Returns the party in a role.
    pub fn party(&self, side: Side) -> Option<&Party> {
        self.parties.get(side as usize)
    }

    /// Returns the machine that plays a role.
    pub fn machine(&self, side: Side) -> Option<MachineId> {
        self.party(side)?.machine()
    }

    /// Returns the machines whose pay or deposit is at stake. One may be listed twice.
    pub fn machines(&self) -> impl Iterator<Item = MachineId> {
        self.parties.iter().filter_map(Party::machine).chain([self.accused])
    }

    /// Returns the role of a player.
    pub fn side_of(&self, player: Player) -> Option<Side> {
        Side::BOTH.into_iter().find(|side| self.party(*side).is_some_and(|of| of.player == player))
    }

    /// Returns whether only the storage of the defender's results is in question.
    pub fn is_about_storage(&self) -> bool {
        self.party(Side::Challenger).is_none()
    }

    /// Returns whether a party has to move. After a verdict by silence, the winner moves only in
    /// reply.
    pub fn is_turn(&self, side: Side) -> bool {
        let has_moved = |side: Side| {
            self.rounds.last().is_some_and(|round| round.moves[side as usize].is_some())
        };
        let is_silent = self.party(side).is_some_and(|party| party.is_silent);
        self.stage == DisputeStage::Playing
            && !has_moved(side)
            && (self.verdict.is_none() || is_silent || has_moved(side.other()))
    }

    /// Returns the step that each finished round has selected.
    pub fn path(&self) -> Vec<u32> {
        let findings = self.rounds.iter().filter_map(|round| round.finding.as_ref());
        findings.filter(|of| of.kind == FindingKind::Narrowed).map(|of| of.index).collect()
    }
}

/// The money that a machine has lost by silence, while that may still return.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EscrowRow {
    /// The machine that has run out of time.
    pub machine: MachineId,
    /// The machine's owner.
    pub owner: AccountId,
    /// The buyer, and the forfeited pay that is reserved on its account.
    pub pay: (AccountId, Money),
    /// The winner's account, and the cost of the game that is reserved on it.
    pub cost: (AccountId, Money),
    /// Whether the machine can finish the game, and so loses its deposit if it does not.
    pub can_continue: bool,
    /// The ledger time from which the final deadline is counted, in ms.
    pub since_ms: u64,
    /// The ledger time at which the opponent was convicted, in ms.
    pub vindicated_ms: Option<u64>,
    /// The ledger time of the escrow's timer, in ms.
    pub(crate) due_ms: u64,
}

impl EscrowRow {
    /// Returns the amount that may return to the machine's owner.
    pub fn total(&self) -> Money {
        self.pay.1.checked_add(self.cost.1).unwrap_or(Money::MAX)
    }
}
