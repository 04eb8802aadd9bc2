//! How often machines send heartbeats, and how long each of them counts.

/// The interval between two heartbeats to one coordinator, unless it has granted a pause.
pub const INTERVAL_MS: u64 = 500;
/// The longest pause that a coordinator grants and that a machine accepts.
pub(super) const PAUSE_MS_MAX: u64 = 60_000;
/// The rate of heartbeats that a coordinator aims at if all machines are idle.
const HEARTBEATS_PER_S: u64 = 1_500;
/// The longest time by which a heartbeat's validity exceeds its pause.
const MARGIN_MS_MAX: u64 = 10_000;
/// The time by which the permitted age of a challenge exceeds the validity of a heartbeat.
const CHALLENGE_MARGIN_MS: u64 = 1_500;

/// Returns the pause for an idle machine in a network with this many online machines. It is 0 if the
/// network is small enough for the usual interval.
pub fn pause_ms(machines: u64) -> u64 {
    let pause_ms = machines.saturating_mul(1_000) / HEARTBEATS_PER_S;
    if pause_ms > INTERVAL_MS { pause_ms.min(PAUSE_MS_MAX) } else { 0 }
}

/// Returns the time for which a heartbeat keeps a machine online if its reply grants this pause.
pub fn validity_ms(pause_ms: u64) -> u64 {
    let interval_ms = pause_ms.clamp(INTERVAL_MS, PAUSE_MS_MAX);
    interval_ms + (2 * interval_ms).min(MARGIN_MS_MAX)
}

/// Returns the time for which the challenge of a reply with this pause can be answered. A coordinator
/// that relays a dead machine's last heartbeat can repeat it no longer than this.
pub(super) fn challenge_age_ms_max(pause_ms: u64) -> u64 {
    validity_ms(pause_ms) + CHALLENGE_MARGIN_MS
}
