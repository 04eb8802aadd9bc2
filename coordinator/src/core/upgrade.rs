//! Decides when a coordinator whose release is newer than the rules in effect may become leader:
//! only once no other coordinator runs the old rules. The leader then proposes the entry that ends
//! them (`state_machine.rs`).

use matrixai_state::rules;
use std::collections::BTreeMap;

/// The silence, in milliseconds, after which a coordinator is assumed to have stopped for an
/// upgrade or failed. It is longer than three status intervals but short enough not to delay
/// clients noticeably.
const SILENT_MS: u64 = 1_000;
/// The delay before the entry that ends the old rules is proposed again, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// The versions of the state machine's rules that the other coordinators support.
#[derive(Debug, Default)]
pub(super) struct Upgrade {
    /// The version of the state machine's rules that each other coordinator supports, and the time
    /// of its last status message.
    others: BTreeMap<u64, (u32, u64)>,
    /// The time at which this node started waiting for peers' statuses.
    since: Option<u64>,
    proposed_at: Option<u64>,
}

impl Upgrade {
    /// Records the version of the state machine's rules that another coordinator reported.
    pub(super) fn record_version(&mut self, from: u64, rules: u32, now: u64) {
        self.others.insert(from, (rules, now));
    }

    /// Whether none of these coordinators is known to still run the old rules.
    pub(super) fn is_ready(&mut self, others: impl Iterator<Item = u64>, now: u64) -> bool {
        let since = *self.since.get_or_insert(now);
        others.into_iter().all(|id| {
            let (rules, at) = self.others.get(&id).copied().unwrap_or((0, since));
            rules >= rules::FIRST || now.saturating_sub(at) >= SILENT_MS
        })
    }

    /// Whether the entry that ends the old rules should be proposed now.
    pub(super) fn should_propose(&mut self, now: u64) -> bool {
        let due = self.proposed_at.is_none_or(|at| now.saturating_sub(at) >= RETRY_MS);
        if due {
            self.proposed_at = Some(now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_node_leads_while_a_peer_runs_an_old_release() {
        let mut upgrade = Upgrade::default();
        assert!(!upgrade.is_ready([2, 3].into_iter(), 0), "nobody was heard yet");
        upgrade.record_version(2, rules::NEWEST, 100);
        upgrade.record_version(3, 0, 100);
        assert!(!upgrade.is_ready([2, 3].into_iter(), 100 + SILENT_MS - 1));
        assert!(upgrade.is_ready([2, 3].into_iter(), 100 + SILENT_MS), "the old one has stopped");
        upgrade.record_version(3, rules::NEWEST, 5_000);
        assert!(upgrade.is_ready([2, 3].into_iter(), 5_000), "its program was replaced");
    }
}
