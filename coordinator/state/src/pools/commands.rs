//! Creating, updating, joining and leaving a pool, and keeping its members' offers up to date.

use crate::{
    arrays::returns,
    blocks::weights,
    command::{
        market::{AmendOffer, MakeOffer},
        pools::{CreatePool, JoinPool, PoolCommand, UpdatePool},
    },
    context::Context,
    earning,
    ids::{AccountId, MachineId, OfferId},
    market::{attributes::MachineRows, book, index_sync, query::Query},
    money::{InMai, Money},
    outcome::{Detail, Outcome, Refusal},
    rows::{
        machines::MachineRow,
        market::DURATION_S_MAX,
        pools::{
            Affiliation, POOL_FEE_BP_MAX, POOL_MACHINES_MAX, PoolIncome, PoolMemberRow, PoolRow,
        },
        reliability::Reliability,
        time::Timer,
    },
    state::State,
};

/// The expiry of a member's offer, in ms: 9999-12-31, the last date that every client can display.
const NEVER_MS: u64 = 253_402_214_400_000;

/// Applies a pool command that an account has signed.
pub(crate) fn apply(
    state: &mut State,
    ctx: &mut Context,
    signer: AccountId,
    command: PoolCommand,
) -> Result<Outcome, Refusal> {
    match command {
        PoolCommand::Create(cmd) => create(state, ctx, signer, cmd),
        PoolCommand::Update(cmd) => update(state, ctx, signer, cmd),
        PoolCommand::Join(cmd) => join(state, ctx, signer, &cmd),
        PoolCommand::Leave(machine) => leave(state, ctx, signer, machine),
    }
}

/// Copies a pool's price and reliability to its members' offers. This runs on a timer, so that the
/// timers' budget bounds the work however many changes a log entry has.
pub(crate) fn refresh_offers(state: &mut State, ctx: &mut Context, operator: AccountId) {
    let Some(pool) = state.pools.rows.get_mut(&operator) else { return };
    pool.listed_reliability = pool.reliability;
    let price_per_hour = pool.price_per_hour;
    let offers = state.pool_members(operator).filter_map(|(_, member)| state.offer(member.offer));
    let mut offers: Vec<_> = offers.cloned().collect();
    // Amending the oldest offer first preserves the members' time priority.
    offers.sort_unstable_by_key(|row| row.sequence);
    for row in offers {
        if row.price_per_hour != price_per_hour {
            let amendment =
                AmendOffer { offer: row.id, price_per_hour, expires_ms: None, reserve_price: None };
            let outcome = book::amend_offer(state, ctx, row.owner, &amendment);
            debug_assert_eq!(outcome, Outcome::DONE, "a member's offer accepts the pool's price");
        }
        index_sync::offer_changed(state, ctx, row.id, true);
    }
}

fn create(
    state: &mut State,
    ctx: &mut Context,
    operator: AccountId,
    cmd: CreatePool,
) -> Result<Outcome, Refusal> {
    let CreatePool { name, price_per_hour, fee_bp, admission, duration_max_s } = cmd;
    check_terms(price_per_hour, fee_bp)?;
    if duration_max_s == 0 {
        return Err(Refusal::ZeroDuration);
    }
    if duration_max_s > DURATION_S_MAX {
        return Err(Refusal::BadDuration);
    }
    if state.pools.names.contains(&name) {
        return Err(Refusal::PoolExists);
    }
    if state.pools.affiliations.contains(&operator) {
        return Err(Refusal::OtherPool);
    }
    ctx.event("pool.created", operator, format!("Account {operator} created the pool {name}."));
    state.pools.names.insert(name.clone(), operator);
    state.pools.affiliations.insert(operator, Affiliation { operator, machines: 0, until_ms: 0 });
    let row = PoolRow {
        operator,
        name,
        price_per_hour,
        fee_bp,
        admission,
        duration_max_s,
        created_ms: ctx.now_ms,
        reliability: Reliability::default(),
        income: PoolIncome::default(),
        listed_reliability: Reliability::default(),
        former_fee: (fee_bp, ctx.now_ms),
    };
    state.pools.rows.insert(operator, row);
    Ok(Outcome::DONE)
}

fn update(
    state: &mut State,
    ctx: &mut Context,
    operator: AccountId,
    cmd: UpdatePool,
) -> Result<Outcome, Refusal> {
    let pool = state.pool(&cmd.name).ok_or(Refusal::UnknownPool)?;
    if pool.operator != operator {
        return Err(Refusal::NotYourPool);
    }
    let price = cmd.price_per_hour.unwrap_or(pool.price_per_hour);
    let fee_bp = cmd.fee_bp.unwrap_or(pool.fee_bp);
    check_terms(price, fee_bp)?;
    let objector = state.pool_members(operator).find(|(_, row)| !row.limits.accept(price, fee_bp));
    if let Some((machine, _)) = objector {
        return Err(Refusal::PoolTerms(Detail::new(format_args!(
            "the owner of machine {} must accept them first, or the machine must leave",
            machine.id
        ))));
    }
    let pool = state.pools.rows.get_mut(&operator).ok_or(Refusal::UnknownPool)?;
    if fee_bp != pool.fee_bp {
        pool.former_fee = (pool.reward_fee_bp(ctx.now_ms), ctx.now_ms);
    }
    if price != pool.price_per_hour {
        state.timers.set(ctx.now_ms, Timer::Pool(operator));
    }
    (pool.price_per_hour, pool.fee_bp) = (price, fee_bp);
    if let Some(admission) = cmd.admission {
        pool.admission = admission;
    }
    ctx.event("pool.updated", operator, format!("The pool {} {}.", pool.name, terms_text(pool)));
    Ok(Outcome::DONE)
}

fn check_terms(price_per_hour: Money, fee_bp: u32) -> Result<(), Refusal> {
    if price_per_hour.is_zero() {
        return Err(Refusal::ZeroPrice);
    }
    if fee_bp > POOL_FEE_BP_MAX { Err(Refusal::BadPoolFee) } else { Ok(()) }
}

fn terms_text(pool: &PoolRow) -> String {
    let (price, fee_bp) = (InMai(pool.price_per_hour), pool.fee_bp);
    format!("asks {price} MAI an hour and takes a fee of {}.{:02} %", fee_bp / 100, fee_bp % 100)
}

fn join(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    cmd: &JoinPool,
) -> Result<Outcome, Refusal> {
    let JoinPool { machine, limits, .. } = *cmd;
    let pool = state.pool(&cmd.name).ok_or(Refusal::UnknownPool)?;
    let row = state.machines.get(&machine).ok_or(Refusal::UnknownMachine)?;
    if row.owner != owner {
        return Err(Refusal::NotYourMachine);
    }
    let operator = pool.operator;
    if state.pools.affiliations.get(&owner).is_some_and(|row| row.operator != operator) {
        return Err(Refusal::OtherPool);
    }
    if !limits.accept(pool.price_per_hour, pool.fee_bp) {
        return Err(Refusal::PoolTerms(Detail::new(format_args!("the pool {}", terms_text(pool)))));
    }
    if let Some(member) = state.pools.member(machine).cloned() {
        state.pools.members.insert(machine, PoolMemberRow { limits, ..member });
        return Ok(Outcome::created(member.offer));
    }
    check_admission(state, pool, row)?;
    let own_offers: Vec<OfferId> = state.market.offers_of(machine).map(|row| row.id).collect();
    let terms = offer_terms(pool, machine);
    // The new offer comes first, because it may still be refused.
    let outcome = book::make_offer(state, ctx, owner, &terms);
    let Outcome::Done { id: Some(offer) } = outcome else { return Ok(outcome) };
    own_offers.into_iter().for_each(|offer| book::force_withdraw(state, ctx, offer));
    weights::settle(state, ctx, machine);
    let (offer, joined_ms, income) = (OfferId(offer), ctx.now_ms, PoolIncome::default());
    add_member(state, owner, machine, PoolMemberRow { operator, offer, limits, joined_ms, income });
    index_sync::machine_changed(state, ctx, machine);
    returns::on_user_changed(state, ctx, machine);
    ctx.event("pool.joined", machine, format!("Machine {machine} joined the pool {}.", cmd.name));
    Ok(outcome)
}

fn check_admission(state: &State, pool: &PoolRow, machine: &MachineRow) -> Result<(), Refusal> {
    // An owner must not change its party while its work can still be checked. A cheater could
    // otherwise disqualify its verifiers by joining their pool.
    let changes_party = !state.pools.affiliations.contains(&machine.owner);
    if !machine.is_free() || changes_party && earning::is_pending(state, machine.owner) {
        return Err(Refusal::WorkPending);
    }
    if !pool.admission.accepts(&MachineRows::of(state, machine)) {
        return Err(Refusal::NotAdmitted(Detail::new(&pool.admission)));
    }
    if state.pool_members(pool.operator).count() >= POOL_MACHINES_MAX {
        return Err(Refusal::PoolFull);
    }
    Ok(())
}

fn offer_terms(pool: &PoolRow, machine: MachineId) -> MakeOffer {
    MakeOffer {
        machine,
        price_per_hour: pool.price_per_hour,
        duration_min_s: 1,
        duration_max_s: pool.duration_max_s,
        expires_ms: NEVER_MS,
        disk_gib: None,
        reserve_price: None,
        grace_min: 0,
        buyers: Query::default(),
        by_second: true,
    }
}

fn add_member(state: &mut State, owner: AccountId, machine: MachineId, row: PoolMemberRow) {
    let operator = row.operator;
    state.pools.members.insert(machine, row);
    state.pools.by_pool.insert((operator, machine), ());
    match state.pools.affiliations.get_mut(&owner) {
        Some(row) => row.machines = row.machines.saturating_add(1),
        None => {
            let row = Affiliation { operator, machines: 1, until_ms: 0 };
            state.pools.affiliations.insert(owner, row);
            index_sync::parties_changed(state);
        }
    }
}

fn leave(
    state: &mut State,
    ctx: &mut Context,
    signer: AccountId,
    machine: MachineId,
) -> Result<Outcome, Refusal> {
    let owner = state.machines.get(&machine).ok_or(Refusal::UnknownMachine)?.owner;
    let &PoolMemberRow { operator, offer, .. } =
        state.pools.member(machine).ok_or(Refusal::NotInPool)?;
    if signer != owner && signer != operator {
        return Err(Refusal::NotYourMachine);
    }
    weights::settle(state, ctx, machine);
    // Closing the offer ends the membership (`departure.rs`).
    book::force_withdraw(state, ctx, offer);
    returns::on_user_changed(state, ctx, machine);
    Ok(Outcome::DONE)
}
