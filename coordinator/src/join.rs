//! Joins an existing cluster by fetching its genesis from one of its coordinators and waiting until
//! the administrators have added this node. The result is saved in the data directory, so a restart
//! does not depend on any peer.
//!
//! A node id can be claimed only once. A node that has participated has cast votes and acknowledged
//! entries that others rely on, and its key alone cannot restore those if its data is lost. The
//! leader, which knows which nodes have ever replicated its log, must therefore confirm that the id
//! is unused.

use crate::{links::Links, quorum::Peer, replies::CONSISTENCY};
use matrixai_consensus::gate::Committee;
use matrixai_proto::v1::{
    GetGenesisReply, GetGenesisRequest, GetPolicyRequest, GetStatusRequest, NodeStatus, PolicyNode,
    cluster_client::ClusterClient,
};
use matrixai_state::{ids::cluster_id, nodes::NodeRow};
use matrixai_transport::untrusted_certificate;
use serde::{Deserialize, Serialize};
use std::{num::NonZeroU32, time::Duration};
use tonic::{Request, Status, metadata::MetadataValue};

/// The timeout for obtaining a member list through `introduce`, and for checking that the `join`
/// addresses belong to this node's cluster.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before the coordinators are polled again.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The status of a coordinator that the administrators have removed, and of a removed one that is
/// still in the Raft membership.
const REMOVED: &str = "removed";
const LEAVING: &str = "leaving";
/// The status of a Raft voter, and the role of the leader.
const VOTER: &str = "voter";
const LEADER: &str = "leader";
/// The timeout for one coordinator's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of polling rounds between log messages about the wait.
const ROUNDS_PER_LINE: u32 = 60;

/// The join record of a coordinator that is not in the genesis: its node id and the members at the
/// time that it joined. It accepts those members as peers until its own log provides the
/// membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JoinRecord {
    /// This coordinator's node id.
    pub(crate) node: u64,
    /// All coordinators of the cluster at the time of joining.
    pub(crate) peers: Vec<JoinPeer>,
    /// The number of dishonest coordinators among them that the cluster tolerated. Earlier releases refuse
    /// the field, so it is absent if it is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tolerates: Option<NonZeroU32>,
}

impl JoinPeer {
    /// Converts a coordinator's row in the replicated state to an entry of the join record.
    pub(crate) fn of(row: &NodeRow) -> Self {
        Self {
            id: row.id.0,
            key: hex::encode(row.key),
            grpc: row.grpc.clone(),
            web: row.web.clone(),
        }
    }
}

/// A coordinator as stored in the join record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JoinPeer {
    pub(crate) id: u64,
    /// The node's public key, in hexadecimal.
    pub(crate) key: String,
    pub(crate) grpc: String,
    pub(crate) web: String,
}

impl JoinRecord {
    /// Returns the coordinators that vouch for terms and snapshots until this one is a voter, if the word of
    /// one of them does not suffice.
    pub(crate) fn introducers(&self) -> Option<Committee> {
        let others = self.peers().into_iter().filter(|peer| peer.id != self.node);
        let voters = others.map(|peer| (peer.id, peer.key.to_vec())).collect();
        Some(Committee { voters, tolerates: self.tolerates?.get() })
    }

    /// Returns the recorded coordinators as directory entries.
    pub(crate) fn peers(&self) -> Vec<Peer> {
        let peer = |peer: &JoinPeer| {
            let mut key = [0; 32];
            hex::decode_to_slice(&peer.key, &mut key).ok()?;
            Some(Peer { id: peer.id, key, grpc: peer.grpc.clone(), web: peer.web.clone() })
        };
        self.peers.iter().filter_map(peer).collect()
    }
}

/// The information that a joining coordinator obtains from the cluster.
#[derive(Debug)]
pub(crate) struct JoinInfo {
    /// The genesis of the cluster.
    pub(crate) genesis: Vec<u8>,
    /// The cluster's era, which identifies its history since it was last restored from a snapshot;
    /// see [`crate::identity::DataDir::era`].
    pub(crate) era: Vec<u8>,
    /// This coordinator's node id and peers.
    pub(crate) join_record: JoinRecord,
}

/// Polls the given coordinators until one reports that the administrators have added `key`, and
/// returns the information needed to join.
///
/// # Errors
/// Returns a message if the key belongs to a node that was removed or has already participated,
/// because waiting would never end.
pub(crate) async fn wait(
    links: &Links,
    addresses: &[String],
    key: [u8; 32],
    me: &str,
) -> Result<JoinInfo, String> {
    let mut rounds = 0u32;
    loop {
        for address in addresses {
            match query_cluster(links, address).await {
                Ok(ClusterInfo { genesis, era, nodes, members, leader, tolerates }) => {
                    let should_log = rounds.is_multiple_of(ROUNDS_PER_LINE);
                    if let Some(join_record) = join_record(&nodes, &key)? {
                        let known = members.iter().find(|member| member.id == join_record.node);
                        known.map_or(Ok(()), check_unused)?;
                        match member_status_at_leader(links, &leader, join_record.node).await {
                            Ok(Some(member)) => {
                                check_unused(&member)?;
                                let join_record = JoinRecord {
                                    tolerates: NonZeroU32::new(tolerates),
                                    ..join_record
                                };
                                return Ok(JoinInfo { genesis, era, join_record });
                            }
                            Ok(None) if should_log => {
                                tracing::info!(
                                    asked = leader,
                                    "waiting for a leader that has added this coordinator"
                                )
                            }
                            Err(status) if should_log => {
                                tracing::warn!(
                                    asked = leader,
                                    why = describe_failure(&status),
                                    "waiting for the cluster's leader to respond"
                                );
                            }
                            Ok(None) | Err(_) => {}
                        }
                    } else if should_log {
                        tracing::info!(
                            asked = address,
                            "waiting to be added: an administrator must run `matrixai cluster add \
                             {me}`"
                        );
                    }
                }
                Err(status) if rounds.is_multiple_of(ROUNDS_PER_LINE) => {
                    tracing::warn!(
                        asked = address,
                        why = describe_failure(&status),
                        "the cluster to join is not responding"
                    );
                }
                Err(_) => {}
            }
        }
        rounds = rounds.wrapping_add(1);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks that a node id has never been used by a running member.
fn check_unused(member: &NodeStatus) -> Result<(), String> {
    if member.standing != VOTER && member.matched == 0 {
        return Ok(());
    }
    let node = member.id;
    Err(format!(
        "this coordinator's key is that of node {node}, which has already participated in the \
         cluster. Its votes and acknowledged entries were in its data directory, and without them \
         it could undo decisions that others rely on. Start with an empty data directory, without \
         the old node.key, and have an administrator run `matrixai cluster replace {node}`"
    ))
}

/// Returns the leader's status of a member, or `None` if it lacks the member or is not certainly
/// the leader. Leadership is confirmed by a linearizable read between two status replies of the
/// same term.
async fn member_status_at_leader(
    links: &Links,
    address: &str,
    node: u64,
) -> Result<Option<NodeStatus>, Status> {
    let endpoint = links.host_endpoint(address).map_err(Status::invalid_argument)?;
    let query = async {
        let channel =
            endpoint.connect().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut cluster = ClusterClient::new(channel);
        let before = cluster.get_status(GetStatusRequest {}).await?.into_inner();
        cluster.get_policy(GetPolicyRequest {}).await?;
        let after = cluster.get_status(GetStatusRequest {}).await?.into_inner();
        let led = [&before, &after]
            .iter()
            .all(|status| status.role == LEADER && status.term == before.term);
        Ok(after.nodes.into_iter().find(|member| member.id == node).filter(|_| led))
    };
    with_timeout(query).await
}

/// Describes why a coordinator could not be reached, with a remedy where there is one.
fn describe_failure(status: &Status) -> String {
    match std::error::Error::source(status).and_then(untrusted_certificate) {
        Some(reason) => format!(
            "its certificate is not trusted ({reason}): tls.ca must be the certificate authority \
             of its cluster"
        ),
        None => status.message().to_owned(),
    }
}

/// Asks the coordinators listed in `introduce` for the current members. This is for a node that was
/// offline while all the members that it knows were replaced. The list is trusted until the node's
/// own log catches up. It is empty if nobody responds in time or if all responses come from another
/// cluster, since an address may have been reassigned.
pub(crate) async fn fetch_members(
    links: &Links,
    addresses: &[String],
    genesis: &[u8],
    era: &[u8],
) -> Vec<Peer> {
    let query = async {
        loop {
            let mut foreign_count = 0;
            for address in addresses {
                let Ok(theirs) = query_cluster(links, address).await else { continue };
                if theirs.genesis == genesis && theirs.era == era {
                    return Some(present(&theirs.nodes));
                }
                tracing::warn!(
                    asked = address,
                    "a coordinator listed in `introduce` belongs to another cluster, or to \
                     another era of this one"
                );
                foreign_count += 1;
            }
            if foreign_count == addresses.len() {
                return None;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let Ok(Some(peers)) = tokio::time::timeout(INTRODUCTION_TIMEOUT, query).await else {
        tracing::warn!(
            asked = addresses.join(", "),
            "no peer returned a member list; starting without one"
        );
        return Vec::new();
    };
    JoinRecord { node: 0, peers, tolerates: None }.peers()
}

/// Returns a warning for the operator if only coordinators of other clusters respond at the `join`
/// addresses. Returns `None` if a member of this cluster responds or nobody does. This is not
/// fatal, because the addresses may have been reassigned and this cluster may need its member.
pub(crate) async fn wrong_cluster_warning(
    links: &Links,
    addresses: &[String],
    genesis: &[u8],
) -> Option<String> {
    let query = async {
        loop {
            let mut foreign = None;
            for address in addresses {
                let Ok(theirs) = query_cluster(links, address).await else { continue };
                if theirs.genesis == genesis {
                    return None;
                }
                foreign = Some((address, theirs.genesis));
            }
            if let Some((address, theirs)) = foreign {
                let [ours, other] = [genesis, &theirs].map(|of| hex::encode(cluster_id(of)));
                return Some(format!(
                    "the data directory belongs to cluster {ours}, and this coordinator continues \
                     in that cluster, but {address}, listed in `join`, belongs to cluster \
                     {other}: to join that one, start with an empty directory; otherwise remove \
                     `join` from the settings"
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(INTRODUCTION_TIMEOUT, query).await.ok().flatten()
}

fn present(nodes: &[PolicyNode]) -> Vec<JoinPeer> {
    let present = nodes.iter().filter(|node| node.standing != REMOVED);
    let peer = |node: &PolicyNode| JoinPeer {
        id: node.id,
        key: hex::encode(&node.key),
        grpc: node.grpc.clone(),
        web: node.web.clone(),
    };
    present.map(peer).collect()
}

/// Marks the removed nodes that are still Raft members as leaving. The leader may be one of them. A
/// new node that did not know it would refuse it, and then neither could the new node catch up nor
/// the leader leave.
fn with_leaving(mut nodes: Vec<PolicyNode>, members: &[NodeStatus]) -> Vec<PolicyNode> {
    let leaving =
        |id: u64| members.iter().any(|member| member.id == id && member.standing == LEAVING);
    for node in nodes.iter_mut().filter(|node| node.standing == REMOVED && leaving(node.id)) {
        LEAVING.clone_into(&mut node.standing);
    }
    nodes
}

/// Returns the join record for `key`, if the key is among the nodes.
fn join_record(nodes: &[PolicyNode], key: &[u8; 32]) -> Result<Option<JoinRecord>, String> {
    let Some(own) = nodes.iter().find(|node| node.key == key) else { return Ok(None) };
    if [REMOVED, LEAVING].contains(&own.standing.as_str()) {
        return Err(format!(
            "the key of this coordinator belonged to node {}, which was removed: start it with an \
             empty data directory",
            own.id
        ));
    }
    Ok(Some(JoinRecord { node: own.id, peers: present(nodes), tolerates: None }))
}

/// One coordinator's description of its cluster.
struct ClusterInfo {
    /// The number of dishonest coordinators that the cluster tolerates.
    tolerates: u32,
    genesis: Vec<u8>,
    era: Vec<u8>,
    nodes: Vec<PolicyNode>,
    /// The current and pending Raft members.
    members: Vec<NodeStatus>,
    /// The leader's address; empty if no leader is known.
    leader: String,
}

async fn query_cluster(links: &Links, address: &str) -> Result<ClusterInfo, Status> {
    let endpoint = links.host_endpoint(address).map_err(Status::invalid_argument)?;
    let query = async {
        let channel =
            endpoint.connect().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut cluster = ClusterClient::new(channel);
        let GetGenesisReply { genesis, era, .. } =
            cluster.get_genesis(GetGenesisRequest {}).await?.into_inner();
        let mut request = Request::new(GetPolicyRequest {});
        // A stale view is enough, because polling continues until this node appears in it.
        request.metadata_mut().insert(CONSISTENCY, MetadataValue::from_static("stale"));
        let nodes = cluster.get_policy(request).await?.into_inner().nodes;
        let status = cluster.get_status(GetStatusRequest {}).await?.into_inner();
        let nodes = with_leaving(nodes, &status.nodes);
        Ok(ClusterInfo {
            tolerates: status.tolerates,
            genesis,
            era,
            nodes,
            members: status.nodes,
            leader: status.leader_grpc,
        })
    };
    with_timeout(query).await
}

async fn with_timeout<T>(query: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let timed_out = |_| Status::deadline_exceeded("the request timed out");
    tokio::time::timeout(RESPONSE_TIMEOUT, query).await.map_err(timed_out)?
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn node(id: u64, standing: &str) -> PolicyNode {
        PolicyNode {
            id,
            key: vec![id as u8; 32],
            standing: standing.to_owned(),
            ..PolicyNode::default()
        }
    }

    #[test]
    fn a_join_record_is_found_by_key_and_lists_current_members() {
        let nodes = [node(1, "voter"), node(2, "removed"), node(4, "learner")];
        assert_eq!(join_record(&nodes, &[7; 32]).unwrap(), None);
        let found = join_record(&nodes, &[4; 32]).unwrap().unwrap();
        assert_eq!(
            (found.node, found.peers().iter().map(|peer| peer.id).collect()),
            (4, vec![1, 4])
        );
        assert_eq!(found.peers()[0].key, [1; 32]);
        assert!(join_record(&nodes, &[2; 32]).unwrap_err().contains("node 2"));
    }

    #[test]
    fn a_node_id_can_be_claimed_only_once() {
        let member = |standing: &str, matched| NodeStatus {
            id: 3,
            standing: standing.to_owned(),
            matched,
            ..NodeStatus::default()
        };
        assert!(
            check_unused(&member("learner", 0)).is_ok()
                && check_unused(&member("promoting", 0)).is_ok()
        );
        for taken in [member("voter", 0), member("learner", 7), member("promoting", 7)] {
            assert!(check_unused(&taken).unwrap_err().contains("cluster replace 3"));
        }
    }

    /// Regression test for simulator seed 57807. Two coordinators joined while the leaders were
    /// being removed, and never accepted them.
    #[test]
    fn a_new_node_learns_of_members_that_are_still_leaving() {
        let nodes = vec![node(1, "removed"), node(2, "removed"), node(4, "learner")];
        let member = |id, standing: &str| NodeStatus {
            id,
            standing: standing.to_owned(),
            ..NodeStatus::default()
        };
        let nodes = with_leaving(nodes, &[member(2, "leaving"), member(4, "learner")]);
        let found = join_record(&nodes, &[4; 32]).unwrap().unwrap();
        assert_eq!(found.peers().iter().map(|peer| peer.id).collect::<Vec<_>>(), [2, 4]);
        assert!(
            join_record(&nodes, &[2; 32]).unwrap_err().contains("node 2"),
            "it does not come back itself"
        );
    }
}
