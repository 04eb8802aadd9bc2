//! Submission of array jobs: validation and creation of their rows.

use super::{
    checkpoints, gang_networks, job_dependencies, member_limits, outages, renting, reruns,
    run_queue, schedule, task_dependencies, throttle, trials, verification,
};
use crate::custody::encryption;
use crate::storage::volumes;
use crate::{
    access::attribution,
    accounting, budgets,
    catalog::royalties,
    command::{
        arrays::{DependencyCondition, SubmitArray},
        market::PlaceOrder,
    },
    context::Context,
    ids::{AccountId, JobId},
    jobs::is_valid_name,
    limits,
    outcome::{Detail, Outcome, Refusal},
    records::queue,
    rows::{
        arrays::{ArrayRow, ArrayState},
        time::Timer,
    },
    state::State,
};
use matrixai_protocol::array::{
    CHUNKS_MAX, Custody, FILES_MAX, FilesOf, GangNetwork, OFFLINE_S_MAX, Program, Work,
};
use std::collections::BTreeSet;

/// The maximum length of the name of a CPU architecture, in bytes.
pub(super) const ARCH_BYTES_MAX: usize = 32;
const DELEGATED_KEYS_QUERY: &str = "delegated_keys == \"yes\"";

/// Submits an array job. The checks are, in order: its name, its parameters, its program, its
/// dependencies, incompatible options, its volumes, its keys, its listings, a reused id and the limit on open jobs.
pub(crate) fn submit(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    cmd: SubmitArray,
) -> Outcome {
    let rerun_terms = reruns::validate(&cmd).map(|()| cmd.reruns);
    let quote = royalties::quote(state, ctx, owner, &cmd);
    let keys = encryption::validate(state, owner, &cmd);
    let mounts = volumes::validate(&cmd).map(|()| cmd.volumes.clone());
    let SubmitArray {
        name,
        spec,
        mut program,
        query,
        after,
        after_commands,
        files_of,
        files_of_commands,
        ..
    } = cmd;
    let SubmitArray {
        mut rent, held, copies, every, open: is_open, urgent, prefer, away_s, ..
    } = cmd;
    let SubmitArray {
        each_of,
        each_of_command,
        after_ending,
        retry_of: again,
        checkpoint,
        checkpoints_of,
        custody,
        network,
        interactive,
        verification: terms,
        verifier_query,
        max_running,
        ..
    } = cmd;
    if !is_valid_name(&name) {
        return Refusal::BadName.into();
    }
    if let Err(error) = spec.validate().and_then(|()| program.validate()) {
        return Refusal::BadArray(Detail::new(error)).into();
    }
    if let Err(refusal) =
        checkpoints::check(state, owner, spec.tasks, &program, &checkpoint, checkpoints_of.as_ref())
    {
        return refusal.into();
    }
    if let Err(reason) = check_custody(custody.as_ref(), &program) {
        return Refusal::BadArray(Detail::new(reason)).into();
    }
    // A job's machines can read only the private artifacts in the job's own access control group
    // (vault).
    let inherited = checkpoints_of.as_ref().and_then(|(of, _)| state.output_scope(*of));
    if inherited
        .is_some_and(|drawer| custody.as_ref().is_none_or(|custody| custody.vault != drawer.vault))
    {
        return Refusal::BadArray(Detail::new(
            "only a job of the same vault can resume from private checkpoints",
        ))
        .into();
    }
    let job_at = |position| JobId(ctx.id_at("job", position));
    let files_of: BTreeSet<JobId> =
        files_of.into_iter().chain(files_of_commands.into_iter().map(job_at)).collect();
    let after = after
        .into_iter()
        .chain(after_commands.into_iter().map(job_at))
        .chain(files_of.iter().copied());
    let before: BTreeSet<JobId> = after.collect();
    let bad = |reason| Refusal::BadArray(Detail::new(reason)).into();
    if away_s > OFFLINE_S_MAX {
        return bad("a job waits at most a day (86,400 s) for an unreachable machine");
    }
    if let Err(reason) = throttle::validate(max_running, &spec, &program.work) {
        return bad(reason);
    }
    if after_ending != DependencyCondition::Completed && (before.is_empty() || !files_of.is_empty())
    {
        return bad("after_ending \"failed\" or \"any\" needs at least one job in `after` and \
                    none in `files_of`, because outputs are available only from completed jobs");
    }
    let after = match job_dependencies::open_dependencies(state, owner, before, after_ending) {
        Ok(after) => after,
        Err(refusal) => return refusal.into(),
    };
    if is_open && (spec.tasks > CHUNKS_MAX || program.indices.is_some()) {
        return bad("an open job has at most 65,536 tasks, and its indices must start at 0");
    }
    if is_open && spec.gang {
        return bad("a gang cannot be open for appending, because all of its tasks run at once");
    }
    if spec.gang && program.indices.is_some() {
        return bad(
            "the indices of a gang must start at 0, because its tasks use them to find each other",
        );
    }
    if network != GangNetwork::Automatic && !spec.gang {
        return bad("only a gang has a network");
    }
    if network == GangNetwork::Private && custody.as_ref().is_none_or(|of| !of.container) {
        return bad("a private network needs containers");
    }
    if interactive && (spec.tasks != 1 || is_open || spec.gang || copies || !every.is_empty()) {
        return bad("an interactive job has a single task that runs once, without speculative \
                    copies");
    }
    if terms.map(|terms| terms.is_valid()) != program.work.runs_model().then_some(true) {
        return bad("a job must have valid terms of verification if and only if it runs a model");
    }
    let rerun_terms = match rerun_terms {
        Ok(terms) => terms,
        Err(reason) => return bad(reason),
    };
    let is_exact = program.work == Work::Wasm;
    let is_serving = program.work == Work::Serving;
    let has_lists = program.lines.is_some() || program.indices.is_some() || !checkpoint.is_empty();
    let has_inputs = each_of.is_some() || each_of_command.is_some() || !files_of.is_empty();
    let repeats = is_open || spec.gang || !every.is_empty();
    if terms.is_some() && (spec.tasks > CHUNKS_MAX || has_lists || has_inputs || repeats) {
        return bad("a job that runs a model has at most 65,536 tasks, takes all input from its \
                    bundle, and is neither open, recurring nor a gang");
    }
    if !every.is_empty() && (is_open || !after.is_empty()) {
        return bad(
            "a recurring job can neither depend on unfinished jobs nor be open for appending",
        );
    }
    let tasks = |job: JobId| state.arrays.rows.get(&job).map_or(0, |row| row.spec.tasks);
    let files = |job: &JobId| {
        let each = state.arrays.programs.get(job).map_or(0, |program| program.outputs.len() as u64);
        tasks(*job).saturating_mul(each)
    };
    let input_files = files_of.iter().map(files).fold(0u64, u64::saturating_add);
    if input_files > FILES_MAX {
        let reason = format!(
            "its tasks would receive {input_files} output files from its dependencies, but at \
             most {FILES_MAX} are allowed"
        );
        return Refusal::BadArray(Detail::new(reason)).into();
    }
    program.files_of =
        files_of.into_iter().map(|job| FilesOf { job: job.0, tasks: tasks(job) }).collect();
    let each_of = each_of.or(each_of_command.map(job_at));
    let sources = program.files_of.iter().map(|of| JobId(of.job)).chain(each_of);
    if sources
        .chain(checkpoints_of.as_ref().map(|(of, _)| *of))
        .chain(again)
        .any(|job| state.deletion(job.0).is_some())
    {
        return Refusal::JobDeleted.into();
    }
    // Each run of a recurring job is checked for conflicts when it is due.
    let is_template = !every.is_empty();
    let is_ordered = |job| is_template || job_dependencies::precedes(state, job, &after);
    let mounts = match mounts
        .and_then(|of| volumes::check_available(state, owner, &of, is_ordered).map(|()| of))
    {
        Ok(mounts) => mounts,
        Err(refusal) => return refusal.into(),
    };
    let keys = match keys {
        Ok(keys) => keys,
        Err(refusal) => return refusal.into(),
    };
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
        dependents: Vec::new(),
        held,
        copies,
        open: is_open,
        urgent,
        done: 0,
        failed: 0,
        ran_us: 0,
        attempts: 0,
        failures_in_a_row: 0,
        restarts: 0,
        failure_due_ms: 0,
        speed: 0,
        recheck_ms: 0,
        members: 0,
    };
    if let Some(before) = each_of {
        let (each_of, runs) = match task_dependencies::check(state, owner, &row, &program, before) {
            Ok(checked) => checked,
            Err(refusal) => return refusal.into(),
        };
        if runs && !every.is_empty() {
            return bad(
                "a recurring job cannot depend on the tasks of a job that is still running",
            );
        }
        program.each_of = Some(each_of);
        // A dependency on the whole job makes the per-task dependency unnecessary.
        row.each_of = Some(before).filter(|before| runs && !after.contains(before));
    }
    let quote = match quote {
        Ok(quote) => quote,
        Err(refusal) => return refusal.into(),
    };
    if let Err(refusal) = member_limits::adapt(state, ctx, &mut row, terms.is_some()) {
        return refusal.into();
    }
    // An older worker would not end the streams of a key that is revoked.
    if let Some(order) =
        rent.as_mut().filter(|_| (interactive || is_serving) && ctx.member_of(owner).is_some())
    {
        let Some(query) = order.query.and(DELEGATED_KEYS_QUERY) else {
            return bad(
                "its query is too long to add the condition for workers that support delegated keys",
            );
        };
        order.query = query;
    }
    if let Some(earlier) = again {
        attribution::continue_job(state, ctx, owner, earlier);
    }
    let rents = rent.is_some();
    let result = if every.is_empty() {
        open(state, ctx, row, program, after, rent)
    } else {
        schedule::create(state, ctx, row, program, every, rent)
    };
    result.map_or_else(Outcome::from, |()| {
        if let Some(quote) = quote {
            royalties::reserve(state, ctx, owner, id, quote);
        }
        ctx.keep_envelope(id.0, true);
        state.custodies.open(id, custody);
        queue::pin_vault(state, id);
        encryption::open(state, id, keys);
        volumes::mount(state, id, mounts, is_template);
        outages::configure(state, id, away_s);
        throttle::configure(state, id, max_running);
        gang_networks::configure(state, id, network);
        if interactive {
            super::interactive::configure(state, id, rents);
        }
        // The seller of a listing decides who may read it, so its verifiers are its hosts.
        let is_checked = terms.is_some() || rerun_terms.is_some();
        let restricts = is_checked && state.royalties(id).is_none();
        state.custodies.restrict_verifiers(id, verifier_query.filter(|_| restricts));
        if let Some(terms) = terms {
            verification::configure(state, id, terms, is_serving);
        }
        if let Some(terms) = rerun_terms {
            reruns::configure(state, id, terms, is_exact);
        }
        if let Some(earlier) = again {
            trials::inherit(state, ctx, id, earlier);
        }
        checkpoints::open(state, id, checkpoint, checkpoints_of);
        Outcome::created(id)
    })
}

/// Checks that a job has a bundle exactly if its program says so, and that a private job exposes no
/// command line in the log.
fn check_custody(custody: Option<&Custody>, program: &Program) -> Result<(), &'static str> {
    let has_bundle = matches!(program.work, Work::Bundle | Work::Wasm) || program.work.runs_model();
    if has_bundle != custody.is_some_and(|custody| custody.bundle.is_some()) {
        return Err("a job must have a bundle if and only if its program's kind is \"bundle\"");
    }
    let Some(custody) = custody else { return Ok(()) };
    let exposes_details =
        !(program.env.is_empty() && program.inputs.is_empty() && program.outputs.is_empty());
    if matches!(program.work, Work::Command(_)) || has_bundle && exposes_details {
        return Err("the command line, environment and files of this job must be in its bundle");
    }
    if custody.container && program.work != Work::Bundle {
        return Err("a container needs a bundle");
    }
    // The architecture name is validated because it is shown to users in explanations.
    if custody.arch.len() > ARCH_BYTES_MAX || custody.arch.contains(char::is_control) {
        return Err(
            "the architecture must be a name of at most 32 bytes without control characters",
        );
    }
    Ok(())
}

/// Creates an array job that depends on the jobs in `after`. Refuses a reused id, too many open
/// jobs, or an invalid order for its machines.
pub(super) fn open(
    state: &mut State,
    ctx: &mut Context,
    mut row: ArrayRow,
    program: Program,
    after: Vec<JobId>,
    rent: Option<PlaceOrder>,
) -> Result<(), Refusal> {
    let (id, owner) = (row.id, row.owner);
    // The job's order to rent machines also counts against the account's limit.
    let bytes = check_new(state, ctx, (&row, &program), if rent.is_some() { 2 } else { 1 })?;
    if let Some(order) = rent {
        renting::rent(state, ctx, owner, id, order)?;
    }
    let tasks = row.spec.tasks;
    ctx.event(
        "job.submitted",
        id,
        format!("Account {owner} submitted array job {id} ({:?}) with {tasks} tasks.", row.name),
    );
    let blocks = row.spec.chunks().count();
    row.after = u32::try_from(after.len()).unwrap_or(u32::MAX);
    let each_of = row.each_of;
    if each_of.is_none() {
        row.waiting = blocks;
        state.arrays.waiting.insert((id, 0), blocks);
    }
    after.into_iter().for_each(|before| state.arrays.add_dependency(before, id));
    insert(state, ctx, (row, program), bytes);
    if let Some(before) = each_of {
        task_dependencies::register(state, id, before);
    }
    if let Some(ends_ms) = state.arrays.rows.get(&id).and_then(ArrayRow::ends_ms) {
        state.timers.set(ends_ms, Timer::Job(id));
    }
    run_queue::reindex(state, id);
    ctx.schedule_array(id);
    Ok(())
}

/// Checks that the id is unused, that the account may open `more` additional jobs or orders, and that
/// the budgets allow the job. Returns the bytes that it costs.
pub(super) fn check_new(
    state: &State,
    ctx: &Context,
    rows @ (row, _): (&ArrayRow, &Program),
    more: u32,
) -> Result<u64, Refusal> {
    if state.jobs.contains(&row.id) || state.arrays.rows.contains(&row.id) {
        return Err(Refusal::IdReused);
    }
    limits::check_open(state, row.owner, more)?;
    let bytes = budgets::job_bytes(&rows);
    budgets::check(state, ctx.now_ms, row.owner, bytes).map(|()| bytes)
}

/// Inserts the rows of a new array job, which costs this many bytes.
pub(super) fn insert(
    state: &mut State,
    ctx: &Context,
    (row, program): (ArrayRow, Program),
    bytes: u64,
) {
    let (id, owner) = (row.id, row.owner);
    state.arrays.programs.insert(id, program);
    state.arrays.rows.insert(id, ArrayRow { index: ctx.index, submitted_ms: ctx.now_ms, ..row });
    queue::job_opened(state, ctx.now_ms, (ctx.index, id), bytes);
    limits::opened(state, owner);
    attribution::record_job(state, ctx, id);
    accounting::count_job(state, id);
}
