//! Reconciles the Raft membership with the membership that the administrators have set in the
//! state. The leader proposes one change at a time until the two agree. A node joins as a learner,
//! and becomes a voter once the administrators promote it and it has caught up. A leader that is to
//! be removed first transfers leadership.
//!
//! A member that was offline while others joined does not know them and refuses them as leaders. A
//! leader that is refused as unknown therefore transfers leadership to a voter that the member
//! knows, from whose log the member learns the new membership
//! (`docs/decisions/0005-membership.md`).
//!
//! A member is removed only if a majority of the remaining voters is responsive, and unresponsive
//! members are removed first. A member is not removed while it is the only one that some remaining
//! member would accept as leader.
//!
//! A removed node does not stop as soon as it reads its removal from its own log, because the
//! others may not know that the removal is committed and may need its vote if the leader fails. It
//! stops when a majority refuses it as removed, which shows that they have applied the removal and
//! can elect a leader even after a power failure. If most of the peers that it knows are gone, one
//! refusal is enough after a minute.

use super::{PeerAddress, PeerRefusal};
use crate::plants::{Plant, planted};
use matrixai_consensus::{MemberChange, Members, Progress};
use matrixai_state::{
    State,
    ids::NodeId,
    nodes::{NodeMembership, NodeRow},
};
use std::collections::BTreeMap;

/// The maximum number of committed entries that a learner may lack when it is promoted. The quorum
/// depends on it from then on, so it must be able to catch up quickly.
const PROMOTE_LAG_MAX: u64 = 1_000;
/// The delay before a membership change that had no effect is retried.
const RETRY_MS: u64 = 1_000;

/// The time for which a refusal as unknown or as belonging to another era stays valid. A refused
/// link reconnects within a second.
const REFUSAL_TTL_MS: u64 = 3_000;
/// A process stops after peers have refused it as a duplicate for this long. The delay allows for a
/// just-killed predecessor whose connections are still open.
const DUPLICATE_STOP_MS: u64 = 5_000;
/// A gap this long between refusals as a duplicate restarts that timer.
const DUPLICATE_RESET_MS: u64 = 3_000;
/// A node that knows of its removal but is refused by too few peers stops this long after the first
/// refusal.
const REMOVED_STOP_MS: u64 = 60_000;
/// The minimum time in office before a leader transfers leadership to introduce itself to a member.
/// Two members with no known peer in common are introduced in turn, and each needs time to read the
/// log.
const INTRODUCE_AFTER_MS: u64 = 5_000;
/// The minimum time in office before a leader removes a member. Any member that does not know the
/// leader refuses it within a second.
const REMOVE_AFTER_MS: u64 = 2_000;

/// The leader's next action on the membership.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum MembershipStep {
    /// Propose this membership change.
    Change(MemberChange),
    /// Transfer leadership to this voter.
    Transfer(u64),
}

/// This node's knowledge of the Raft membership and of refusals by its peers.
#[derive(Debug)]
pub(super) struct Membership {
    me: u64,
    /// The Raft membership; `None` until the consensus node first reports it.
    members: Option<Members>,
    progress: Vec<Progress>,
    commit: u64,
    tried_at: Option<u64>,
    /// The peers that refused this node as removed, each with the time of its first refusal.
    refused_by: BTreeMap<u64, u64>,
    /// The peers that belong to another era (were restored from a different snapshot, or not at
    /// all), each with the time of its last refusal.
    other_era: BTreeMap<u64, u64>,
    /// The peers that see another process with this node's key, each with the times of its first
    /// and last refusal.
    duplicate_at: BTreeMap<u64, (u64, u64)>,
    /// The peers that refused this node as unknown, each with the highest node id that it knows and
    /// the time of its last refusal.
    unknown_to: BTreeMap<u64, (u64, u64)>,
    /// The peers that this node was given when it joined.
    introduced: Vec<PeerAddress>,
}

impl Membership {
    pub(super) fn new(me: u64, introduced: Vec<PeerAddress>) -> Self {
        Self {
            me,
            members: None,
            progress: Vec::new(),
            commit: 0,
            tried_at: None,
            refused_by: BTreeMap::new(),
            other_era: BTreeMap::new(),
            duplicate_at: BTreeMap::new(),
            unknown_to: BTreeMap::new(),
            introduced,
        }
    }

    /// Records the consensus node's membership and replication progress. `progress` is empty on a
    /// follower.
    pub(super) fn update(&mut self, members: Members, progress: Vec<Progress>, commit: u64) {
        if self.members.as_ref() != Some(&members) {
            self.tried_at = None;
        }
        self.members = Some(members);
        (self.progress, self.commit) = (progress, commit);
    }

    /// Records that another coordinator refused this node.
    pub(super) fn on_refused(&mut self, by: u64, reason: PeerRefusal, now: u64) {
        match reason {
            PeerRefusal::Removed => {
                self.refused_by.entry(by).or_insert(now);
            }
            PeerRefusal::OtherEra => {
                self.other_era.insert(by, now);
            }
            PeerRefusal::Duplicate => {
                let (since, last) = self.duplicate_at.get(&by).copied().unwrap_or((now, now));
                // A gap in the refusals means that the peer accepted this process in the meantime.
                let since = if now.saturating_sub(last) < DUPLICATE_RESET_MS { since } else { now };
                self.duplicate_at.insert(by, (since, now));
            }
            PeerRefusal::Unknown { highest_known } => {
                self.unknown_to.insert(by, (highest_known, now));
            }
        }
    }

    /// Returns the next action for a leader that has been in office for `led_ms`, if one is needed
    /// and no change is in progress.
    pub(super) fn next(&mut self, state: &State, led_ms: u64, now: u64) -> Option<MembershipStep> {
        self.unknown_to.retain(|_, (_, at)| now.saturating_sub(*at) < REFUSAL_TTL_MS);
        let members = self.members.as_ref().filter(|members| !members.is_joint())?;
        if self.tried_at.is_some_and(|at| now.saturating_sub(at) < RETRY_MS) {
            return None;
        }
        let step = self
            .join(state, members)
            .or_else(|| self.promote(state, members))
            .or_else(|| self.remove(state, members, led_ms))
            .or_else(|| self.introduce(state, members).filter(|_| led_ms >= INTRODUCE_AFTER_MS))?;
        self.tried_at = Some(now);
        Some(step)
    }

    /// Adds as learners the nodes that the administrators added and that Raft lacks.
    fn join(&self, state: &State, members: &Members) -> Option<MembershipStep> {
        let wanted =
            |row: &&NodeRow| row.status != NodeMembership::Removed && !members.contains(row.id.0);
        let learners: Vec<u64> = state.nodes().filter(wanted).map(|row| row.id.0).collect();
        (!learners.is_empty())
            .then(|| MembershipStep::Change(MemberChange { learners, ..MemberChange::default() }))
    }

    /// Promotes the learners that the administrators made voters and that have caught up.
    fn promote(&self, state: &State, members: &Members) -> Option<MembershipStep> {
        let ready = |id: u64| {
            members.is_learner(id)
                && self.progress.iter().any(|of| of.id == id && self.is_caught_up(of))
        };
        let voters: Vec<u64> = state.voters().map(|row| row.id.0).filter(|id| ready(*id)).collect();
        (!voters.is_empty())
            .then(|| MembershipStep::Change(MemberChange { voters, ..MemberChange::default() }))
    }

    /// Removes a member that the administrators removed. Members leave one at a time, so that the
    /// rest always form a working quorum.
    fn remove(&self, state: &State, members: &Members, led_ms: u64) -> Option<MembershipStep> {
        if led_ms < REMOVE_AFTER_MS {
            return None;
        }
        let leaving: Vec<u64> =
            members.ids().into_iter().filter(|id| is_removed(state, *id)).collect();
        let free = |id: u64| {
            id != self.me
                && self.has_quorum_without(id, members)
                && !self.is_last_known(id, state, members)
        };
        if let Some(other) =
            leaving.iter().filter(|id| free(**id)).min_by_key(|id| self.is_responsive(**id))
        {
            return Some(MembershipStep::Change(MemberChange {
                removed: vec![*other],
                ..MemberChange::default()
            }));
        }
        // The leader may hold office because a member knows no other voter, and that member needs
        // time to read the log.
        if !leaving.contains(&self.me) || led_ms < INTRODUCE_AFTER_MS {
            return None;
        }
        let eligible =
            |of: &&Progress| of.id != self.me && members.is_voter(of.id) && self.is_caught_up(of);
        self.progress
            .iter()
            .filter(eligible)
            .max_by_key(|of| of.matched)
            .map(|of| MembershipStep::Transfer(of.id))
    }

    /// Whether a majority of the remaining voters would be responsive after `id` is removed.
    fn has_quorum_without(&self, id: u64, members: &Members) -> bool {
        let stay: Vec<u64> = members.voters().filter(|of| *of != id).collect();
        stay.iter().filter(|id| self.is_responsive(**id)).count() > stay.len() / 2
    }

    /// Whether `id` is the only voter that could introduce this leader to a remaining member that
    /// does not know it. If so, leadership is transferred to `id` next.
    fn is_last_known(&self, id: u64, state: &State, members: &Members) -> bool {
        let introduces = |of: u64| of != self.me && members.is_voter(of) && self.is_responsive(of);
        let stay = self
            .unknown_to
            .iter()
            .filter(|(of, _)| members.contains(**of) && !is_removed(state, **of));
        introduces(id)
            && stay.filter(|(of, (highest_known, _))| **of != id && id <= *highest_known).any(
                |(_, (highest_known, _))| {
                    !members
                        .voters()
                        .any(|other| other != id && other <= *highest_known && introduces(other))
                },
            )
    }

    fn is_responsive(&self, id: u64) -> bool {
        id == self.me || self.progress.iter().any(|of| of.id == id && self.is_caught_up(of))
    }

    /// Transfers leadership to a voter known to a member that refuses this leader as unknown,
    /// preferring a voter that is not being removed. Node rows are never deleted and ids are
    /// sequential, so a member knows every voter up to its highest known id.
    fn introduce(&self, state: &State, members: &Members) -> Option<MembershipStep> {
        let stays = |id: u64| state.voters().any(|row| row.id.0 == id);
        let known = |highest_known: u64| {
            let eligible = |of: &&Progress| {
                of.id <= highest_known
                    && of.id != self.me
                    && members.is_voter(of.id)
                    && self.is_caught_up(of)
            };
            self.progress.iter().filter(eligible).max_by_key(|of| (stays(of.id), of.matched))
        };
        let refusing = self
            .unknown_to
            .iter()
            .filter(|(id, _)| members.contains(**id) && !planted(Plant::StrangerLeads));
        refusing
            .filter_map(|(_, (highest_known, _))| known(*highest_known))
            .next()
            .map(|of| MembershipStep::Transfer(of.id))
    }

    /// Whether a member is active and nearly caught up. A member that has never responded does not
    /// qualify, however short the log is.
    fn is_caught_up(&self, of: &Progress) -> bool {
        of.active && of.matched > 0 && of.matched.saturating_add(PROMOTE_LAG_MAX) >= self.commit
    }

    /// Returns the reason that this node must stop, if it has been removed, is a duplicate, or
    /// belongs to another era than the majority.
    pub(super) fn stop_reason(&self, state: &State, now: u64) -> Option<String> {
        let me = self.me;
        let others: Vec<u64> = state.voters().map(|row| row.id.0).filter(|id| *id != me).collect();
        // The current Raft voters are counted rather than the target voters, because during a
        // removal a minority's refusals could otherwise look like a majority's.
        let voters: Vec<u64> = self.voters(state).into_iter().filter(|id| *id != me).collect();
        let of_another_era = |id: &&u64| {
            self.other_era.get(id).is_some_and(|at| now.saturating_sub(*at) < REFUSAL_TTL_MS)
        };
        if voters.iter().filter(of_another_era).count() > voters.len() / 2 {
            return Some(format!(
                "this coordinator, node {me}, and a majority of the others were started from \
                 different snapshots. If this coordinator was restored while the others were \
                 running, it has lost entries that it acknowledged and must not return under its \
                 old node id. If the others were restored without it, restore it from the same \
                 file, or add it as a new node"
            ));
        }
        let for_long = |id: &&u64| {
            self.duplicate_at.get(id).is_some_and(|(since, last)| last - since >= DUPLICATE_STOP_MS)
        };
        if others.iter().filter(for_long).count() > others.len() / 2 {
            return Some(format!(
                "another process is running with the node key of this coordinator, node {me}, and \
                 the other coordinators accept that process. A copy of a data directory must \
                 never run alongside the original: stop the copy and start it with an empty \
                 directory and --join"
            ));
        }
        let refusal_count = voters.iter().filter(|id| self.refused_by.contains_key(*id)).count();
        let for_long = |since: &u64| now.saturating_sub(*since) >= REMOVED_STOP_MS;
        let alone = is_removed(state, me) && self.refused_by.values().any(for_long);
        (alone || refusal_count > voters.len() / 2).then(|| {
            format!(
                "this coordinator, node {me}, was removed from the cluster by its administrators, \
                 and its node id and key cannot be reused. To rejoin, start it with an empty data \
                 directory and --join, and ask the administrators to add it"
            )
        })
    }

    /// Returns the ids of the voters in ascending order. Raft's voters are used, because they still
    /// include a node whose removal is pending. The state's voters are used until the consensus
    /// node has reported.
    pub(super) fn voters(&self, state: &State) -> Vec<u64> {
        match &self.members {
            Some(members) => members.ids().into_iter().filter(|id| members.is_voter(*id)).collect(),
            None => state.voters().map(|row| row.id.0).collect(),
        }
    }

    /// Returns the peers to keep links to: the state's nodes that have not been removed, those
    /// still in the Raft membership, and those given at join time that the state does not contain
    /// yet.
    pub(super) fn links(&self, state: &State) -> Vec<PeerAddress> {
        let member = |id: u64| self.members.as_ref().is_some_and(|members| members.contains(id));
        let wanted = |row: &&NodeRow| row.status != NodeMembership::Removed || member(row.id.0);
        let known = state.nodes().filter(wanted).map(|row| PeerAddress {
            id: row.id.0,
            key: row.key,
            grpc: row.grpc.clone(),
        });
        let introduced = self
            .introduced
            .iter()
            .filter(|address| state.node(NodeId(address.id)).is_none())
            .cloned();
        known.chain(introduced).filter(|address| address.id != self.me).collect()
    }
}

/// Whether the administrators have removed a node.
fn is_removed(state: &State, id: u64) -> bool {
    state.node(NodeId(id)).is_some_and(|row| row.status == NodeMembership::Removed)
}
