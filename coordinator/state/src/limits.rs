//! Account quotas on shared resources: commands per second, open offers and jobs, artifact bytes,
//! and rows.
//!
//! | limit | enforcement |
//! |---|---|
//! | commands per second | Enforced exactly here, by a token bucket in ledger time for each key of the account (its own, each member's and each machine's). Ingress validation applies it first, with two extra seconds of refill, so that a flood does not reach the log. |
//! | open offers, orders and jobs | Enforced exactly here. |
//! | artifact bytes | Enforced at each coordinator's ingress, which counts the artifacts that it stores for the account and its jobs. The limit is read from this state. |
//! | minimum balance | Enforced exactly here. Opening an account requires it, so the number of accounts is at most the money supply divided by the minimum. |
//!
//! Unregistered keys belong to no account. `unknown_signers.rs` defines what they may send, and
//! ingress validation limits how much.
//!
//! Zero means no limit, and is the default if the genesis sets none.

pub(crate) mod tables;

pub use crate::rows::accounts::{Limits, RATE_MAX};

use crate::{
    context::Context,
    ids::{AccountId, CommandId, Key},
    ledger,
    money::Money,
    outcome::Refusal,
    rows::accounts::{KeyOwner, RateRow},
    state::State,
};

/// The maximum number of full buckets removed per log entry. It exceeds the number that an entry
/// can create, so removal keeps up.
const EXPIRED_PER_ENTRY_MAX: u32 = 8_192;
/// The cost of one command in bucket tokens. At a rate of r commands per second, r tokens are
/// refilled each millisecond.
const TOKENS_PER_COMMAND: u64 = 1_000;

impl State {
    /// Returns an account's limits: its custom ones, or else the network's defaults.
    pub fn limits_of(&self, account: AccountId) -> Limits {
        self.usage.own.get(&account).copied().unwrap_or(self.administration.policy().limits)
    }

    /// Returns the accounts that have custom limits, in order of id.
    pub fn custom_limits(&self) -> impl Iterator<Item = (AccountId, Limits)> + '_ {
        self.usage.own.iter().map(|(account, limits)| (*account, *limits))
    }

    /// Returns whether a key's rate limit allows an envelope with this many commands at `ahead_ms`
    /// of ledger time from now, or the envelope is a duplicate. Ingress validation uses this.
    pub fn within_rate_limit(
        &self,
        key: &Key,
        id: &CommandId,
        commands: usize,
        ahead_ms: u64,
    ) -> bool {
        let now_ms = self.head.now_ms().saturating_add(ahead_ms);
        let is_duplicate = || {
            self.accounts
                .keys()
                .find(key)
                .is_some_and(|signer| self.windows.get(signer, id).is_some())
        };
        bucket_after(self, key, commands, now_ms).is_ok() || is_duplicate()
    }
}

/// Charges an envelope's commands to its key's token bucket.
///
/// # Errors
/// Refuses with `rate_limited`, and changes nothing.
pub(crate) fn charge(
    state: &mut State,
    ctx: &Context,
    key: &Key,
    commands: usize,
) -> Result<(), Refusal> {
    let Some(row) = bucket_after(state, key, commands, ctx.now_ms)? else { return Ok(()) };
    if let Some(old) = state.usage.rates.insert(*key, row) {
        state.usage.rate_expiry.remove(&(old.full_ms, *key));
    }
    state.usage.rate_expiry.insert((row.full_ms, *key), ());
    Ok(())
}

/// Moves a token bucket to an account's new key, so that rotating a key does not refill the bucket.
pub(crate) fn transfer_bucket(state: &mut State, old: &Key, new: Key) {
    if let Some(row) = state.usage.rates.remove(old) {
        state.usage.rate_expiry.remove(&(row.full_ms, *old));
        state.usage.rates.insert(new, row);
        state.usage.rate_expiry.insert((row.full_ms, new), ());
    }
}

/// Removes the rate limiter's token buckets that have refilled completely.
pub(crate) fn expire(state: &mut State, now_ms: u64) {
    for _ in 0..EXPIRED_PER_ENTRY_MAX {
        let Some((full_ms, key)) = state.usage.rate_expiry.first().map(|(due, ())| *due) else {
            return;
        };
        if full_ms > now_ms {
            return;
        }
        state.usage.rate_expiry.remove(&(full_ms, key));
        state.usage.rates.remove(&key);
    }
}

/// Returns a key's token bucket after charging these commands, or `None` if the key has no rate
/// limit.
fn bucket_after(
    state: &State,
    key: &Key,
    commands: usize,
    now_ms: u64,
) -> Result<Option<RateRow>, Refusal> {
    // Most networks have no rate limits, so skip the lookups.
    if state.administration.policy().limits.commands_per_s == 0 && state.usage.own.is_empty() {
        return Ok(None);
    }
    let account = match state.accounts.keys().get(key) {
        Some(
            KeyOwner::Account(account, _)
            | KeyOwner::Retired(account)
            | KeyOwner::Delegate(account, _),
        ) => *account,
        Some(KeyOwner::Machine(machine)) => match state.machines.get(machine) {
            Some(row) => row.owner,
            None => return Ok(None),
        },
        // Coordinators are exempt because they keep the cluster running. An unregistered key is
        // limited by the minimum balance that an account costs.
        Some(KeyOwner::Node(_)) | None => return Ok(None),
    };
    let Limits { commands_per_s, burst, .. } = state.limits_of(account);
    let rate = u64::from(commands_per_s);
    if rate == 0 {
        return Ok(None);
    }
    let capacity = u64::from(burst).saturating_mul(TOKENS_PER_COMMAND);
    let level = state.usage.rates.get(key).map_or(capacity, |row| {
        let refill = now_ms.saturating_sub(row.at_ms).saturating_mul(rate);
        row.level.saturating_add(refill).min(capacity)
    });
    let cost = (commands as u64).saturating_mul(TOKENS_PER_COMMAND);
    let level = level.checked_sub(cost).ok_or(Refusal::RateLimited)?;
    let full_ms = now_ms.saturating_add(capacity.saturating_sub(level).div_ceil(rate));
    Ok(Some(RateRow { level, at_ms: now_ms, full_ms }))
}

/// Checks that an account may open `more` additional offers, orders or jobs.
///
/// # Errors
/// Refuses with `too_many_open`.
pub(crate) fn check_open(state: &State, account: AccountId, more: u32) -> Result<(), Refusal> {
    let max = state.limits_of(account).open_max;
    let open = state.accounts.get(&account).map_or(0, |row| row.open);
    if max != 0 && open.saturating_add(more) > max { Err(Refusal::TooManyOpen) } else { Ok(()) }
}

/// Counts a newly opened offer, order or job of an account.
pub(crate) fn opened(state: &mut State, account: AccountId) {
    state.accounts.update_open_count(&account, |open| open.saturating_add(1));
}

/// Counts the closing of an offer, order or job of an account.
pub(crate) fn closed(state: &mut State, account: AccountId) {
    let less =
        |open: u32| open.checked_sub(1).expect("what is closed was counted when it was opened");
    state.accounts.update_open_count(&account, less);
}

/// Returns the amount that an account may spend: its balance minus the minimum balance.
pub(crate) fn spendable(state: &State, account: AccountId) -> Money {
    ledger::balance(state, account).saturating_sub(state.administration.policy().minimum_balance)
}
