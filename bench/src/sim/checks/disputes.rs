//! Checks that the referee never convicts an honest machine, however many others lie, and that
//! nothing else in a job costs a machine its deposit. Neither a full store nor a deletion may keep a
//! party from playing.

use super::{CheckResult, FirstApplication, ensure};
use crate::sim::{
    coverage::{Case, Coverage},
    entries::LoggedCommand,
    verified::JobScript,
};
use matrixai_proto::v1::command::Kind;
use matrixai_state::{
    State,
    disputes::{DisputeRow, DisputeStage, Side, Subject, Verdict},
    ids::{JobId, MachineId},
};
use std::collections::{BTreeMap, BTreeSet};

const HONEST: &str = "an honest machine is never convicted";
const VOTES: &str = "only the referee costs a machine its deposit";
const CLOCKS: &str = "no clock runs while evidence cannot be stored";
const INPUTS: &str = "a deleted job keeps its inputs while a game can continue";

/// Tracks which machines have had the opportunity to lie.
#[derive(Debug, Default)]
pub struct DisputeChecker {
    /// The numbers by which the scripts of jobs refer to the machines.
    numbers: BTreeMap<MachineId, u64>,
    liars: BTreeSet<MachineId>,
    /// The ledger time at which the current stall began, in ms.
    stalled_ms: Option<u64>,
}

impl DisputeChecker {
    /// Records the number by which the scripts of jobs refer to a machine.
    pub fn add_machine(&mut self, machine: MachineId, number: u64) {
        self.numbers.insert(machine, number);
    }

    /// Records that a machine lies from now on.
    pub fn add_liar(&mut self, machine: MachineId) {
        self.liars.insert(machine);
    }

    /// Checks a newly applied entry, given the commands that it accepted.
    pub(super) fn applied(
        &mut self,
        first: FirstApplication<'_>,
        accepted: &[&LoggedCommand],
        coverage: &mut Coverage,
    ) -> CheckResult {
        let (applied, state) = (first.seen.applied, first.after);
        // Simulated users sign invented reports with the keys of machines. Their command ids are
        // counters, while those of workers are hashes.
        let is_invented =
            |of: &LoggedCommand| applied.results[of.envelope].command_id[8..] == [0; 8];
        for command in accepted.iter().filter(|of| is_result(&of.kind) && is_invented(of)) {
            self.add_liar(MachineId::of_key(state.cluster_id(), &command.key));
        }
        self.check_mishaps(first, coverage)?;
        for event in &applied.events {
            let job = JobId(event.subject);
            match event.kind {
                "job.convicted" => {
                    let mut convicts = state.disputes_in(job).flat_map(convicts);
                    let is_proven = convicts.any(|machine| {
                        state.plays_disputes(machine) && event.text.contains(&machine.to_string())
                    });
                    ensure(VOTES, is_proven, || event.text.clone())?;
                }
                "job.dispute_ended" => state.disputes_in(job).for_each(|row| {
                    let was_pending =
                        first.before.dispute(row.id).is_none_or(|of| of.verdict.is_none());
                    count_cases(state, was_pending.then_some(row), coverage);
                }),
                "job.settled" => {
                    let spec = state.job(job).map(|row| &row.spec);
                    let is_step = spec.is_some_and(|spec| spec.sync.is_step());
                    let is_language = spec.is_some_and(|spec| spec.language().is_some());
                    coverage.case(Case::StepJobSettled, is_step);
                    coverage.case(Case::LanguageRoundsSettled, is_language && !is_step);
                    continue;
                }
                _ => continue,
            }
            state.disputes_in(job).try_for_each(|row| self.check_convicts(state, row))?;
        }
        Ok(())
    }

    fn check_mishaps(
        &mut self,
        first: FirstApplication<'_>,
        coverage: &mut Coverage,
    ) -> CheckResult {
        let (state, now_ms) = (first.after, first.seen.applied.now_ms);
        self.stalled_ms = state.are_disputes_stalled().then(|| self.stalled_ms.unwrap_or(now_ms));
        for row in state.disputes() {
            let is_deleted = state.deletion(row.job.0).is_some();
            coverage.case(
                Case::DeletedAfterDispute,
                is_deleted && first.before.deletion(row.job.0).is_none(),
            );
            if row.stage == DisputeStage::Closed {
                continue;
            }
            ensure(INPUTS, !is_deleted || state.is_disputable(row.job), || format!("{row:?}"))?;
            // The first charge in a stall still includes the time before it.
            let is_stopped = |old: &&DisputeRow| {
                old.stage == DisputeStage::Playing
                    && old.rounds.len() == row.rounds.len()
                    && old.charged_ms < row.charged_ms
                    && self.stalled_ms.is_some_and(|since_ms| since_ms <= old.charged_ms)
            };
            if let Some(old) = first.before.dispute(row.id).filter(is_stopped) {
                coverage.case(Case::ClocksStopped, true);
                let mut parties = old.parties.iter().zip(&row.parties);
                let is_kept = parties.all(|(old, new)| old.clock_ms <= new.clock_ms);
                ensure(CLOCKS, is_kept, || format!("{old:?} has become {row:?}"))?;
            }
        }
        Ok(())
    }

    fn check_convicts(&self, state: &State, row: &DisputeRow) -> CheckResult {
        let script = JobScript::of(state, row.job);
        convicts(row).try_for_each(|machine| {
            let cheats = script.is_some_and(|of| of.cheat_of(self.numbers[&machine]).is_some());
            ensure(HONEST, cheats || self.liars.contains(&machine), || {
                format!("machine {machine} has lost {row:?}")
            })
        })
    }
}

fn is_result(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::TaskDone(_)
            | Kind::RoundReduced(_)
            | Kind::SegmentReplayed(_)
            | Kind::TraceOpened(_)
            | Kind::BlocksDone(_)
    )
}

fn convicts(row: &DisputeRow) -> impl Iterator<Item = MachineId> {
    row.parties.iter().filter(|party| party.is_convicted).filter_map(|party| party.machine())
}

fn count_cases(state: &State, row: Option<&DisputeRow>, coverage: &mut Coverage) {
    let Some((row, verdict)) = row.and_then(|row| Some((row, row.verdict?))) else { return };
    coverage.point(match verdict {
        Verdict::DefenderLost => "dispute: the defender lost",
        Verdict::ChallengerLost => "dispute: the challenger lost",
        Verdict::BothLost => "dispute: both lost",
        Verdict::Stored => "dispute: the results are stored",
        Verdict::Undecided => "dispute: undecided",
        Verdict::Dropped => "dispute: dropped",
    });
    if row.is_about_storage() || !Side::BOTH.into_iter().any(|side| verdict.is_against(side)) {
        return;
    }
    let case = match row.subject {
        Subject::Accuracy | Subject::Replay(_) | Subject::Delta(..) | Subject::Reduction(_) => {
            Case::RoundsDisputed
        }
        Subject::Shares(..) | Subject::Fingerprints(..) | Subject::Checkpoint(_) => {
            Case::StepsDisputed
        }
        Subject::Challenge(_) => Case::BuyerChallenged,
        Subject::Check(_) if state.reruns(row.job).is_some() => Case::WasmDisputed,
        Subject::Check(_) if state.verification(row.job).is_some_and(|of| of.is_serving) => {
            Case::ServedAnswerDisputed
        }
        Subject::Check(_) => Case::BatchDisputed,
    };
    coverage.case(case, true);
}
