//! Decides which voters may not lead. Times are in ticks, of which a coordinator has 33 per second.
//!
//! Distrust only moves the leadership, so a false suspicion costs an election and nothing else.

use super::messages::Committee;
use std::collections::{BTreeMap, VecDeque};

/// The time for which a voter is distrusted, which is ten minutes.
const DISTRUST_TICKS: u64 = 20_000;
/// The time for which a node complains about a voter that it has begun to distrust. A dishonest voter
/// may send its own complaint to only some nodes, and the others then follow those.
const ECHO_TICKS: u64 = 50;
/// The time for which a complaint counts unless it is repeated.
const COMPLAINT_TICKS: u64 = 40;
/// All distrust ends after this long without a leader, because a distrusted voter may have the only log
/// that can win an election.
const LEADERLESS_TICKS: u64 = 100;
/// The number of terms in which a candidate gets this node's pre-vote while nothing is certified. A
/// candidate that wins and never leads could otherwise reset the election timers for ever.
const ATTEMPTS_MAX: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct Suspicion {
    /// The time since this node was opened.
    pub(crate) now: u64,
    /// The distrusted voters, each with the time at which that began, oldest first.
    distrusted: VecDeque<(u64, u64)>,
    /// The voter that each member accuses, and the time of that complaint.
    complaints: BTreeMap<u64, (u64, u64)>,
    /// The leader that the caller accuses.
    pub(crate) accused: Option<u64>,
    /// The last term in which each candidate got a pre-vote, and the number of such terms.
    attempts: BTreeMap<u64, (u64, u32)>,
    led_at: u64,
}

impl Suspicion {
    pub(crate) fn tick(&mut self, has_leader: bool) {
        self.now += 1;
        if has_leader {
            self.led_at = self.now;
        } else if self.now - self.led_at >= LEADERLESS_TICKS {
            (self.led_at, self.distrusted, self.attempts) =
                (self.now, VecDeque::new(), BTreeMap::new());
        }
        let now = self.now;
        self.distrusted.retain(|(_, since)| now - since < DISTRUST_TICKS);
        self.complaints.retain(|_, (_, at)| now - *at < COMPLAINT_TICKS);
    }

    pub(crate) fn distrusts(&self, voter: u64) -> bool {
        self.distrusted.iter().any(|(of, _)| *of == voter)
    }

    /// Distrusts a voter, and returns whether that is new. At most f voters are distrusted, so that an
    /// overloaded cluster cannot run out of candidates.
    pub(crate) fn distrust(&mut self, voter: u64, committee: &Committee) -> bool {
        if self.distrusts(voter) {
            return false;
        }
        self.distrusted.push_back((voter, self.now));
        let excess = self.distrusted.len().saturating_sub(committee.tolerates as usize);
        self.distrusted.drain(..excess);
        true
    }

    /// Returns the voter about which this node complains.
    pub(crate) fn complaint(&self) -> Option<u64> {
        let recent = self.distrusted.back().filter(|(_, since)| self.now - since < ECHO_TICKS);
        self.accused.or(recent.map(|(voter, _)| *voter))
    }

    /// Records a member's complaint, and returns whether an honest member is among those that share it.
    pub(crate) fn record_complaint(
        &mut self,
        by: u64,
        accused: u64,
        committee: &Committee,
    ) -> bool {
        self.complaints.insert(by, (accused, self.now));
        let accuses =
            |voter: &&u64| self.complaints.get(voter).is_some_and(|(of, _)| *of == accused);
        committee.voters.keys().filter(accuses).count() >= committee.one_honest()
    }

    /// Records a pre-vote for a candidate, and returns whether it has had too many.
    pub(crate) fn record_pre_vote(&mut self, candidate: u64, term: u64) -> bool {
        let (last, count) = self.attempts.entry(candidate).or_default();
        *count += u32::from(std::mem::replace(last, term) != term);
        *count > ATTEMPTS_MAX
    }

    pub(crate) fn record_progress(&mut self) {
        self.attempts.clear();
    }
}
