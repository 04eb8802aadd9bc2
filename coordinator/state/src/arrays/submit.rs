//! The way in: an array is checked, gets its rows, and may run.

use super::{
    ArrayRow, ArrayState, checkpoints, job_dependencies, outages, renting, schedule, task_dependencies, trials, turns,
};
use crate::{
    command::{Ending, PlaceOrder, SubmitArray},
    context::Context,
    expiry::Timer,
    ids::{AccountId, JobId},
    jobs::is_name,
    limits,
    outcome::{Detail, Outcome, Refusal},
    state::State,
};
use matrixai_protocol::array::{OFFLINE_S_MAX, CHUNKS_MAX, Custody, FILES_MAX, FilesOf, Program, Work};
use std::collections::BTreeSet;

/// Longest name of an architecture, bytes.
pub(super) const ARCH_BYTES_MAX: usize = 32;

/// Submits an array: refused for its name, its figures, its program, what it is to follow, what does not go together, an id that is known, or too many
/// open jobs, in this order.
pub(crate) fn submit(state: &mut State, ctx: &mut Context, owner: AccountId, cmd: SubmitArray) -> Outcome {
    let SubmitArray { name, spec, mut program, query, after, after_commands, files_of, files_of_commands, .. } = cmd;
    let SubmitArray { rent, held, copies, every, open: is_open, urgent, prefer, away_s, .. } = cmd;
    let SubmitArray { each_of, each_of_command, after_ending, again, checkpoint, checkpoints_of, custody, .. } = cmd;
    if !is_name(&name) {
        return Refusal::BadName.into();
    }
    if let Err(error) = spec.validate().and_then(|()| program.validate()) {
        return Refusal::BadArray(Detail::new(error)).into();
    }
    if let Err(refusal) = checkpoints::check(state, owner, spec.tasks, &program, &checkpoint, checkpoints_of.as_ref()) {
        return refusal.into();
    }
    if let Err(why) = check_custody(custody.as_ref(), &program) {
        return Refusal::BadArray(Detail::new(why)).into();
    }
    // Its machines open no other vault than its own.
    let inherited = checkpoints_of.as_ref().and_then(|(of, _)| state.drawer_of_made(*of));
    if inherited.is_some_and(|drawer| custody.as_ref().is_none_or(|custody| custody.vault != drawer.vault)) {
        return Refusal::BadArray(Detail::new("only a job of the same vault goes on from private checkpoints")).into();
    }
    let here = |position| JobId(ctx.id_at("job", position));
    let files_of: BTreeSet<JobId> = files_of.into_iter().chain(files_of_commands.into_iter().map(here)).collect();
    let after = after.into_iter().chain(after_commands.into_iter().map(here)).chain(files_of.iter().copied());
    let before: BTreeSet<JobId> = after.collect();
    let bad = |why| Refusal::BadArray(Detail::new(why)).into();
    if away_s > OFFLINE_S_MAX {
        return bad("a job waits at most a day (86,400 s) for an unreachable machine");
    }
    if after_ending != Ending::Completed && (before.is_empty() || !files_of.is_empty()) {
        return bad(
            "after_ending \"failed\" or \"any\" wants jobs in `after`, and none in `files_of`, whose files are there once they are completed",
        );
    }
    let after = match job_dependencies::open_ones(state, owner, before, after_ending) {
        Ok(after) => after,
        Err(refusal) => return refusal.into(),
    };
    if is_open && (spec.tasks > CHUNKS_MAX || program.indices.is_some()) {
        return bad("an open job has at most 65,536 tasks, with indices from 0 on");
    }
    if is_open && spec.gang {
        return bad("the tasks of a gang run at once: none can be appended");
    }
    if spec.gang && program.indices.is_some() {
        return bad("the tasks of a gang have the indices from 0 on, by which they find each other");
    }
    if !every.is_empty() && (is_open || !after.is_empty()) {
        return bad("a job that is submitted again and again neither follows open ones nor takes more tasks");
    }
    let tasks = |job: JobId| state.arrays.rows.get(&job).map_or(0, |row| row.spec.tasks);
    let files = |job: &JobId| {
        let each = state.arrays.programs.get(job).map_or(0, |program| program.outputs.len() as u64);
        tasks(*job).saturating_mul(each)
    };
    let found = files_of.iter().map(files).fold(0u64, u64::saturating_add);
    if found > FILES_MAX {
        let why =
            format!("its tasks would find {found} files of the jobs that it follows, at most {FILES_MAX} are allowed");
        return Refusal::BadArray(Detail::new(why)).into();
    }
    program.files_of = files_of.into_iter().map(|job| FilesOf { job: job.0, tasks: tasks(job) }).collect();
    let each_of = each_of.or(each_of_command.map(here));
    let id = JobId(ctx.new_id("job"));
    let mut row = ArrayRow {
        id,
        owner,
        name,
        spec,
        runs_program: program.work.runs_program(),
        query,
        prefer,
        state: ArrayState::Waiting,
        closed: None,
        reason: String::new(),
        index: 0,
        submitted_ms: 0,
        started_ms: 0,
        closed_ms: 0,
        waiting: 0,
        after: 0,
        after_ending,
        each_of: None,
        followers: Vec::new(),
        held,
        copies,
        open: is_open,
        urgent,
        done: 0,
        failed: 0,
        ran_us: 0,
        attempts: 0,
        failures_in_a_row: 0,
        begun_anew: 0,
        judged_ms: 0,
        speed: 0,
        look_ms: 0,
        members: 0,
    };
    if let Some(before) = each_of {
        let (each_of, runs) = match task_dependencies::check(state, owner, &row, &program, before) {
            Ok(checked) => checked,
            Err(refusal) => return refusal.into(),
        };
        if runs && !every.is_empty() {
            return bad("a job that is submitted again and again does not follow the tasks of one that runs");
        }
        program.each_of = Some(each_of);
        // What follows the whole of it has no need to look at its tasks.
        row.each_of = Some(before).filter(|before| runs && !after.contains(before));
    }
    let made = if every.is_empty() {
        open(state, ctx, row, program, after, rent)
    } else {
        schedule::put(state, ctx, row, program, every, rent)
    };
    made.map_or_else(Outcome::from, |()| {
        state.custodies.open(id, custody);
        outages::configure(state, id, away_s);
        if let Some(earlier) = again {
            trials::inherit(state, ctx, id, earlier);
        }
        checkpoints::open(state, id, checkpoint, checkpoints_of);
        Outcome::made(id)
    })
}

/// A bundle is there exactly where the program says so, and a private job has no command line in the ledger.
fn check_custody(custody: Option<&Custody>, program: &Program) -> Result<(), &'static str> {
    let bundled = program.work == Work::Bundle;
    if bundled != custody.is_some_and(|custody| custody.bundle.is_some()) {
        return Err("a job has a bundle exactly where its program's kind is \"bundle\"");
    }
    let Some(custody) = custody else { return Ok(()) };
    let open = !(program.env.is_empty() && program.inputs.is_empty() && program.outputs.is_empty());
    if matches!(program.work, Work::Command(_)) || bundled && open {
        return Err("command line, environment and files of this job belong into its bundle");
    }
    if custody.container && !bundled {
        return Err("a container needs a bundle");
    }
    // Explanations repeat it.
    if custody.arch.len() > ARCH_BYTES_MAX || custody.arch.contains(char::is_control) {
        return Err("an architecture is a name of at most 32 bytes");
    }
    Ok(())
}

/// Opens an array that follows these. Refused for an id that is known, too many open jobs, or its order.
pub(super) fn open(
    state: &mut State,
    ctx: &mut Context,
    mut row: ArrayRow,
    program: Program,
    after: Vec<JobId>,
    rent: Option<PlaceOrder>,
) -> Result<(), Refusal> {
    let (id, owner) = (row.id, row.owner);
    // Its order is open beside it.
    check_new(state, owner, id, if rent.is_some() { 2 } else { 1 })?;
    if let Some(order) = rent {
        renting::rent(state, ctx, owner, id, order)?;
    }
    let tasks = row.spec.tasks;
    ctx.event("job.submitted", id, format!("Account {owner} submitted array {id}, {:?}: {tasks} tasks.", row.name));
    let blocks = row.spec.chunks().count();
    row.after = u32::try_from(after.len()).unwrap_or(u32::MAX);
    let each_of = row.each_of;
    if each_of.is_none() {
        row.waiting = blocks;
        state.arrays.waiting.insert((id, 0), blocks);
    }
    after.into_iter().for_each(|before| {
        state.arrays.after.insert((before, id), ());
    });
    insert(state, ctx, row, program);
    if let Some(before) = each_of {
        task_dependencies::follow(state, id, before);
    }
    if let Some(ends_ms) = state.arrays.rows.get(&id).and_then(ArrayRow::ends_ms) {
        state.timers.set(ends_ms, Timer::Job(id));
    }
    turns::list(state, id);
    ctx.look_for_machines(id);
    Ok(())
}

/// Refused for an id that is known, or if the account would have too many open jobs with so many more.
pub(super) fn check_new(state: &State, owner: AccountId, id: JobId, more: u32) -> Result<(), Refusal> {
    if state.jobs.contains(&id) || state.arrays.rows.contains(&id) {
        return Err(Refusal::IdReused);
    }
    limits::check_open(state, owner, more)
}

/// Puts the rows of an array where they belong.
pub(super) fn insert(state: &mut State, ctx: &Context, row: ArrayRow, program: Program) {
    let (id, owner) = (row.id, row.owner);
    state.arrays.programs.insert(id, program);
    state.arrays.rows.insert(id, ArrayRow { index: ctx.index, submitted_ms: ctx.now_ms, ..row });
    state.jobs.list(ctx.index, id);
    limits::opened(state, owner);
}
