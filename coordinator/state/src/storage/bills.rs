//! The charges for storage. Only the coordinators know what they store, so each voter reports its
//! measurements, and an account pays for the largest amount that a majority of them confirms.

use super::volumes;
use crate::{
    accounting::work::{self, Usage},
    context::Context,
    ids::{AccountId, NodeId},
    ledger::purchases,
    money::{InMai, Money},
    outcome::{Detail, Refusal},
    rows::storage::StorageBill,
    state::State,
};
use matrixai_protocol::calendar::{DAY_MS, format_utc};

/// The notice of a higher price, in ms. Without it, administrators could take the balance of any account that stores data.
const PRICE_NOTICE_MS: u64 = 7 * DAY_MS;
const MIB_PER_GIB: u64 = 1_024;
/// The time after which the volumes of an account that does not pay are deleted, in ms.
pub const OVERDUE_MS_MAX: u64 = 30 * DAY_MS;

impl State {
    /// Returns the price of storing one GiB for one day.
    pub fn storage_price(&self) -> Money {
        match self.storage.next_price.get(&()) {
            Some((from_ms, price)) if *from_ms <= self.now_ms() => *price,
            _ => self.storage.price.get(&()).copied().unwrap_or_default(),
        }
    }

    /// Returns the time in ms from which an announced price applies, and that price, unless it applies already.
    pub fn next_storage_price(&self) -> Option<(u64, Money)> {
        self.storage.next_price.get(&()).copied().filter(|(from_ms, _)| *from_ms > self.now_ms())
    }

    /// Checks a price against the cap in the genesis of a backed network.
    ///
    /// # Errors
    /// Refuses with `storage_price_cap`.
    pub(crate) fn check_storage_price(&self, price: Money) -> Result<(), Refusal> {
        let cap = self.backing().map(|backing| backing.storage_price_max);
        cap.filter(|cap| price > *cap).map_or(Ok(()), |cap| {
            let remedy = format!("choose at most {} MAI per GiB and day", InMai(cap));
            Err(Refusal::StoragePriceCap(Detail::new(remedy)))
        })
    }

    /// Lowers the price at once, or announces a higher one. Either replaces an earlier announcement.
    pub(crate) fn set_storage_price(&mut self, ctx: &mut Context, price: Money) {
        let current = self.storage_price();
        self.storage.price.insert((), current.min(price));
        self.storage.next_price.remove(&());
        let mut text = format!("Storage costs {} MAI per GiB and day", InMai(price));
        if price > current {
            let from_ms = ctx.now_ms.saturating_add(PRICE_NOTICE_MS);
            self.storage.next_price.insert((), (from_ms, price));
            text += &format!(" from {} UTC", format_utc(from_ms));
        }
        ctx.event("policy.storage_price", [0; 20], text + ".");
    }

    /// Returns an account's storage bill, unless it stores and owes nothing.
    pub fn storage_bill(&self, account: AccountId) -> Option<&StorageBill> {
        self.storage.bills.get(&account)
    }

    /// Returns the accounts that have a storage bill.
    pub fn billed_accounts(&self) -> impl Iterator<Item = AccountId> {
        self.storage.bills.iter().map(|(account, _)| *account)
    }

    /// Returns whether a voter should report that it stores `mib` MiB for an account.
    pub fn needs_reading(&self, node: NodeId, account: AccountId, mib: u64) -> bool {
        let Some(bill) = self.storage_bill(account) else {
            return mib > 0 && self.accounts.contains(&account);
        };
        let reported = bill.readings.iter().find(|(of, _)| *of == node).map_or(0, |(_, mib)| *mib);
        reported != mib || bill.rate != rate(self, account, bill) || is_payable(self, account, bill)
    }
}

/// Returns the largest amount that a majority of the voters confirms, in MiB.
fn confirmed_mib(state: &State, bill: &StorageBill) -> u64 {
    let mut readings: Vec<u64> = bill.readings.iter().map(|(_, mib)| *mib).collect();
    readings.sort_unstable();
    readings.into_iter().nth_back(state.majority().saturating_sub(1)).unwrap_or(0)
}

/// Returns the use of storage since each bill has last accrued.
pub(crate) fn usage_in_progress(state: &State) -> Usage {
    let bills = state.storage.bills.iter();
    bills
        .flat_map(|(of, bill)| {
            work::of_storage(state, *of, confirmed_mib(state, bill), bill.accrued_ms)
        })
        .collect()
}

/// Returns the charge for one day, times 1,024. An account never pays for more than its quota.
fn rate(state: &State, account: AccountId, bill: &StorageBill) -> Money {
    let confirmed = confirmed_mib(state, bill);
    let quota = state.limits_of(account).storage_bytes;
    let mib = if quota == 0 { confirmed } else { confirmed.min(quota >> 20) };
    state.storage_price().times(mib).unwrap_or(Money::MAX)
}

fn is_payable(state: &State, account: AccountId, bill: &StorageBill) -> bool {
    state.now_ms() >= bill.due_ms
        || bill.overdue_ms.is_some() && !crate::limits::spendable(state, account).is_zero()
}

/// Records a voter's measurements, and collects the payments that are due. Refuses a learner.
pub(super) fn report(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    readings: &[(AccountId, u64)],
) -> Result<(), Refusal> {
    let voters: Vec<NodeId> = state.voters().map(|voter| voter.id).collect();
    if !voters.contains(&node) {
        return Err(Refusal::Forbidden);
    }
    for &(account, mib) in readings {
        if !state.needs_reading(node, account, mib) {
            continue;
        }
        let due_ms = ctx.now_ms.saturating_add(DAY_MS);
        let mut bill = state
            .storage_bill(account)
            .cloned()
            .unwrap_or(StorageBill { due_ms, ..StorageBill::default() });
        let earlier_mib = confirmed_mib(state, &bill);
        bill.readings.retain(|(other, _)| *other != node && voters.contains(other));
        bill.readings.extend((mib > 0).then_some((node, mib)));
        let new_rate = rate(state, account, &bill);
        let pays = is_payable(state, account, &bill) || new_rate.is_zero();
        // Each accrual rounds down, so a single voter must not be able to cause many of them.
        if pays || new_rate != bill.rate {
            let usage = work::of_storage(state, account, earlier_mib, bill.accrued_ms);
            work::record(state, usage);
            let charge = bill.rate.part(
                ctx.now_ms.saturating_sub(bill.accrued_ms),
                MIB_PER_GIB.saturating_mul(DAY_MS),
            );
            bill.owed = bill.owed.checked_add(charge).unwrap_or(Money::MAX);
            (bill.rate, bill.accrued_ms) = (new_rate, ctx.now_ms);
        }
        if pays {
            bill.due_ms = due_ms;
            collect(state, ctx, account, &mut bill);
        }
        if bill.readings.is_empty() && bill.owed.is_zero() {
            state.storage.bills.remove(&account);
        } else {
            state.storage.bills.insert(account, bill);
        }
    }
    Ok(())
}

fn collect(state: &mut State, ctx: &mut Context, account: AccountId, bill: &mut StorageBill) {
    bill.owed =
        bill.owed.saturating_sub(purchases::pay_for_storage(state, ctx, account, bill.owed));
    if bill.owed.is_zero() {
        bill.overdue_ms = None;
        return;
    }
    if bill.overdue_ms.is_none() {
        ctx.event(
            "storage.overdue",
            account,
            format!("Account {account} cannot pay for its storage."),
        );
    }
    if ctx.now_ms.saturating_sub(*bill.overdue_ms.get_or_insert(ctx.now_ms)) >= OVERDUE_MS_MAX {
        for volume in state.volumes_of(account).map(|row| row.id).collect::<Vec<_>>() {
            // A volume that a job uses stays until the next attempt.
            volumes::delete(state, ctx, account, volume).ok();
        }
    }
}
