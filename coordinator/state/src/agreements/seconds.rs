//! Rents by the second: the buyer leaves when he likes, and does not pay for a machine that fetches slower than it was measured to.

use super::{AgreementRow, MS_PER_S, waive};
use crate::{
    closing::{CloseReason, Fault},
    command::ReportFetching,
    context::Context,
    ids::{MachineId, OfferId},
    outcome::Outcome,
    state::State,
};

/// What is paid at least, ms: matching a machine and clearing it again is worth something.
pub(super) const LEAST_MS: u64 = 60_000;
/// Fetching is paid for so many times what its bytes take at the machine's measured speed.
const FETCHING_PAID_TIMES: u64 = 2;

impl State {
    /// Whether rents under an offer are paid by the second.
    pub fn is_by_second(&self, offer: OfferId) -> bool {
        self.market.by_second().contains(&offer)
    }

    /// Whose fault the end of an agreement was; none while it runs.
    pub fn fault_of(&self, row: &AgreementRow) -> Option<Fault> {
        let meant = |reason| reason == CloseReason::Buyer && self.is_by_second(row.offer);
        row.closed.map(|reason| if meant(reason) { Fault::Nobody } else { reason.fault() })
    }
}

/// Time that a buyer pays for who leaves now, ms. A machine that has not begun, or is away, earns no minimum.
pub(super) fn paid_ms(row: &AgreementRow, now_ms: u64) -> u64 {
    let least_ms =
        if row.online_since_ms.is_some() { LEAST_MS.min(row.duration_s.saturating_mul(MS_PER_S)) } else { 0 };
    row.earned_ms(now_ms).max(least_ms)
}

/// A machine has fetched for its renter. It can only lower its own pay by this, so nothing is refused; where it is not rented by the
/// second, or its speed is not measured, nothing changes.
pub(crate) fn fetched(state: &mut State, ctx: &Context, machine: MachineId, cmd: ReportFetching) -> Outcome {
    let Some(row) = state.machines.get(&machine) else { return Outcome::DONE };
    let paid_ms = cmd.bytes.saturating_mul(FETCHING_PAID_TIMES * MS_PER_S).checked_div(row.network_bytes_per_s);
    let unpaid_ms = cmd.took_ms.saturating_sub(paid_ms.unwrap_or(u64::MAX));
    let rent = row.agreement.and_then(|id| state.agreements.get(&id)).filter(|rent| state.is_by_second(rent.offer));
    if let Some(agreement) = rent.map(|rent| rent.id).filter(|_| unpaid_ms > 0) {
        waive(state, ctx.now_ms, agreement, unpaid_ms);
    }
    Outcome::DONE
}
