//! What arrays owe machines and show people, and what must always hold of them.

pub(crate) use crate::rows::arrays::Needs;

use super::{
    ArrayState, LeaseState, Twin, absent, gang, lending, notice, outages, parallel_leases, partial_reports, preemption,
    remaining, renting, schedule, seeking, task_dependencies, trials,
};
use crate::{
    arrays,
    context::Context,
    decode::typed::command,
    expiry::Timer,
    ids::{AccountId, JobId, MachineId},
    invariants::ensure,
    machines::{Lease, MachineRow},
    outcome::{Outcome, Refusal},
    owed::{Assignment, Task},
    rows::arrays::{ArrayLease, ArrayMember, ArrayRow, CapacityRow, ReportRow, ScheduleRow},
    state::{KeyOwner, State},
};
use matrixai_proto::v1;
use std::collections::BTreeMap;

impl State {
    /// An array by its id.
    pub fn array(&self, id: JobId) -> Option<&ArrayRow> {
        self.arrays.rows.get(&id)
    }

    /// What its tasks run.
    pub fn program(&self, id: JobId) -> Option<&matrixai_protocol::array::Program> {
        self.arrays.programs.get(&id)
    }

    /// When an array is submitted again; nothing for one that is not.
    pub fn schedule(&self, id: JobId) -> Option<&ScheduleRow> {
        self.arrays.schedules.get(&id)
    }

    /// Who works or has worked for an array, in order of machine.
    pub fn array_members(&self, id: JobId) -> impl Iterator<Item = (MachineId, &ArrayMember)> {
        let (first, last) = ((id, MachineId([0; 20])), (id, MachineId([0xff; 20])));
        self.arrays.members.range(first..=last).map(|((_, machine), row)| (*machine, row))
    }

    /// The blocks that machines have of an array.
    pub fn array_leases(&self, id: JobId) -> impl Iterator<Item = (u32, &ArrayLease)> {
        self.arrays.leases.range((id, 0)..=(id, u32::MAX)).map(|((_, attempt), row)| (*attempt, row))
    }

    /// What was reported of an array from a block on: the first block of each report, and the report.
    pub fn array_reports(&self, id: JobId, from: u32) -> impl Iterator<Item = (u32, &ReportRow)> {
        // The report that holds the block may begin before it.
        let before = self.arrays.reports.at_or_before(&(id, from)).filter(|((of, _), _)| *of == id);
        let before = before.map(|((_, first), _)| *first);
        self.arrays.reports.range((id, before.unwrap_or(from))..=(id, u32::MAX)).map(|((_, first), row)| (*first, row))
    }

    /// Tasks of an array that machines have now.
    pub fn array_leased(&self, row: &ArrayRow) -> u64 {
        if !row.state.is_live() {
            return 0;
        }
        let blocks = row.spec.chunks();
        // Only the last block may be shorter, and waits in the last run if it does.
        let last = self.arrays.waiting.range((row.id, 0)..=(row.id, u32::MAX)).next_back();
        let waiting = last.map_or(0, |((_, first), count)| {
            let before = u64::from(row.waiting.saturating_sub(*count)).saturating_mul(blocks.block_tasks.into());
            before.saturating_add(blocks.tasks_of(*first, *count))
        });
        let elsewhere = row.done.saturating_add(waiting).saturating_add(arrays::task_dependencies::not_yet(self, row));
        // Some of what waits may be done.
        row.spec.tasks.saturating_add(arrays::partial_reports::waiting(self, row.id)).saturating_sub(elsewhere)
    }

    /// What a machine takes of arrays; nothing if it never said so.
    pub fn capacity(&self, machine: MachineId) -> Option<&CapacityRow> {
        self.arrays.capacities.get(&machine)
    }
}

/// What an account's machines can do for an array.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Outlook {
    /// Machines that are there and take arrays.
    pub machines: u32,
    /// Of them those that may run its program.
    pub allowed: u32,
    /// Of those the ones that have the cores, the GPUs and the memory.
    pub large: u32,
    /// Of those the ones that the query accepts.
    pub wanted: u32,
    /// Of those the ones that have not failed at it too often.
    pub fit: u32,
    /// Of those the ones without work.
    pub idle: u32,
    /// Tasks that all that fit run at once.
    pub at_once: u64,
}

impl State {
    /// What the machines of an account can do for tasks, those of an array that was submitted or of one that may be.
    pub fn array_outlook(&self, needs: &Needs<'_>, job: Option<JobId>) -> Outlook {
        let mut outlook = Outlook::default();
        for (machine, capacity) in crew(self, needs.owner) {
            let conditions = [
                true,
                seeking::allows(self, needs, machine),
                seeking::is_large_enough(needs, machine, capacity),
                seeking::is_wanted(self, needs, machine),
                !job.is_some_and(|job| seeking::has_failed(self, job, machine.id)),
                capacity.idle,
            ];
            let met = conditions.iter().take_while(|met| **met).count();
            let Outlook { machines, allowed, large, wanted, fit, idle, at_once } = &mut outlook;
            if met >= 5 {
                *at_once = at_once.saturating_add(seeking::at_once_on(needs.spec, machine, capacity).into());
            }
            let counts = [machines, allowed, large, wanted, fit, idle];
            counts.into_iter().take(met).for_each(|count| *count = count.saturating_add(1));
        }
        outlook
    }

    /// A copy in which an account has submitted arrays together, which are held there, with their ids; and the refusal that ended it, if
    /// one would be refused.
    pub fn with_arrays(
        &self,
        account: AccountId,
        arrays: Vec<v1::SubmitArray>,
    ) -> (State, Vec<JobId>, Option<Refusal>) {
        let (mut copy, mut ctx) = (self.clone(), Context::new(self.index(), self.now_ms()));
        let mut made = Vec::new();
        let Some(place) = self.accounts.find(&account) else { return (copy, made, Some(Refusal::UnknownAccount)) };
        for (position, array) in (0..).zip(arrays) {
            ctx.position = position;
            let array = v1::SubmitArray { held: true, ..array };
            let command = command(v1::Command { kind: Some(v1::command::Kind::SubmitArray(Box::new(array))) });
            let owner = Some(KeyOwner::Account(account, place));
            match command.and_then(|command| copy.apply_command(&mut ctx, owner, command)) {
                Ok(Outcome::Done { id }) => made.extend(id.map(JobId)),
                Ok(Outcome::Refused(refusal)) | Err(refusal) => return (copy, made, Some(refusal)),
            }
        }
        (copy, made, None)
    }

    /// The machine that has a task of an array, if one has. A machine that is online goes before one that is unreachable.
    pub fn machine_of(&self, row: &ArrayRow, task: u64) -> Option<MachineId> {
        let block = u32::try_from(task.checked_div(row.spec.chunks().block_tasks.into())?).ok()?;
        if remaining::is_reported(self, row.id, block) {
            return None;
        }
        let has = |attempt, lease: &ArrayLease| {
            (lease.first..lease.end).contains(&block) && !self.arrays.gaps.contains(&(row.id, attempt, block))
        };
        let holders = self.array_leases(row.id).filter(|(attempt, lease)| has(*attempt, lease));
        let holder = holders.min_by_key(|(attempt, _)| outages::is_suspended(self, row.id, *attempt));
        holder.map(|(_, lease)| lease.machine)
    }

    /// How many arrays of its account machines look at before this one and can run, as far as they look.
    pub fn arrays_before(&self, row: &ArrayRow) -> usize {
        let crew: Vec<MachineId> = lending::crew(self, row.owner).take(MACHINES_SEEN_MAX).collect();
        let mut looks = LOOKS_MAX;
        let mut runs = |job: JobId| {
            let fits = crew.iter().take(looks).position(|machine| seeking::fits(self, *machine, job));
            looks = looks.saturating_sub(fits.unwrap_or(crew.len()));
            fits.is_some() || looks == 0
        };
        let before =
            self.arrays.turns.range(*arrays::turns::turns_of(row.owner).start()..row.turn()).take(MACHINES_SEEN_MAX);
        before.filter(|((.., job), ())| runs(*job)).count()
    }

    /// Why no machine works for an array, for people; none if one does, or none is needed.
    pub fn array_waits(&self, row: &ArrayRow) -> Option<String> {
        if row.state == ArrayState::Scheduled {
            let held = row.held.then(|| "It is held until `job release`, and not submitted meanwhile.".to_owned());
            return held.or_else(|| self.schedule(row.id).map(schedule::outlook));
        }
        if row.open && row.done == row.spec.tasks && row.state.is_live() {
            return Some("All its tasks are done, and it takes more until `job append --last`.".to_owned());
        }
        if self.array_leases(row.id).next().is_some() {
            return outages::describe(self, row.id);
        }
        self.blocks_wait(row)
    }

    /// Why those tasks of an array wait that no machine has, for people; none if there are none.
    pub(super) fn blocks_wait(&self, row: &ArrayRow) -> Option<String> {
        if let Some(before) = row.each_of.filter(|_| row.waiting == 0) {
            return Some(format!("Its tasks wait for those of job {before}, each for the one of its index."));
        }
        if row.waiting == 0 {
            return None;
        }
        match (row.after, row.held) {
            (0, false) => {}
            (0, true) => return Some("It is held until `job release`.".to_owned()),
            (after, _) => {
                let jobs = if after == 1 { "a job".to_owned() } else { format!("{after} jobs") };
                let named = followed(self, row.id);
                return Some(format!("It waits for {jobs} to {}{named}.", row.after_ending.awaited()));
            }
        }
        let outlook = self.array_outlook(&row.needs(), Some(row.id));
        self.obstacle(row, &outlook).or_else(|| {
            let limited = || lending::limited(self, row.owner).filter(|_| outlook.idle > 0);
            let gang = || row.spec.gang.then(|| gang::outlook(row, outlook.at_once));
            let why = preemption::outlook(self, row.id).or_else(limited).or_else(gang);
            let failed = trials::barred(self, row.id);
            let busy =
                || format!("All {} machines that can run it are busy{}.{failed}", outlook.fit, drilling(self, row));
            Some(why.unwrap_or_else(busy))
        })
    }

    /// Why no machine that its account has can run an array, for people; none if one can.
    pub fn array_obstacle(&self, row: &ArrayRow) -> Option<String> {
        self.obstacle(row, &self.array_outlook(&row.needs(), Some(row.id)))
    }

    fn obstacle(&self, row: &ArrayRow, outlook: &Outlook) -> Option<String> {
        Some(match (outlook.machines, outlook.allowed, outlook.large, outlook.wanted, outlook.fit) {
            (0, ..) if arrays::lease::still_rents(self, row.id) => {
                let is_away = |id| self.agreements.get(&id).is_some_and(|rental| rental.away_since_ms.is_some());
                match arrays::lease::rents(self, row.id).any(is_away) {
                    true => "A machine that is rented for it is unreachable; this time is not paid.".to_owned(),
                    false => "The machines that are rented for it have not begun yet; that time is not paid.".to_owned(),
                }
            }
            (0, ..) => match renting::waiting_order(self, row) {
                Some(order) => format!(
                    "It waits for machines that are ordered for it: `order explain {order}` says what keeps them."
                ),
                None if arrays::lease::has_rented(self, row.id) => {
                    "The rent of its machines has ended, and nothing more is paid (`order list --all` says why). It goes on once you \
                     rent another with `order place --price market --for 1h --total MAI`; `stop` ends it."
                        .to_owned()
                }
                None => absent::say(self, &row.needs()).unwrap_or_else(|| {
                    "You have no machine that is there, takes arrays and is not at rest: start one with `worker`, let one \
                     go on that rests (`worker resume`, `machine resume`), or rent one with `order place`."
                        .to_owned()
                }),
            },
            (all, 0, ..) => format!("None of {all} machines runs {}.", forbidden(self, row)),
            (_, all, 0, ..) => {
                format!("None of {all} machines has what a task needs: {}.", lacks(self, &row.needs()))
            }
            (_, _, all, 0, _) => absent::say(self, &row.needs()).unwrap_or_else(|| {
                format!("None of {all} machines that are large enough is what it asks for: {}.", row.query)
            }),
            (_, _, _, all, 0) => format!("All {all} machines that could run it failed at it."),
            _ => return None,
        })
    }
}

/// What an array's machines do not run, and who can change that, for people.
fn forbidden(state: &State, row: &ArrayRow) -> String {
    let Some(custody) = state.custodies.get(&row.id) else { return PROGRAMS.to_owned() };
    if crew(state, row.owner).all(|(machine, _)| state.machines.features().get(&machine.id).is_none()) {
        return "private jobs or bundles: their workers are of an earlier version. Upgrade them, or say `--public`"
            .to_owned();
    }
    if !custody.container {
        return PROGRAMS.to_owned();
    }
    let mut architectures =
        crew(state, row.owner).filter_map(|(machine, _)| state.machines.features().get(&machine.id));
    if !custody.arch.is_empty() && architectures.all(|features| features.arch != custody.arch) {
        return format!("images for {}: take one for their architecture (`--platform`)", custody.arch);
    }
    let (with, option) = match (row.spec.gang, custody.internet) {
        (true, _) => (" in gangs", " and `--programs`"),
        (false, true) => (" with the internet", " and `--internet`"),
        (false, false) if row.spec.variants().all(|form| form.gpus_e2 > 0) => (" with GPUs", ""),
        (false, false) => ("", ""),
    };
    format!(
        "containers{with} for you: their owners must allow it (`worker --containers`{option}). A worker says at its start what it lacks for them"
    )
}

const PROGRAMS: &str = "programs for you: their owners must allow it (`worker --programs`)";

/// How many of the machines that can run an array compute a drilling unit, for people; nothing if none does.
fn drilling(state: &State, row: &ArrayRow) -> String {
    let drills = |machine: &MachineRow| machine.slot.is_some_and(|slot| matches!(slot.lease, Lease::Drill { .. }));
    let crew =
        crew(state, row.owner).filter(|(machine, _)| drills(machine) && seeking::fits(state, machine.id, row.id));
    match crew.count() {
        0 => String::new(),
        count => format!(", {count} of them with a unit of drilling, which is finished first"),
    }
}

/// Machines that are looked at to say why an array waits, and arrays before it.
const MACHINES_SEEN_MAX: usize = 1_000;
/// Waiting arrays among which those are looked for that one follows, and those of them that are named.
const FOLLOWED_SEEN_MAX: usize = 10_000;
const FOLLOWED_NAMED_MAX: usize = 3;
/// Machines that are asked in vain whether they could run those before it.
const LOOKS_MAX: usize = 20_000;

/// The machines that an account has or borrows, as far as they are looked at.
fn crew(state: &State, owner: AccountId) -> impl Iterator<Item = (&MachineRow, &CapacityRow)> {
    let crew = lending::crew(state, owner).take(MACHINES_SEEN_MAX);
    crew.filter_map(|id| Some((state.machines.get(&id)?, state.arrays.capacities.get(&id)?)))
}

/// The arrays that one waits for, for people.
fn followed(state: &State, job: JobId) -> String {
    let waited = state.arrays.after.iter().take(FOLLOWED_SEEN_MAX).filter(|((_, follower), ())| *follower == job);
    let name = |((id, _), ()): (&(JobId, JobId), &())| {
        state.arrays.rows.get(id).map(|before| format!("{} ({id})", before.name))
    };
    let named: Vec<String> = waited.filter_map(name).take(FOLLOWED_NAMED_MAX).collect();
    if named.is_empty() { String::new() } else { format!(": {}", named.join(", ")) }
}

/// What machines that may run such tasks have too little of, for people.
fn lacks(state: &State, needs: &Needs<'_>) -> String {
    // How much is wanted, and the most that one of them has.
    let mut lacks: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for (machine, capacity) in crew(state, needs.owner).filter(|(machine, _)| seeking::allows(state, needs, machine)) {
        let [wanted, has] = [needs.spec.memory_bytes, machine.inventory.ram_bytes].map(|bytes| bytes >> 20);
        let memory = Some(("MiB of memory", wanted, has)).filter(|_| has < wanted);
        let named = needs.spec.form.lacks(&capacity.room);
        for (what, wanted, has) in named.map(|(what, wanted, has)| (what, wanted.into(), has.into())).chain(memory) {
            let (_, most) = lacks.entry(what).or_insert((wanted, 0));
            *most = has.max(*most);
        }
    }
    let say = |(what, (wanted, most)): (&str, (u64, u64))| format!("{wanted} {what} (the most is {most})");
    lacks.into_iter().map(say).collect::<Vec<_>>().join(", ")
}

/// What a machine is to do under a lease of an array.
pub(crate) fn owed(state: &State, job: JobId, attempt: u32) -> Option<Assignment> {
    let (row, lease) = (state.arrays.rows.get(&job)?, state.arrays.leases.get(&(job, attempt))?);
    let program = state.arrays.programs.get(&job)?.clone();
    let (mut spec, copy) = (row.spec.clone(), lease.original().is_some());
    let hosts = if spec.gang { gang::hosts(state, row) } else { Vec::new() };
    if spec.gang {
        // It is tried again as a whole.
        spec.retries = 0;
    }
    let (owner, first, end, since_ms) = (row.owner, lease.first, lease.end, lease.since_ms);
    let (reported, parts) =
        (remaining::over(state, job, attempt, lease), partial_reports::told(state, job, first, end));
    let guest = state.machines.get(&lease.machine).is_some_and(|machine| machine.owner != owner);
    let checkpoint = state.checkpoint_folder(job).unwrap_or_default().to_owned();
    let checkpoints = if checkpoint.is_empty() {
        Vec::new()
    } else {
        let blocks = spec.chunks();
        let sets = state.checkpoints_of(job, blocks.start(first)..blocks.start(end));
        sets.into_iter().map(|(task, set)| (task, set.manifest)).collect()
    };
    let unproven = !copy && trials::is_unproven(state, row, lease.machine);
    let task = Task::Array {
        custody: state.custodies.get(&job).cloned(),
        agreement: state.machines.get(&lease.machine).and_then(|machine| machine.agreement).filter(|_| guest),
        job,
        owner,
        guest,
        attempt,
        first,
        end,
        reported,
        parts,
        unproven,
        spec,
        program,
        copy,
        replaces: state.replaces(job, lease),
        hosts,
        since_ms,
        checkpoint,
        checkpoints,
    };
    Some(Assignment { key: format!("array/{job}/{attempt}"), deadline_ms: lease.deadline_ms, task })
}

/// What a machine is asked to give back of a lease.
pub(crate) fn owed_return(state: &State, job: JobId, attempt: u32) -> Option<Assignment> {
    let lease = state.arrays.leases.get(&(job, attempt))?;
    let keep = state.arrays.rows.get(&job).is_some_and(|row| row.state.closed());
    let (what, from, deadline_ms) = match lease.state {
        LeaseState::Asked { from, .. } => ("return", from, 0),
        LeaseState::Ending { from, at_ms } => (if keep { "keep" } else { "stop" }, from, at_ms),
        LeaseState::Running | LeaseState::Begun | LeaseState::Ended { .. } => return None,
    };
    let stop = deadline_ms > 0;
    let grace_s = notice::grace_s(state.head.now_ms(), deadline_ms);
    let task = Task::ReturnBlocks { job, attempt, from, stop, keep, grace_s };
    Some(Assignment { key: format!("{what}/{job}/{attempt}/{from}"), deadline_ms, task })
}

/// Every block is somewhere once, but for copies, and whoever has a lease knows it.
pub(crate) fn check(state: &State) -> Result<(), String> {
    for row in state.arrays.rows.iter().map(|(_, row)| row) {
        check_array(state, row)?;
    }
    lending::check(state)?;
    parallel_leases::check(state)?;
    outages::check(state)?;
    for ((job, agreement), ()) in state.arrays.rents.iter() {
        let open = state.arrays.rows.get(job).is_some_and(|row| !row.state.closed());
        let looked_at = || state.timers.has(Timer::Job(*job));
        ensure(open || state.array_leases(*job).next().is_some() || looked_at(), || {
            format!("agreement {agreement} is for array {job}, which is closed")
        })?;
    }
    for ((job, attempt), lease) in state.arrays.leases.iter() {
        let machine = state.machine(lease.machine).ok_or("an array's lease has no machine")?;
        let slot = machine.slot.map(|slot| slot.lease) == Some(Lease::Array { job: *job, attempt: *attempt });
        let ahead = state.capacity(machine.id).is_some_and(|row| row.ahead.contains(&(*job, *attempt)));
        ensure(slot != ahead, || format!("machine {} has lease {attempt} of array {job} not once", machine.id))?;
        let listed = state.arrays.ends.contains(&(*job, lease.expected_ms, *attempt));
        ensure(listed, || format!("lease {attempt} of array {job} is not listed by its end"))?;
        let knows = |twin: Twin| {
            let (other, back) = match twin {
                Twin::Copy(copy) => (copy, Twin::Original(*attempt)),
                Twin::Original(original) => (original, Twin::Copy(*attempt)),
            };
            state.arrays.leases.get(&(*job, other)).is_some_and(|other| other.twin == Some(back))
        };
        ensure(lease.twin.is_none_or(knows), || {
            format!("lease {attempt} of array {job} and its copy do not know each other")
        })?;
    }
    let (leases, ends) = (state.arrays.leases.len(), state.arrays.ends.len());
    ensure(leases == ends, || format!("{leases} leases of arrays are listed {ends} times by their ends"))?;
    for (machine, row) in state.arrays.capacities.iter() {
        let known = state.machine(*machine).ok_or("what no machine takes is known")?;
        let user = seeking::user(state, known).filter(|_| row.room.cores > 0);
        ensure(row.user == user, || format!("machine {machine} is listed under {:?}, {user:?} has it", row.user))?;
        ensure(!row.idle || known.slot.is_none(), || format!("machine {machine} is listed as idle and is not"))?;
        let listed = user.is_some_and(|user| state.arrays.crews.contains(&(user, *machine)));
        let idle = user.is_some_and(|user| state.arrays.idle.contains(&(user, *machine)));
        ensure((listed, idle) == (user.is_some(), row.idle), || {
            format!("machine {machine} is not where it is listed")
        })?;
    }
    let count =
        |wanted: fn(&CapacityRow) -> bool| state.arrays.capacities.iter().filter(|(_, row)| wanted(row)).count() as u64;
    let (crews, idle) = (count(|row| row.user.is_some()), count(|row| row.idle));
    ensure((crews, idle) == (state.arrays.crews.len(), state.arrays.idle.len()), || {
        "machines are listed twice".to_owned()
    })
}

fn check_array(state: &State, row: &ArrayRow) -> Result<(), String> {
    let id = row.id;
    let blocks = row.spec.chunks();
    let runs = state.arrays.waiting.range((id, 0)..=(id, u32::MAX)).map(|((_, first), count)| (*first, *count));
    let waiting: Vec<(u32, u32)> = runs.collect();
    let count: u32 = waiting.iter().map(|(_, count)| count).fold(0, |sum, count| sum.saturating_add(*count));
    ensure(count == row.waiting, || format!("array {id} counts {} waiting blocks, {count} are", row.waiting))?;
    let listed = (state.arrays.turns.contains(&row.turn()), state.arrays.tails.contains(&row.turn()));
    let open = row.state.is_live();
    ensure(listed == (row.may_run() && count > 0, open && count == 0), || {
        format!("array {id} has {count} waiting blocks, its turn is listed: {listed:?}")
    })?;
    if row.state == ArrayState::Scheduled {
        return schedule::check(state, row);
    }
    let whole = [0, blocks.count()].contains(&row.waiting);
    ensure(!row.spec.gang || whole, || format!("gang {id} runs in part: {} tasks of it wait", row.waiting))?;
    // What copies have their originals have too.
    let leased = state.array_leases(id).filter(|(_, lease)| lease.original().is_none());
    let leased = leased.flat_map(|(attempt, _)| state.array_left(id, attempt));
    let reported = state.array_reports(id, 0).map(|(first, report)| (first, report.count));
    let done: u64 = state.array_reports(id, 0).map(|(first, report)| blocks.tasks_of(first, report.count)).sum();
    let done = done.saturating_add(partial_reports::check(state, row)?);
    ensure(done == row.done, || format!("array {id} counts {} tasks, {done} are reported", row.done))?;
    if row.state.closed() {
        let ending = state.array_leases(id).all(|(_, lease)| lease.ends_ms().is_some());
        return ensure(ending, || format!("array {id} is closed and goes on"));
    }
    let locked = task_dependencies::locked(state, row);
    let mut all: Vec<(u32, u32)> =
        leased.chain(reported).chain(waiting).chain(locked).filter(|(_, count)| *count > 0).collect();
    all.sort_unstable();
    let end = all.into_iter().try_fold(0u32, |end, (first, count)| {
        if first == end {
            Ok(first.saturating_add(count))
        } else {
            Err(format!("array {id} has a block twice or never"))
        }
    })?;
    ensure(end == blocks.count(), || format!("array {id} has {end} of {} blocks", blocks.count()))
}
