//! Adds, changes and revokes the members of an account.
//!
//! A delegated key stays in the key table for good, like a replaced one, because its old signatures
//! would be misattributed if it could be registered again.

use super::{sellers, tables::CHAIN_MAX};
use crate::{
    arrays::{authorisations, member_shares},
    budgets,
    command::access::{GrantAccess, RevokeAccess},
    context::Context,
    ids::AccountId,
    money::Money,
    outcome::{Detail, Outcome, Refusal},
    rows::{
        access::{DelegatedKey, MemberNumber, MemberRow, OWN_KEY},
        accounts::KeyOwner,
        time::Timer,
    },
    state::State,
};
use matrixai_protocol::access::{KEYS_PER_MEMBER_MAX, MEMBERS_MAX};

fn beyond<T>(reason: &str) -> Result<T, Refusal> {
    Err(Refusal::BeyondRole(Detail::new(reason)))
}

fn bad<T>(reason: &str) -> Result<T, Refusal> {
    Err(Refusal::BadMember(Detail::new(reason)))
}

/// Adds or changes a member. The refusals are, in order: the name is taken; the signer may not change that
/// member; the terms exceed the signer's; a key is invalid; the account has too many members or bytes.
pub(crate) fn grant(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    cmd: GrantAccess,
) -> Result<Outcome, Refusal> {
    let signer = ctx.member_of(account).unwrap_or(OWN_KEY);
    let existing = state.member_named(account, &cmd.name).cloned();
    match &existing {
        Some(_) if !cmd.updates => return Err(Refusal::MemberExists),
        // Another key of an existing member would have that member's budget and jobs.
        Some(row) if signer != OWN_KEY && row.sponsor != signer => {
            return beyond(
                "only the account's own key, or the member that added it, changes a member",
            );
        }
        None if cmd.keys.is_empty() => return Err(Refusal::UnknownMember),
        Some(_) | None => {}
    }
    check_within_signers_terms(state, ctx, signer, &cmd)?;
    let mut new_keys = 0u64;
    for key in &cmd.keys {
        let is_new = existing.as_ref().is_none_or(|row| row.key(&key.key).is_none());
        check_key(state, account, key, is_new)?;
        new_keys = new_keys.saturating_add(is_new.into());
    }
    let count = state.access.teams.get(&account).copied().unwrap_or(0);
    if existing.is_none() && count >= MEMBERS_MAX {
        return bad("an account has at most 20,000 members");
    }
    let bytes = budgets::DELEGATED_KEY_BYTES.saturating_mul(new_keys);
    let bytes = bytes.saturating_add(if existing.is_none() { budgets::MEMBER_BYTES } else { 0 });
    // Narrowing a member's terms must work at every limit.
    if bytes > 0 {
        budgets::check(state, ctx.now_ms, account, bytes)?;
        budgets::charge(state, ctx.now_ms, account, bytes);
    }
    let GrantAccess { name, terms, keys, .. } = cmd;
    let text = format!("Account {account} gave {name:?} the role {}.", terms.role.as_str());
    ctx.event("access.granted", account, text);
    let mut row = match existing {
        Some(row) => MemberRow { terms, ..row },
        None => {
            let newest = state.access.newest.get(&()).copied().unwrap_or(OWN_KEY);
            let number = newest.saturating_add(1);
            state.access.newest.insert((), number);
            state.access.names.insert((account, name.clone()), number);
            state.access.teams.insert(account, count.saturating_add(1));
            MemberRow {
                number,
                account,
                name,
                terms,
                keys: Vec::new(),
                sponsor: signer,
                has_sponsored: false,
                created_ms: ctx.now_ms,
                spent_day: 0,
                spent: Money::ZERO,
            }
        }
    };
    if let Some(sponsor) = state.access.members.get_mut(&signer) {
        sponsor.has_sponsored = true;
    }
    replace_keys(state, ctx, &mut row, keys);
    let number = row.number;
    state.access.members.insert(number, row);
    member_shares::wake(state, account, number);
    Ok(Outcome::DONE)
}

/// Checks that a member grants no more than it has itself.
fn check_within_signers_terms(
    state: &State,
    ctx: &Context,
    signer: MemberNumber,
    GrantAccess { terms, keys, .. }: &GrantAccess,
) -> Result<(), Refusal> {
    let Some(own) = state.member(signer) else { return Ok(()) };
    let exceeds = |granted: u32, limit: u32| limit > 0 && !(1..=limit).contains(&granted);
    let has_other_sellers = sellers::allowed(state, signer)
        .is_some_and(|allowed| terms.sellers.iter().any(|seller| !allowed.contains(seller)));
    let expires_ms = own.key(&ctx.key).map_or(0, |key| key.expires_ms);
    if state.access.chain(signer).count() >= CHAIN_MAX {
        beyond("a member that is four steps away from the account's own key adds no others")
    } else if terms.daily_budget > own.terms.daily_budget {
        beyond("a member cannot grant a larger daily budget than its own")
    } else if keys.iter().any(|key| key.expires_ms > expires_ms) {
        beyond("a key cannot grant one that expires later than itself")
    } else if has_other_sellers {
        beyond("a member cannot allow a seller that it may not pay itself")
    } else if exceeds(terms.cores_max, own.terms.cores_max)
        || exceeds(terms.gpus_max, own.terms.gpus_max)
    {
        beyond("a member cannot grant more cores or GPUs than it may use itself")
    } else {
        Ok(())
    }
}

fn check_key(
    state: &State,
    account: AccountId,
    key: &DelegatedKey,
    is_new: bool,
) -> Result<(), Refusal> {
    if !is_new {
        return Ok(());
    }
    if key.expires_ms <= state.now_ms() {
        return bad("a new key must expire in the future");
    }
    // Money that was sent to the id of a key is meant for that key's holder.
    let own_id = AccountId::of_key(&state.cluster_id, &key.key);
    let is_recovery_key = state
        .accounts
        .get(&account)
        .is_some_and(|row| row.recovery_key.as_deref() == Some(&key.key));
    if state.knows_key(&key.key) || state.accounts.contains(&own_id) || is_recovery_key {
        return Err(Refusal::KeyInUse);
    }
    Ok(())
}

/// Adds and renews a member's keys. Beyond the limit, the other keys that expire first are dropped.
fn replace_keys(
    state: &mut State,
    ctx: &mut Context,
    row: &mut MemberRow,
    keys: Vec<DelegatedKey>,
) {
    cancel_timers(state, row);
    row.keys.retain(|old| keys.iter().all(|new| new.key != old.key));
    row.keys.sort_by_key(|key| std::cmp::Reverse(key.expires_ms));
    row.keys.truncate(KEYS_PER_MEMBER_MAX.saturating_sub(keys.len()));
    for key in &keys {
        state.accounts.register_key(key.key, KeyOwner::Delegate(row.account, row.number));
        let subject = AccountId::of_key(&state.cluster_id, &key.key).0;
        authorisations::release(state, subject);
        ctx.keep_envelope(subject, false);
    }
    row.keys.extend(keys);
    // An idle cluster has few entries. The timer makes its ledger time pass the expiry punctually.
    for key in row.keys.iter().filter(|key| (ctx.now_ms..u64::MAX).contains(&key.expires_ms)) {
        state.timers.set(key.expires_ms, Timer::KeyExpiry(row.number));
    }
}

fn cancel_timers(state: &mut State, row: &MemberRow) {
    row.keys
        .iter()
        .for_each(|key| state.timers.cancel(key.expires_ms, Timer::KeyExpiry(row.number)));
}

/// Revokes a member, and those that it has added unless they are to stay. Their jobs go on.
pub(crate) fn revoke(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    cmd: &RevokeAccess,
) -> Result<Outcome, Refusal> {
    let signer = ctx.member_of(account).unwrap_or(OWN_KEY);
    let row = state.member_named(account, &cmd.name).ok_or(Refusal::UnknownMember)?;
    let (number, sponsor, has_sponsored) = (row.number, row.sponsor, row.has_sponsored);
    // The members that stay would no longer count against the revoked member's budget.
    if cmd.keeps_members && signer != OWN_KEY && signer != sponsor {
        return beyond(
            "only the account's own key, or the member that added it, can keep its members",
        );
    }
    let is_descendant = |row: &&MemberRow| {
        state.access.chain(row.sponsor).any(|ancestor| ancestor.number == number)
    };
    let others = state.members_after(account, "").take_while(|_| has_sponsored);
    let descendants: Vec<MemberNumber> =
        others.filter(is_descendant).map(|row| row.number).collect();
    let mut text = format!("Account {account} revoked {:?}", cmd.name);
    if !cmd.keeps_members && !descendants.is_empty() {
        text += &format!(", and the {} members that it had added", descendants.len());
    }
    ctx.event("access.revoked", account, text + ".");
    for descendant in descendants {
        if !cmd.keeps_members {
            remove(state, descendant);
        } else if let Some(row) =
            state.access.members.get_mut(&descendant).filter(|row| row.sponsor == number)
        {
            row.sponsor = sponsor;
        }
    }
    remove(state, number);
    Ok(Outcome::DONE)
}

/// Sets the daily budgets of all members of a recovered account to zero. The ledger cannot tell which members
/// and keys a thief has added, and revoking them all would lock the whole team out of its jobs.
pub(crate) fn clear_budgets(state: &mut State, ctx: &mut Context, account: AccountId) {
    let funded = state.members_after(account, "").filter(|row| !row.terms.daily_budget.is_zero());
    let numbers: Vec<MemberNumber> = funded.map(|row| row.number).collect();
    for number in &numbers {
        if let Some(row) = state.access.members.get_mut(number) {
            row.terms.daily_budget = Money::ZERO;
        }
    }
    if !numbers.is_empty() {
        let text = format!(
            "The members of account {account} have no daily budgets until its new key grants them again."
        );
        ctx.event("access.budgets_cleared", account, text);
    }
}

fn remove(state: &mut State, number: MemberNumber) {
    let Some(row) = state.access.members.remove(&number) else { return };
    cancel_timers(state, &row);
    let account = row.account;
    state.access.names.remove(&(account, row.name));
    match state.access.teams.get(&account).copied().unwrap_or(0) {
        0 | 1 => drop(state.access.teams.remove(&account)),
        count => drop(state.access.teams.insert(account, count.saturating_sub(1))),
    }
    budgets::release(state, account, budgets::MEMBER_BYTES);
    member_shares::forget(state, account, number);
}
