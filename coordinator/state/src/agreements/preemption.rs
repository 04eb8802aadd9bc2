//! Preemption: another order pays at least the reserve price for a rented machine, and the current
//! buyer gets a grace period.
//!
//! ```text
//! running ─ another order matches → in grace period ─ grace period ends → interrupted; the successor starts
//! ```
//! The successor agreement is created at the time of the match. If the successor ends before it
//! gets the machine, the preemption is cancelled, so that nobody loses a machine to an order that
//! was withdrawn at no cost. During the grace period the first buyer keeps the machine and pays as
//! before. The successor is an on-demand rental and cannot be preempted.

use super::change;
use crate::{
    context::Context,
    ids::{AgreementId, MachineId},
    market::index_sync,
    rows::{
        agreements::{AgreementRow, MS_PER_S, SuccessorAgreement, after},
        market::Interruption,
    },
    state::State,
};

const S_PER_MIN: u64 = 60;

impl Interruption {
    /// Returns the grace period before a preemption, in seconds.
    pub fn grace_s(&self) -> u64 {
        u64::from(self.grace_min).saturating_mul(S_PER_MIN)
    }
}

impl AgreementRow {
    /// Returns the terms on which the agreement can be preempted now, or `None` unless it is
    /// running and not already being preempted.
    pub(crate) fn preemption_terms(&self) -> Option<Interruption> {
        self.interruption
            .filter(|_| self.closed.is_none() && self.started_ms.is_some() && self.next.is_none())
    }

    /// Whether preemption by another order makes the rental end before its agreed term.
    pub(super) fn is_cut_short(&self) -> bool {
        self.started_ms.is_some_and(|started_ms| self.end_ms < after(started_ms, self.duration_s))
    }
}

/// Starts the grace period of the machine's current agreement. Returns the time in ms at which the
/// machine becomes free: the end of the grace period or of the term, whichever is first.
pub(super) fn start_grace_period(
    state: &mut State,
    ctx: &mut Context,
    current: AgreementId,
    next: AgreementId,
) -> u64 {
    let mut at_ms = ctx.now_ms;
    change(state, current, |row| {
        let grace_s = row.interruption.map_or(0, |terms| terms.grace_s());
        at_ms = after(ctx.now_ms, grace_s).min(row.end_ms);
        (row.end_ms, row.next) = (at_ms, Some(SuccessorAgreement { agreement: next, at_ms }));
    });
    let left_s = at_ms.saturating_sub(ctx.now_ms).div_ceil(MS_PER_S);
    ctx.event(
        "agreement.notice",
        current,
        format!("Another order preempts this rental in {left_s} s."),
    );
    at_ms
}

/// Cancels a preemption because the successor agreement ended before it got the machine. The
/// current buyer keeps the machine.
pub(super) fn cancel(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some(current) = state.machines.get(&machine).and_then(|row| row.agreement) else { return };
    change(state, current, |row| {
        row.next = None;
        row.end_ms =
            row.started_ms.map_or(row.end_ms, |started_ms| after(started_ms, row.duration_s));
    });
    ctx.event(
        "agreement.kept",
        current,
        "The preempting order was withdrawn, so the rental continues.",
    );
    index_sync::machine_changed(state, ctx, machine);
}
