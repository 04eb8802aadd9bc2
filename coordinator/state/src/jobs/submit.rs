//! Submission and cancellation of training jobs. A job is submitted together with the order that
//! rents its machines.

use super::{early, in_house, is_valid_name, language, members};
use crate::custody::encryption;
use crate::{
    access::{attribution, sellers},
    accounting,
    arrays::member_limits,
    budgets,
    closing::CloseReason,
    command::{arrays::Abilities, market::SubmitTraining},
    context::Context,
    ids::{AccountId, JobId},
    ledger::job_holds,
    limits,
    market::query::Query,
    market::{book, recruits},
    outcome::{Detail, Outcome, Refusal},
    records::queue,
    rows::{
        jobs::{JobRow, JobState, Stage},
        market::OrderTerms,
    },
    state::State,
};
use matrixai_protocol::{
    array::Custody,
    language::LanguageSpec,
    spec::{CPU_QUERY, WorkerNeeds},
    steps::MACHINES_MAX,
};

/// The query that requires support for private jobs. Workers of earlier versions cannot read
/// private data, and would publish their outputs.
const PRIVACY_QUERY: &str = "privacy == \"yes\"";
/// The query that requires support for step-synchronous training, whose assignments workers of
/// earlier versions cannot run.
const STEP_SYNC_QUERY: &str = "step_sync == \"yes\"";
/// The query that requires support for decoder features and GGUF files, which workers of earlier
/// versions cannot train.
const DECODER_FEATURES_QUERY: &str = "decoder_features == \"yes\"";

/// Submits a training job. The checks are, in order: its name, its specification, its order terms
/// and the owner's funds.
pub(crate) fn submit_training(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    cmd: &SubmitTraining,
) -> Outcome {
    if !is_valid_name(&cmd.name) {
        return Refusal::BadName.into();
    }
    if let Err(error) = cmd.spec.validate() {
        return Refusal::BadSpec(Detail::new(error)).into();
    }
    let order = if cmd.spec.language().is_some() {
        language::require_fma(&cmd.order)
    } else {
        // A perceptron trains on the CPU. The order is kept as it is if the cluster has no GPU machine, or
        // the query has no room.
        let mut all = state.machines.abilities().iter();
        let has_gpus = all.any(|(_, abilities)| abilities.contains(Abilities::MODELS_ON_GPU));
        let restricted = has_gpus.then(|| cmd.order.with_condition(CPU_QUERY)).flatten();
        restricted.or_else(|| Some(cmd.order.clone()))
    };
    let Some(order) = order else {
        return Refusal::BadSpec(Detail::new(
            "the query is too long to add the required condition for fused multiply-add: shorten \
             it",
        ))
        .into();
    };
    let Some(order) =
        (if cmd.vault.is_some() { order.with_condition(PRIVACY_QUERY) } else { Some(order) })
    else {
        return Refusal::BadSpec(Detail::new(
            "the query is too long to add the required condition for workers that support private \
             jobs: shorten it",
        ))
        .into();
    };
    let order = match if cmd.spec.sync.is_step() { step_order(&order) } else { Ok(order) } {
        Ok(order) => order,
        Err(detail) => return Refusal::BadSpec(detail).into(),
    };
    let needs_current_workers =
        cmd.spec.language().is_some_and(LanguageSpec::needs_current_workers);
    let Some(order) = (if needs_current_workers {
        order.with_condition(DECODER_FEATURES_QUERY)
    } else {
        Some(order)
    }) else {
        return Refusal::BadSpec(Detail::new(
            "the query is too long to add the required condition for workers that support this \
             model: shorten it",
        ))
        .into();
    };
    let condition = cmd.spec.language_needs().and_then(WorkerNeeds::condition);
    let Some(order) = condition.map_or(Some(order.clone()), |text| order.with_condition(&text))
    else {
        return Refusal::BadSpec(Detail::new(
            "the query is too long to add the required condition for workers that can hold this \
             training: shorten it",
        ))
        .into();
    };
    let (order, verifier_query) = match within_members_terms(state, ctx, owner, cmd, order) {
        Ok(restricted) => restricted,
        Err(refusal) => return refusal.into(),
    };
    let keys = match encryption::validate_training(state, owner, cmd) {
        Ok(keys) => keys,
        Err(refusal) => return refusal.into(),
    };
    let memory_bytes = members::memory_bytes(&cmd.spec);
    let id = JobId(ctx.new_id("job"));
    // An envelope's id can be reused after it expires, and would then produce the id of an existing
    // job.
    if state.jobs.rows.contains(&id) {
        return Refusal::IdReused.into();
    }
    let row = JobRow {
        id,
        owner,
        name: cmd.name.clone(),
        spec: cmd.spec.clone(),
        order: order.clone(),
        fee_bp: state.administration.policy().fee_bp,
        state: JobState::Waiting,
        reason: format!("It waits for {} machines that fit its order.", cmd.order.machines),
        submitted_ms: ctx.now_ms,
        matched_ms: 0,
        closed: None,
        closed_ms: 0,
        beacon: None,
        members: Vec::new(),
        external_verifiers: Vec::new(),
        stage: Stage::Reducing,
        round: 0,
        tasks_done: 0,
        due_ms: 0,
        attempts: 0,
        root: None,
        challenge_beacon: None,
        accepted: None,
        accuracy: None,
    };
    let machines = if cmd.in_house {
        order.machines
    } else {
        recruits::owners_to_order(state, ctx.now_ms, &row)
    };
    let order = OrderTerms { machines, ..order };
    let bytes = budgets::job_bytes(&row);
    let held = limits::check_open(state, owner, 1)
        .and_then(|()| budgets::check(state, ctx.now_ms, owner, bytes))
        .and_then(|()| match cmd.in_house {
            true => in_house::check(state, &row),
            false => book::check_terms(state, owner, &order, memory_bytes),
        })
        .and_then(|()| job_holds::hold_for_job(state, ctx, owner, id, cmd.order.total_limit));
    if let Err(refusal) = held {
        return refusal.into();
    }
    state.jobs.rows.insert(id, row);
    state.custodies.open(id, cmd.vault.map(|vault| Custody { vault, ..Custody::default() }));
    state.custodies.restrict_verifiers(id, verifier_query);
    encryption::open(state, id, keys);
    limits::opened(state, owner);
    queue::job_opened(state, ctx.now_ms, (ctx.index, id), bytes);
    queue::pin_vault(state, id);
    ctx.event("job.submitted", id, format!("Account {owner} submitted job {id}, {:?}.", cmd.name));
    attribution::record_job(state, ctx, id);
    accounting::count_job(state, id);
    member_limits::set_active(state, id, true);
    if cmd.in_house {
        in_house::open(state, ctx, owner, id);
    } else {
        book::place_for_job(state, ctx, id, owner, order, memory_bytes);
    }
    Outcome::created(id)
}

/// Returns a job's order and its query for verifiers, restricted to the sellers and the limits of the command's
/// member. An in-house job pays nobody, and meets the limits when it takes its machines.
fn within_members_terms(
    state: &State,
    ctx: &Context,
    owner: AccountId,
    cmd: &SubmitTraining,
    order: OrderTerms,
) -> Result<(OrderTerms, Option<Query>), Refusal> {
    if cmd.in_house {
        return Ok((order, cmd.verifier_query.clone()));
    }
    let mut query = sellers::restrict(state, ctx, owner, order.query.clone())?;
    if let Some(condition) = member_limits::order_condition(state, ctx, owner, order.machines)? {
        let too_long = || Refusal::BadQuery(Detail::new("it is too long to add this key's limits"));
        query = query.and(&condition).ok_or_else(too_long)?;
    }
    let verifiers =
        sellers::restrict(state, ctx, owner, cmd.verifier_query.clone().unwrap_or_default())?;
    let is_stated = cmd.verifier_query.is_some() || !verifiers.accepts_all();
    Ok((OrderTerms { query, ..order }, is_stated.then_some(verifiers)))
}

/// Checks the size of a step-synchronous job's order, and restricts it to workers that can run it.
fn step_order(order: &OrderTerms) -> Result<OrderTerms, Detail> {
    if order.machines > MACHINES_MAX {
        return Err(Detail::new(format_args!(
            "a step-synchronous job may order at most {MACHINES_MAX} machines"
        )));
    }
    order.with_condition(STEP_SYNC_QUERY).ok_or_else(|| {
        Detail::new(
            "the query is too long to add the required condition for workers that support \
             step-synchronous training: shorten it",
        )
    })
}

/// Cancels a training job, with this explanation. Its complete rounds are proven and paid
/// (`jobs/early.rs`). A job whose last round is complete can no longer be cancelled.
pub(crate) fn cancel_job(state: &mut State, ctx: &mut Context, job: JobId, text: &str) -> Outcome {
    let Some(row) = state.jobs.rows.get(&job) else { return Refusal::UnknownJob.into() };
    match row.state {
        JobState::Training if row.is_in_final_reduction() => Refusal::WrongState.into(),
        JobState::Waiting | JobState::Seeding | JobState::Training => {
            early::end(state, ctx, job, JobState::Cancelled, CloseReason::Buyer, text);
            Outcome::DONE
        }
        JobState::Challenging | JobState::Verifying => Refusal::WrongState.into(),
        JobState::Cancelled => Outcome::DONE,
        JobState::Settled | JobState::Expired | JobState::Failed | JobState::Rejected => {
            Refusal::JobClosed.into()
        }
    }
}
