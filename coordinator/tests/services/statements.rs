//! Tests that real coordinators fetch the account statements that they lack from their peers.

use crate::common::{Cluster, Member, admin, eventually, node_key, now_ms, save, transfer};
use matrixai_coordinator::{backup, start};
use matrixai_proto::v1::{
    AdminAction, GetStatementRequest, Movement, Propose, ReplaceNode,
    accounts_client::AccountsClient, admin_action, command::Kind,
};

/// Waits until a member reports no gap in its statements, and returns an account's movements.
fn complete_statement(cluster: &Cluster, member: usize, account: &[u8]) -> Vec<Movement> {
    let address = &cluster.members[member].grpc;
    let request = GetStatementRequest { account: account.to_vec(), before: 0, limit: 100 };
    cluster.runtime.block_on(eventually("a complete statement", || async {
        let mut client = AccountsClient::connect(format!("http://{address}")).await.ok()?;
        let reply = client.get_statement(request.clone()).await.ok()?.into_inner();
        (reply.complete_from_index == 0).then_some(reply.movements)
    }))
}

#[test]
fn restored_and_replaced_coordinators_end_with_the_complete_statement() {
    let mut cluster = Cluster::bootstrapped();
    let (alice, alice_id) = cluster.account(1_000);
    let (_, bob_id) = cluster.account(0);
    cluster.done(&alice, vec![transfer(&bob_id, 10), transfer(&bob_id, 20)]);
    let original = complete_statement(&cluster, 0, &alice_id);
    assert_eq!(original.len(), 3);

    // After a restore the log begins at the snapshot, so no member can replay the earlier movements.
    // Only the first member keeps its statements.
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("snapshot");
    cluster.runtime.block_on(save(&cluster.members[0].grpc, &file));
    cluster.members.iter_mut().for_each(Member::stop);
    for (number, member) in cluster.members.iter_mut().enumerate() {
        let (old, new) = (member.folder.path(), tempfile::tempdir().unwrap());
        backup::restore(&file, new.path(), &node_key(old)).unwrap();
        if number == 0 {
            std::fs::rename(old.join("history"), new.path().join("history")).unwrap();
        }
        member.handle = Some(start(member.replacement(new.path())).unwrap());
        member.folder = new;
    }
    assert_eq!(complete_statement(&cluster, 1, &alice_id), original);

    cluster.members[2].stop();
    cluster.leader();
    let successor = Member::joining(&cluster.running());
    let ready = successor.handle().ready().clone();
    let key = hex::decode(&ready.node_key).unwrap();
    let replace = ReplaceNode { node: 3, key, grpc: ready.grpc, web: ready.web };
    let action = Some(AdminAction { kind: Some(admin_action::Kind::ReplaceNode(replace)) });
    let proposal = Propose { action, expires_ms: now_ms() + 3_600_000 };
    cluster.done(&admin(), vec![Kind::Propose(proposal)]);
    cluster.members.push(successor);
    cluster.done(&alice, vec![transfer(&bob_id, 30)]);
    let statement = complete_statement(&cluster, 3, &alice_id);
    assert_eq!(statement[1..], original);
}
