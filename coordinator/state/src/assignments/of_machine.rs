//! Collects all current assignments of one machine.

use super::MemberTask;
use super::{Assignment, Reduction, Task, blocks, steps, uploads};

use crate::{
    arrays::{self, grace, parallel_leases},
    assignments, disputes,
    ids::{AgreementId, JobId, MachineId, UnitId},
    leases,
    rows::{
        drilling::{ReplicaState, UnitState},
        jobs::{JobRow, JobState, Made, MemberStatus, Stage},
        machines::{Lease, Slot},
        replays::{ReplayRow, ReplayState},
    },
    state::State,
};

impl State {
    /// Returns all current assignments of a machine: the work in its slot, the work units that it
    /// must reveal, and the work that needs no slot. The list is bounded. It has one lease (or
    /// several array leases with their return requests, or a set of drilling leases), as many
    /// reveals and row challenges as drilling leases may be queued, one reduction, one opening or
    /// upload per challenged segment, the checks and uploads of a step-synchronous job,
    /// the checks of answers, the moves in disputes, one agreement to start, and the work for blocks.
    pub fn assignments(&self, machine: MachineId) -> Vec<Assignment> {
        let Some(row) = self.machines.get(&machine).filter(|row| !row.revoked) else {
            return Vec::new();
        };
        let queue = leases::queue(self, machine);
        let along = queue.along.into_iter().map(|(unit, attempt)| Lease::Drill { unit, attempt });
        let along = row
            .slot
            .into_iter()
            .flat_map(|slot| along.clone().map(move |lease| Slot { lease, ..slot }));
        let slot = row
            .slot
            .into_iter()
            .chain(along)
            .filter_map(|slot| self.slot_assignment(machine, slot));
        let reveals =
            queue.reveals.into_iter().filter_map(|unit| self.reveal_assignment(machine, unit));
        let rows = queue.rows.into_iter().filter_map(|unit| self.row_challenge_assignment(unit));
        let job = row.job.and_then(|job| self.jobs.get(&job));
        let reduction = job.and_then(|job| self.reduction_assignment(machine, job));
        let openings = self.openings(machine);
        let uploads = job.into_iter().flat_map(|job| uploads::assignments(self, machine, job));
        let begin = row.agreement.and_then(|agreement| self.start_assignment(machine, agreement));
        let ahead = self
            .capacity(machine)
            .map(|row| row.additional.as_slice())
            .unwrap_or_default()
            .iter()
            .copied();
        let arrays = row
            .slot
            .and_then(|slot| parallel_leases::as_array(slot.lease))
            .into_iter()
            .chain(ahead.clone());
        let returns = arrays
            .filter_map(|(job, attempt)| arrays::assignments::return_request(self, job, attempt));
        let ahead =
            ahead.filter_map(|(job, attempt)| arrays::assignments::assignment(self, job, attempt));
        let leased = slot.chain(ahead).chain(returns);
        let of_jobs = reduction.into_iter().chain(openings).chain(uploads).chain(begin);
        leased
            .chain(reveals)
            .chain(rows)
            .chain(of_jobs)
            .chain(steps::alongside(self, row))
            .chain(arrays::verifiers::assignments(self, row))
            .chain(disputes::views::assignments(self, row))
            .chain(blocks::assignments(self, row))
            .map(|assignment| {
                let encryption = self
                    .job_with_data(&assignment.task)
                    .and_then(|job| self.job_encryption(job, machine));
                Assignment { encryption: encryption.map(Box::new), ..assignment }
            })
            .collect()
    }

    /// Returns the job whose data a task reads or stores.
    fn job_with_data(&self, task: &Task) -> Option<JobId> {
        match task {
            Task::Train { context, .. }
            | Task::Reduce { context, .. }
            | Task::Replay { context, .. }
            | Task::Member(MemberTask::Train { context, .. }) => Some(context.job),
            Task::Show { job, .. }
            | Task::Array { job, .. }
            | Task::CheckAnswer { job, .. }
            | Task::Member(MemberTask::Check { job, .. } | MemberTask::Deliver { job, .. }) => {
                Some(*job)
            }
            Task::Rerun { task, .. } => self.job_with_data(task),
            Task::Dispute { dispute, .. } => self.dispute(*dispute).map(|row| row.job),
            Task::Drill { .. }
            | Task::Reveal { .. }
            | Task::ShowRows { .. }
            | Task::Open { .. }
            | Task::ReturnBlocks { .. }
            | Task::Begin { .. }
            | Task::Block(_) => None,
        }
    }

    fn slot_assignment(&self, machine: MachineId, slot: Slot) -> Option<Assignment> {
        match slot.lease {
            Lease::Drill { unit, attempt } => {
                let row = self.drilling.units().get(&unit)?;
                let task = Task::Drill {
                    unit,
                    attempt,
                    workload: row.workload,
                    seed: row.seed,
                    program: self.program_of(row),
                };
                Some(Assignment {
                    encryption: None,
                    key: format!("drill/{unit}/{attempt}"),
                    deadline_ms: slot.deadline_ms,
                    task,
                })
            }
            Lease::Train { job, attempt } if self.steps.contains(&job) => {
                steps::lease(self, self.jobs.get(&job)?, attempt, slot.deadline_ms)
            }
            Lease::Train { job, attempt } => {
                let row = self.jobs.get(&job)?;
                let lease =
                    row.member(machine)?.leases.iter().find(|lease| lease.attempt == attempt)?;
                let round = row.round;
                let task = Task::Train {
                    context: assignments::context(row)?,
                    round,
                    attempt,
                    virtual_workers: lease.left.clone(),
                    weights: self.model_at(job, round)?.weights,
                };
                let key = format!("train/{job}/{round}/{attempt}");
                Some(Assignment { encryption: None, key, deadline_ms: slot.deadline_ms, task })
            }
            Lease::Replay { job, segment, attempt } => {
                self.replay_assignment(slot, job, segment, attempt)
            }
            Lease::Array { job, attempt } => arrays::assignments::assignment(self, job, attempt),
        }
    }

    fn replay_assignment(
        &self,
        slot: Slot,
        job: JobId,
        segment: u64,
        attempt: u32,
    ) -> Option<Assignment> {
        let row = self.jobs.get(&job)?;
        let replay = self.verdicts.replays().get(&(job, segment))?;
        let task = Task::Replay {
            context: assignments::context(row)?,
            segment,
            round: replay.round,
            virtual_worker: replay.virtual_worker,
            attempt,
            weights: self.model_at(job, replay.round)?.weights,
            first: self.model_at(job, 0)?.weights,
            last: self.model_at(job, row.spec.rounds)?.weights,
            remake: self
                .reduced_alone(replay.round, job)
                .map(|(round, _)| self.reduction(job, round))
                .collect(),
        };
        let key = format!("replay/{job}/{segment}/{attempt}");
        Some(Assignment { encryption: None, key, deadline_ms: slot.deadline_ms, task })
    }

    fn reveal_assignment(&self, machine: MachineId, unit: UnitId) -> Option<Assignment> {
        let row =
            self.drilling.units().get(&unit).filter(|row| row.state == UnitState::Revealing)?;
        row.active().find(|replica| {
            replica.machine == machine && replica.state == ReplicaState::Committed
        })?;
        let task = Task::Reveal { unit };
        Some(Assignment {
            encryption: None,
            key: format!("reveal/{unit}"),
            deadline_ms: row.reveal_by_ms,
            task,
        })
    }

    fn row_challenge_assignment(&self, unit: UnitId) -> Option<Assignment> {
        let row = self.drilling.units().get(&unit)?;
        let task = Task::ShowRows {
            unit,
            workload: row.workload,
            seed: row.seed,
            program: self.program_of(row),
        };
        // A row challenge has no deadline, because answering it restores a machine that returns
        // later.
        Some(Assignment { encryption: None, key: format!("rows/{unit}"), deadline_ms: 0, task })
    }

    fn reduction_assignment(&self, machine: MachineId, job: &JobRow) -> Option<Assignment> {
        let member = job.member(machine)?;
        let reducing = job.state == JobState::Training && job.stage == Stage::Reducing;
        if !reducing || member.status != MemberStatus::Active || member.vote.is_some() {
            return None;
        }
        let Reduction { round, before, deltas } = self.reduction(job.id, job.round);
        let (context, attempt) =
            (assignments::context(job)?, self.reduction_attempt(job.id, round));
        let task = Task::Reduce { context, round, before, deltas, attempt };
        // A round is reduced again after a false delta was replaced, so the key includes the token.
        let replaces_deltas = job.spec.language().is_some() || self.is_refereed(job.id);
        let suffix =
            if replaces_deltas && round > 0 { format!("/{attempt}") } else { String::new() };
        let key = format!("reduce/{}/{round}{suffix}", job.id);
        Some(Assignment { encryption: None, key, deadline_ms: job.due_ms, task })
    }

    /// Returns the assignments in which a machine must open the sealed traces of its sampled segments.
    pub fn openings(&self, machine: MachineId) -> Vec<Assignment> {
        let job = self.machines.get(&machine).and_then(|row| self.jobs.get(&row.job?));
        let Some(job) = job.filter(|job| job.state == JobState::Verifying) else {
            return Vec::new();
        };
        let sealed =
            |replay: &&ReplayRow| replay.prover == machine && replay.state == ReplayState::Replayed;
        let suffix = assignments::rollback_suffix(self, job.id);
        let open = |replay: &ReplayRow| Assignment {
            encryption: None,
            key: format!("open/{}/{}{suffix}", job.id, replay.segment),
            deadline_ms: replay.due_ms,
            task: Task::Open {
                job: job.id,
                segment: replay.segment,
                round: replay.round,
                virtual_worker: replay.virtual_worker,
            },
        };
        self.replays_of(job.id).filter(sealed).map(open).collect()
    }

    fn start_assignment(&self, machine: MachineId, agreement: AgreementId) -> Option<Assignment> {
        let row = self.agreements.get(&agreement).filter(|row| row.started_ms.is_none())?;
        if grace::runs_other_accounts_tasks(self, machine, row.buyer) {
            return None;
        }
        let task = Task::Begin { agreement };
        Some(Assignment {
            encryption: None,
            key: format!("begin/{agreement}"),
            deadline_ms: row.start_by_ms,
            task,
        })
    }

    /// Returns the inputs from which the model after `round` rounds is reduced.
    fn reduction(&self, job: JobId, round: u32) -> Reduction {
        let last = round.checked_sub(1);
        let before = last
            .and_then(|round| self.model_at(job, round))
            .map(|made| (made.weights, made.momentum));
        let deltas = last
            .into_iter()
            .flat_map(|round| self.tasks_of(job, round))
            .map(|(_, task)| task.delta)
            .collect();
        Reduction { round, before, deltas }
    }

    /// Returns the models that a replay in this round must recompute, each with the only machine
    /// that reduced it. The candidates are the model after the round and, for the first round, the
    /// initial model.
    pub(crate) fn reduced_alone(
        &self,
        round: u32,
        job: JobId,
    ) -> impl Iterator<Item = (u32, MachineId)> {
        let around = [(round == 0).then_some(0), Some(round.saturating_add(1))];
        around.into_iter().flatten().filter_map(move |round| {
            Some((round, self.jobs.rounds().get(&(job, round))?.sole_reducer?))
        })
    }

    fn model_at(&self, job: JobId, round: u32) -> Option<&Made> {
        self.jobs.rounds().get(&(job, round)).map(|round_row| &round_row.model)
    }
}
