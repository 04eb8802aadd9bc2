//! Per-second billing: the buyer may leave at any time, and does not pay for downloads that are
//! slower than the machine's measured bandwidth.

use super::waive;
use crate::{
    closing::{CloseReason, Fault},
    command::market::ReportFetching,
    context::Context,
    ids::{MachineId, OfferId},
    outcome::Outcome,
    rows::agreements::{AgreementRow, MS_PER_S},
    state::State,
};

/// The minimum billed time in ms, which covers the cost of matching a machine and cleaning it up.
pub(super) const BILLED_MS_MIN: u64 = 60_000;
/// A download is billed for at most this multiple of the time that it takes at the machine's
/// measured bandwidth.
const DOWNLOAD_TIME_FACTOR: u64 = 2;

impl State {
    /// Whether rentals under this offer are billed by the second.
    pub fn is_by_second(&self, offer: OfferId) -> bool {
        self.market.by_second().contains(&offer)
    }

    /// Returns the party at fault for the end of an agreement, or `None` while the agreement is
    /// open.
    pub fn fault_of(&self, row: &AgreementRow) -> Option<Fault> {
        let ended_as_planned =
            |reason| reason == CloseReason::Buyer && self.is_by_second(row.offer);
        row.closed
            .map(|reason| if ended_as_planned(reason) { Fault::Nobody } else { reason.fault() })
    }
}

/// Returns the time in ms billed to a buyer who leaves now. The minimum does not apply if the
/// machine has not started or is offline.
pub(super) fn paid_ms(row: &AgreementRow, now_ms: u64) -> u64 {
    let minimum_ms = if row.online_since_ms.is_some() {
        BILLED_MS_MIN.min(row.duration_s.saturating_mul(MS_PER_S))
    } else {
        0
    };
    row.earned_ms(now_ms).max(minimum_ms)
}

/// Handles a machine's report of a download for its renter. The report can only lower the machine's
/// own pay, so it is never refused. Nothing changes unless billing is by the second and the
/// machine's bandwidth has been measured.
pub(crate) fn fetched(
    state: &mut State,
    ctx: &Context,
    machine: MachineId,
    cmd: ReportFetching,
) -> Outcome {
    let Some(row) = state.machines.get(&machine) else { return Outcome::DONE };
    let paid_ms = cmd
        .bytes
        .saturating_mul(DOWNLOAD_TIME_FACTOR * MS_PER_S)
        .checked_div(row.network_bytes_per_s);
    let unpaid_ms = cmd.took_ms.saturating_sub(paid_ms.unwrap_or(u64::MAX));
    let rental = row
        .agreement
        .and_then(|id| state.agreements.get(&id))
        .filter(|rental| state.is_by_second(rental.offer));
    if let Some(agreement) = rental.map(|rental| rental.id).filter(|_| unpaid_ms > 0) {
        waive(state, ctx.now_ms, agreement, unpaid_ms);
    }
    Outcome::DONE
}
