//! Read-only views of array jobs, and the explanations that users get when a job is waiting.

use super::{
    gang, lending, matching, outages, preemption, remaining, renting, schedule, tenancy, trials,
    unavailable, verification,
};
use crate::{
    agreements::contingent,
    arrays,
    command::arrays::Abilities,
    context::Context,
    decode::typed::command,
    ids::{AccountId, JobId, MachineId},
    outcome::{Outcome, Refusal},
    rows::{
        accounts::KeyOwner,
        arrays::{
            ArrayLease, ArrayMember, ArrayRow, ArrayState, CapacityRow, ReportRow, ScheduleRow,
            TaskRequirements,
        },
        machines::{Lease, MachineRow},
    },
    state::State,
};
use matrixai_proto::v1;
use matrixai_protocol::array::GangNetwork;
use std::collections::BTreeMap;

impl State {
    /// Returns the array job with this id.
    pub fn array(&self, id: JobId) -> Option<&ArrayRow> {
        self.arrays.rows.get(&id)
    }

    /// Returns the program that an array job's tasks run.
    pub fn program(&self, id: JobId) -> Option<&matrixai_protocol::array::Program> {
        self.arrays.programs.get(&id)
    }

    /// Returns the schedule of a recurring job, or `None` for any other job.
    pub fn schedule(&self, id: JobId) -> Option<&ScheduleRow> {
        self.arrays.schedules.get(&id)
    }

    /// Returns the machines that work or have worked on an array job, in order of id.
    pub fn array_members(&self, id: JobId) -> impl Iterator<Item = (MachineId, &ArrayMember)> {
        let (first, last) = ((id, MachineId([0; 20])), (id, MachineId([0xff; 20])));
        self.arrays.members.range(first..=last).map(|((_, machine), row)| (*machine, row))
    }

    /// Returns an array job's leases with their fencing tokens.
    pub fn array_leases(&self, id: JobId) -> impl Iterator<Item = (u32, &ArrayLease)> {
        self.arrays
            .leases
            .range((id, 0)..=(id, u32::MAX))
            .map(|((_, attempt), row)| (*attempt, row))
    }

    /// Returns an array job's reports from chunk `from` onwards, each with its first chunk.
    pub fn array_reports(&self, id: JobId, from: u32) -> impl Iterator<Item = (u32, &ReportRow)> {
        // A report covers a range of chunks, so the one that covers chunk `from` may start before
        // it.
        let before = self.arrays.reports.at_or_before(&(id, from)).filter(|((of, _), _)| *of == id);
        let before = before.map(|((_, first), _)| *first);
        self.arrays
            .reports
            .range((id, before.unwrap_or(from))..=(id, u32::MAX))
            .map(|((_, first), row)| (*first, row))
    }

    /// Returns the number of an array job's tasks that are currently leased.
    pub fn array_leased(&self, row: &ArrayRow) -> u64 {
        if !row.state.is_live() {
            return 0;
        }
        let blocks = row.spec.chunks();
        // Only the job's last chunk can be shorter, and if it is pending, it is in the last range.
        let last = self.arrays.waiting.range((row.id, 0)..=(row.id, u32::MAX)).next_back();
        let waiting = last.map_or(0, |((_, first), count)| {
            let before = u64::from(row.waiting.saturating_sub(*count))
                .saturating_mul(blocks.block_tasks.into());
            before.saturating_add(blocks.tasks_of(*first, *count))
        });
        let elsewhere = row
            .done
            .saturating_add(waiting)
            .saturating_add(arrays::task_dependencies::blocked_tasks(self, row));
        // Some tasks in chunks that are waiting for a machine may already have been reported as
        // finished.
        row.spec
            .tasks
            .saturating_add(arrays::partial_reports::tasks_done_in_pending(self, row.id))
            .saturating_sub(elsewhere)
    }

    /// Returns a machine's capacity for array jobs, or `None` if it has never declared one.
    pub fn capacity(&self, machine: MachineId) -> Option<&CapacityRow> {
        self.arrays.capacities.get(&machine)
    }
}

/// How many of an account's machines pass each successive condition for running an array job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Eligibility {
    /// The number of available machines that accept array jobs.
    pub machines: u32,
    /// The number of available machines that permit the job's program.
    pub allowed: u32,
    /// The number of permitting machines that have enough cores, GPUs and memory.
    pub large: u32,
    /// The number of large enough machines that satisfy the job's query.
    pub matching: u32,
    /// The number of machines that satisfy the query and have not failed the job too often.
    pub eligible: u32,
    /// The number of fully eligible machines that are idle.
    pub idle: u32,
    /// The number of tasks that all eligible machines together can run concurrently.
    pub concurrency: u64,
}

impl State {
    /// Counts the account's machines that could run tasks with these requirements, for a submitted
    /// or a planned job.
    pub fn array_eligibility(
        &self,
        needs: &TaskRequirements<'_>,
        job: Option<JobId>,
    ) -> Eligibility {
        let mut eligibility = Eligibility::default();
        let admitted = usable_machines(self, needs.owner)
            .filter(|(machine, _)| tenancy::admits(self, machine, needs.job));
        for (machine, capacity) in admitted {
            let conditions = [
                true,
                matching::allows(self, needs, machine),
                matching::is_large_enough(needs, machine, capacity),
                matching::matches_query(self, needs, machine),
                !job.is_some_and(|job| matching::has_failed(self, job, machine.id)),
                capacity.idle,
            ];
            let met = conditions.iter().take_while(|met| **met).count();
            let Eligibility {
                machines,
                allowed,
                large,
                matching: wanted,
                eligible: fit,
                idle,
                concurrency: at_once,
            } = &mut eligibility;
            if met >= 5 {
                *at_once = at_once
                    .saturating_add(matching::concurrency_on(needs.spec, machine, capacity).into());
            }
            let counts = [machines, allowed, large, wanted, fit, idle];
            counts.into_iter().take(met).for_each(|count| *count = count.saturating_add(1));
        }
        eligibility
    }

    /// Dry-runs the submission of array jobs. Returns a copy of the state in which the jobs exist
    /// on hold, their ids, and the first refusal if there was one.
    pub fn dry_run_arrays(
        &self,
        account: AccountId,
        arrays: Vec<v1::SubmitArray>,
    ) -> (State, Vec<JobId>, Option<Refusal>) {
        let (mut copy, mut ctx) = (self.clone(), Context::new(self.index(), self.now_ms()));
        let mut ids = Vec::new();
        let Some(place) = self.accounts.find(&account) else {
            return (copy, ids, Some(Refusal::UnknownAccount));
        };
        for (position, array) in (0..).zip(arrays) {
            ctx.position = position;
            let array = v1::SubmitArray { held: true, ..array };
            let command = command(v1::Command {
                kind: Some(v1::command::Kind::SubmitArray(Box::new(array))),
            });
            let owner = Some(KeyOwner::Account(account, place));
            match command.and_then(|command| copy.apply_command(&mut ctx, (owner, ""), command)) {
                Ok(Outcome::Done { id }) => ids.extend(id.map(JobId)),
                Ok(Outcome::Refused(refusal)) | Err(refusal) => return (copy, ids, Some(refusal)),
            }
        }
        (copy, ids, None)
    }

    /// Returns the machine that holds a task of an array job, if any. An online machine is
    /// preferred to an unreachable one.
    pub fn machine_of(&self, row: &ArrayRow, task: u64) -> Option<MachineId> {
        let block = u32::try_from(task.checked_div(row.spec.chunks().block_tasks.into())?).ok()?;
        if remaining::is_reported(self, row.id, block) {
            return None;
        }
        let has = |attempt, lease: &ArrayLease| {
            (lease.first..lease.end).contains(&block)
                && !self.arrays.gaps.contains(&(row.id, attempt, block))
        };
        let holders = self.array_leases(row.id).filter(|(attempt, lease)| has(*attempt, lease));
        let holder =
            holders.min_by_key(|(attempt, _)| outages::is_suspended(self, row.id, *attempt));
        holder.map(|(_, lease)| lease.machine)
    }

    /// Returns the number of the account's runnable jobs that are ahead of this one in the run
    /// queue. The scan is bounded, so the count may be approximate.
    pub fn arrays_before(&self, row: &ArrayRow) -> usize {
        let usable_machines: Vec<MachineId> =
            lending::usable_machines(self, row.owner).take(MACHINES_SCANNED_MAX).collect();
        let mut checks_left = CHECKS_MAX;
        let mut runs = |job: JobId| {
            let fits = usable_machines
                .iter()
                .take(checks_left)
                .position(|machine| matching::fits(self, *machine, job));
            checks_left = checks_left.saturating_sub(fits.unwrap_or(usable_machines.len()));
            fits.is_some() || checks_left == 0
        };
        let before = self
            .arrays
            .run_queue
            .range(*arrays::run_queue::keys_of(row.owner).start()..row.queue_key())
            .take(MACHINES_SCANNED_MAX);
        before.filter(|((.., job), ())| runs(*job)).count()
    }

    /// Explains to users why no machine is working on an array job. Returns `None` if one is, or if
    /// none is needed.
    pub fn array_wait_reason(&self, row: &ArrayRow) -> Option<String> {
        if row.state == ArrayState::Scheduled {
            let held = row.held.then(|| {
                "It is on hold, and no runs are submitted until `job release`.".to_owned()
            });
            return held.or_else(|| self.schedule(row.id).map(schedule::describe_next));
        }
        if row.open && row.done == row.spec.tasks && row.state.is_live() {
            return Some(
                "All its tasks are done, and it accepts more until `job append --last`.".to_owned(),
            );
        }
        if row.done == row.spec.tasks && verification::is_pending(self, row.id) {
            let results = if self.reruns(row.id).is_some() { "results" } else { "answers" };
            return Some(format!(
                "All its {results} are in, and a sample of them is being checked."
            ));
        }
        if self.array_leases(row.id).next().is_some() {
            return outages::describe(self, row.id);
        }
        self.pending_reason(row)
    }

    /// Explains to users why a job's unleased tasks are waiting. Returns `None` if there are none.
    pub(super) fn pending_reason(&self, row: &ArrayRow) -> Option<String> {
        if let Some(before) = row.each_of.filter(|_| row.waiting == 0) {
            return Some(format!(
                "Each of its tasks is waiting for the task with the same index in job {before}."
            ));
        }
        if row.waiting == 0 {
            return None;
        }
        match (row.after, row.held) {
            (0, false) => {}
            (0, true) => return Some("It is held until `job release`.".to_owned()),
            (after, _) => {
                let jobs = if after == 1 { "a job".to_owned() } else { format!("{after} jobs") };
                let named = describe_dependencies(self, row.id);
                return Some(format!(
                    "It waits for {jobs} to {}{named}.",
                    row.after_ending.awaited()
                ));
            }
        }
        if let Some(reason) = super::throttle::describe_wait(self, row.id) {
            return Some(reason);
        }
        let eligibility = self.array_eligibility(&row.requirements(), Some(row.id));
        self.obstacle(row, &eligibility).or_else(|| {
            let limited = || {
                let of_member = || super::member_limits::describe_wait(self, row.id);
                lending::describe_limit(self, row.owner)
                    .or_else(of_member)
                    .filter(|_| eligibility.idle > 0)
            };
            let gang = || row.spec.gang.then(|| gang::describe_wait(row, eligibility.concurrency));
            let reason = preemption::describe_wait(self, row.id).or_else(limited).or_else(gang);
            let failed = trials::describe_barred(self, row.id);
            let busy = || {
                let subject = match eligibility.eligible {
                    1 => "The only machine that can run it is".to_owned(),
                    all => format!("All {all} machines that can run it are"),
                };
                format!("{subject} busy{}.{failed}", describe_drilling(self, row))
            };
            Some(reason.unwrap_or_else(busy))
        })
    }

    /// Explains to users why none of the account's machines can run an array job. Returns `None` if
    /// one can.
    pub fn array_obstacle(&self, row: &ArrayRow) -> Option<String> {
        self.obstacle(row, &self.array_eligibility(&row.requirements(), Some(row.id)))
    }

    fn obstacle(&self, row: &ArrayRow, eligibility: &Eligibility) -> Option<String> {
        let mut text = self.first_obstacle(row, eligibility)?;
        let lacks_key = |machine: &MachineRow| {
            self.trusted_owners(row.id).is_some_and(|owners| owners.contains(&machine.owner))
                && self.abilities(machine.id).contains(Abilities::DECRYPTS)
                && self.machine_key(row.id, machine.id).is_none()
        };
        // Without any allowed machine, the text names this remedy already.
        if eligibility.allowed > 0 && usable_machines(self, row.owner).any(|(of, _)| lacks_key(of))
        {
            text += " A trusted machine that was added later does not count, until `job grant` gives it the job's key.";
        }
        Some(text)
    }

    fn first_obstacle(&self, row: &ArrayRow, eligibility: &Eligibility) -> Option<String> {
        Some(
            match (
                eligibility.machines,
                eligibility.allowed,
                eligibility.large,
                eligibility.matching,
                eligibility.eligible,
            ) {
                (0, ..) if arrays::lease::has_active_rental(self, row.id) => {
                    let is_away = |id| {
                        self.agreements
                            .get(&id)
                            .is_some_and(|rental| rental.away_since_ms.is_some())
                    };
                    match arrays::lease::rentals(self, row.id).any(is_away) {
                        true => "A machine that is rented for it is unreachable; this time is not \
                                 paid."
                            .to_owned(),
                        false => "The machines that are rented for it have not started yet; that \
                                  time is not paid."
                            .to_owned(),
                    }
                }
                (0, ..) => match renting::waiting_order(self, row) {
                    Some(order) => format!(
                        "It is waiting for the machines that were ordered for it: `order explain \
                         {order}` shows why the order is not matched yet."
                    ),
                    None if arrays::lease::has_rented(self, row.id) => {
                        "The rental of its machines has ended, and nothing more is charged (`order \
                         list --all` shows why). It continues once you rent another machine with \
                         `order place --price market --for 1h --total MAI`; `stop` ends it."
                            .to_owned()
                    }
                    None if usable_machines(self, row.owner).next().is_some() => {
                        "Your machines are all rented for other jobs, and end with them. Give this \
                         job a machine of its own with `--budget`."
                            .to_owned()
                    }
                    None => unavailable::describe(self, &row.requirements()).unwrap_or_else(|| {
                        "You have no machine that is online, accepts array jobs and is not paused: \
                         start one with `worker`, resume a paused one (`worker resume`, `machine \
                         resume`), or rent one with `order place`."
                            .to_owned()
                    }),
                },
                (all, 0, ..) => {
                    format!("{} runs {}.", none_of(all), describe_forbidden(self, row))
                }
                (_, all, 0, ..) => {
                    format!(
                        "{} has what a task needs: {}.",
                        none_of(all),
                        describe_shortfall(self, &row.requirements())
                    )
                }
                (_, _, all, 0, _) => unavailable::describe(self, &row.requirements())
                    .unwrap_or_else(|| {
                        format!(
                            "{} with enough capacity matches its query: {}.",
                            none_of(all),
                            row.query
                        )
                    }),
                (_, _, _, 1, 0) => {
                    "The only machine that could run it has failed to run it.".to_owned()
                }
                (_, _, _, all, 0) => {
                    format!("All {all} machines that could run it have failed to run it.")
                }
                _ => return None,
            },
        )
    }
}

/// Tells users which kind of work the job's machines refuse to run, and who can change that.
fn describe_forbidden(state: &State, row: &ArrayRow) -> String {
    let Some(custody) = state.custodies.get(&row.id) else { return PROGRAMS.to_owned() };
    if usable_machines(state, row.owner)
        .all(|(machine, _)| state.machines.features().get(&machine.id).is_none())
    {
        return "private jobs or bundles: their workers are of an earlier version. Upgrade them, \
                or submit with `--public`"
            .to_owned();
    }
    if usable_machines(state, row.owner).all(|(machine, _)| !state.can_decrypt(machine.id, row.id))
    {
        return "this encrypted job: it needs a machine of an owner that it trusts. `--budget` \
                rents one, and `job grant` gives the key to machines that were added later"
            .to_owned();
    }
    if usable_machines(state, row.owner).all(|(machine, _)| !state.may_host(machine, row.id)) {
        return "this job's listings: only the seller's hosts may, and `--budget` rents them"
            .to_owned();
    }
    if usable_machines(state, row.owner).all(|(of, _)| contingent::excludes(state, of, row.id)) {
        return "this job: they are rented for another verified job".to_owned();
    }
    let is_barred = |machine: MachineId| {
        !state.abilities(machine).contains(Abilities::VERIFIED_PROGRAMS)
            || verification::is_rejected(state, row.id, machine)
    };
    if state.reruns(row.id).is_some() {
        if usable_machines(state, row.owner).all(|(machine, _)| is_barred(machine.id)) {
            return "this verified program: their workers are of an earlier version, or their \
                    results were rejected"
                .to_owned();
        }
    } else if state.verification(row.id).is_some() {
        return "inference for this job: their workers are of an earlier version, or their answers \
                were rejected"
            .to_owned();
    }
    if !custody.container {
        return PROGRAMS.to_owned();
    }
    let mut architectures = usable_machines(state, row.owner)
        .filter_map(|(machine, _)| state.machines.features().get(&machine.id));
    if !custody.arch.is_empty() && architectures.all(|features| features.arch != custody.arch) {
        return format!(
            "images for {}: choose an image for their architecture (`--platform`)",
            custody.arch
        );
    }
    let (with, option) = match (row.spec.gang, custody.internet) {
        (true, _) if state.gang_network(row.id) == GangNetwork::Private => {
            (" with private networks", "")
        }
        (true, _) => (" in gangs", " and `--programs`"),
        (false, true) => (" with internet access", " and `--internet`"),
        (false, false) if row.spec.variants().all(|form| form.gpus_e2 > 0) => (" with GPUs", ""),
        (false, false) => ("", ""),
    };
    format!(
        "containers{with} for you: their owners must allow it (`worker --containers`{option}). A \
         worker reports missing container prerequisites when it starts"
    )
}

const PROGRAMS: &str = "programs for you: their owners must allow it (`worker --programs`)";

/// Tells users how many of the machines that can run a job are computing a drilling work unit.
/// Returns an empty string if none is.
fn describe_drilling(state: &State, row: &ArrayRow) -> String {
    let drills = |machine: &MachineRow| {
        machine.slot.is_some_and(|slot| matches!(slot.lease, Lease::Drill { .. }))
    };
    let usable_machines = usable_machines(state, row.owner)
        .filter(|(machine, _)| drills(machine) && matching::fits(state, machine.id, row.id));
    match usable_machines.count() {
        0 => String::new(),
        count => format!(
            ", {count} of them with a drilling (verified benchmarking) work unit that must finish \
             first"
        ),
    }
}

/// The maximum number of machines, and of jobs ahead in the queue, that are scanned to explain why
/// a job is waiting.
const MACHINES_SCANNED_MAX: usize = 1_000;
/// The maximum numbers of dependency rows that are scanned and of dependencies that are named.
const DEPENDENCIES_SCANNED_MAX: usize = 10_000;
const DEPENDENCIES_NAMED_MAX: usize = 3;
/// The maximum number of unsuccessful machine checks while counting the runnable jobs ahead in the
/// queue.
const CHECKS_MAX: usize = 20_000;

/// Returns a bounded number of the machines that an account has or borrows.
fn usable_machines(
    state: &State,
    owner: AccountId,
) -> impl Iterator<Item = (&MachineRow, &CapacityRow)> {
    let usable_machines = lending::usable_machines(state, owner).take(MACHINES_SCANNED_MAX);
    usable_machines
        .filter_map(|id| Some((state.machines.get(&id)?, state.arrays.capacities.get(&id)?)))
}

/// Names the jobs that a job is waiting for, for display to users.
fn describe_dependencies(state: &State, job: JobId) -> String {
    let waited = state
        .arrays
        .after
        .iter()
        .take(DEPENDENCIES_SCANNED_MAX)
        .filter(|((_, dependent), ())| *dependent == job);
    let name = |((id, _), ()): (&(JobId, JobId), &())| {
        state.arrays.rows.get(id).map(|before| format!("{} ({id})", before.name))
    };
    let named: Vec<String> = waited.filter_map(name).take(DEPENDENCIES_NAMED_MAX).collect();
    if named.is_empty() { String::new() } else { format!(": {}", named.join(", ")) }
}

/// Tells users which resources are insufficient on the machines that permit these tasks.
fn describe_shortfall(state: &State, needs: &TaskRequirements<'_>) -> String {
    // For each resource: the amount requested, and the largest amount that any machine has.
    let mut shortfall: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for (machine, capacity) in usable_machines(state, needs.owner)
        .filter(|(machine, _)| matching::allows(state, needs, machine))
    {
        let [wanted, has] =
            [needs.spec.memory_bytes, machine.inventory.ram_bytes].map(|bytes| bytes >> 20);
        let memory = (has < wanted).then_some(("MiB of memory", wanted, has));
        let named = needs.spec.form.lacks(&capacity.room);
        for (what, wanted, has) in
            named.map(|(what, wanted, has)| (what, wanted.into(), has.into())).chain(memory)
        {
            let (_, largest) = shortfall.entry(what).or_insert((wanted, 0));
            *largest = has.max(*largest);
        }
    }
    let describe = |(what, (wanted, largest)): (&str, (u64, u64))| {
        format!("{wanted} {what} (the largest machine has {largest})")
    };
    shortfall.into_iter().map(describe).collect::<Vec<_>>().join(", ")
}

/// Returns the subject of a sentence that rules out this many machines.
fn none_of(machines: u32) -> String {
    match machines {
        1 => "No machine".to_owned(),
        all => format!("None of {all} machines"),
    }
}
