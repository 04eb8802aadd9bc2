//! Tests membership changes under load. A fourth coordinator joins, votes and leads, and another
//! leaves, while clients keep working and no acknowledged command is lost.

use crate::common::{
    Cluster, Member, admin, eventually, now_ms, save, status, submit_somewhere, transfer,
};
use matrixai_coordinator::{Config, backup, start};
use matrixai_proto::{
    envelope::{Signer, TRANSFER_LEADER, random},
    v1::{
        AddNode, AdminAction, Envelope, NodeStatus, PromoteNode, Propose, RemoveNode,
        TransferClaim, TransferLeaderRequest, admin_action, cluster_client::ClusterClient,
        command::Kind,
    },
};
use prost::Message as _;
use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::task::JoinHandle;
use tonic::Code;

/// The number of clients that are active while the cluster's membership changes.
const CLIENTS: usize = 3;
/// The starting balance of each client.
const MONEY: u128 = 100_000;

fn proposed(action: admin_action::Kind) -> Kind {
    let action = Some(AdminAction { kind: Some(action) });
    Kind::Propose(Propose { action, expires_ms: now_ms() + 3_600_000 })
}

/// Clients that send transfers until they are stopped. Each returns its number of successful
/// transfers.
struct Load {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<u128>>,
}

impl Load {
    fn start(cluster: &Cluster, addresses: &[String], to: &[u8]) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let start = |_| {
            let (signer, _) = cluster.account(MONEY);
            let (cluster_id, stop) = (cluster.cluster_id, stop.clone());
            let (addresses, to) = (addresses.to_vec(), to.to_vec());
            cluster.runtime.spawn(async move {
                let mut done = 0;
                while !stop.load(Ordering::Relaxed) && done < MONEY {
                    let envelope = seal(&signer, cluster_id, transfer(&to, 1));
                    let reply = submit_somewhere(&addresses, &envelope).await;
                    assert_eq!(reply.outcomes[0].name, "done", "{reply:?}");
                    done += 1;
                }
                done
            })
        };
        let clients = (0..CLIENTS).map(start).collect();
        Self { stop, clients }
    }

    fn stop(self, cluster: &Cluster) -> u128 {
        self.stop.store(true, Ordering::Relaxed);
        cluster.runtime.block_on(async {
            let mut sum = 0;
            for client in self.clients {
                sum += client.await.unwrap();
            }
            sum
        })
    }
}

fn seal(signer: &Signer, cluster_id: [u8; 32], kind: Kind) -> Envelope {
    let commands = vec![matrixai_proto::v1::Command { kind: Some(kind) }];
    let payload = matrixai_proto::v1::Batch { commands, linked: false, project: String::new() }
        .encode_to_vec();
    signer.seal(
        cluster_id,
        matrixai_proto::envelope::COMMANDS,
        random().unwrap(),
        now_ms() + 60_000,
        payload,
    )
}

/// Waits until the leader reports this status for a node.
fn until(cluster: &Cluster, address: &str, what: &str, wanted: impl Fn(&[NodeStatus]) -> bool) {
    let at_leader = || async {
        let leader = status(address).await.ok()?.leader_grpc;
        let seen = status(&leader).await.ok()?;
        (seen.role == "leader" && wanted(&seen.nodes)).then_some(())
    };
    cluster.runtime.block_on(eventually(what, at_leader));
}

fn stands(nodes: &[NodeStatus], id: u64, standing: &str) -> bool {
    nodes.iter().any(|node| node.id == id && node.standing == standing)
}

/// Adds the member at this index as node `at + 1`, and promotes it to voter once it has caught up.
fn add(cluster: &Cluster, at: usize) {
    let node = at as u64 + 1;
    let ready = cluster.members[at].handle().ready().clone();
    let key = hex::decode(&ready.node_key).unwrap();
    let add = AddNode { key, grpc: ready.grpc.clone(), web: ready.web };
    cluster.done(&admin(), vec![proposed(admin_action::Kind::AddNode(add))]);
    until(cluster, &ready.grpc, "the newcomer has copied the log", |nodes| {
        nodes
            .iter()
            .any(|of| of.id == node && of.standing == "learner" && of.matched > 0 && of.lag < 100)
    });
    cluster.done(&admin(), vec![proposed(admin_action::Kind::PromoteNode(PromoteNode { node }))]);
    until(cluster, &ready.grpc, "the newcomer votes", |nodes| stands(nodes, node, "voter"));
}

fn leadership_claim(cluster: &Cluster, by: &Signer, to: u64) -> Envelope {
    let payload = TransferClaim { to }.encode_to_vec();
    by.seal(cluster.cluster_id, TRANSFER_LEADER, random().unwrap(), now_ms() + 60_000, payload)
}

/// Transfers leadership to a node, and waits until its own status confirms that. `addresses` are in
/// node order.
fn lead(cluster: &Cluster, addresses: &[String], node: u64) {
    cluster.runtime.block_on(eventually("the node leads", || {
        let (address, claim) =
            (&addresses[node as usize - 1], leadership_claim(cluster, &admin(), node));
        async move {
            let seen = status(address).await.ok()?;
            if seen.leader == node {
                return Some(());
            }
            let mut client =
                ClusterClient::connect(format!("http://{}", seen.leader_grpc)).await.ok()?;
            // The request is refused during a leader change, so it is retried.
            let _ = client.transfer_leader(TransferLeaderRequest { claim: Some(claim) }).await;
            None
        }
    }));
}

#[test]
fn members_change_under_load_and_nothing_is_lost() {
    let mut cluster = Cluster::bootstrapped();
    let (_, bob_id) = cluster.account(0);
    let fourth = Member::joining(&cluster.running());
    cluster.members.push(fourth);
    let addresses = cluster.running();
    let load = Load::start(&cluster, &addresses, &bob_id);

    // An unauthorised client cannot transfer the leadership.
    let at = cluster.runtime.block_on(eventually("a leader", || async {
        Some(status(&addresses[0]).await.ok()?.leader_grpc).filter(|leader| !leader.is_empty())
    }));
    let claim = leadership_claim(&cluster, &Signer::generate().unwrap(), 2);
    let refused = cluster.runtime.block_on(async {
        let mut client = ClusterClient::connect(format!("http://{at}")).await.unwrap();
        client.transfer_leader(TransferLeaderRequest { claim: Some(claim) }).await.unwrap_err()
    });
    assert_eq!(refused.code(), Code::PermissionDenied);

    // The fourth coordinator joins as a learner, catches up, becomes a voter, and takes over as
    // leader.
    add(&cluster, 3);
    lead(&cluster, &addresses, 4);

    // Node 1 is removed. It stops by itself and reports the reason.
    cluster.done(&admin(), vec![proposed(admin_action::Kind::RemoveNode(RemoveNode { node: 1 }))]);
    until(&cluster, &addresses[3], "node 1 has left", |nodes| {
        nodes.iter().all(|node| node.id != 1)
    });
    let left = cluster.members[0].grpc.clone();
    cluster.runtime.block_on(eventually("node 1 has stopped", || async {
        status(&left).await.is_err().then_some(())
    }));
    let first = cluster.members[0].handle.take().unwrap();
    let key = hex::decode(&first.ready().node_key).unwrap();
    let (grpc, web) = (first.ready().grpc.clone(), first.ready().web.clone());
    let reason = first.stop().unwrap_err().to_string();
    assert!(reason.contains("node 1, was removed"), "{reason}");
    // A removed node's key cannot be added again.
    let back = proposed(admin_action::Kind::AddNode(AddNode { key, grpc, web }));
    assert_eq!(cluster.refused(&cluster.seal(&admin(), vec![back])), "node_retired");

    // Every acknowledged transfer was applied exactly once.
    let done = load.stop(&cluster);
    assert!(done > 0);
    assert_eq!(cluster.balance(1, &bob_id), done.to_string());
    assert_eq!(cluster.balance(3, &bob_id), done.to_string());

    // When restarted, the removed node is ignored by all peers and stops.
    cluster.members[0].start();
    cluster.runtime.block_on(eventually("node 1 has stopped again", || async {
        status(&left).await.is_err().then_some(())
    }));
    let reason = cluster.members[0].handle.take().unwrap().stop().unwrap_err().to_string();
    assert!(reason.contains("was removed"), "{reason}");

    // Node 4 restarts from its own directory, without a join address.
    cluster.members[3].stop();
    cluster.members[3].start();
    assert_eq!(cluster.members[3].handle().ready().node, 4);
    assert_eq!(cluster.balance(3, &bob_id), done.to_string());
}

/// Restores a member from a backup into a new directory, and starts it at its old address.
fn restore_member(member: &mut Member, file: &Path) -> u64 {
    let text = std::fs::read_to_string(member.folder.path().join("node.key")).unwrap();
    let key = Signer::from_seed(hex::decode(text.trim()).unwrap().try_into().unwrap()).unwrap();
    let new = tempfile::tempdir().unwrap();
    let node = backup::restore(file, new.path(), &key).unwrap();
    member.handle = Some(start(member.replacement(new.path())).unwrap());
    member.folder = new;
    node
}

#[test]
fn an_offline_member_learns_of_new_members_and_backups_record_membership() {
    let mut cluster = Cluster::bootstrapped();
    let (alice, _) = cluster.account(1_000);
    let (_, bob_id) = cluster.account(0);

    // Node 3 is offline while node 4 becomes leader. Node 3 does not know node 4, and accepts only
    // members from its own log.
    cluster.members[2].stop();
    let fourth = Member::joining(&cluster.running());
    cluster.members.push(fourth);
    let addresses: Vec<String> = cluster.members.iter().map(|member| member.grpc.clone()).collect();
    add(&cluster, 3);
    lead(&cluster, &addresses, 4);
    cluster.done(&alice, vec![transfer(&bob_id, 10)]);
    cluster.members[2].start();
    assert_eq!(cluster.balance(2, &bob_id), "10", "it has read what it missed");

    // Node 1 is removed, and a backup with the new membership is taken.
    cluster.done(&admin(), vec![proposed(admin_action::Kind::RemoveNode(RemoveNode { node: 1 }))]);
    until(&cluster, &addresses[3], "node 1 has left", |nodes| {
        nodes.iter().all(|node| node.id != 1)
    });
    let left = &addresses[0];
    cluster.runtime.block_on(eventually("node 1 has stopped", || async {
        status(left).await.is_err().then_some(())
    }));
    assert!(
        cluster.members[0]
            .handle
            .take()
            .unwrap()
            .stop()
            .unwrap_err()
            .to_string()
            .contains("node 1, was removed")
    );
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup");
    cluster.runtime.block_on(save(&addresses[3], &file));
    assert_eq!(backup::inspect(&file).unwrap().voters, [2, 3, 4]);
    cluster.done(&alice, vec![transfer(&bob_id, 100)]);

    // Nodes 2 and 4 are restored from the backup, although node 4 is not in the genesis.
    cluster.members[1..].iter_mut().for_each(Member::stop);
    assert_eq!(restore_member(&mut cluster.members[1], &file), 2);
    assert_eq!(restore_member(&mut cluster.members[3], &file), 4);
    assert_eq!(cluster.balance(3, &bob_id), "10", "what came after the backup is given up");
    cluster.done(&alice, vec![transfer(&bob_id, 5)]);

    // Node 3 still has the history that the restore discarded. It must not take part, and reports
    // that.
    cluster.members[2].start();
    let third = cluster.members[2].grpc.clone();
    cluster.runtime.block_on(eventually("node 3 stops", || async {
        status(&third).await.is_err().then_some(())
    }));
    let reason = cluster.members[2].handle.take().unwrap().stop().unwrap_err().to_string();
    assert!(reason.contains("different snapshots"), "{reason}");
    assert_eq!(cluster.balance(1, &bob_id), "15");
}

/// The lost disk held the node's vote and its acknowledged entries. Under its old id, the node
/// could help elect a leader that lacks a committed payment.
#[test]
fn a_coordinator_that_lost_its_disk_cannot_reuse_its_id() {
    let mut cluster = Cluster::bootstrapped();
    let (alice, _) = cluster.account(1_000);
    let (_, bob_id) = cluster.account(0);
    cluster.members[1].stop();
    cluster.done(&alice, vec![transfer(&bob_id, 10)]);
    let others: Vec<String> =
        cluster.members[..2].iter().map(|member| member.grpc.clone()).collect();
    let again = |cluster: &mut Cluster, old: &Path| {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("format"), "matrixai-coordinator 1\n").unwrap();
        std::fs::copy(old.join("node.key"), folder.path().join("node.key")).unwrap();
        let member = &mut cluster.members[2];
        let mut config = member.replacement(folder.path());
        config.join.clone_from(&others);
        let returned = start(config).unwrap();
        let grpc = member.grpc.clone();
        cluster.runtime.block_on(eventually("it stops", || async {
            status(&grpc).await.is_err().then_some(())
        }));
        let reason = returned.stop().unwrap_err().to_string();
        assert!(reason.contains("node 3, which has already participated"), "{reason}");
    };
    // There is no leader, because node 1 is offline and node 2 lacks the payment.
    cluster.members[0].stop();
    cluster.members[2].stop();
    cluster.members[1].start();
    let old = cluster.members[2].folder.path().to_owned();
    again(&mut cluster, &old);
    // The coordinator that lost its disk is also refused when the other two have elected a leader.
    cluster.members[0].start();
    assert_eq!(cluster.balance(1, &bob_id), "10");
    again(&mut cluster, &old);
}

#[test]
fn an_operator_can_introduce_a_member_that_knows_no_live_peer() {
    let mut cluster = Cluster::bootstrapped();
    let (alice, _) = cluster.account(1_000);
    let (_, bob_id) = cluster.account(0);

    // Node 3 is offline while node 4 joins and node 2 leaves. Then node 1 is lost permanently.
    // Nodes 3 and 4 are a majority of the voters.
    cluster.members[2].stop();
    let fourth = Member::joining(&cluster.running());
    cluster.members.push(fourth);
    let addresses: Vec<String> = cluster.members.iter().map(|member| member.grpc.clone()).collect();
    add(&cluster, 3);
    cluster.done(&admin(), vec![proposed(admin_action::Kind::RemoveNode(RemoveNode { node: 2 }))]);
    until(&cluster, &addresses[3], "node 2 has left", |nodes| {
        nodes.iter().all(|node| node.id != 2)
    });
    let second = &addresses[1];
    cluster.runtime.block_on(eventually("node 2 has stopped", || async {
        status(second).await.is_err().then_some(())
    }));
    assert!(
        cluster.members[1]
            .handle
            .take()
            .unwrap()
            .stop()
            .unwrap_err()
            .to_string()
            .contains("node 2, was removed")
    );
    cluster.done(&alice, vec![transfer(&bob_id, 10)]);
    cluster.members[0].stop();

    // Node 3 accepts node 4 only after the operator has given it that address.
    let mut config = Config::local(cluster.members[2].folder.path()).unwrap();
    config.introduce = vec![addresses[0].clone(), addresses[3].clone()];
    cluster.members[2].handle = Some(start(config).unwrap());
    assert_eq!(cluster.balance(2, &bob_id), "10");
    cluster.done(&alice, vec![transfer(&bob_id, 1)]);

    // Node 3's own log now lists every member.
    cluster.members[2].stop();
    cluster.members[2].start();
    assert_eq!(cluster.balance(2, &bob_id), "11");
}
