//! Tests enrolment requests: their validation, who can see them, and how many are kept.

use crate::founded::{Cluster, until};
use matrixai_proto::{
    envelope::Signer,
    v1::{
        EnrolMachine, Inventory, KnockRequest, ListKnocksRequest, command::Kind,
        sharing_client::SharingClient,
    },
};
use tonic::Code;

/// Builds the enrolment request of a new machine.
fn knock(cluster: &Cluster, owner: &[u8], invitation: u8) -> KnockRequest {
    let machine = Signer::generate().unwrap();
    let enrolment = EnrolMachine {
        machine_key: machine.public_key().to_vec(),
        possession: machine
            .sign_raw(&[b"MatrixAI/enrol/v1", &cluster.id[..], owner].concat())
            .to_vec(),
        inventory: Some(Inventory { cores: 1, ram_bytes: 1 << 30, ..Inventory::default() }),
    };
    KnockRequest {
        owner: owner.to_vec(),
        invitation: vec![invitation; 8],
        enrolment: Some(enrolment),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn enrolment_requests_are_validated_limited_and_scoped_to_their_invitation() {
    let cluster = Cluster::bootstrap(|_| {}).await;
    let ((_, other), (key, owner)) = (cluster.account().await, cluster.account().await);
    let client = || SharingClient::new(cluster.channel(0));
    let answer = async |request: &KnockRequest| {
        client()
            .knock(request.clone())
            .await
            .map(|reply| reply.get_ref().enrolled)
            .map_err(|status| status.code())
    };
    let seen = async |owner: &[u8], invitation: u8| {
        let request = ListKnocksRequest { owner: owner.to_vec(), invitation: vec![invitation; 8] };
        client().list_knocks(request).await.unwrap().into_inner().machines
    };
    let honest = knock(&cluster, &owner, 0);
    until("the owner is known there", async || answer(&honest).await == Ok(false)).await;
    assert!(seen(&owner, 1).await.is_empty() && seen(&other, 0).await.is_empty());

    let mut wordy = knock(&cluster, &owner, 0);
    wordy.enrolment.as_mut().unwrap().inventory.as_mut().unwrap().os = "x".repeat(129);
    for (request, code) in [
        (knock(&cluster, &[9; 20], 0), Code::NotFound),
        (KnockRequest { owner: other.clone(), ..honest.clone() }, Code::Unauthenticated),
        (KnockRequest { invitation: Vec::new(), ..honest.clone() }, Code::InvalidArgument),
        (KnockRequest { enrolment: None, ..honest.clone() }, Code::InvalidArgument),
        (wordy, Code::InvalidArgument),
    ] {
        assert_eq!(answer(&request).await, Err(code));
    }

    // The limits are 16 requests per invitation and 64 per address, one of which the honest machine
    // uses.
    let mut heard = [0; 5];
    for (invitation, heard) in (1..).zip(&mut heard) {
        for _ in 0..17 {
            match answer(&knock(&cluster, &owner, invitation)).await {
                Ok(_) => *heard += 1,
                Err(code) => assert_eq!(code, Code::ResourceExhausted),
            }
        }
    }
    assert_eq!(heard, [16, 16, 16, 15, 0]);
    assert_eq!(answer(&honest).await, Ok(false), "who was there first stays");

    let [waiting] = seen(&owner, 0).await.try_into().unwrap();
    let outcomes = cluster.submit(&key, vec![Kind::EnrolMachine(waiting.enrolment.unwrap())]).await;
    assert_eq!((outcomes[0].code, &outcomes[0].id), (0, &waiting.machine));
    assert!(seen(&owner, 0).await.is_empty());
    until("it hears that it is enrolled", async || answer(&honest).await == Ok(true)).await;
}
