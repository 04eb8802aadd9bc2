//! Coverage statistics of a campaign: every command with its outcomes, every fault and every crash
//! point that occurred.

use super::{
    entries::LoggedCommand,
    faults::{CrashPoint, TASKS},
};
use matrixai_coordinator::core::Reply;
use matrixai_proto::v1::{admin_action::Kind as Action, command::Kind};
use matrixai_state::Refusal;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem::{Discriminant, discriminant},
};

/// The names of all commands, as the variants of [`Kind`].
const COMMANDS: &[&str] = &[
    "CreateAccount",
    "FaucetDraw",
    "Transfer",
    "EnrolMachine",
    "RevokeMachine",
    "PublishCampaign",
    "CommitUnit",
    "RevealUnit",
    "ShowRows",
    "ReportFinding",
    "AttestMachine",
    "MeasureNetwork",
    "RestMachine",
    "MakeOffer",
    "WithdrawOffer",
    "SubmitTraining",
    "CancelJob",
    "TaskDone",
    "RoundReduced",
    "SegmentReplayed",
    "TraceOpened",
    "TaskFailed",
    "Propose",
    "Approve",
    "WithdrawProposal",
    "HoldFunds",
    "PostHold",
    "VoidHold",
    "Beat",
    "MachineOnline",
    "MachineLost",
    "AttestRoot",
    "AnnounceRules",
    "PlaceOrder",
    "AmendOrder",
    "CancelOrder",
    "AmendOffer",
    "EndAgreement",
    "RotateKey",
    "RecoverAccount",
    "SetPayout",
    "AgreementStarted",
    "RenewAgreement",
    "BurnFunds",
    "SubmitArray",
    "BlocksDone",
    "BlocksReturned",
    "HoldJob",
    "LendMachines",
    "BorrowMachines",
    "AppendTasks",
    "DeclareCapacity",
    "DeclareRoom",
    "BlockPart",
    "SaveCheckpoint",
    "ShareJob",
    "ReportFetching",
    "CommitOwnUnit",
    "EnterTicket",
    "SignDraw",
    "WriteBlock",
    "AttestBlock",
    "SignHandover",
    "CreatePool",
    "UpdatePool",
    "JoinPool",
    "LeavePool",
    "PublishListing",
    "WithdrawListing",
    "BuyListing",
    "AnswerChecked",
    "RerunCompared",
];

/// The names of all administrative actions, as the variants of [`Action`].
const ACTIONS: &[&str] = &[
    "AddNode",
    "PromoteNode",
    "RemoveNode",
    "SetNodeAddress",
    "SetFee",
    "SetLimits",
    "SetRole",
    "SetThreshold",
    "PublishCampaign",
    "SwitchRules",
    "SetMinimumBalance",
    "Issue",
    "Redeem",
    "Grant",
    "SetPowerPolicy",
    "SetStake",
    "SetDisagreement",
    "SetBlocks",
];

/// A situation that a campaign must reach, because a check of verified jobs or pools would otherwise
/// pass without having tested anything.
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
}

impl Case {
    const ALL: [Self; 18] = [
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
    ];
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
            "cases": cases,
        })
    }

    /// Returns the commands and proposals that were never sent, regardless of outcome.
    pub fn unsent(&self) -> Vec<&'static str> {
        let sent: BTreeSet<&str> = self.outcomes.keys().map(|(command, _)| *command).collect();
        let commands = COMMANDS.iter().filter(|name| !sent.contains(**name));
        commands
            .chain(ACTIONS.iter().filter(|name| !self.actions.contains_key(**name)))
            .copied()
            .collect()
    }

    /// Returns the coverage gaps: commands that never succeeded, refusals that never occurred and
    /// crash points that were never hit.
    fn gaps(&self) -> Value {
        let done = |name: &&&str| !self.outcomes.contains_key(&(**name, "done"));
        let commands: Vec<_> = COMMANDS.iter().filter(done).collect();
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
