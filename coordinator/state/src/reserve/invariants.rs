//! The invariants of the reserve's tables.

use super::{reports, withdrawals::money};
use crate::{
    invariants::ensure,
    rows::reserve::{Stage, WithdrawalRow},
    state::State,
};

/// Checks that the indexes and totals follow from the withdrawals.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let reserve = &state.reserve;
    ensure(reserve.row.len() == u64::from(state.is_backed()), || {
        "exactly the backed networks must have a reserve".to_owned()
    })?;
    let Some(head) = reserve.row.get(&()) else { return Ok(()) };
    let (mut unpaid, mut queued, mut unexplained) = (0_u128, 0_u64, 0_u64);
    for (sequence, row) in reserve.withdrawals.iter() {
        ensure(is_consistent(state, *sequence, row), || {
            format!("withdrawal {sequence} is inconsistent: {row:?}")
        })?;
        unpaid = unpaid.saturating_add(row.unpaid_tokens().into());
        queued = queued.saturating_add((row.stage == Stage::Unrequested).into());
        unexplained = unexplained.saturating_add(matches!(row.stage, Stage::Unexplained(_)).into());
    }
    let open = reserve.withdrawals.len();
    let indexed = [
        reserve.sequences.len(),
        reserve.by_account.len(),
        reserve.queue.len(),
        reserve.unexplained.len(),
    ];
    ensure(indexed == [open, open, queued, unexplained], || {
        format!("the indexes of {open} withdrawals have {indexed:?} entries")
    })?;
    ensure(unpaid == head.withdrawing_tokens, || {
        format!("{unpaid} tokens are unpaid, but their total is {}", head.withdrawing_tokens)
    })?;
    ensure(head.burned <= state.burned(), || "more was withdrawn than burned".to_owned())?;
    let is_unrequested = |sequence: &u64| {
        reserve.withdrawals.get(sequence).is_some_and(|row| row.stage == Stage::Unrequested)
    };
    ensure(reserve.signatures.iter().all(|((sequence, _), _)| is_unrequested(sequence)), || {
        "a signature belongs to no unrequested withdrawal".to_owned()
    })?;
    let window = reports::window(state);
    ensure(reserve.votes.iter().all(|((number, _), _)| window.contains(number)), || {
        "a report of an event is stored outside the window".to_owned()
    })?;
    ensure(!head.wants_pause || unexplained > 0, || {
        "a pause is wanted without an unexplained withdrawal".to_owned()
    })?;
    check_accounts(state)
}

fn is_consistent(state: &State, sequence: u64, row: &WithdrawalRow) -> bool {
    let (reserve, amount) = (&state.reserve, money(state, row.terms.amount_tokens));
    sequence <= reserve.head().sequence
        && reserve.sequences.get(&row.terms.id) == Some(&sequence)
        && reserve.by_account.contains(&(row.terms.account, sequence))
        && match row.stage {
            Stage::Unrequested => {
                row.charged == amount && reserve.queue.contains(&(row.release_ms, sequence))
            }
            Stage::Requested { .. } => row.charged <= amount,
            Stage::Unexplained(of) => {
                row.charged.is_zero()
                    && of.held <= amount
                    && reserve.unexplained.get(&of.event) == Some(&sequence)
            }
        }
}

fn check_accounts(state: &State) -> Result<(), String> {
    let reserve = &state.reserve;
    let mut due: Vec<_> =
        reserve.automatic.iter().filter_map(|(id, row)| Some((row.due_index?, *id))).collect();
    due.sort_unstable();
    ensure(reserve.automatic_due.iter().map(|(key, ())| key).eq(&due), || {
        "the due automatic withdrawals differ from their index".to_owned()
    })?;
    let is_keyless = |id| state.accounts.get(id).is_some_and(|row| row.key.is_none());
    ensure(reserve.unadmitted.iter().all(|(id, ())| is_keyless(id)), || {
        "an account that is not admitted has a key".to_owned()
    })
}
