//! Simulates membership changes: the administrators' operations, new coordinators that join, and
//! removed ones that must stop.

use super::{Event, Host, OPERATE_EVERY_US, World};
use crate::sim::{
    checks::{CheckResult, ensure},
    process::Identity,
};
use matrixai_coordinator::core::PeerAddress;
use matrixai_state::{
    State,
    ids::NodeId,
    nodes::{NodeMembership, NodeRow},
};
use std::collections::BTreeSet;

impl World {
    /// Performs an operation on the cluster's membership, or transfers the leadership.
    pub(super) fn operate(&mut self) -> CheckResult {
        if self.healing {
            return Ok(());
        }
        let pause = self.rng.between(OPERATE_EVERY_US / 2, OPERATE_EVERY_US * 3 / 2);
        self.after(pause, Event::Operate);
        if self.rng.one_in(4) {
            self.transfer();
            return Ok(());
        }
        let gone = |node: &u64| self.hosts[*node as usize - 1].gone || self.is_stranded(*node);
        let gone: Vec<u64> = self.nodes().into_iter().filter(gone).collect();
        let request = self.users.operate(&self.newest, &gone);
        self.schedule_request(request, 0);
        Ok(())
    }

    fn transfer(&mut self) {
        let others = self.present();
        // Prefer the newest node half of the time, so that new members are tested as leaders.
        let newest = others.last().copied().filter(|_| self.rng.one_in(2));
        let to = newest.unwrap_or_else(|| *self.rng.pick(&others));
        self.transfer_to(to);
    }

    /// Transfers the leadership to the voter that a returning node is least likely to know.
    pub(super) fn transfer_to_newest_voter(&mut self) {
        if let Some(newest) = self.newest.voters().map(|row| row.id.0).max() {
            self.transfer_to(newest);
        }
    }

    fn transfer_to(&mut self, to: u64) {
        let Some(leader) = self.leader() else { return };
        let started =
            self.host(leader).process.as_mut().is_some_and(|process| process.transfer_leader(to));
        if started {
            self.coverage.point("the leader's office is handed over");
        }
    }

    /// Returns the peer list that a node gives to others, which contains all current coordinators
    /// and removed ones that are still Raft members.
    fn peer_list(&self, node: u64, state: &State) -> Vec<PeerAddress> {
        let members =
            self.hosts[node as usize - 1].process.as_ref().map(|process| process.members());
        let needed = |row: &NodeRow| members.is_some_and(|members| members.contains(row.id.0));
        let there =
            state.nodes().filter(|row| row.status != NodeMembership::Removed || needed(row));
        there
            .map(|row| PeerAddress { id: row.id.0, key: row.key, grpc: row.grpc.clone() })
            .collect()
    }

    /// Creates hosts for the coordinators that were added in a node's new state.
    pub(super) fn add_new_hosts(&mut self, state: &State, node: u64) {
        while let Some(row) = state.node(NodeId(self.hosts.len() as u64 + 1)) {
            let id = row.id.0;
            let seed = self.users.node_seed(&row.key);
            let first = &self.hosts[0].identity;
            let (genesis, voters) = (first.genesis.clone(), first.voters.clone());
            let peers =
                self.peer_list(node, state).into_iter().filter(|other| other.id != id).collect();
            let identity = Identity {
                id,
                key_seed: seed.unwrap_or_default(),
                genesis,
                voters,
                initial_peers: peers,
            };
            let mut host = Host::new(identity, &self.directory, &mut self.rng);
            host.gone = seed.is_none();
            self.hosts.push(host);
            self.coverage.point("a coordinator was added");
            self.after(1_000_000, Event::Restart { node: id });
            self.after(2_000_000, Event::Segments { node: id });
        }
    }

    /// Returns whether the cluster would keep a quorum if this node were lost permanently. This
    /// requires that no voter is gone and no membership change is in progress.
    pub(super) fn can_spare(&mut self, node: u64) -> bool {
        let Some(leader) = self.leader() else { return false };
        let Some(process) = &self.host(leader).process else { return false };
        let members = process.members().clone();
        let wanted: Vec<u64> = self.newest.voters().map(|row| row.id.0).collect();
        let settled = !members.is_joint() && members.voters().eq(wanted.iter().copied());
        let whole = wanted.iter().all(|id| {
            let host = &self.hosts[*id as usize - 1];
            !host.gone && !host.flipped && !self.is_stranded(*id)
        });
        // A non-voter may be about to be promoted, in which case the others must still form a
        // majority of the larger set.
        let fewest = if wanted.contains(&node) { 3 } else { 2 };
        settled && whole && wanted.len() >= fewest
    }

    /// Destroys a node's disk permanently, if the cluster can spare the node.
    pub(super) fn lose_disk(&mut self, node: u64) -> bool {
        if !self.can_spare(node) {
            return false;
        }
        self.crash(node, true);
        self.host(node).gone = true;
        true
    }

    /// Returns whether the administrators have removed a node from the cluster.
    pub(super) fn is_removed(&self, node: u64) -> bool {
        self.newest
            .node(NodeId(node))
            .is_some_and(|row: &NodeRow| row.status == NodeMembership::Removed)
    }

    /// Returns whether a running node has no way to learn the current membership. This happens if
    /// every voter it knew was replaced during its outage, or the remaining ones were offline just
    /// as long.
    fn is_stranded(&self, node: u64) -> bool {
        let process = |id: u64| self.hosts[id as usize - 1].process.as_ref();
        let admits =
            |id: u64, other: u64| process(id).is_none_or(|process| process.admits(other).is_ok());
        let voters = self.newest.voters().map(|row| row.id.0);
        let voters: Vec<u64> = voters.filter(|id| !self.hosts[*id as usize - 1].gone).collect();
        // Membership spreads from the nodes that know all voters to every node that accepts their
        // messages.
        let knows_all = |id: &u64| voters.iter().all(|other| id == other || admits(*id, *other));
        let mut known: BTreeSet<u64> = voters.iter().copied().filter(knows_all).collect();
        if process(node).is_none() || known.is_empty() {
            return false;
        }
        let hears = |id: u64, known: &BTreeSet<u64>| known.iter().any(|other| admits(id, *other));
        while let Some(next) = voters.iter().find(|id| !known.contains(id) && hears(**id, &known)) {
            known.insert(*next);
        }
        !known.contains(&node) && !hears(node, &known)
    }

    /// If the recovered cluster has no leader, restarts each node that rejects a voter as unknown,
    /// giving it the current peer list.
    pub(super) fn introduce(&mut self) -> CheckResult {
        if self.leader().is_some() {
            return Ok(());
        }
        let knows = |node: &u64| {
            self.hosts[*node as usize - 1].process.as_ref().map(|process| process.state().index())
        };
        let Some(newest) = self.running().into_iter().max_by_key(knows) else { return Ok(()) };
        let all = self.peer_list(newest, &self.newest);
        for node in self.running() {
            let Some(process) = &self.host(node).process else { continue };
            if all.iter().all(|other| process.admits(other.id).is_ok()) {
                continue;
            }
            let peers = all.iter().filter(|other| other.id != node).cloned().collect();
            self.host(node).identity.initial_peers = peers;
            self.coverage.point("a coordinator was introduced by its operator");
            self.crash(node, false);
            self.after(1_000_000, Event::Restart { node });
        }
        Ok(())
    }

    /// Returns the running cluster members, whose states must have converged by the end of the
    /// simulation.
    pub(super) fn members(&self) -> Vec<u64> {
        let takes_part = |node: &u64| !self.is_removed(*node) && !self.is_stranded(*node);
        self.running().into_iter().filter(takes_part).collect()
    }

    /// Checks that a quorum of Raft voters is running after recovery. Those voters can differ from
    /// the state's while a departing one is still needed.
    pub(super) fn quorum_runs(&self) -> CheckResult {
        let living = self.running();
        let leads = |id: &u64| {
            self.hosts[*id as usize - 1].process.as_ref().filter(|process| process.is_leader())
        };
        let leader = living.iter().find_map(leads);
        let voters: Vec<u64> =
            leader.map_or_else(Vec::new, |leader| leader.members().voters().collect());
        let run = voters.iter().filter(|id| living.contains(id) && !self.is_stranded(**id)).count();
        ensure("convergence", run * 2 > voters.len(), || {
            format!("after healing {run} of the voters {voters:?} run")
        })
    }
}
