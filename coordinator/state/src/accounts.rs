//! Accounts, which hold money. Opening an account is the only command that an unregistered key may
//! sign.

pub mod keys;
pub(crate) mod tables;

pub use crate::rows::accounts::{AccountRole, AccountRow};

use crate::{
    command::CreateAccount,
    context::Context,
    ids::{AccountId, Key},
    outcome::{Outcome, Refusal},
    rows::accounts::KeyOwner,
    state::State,
};

/// Opens the account of the signing key, or claims it if another account has already funded it. If
/// the network requires a minimum balance, only funded accounts can be opened, because a new key
/// has no money of its own.
pub(crate) fn create(state: &mut State, ctx: &mut Context, cmd: &CreateAccount) -> Outcome {
    if let Err(refusal) = check_can_open(state, &ctx.key, cmd) {
        return refusal.into();
    }
    let id = AccountId::of_key(&state.cluster_id, &ctx.key);
    let recovery_key = cmd.recovery_key.map(Box::new);
    match state.accounts.rows.get_mut(&id) {
        Some(row) => (row.key, row.recovery_key) = (Some(ctx.key), recovery_key),
        None => {
            let mut row = AccountRow::new(id, Some(ctx.key), AccountRole::User, ctx.now_ms);
            row.recovery_key = recovery_key;
            state.accounts.rows.insert(id, row);
        }
    }
    state.reserve.admit(&id);
    let place = state.accounts.rows.find(&id).expect("the account has a row now");
    state.accounts.keys.insert(ctx.key, KeyOwner::Account(id, place));
    if cmd.recovery_key.is_some() {
        ctx.keep_envelope(id.0, false);
    }
    ctx.event("account.created", id, format!("Account {id} was opened."));
    Outcome::created(id)
}

/// Checks that a key may open its account, and returns whether the account has already been funded.
///
/// # Errors
/// Refuses with `account_exists`, `bad_key`, `network_closed` or `account_unfunded`.
pub(crate) fn check_can_open(
    state: &State,
    key: &Key,
    cmd: &CreateAccount,
) -> Result<bool, Refusal> {
    if state.accounts.keys.contains(key) {
        return Err(Refusal::AccountExists);
    }
    if cmd.recovery_key == Some(*key) {
        return Err(Refusal::BadKey);
    }
    let id = AccountId::of_key(&state.cluster_id, key);
    let funded = state.accounts.rows.find(&id).is_some();
    if (!funded || state.reserve.is_unadmitted(&id)) && state.requires_membership() {
        Err(Refusal::NetworkClosed)
    } else if funded || state.administration.policy().minimum_balance.is_zero() {
        Ok(funded)
    } else {
        Err(Refusal::AccountUnfunded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_fills_two_cache_lines() {
        assert_eq!((size_of::<AccountRow>(), size_of::<Option<AccountRow>>()), (128, 128));
        assert!(
            std::mem::offset_of!(AccountRow, machines) == 64,
            "the fields that a transfer needs are in the first cache line"
        );
    }
}
