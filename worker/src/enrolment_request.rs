//! Requests enrolment for a machine whose worker has no owner key, and waits for the owner to
//! approve it. Coordinators do not share pending enrolments, and the owner may use any of them, so
//! the request is sent to all.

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

const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which the list of coordinators is refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);

/// Sends enrolment requests until a coordinator reports that the owner has signed.
pub(crate) async fn until_enrolled(
    coordinators: &Coordinators,
    cluster: &Hash,
    (invitation, enrolment): (Invitation, EnrolMachine),
    call_timeout: Duration,
) {
    let (owner, invitation) = (invitation.owner.to_vec(), invitation.bytes.to_vec());
    let request = KnockRequest { owner, invitation, enrolment: Some(enrolment) };
    loop {
        for coordinator in coordinators.preferred_first() {
            if let Ok(info) = cluster_of(coordinator.channel.clone(), call_timeout).await
                && info.cluster == *cluster
            {
                coordinators.learn(&info.coordinators);
                break;
            }
        }
        // Poll each coordinator independently, so that an unresponsive one does not delay the
        // others.
        let all = coordinators.preferred_first();
        let requests =
            select_all(all.iter().map(|coordinator| {
                Box::pin(request_enrolment(coordinator, &request, call_timeout))
            }));
        if timeout(REFRESH_INTERVAL, requests).await.is_ok() {
            return;
        }
    }
}

async fn request_enrolment(
    coordinator: &Coordinator,
    request: &KnockRequest,
    call_timeout: Duration,
) {
    let mut client = SharingClient::new(coordinator.channel.clone());
    // Log each distinct error once instead of on every attempt.
    let mut last_reason = String::new();
    loop {
        let reason = match timeout(call_timeout, client.knock(request.clone())).await {
            Ok(Ok(reply)) if reply.get_ref().enrolled => return,
            Ok(Ok(_)) => String::new(),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                "this coordinator's version supports enrolment only with `--owner KEYFILE`"
                    .to_owned()
            }
            Ok(Err(status)) => format!("{}: {}", status.code(), status.message()),
            Err(_) => format!("the coordinator did not answer for {} ms", call_timeout.as_millis()),
        };
        if reason != last_reason && !reason.is_empty() {
            tracing::warn!(
                address = coordinator.address,
                reason,
                "the enrolment request failed, so the owner cannot see this machine at this \
                 coordinator; retrying"
            );
        }
        last_reason = reason;
        sleep(REQUEST_INTERVAL).await;
    }
}
