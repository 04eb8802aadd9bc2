//! The JSON view of accounts.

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
        "created_ms": account.created_ms,
        "recovery_key": hex::encode(&account.recovery_key),
        "payout": hex::encode(&account.payout),
    })
}
