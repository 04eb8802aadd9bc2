//! Agreements: machines rented by standalone orders. (Machines rented for a training job belong to
//! the job instead.)
//!
//! ```text
//! matched ─ the machine reports its start → running ─ the term expires or ends early → closed
//! ```
//! The buyer has the machine until the agreement expires (`agreements/lifecycle.rs`), one side ends
//! it, or the machine stays offline for too long (`agreements/ending.rs`). The agreement's hold is
//! taken from its order's hold and covers the whole rent plus the fee. Only online time is billed.
//! Online time is recorded whenever the machine connects or disconnects, and the pay for it is
//! first earned, then locked, then paid out (`agreements/pay.rs`). Funds that are unearned at the
//! close are refunded or used to order a replacement machine. Another order may preempt the
//! agreement if the offer was interruptible (`agreements/preemption.rs`). Each agreement has one
//! timer, set to its next deadline.

pub(crate) mod contingent;
pub(crate) mod ending;
pub(crate) mod lifecycle;
mod pay;
pub(crate) mod per_second;
pub(crate) mod periods;
mod preemption;
pub(crate) mod tables;

pub use crate::rows::agreements::{AgreementRow, SuccessorAgreement};

use crate::{ids::AgreementId, invariants::ensure, rows::time::Timer, state::State};

/// The default time for which a rented machine may stay offline, in seconds. A restart takes less.
pub const AWAY_DEFAULT_S: u64 = 300;

impl State {
    /// Returns the rental agreement with the given id.
    pub fn agreement(&self, id: AgreementId) -> Option<&AgreementRow> {
        self.agreements.rows.get(&id)
    }

    /// Returns the agreements that have not retired, including closed ones, in an arbitrary order.
    pub fn agreements(&self) -> impl DoubleEndedIterator<Item = &AgreementRow> {
        self.agreements.rows.iter().map(|(_, row)| row)
    }
}

/// Updates an agreement's row and reschedules its timer if the deadline changed.
fn change(state: &mut State, id: AgreementId, change: impl FnOnce(&mut AgreementRow)) {
    let Some(row) = state.agreements.rows.get_mut(&id) else { return };
    let before = row.due_ms();
    change(row);
    let due = row.due_ms();
    if due != before {
        if let Some(ms) = before {
            state.timers.cancel(ms, Timer::Agreement(id));
        }
        if let Some(ms) = due {
            state.timers.set(ms, Timer::Agreement(id));
        }
    }
}

/// Deducts the last `unpaid_ms` milliseconds from the billable time of a rental agreement.
pub(crate) fn waive(state: &mut State, now_ms: u64, agreement: AgreementId, unpaid_ms: u64) {
    change(state, agreement, |row| {
        // As after a lost connection, the next pay period unlocks the funds that were locked for
        // this time.
        row.online_ms = row.earned_ms(now_ms).saturating_sub(unpaid_ms);
        row.online_since_ms = row.online_since_ms.map(|_| now_ms);
    });
}

/// Checks that open agreements and rented machines refer to each other, and that every agreement
/// has a timer that will end it.
pub(crate) fn check(state: &State) -> Result<(), String> {
    for row in state.agreements().filter(|row| row.closed.is_none()) {
        let machine = state.machine(row.machine).ok_or("an agreement has no machine")?;
        let begun = row.started_ms.is_some();
        let presence = (row.online_since_ms.is_some(), row.away_since_ms.is_some());
        let present = machine.agreement.and_then(|id| state.agreement(id));
        let waits =
            present.and_then(|row| row.next).is_some_and(|next| next.agreement == row.id) && !begun;
        let consistent = waits || machine.agreement == Some(row.id);
        let consistent =
            consistent && presence == (begun && machine.serves(), begun && !machine.serves());
        ensure(consistent, || format!("agreement {} and its machine are inconsistent", row.id))?;
        let has_timer = row
            .due_ms()
            .is_some_and(|due_ms| state.timers.is_set(due_ms, Timer::Agreement(row.id)));
        ensure(has_timer && row.original_order.is_some(), || {
            format!("agreement {} has no timer or order that would end it", row.id)
        })?;
    }
    for row in state.agreements().filter(|row| row.closed.is_some()) {
        let paid = row.due_ms().map(|due_ms| state.timers.is_set(due_ms, Timer::Agreement(row.id)));
        ensure(paid == Some(true) || row.locked.is_zero(), || {
            format!("agreement {} has locked funds but no payout timer", row.id)
        })?;
    }
    state.machines().filter(|row| row.agreement.is_some()).try_for_each(|machine| {
        let runs = machine
            .agreement
            .and_then(|id| state.agreement(id))
            .is_some_and(|row| row.closed.is_none());
        let without_job = machine.job.is_none();
        ensure(runs && without_job, || {
            format!("machine {} has no open agreement, or is rented twice", machine.id)
        })
    })
}
