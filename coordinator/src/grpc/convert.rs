//! Converts state rows to protobuf messages. Protobuf types stop here and do not reach the state.
//!
//! The conversion withholds data that must stay secret, such as the digest of a drilling result
//! before the work unit's verdict.

mod admin;
mod arrays;
pub(crate) mod blocks;
mod catalog;
mod dispute_list;
mod disputes;
mod drilling;
mod economy;
mod ids;
mod job_list;
mod jobs;
mod machines;
mod market;
mod paging;
mod pools;
mod power;
mod requests;
#[cfg(test)]
pub(crate) mod tests;
mod verification;

pub(crate) use admin::policy;
pub(crate) use arrays::{explained, part, planned, reports};
pub(crate) use catalog::{catalog_entry, catalog_page};
pub(crate) use dispute_list::dispute_list;
pub(crate) use disputes::dispute;
pub(crate) use drilling::{drilling, unit};
pub(crate) use economy::economy;
pub(crate) use ids::ids;
pub(crate) use job_list::job_list;
pub(crate) use jobs::AnyJob;
pub(crate) use machines::{fill_measured_times, machine_list, machine_page};
pub(crate) use market::{
    explained_machine, explanation, listing, offer_list, offers, orders, outlook, suggestion,
    trades,
};
pub(crate) use pools::{pool, pool_list};
pub(crate) use power::{leaders, power};
pub(crate) use requests::{
    LIST_DEFAULT, UNITS_DEFAULT, id, limit, optional_id, unknown, unknown_array,
};
pub(crate) use verification::inference_record;

use crate::history::MovementRecord;
use matrixai_proto::v1;
use matrixai_state::{
    State, accounts::AccountRow, arrays::LoanRow, effect::Reference, ids::AccountId,
    ledger::two_phase::HeldTransfer,
};

/// Converts an account row to its protobuf form.
pub(crate) fn account(state: &State, row: &AccountRow) -> v1::Account {
    v1::Account {
        id: row.id.0.to_vec(),
        key: row.key.map(Vec::from).unwrap_or_default(),
        role: row.role_name().to_owned(),
        balance: row.balance.to_string(),
        held: row.held.to_string(),
        created_ms: row.created_ms,
        recovery_key: row.recovery_key.as_deref().map(|key| key.to_vec()).unwrap_or_default(),
        payout: state.payout(row.id).map(|id| id.0.to_vec()).unwrap_or_default(),
        locked: state.locked(row.id).to_string(),
        debt: state.debt(row.id).to_string(),
        suspended: state.is_suspended(row.id),
        key_status: String::new(),
        member: None,
    }
}

/// Converts one line of an account statement to its protobuf form.
pub(crate) fn movement(record: MovementRecord) -> v1::Movement {
    let mut wire = v1::Movement {
        sequence: record.sequence,
        index: record.index,
        now_ms: record.now_ms,
        account: record.account.0.to_vec(),
        counterparty: record.counterparty.map(|id| id.0.to_vec()).unwrap_or_default(),
        cause: record.cause,
        balance_change: record.balance_change.to_string(),
        held_change: record.held_change.to_string(),
        balance: record.balance.to_string(),
        held: record.held.to_string(),
        memo: record.memo,
        ..v1::Movement::default()
    };
    match record.reference {
        None => {}
        Some(Reference::Job(id)) => wire.job = id.0.to_vec(),
        Some(Reference::Hold(id)) => wire.hold = id.0.to_vec(),
        Some(Reference::Epoch(epoch)) => wire.epoch = epoch,
        Some(Reference::Proposal(id)) => wire.proposal = id.0.to_vec(),
        Some(Reference::Order(id)) => wire.order = id.0.to_vec(),
        Some(Reference::Agreement(id)) => wire.agreement = id.0.to_vec(),
        Some(Reference::Machine(id)) => wire.machine = id.0.to_vec(),
        Some(Reference::Campaign(id)) => wire.campaign = id.0.to_vec(),
    }
    wire
}

/// Converts a hold (money that one account has reserved for another) to its protobuf form.
pub(crate) fn hold(row: &HeldTransfer) -> v1::Hold {
    v1::Hold {
        id: row.id.0.to_vec(),
        payer: row.payer.0.to_vec(),
        to: row.to.0.to_vec(),
        amount: row.amount.to_string(),
        expires_ms: row.expires_ms,
        memo: row.memo.as_deref().unwrap_or_default().to_owned(),
    }
}

/// Converts a loan (one account's permission to use another's machines) to its protobuf form.
pub(crate) fn loan(state: &State, owner: AccountId, user: AccountId, row: &LoanRow) -> v1::Loan {
    v1::Loan {
        owner: owner.0.to_vec(),
        user: user.0.to_vec(),
        weight: row.weight,
        cores_max: row.cores_max,
        accepted: row.accepted,
        cores: row.cores,
        used_core_s: row.used(state.now_ms()) / 1_000,
        hours_max: row.hours_max,
    }
}
