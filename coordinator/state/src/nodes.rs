//! The cluster's coordinators: those in the genesis, those that joined later, and those that were
//! removed.
//!
//! A node's *status* is the membership that the administrators want. Consensus follows it: the
//! leader proposes Raft membership changes until the two agree, adding a node as a learner first
//! and as a voter once it has caught up. The majorities for the beacon and for attestations count
//! the voters in this table, whereas the median of the clocks is taken over the Raft voters.
//!
//! Ids only increase and rows are never removed, so neither a retired id nor a retired key can
//! return. A coordinator that lost its disk has forgotten its votes, and must not vote again under
//! the same identity.

pub(crate) mod replacement;
pub(crate) mod tables;
pub mod tolerance;

pub use crate::rows::nodes::{NodeMembership, NodeRow};

use crate::{
    command::AnnounceRules,
    context::Context,
    disputes::stalls,
    genesis::{NODES_MAX, TEXT_BYTES_MAX},
    ids::{Key, NodeId},
    outcome::{Detail, Outcome, Refusal},
    reserve::reports,
    rows::accounts::KeyOwner,
    rules,
    state::State,
};

/// The maximum number of nodes in a cluster's history, including removed ones.
pub const NODES_EVER_MAX: u64 = 1_024;

impl State {
    /// Returns every node in the cluster's history, in order of id.
    pub fn nodes(&self) -> impl DoubleEndedIterator<Item = &NodeRow> {
        self.nodes.rows.iter().map(|(_, row)| row)
    }

    /// Returns the node with this id, even if it has been removed.
    pub fn node(&self, id: NodeId) -> Option<&NodeRow> {
        self.nodes.rows.get(&id)
    }

    /// Returns the nodes that count towards majorities, in order of id.
    pub fn voters(&self) -> impl Iterator<Item = &NodeRow> {
        self.nodes().filter(|row| row.status == NodeMembership::Voter)
    }

    /// Returns the number of voters that form a majority.
    pub fn majority(&self) -> usize {
        self.voters().count().checked_div(2).unwrap_or(0).saturating_add(1)
    }

    /// Returns whether a node is a current member, either as a learner or as a voter.
    pub(crate) fn is_member(&self, id: NodeId) -> bool {
        self.nodes.rows.get(&id).is_some_and(|row| row.status != NodeMembership::Removed)
    }
}

/// Records the newest version of the state machine's rules that a coordinator's build supports.
pub(crate) fn announce_rules(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    cmd: &AnnounceRules,
) -> Outcome {
    if cmd.version < rules::FIRST {
        return Refusal::BadRulesVersion.into();
    }
    let Some(row) = state.nodes.rows.get_mut(&node) else { return Refusal::UnknownNode.into() };
    if row.rules_version != cmd.version {
        row.rules_version = cmd.version;
        ctx.event(
            "node.rules",
            subject(node),
            format!("Node {node} supports rules up to version {}.", cmd.version),
        );
    }
    replacement::on_announced(state, ctx, node);
    Outcome::DONE
}

/// Checks that a coordinator with this key and these addresses may join. It may share the addresses of
/// the node that it `replaces`.
pub(crate) fn check_add(
    state: &State,
    key: &Key,
    (grpc, web): (&str, &str),
    replaces: Option<NodeId>,
) -> Result<(), Refusal> {
    match state.accounts.keys().get(key) {
        None => {}
        Some(KeyOwner::Node(node)) if !state.is_member(*node) => return Err(Refusal::NodeRetired),
        Some(
            KeyOwner::Account(..)
            | KeyOwner::Machine(_)
            | KeyOwner::Node(_)
            | KeyOwner::Retired(_)
            | KeyOwner::Delegate(..),
        ) => {
            return Err(Refusal::KeyInUse);
        }
    }
    let present = state.nodes().filter(|row| row.status != NodeMembership::Removed).count();
    if present >= NODES_MAX || state.nodes.rows.len() >= NODES_EVER_MAX {
        return Err(Refusal::TooManyNodes);
    }
    check_addresses(state, replaces, grpc, web)
}

/// Adds a coordinator as a non-voting Raft member (learner), and returns its id. [`check_add`] must have
/// succeeded.
pub(crate) fn add(
    state: &mut State,
    ctx: &mut Context,
    key: Key,
    (grpc, web): (&str, &str),
) -> NodeId {
    let last = state.nodes.rows.last().map_or(0, |(id, _)| id.0);
    let id = NodeId(last.saturating_add(1));
    let row = NodeRow {
        id,
        key,
        grpc: grpc.to_owned(),
        web: web.to_owned(),
        status: NodeMembership::Learner,
        rules_version: rules::FIRST,
    };
    state.nodes.rows.insert(id, row);
    state.accounts.register_key(key, KeyOwner::Node(id));
    ctx.event("node.added", subject(id), format!("Node {id} at {grpc} joins as a learner."));
    id
}

/// Checks that a learner may be promoted to a voter.
pub(crate) fn check_promote(state: &State, node: NodeId) -> Result<(), Refusal> {
    let row = state.nodes.rows.get(&node).ok_or(Refusal::UnknownNode)?;
    match row.status {
        NodeMembership::Learner if row.rules_version < state.head.rules_version() => {
            Err(Refusal::RulesNotAnnounced(Detail::new(format_args!(
                "node {node} has not announced support"
            ))))
        }
        NodeMembership::Learner if state.promotion_ms(node).is_some() => {
            Err(Refusal::WrongStanding(Detail::new(format_args!(
                "the promotion of node {node} is announced"
            ))))
        }
        NodeMembership::Learner => Ok(()),
        NodeMembership::Voter => {
            Err(Refusal::WrongStanding(Detail::new(format_args!("node {node} is a voter"))))
        }
        NodeMembership::Removed => Err(Refusal::NodeRemoved),
    }
}

/// Checks that a node may be removed.
pub(crate) fn check_remove(state: &State, node: NodeId) -> Result<(), Refusal> {
    let row = state.nodes.rows.get(&node).ok_or(Refusal::UnknownNode)?;
    match row.status {
        NodeMembership::Voter if state.voters().count() == 1 => Err(Refusal::LastVoter),
        NodeMembership::Voter => {
            tolerance::check_voters(state.voters().count().saturating_sub(1), state.tolerates())?;
            if state.would_strand_reserve(&[node]) { Err(Refusal::SignerNeeded) } else { Ok(()) }
        }
        NodeMembership::Learner => Ok(()),
        NodeMembership::Removed => Err(Refusal::NodeRemoved),
    }
}

/// Sets a node's status. The caller must have validated the change.
pub(crate) fn set_status(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    status: NodeMembership,
) {
    let Some(row) = state.nodes.rows.get_mut(&node) else { return };
    row.status = status;
    let (kind, text) = match status {
        NodeMembership::Voter => {
            ("node.promoted", format!("Node {node} is being promoted to a voter."))
        }
        NodeMembership::Removed => {
            ("node.removed", format!("Node {node} is being removed permanently."))
        }
        NodeMembership::Learner => ("node.added", format!("Node {node} is a learner.")),
    };
    ctx.event(kind, subject(node), text);
    stalls::update(state, ctx);
    replacement::complete(state, ctx);
    reports::advance(state, ctx);
}

/// Checks that a node may change to these addresses.
pub(crate) fn check_move(
    state: &State,
    node: NodeId,
    grpc: &str,
    web: &str,
) -> Result<(), Refusal> {
    let row = state.nodes.rows.get(&node).ok_or(Refusal::UnknownNode)?;
    if row.status == NodeMembership::Removed {
        return Err(Refusal::NodeRemoved);
    }
    check_addresses(state, Some(node), grpc, web)
}

/// Changes a coordinator's addresses. [`check_move`] must have succeeded.
pub(crate) fn set_address(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    grpc: &str,
    web: &str,
) {
    let Some(row) = state.nodes.rows.get_mut(&node) else { return };
    (row.grpc, row.web) = (grpc.to_owned(), web.to_owned());
    ctx.event("node.moved", subject(node), format!("Node {node} is now at {grpc}."));
}

/// Checks that every voting coordinator has announced support for a version of the state machine's
/// rules.
pub(crate) fn check_announced(state: &State, version: u32) -> Result<(), Refusal> {
    match state.voters().find(|row| row.rules_version < version) {
        Some(row) => Err(Refusal::RulesNotAnnounced(Detail::new(format_args!(
            "node {} has not announced support",
            row.id
        )))),
        None => Ok(()),
    }
}

fn check_addresses(
    state: &State,
    of: Option<NodeId>,
    grpc: &str,
    web: &str,
) -> Result<(), Refusal> {
    let bad = |what: std::fmt::Arguments<'_>| Err(Refusal::BadAddress(Detail::new(what)));
    for address in [grpc, web] {
        // The host is a name or an IP address; an IPv6 address is in brackets.
        let of_host = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
        let is_host = |host: &str| !host.is_empty() && host.bytes().all(of_host);
        let port = address
            .rsplit_once(':')
            .filter(|(host, _)| is_host(host))
            .map(|(_, port)| port.parse::<u16>());
        if address.len() > TEXT_BYTES_MAX || !matches!(port, Some(Ok(1..))) {
            return bad(format_args!("{address:?} is not host:port"));
        }
    }
    let others =
        state.nodes().filter(|row| row.status != NodeMembership::Removed && Some(row.id) != of);
    let mut taken = others.flat_map(|row| [row.grpc.as_str(), row.web.as_str()]);
    if grpc == web {
        return bad(format_args!("both servers would use {grpc}"));
    }
    if taken.any(|address| address == grpc || address == web) {
        return bad(format_args!(
            "another node already uses {grpc} or {web}, which only `cluster replace` takes over"
        ));
    }
    Ok(())
}

/// Returns the event subject for a node, which has the node's id in its last eight bytes.
fn subject(node: NodeId) -> [u8; 20] {
    let mut subject = [0; 20];
    subject.iter_mut().rev().zip(node.0.to_le_bytes()).for_each(|(to, from)| *to = from);
    subject
}
