//! A machine whose worker has no key of the owner asks to be enrolled, and waits. Coordinators do not tell each other of that, and the
//! owner may look at any of them, so it knocks at all.

use crate::{
    coordinators::{Coordinator, Coordinators},
    invitation::Invitation,
    session::cluster_of,
};
use futures::future::select_all;
use matrixai_proto::v1::{EnrolMachine, KnockRequest, sharing_client::SharingClient};
use matrixai_protocol::Hash;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Code;

const KNOCK_EVERY: Duration = Duration::from_secs(1);
/// How often it asks who the coordinators are.
const LEARN_EVERY: Duration = Duration::from_secs(600);

/// Returns once a coordinator says that the owner has signed.
pub(crate) async fn until_enrolled(
    coordinators: &Coordinators,
    cluster: &Hash,
    (invitation, enrolment): (Invitation, EnrolMachine),
    patience: Duration,
) {
    let (owner, invitation) = (invitation.owner.to_vec(), invitation.bytes.to_vec());
    let request = KnockRequest { owner, invitation, enrolment: Some(enrolment) };
    loop {
        for coordinator in coordinators.around() {
            if let Ok(met) = cluster_of(coordinator.channel.clone(), patience).await
                && met.cluster == *cluster
            {
                coordinators.learn(&met.coordinators);
                break;
            }
        }
        // Each by itself: one that hangs does not delay the knocks at the others.
        let all = coordinators.around();
        let knocking = select_all(all.iter().map(|coordinator| Box::pin(knock(coordinator, &request, patience))));
        if timeout(LEARN_EVERY, knocking).await.is_ok() {
            return;
        }
    }
}

async fn knock(coordinator: &Coordinator, request: &KnockRequest, patience: Duration) {
    let mut client = SharingClient::new(coordinator.channel.clone());
    // What is the matter stands in the log once, not at each try.
    let mut said = String::new();
    loop {
        let why = match timeout(patience, client.knock(request.clone())).await {
            Ok(Ok(reply)) if reply.get_ref().enrolled => return,
            Ok(Ok(_)) => String::new(),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                "it is of a version that enrols only with `--owner KEYFILE`".to_owned()
            }
            Ok(Err(status)) => format!("{}: {}", status.code(), status.message()),
            Err(_) => format!("no answer for {} ms", patience.as_millis()),
        };
        if why != said && !why.is_empty() {
            tracing::warn!(address = coordinator.address, why, "its owner does not see it there; it goes on trying");
        }
        said = why;
        sleep(KNOCK_EVERY).await;
    }
}
