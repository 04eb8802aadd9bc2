//! The pay periods of rental agreements, and the dispute window after each, during which the pay
//! stays locked.

use crate::state::State;

/// The minimum time between two payments of a running agreement, in ms.
const PERIOD_MS_MIN: u64 = 60_000;
const MS_PER_S: u64 = 1_000;

/// Returns the dispute window in ms, during which earned pay can still be refunded, or `None` if
/// the network has none.
pub(super) fn window_ms(state: &State) -> Option<u64> {
    Some(dispute_ms(state)).filter(|ms| *ms > 0)
}

/// Returns the dispute window in ms, or 0 if the network has none.
pub(crate) fn dispute_ms(state: &State) -> u64 {
    state.genesis.economy.dispute_s.saturating_mul(MS_PER_S)
}

/// Returns the end of the pay period that starts now, in ms, or `None` if everything is paid at the
/// close.
pub(super) fn next_ms(state: &State, now_ms: u64) -> Option<u64> {
    window_ms(state).map(|window_ms| now_ms.saturating_add(window_ms.max(PERIOD_MS_MIN)))
}
