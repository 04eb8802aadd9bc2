//! Tests who is allowed to bootstrap a cluster on a coordinator.

use crate::{
    common::init,
    founded::{Cluster, until},
};
use matrixai_proto::{
    envelope::Signer,
    v1::{GetStatusRequest, InitRequest, cluster_client::ClusterClient},
};
use prost::Message as _;
use tonic::Code;

#[tokio::test(flavor = "multi_thread")]
async fn a_joining_coordinator_cannot_be_bootstrapped() {
    // Nothing listens at the join address, so the coordinator waits indefinitely.
    let cluster = Cluster::start(1, |config| config.join = vec!["127.0.0.1:1".to_owned()]).await;
    let refused =
        init(&cluster.addresses()[0], &cluster.genesis().encode_to_vec()).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(
        refused.message().contains("waiting to join the cluster of 127.0.0.1:1"),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_may_open_as_many_files_as_its_hard_limit_allows() {
    let _cluster = Cluster::start(1, |_| {}).await;
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let wanted = limit.maximum.map_or(1 << 20, |maximum| maximum.min(1 << 20));
    assert!(limit.current.is_none_or(|current| current >= wanted), "{limit:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_requires_the_key_from_the_data_directory() {
    let cluster = Cluster::start(1, |_| {}).await;
    let (address, genesis) = (cluster.addresses()[0].clone(), cluster.genesis().encode_to_vec());
    let mut client = ClusterClient::new(cluster.channel(0));
    let status = client.get_status(GetStatusRequest {}).await.unwrap().into_inner();
    let asks = status.founding.unwrap();
    assert_eq!(cluster.ready(0).founding_key.as_ref(), Some(&asks.path));

    let somebody = Signer::from_seed([3; 32]).unwrap();
    let forged = matrixai_coordinator::bootstrap::claim(&somebody, &asks.node, &genesis);
    for claim in [None, Some(forged)] {
        let refused =
            client.init(InitRequest { genesis: genesis.clone(), claim }).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unauthenticated, "{refused:?}");
        assert!(refused.message().contains(&asks.path), "{refused:?}");
    }

    let founded = init(&address, &genesis).await.unwrap();
    assert!(!std::path::Path::new(&asks.path).exists(), "the key has done its work");
    let status = client.get_status(GetStatusRequest {}).await.unwrap().into_inner();
    assert_eq!(status.founding, None);
    // An operator who was interrupted while bootstrapping several coordinators can repeat the
    // request.
    let again = client.init(InitRequest { genesis, claim: None }).await.unwrap().into_inner();
    assert_eq!(again, founded);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_node_at_a_join_or_introduce_address_is_harmless() {
    let (mut ours, theirs) = (Cluster::start(1, |_| {}).await, Cluster::start(1, |_| {}).await);
    for cluster in [&ours, &theirs] {
        init(&cluster.addresses()[0], &cluster.genesis().encode_to_vec()).await.unwrap();
    }
    let other = theirs.addresses();
    ours.stop(0).await;
    ours.configure(0, |config| (config.join, config.introduce) = (other.clone(), other.clone()));
    ours.restart(0).await;
    let mut client = ClusterClient::new(ours.channel(0));
    let mut notice = String::new();
    until("the operator is told", async || {
        notice = client.get_status(GetStatusRequest {}).await.unwrap().into_inner().notice;
        !notice.is_empty()
    })
    .await;
    assert!(notice.contains(&other[0]) && notice.contains("listed in `join`"), "{notice}");
    // If the coordinator had already failed by itself, stopping it would report the reason here.
    ours.stop(0).await;
}
