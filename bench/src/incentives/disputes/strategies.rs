//! The strategies of a party that controls several accounts, as behaviours of its machines.

use crate::sim::{
    behaviour::{Evidence, Misbehaviour},
    rng::Rng,
    verified::Cheat,
};

/// A way in which a party might try to profit from disputes. In all but the last six, the party is
/// the buyer, and each of its further accounts owns a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DisputeStrategy {
    /// The machines contradict every result that they check, and play their games to the end. In a
    /// training, each tells a lie of its own.
    Dissents,
    /// The machines contradict every result with the same lie.
    Colludes,
    /// The machines contradict every result, and move only just before their clocks run out.
    Stalls,
    /// The machines contradict every result, and never move.
    StaysSilent,
    /// The machines contradict every result, and name evidence that they have not uploaded.
    WithholdsEvidence,
    /// The machines accept checks, and never report them.
    IgnoresChecks,
    /// The machines agree on false reductions and checkpoints.
    FalsifiesModels,
    /// The machines report false accuracies and fingerprints.
    FalsifiesMetrics,
    /// The machines call correct deltas false, and stored answers missing.
    Slanders,
    /// The machines forge their own work and confirm each other's, so that the job fails unpaid.
    Sabotages,
    /// Each machine follows one of the strategies above.
    Mixes,
    /// The machines are honest, and the buyer challenges correct results after the job.
    ChallengesFrivolously,
    /// A provider forges its work, and the only other machine is an honest verifier.
    ForgesAlone,
    /// A provider works correctly, and loses on purpose to the false challenge of an accomplice.
    LosesToAccomplice,
    /// A provider forges its work, and an accomplice challenges it and loses on purpose.
    ShieldsForger,
    /// A provider forges its work, and concedes the game against an honest verifier.
    Concedes,
    /// A provider forges its work, and never moves against an honest verifier.
    Outwaits,
    /// A provider forges its work and moves only after it has lost by silence. An accomplice then loses
    /// on purpose, so that the pay returns from escrow.
    FeignsSilence,
}

impl DisputeStrategy {
    /// All strategies.
    pub const ALL: [Self; 18] = [
        Self::Dissents,
        Self::Colludes,
        Self::Stalls,
        Self::StaysSilent,
        Self::WithholdsEvidence,
        Self::IgnoresChecks,
        Self::FalsifiesModels,
        Self::FalsifiesMetrics,
        Self::Slanders,
        Self::Sabotages,
        Self::Mixes,
        Self::ChallengesFrivolously,
        Self::ForgesAlone,
        Self::LosesToAccomplice,
        Self::ShieldsForger,
        Self::Concedes,
        Self::Outwaits,
        Self::FeignsSilence,
    ];

    /// Returns whether the buyer belongs to the dishonest party.
    pub fn is_buyers(self) -> bool {
        self < Self::ForgesAlone
    }

    /// Returns whether the party is a provider with a single machine.
    pub(super) fn is_alone(self) -> bool {
        matches!(self, Self::ForgesAlone | Self::Concedes | Self::Outwaits)
    }

    /// Returns the strategy of one of the party's machines.
    pub(super) fn of_machine(self, rng: &mut Rng) -> Self {
        if self == Self::Mixes { *rng.pick(&Self::ALL[..Self::Mixes as usize]) } else { self }
    }

    /// Returns the behaviour of the party's machine at this position.
    pub(super) fn behaviour(self, position: usize) -> Misbehaviour {
        let honest = Misbehaviour::none();
        let dissents = Misbehaviour { lies_about_replays: true, ..honest };
        let forges = Misbehaviour { lies_about_deltas: true, ..honest };
        let concedes = Misbehaviour { evidence: Evidence::Conceding, ..honest };
        match (self, position) {
            (Self::Dissents | Self::Stalls, _) | (Self::LosesToAccomplice, 1) => dissents,
            (Self::Colludes, _) => Misbehaviour { colludes: true, ..dissents },
            (Self::StaysSilent, _) => Misbehaviour { ignores_disputes: true, ..dissents },
            (Self::WithholdsEvidence, _) => {
                Misbehaviour { evidence: Evidence::Unstored, ..dissents }
            }
            (Self::IgnoresChecks, _) => Misbehaviour { ignores_checks: true, ..honest },
            (Self::FalsifiesModels, _) => {
                Misbehaviour { lies_about_models: true, colludes: true, ..honest }
            }
            (Self::FalsifiesMetrics, _) => Misbehaviour { lies_about_metrics: true, ..honest },
            (Self::Slanders, _) => Misbehaviour { slanders: true, ..honest },
            (Self::Sabotages, _) => {
                Misbehaviour { lies_about_deltas: true, colludes: true, ..dissents }
            }
            (Self::ForgesAlone, _) | (Self::ShieldsForger | Self::FeignsSilence, 0) => forges,
            (Self::Concedes, _) => Misbehaviour { evidence: Evidence::Conceding, ..forges },
            (Self::Outwaits, _) => Misbehaviour { ignores_disputes: true, ..forges },
            (Self::LosesToAccomplice | Self::ShieldsForger | Self::FeignsSilence, _) => concedes,
            (Self::Mixes | Self::ChallengesFrivolously, _) => honest,
        }
    }

    /// Returns the way in which the party's lying machines cheat in inference jobs and WASI programs.
    pub(super) fn cheat(self) -> Cheat {
        match self {
            Self::Sabotages | Self::ShieldsForger | Self::FeignsSilence => Cheat::AllResults,
            _ if self.is_alone() => Cheat::AllResults,
            _ => Cheat::FalseChecks,
        }
    }
}
