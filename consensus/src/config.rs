//! A node's static configuration, and the limits that all nodes of a cluster share.

use crate::error::Error;

/// Longest entry that can be proposed, in bytes. With the megabyte of other entries that may travel
/// with it, a message stays under the 4 MiB that gRPC stacks accept by default.
pub const ENTRY_BYTES_MAX: usize = 2 << 20;

/// Entries are packed into one append message up to this many bytes (a larger entry travels alone).
/// Small values make a follower that lags catch up in thousands of round trips.
pub(crate) const APPEND_BYTES_MAX: u64 = 1 << 20;
/// Committed entries returned by one cycle, in bytes; one entry is always returned.
pub(crate) const COMMITTED_BYTES_PER_CYCLE: u64 = 4 << 20;
/// The maximum bytes of appends that a node buffers in memory while they wait for its disk. Further
/// appends are dropped like lost packets, and the leader resends them.
pub(crate) const UNWRITTEN_BYTES_MAX: usize = 64 << 20;
/// The maximum bytes of delivered but unapplied entries. Above this limit, delivery pauses and a
/// leader refuses proposals (backpressure).
pub(crate) const APPLY_BACKLOG_BYTES_MAX: usize = 64 << 20;
/// The maximum length of the application-defined reference to a snapshot's data, in bytes.
pub const SNAPSHOT_DATA_BYTES_MAX: usize = 1 << 10;
/// The maximum size of the context attached to a membership change, in bytes.
pub(crate) const MEMBERS_CONTEXT_BYTES_MAX: usize = 64 << 10;

/// The maximum election timeout in ticks. A larger value suggests that the caller confused the
/// units of time.
const TICKS_MAX: usize = 10_000;

/// Configuration of one [`crate::Node`]. Times are in ticks; the caller decides how long a tick is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    /// This node's id: not 0, and never used by another disk of the cluster, past or present.
    pub id: u64,
    /// Ticks without a leader before an election; the actual wait is drawn from
    /// `[election_ticks, 2 * election_ticks)`.
    /// Few ticks mean few values to draw from, and votes split more often.
    pub election_ticks: usize,
    /// Ticks between a leader's heartbeats; at least 1 and less than `election_ticks`.
    pub heartbeat_ticks: usize,
    /// Seed of the election jitter. Equal seeds on several nodes are fine: the id is mixed in.
    pub seed: u64,
    /// The maximum bytes of uncommitted proposals on a leader, at least 1 MiB. Further proposals
    /// fail with [`crate::ProposeError::Busy`].
    pub max_uncommitted_bytes: u64,
    /// The maximum number of Raft append messages in flight to one follower.
    pub max_inflight_messages: usize,
}

impl NodeConfig {
    /// Returns the defaults: an election timeout of 10 to 19 ticks, a heartbeat every 2 ticks, 16
    /// MiB of uncommitted entries and 64 messages in flight. The last limit is low because
    /// heartbeats to a follower queue behind its in-flight appends.
    pub fn new(id: u64, seed: u64) -> Self {
        Self {
            id,
            election_ticks: 10,
            heartbeat_ticks: 2,
            seed,
            max_uncommitted_bytes: 16 << 20,
            max_inflight_messages: 64,
        }
    }

    /// Converts to a validated raft-rs configuration. `applied` is the index up to which raft-rs
    /// must not deliver entries.
    pub(crate) fn to_raft(&self, applied: u64) -> Result<raft::Config, Error> {
        if self.election_ticks > TICKS_MAX {
            return Err(Error::Config(format!("election_ticks must be at most {TICKS_MAX}")));
        }
        let config = raft::Config {
            id: self.id,
            election_tick: self.election_ticks,
            heartbeat_tick: self.heartbeat_ticks,
            applied,
            max_size_per_msg: APPEND_BYTES_MAX,
            max_inflight_msgs: self.max_inflight_messages,
            // A leader that loses contact with a quorum steps down instead of serving a minority,
            // and a node that returns from a partition cannot depose a healthy leader.
            check_quorum: true,
            pre_vote: true,
            // Reads use Raft's ReadIndex protocol, because lease-based reads would depend on
            // clocks.
            read_only_option: raft::ReadOnlyOption::Safe,
            // raft-rs merges appends without an upper bound on the message; the measured gain is
            // not worth messages of a hundred megabytes to a follower that lags.
            batch_append: false,
            max_uncommitted_size: self.max_uncommitted_bytes,
            max_committed_size_per_ready: COMMITTED_BYTES_PER_CYCLE,
            ..raft::Config::default()
        };
        config.validate().map_err(|error| Error::Config(error.to_string()))?;
        Ok(config)
    }
}

/// Returns the election timeout in ticks for a node in a given term and role. The function is pure,
/// so that equal inputs give equal elections. raft-rs picks a random timeout at every change of
/// term or role, and the node overwrites it with this value after every call.
///
/// The term is part of the hash, so two nodes whose timeouts collide in one term get new ones in
/// the next.
pub(crate) fn election_timeout(config: &NodeConfig, term: u64, role: u64) -> usize {
    let mut hash = config.seed;
    for word in [config.id, term, role] {
        hash = mix(hash ^ word);
    }
    config.election_ticks + (hash % config.election_ticks as u64) as usize
}

/// The finaliser of SplitMix64 (Steele, Lea and Flood, "Fast splittable pseudorandom number
/// generators", 2014).
fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_stay_in_range_and_differ_between_nodes_and_terms() {
        let mut seen = std::collections::BTreeSet::new();
        for id in 1..=5 {
            for term in 0..200 {
                let timeout = election_timeout(&NodeConfig::new(id, 7), term, 0);
                assert!((10..20).contains(&timeout));
                seen.insert(timeout);
            }
        }
        assert_eq!(seen.len(), 10, "every value of the range is drawn");
    }

    #[test]
    fn an_invalid_config_is_refused() {
        for config in [
            NodeConfig::new(0, 1),
            NodeConfig { heartbeat_ticks: 0, ..NodeConfig::new(1, 1) },
            NodeConfig { election_ticks: 2, ..NodeConfig::new(1, 1) },
            NodeConfig { election_ticks: usize::MAX / 4, ..NodeConfig::new(1, 1) },
            NodeConfig { max_uncommitted_bytes: 1, ..NodeConfig::new(1, 1) },
            NodeConfig { max_inflight_messages: 0, ..NodeConfig::new(1, 1) },
        ] {
            assert!(matches!(config.to_raft(0), Err(Error::Config(_))), "{config:?}");
        }
    }
}
