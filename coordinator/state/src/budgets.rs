//! Budgets for the bytes that accounts keep in the state (`docs/decisions/0071-budgets.md`).
//!
//! Only commands that create work are checked against them, so reports, payments, disputes and
//! cancellations go on at every limit. The budgets for log bytes are stored here too, but each
//! coordinator enforces them at its ingress, because a refused envelope would already be in the log.

pub(crate) mod recount;
pub(crate) mod tables;

pub use crate::rows::budgets::{Budgets, ByteBucket};

use crate::{
    command::{Command, catalog::CatalogCommand, pools::PoolCommand, storage::StorageCommand},
    ids::{AccountId, Key},
    outcome::Refusal,
    part,
    rows::accounts::{AccountRole, KeyOwner},
    state::State,
};
use serde::Serialize;
use std::ops::Bound::{Excluded, Unbounded};

/// The estimated sizes of things with all their rows and index entries, in bytes. A job also costs
/// the size of its own row and of its program.
const JOB_BYTES: u64 = 512;
pub(crate) const OFFER_BYTES: u64 = 512;
pub(crate) const VOLUME_BYTES: u64 = 512;
pub(crate) const SHARE_BYTES: u64 = 256;
pub(crate) const MEMBER_BYTES: u64 = 512;
/// The bytes of a delegated key, which stay charged for good, as does the envelope that has added it.
pub(crate) const DELEGATED_KEY_BYTES: u64 = 256;
pub(crate) const LOAN_BYTES: u64 = 192;
/// The bytes that must be free for a batch of tasks to be appended. The batch is charged with the
/// size of its envelope, if that is kept.
pub(crate) const BATCH_BYTES: u64 = 256;
const ACCOUNT_BYTES: u64 = 640;
pub(crate) const MACHINE_BYTES: u64 = 2_048;
/// The part of a machine's bytes that stays in the state when it retires.
pub(crate) const RETIRED_MACHINE_BYTES: u64 = 1_024;
const LISTING_BYTES: u64 = 2_048;
const POOL_BYTES: u64 = 1_024;
/// Unfunded accounts can use this fraction of a day's bytes at once.
const UNFUNDED_BURST_DIVISOR: u64 = 64;
/// The number of unfunded accounts that one log entry examines for money.
const REVIEWED_MAX: usize = 16;

impl Budgets {
    /// Returns the bytes that all unfunded accounts together may add at once.
    pub const fn unfunded_burst_bytes(&self) -> u64 {
        self.unfunded_daily_log_bytes / UNFUNDED_BURST_DIVISOR
    }
}

impl State {
    /// Returns the limits on the size of the state and on the growth of the log.
    pub fn budgets(&self) -> Budgets {
        self.budgets.limits.get(&()).copied().unwrap_or(Budgets::GLOBAL_ONLY)
    }

    /// Returns the bytes of state that all accounts use, and those that the unfunded ones use.
    pub fn used_state_bytes(&self) -> (u64, u64) {
        let totals = self.budgets.totals();
        (totals.bytes, totals.unfunded_bytes)
    }

    /// Returns whether an account draws on the share of unfunded accounts. It does not if it has
    /// enough money, a role or its own limits, or if the network has no such share.
    pub fn is_unfunded(&self, account: AccountId) -> bool {
        let budgets = self.budgets();
        (budgets.unfunded_state_bytes > 0 || budgets.unfunded_daily_log_bytes > 0)
            && !self.usage.has_custom(account)
            && self.accounts.get(&account).is_none_or(|row| {
                row.role == AccountRole::User
                    && row.balance < budgets.funded_balance.saturating_sub(row.held)
            })
    }
}

/// Returns the bytes that a job with these rows costs.
pub(crate) fn job_bytes(rows: &impl Serialize) -> u64 {
    let mut bytes = Vec::with_capacity(256);
    part::encode(rows, &mut bytes);
    JOB_BYTES.saturating_add(bytes.len() as u64)
}

/// Returns the account that pays for what a command of this signer adds for good, and its bytes. Jobs,
/// offers, shares, loans and members are charged by their own handlers.
pub(crate) fn lasting_cost(
    state: &State,
    (owner, key): (Option<KeyOwner>, &Key),
    command: &Command,
) -> Option<(AccountId, u64)> {
    let bytes = if matches!(command, Command::EnrolMachine(_)) {
        MACHINE_BYTES
    } else if matches!(command, Command::Storage(StorageCommand::CreateVolume(..))) {
        VOLUME_BYTES
    } else if matches!(command, Command::Catalog(CatalogCommand::Publish(..))) {
        LISTING_BYTES
    } else if matches!(command, Command::Pool(of) if matches!(**of, PoolCommand::Create(_))) {
        POOL_BYTES
    } else {
        let is_new = owner.is_none() && matches!(command, Command::CreateAccount(_));
        return is_new.then(|| (AccountId::of_key(&state.cluster_id, key), ACCOUNT_BYTES));
    };
    let Some(KeyOwner::Account(account, _)) = owner else { return None };
    Some((account, bytes))
}

/// Checks that an account may add this many bytes.
///
/// # Errors
/// Refuses with `state_full`, `state_budget` or `unfunded_budget`, in that order.
pub(crate) fn check(
    state: &State,
    now_ms: u64,
    account: AccountId,
    bytes: u64,
) -> Result<(), Refusal> {
    let (budgets, totals) = (state.budgets(), state.budgets.totals());
    let exceeds = |used: u64, limit: u64| limit > 0 && used.saturating_add(bytes) > limit;
    if exceeds(totals.bytes, budgets.total_state_bytes) {
        return Err(Refusal::StateFull);
    }
    if exceeds(state.budgets.used_by(account), budgets.account_state_bytes) {
        return Err(Refusal::StateBudget);
    }
    let is_spent = || {
        let created = totals.created.taken(now_ms, budgets.unfunded_daily_log_bytes);
        exceeds(totals.unfunded_bytes, budgets.unfunded_state_bytes)
            || exceeds(created, budgets.unfunded_burst_bytes())
    };
    if state.is_unfunded(account) && is_spent() { Err(Refusal::UnfundedBudget) } else { Ok(()) }
}

/// Counts bytes that an account has added.
pub(crate) fn charge(state: &mut State, now_ms: u64, account: AccountId, bytes: u64) {
    let (is_unfunded, used) = (state.is_unfunded(account), state.budgets.used_by(account));
    state.budgets.set_usage(account, used.saturating_add(bytes), is_unfunded);
    let daily_bytes = state.budgets().unfunded_daily_log_bytes;
    if let Some(totals) = state.budgets.totals.get_mut(&()).filter(|_| is_unfunded) {
        totals.created.take(now_ms, daily_bytes, if daily_bytes > 0 { bytes } else { 0 });
    }
}

/// Counts bytes of an account that have left the state.
pub(crate) fn release(state: &mut State, account: AccountId, bytes: u64) {
    let used = state.budgets.used_by(account).saturating_sub(bytes);
    state.budgets.set_usage(account, used, state.budgets.unfunded.contains(&account));
}

/// Returns the bytes of accounts that have received money to the share of the unfunded ones. Each log
/// entry examines a few of them in turn, but only while more than half of that share is in use.
pub(crate) fn review_unfunded(state: &mut State) {
    let totals = state.budgets.totals();
    if totals.unfunded_bytes <= state.budgets().unfunded_state_bytes / 2 {
        return;
    }
    let next =
        state.budgets.unfunded.range((totals.reviewed.map_or(Unbounded, Excluded), Unbounded));
    let next: Vec<AccountId> = next.take(REVIEWED_MAX).map(|(account, ())| *account).collect();
    for account in &next {
        if !state.is_unfunded(*account) {
            state.budgets.set_usage(*account, state.budgets.used_by(*account), false);
        }
    }
    if let Some(totals) = state.budgets.totals.get_mut(&()) {
        totals.reviewed = next.get(REVIEWED_MAX.saturating_sub(1)).copied();
    }
}
