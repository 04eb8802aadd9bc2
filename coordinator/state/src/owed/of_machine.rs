//! What a machine owes now.

use super::{Assignment, Reduction, Task, blocks, showing};
use crate::{
    arrays::{notice, parallel_leases, views},
    ids::{AgreementId, JobId, MachineId, UnitId},
    leases, owed,
    rows::{
        drilling::{ReplicaState, UnitState},
        jobs::{JobRow, JobState, Made, Stage, Standing},
        machines::{Lease, Slot},
        replays::{ReplayRow, ReplayState},
    },
    state::State,
};

impl State {
    /// Everything a machine is owed: what its slot holds, the units it is to reveal, and what its job asks of it without a
    /// slot. At most one lease (two of arrays, with what of them it is asked to give back, or a set of drills), as many reveals and
    /// lists of rows as drills may wait, one reduction, one opening or showing a challenged segment, one
    /// agreement to begin, and what blocks ask of it.
    pub fn owed(&self, machine: MachineId) -> Vec<Assignment> {
        let Some(row) = self.machines.get(&machine).filter(|row| !row.revoked) else { return Vec::new() };
        let queue = leases::queue(self, machine);
        let along = queue.along.into_iter().map(|(unit, attempt)| Lease::Drill { unit, attempt });
        let along = row.slot.into_iter().flat_map(|slot| along.clone().map(move |lease| Slot { lease, ..slot }));
        let slot = row.slot.into_iter().chain(along).filter_map(|slot| self.owed_slot(machine, slot));
        let reveals = queue.reveals.into_iter().filter_map(|unit| self.owed_reveal(machine, unit));
        let rows = queue.rows.into_iter().filter_map(|unit| self.owed_rows(unit));
        let job = row.job.and_then(|job| self.jobs.get(&job));
        let reduction = job.and_then(|job| self.owed_reduction(machine, job));
        let openings = job.into_iter().flat_map(|job| self.owed_openings(machine, job));
        let showings = job.into_iter().flat_map(|job| showing::owed(self, machine, job));
        let begin = row.agreement.and_then(|agreement| self.owed_begin(machine, agreement));
        let ahead = self.capacity(machine).map(|row| row.ahead.as_slice()).unwrap_or_default().iter().copied();
        let arrays = row.slot.and_then(|slot| parallel_leases::as_array(slot.lease)).into_iter().chain(ahead.clone());
        let returns = arrays.filter_map(|(job, attempt)| views::owed_return(self, job, attempt));
        let ahead = ahead.filter_map(|(job, attempt)| views::owed(self, job, attempt));
        let leased = slot.chain(ahead).chain(returns);
        let of_jobs = reduction.into_iter().chain(openings).chain(showings).chain(begin);
        leased.chain(reveals).chain(rows).chain(of_jobs).chain(blocks::owed(self, row)).collect()
    }

    fn owed_slot(&self, machine: MachineId, slot: Slot) -> Option<Assignment> {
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
                Some(Assignment { key: format!("drill/{unit}/{attempt}"), deadline_ms: slot.deadline_ms, task })
            }
            Lease::Train { job, attempt } => {
                let row = self.jobs.get(&job)?;
                let lease = row.member(machine)?.leases.iter().find(|lease| lease.attempt == attempt)?;
                let round = row.round;
                let task = Task::Train {
                    context: owed::context(row)?,
                    round,
                    attempt,
                    virtual_workers: lease.left.clone(),
                    weights: self.made(job, round)?.weights,
                };
                let key = format!("train/{job}/{round}/{attempt}");
                Some(Assignment { key, deadline_ms: slot.deadline_ms, task })
            }
            Lease::Replay { job, segment, attempt } => self.owed_replay(slot, job, segment, attempt),
            Lease::Array { job, attempt } => views::owed(self, job, attempt),
        }
    }

    fn owed_replay(&self, slot: Slot, job: JobId, segment: u64, attempt: u32) -> Option<Assignment> {
        let row = self.jobs.get(&job)?;
        let replay = self.verdicts.replays().get(&(job, segment))?;
        let task = Task::Replay {
            context: owed::context(row)?,
            segment,
            round: replay.round,
            virtual_worker: replay.virtual_worker,
            attempt,
            weights: self.made(job, replay.round)?.weights,
            first: self.made(job, 0)?.weights,
            last: self.made(job, row.spec.rounds)?.weights,
            remake: self.made_alone(replay.round, job).map(|(round, _)| self.reduction(job, round)).collect(),
        };
        let key = format!("replay/{job}/{segment}/{attempt}");
        Some(Assignment { key, deadline_ms: slot.deadline_ms, task })
    }

    fn owed_reveal(&self, machine: MachineId, unit: UnitId) -> Option<Assignment> {
        let row = self.drilling.units().get(&unit).filter(|row| row.state == UnitState::Revealing)?;
        row.active().find(|replica| replica.machine == machine && replica.state == ReplicaState::Committed)?;
        let task = Task::Reveal { unit };
        Some(Assignment { key: format!("reveal/{unit}"), deadline_ms: row.reveal_by_ms, task })
    }

    fn owed_rows(&self, unit: UnitId) -> Option<Assignment> {
        let row = self.drilling.units().get(&unit)?;
        let task = Task::ShowRows { unit, workload: row.workload, seed: row.seed, program: self.program_of(row) };
        // It has no end: a machine that comes back later is restored by it.
        Some(Assignment { key: format!("rows/{unit}"), deadline_ms: 0, task })
    }

    fn owed_reduction(&self, machine: MachineId, job: &JobRow) -> Option<Assignment> {
        let member = job.member(machine)?;
        let reducing = job.state == JobState::Training && job.stage == Stage::Reducing;
        if !reducing || member.standing != Standing::Active || member.vote.is_some() {
            return None;
        }
        let Reduction { round, before, deltas } = self.reduction(job.id, job.round);
        let task = Task::Reduce { context: owed::context(job)?, round, before, deltas };
        // A language model's round is reduced anew when a false delta was replaced.
        let behind = job.spec.language().and(job.round.checked_sub(1));
        let newest = behind.and_then(|round| self.tasks_of(job.id, round).map(|(_, task)| task.attempt).max());
        let attempt = newest.map(|attempt| format!("/{attempt}")).unwrap_or_default();
        let key = format!("reduce/{}/{}{attempt}", job.id, job.round);
        Some(Assignment { key, deadline_ms: job.due_ms, task })
    }

    fn owed_openings(&self, machine: MachineId, job: &JobRow) -> Vec<Assignment> {
        if job.state != JobState::Verifying {
            return Vec::new();
        }
        let shut = |replay: &&ReplayRow| replay.prover == machine && replay.state == ReplayState::Replayed;
        let open = |replay: &ReplayRow| Assignment {
            key: format!("open/{}/{}", job.id, replay.segment),
            deadline_ms: replay.due_ms,
            task: Task::Open {
                job: job.id,
                segment: replay.segment,
                round: replay.round,
                virtual_worker: replay.virtual_worker,
            },
        };
        self.replays_of(job.id).filter(shut).map(open).collect()
    }

    fn owed_begin(&self, machine: MachineId, agreement: AgreementId) -> Option<Assignment> {
        let row = self.agreements.get(&agreement).filter(|row| row.started_ms.is_none())?;
        if notice::others_run(self, machine, row.buyer) {
            return None;
        }
        let task = Task::Begin { agreement };
        Some(Assignment { key: format!("begin/{agreement}"), deadline_ms: row.start_by_ms, task })
    }

    /// What the model behind so many rounds is made from.
    fn reduction(&self, job: JobId, round: u32) -> Reduction {
        let last = round.checked_sub(1);
        let before = last.and_then(|round| self.made(job, round)).map(|made| (made.weights, made.momentum));
        let deltas = last.into_iter().flat_map(|round| self.tasks_of(job, round)).map(|(_, task)| task.delta).collect();
        Reduction { round, before, deltas }
    }

    /// Models that the replay of a segment of a round is to make again, each with who made it alone: that behind the round, and before
    /// the first one the initial model.
    pub(crate) fn made_alone(&self, round: u32, job: JobId) -> impl Iterator<Item = (u32, MachineId)> {
        let around = [(round == 0).then_some(0), Some(round.saturating_add(1))];
        around
            .into_iter()
            .flatten()
            .filter_map(move |round| Some((round, self.jobs.rounds().get(&(job, round))?.alone?)))
    }

    fn made(&self, job: JobId, round: u32) -> Option<&Made> {
        self.jobs.rounds().get(&(job, round)).map(|figure| &figure.made)
    }
}
