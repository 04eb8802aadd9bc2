//! The facts about a verified job that the checks of its results and of its payments share.

use crate::sim::verified::JobScript;
use matrixai_state::{
    State,
    arrays::ProverStanding,
    ids::{AccountId, JobId, MachineId},
};
use std::{collections::BTreeMap, fmt};

/// The numbers by which scripts refer to the simulated machines.
pub(super) type MachineNumbers = BTreeMap<MachineId, u64>;

/// A verified job as its customer submitted it.
#[derive(Debug)]
pub(super) struct WatchedJob {
    pub(super) id: JobId,
    pub(super) script: JobScript,
    pub(super) machines: MachineNumbers,
    pub(super) buyer: AccountId,
    /// Whether the buyer borrows no machines. A borrowed machine may go unchecked or be checked by its
    /// own party, and its checks put no money at stake.
    pub(super) is_all_rented: bool,
    /// Whether honest machines agree with each other, and at most one party cheats.
    pub(super) has_honest_majority: bool,
    pub(super) checks_every_task: bool,
    pub(super) tokens_max: u64,
    /// The network's fee at the submission, in basis points.
    pub(super) fee_bp: u32,
}

impl WatchedJob {
    /// Returns whether the job is checked by reruns, so that its results and pay are withheld.
    pub(super) fn is_program(&self) -> bool {
        !self.script.kind.runs_model()
    }

    /// Returns whether the job is closed and all its checks and disputes have verdicts.
    pub(super) fn is_decided(&self, state: &State) -> bool {
        state.array(self.id).is_some_and(|row| row.closed.is_some())
            && state.disputes_in(self.id).all(|row| row.verdict.is_some())
            && state.unsampled_reports(self.id) == 0
            && state.answer_checks(self.id).all(|check| check.verdict.is_some())
    }

    /// Returns the machines that the job's checks have caught.
    pub(super) fn caught(&self, state: &State) -> Vec<MachineId> {
        let rejected = state.provers(self.id).filter(|(_, of)| *of == ProverStanding::Rejected);
        rejected.map(|(machine, _)| machine).collect()
    }
}

impl fmt::Display for WatchedJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "job {} ({:?})", self.id, self.script)
    }
}
