//! Reads this machine's disputes from the coordinators, and logs their verdicts.

use crate::coordinators::Coordinators;
use matrixai_proto::v1::{self, jobs_client::JobsClient};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// The time for which one coordinator's answer is awaited.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The first and the longest interval at which a dispute is read while its verdict is awaited. A game
/// can wait for a silent opponent for weeks.
const FOLLOW_INTERVAL_MIN: Duration = Duration::from_secs(1);
const FOLLOW_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The ids of the disputes that are being followed.
pub(crate) type Followed = Mutex<BTreeSet<[u8; 20]>>;

/// Returns the disputes and openings that a request selects. Where one coordinator could lie by omission,
/// the lists of all coordinators are joined.
pub(crate) async fn list(
    coordinators: &Coordinators,
    request: &v1::ListDisputesRequest,
) -> v1::ListDisputesReply {
    try_list(coordinators, request).await.unwrap_or_default()
}

/// Works like [`list`], but returns `None` if no coordinator answers.
pub(crate) async fn try_list(
    coordinators: &Coordinators,
    request: &v1::ListDisputesRequest,
) -> Option<v1::ListDisputesReply> {
    let mut joined: Option<v1::ListDisputesReply> = None;
    for coordinator in coordinators.preferred_first() {
        let mut client = JobsClient::new(coordinator.channel.clone());
        if let Ok(Ok(reply)) = timeout(CALL_TIMEOUT, client.list_disputes(request.clone())).await {
            let v1::ListDisputesReply { disputes, openings, .. } = reply.into_inner();
            let all = joined.get_or_insert_default();
            all.disputes.extend(disputes);
            all.openings.extend(openings);
            if coordinators.distrusted().is_none() {
                break;
            }
        }
    }
    joined
}

/// Follows a dispute in the background until it is closed, unless it is followed already. Its verdict is
/// logged with its explanation, and so is the end of a game that has continued after its verdict.
/// `on_closed` is called at the end.
pub(crate) fn log_verdict(
    coordinators: &Arc<Coordinators>,
    followed: &Arc<Followed>,
    id: [u8; 20],
    on_closed: impl FnOnce() + Send + 'static,
) {
    if !followed.lock().unwrap_or_else(PoisonError::into_inner).insert(id) {
        return;
    }
    let (coordinators, followed) = (Arc::clone(coordinators), Arc::clone(followed));
    tokio::spawn(async move {
        let dispute = hex::encode(id);
        let request = v1::ListDisputesRequest { id_prefix: dispute.clone(), ..Default::default() };
        let (mut interval, mut has_logged) = (FOLLOW_INTERVAL_MIN, false);
        loop {
            sleep(interval).await;
            interval = (interval * 5 / 4).min(FOLLOW_INTERVAL_MAX);
            let Some(found) = list(&coordinators, &request).await.disputes.into_iter().next()
            else {
                continue;
            };
            let is_closed = found.stage == "closed";
            if is_closed || !found.verdict.is_empty() && !std::mem::replace(&mut has_logged, true) {
                let (verdict, explanation) = (found.verdict, found.explanation.join(" "));
                tracing::warn!(dispute, verdict, explanation, "a dispute has its verdict");
            }
            if is_closed {
                break;
            }
        }
        on_closed();
        followed.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
    });
}
