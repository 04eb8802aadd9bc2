//! Read-only views of disputes, and their invariants.

use crate::{
    assignments::{Assignment, Task},
    command::arrays::Abilities,
    ids::{DisputeId, JobId, MachineId},
    invariants::ensure,
    rows::{
        agreements::AgreementRow,
        disputes::{DisputeRow, DisputeStage, EscrowRow, Player, Side},
        machines::MachineRow,
        time::Timer,
    },
    state::State,
};

impl State {
    /// Returns a dispute.
    pub fn dispute(&self, id: DisputeId) -> Option<&DisputeRow> {
        self.disputes.rows.get(&id)
    }

    /// Returns all disputes in the order in which they were opened.
    pub fn disputes(&self) -> impl DoubleEndedIterator<Item = &DisputeRow> {
        self.disputes.rows.iter().map(|(_, row)| row)
    }

    /// Returns all disputes of a job, in order of id.
    pub fn disputes_in(&self, job: JobId) -> impl Iterator<Item = &DisputeRow> {
        self.disputes.in_job(job)
    }

    /// Returns the disputes that wait for the coordinators' findings.
    pub fn hearings(&self) -> impl Iterator<Item = &DisputeRow> {
        self.disputes.hearings.iter().filter_map(|(id, ())| self.dispute(*id))
    }

    /// Returns the time for which a party to a dispute may be offline, in seconds.
    pub fn dispute_outage_s(&self) -> u32 {
        self.disputes.outage_s()
    }

    /// Returns whether a machine's worker plays in disputes. In a backed network every machine has to,
    /// because a forger could otherwise pose as an older worker, which no buyer can challenge.
    pub fn plays_disputes(&self, machine: MachineId) -> bool {
        self.is_backed()
            || self.abilities(machine).contains(Abilities::DISPUTES)
            || self.records.retired_machine(machine).is_some_and(|row| row.plays_disputes)
    }

    /// Returns whether games decide about a machine's results in a job, so that no vote can.
    pub(crate) fn is_protected(&self, job: JobId, machine: MachineId) -> bool {
        self.plays_disputes(machine) && !self.disputes.keeps_votes(job)
    }

    /// Returns whether games decide about the results of any member of a training job.
    pub fn is_refereed(&self, job: JobId) -> bool {
        let mut members = self.jobs.get(&job).into_iter().flat_map(|row| &row.members);
        members.any(|member| self.is_protected(job, member.machine))
    }

    /// Returns the disputes in which a machine's pay or deposit is still at stake.
    pub fn disputes_of(&self, machine: MachineId) -> impl Iterator<Item = &DisputeRow> {
        self.disputes.involving(machine)
    }

    /// Returns whether a dispute keeps a machine's deposit from returning to its owner.
    pub fn is_deposit_frozen(&self, machine: MachineId) -> bool {
        self.disputes.involving(machine).any(|row| {
            let party = row.side_of(Player::Machine(machine)).and_then(|side| row.party(side));
            let is_vindicated =
                |of: &EscrowRow| of.machine == machine && of.vindicated_ms.is_some();
            row.verdict.is_none()
                || party.is_some_and(|party| party.is_silent)
                || self.escrow(row.id).is_some_and(is_vindicated)
        })
    }
}

/// Returns whether the pay of a rental must stay locked until a verdict.
pub(crate) fn locks_pay(state: &State, rental: &AgreementRow) -> bool {
    state
        .disputes
        .involving(rental.machine)
        .any(|row| row.verdict.is_none() && row.buyer == rental.buyer)
}

/// Returns whether a game of a job can still be played or repeated, and so needs its inputs.
pub(crate) fn needs_inputs(state: &State, job: JobId) -> bool {
    state.disputes.in_job(job).any(|row| {
        row.stage != DisputeStage::Closed
            || state.escrow(row.id).is_some_and(|escrow| escrow.can_continue)
    })
}

/// Returns the games in which a machine has to move.
pub(crate) fn turns_of(state: &State, machine: MachineId) -> impl Iterator<Item = &DisputeRow> {
    let is_turn = move |row: &&DisputeRow| {
        row.side_of(Player::Machine(machine)).is_some_and(|side| row.is_turn(side))
    };
    state.disputes.involving(machine).filter(is_turn)
}

/// Returns the assignments of a machine's moves. They have no deadline, because a late move still
/// releases a deposit.
pub(crate) fn assignments(state: &State, machine: &MachineRow) -> Vec<Assignment> {
    let assignment = |row: &DisputeRow| {
        let task = Task::Dispute {
            dispute: row.id,
            case: row.case.clone(),
            path: row.path(),
            owner: row.buyer,
            agreement: machine
                .agreement
                .filter(|id| state.agreement(*id).is_some_and(|of| of.buyer == row.buyer)),
            listing: state.granted_listings(row.job).pop(),
        };
        Assignment {
            encryption: None,
            key: format!("dispute/{}/{}", row.id, row.hearing),
            deadline_ms: 0,
            task,
        }
    };
    turns_of(state, machine.id).map(assignment).collect()
}

/// Checks that the indexes agree with the rows, that every pending dispute and every frozen deposit has
/// a timer, and that a machine plays one game at a time.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let disputes = &state.disputes;
    for row in state.disputes() {
        let (is_pending, id) = (row.verdict.is_none(), row.id);
        let is_indexed = is_pending == (disputes.pending.get(&(row.job, row.subject)) == Some(&id))
            && (row.stage == DisputeStage::Judging) == disputes.hearings.contains(&id)
            && (!is_pending
                || row.machines().all(|machine| disputes.of_machine.contains(&(machine, id))));
        ensure(is_indexed, || format!("dispute {id} disagrees with its indexes"))?;
        let is_live = row.stage != DisputeStage::Closed
            && state.timers.is_set(row.due_ms, Timer::Dispute(id));
        ensure(!is_pending || is_live, || format!("dispute {id} will never be decided"))?;
        let waits = row.stage != DisputeStage::Playing
            || Side::BOTH.into_iter().any(|side| row.is_turn(side));
        ensure(waits, || format!("dispute {id} waits for nobody's move"))?;
        for machine in row.parties.iter().filter_map(|party| party.machine()) {
            let has_end = |other: &DisputeRow| {
                state.escrow(other.id).is_some_and(|of| {
                    of.machine == machine && state.timers.is_set(of.due_ms, Timer::Escrow(other.id))
                })
            };
            let is_silent =
                row.parties.iter().any(|party| party.is_silent && party.machine() == Some(machine));
            ensure(!is_silent || disputes.in_job(row.job).any(has_end), || {
                format!("dispute {id} freezes the deposit of machine {machine} without an end")
            })?;
            let games = disputes.involving(machine).filter(|other| occupies(other, machine));
            ensure(games.count() <= 1, || {
                format!("machine {machine} plays several games at once")
            })?;
        }
    }
    Ok(())
}

/// Returns whether the machine is a party to this dispute, and the dispute is a bisection game that
/// has started and has no verdict yet.
pub(super) fn occupies(row: &DisputeRow, machine: MachineId) -> bool {
    row.is_game
        && row.verdict.is_none()
        && !row.rounds.is_empty()
        && row.side_of(Player::Machine(machine)).is_some()
}
