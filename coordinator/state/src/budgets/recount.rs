//! Counts each account's bytes from the rows. A new or converted state starts with this count, and an
//! invariant compares it with the charges and releases since then.

use super::{
    ACCOUNT_BYTES, DELEGATED_KEY_BYTES, LISTING_BYTES, LOAN_BYTES, MACHINE_BYTES, MEMBER_BYTES,
    OFFER_BYTES, POOL_BYTES, RETIRED_MACHINE_BYTES, SHARE_BYTES, VOLUME_BYTES,
};
use crate::{ids::AccountId, invariants::ensure, rows::accounts::KeyOwner, state::State};
use std::collections::BTreeMap;

/// Sets every account's bytes to those of its rows.
pub(crate) fn adopt(state: &mut State) {
    for (account, bytes) in count(state, true) {
        state.budgets.set_usage(account, bytes, state.is_unfunded(account));
    }
}

/// Checks that every account is charged for its rows and for nothing else, and that the totals are the
/// sums of the accounts' bytes.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let tables = &state.budgets;
    // Nobody was charged for a recovery whose key got an account only later.
    let (least, most) = (count(state, false), count(state, true));
    for account in tables.usage.iter().map(|(account, _)| account).chain(least.keys()) {
        let [least, most] = [&least, &most].map(|all| all.get(account).copied().unwrap_or(0));
        let used = tables.used_by(*account);
        ensure((least..=most).contains(&used), || {
            format!(
                "account {account} is charged {used} bytes, but its rows take {least} to {most}"
            )
        })?;
    }
    let all = tables.usage.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
    let unfunded = tables.unfunded.iter().map(|(account, ())| tables.used_by(*account));
    ensure((all, unfunded.fold(0, u64::saturating_add)) == state.used_state_bytes(), || {
        "the totals of the budgets differ from the accounts' bytes".to_owned()
    })
}

/// Returns each account's bytes. The envelopes that have changed its keys count only
/// `with_key_changes`.
fn count(state: &State, with_key_changes: bool) -> BTreeMap<AccountId, u64> {
    let accounts = state.accounts().filter(|row| row.key.is_some());
    let offers = state.offers().filter(|row| !row.status.ended());
    let jobs = state.records.charges();
    let machine_bytes = |machine| match state.records.retired_machine(machine) {
        Some(_) => RETIRED_MACHINE_BYTES,
        None => MACHINE_BYTES,
    };
    let delegated_keys = state.accounts.keys().iter().filter_map(|(_, owner)| {
        let KeyOwner::Delegate(account, _) = owner else { return None };
        Some((*account, DELEGATED_KEY_BYTES))
    });
    let all = accounts
        .map(|row| (row.id, ACCOUNT_BYTES))
        .chain(state.machines().map(|row| (row.owner, machine_bytes(row.id))))
        .chain(offers.map(|row| (row.owner, OFFER_BYTES)))
        .chain(state.volumes().map(|row| (row.owner, VOLUME_BYTES)))
        .chain(state.catalog_entries().map(|row| (row.owner, LISTING_BYTES)))
        .chain(state.pools_after("").map(|row| (row.operator, POOL_BYTES)))
        .chain(state.custodies.sharers().map(|owner| (owner, SHARE_BYTES)))
        .chain(state.access.all_members().map(|row| (row.account, MEMBER_BYTES)))
        .chain(delegated_keys)
        .chain(state.arrays.lenders().map(|owner| (owner, LOAN_BYTES)))
        .chain(jobs.filter_map(|(job, bytes)| Some((state.owner_of(job)?, bytes))))
        .chain(state.kept_envelopes(with_key_changes));
    let mut sums = BTreeMap::new();
    for (account, bytes) in all {
        let sum: &mut u64 = sums.entry(account).or_default();
        *sum = sum.saturating_add(bytes);
    }
    sums
}
