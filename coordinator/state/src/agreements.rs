//! Agreements: machines rented by orders that stand by themselves. (A job's machines belong to the job.)
//!
//! ```text
//! matched ─ its machine says that it has begun → running ─ its time is over, or something ends it before → closed
//! ```
//! The machine is the buyer's until the agreement's end (`agreements/lasting.rs`), or until one side ends it, or the machine
//! stays away (`agreements/ending.rs`). Its hold was a part of its order's and covers the whole rent and the fee on it. The
//! time that counts is that for which the machine was there; it is noted when the machine comes or goes, and earned, locked and
//! paid (`agreements/pay.rs`). What is not earned at the close goes back or orders another machine. Another order
//! may take the machine back if it was offered like that (`agreements/notice.rs`). Each agreement has one timer, at the next time
//! that matters to it.

pub(crate) mod ending;
pub(crate) mod lasting;
mod notice;
mod pay;
pub(crate) mod periods;
pub(crate) mod seconds;
pub(crate) mod tables;

pub(crate) use crate::rows::agreements::MS_PER_S;
pub use crate::rows::agreements::{AgreementRow, Next};

use crate::{expiry::Timer, ids::AgreementId, invariants::ensure, state::State};

/// Time for which a machine may stay away unless its order says otherwise, seconds: a restart takes less.
pub const AWAY_DEFAULT_S: u64 = 300;

impl State {
    /// An agreement by its id.
    pub fn agreement(&self, id: AgreementId) -> Option<&AgreementRow> {
        self.agreements.rows.get(&id)
    }

    /// All agreements in the order in which they were made, closed ones included.
    pub fn agreements(&self) -> impl DoubleEndedIterator<Item = &AgreementRow> {
        self.agreements.rows.iter().map(|(_, row)| row)
    }
}

/// Changes a row and moves its timer with it.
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

/// Takes the last `unpaid_ms` off the time that a machine has earned.
pub(crate) fn waive(state: &mut State, now_ms: u64, agreement: AgreementId, unpaid_ms: u64) {
    change(state, agreement, |row| {
        // As after a silence: the next period unlocks what was locked for that time.
        row.online_ms = row.earned_ms(now_ms).saturating_sub(unpaid_ms);
        row.online_since_ms = row.online_since_ms.map(|_| now_ms);
    });
}

/// Every running agreement has its machine, and every rented machine its agreement; each will end.
pub(crate) fn check(state: &State) -> Result<(), String> {
    for row in state.agreements().filter(|row| row.closed.is_none()) {
        let machine = state.machine(row.machine).ok_or("an agreement has no machine")?;
        let begun = row.started_ms.is_some();
        let there = (row.online_since_ms.is_some(), row.away_since_ms.is_some());
        let present = machine.agreement.and_then(|id| state.agreement(id));
        let waits = present.and_then(|row| row.next).is_some_and(|next| next.agreement == row.id) && !begun;
        let has = waits || machine.agreement == Some(row.id);
        let has = has && there == (begun && machine.serves(), begun && !machine.serves());
        ensure(has, || format!("agreement {} and its machine part ways", row.id))?;
        let dated = row.due_ms().is_some_and(|due_ms| state.timers.is_set(due_ms, Timer::Agreement(row.id)));
        ensure(dated && row.asked.is_some(), || format!("agreement {} never ends", row.id))?;
    }
    for row in state.agreements().filter(|row| row.closed.is_some()) {
        let paid = row.due_ms().map(|due_ms| state.timers.is_set(due_ms, Timer::Agreement(row.id)));
        ensure(paid == Some(true) || row.locked.is_zero(), || format!("agreement {} is never paid", row.id))?;
    }
    state.machines().filter(|row| row.agreement.is_some()).try_for_each(|machine| {
        let runs = machine.agreement.and_then(|id| state.agreement(id)).is_some_and(|row| row.closed.is_none());
        let apart = machine.job.is_none();
        ensure(runs && apart, || format!("machine {} is rented by nobody, or twice", machine.id))
    })
}
