//! Coverage statistics of a campaign: every command with its outcomes, every fault and every crash
//! point that occurred.

use super::{
    entries::LoggedCommand,
    faults::{CrashPoint, TASKS},
    verified::SeedWorkload,
};
use matrixai_coordinator::core::Reply;
use matrixai_proto::{
    DESCRIPTORS,
    v1::{admin_action::Kind as Action, command::Kind},
};
use matrixai_state::Refusal;
use prost::Message as _;
use prost_types::FileDescriptorSet;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem::{Discriminant, discriminant},
    sync::LazyLock,
};

/// The names of all commands, as the variants of [`Kind`].
static COMMANDS: LazyLock<Vec<String>> = LazyLock::new(|| variants("Command"));

/// The names of all administrative actions, as the variants of [`Action`].
static ACTIONS: LazyLock<Vec<String>> = LazyLock::new(|| variants("AdminAction"));

/// The commands that no simulated party sends, each with the reason. The report names them, and a
/// long campaign fails if it never sends any other command.
const NOT_SIMULATED: [(&str, &str); 18] = [
    ("ReportStorage", "simulated coordinators have no artifact store to measure"),
    ("PardonMachine", "the checks of payments recognise a convicted machine by its suspension"),
    ("SetRewards", "only a backed network has daily rewards, and `incentives` plays them"),
    ("GrantAccess", MEMBERS),
    ("RevokeAccess", MEMBERS),
    ("SuspendAccount", OVERSIGHT),
    ("AdmitAccounts", OVERSIGHT),
    ("SetMembership", OVERSIGHT),
    ("CancelJobs", OVERSIGHT),
    ("DrainMachine", OVERSIGHT),
    ("DeleteData", OVERSIGHT),
    ("SetPortal", "the URL changes nothing else in the state"),
    ("ReplaceNode", "simulated administrators send its addition, promotion and removal separately"),
    ("WithdrawTokens", RESERVE),
    ("SetAutoWithdrawal", RESERVE),
    ("ReportChain", RESERVE),
    ("SignReserve", RESERVE),
    ("ReconcileReserve", RESERVE),
];

const RESERVE: &str = "backed networks have a simulation of their own, with a model of the chain";
const MEMBERS: &str = "simulated customers sign with their accounts' own keys";
const OVERSIGHT: &str = "the checks of progress expect that nobody else stops a customer's work";

/// A situation that a campaign must reach, because a check would otherwise pass without having
/// tested anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Case {
    ProgramCompleted,
    NoisyProgramCompleted,
    WasmCompleted,
    InferenceCompleted,
    NotReproducible,
    CompletedAfterRejection,
    FalseCheckCaught,
    MissingRecordsCaught,
    InflatedFuelCaught,
    ColludingPoolCaught,
    DepositBurned,
    PayForfeited,
    PaidExactlyByFuel,
    RoyaltyByTask,
    RoyaltyByToken,
    RoyaltyAfterRejection,
    RentedMachineIsNoHost,
    PoolFeeChangedDuringRental,
    Outvoted,
    BatchDisputed,
    WasmDisputed,
    LanguageRoundsSettled,
    StepJobSettled,
    RoundsDisputed,
    StepsDisputed,
    ServedAnswerDisputed,
    BuyerChallenged,
    MovedWhilePaused,
    ClocksStopped,
    DeletedAfterDispute,
    EntryBackdated,
    UnknownLeaderDuringRecovery,
    TileSealed,
    JobRecalled,
    JobAmended,
}

impl Case {
    const ALL: [Self; 35] = [
        Self::ProgramCompleted,
        Self::NoisyProgramCompleted,
        Self::WasmCompleted,
        Self::InferenceCompleted,
        Self::NotReproducible,
        Self::CompletedAfterRejection,
        Self::FalseCheckCaught,
        Self::MissingRecordsCaught,
        Self::InflatedFuelCaught,
        Self::ColludingPoolCaught,
        Self::DepositBurned,
        Self::PayForfeited,
        Self::PaidExactlyByFuel,
        Self::RoyaltyByTask,
        Self::RoyaltyByToken,
        Self::RoyaltyAfterRejection,
        Self::RentedMachineIsNoHost,
        Self::PoolFeeChangedDuringRental,
        Self::Outvoted,
        Self::BatchDisputed,
        Self::WasmDisputed,
        Self::LanguageRoundsSettled,
        Self::StepJobSettled,
        Self::RoundsDisputed,
        Self::StepsDisputed,
        Self::ServedAnswerDisputed,
        Self::BuyerChallenged,
        Self::MovedWhilePaused,
        Self::ClocksStopped,
        Self::DeletedAfterDispute,
        Self::EntryBackdated,
        Self::UnknownLeaderDuringRecovery,
        Self::TileSealed,
        Self::JobRecalled,
        Self::JobAmended,
    ];

    /// Returns the workload whose seeds must reach this case.
    pub fn workload(self) -> SeedWorkload {
        match self {
            Self::LanguageRoundsSettled
            | Self::StepJobSettled
            | Self::RoundsDisputed
            | Self::StepsDisputed
            | Self::ServedAnswerDisputed
            | Self::BuyerChallenged
            | Self::MovedWhilePaused
            | Self::ClocksStopped
            | Self::DeletedAfterDispute => SeedWorkload::LanguageModels,
            Self::EntryBackdated
            | Self::UnknownLeaderDuringRecovery
            | Self::TileSealed
            | Self::JobRecalled
            | Self::JobAmended => SeedWorkload::General,
            _ => SeedWorkload::VerifiedJobs,
        }
    }
}

/// Counts of the commands, outcomes and events that occurred in simulations.
#[derive(Debug, Clone, Default)]
pub struct Coverage {
    /// The counts by command and outcome.
    outcomes: BTreeMap<(&'static str, &'static str), u64>,
    points: BTreeMap<&'static str, u64>,
    cases: BTreeMap<Case, u64>,
    crash_points: BTreeMap<(&'static str, &'static str), u64>,
    names: HashMap<Discriminant<Kind>, &'static str>,
    /// The number of proposals of each administrative action.
    actions: BTreeMap<String, u64>,
}

impl Coverage {
    /// Counts the commands of a new entry, and the outcomes of envelopes that could not be decoded.
    pub fn record_commands(&mut self, decoded: &[LoggedCommand], unread: &[&'static str]) {
        for decoded in decoded {
            let name = *self
                .names
                .entry(discriminant(&decoded.kind))
                .or_insert_with(|| name(&decoded.kind));
            *self.outcomes.entry((name, decoded.outcome)).or_default() += 1;
            if let Kind::Propose(propose) = &decoded.kind {
                let action = propose.action.as_ref().and_then(|action| action.kind.as_ref());
                *self.actions.entry(action.map(action_name).unwrap_or_default()).or_default() += 1;
            }
        }
        for outcome in unread {
            *self.outcomes.entry(("(unreadable)", outcome)).or_default() += 1;
        }
    }

    /// Counts a coordinator's reply that carries no command outcome.
    pub fn reply(&mut self, reply: &Reply) {
        self.point(match reply {
            Reply::Decided { .. } => "decided",
            Reply::NotLeader => "reply: not the leader",
            Reply::LeadershipLost => "reply: leadership lost",
            Reply::Full => "reply: full",
            Reply::Reused => "reply: id in use",
            Reply::TimedOut => "reply: late",
            Reply::Upgrading => "reply: upgrading",
        });
    }

    /// Counts a named event that a series of simulations is expected to cover.
    pub fn point(&mut self, name: &'static str) {
        *self.points.entry(name).or_default() += 1;
    }

    /// Counts a required case if it has occurred.
    pub fn case(&mut self, case: Case, has_occurred: bool) {
        if has_occurred {
            *self.cases.entry(case).or_default() += 1;
        }
    }

    /// Returns the required cases that never occurred.
    pub fn unreached(&self) -> Vec<Case> {
        Case::ALL.into_iter().filter(|case| !self.cases.contains_key(case)).collect()
    }

    /// Counts a crash of a node at one of its background tasks.
    pub fn crash_point(&mut self, task: &'static str, when: CrashPoint) {
        *self.crash_points.entry((task, when.name())).or_default() += 1;
    }

    /// Adds the coverage counts of another simulation.
    pub fn merge(&mut self, other: &Self) {
        for (key, count) in &other.outcomes {
            *self.outcomes.entry(*key).or_default() += count;
        }
        for (name, count) in &other.actions {
            *self.actions.entry(name.clone()).or_default() += count;
        }
        for (key, count) in &other.crash_points {
            *self.crash_points.entry(*key).or_default() += count;
        }
        for (case, count) in &other.cases {
            *self.cases.entry(*case).or_default() += count;
        }
        for (key, count) in &other.points {
            *self.points.entry(key).or_default() += count;
        }
    }

    /// Returns all coverage counts as JSON.
    pub fn to_json(&self) -> Value {
        let mut commands: BTreeMap<&str, BTreeMap<&str, u64>> = BTreeMap::new();
        for ((command, outcome), count) in &self.outcomes {
            commands.entry(command).or_default().insert(outcome, *count);
        }
        let crash_points: BTreeMap<String, u64> = self
            .crash_points
            .iter()
            .map(|((task, side), count)| (format!("{side} {task}"), *count))
            .collect();
        let cases = BTreeMap::from(
            Case::ALL.map(|case| (format!("{case:?}"), self.cases.get(&case).unwrap_or(&0))),
        );
        let gaps = self.gaps();
        json!({
            "commands": commands, "proposed": self.actions, "points": self.points, "crash_points": crash_points, "never": gaps,
            "cases": cases, "not_simulated": BTreeMap::from(NOT_SIMULATED),
        })
    }

    /// Returns the commands and proposals that were never sent, regardless of outcome, except for
    /// those that are known not to be simulated.
    pub fn unsent(&self) -> Vec<&'static str> {
        let sent = self.outcomes.keys().map(|(command, _)| *command);
        let excused: BTreeSet<&str> = sent.chain(NOT_SIMULATED.map(|(name, _)| name)).collect();
        let commands = COMMANDS.iter().filter(|name| !excused.contains(name.as_str()));
        let is_exempt = |name: &str| NOT_SIMULATED.iter().any(|(exempt, _)| *exempt == name);
        let actions =
            ACTIONS.iter().filter(|name| !self.actions.contains_key(*name) && !is_exempt(name));
        commands.chain(actions).map(String::as_str).collect()
    }

    /// Returns the coverage gaps: commands that never succeeded, refusals that never occurred and
    /// crash points that were never hit.
    fn gaps(&self) -> Value {
        let never_done = |name: &&'static str| !self.outcomes.contains_key(&(*name, "done"));
        let commands: Vec<_> = COMMANDS.iter().map(String::as_str).filter(never_done).collect();
        let refused: BTreeSet<&str> = self.outcomes.keys().map(|(_, outcome)| *outcome).collect();
        let refusals =
            Refusal::ALL.iter().map(|(_, name, _)| *name).filter(|name| !refused.contains(name));
        let moments = TASKS.iter().flat_map(|task| {
            [CrashPoint::Before, CrashPoint::BeforeOutput, CrashPoint::AfterOutput]
                .map(|when| (*task, when.name()))
        });
        let alive = moments.filter(|moment| !self.crash_points.contains_key(moment));
        json!({
            "done": commands,
            "refused": refusals.collect::<Vec<_>>(),
            "died": alive.map(|(task, side)| format!("{side} {task}")).collect::<Vec<_>>(),
        })
    }

    /// Returns the number of distinct pairs of command and outcome that occurred.
    pub fn pairs(&self) -> usize {
        self.outcomes.len()
    }
}

/// Returns the names of the Rust variants of the `oneof` that makes up a protobuf message.
fn variants(message: &str) -> Vec<String> {
    let descriptors = FileDescriptorSet::decode(DESCRIPTORS).expect("the build wrote descriptors");
    let files = descriptors.file.iter().filter(|file| file.package() == "matrixai.v1");
    let mut messages = files.flat_map(|file| &file.message_type);
    let found = messages.find(|found| found.name() == message).expect("the message exists");
    let capitalised = |word: &str| word[..1].to_uppercase() + &word[1..];
    found.field.iter().map(|field| field.name().split('_').map(capitalised).collect()).collect()
}

/// Returns an administrative action's name as in `admin.proto`.
fn action_name(action: &Action) -> String {
    format!("{action:?}").split('(').next().unwrap_or_default().to_owned()
}

/// Returns a command's name as in `ledger.proto`. The string is leaked, which is acceptable because
/// there are only a few dozen short names.
fn name(kind: &Kind) -> &'static str {
    let debug = format!("{kind:?}");
    let name = debug.split('(').next().unwrap_or_default();
    Box::leak(name.to_owned().into_boxed_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use matrixai_proto::v1;

    /// Decodes a message in which only one field is set, for every field number in use.
    fn each_field<M: prost::Message + Default>() -> impl Iterator<Item = M> {
        (1..1_000).filter_map(|number| {
            let mut bytes = Vec::new();
            prost::encoding::bytes::encode(number, &Vec::<u8>::new(), &mut bytes);
            M::decode(bytes.as_slice()).ok()
        })
    }

    #[test]
    fn the_listed_names_are_those_that_are_counted() {
        let listed = |names: &[String]| names.iter().cloned().collect::<BTreeSet<_>>();
        let commands = each_field::<v1::Command>().filter_map(|command| command.kind);
        assert_eq!(listed(&COMMANDS), commands.map(|kind| name(&kind).to_owned()).collect());
        let actions = each_field::<v1::AdminAction>().filter_map(|action| action.kind);
        assert_eq!(listed(&ACTIONS), actions.map(|kind| action_name(&kind)).collect());
    }

    #[test]
    fn every_command_without_an_exemption_must_be_sent() {
        let nothing = Coverage::default();
        let (unsent, report) = (nothing.unsent(), nothing.to_json());
        assert_eq!(unsent.len(), COMMANDS.len() + ACTIONS.len() - NOT_SIMULATED.len());
        assert_eq!(report["never"]["done"], json!(*COMMANDS));
        for name in ["CheckpointReached", "SampleAnswer", "JudgeDispute", "SetDisputeOutage"] {
            assert!(unsent.contains(&name), "{name}");
        }
    }
}
