//! The JSON views of accounts and their members.

use super::common::mai;
use matrixai_proto::v1;
use serde_json::{Value, json};

/// Returns the JSON view of an account and its balances.
pub fn account(account: &v1::Account) -> Value {
    let id = hex::encode(&account.id);
    json!({
        "id": id,
        "account": id,
        "key": hex::encode(&account.key),
        "role": account.role,
        "balance": mai(&account.balance),
        "held": mai(&account.held),
        "locked": mai(&account.locked),
        "debt": mai(&account.debt),
        "created_ms": account.created_ms,
        "recovery_key": hex::encode(&account.recovery_key),
        "payout": hex::encode(&account.payout),
        "suspended": account.suspended,
        "key_status": (!account.key_status.is_empty()).then_some(&account.key_status),
        "member": account.member.as_ref().map(member),
    })
}

/// Returns the JSON view of a member of an account. An expiry or a limit is null if there is none.
pub fn member(member: &v1::Member) -> Value {
    let terms = member.terms.clone().unwrap_or_default();
    let some = |number: u64| (number > 0).then_some(number);
    let key = |of: &v1::DelegatedKey| json!({ "key": hex::encode(&of.key), "expires_ms": some(of.expires_ms) });
    json!({
        "name": member.name,
        "role": terms.role,
        "daily_budget": mai(&terms.daily_budget),
        "spent_today": mai(&member.spent_today),
        "available_today": mai(&member.available_today),
        "sellers": Vec::from_iter(terms.sellers.iter().map(hex::encode)),
        "cores_max": some(terms.cores_max.into()),
        "gpus_max": some(terms.gpus_max.into()),
        "weight": terms.weight.max(1),
        "added_by": (!member.sponsor.is_empty()).then_some(&member.sponsor),
        "created_ms": member.created_ms,
        "expires_ms": member_expiry_ms(member),
        "keys": Vec::from_iter(member.keys.iter().map(key)),
    })
}

/// Returns the time at which a member's last key expires, in ms, or `None` if one never does.
pub fn member_expiry_ms(member: &v1::Member) -> Option<u64> {
    let expiries = || member.keys.iter().map(|key| key.expires_ms);
    expiries().max().filter(|_| expiries().all(|ms| ms > 0))
}
