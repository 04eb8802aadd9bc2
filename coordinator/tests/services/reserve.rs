//! Tests the `Reserve` service, and a backed network whose chain nodes never answer. The tests in `cli/tests` cover a
//! chain that works.

use crate::{
    common::{self, Cluster, Member, admin, eventually, now_ms},
    site::get,
};
use matrixai_coordinator::{ChainUrl, start};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, reserve_client::ReserveClient},
};
use matrixai_protocol::ids::{account_id, cluster_id};
use prost::Message as _;
use std::{io::ErrorKind, io::Read as _, net::TcpListener};
use tokio::runtime::Runtime;
use tonic::{Code, transport::Channel};

async fn client(member: &Member) -> ReserveClient<Channel> {
    ReserveClient::connect(format!("http://{}", member.grpc)).await.unwrap()
}

/// Founds a backed network of four coordinators, of which only the first has a chain node.
fn backed(chain_url: String) -> Cluster {
    let runtime = Runtime::new().unwrap();
    let mut members: Vec<Member> = (0..4).map(|_| Member::new()).collect();
    members[0].stop();
    let mut config = members[0].replacement(members[0].folder.path());
    config.chain.url = ChainUrl(chain_url);
    members[0].handle = Some(start(config).unwrap());
    let founding =
        |member: &Member| runtime.block_on(common::status(&member.grpc)).unwrap().founding.unwrap();
    let keys: Vec<v1::FoundingKey> = members.iter().map(founding).collect();
    let mut signers: Vec<_> = keys.iter().map(|key| key.reserve_signer.clone()).collect();
    signers.sort();
    let node = |(id, key): (u64, v1::FoundingKey)| v1::GenesisNode {
        id,
        key: key.node,
        grpc: key.grpc,
        web: key.web,
    };
    let backing = v1::Backing {
        chain_id: 31_337,
        contract: vec![1; 20],
        token: vec![2; 20],
        symbol: "TEST".to_owned(),
        decimals: 6,
        first_block: 1,
        delay_s: 60,
        daily_cap_tokens: 1_000,
        sweep_fee_tokens: 1,
        sweep_min_tokens: 2,
        withdrawal_fee_tokens: 1,
        signers: Some(v1::SignerSet { signers, threshold: 3 }),
        signature_lifetime_s: 60,
        guardians: vec![vec![3; 20]],
        ..Default::default()
    };
    let second_admin = Signer::from_seed([8; 32]).unwrap();
    let genesis = v1::Genesis {
        format: 1,
        network: "backed".to_owned(),
        nodes: (1..).zip(keys).map(node).collect(),
        admin_keys: [admin(), second_admin].map(|key| key.public_key().to_vec()).into(),
        admin_threshold: 2,
        faucet_daily: "0".to_owned(),
        faucet_total: "0".to_owned(),
        beat_ms: common::BEAT_MS,
        r0: vec![7; 32],
        machine_timeout_ms: common::MACHINE_TIMEOUT_MS,
        epoch_beats: 50,
        created_ms: now_ms(),
        economy: Some(v1::Economy { dispute_s: 60, ..Default::default() }),
        tolerates: 1,
        backing: Some(backing),
        ..Default::default()
    }
    .encode_to_vec();
    for member in &members {
        runtime.block_on(common::init(&member.grpc, &genesis)).unwrap();
    }
    Cluster { runtime, members, cluster_id: cluster_id(&genesis), genesis }
}

#[test]
fn a_chain_node_that_hangs_or_is_missing_delays_neither_the_ledger_nor_a_shutdown() {
    let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut cluster = backed(format!("http://{}/secret", hanging.local_addr().unwrap()));
    let (mut connection, _) = hanging.accept().unwrap();
    cluster.account(0);

    let newcomer = Signer::generate().unwrap();
    let id = account_id(&cluster.cluster_id, &newcomer.public_key()).to_vec();
    let newcomers = |cluster: &Cluster| {
        cluster.runtime.block_on(eventually("a list of newcomers", || async {
            let reply =
                client(&cluster.members[0]).await.list_newcomers(v1::ListNewcomersRequest {}).await;
            Some(reply.ok()?.into_inner().accounts)
        }))
    };
    cluster.runtime.block_on(async {
        let (member, request) = (&cluster.members[0], v1::GetPayInRequest { account: id.clone() });
        let pending = eventually("an answer about a pay-in", || async {
            client(member).await.get_pay_in(request.clone()).await.ok()
        });
        let reason = pending.await.into_inner().unavailable;
        assert_eq!(reason, "this coordinator cannot read the chain at the moment");

        // The coordinators without a chain node still announce their signers.
        eventually("the signers of three voters", || async {
            let reserve = client(member).await.get_reserve(v1::GetReserveRequest {}).await.ok()?;
            let reporters = reserve.into_inner().reporters;
            (reporters.iter().filter(|of| !of.signer.is_empty()).count() >= 3).then_some(())
        })
        .await;
        let web = &member.handle().ready().web;
        for (path, expected) in [
            ("/metrics", "\nmatrixai_chain_node_failing 1\n"),
            ("/metrics", "\nmatrixai_reserve_backed 1\n"),
            ("/api/reserve", "\"shortfall\":\"0\""),
            ("/api/withdrawals", "\"withdrawals\":[]"),
            (&format!("/api/pay-in/{}", hex::encode(&id)), "\"waiting\":null"),
            ("/economy", "Only pay-ins create MAI, one for each TEST."),
        ] {
            let body = get(web, path).await.body;
            assert!(body.contains(expected) && !body.contains("/secret"), "{path}: {body}");
        }
    });
    assert_eq!(newcomers(&cluster), [id]);
    cluster.done(&newcomer, vec![v1::command::Kind::CreateAccount(v1::CreateAccount::default())]);
    assert!(newcomers(&cluster).is_empty());

    // A shutdown that had waited for the request would have found its connection closed.
    cluster.members[0].stop();
    connection.set_nonblocking(true).unwrap();
    let still_open = connection.read_to_end(&mut Vec::new()).unwrap_err();
    assert_eq!(still_open.kind(), ErrorKind::WouldBlock);
}

#[test]
fn a_network_that_is_not_backed_says_so() {
    let cluster = Cluster::bootstrapped();
    cluster.runtime.block_on(async {
        let member = &cluster.members[0];
        let refused = client(member).await.get_reserve(v1::GetReserveRequest {}).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition);
        let web = &member.handle().ready().web;
        assert_eq!(get(web, "/api/reserve").await.status, 404);
        assert!(get(web, "/metrics").await.body.contains("\nmatrixai_chain_node_failing 0\n"));
    });
}
