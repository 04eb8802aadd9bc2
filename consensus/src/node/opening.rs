//! Node start-up, which checks that the caller's restored state is consistent with the log.

use std::collections::{BTreeMap, BTreeSet};

use raft::{RawNode, eraftpb::HardState};

use super::{Node, delivery::Delivery, durability::Durability, gate::Gate};
use crate::{
    config::NodeConfig,
    error::Error,
    gate::GateConfig,
    logging::raft_logger,
    members::Members,
    plants::{InjectedRaftBug, is_injected},
    reads::Reader,
    storage::{Batch, Boundary, Identity, LogStore, LogWriter, SnapshotMeta, Write},
};

/// Describes the state that the caller restored before opening the node: the state after entry
/// `index`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    /// The index of the last log entry that the application's restored state includes, or 0 for the
    /// initial state.
    pub index: u64,
    /// The Raft term of the last log entry that the restored state includes, or 0 for the initial
    /// state.
    pub term: u64,
    /// The cluster members as of the last log entry that the restored state includes.
    pub members: Members,
}

impl Start {
    /// Returns the starting point of a cluster bootstrapped with these voters. Every node without a
    /// snapshot starts here. A node that joins later learns of its own membership from the log.
    ///
    /// # Errors
    /// [`Error::Config`] for an invalid list of voters.
    pub fn genesis(voters: &[u64]) -> Result<Self, Error> {
        Ok(Self { index: 0, term: 0, members: Members::new(voters)? })
    }

    fn boundary(&self) -> Boundary {
        Boundary { index: self.index, term: self.term }
    }
}

impl<S: LogStore> Node<S> {
    /// Starts the node on its store. The first cycles deliver the committed entries after `start`.
    /// If the log ends before `start`, or diverges from it in an uncommitted entry, the log is
    /// cleared, because the caller's snapshot became durable before the log recorded it.
    ///
    /// # Errors
    /// [`Error::Config`], [`Error::Foreign`], [`Error::Start`] or [`Error::MembersDiffer`] when the
    /// store, `start` and the configuration are inconsistent, and [`Error::Store`] when the store
    /// cannot be written.
    pub fn open(config: NodeConfig, store: S, start: &Start) -> Result<Self, Error> {
        Self::open_gated(config, store, start, None)
    }

    /// Starts the node like [`Node::open`], with the [gate](crate::gate) that a sealed log needs.
    ///
    /// # Errors
    /// Fails like [`Node::open`].
    pub fn open_gated(
        config: NodeConfig,
        mut store: S,
        start: &Start,
        gate: Option<GateConfig>,
    ) -> Result<Self, Error> {
        config.to_raft(0)?;
        start.members.check().map_err(Error::Config)?;
        let Identity { node, incarnation } = store.identity();
        if node != 0 && node != config.id {
            return Err(Error::Foreign { stored: node, given: config.id });
        }
        let reader = Reader { id: config.id, incarnation: incarnation + 1 };
        let mut hard_state = store.initial_state()?.hard_state;
        let mut batch = Batch {
            identity: Some(Identity { node: config.id, incarnation: reader.incarnation }),
            ..reconcile_log(&store, &hard_state, start)?
        };
        if hard_state.commit < start.index {
            let raised = hard_state.term < start.term;
            hard_state.commit = start.index;
            hard_state.term = hard_state.term.max(start.term);
            hard_state.vote = if raised { 0 } else { hard_state.vote };
            batch.hard_state = Some(hard_state.clone());
        }
        let open = |gate| {
            Gate::open(gate, &store, (start.index, hard_state.commit), &mut batch).map(Box::new)
        };
        let gate = gate.map(open).transpose()?;
        let write = Write { number: 0, batch };
        store.stage(&write)?;
        store.writer().write(std::slice::from_ref(&write))?;
        store.mark_durable(write.number);
        store.start_with(&start.members);
        // raft-rs is told that every committed entry is applied. It uses that index only to guard
        // membership changes, which this crate applies as soon as they commit. A lagging index
        // would make raft-rs load all entries in between at every election. This crate tracks the
        // caller's applied index separately.
        let raw = RawNode::new(&config.to_raft(hard_state.commit)?, store, &raft_logger())?;
        let mut node = Self {
            config,
            raw,
            reader,
            members: start.members.clone(),
            members_at: start.index,
            removed: BTreeSet::new(),
            durability: Durability::new(&hard_state),
            staged: hard_state,
            delivery: Delivery::new(start.index),
            pending: Batch::default(),
            parked: None,
            offered: BTreeMap::new(),
            gate,
            electable: true,
            stopped: false,
        };
        if is_injected(InjectedRaftBug::RestartForgetsMembers) {
            node.members_at = node.deliverable();
        }
        node.gate_written(write.number);
        node.apply_member_changes()?;
        node.reset_election_timeout();
        Ok(node)
    }
}

/// Returns the batch that must be written so that the log continues from `start`.
fn reconcile_log<S: LogStore>(
    store: &S,
    hard_state: &HardState,
    start: &Start,
) -> Result<Batch, Error> {
    let (first, last) = (store.first_index()?, store.last_index()?);
    let stored = store.latest_snapshot();
    if let Some(stored) = stored.filter(|stored| stored.index == start.index)
        && stored.members != start.members
    {
        let given = Box::new(start.members.clone());
        return Err(Error::MembersDiffer { stored: Box::new(stored.members.clone()), given });
    }
    // Record `start` as a snapshot without data, unless the store already has one that is at least
    // as new.
    let bare = SnapshotMeta {
        index: start.index,
        term: start.term,
        members: start.members.clone(),
        data: Vec::new(),
    };
    let bare = stored.is_none_or(|stored| stored.index < start.index).then_some(bare);
    if start.index + 1 < first {
        let detail = format!(
            "the state ends with entry {}, but the log begins with entry {first}",
            start.index
        );
        return Err(Error::Start(detail));
    }
    if start.index <= last {
        let term = store.term(start.index)?;
        if term == start.term {
            let snapshot = bare.filter(|_| stored.is_none());
            return Ok(Batch { snapshot, ..Batch::default() });
        }
        if start.index <= hard_state.commit {
            let detail = format!(
                "entry {} was committed in term {term}, but the state has it from term {}",
                start.index, start.term
            );
            return Err(Error::Start(detail));
        }
    }
    Ok(Batch { restart: Some(start.boundary()), snapshot: bare, ..Batch::default() })
}
