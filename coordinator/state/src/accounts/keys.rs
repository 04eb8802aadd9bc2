//! Key rotation, account recovery and payout accounts.
//!
//! A replaced key is invalid from the next command on, even within the same envelope. It stays in
//! the key table permanently, so that it can never be registered again. An account keeps its id,
//! which was derived from its first key, and its machines keep their keys.

use crate::{
    access::members,
    command::{
        CreateAccount,
        keys::{RecoverAccount, RotateKey, SetPayout},
    },
    context::Context,
    ids::{AccountId, Key},
    invariants::ensure,
    limits,
    outcome::{Detail, Outcome, Refusal},
    reserve::automatic,
    rows::accounts::{AccountRole, KeyChanges, KeyOwner},
    state::State,
};

/// The maximum number of key rotations, and separately of recoveries, per account. Each one leaves
/// a permanent row.
pub const KEY_CHANGES_MAX: u32 = 1_024;
/// Length of an ed25519 signature.
const SIGNATURE_BYTES: usize = 64;

/// Replaces an account's key with a new one, as authorised by the current key.
pub(crate) fn rotate(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    cmd: &RotateKey,
) -> Outcome {
    let changes = state.accounts.key_changes.get(&account).copied().unwrap_or_default();
    if let Err(refusal) =
        check_new_key(state, account, &cmd.new_key, &cmd.possession, changes.rotated)
    {
        return refusal.into();
    }
    state
        .accounts
        .key_changes
        .insert(account, KeyChanges { rotated: changes.rotated.saturating_add(1), ..changes });
    replace(state, ctx, account, cmd.new_key);
    ctx.keep_envelope(account.0, false);
    ctx.event("account.rotated", account, format!("Account {account} rotated its key."));
    Outcome::DONE
}

/// Handles a `CreateAccount` for an account that exists, which gives it its first recovery key. The
/// current key gains no power by this, because it could already give the account away by a rotation.
pub(crate) fn add_recovery_key(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    cmd: &CreateAccount,
) -> Outcome {
    let row = state.accounts.rows.get(&account).filter(|row| row.recovery_key.is_none());
    let Some(key) = row.and(cmd.recovery_key) else { return Refusal::AccountExists.into() };
    // A retired key may have been replaced because it had leaked.
    if key == ctx.key || state.accounts.keys.get(&key) == Some(&KeyOwner::Retired(account)) {
        return Refusal::BadKey.into();
    }
    if let Some(row) = state.accounts.rows.get_mut(&account) {
        row.recovery_key = Some(Box::new(key));
    }
    ctx.keep_envelope(account.0, false);
    ctx.event(
        "account.recovery_key",
        account,
        format!("Account {account} now has a recovery key."),
    );
    Outcome::DONE
}

/// Replaces an account's key, and optionally its recovery key, as authorised by the recovery key.
/// The recovery takes effect immediately and the current key cannot veto it: see
/// docs/decisions/0011.
pub(crate) fn recover(state: &mut State, ctx: &mut Context, cmd: &RecoverAccount) -> Outcome {
    match check_recovery(state, &ctx.key, cmd) {
        Ok(Recovery::Apply) => {}
        Ok(Recovery::AlreadyApplied) => return Outcome::DONE,
        Err(refusal) => return refusal.into(),
    }
    let changes = state.accounts.key_changes.get(&cmd.account).copied().unwrap_or_default();
    let recovered = changes.recovered.saturating_add(1);
    state
        .accounts
        .key_changes
        .insert(cmd.account, KeyChanges { recovered, recovered_by: Some(ctx.key), ..changes });
    replace(state, ctx, cmd.account, cmd.new_key);
    // A thief's payout account and delegated keys would go on taking money that can leave the network.
    if state.is_backed() {
        if state.payout(cmd.account).is_some() {
            set_payout(state, ctx, cmd.account, &SetPayout { to: None });
        }
        members::clear_budgets(state, ctx, cmd.account);
    }
    ctx.keep_envelope(cmd.account.0, false);
    if let (Some(key), Some(row)) = (cmd.recovery_key, state.accounts.rows.get_mut(&cmd.account)) {
        row.recovery_key = Some(Box::new(key));
    }
    ctx.event("account.recovered", cmd.account, format!("Account {} was recovered.", cmd.account));
    Outcome::DONE
}

/// The effect of an account recovery command that passed validation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recovery {
    /// The account's key must be replaced.
    Apply,
    /// The same recovery was already applied, so nothing changes.
    AlreadyApplied,
}

/// Checks that `key` may perform this recovery.
///
/// # Errors
/// Refuses with `unknown_account` or `not_recovery_key`, or if one of the new keys is invalid.
pub(crate) fn check_recovery(
    state: &State,
    key: &Key,
    cmd: &RecoverAccount,
) -> Result<Recovery, Refusal> {
    let row = state.accounts.rows.get(&cmd.account).ok_or(Refusal::UnknownAccount)?;
    let changes = state.accounts.key_changes.get(&cmd.account).copied().unwrap_or_default();
    // Envelopes of a recovery key without an account are not deduplicated, so repeating a recovery
    // must succeed, even one that replaced the recovery key.
    let successor = cmd.recovery_key.unwrap_or(*key);
    if changes.recovered_by == Some(*key)
        && row.key == Some(cmd.new_key)
        && row.recovery_key.as_deref() == Some(&successor)
    {
        return Ok(Recovery::AlreadyApplied);
    }
    if row.recovery_key.as_deref() != Some(key) {
        return Err(Refusal::NotRecoveryKey);
    }
    check_new_key(state, cmd.account, &cmd.new_key, &cmd.possession, changes.recovered)?;
    if cmd.recovery_key == Some(cmd.new_key) { Err(Refusal::BadKey) } else { Ok(Recovery::Apply) }
}

/// Redirects the future earnings of an account's machines to another account, or back to the
/// account itself if none is given.
pub(crate) fn set_payout(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    cmd: &SetPayout,
) -> Outcome {
    match cmd.to {
        None => {
            state.accounts.payouts.remove(&account);
            ctx.event(
                "account.payout",
                account,
                format!("Account {account} now receives its own earnings."),
            );
        }
        Some(to) if to == account => return Refusal::SelfTransfer.into(),
        Some(to) => match state.accounts.rows.get(&to).map(|row| row.role) {
            None => return Refusal::UnknownAccount.into(),
            Some(AccountRole::System) => return Refusal::SystemAccount.into(),
            Some(
                AccountRole::User
                | AccountRole::Admin
                | AccountRole::Operator
                | AccountRole::Auditor,
            ) => {
                state.accounts.payouts.insert(account, to);
                ctx.event(
                    "account.payout",
                    account,
                    format!("The earnings of account {account} now go to {to}."),
                );
            }
        },
    }
    Outcome::DONE
}

/// Returns the account that receives the earnings of `owner`'s machines. Redirection is not
/// transitive.
pub(crate) fn payee(state: &State, owner: AccountId) -> AccountId {
    state.accounts.payouts.get(&owner).copied().unwrap_or(owner)
}

impl State {
    /// Returns the account to which the earnings of an account's machines are redirected, if any.
    pub fn payout(&self, account: AccountId) -> Option<AccountId> {
        self.accounts.payouts.get(&account).copied()
    }
}

/// Checks that a new key has never been registered and that no account id derives from it. A
/// payment to such an id would be meant for the key's owner.
fn check_new_key(
    state: &State,
    account: AccountId,
    new_key: &Key,
    possession: &[u8],
    changed: u32,
) -> Result<(), Refusal> {
    // The proof of possession itself is verified at ingress and by auditors.
    if possession.len() != SIGNATURE_BYTES {
        return Err(Refusal::Malformed(Detail::new(
            "the proof of possession must be a 64-byte signature",
        )));
    }
    let own_id = AccountId::of_key(&state.cluster_id, new_key);
    if state.accounts.keys.contains(new_key) || state.accounts.rows.find(&own_id).is_some() {
        return Err(Refusal::KeyInUse);
    }
    let row = state.accounts.rows.get(&account).ok_or(Refusal::UnknownAccount)?;
    if row.recovery_key.as_deref() == Some(new_key) {
        return Err(Refusal::BadKey);
    }
    if changed >= KEY_CHANGES_MAX { Err(Refusal::TooManyKeys) } else { Ok(()) }
}

/// Replaces an account's key. Its automatic withdrawals end, because a thief of the old key may have set them.
fn replace(state: &mut State, ctx: &mut Context, account: AccountId, new_key: Key) {
    automatic::end(state, ctx, account, "its key has changed");
    let place = state.accounts.rows.find(&account).expect("the caller has looked the account up");
    let row = state.accounts.rows.at_mut(place).expect("the caller has looked the account up");
    if let Some(old) = row.key.replace(new_key) {
        state.accounts.keys.insert(old, KeyOwner::Retired(account));
        limits::transfer_bucket(state, &old, new_key);
    }
    state.accounts.keys.insert(new_key, KeyOwner::Account(account, place));
}

/// Checks that the number of retired keys equals the number of key changes, and that every payout
/// target is another existing account.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let retired = state
        .accounts
        .keys
        .iter()
        .filter(|(_, owner)| matches!(owner, KeyOwner::Retired(_)))
        .count() as u64;
    let changed = state.accounts.key_changes.iter().fold(0_u64, |sum, (_, changes)| {
        sum.saturating_add(changes.rotated.into()).saturating_add(changes.recovered.into())
    });
    ensure(retired == changed, || {
        format!("{retired} keys are retired, but {changed} were replaced")
    })?;
    let known = state
        .accounts
        .payouts
        .iter()
        .all(|(from, to)| from != to && state.accounts.rows.find(to).is_some());
    ensure(known, || "a payout target is not another existing account".to_owned())
}
