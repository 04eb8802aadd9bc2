//! Time sources: the only code that reads the wall clock, and the pure ledger clock that timestamps
//! log entries.
//!
//! The ledger clock follows the median of the coordinators' wall clocks. It runs at between half
//! and twice the rate of the local monotonic clock and never goes backwards. One clock that jumps
//! therefore cannot move it: a leader whose clock is a day ahead cannot charge for or expire
//! anything. If a majority's clocks are set back, the ledger clock slows down until they catch up,
//! but does not stop. Every coordinator runs a ledger clock at all times, because any of them may
//! become leader.
//!
//! The clock jumps forward only at its first reading, once it has heard from a majority, and across
//! a suspension of this machine. A cluster that was off for a night therefore does not spend the
//! next night catching up at double speed.

use crate::plants::{Plant, planted};
use matrixai_protocol::calendar::SKEW_MS_MAX;
use rustix::time::{ClockId, clock_gettime};
use std::{
    collections::BTreeMap,
    time::{Instant, SystemTime, UNIX_EPOCH},
};

/// The maximum factor by which the ledger clock may run faster or slower than the monotonic clock.
const RATE_MAX: u64 = 2;

/// The time for which a reading of another coordinator's clock stays valid. Its offset barely
/// drifts in that time.
const READING_TTL_MS: u64 = 60_000;

/// The time by which a leader's timestamp may be ahead of a follower's clock, in milliseconds.
const LEAD_MS_MAX: u64 = 2_000;

/// Returns the local wall clock time in milliseconds since the Unix epoch.
pub(crate) fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns monotonic time, given how long the machine has been running and how long it has been
/// suspended.
pub fn monotonic_ms(ran_ms: u64, slept_ms: u64) -> u64 {
    if planted(Plant::SleepUncounted) { ran_ms } else { ran_ms.saturating_add(slept_ms) }
}

/// A monotonic millisecond clock that keeps counting while the machine is suspended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MonotonicClock {
    started: Instant,
    slept_ms: u64,
}

impl MonotonicClock {
    /// Creates a clock that starts at zero now.
    pub(crate) fn start() -> Self {
        Self { started: Instant::now(), slept_ms: slept_ms() }
    }

    /// Returns the milliseconds since the clock was created.
    pub(crate) fn now_ms(self) -> u64 {
        let ran_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        monotonic_ms(ran_ms, slept_ms().saturating_sub(self.slept_ms))
    }
}

/// Returns the total time that this machine has been suspended since boot, in milliseconds: the
/// boot-time clock minus the monotonic clock.
fn slept_ms() -> u64 {
    let [all, awake] = [ClockId::Boottime, ClockId::Monotonic].map(|clock| {
        let now = clock_gettime(clock);
        i128::from(now.tv_sec) * 1_000 + i128::from(now.tv_nsec) / 1_000_000
    });
    u64::try_from(all - awake).unwrap_or(0)
}

/// The source of ledger time, which timestamps log entries.
#[derive(Debug)]
pub struct LedgerClock {
    me: u64,
    /// The ids of the voting coordinators, whose clocks determine ledger time, in ascending order.
    voters: Vec<u64>,
    /// Each coordinator's clock as an offset from the local monotonic clock, with the time of the
    /// reading.
    readings: BTreeMap<u64, Reading>,
    /// The newest timestamp seen in the log.
    applied_ms: u64,
    /// Ledger time at a known monotonic time; `None` until a majority's clocks have been heard.
    anchor: Option<Anchor>,
}

#[derive(Debug, Clone, Copy)]
struct Reading {
    offset_ms: i128,
    read_at: u64,
}

#[derive(Debug, Clone, Copy)]
struct Anchor {
    ledger_ms: u64,
    /// The same clock, except that the log's timestamps do not advance it. A leader could otherwise push it
    /// ahead with every entry.
    own_ms: u64,
    at: u64,
}

impl LedgerClock {
    /// Creates the ledger clock of node `me`. Only the clocks of `voters`, which must be sorted,
    /// are counted.
    pub fn new(me: u64, voters: Vec<u64>) -> Self {
        Self { me, voters, readings: BTreeMap::new(), applied_ms: 0, anchor: None }
    }

    /// Replaces the set of voting coordinators whose clocks determine ledger time.
    pub fn set_voters(&mut self, voters: impl Iterator<Item = u64>) {
        self.voters.clear();
        self.voters.extend(voters);
        let voters = &self.voters;
        self.readings.retain(|node, _| voters.binary_search(node).is_ok());
    }

    /// Records a clock reading from a peer or from this node. Readings from non-voters are ignored.
    pub fn record_reading(&mut self, node: u64, clock_ms: u64, now: u64) {
        if self.voters.binary_search(&node).is_err() {
            return;
        }
        self.readings.insert(
            node,
            Reading { offset_ms: i128::from(clock_ms) - i128::from(now), read_at: now },
        );
    }

    /// Records the timestamp of an applied entry, which is a lower bound on ledger time.
    pub fn applied(&mut self, stamp_ms: u64) {
        self.applied_ms = self.applied_ms.max(stamp_ms);
    }

    /// Advances the clock, and should be called often. `wall_ms` is the local wall clock and `now`
    /// is the local monotonic clock.
    pub fn tick(&mut self, wall_ms: u64, now: u64) {
        self.record_reading(self.me, wall_ms, now);
        self.readings.retain(|_, reading| now.saturating_sub(reading.read_at) <= READING_TTL_MS);
        let Some(median) = self.median(now) else { return };
        let majority = self.readings.len() > self.voters.len() / 2;
        let advance = |from_ms: u64, at: u64| {
            let elapsed = now.saturating_sub(at);
            let [minimum, limit] = [elapsed.div_ceil(RATE_MAX), elapsed.saturating_mul(RATE_MAX)];
            match majority {
                true => {
                    median.clamp(from_ms.saturating_add(minimum), from_ms.saturating_add(limit))
                }
                // Without a majority of readings the median is unreliable, so time advances by the
                // monotonic clock alone.
                false => from_ms.saturating_add(elapsed),
            }
        };
        let (ledger_ms, own_ms) = match self.anchor {
            None if !majority => return,
            None => (median, median),
            Some(Anchor { ledger_ms, own_ms, at }) => (advance(ledger_ms, at), advance(own_ms, at)),
        };
        // The log is further ahead only if the clocks have been set back, and it must then still advance.
        let own_ms = own_ms.max(self.applied_ms.saturating_sub(LEAD_MS_MAX));
        self.anchor = Some(Anchor { ledger_ms: ledger_ms.max(self.applied_ms), own_ms, at: now });
    }

    /// Returns the latest timestamp that this coordinator accepts from a leader that it does not trust.
    pub(crate) fn latest_acceptable_ms(&self) -> Option<u64> {
        self.anchor.map(|anchor| anchor.own_ms.saturating_add(LEAD_MS_MAX))
    }

    /// Returns the timestamp for an entry proposed now, or `None` until a majority's clocks have
    /// been heard.
    pub fn stamp(&self) -> Option<u64> {
        self.anchor.map(|anchor| anchor.ledger_ms.max(self.applied_ms))
    }

    /// Returns how many milliseconds ledger time is ahead of the local wall clock, if the skew is
    /// large enough to warn about.
    pub(crate) fn excessive_skew(&self, wall_ms: u64) -> Option<i64> {
        let ledger_ms = self.stamp()?;
        let ahead = i64::try_from(ledger_ms.abs_diff(wall_ms)).unwrap_or(i64::MAX);
        (ledger_ms.abs_diff(wall_ms) > SKEW_MS_MAX).then_some(if ledger_ms > wall_ms {
            ahead
        } else {
            -ahead
        })
    }

    /// Returns the lower median of the clocks. The slower clock wins a tie because a delay is
    /// harmless, whereas early expiry is not.
    fn median(&self, now: u64) -> Option<u64> {
        let counts = |node: &u64| *node == self.me || !planted(Plant::OwnClockOnly);
        let counted = self.readings.iter().filter(|(node, _)| counts(node));
        let mut offsets: Vec<i128> = counted.map(|(_, reading)| reading.offset_ms).collect();
        offsets.sort_unstable();
        let middle = offsets.get(offsets.len().checked_sub(1)? / 2)?;
        u64::try_from(middle.saturating_add(i128::from(now)).max(0)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    /// Returns the clock of node 1 of three, with all wall clocks showing `wall` at monotonic
    /// time 0.
    fn agreed(wall: u64) -> LedgerClock {
        let mut clock = LedgerClock::new(1, vec![1, 2, 3]);
        clock.record_reading(2, wall, 0);
        clock.record_reading(3, wall, 0);
        clock.tick(wall, 0);
        clock
    }

    #[test]
    fn follows_the_median_at_its_rate() {
        let mut clock = agreed(1_000_000);
        assert_eq!(clock.stamp(), Some(1_000_000));
        clock.tick(1_000_050, 50);
        assert_eq!(clock.stamp(), Some(1_000_050));
    }

    #[test]
    fn needs_a_majority_for_its_first_reading() {
        let mut clock = LedgerClock::new(1, vec![1, 2, 3]);
        clock.tick(1_000, 0);
        assert_eq!(clock.stamp(), None);
        clock.record_reading(2, 1_010, 10);
        clock.tick(1_010, 10);
        assert_eq!(clock.stamp(), Some(1_010));
    }

    #[test]
    fn a_clock_that_jumps_a_day_moves_nothing() {
        let mut clock = agreed(1_000_000);
        clock.tick(1_000_100 + DAY, 100);
        assert_eq!(clock.stamp(), Some(1_000_100));
        clock.tick(1_000_200 - 1_000_000, 200);
        assert_eq!(clock.stamp(), Some(1_000_200));
    }

    #[test]
    fn a_majority_that_jumps_is_followed_at_twice_the_rate() {
        let mut clock = agreed(1_000_000);
        clock.record_reading(2, 1_000_100 + DAY, 100);
        clock.record_reading(3, 1_000_100 + DAY, 100);
        clock.tick(1_000_100, 100);
        assert_eq!(clock.stamp(), Some(1_000_200));
        clock.tick(1_000_150, 150);
        assert_eq!(clock.stamp(), Some(1_000_300));
    }

    #[test]
    fn a_majority_that_is_set_back_is_waited_for_at_half_the_rate() {
        let mut clock = agreed(1_000_000);
        clock.record_reading(2, 5, 100);
        clock.record_reading(3, 5, 100);
        clock.tick(5, 100);
        assert_eq!(clock.stamp(), Some(1_000_050));
        clock.applied(2_000_000);
        assert_eq!(clock.stamp(), Some(2_000_000));
        clock.tick(5, 200);
        clock.tick(5, 300);
        assert_eq!(clock.stamp(), Some(2_000_050), "ledger time never goes backwards");
    }

    #[test]
    fn ledger_time_jumps_over_a_suspension() {
        let night = 8 * 3_600_000;
        let mut clock = agreed(1_000_000);
        clock.tick(1_000_100, 100);
        // After waking from suspension, the coordinator has only its own clock reading.
        clock.tick(1_000_200 + night, 200 + night);
        assert_eq!(clock.stamp(), Some(1_000_200 + night));
        clock.record_reading(2, 1_000_300 + night, 300 + night);
        clock.record_reading(3, 1_000_300 + night, 300 + night);
        clock.tick(1_000_300 + night, 300 + night);
        assert_eq!(
            clock.stamp(),
            Some(1_000_300 + night),
            "ledger time runs at the normal rate again"
        );
    }

    #[test]
    fn a_steady_clock_counts_what_a_machine_slept() {
        assert_eq!(monotonic_ms(7, 30), 37);
        let clock = MonotonicClock::start();
        assert!(clock.now_ms() < 60_000 && clock.now_ms() <= clock.now_ms());
    }

    #[test]
    fn the_slower_of_two_clocks_counts() {
        let mut clock = LedgerClock::new(1, vec![1, 2, 3]);
        clock.record_reading(2, 500, 0);
        clock.tick(900, 0);
        assert_eq!(clock.stamp(), Some(500));
    }

    #[test]
    fn a_cluster_that_was_off_leaps_once() {
        let mut clock = LedgerClock::new(1, vec![1, 2, 3]);
        clock.applied(1_000_000);
        clock.record_reading(2, 1_000_000 + DAY, 0);
        clock.tick(1_000_000 + DAY, 0);
        assert_eq!(clock.stamp(), Some(1_000_000 + DAY));
    }

    #[test]
    fn only_voters_count_and_they_may_change() {
        let mut clock = agreed(1_000_000);
        clock.record_reading(4, 1_000_000 + DAY, 100);
        clock.tick(1_000_100, 100);
        assert_eq!(clock.stamp(), Some(1_000_100), "a learner's clock moves nothing");
        clock.set_voters([1, 4].into_iter());
        clock.record_reading(4, 1_000_000, 200);
        clock.tick(1_000_200, 200);
        assert_eq!(clock.stamp(), Some(1_000_150), "the slower of the two voters' clocks counts");
    }

    #[test]
    fn a_learner_does_not_believe_its_own_clock() {
        // The non-voting coordinator (learner) knows only of a cluster membership with a single
        // voter.
        let mut clock = LedgerClock::new(4, vec![1]);
        clock.tick(1_000_000 + DAY, 0);
        assert_eq!(clock.stamp(), None);
        clock.record_reading(1, 1_000_100, 100);
        clock.tick(1_000_100 + DAY, 100);
        clock.set_voters([1, 2, 4].into_iter());
        clock.record_reading(2, 1_000_200, 200);
        clock.tick(1_000_200 + DAY, 200);
        assert_eq!(clock.stamp(), Some(1_000_200));
    }

    #[test]
    fn readings_of_silent_coordinators_expire() {
        let mut clock = agreed(1_000_000);
        clock.record_reading(2, 1_000_000 + DAY, 0);
        clock.record_reading(3, 1_000_000 + DAY, 0);
        let later = READING_TTL_MS + 1;
        clock.tick(1_000_000 + later, later);
        assert_eq!(clock.stamp(), Some(1_000_000 + later));
    }

    #[test]
    fn a_lone_wall_clock_is_not_trusted() {
        let mut clock = agreed(1_000_000);
        let later = READING_TTL_MS + 1;
        clock.tick(1_000_000 + later + DAY, later);
        assert_eq!(
            clock.stamp(),
            Some(1_000_000 + later),
            "its own clock jumped while nobody was heard"
        );
        clock.record_reading(2, 1_000_100 + later, later + 100);
        clock.tick(1_000_100 + later + DAY, later + 100);
        assert_eq!(clock.stamp(), Some(1_000_100 + later));
    }
}
