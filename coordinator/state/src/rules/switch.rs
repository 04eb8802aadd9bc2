//! The rules version in effect, and the switch from a previous version.

use super::{FIRST, NEWEST};
use crate::{
    budgets::recount,
    decode,
    disputes::escrow,
    ids::{Hash, JobId},
    money::Money,
    records::queue,
    rows::time::Beacon,
    state::State,
};

impl State {
    /// Returns the version of the state machine's rules that is in effect.
    pub fn rules_version(&self) -> u32 {
        self.head.rules_version()
    }

    /// Returns whether a previous version's rules are in effect. The state is then only a standby
    /// coordinator's partial view ([`crate::snapshot::Loader::of_former`]), and must not be used to
    /// answer requests.
    pub fn is_former(&self) -> bool {
        self.head.rules_version() < FIRST
    }

    /// Updates the values that a standby coordinator needs to follow the cluster: the last entry's
    /// index and time, the latest beacon round, and the minted and burned totals.
    pub fn follow(
        &mut self,
        index: u64,
        now_ms: u64,
        (number, r): (u64, Hash),
        (minted, burned): (Money, Money),
    ) {
        self.head.begin_entry(index);
        self.head.set_time(now_ms);
        self.head.follow_money(minted, burned);
        self.beats.set(Beacon { number, r });
    }

    /// Switches from the previous rules to this build's, before the entry at `index` is applied.
    pub fn begin_rules(&mut self, index: u64) {
        self.head.switch_rules(NEWEST, index);
        escrow::adopt_earlier_games(self);
        queue::adopt(self);
        recount::adopt(self);
        self.accounting.begin(self.now_ms());
    }

    /// Makes votes decide all disagreements in the jobs that are open. The module of rules version
    /// 6 does this when it takes over from version 5, and such jobs can still be open under these
    /// rules. Tests call this function to reach that state.
    pub fn keep_votes_in_open_jobs(&mut self) {
        let trainings = self.jobs().filter(|row| !row.state.closed()).map(|row| row.id);
        let arrays = self.arrays.rows().iter().map(|(job, _)| *job);
        let is_open = |job: &JobId| {
            self.verification(*job).is_some_and(|row| {
                row.open > 0
                    || self.unsampled_reports(*job) > 0
                    || self.array(*job).is_some_and(|of| !of.state.closed())
            })
        };
        for job in trainings.chain(arrays.filter(is_open)).collect::<Vec<_>>() {
            self.disputes.keep_votes(job);
        }
    }

    /// Returns an error message if the rules in effect are newer than `newest`, the latest version
    /// that a coordinator supports.
    pub fn unsupported_rules(&self, newest: u32) -> Option<String> {
        let version = self.head.rules_version();
        (version > newest).then(|| {
            format!(
                "rules version {version} is in effect since log entry {}, this coordinator \
                 applies version {newest} at most: install a newer build and start again",
                self.head.rules_since()
            )
        })
    }
}

/// Returns the rules version that a log entry declares, or `None` for an empty or invalid entry.
pub fn of_entry(entry: &[u8]) -> Option<u32> {
    if entry.is_empty() { None } else { decode::rules_version(entry) }
}
