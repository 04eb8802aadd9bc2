//! `GET /changes`: server-sent events that tell a browser when to refetch a page, and whether the
//! server is up to date.
//!
//! Each message is one word: `changed`, `same`, or `behind` while no up-to-date coordinator
//! responds. Drilling and block events occur constantly, so they do not count as changes. Otherwise
//! an idle page would keep refetching.
//!
//! All listeners share one subscription under the host's key, so the claim of each listener is checked
//! separately, at the start and then once per heartbeat interval.

use crate::{
    membership::{self, Exclusion},
    response::unauthorized_response,
    site::{ChangeStatus, Site, ask},
};
use actix_web::{
    HttpRequest, HttpResponse,
    http::header,
    web::{Bytes, Data},
};
use futures::stream;
use matrixai_proto::v1::{self, cluster_client::ClusterClient};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Status, Streaming};

/// The interval between heartbeats, which let a browser detect an unresponsive server.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(4);
/// The minimum time between two change notifications to a browser.
const MESSAGE_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The delay before resubscribing to the cluster's events.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A browser's membership claim, and the time at which it was last checked.
#[derive(Debug)]
struct Listener {
    site: Site,
    checked: Option<Instant>,
}

impl Listener {
    /// Returns the reason why the browser must not listen. While no coordinator can decide, the feed only says
    /// that it is behind, so the browser may stay.
    async fn exclusion(&mut self) -> Option<Exclusion> {
        let is_recent = self.checked.is_some_and(|at| at.elapsed() < HEARTBEAT_INTERVAL);
        if is_recent || self.site.agent.is_some() {
            return None;
        }
        self.checked = Some(Instant::now());
        membership::exclusion(&self.site).await.ok().flatten()
    }
}

pub(crate) async fn feed(site: Data<Site>, request: HttpRequest) -> HttpResponse {
    let claim = membership::membership_claim(&request);
    let mut listener = Listener { site: site.with_membership(claim.as_deref()), checked: None };
    if let Some(exclusion) = listener.exclusion().await {
        return unauthorized_response(exclusion.message());
    }
    let Ok(permit) = Arc::clone(&site.listeners).try_acquire_owned() else {
        return HttpResponse::ServiceUnavailable()
            .insert_header((header::RETRY_AFTER, "10"))
            .finish();
    };
    site.watcher_started.call_once(|| drop(actix_web::rt::spawn(follow(site.clone()))));
    let initial = (site.change_status.subscribe(), None, permit, listener);
    let messages =
        stream::unfold(initial, async |(mut change_status, last_sent, permit, mut listener)| {
            if last_sent.is_some() {
                sleep(MESSAGE_INTERVAL_MIN).await;
                // A timeout is not an error: it causes a heartbeat to be sent to the browser.
                let _ = timeout(HEARTBEAT_INTERVAL, change_status.changed()).await;
            }
            if listener.exclusion().await.is_some() {
                return None;
            }
            let now: ChangeStatus = *change_status.borrow_and_update();
            let message = match last_sent {
                _ if permit.semaphore().is_closed() => return None,
                _ if !now.current => "data:behind\n\n",
                Some(last_sent) if last_sent != now => "data:changed\n\n",
                _ => "data:same\n\n",
            };
            Some((
                Ok::<_, Infallible>(Bytes::from_static(message.as_bytes())),
                (change_status, Some(now), permit, listener),
            ))
        });
    HttpResponse::Ok().content_type("text/event-stream").streaming(messages)
}

/// Updates the site's change counter from one cluster event stream, which all listeners share.
async fn follow(site: Data<Site>) {
    while !site.listeners.is_closed() {
        if let Ok(mut events) = subscribe(&site).await {
            let counted = async {
                while let Ok(Some(event)) = events.message().await {
                    if !event.kind.starts_with("unit.")
                        && !matches!(event.kind.as_str(), "block.written" | "block.missed")
                    {
                        site.change_status.send_modify(|change_status| change_status.changes += 1);
                    }
                }
            };
            tokio::select! {
                () = counted => {}
                () = monitor_coordinator(&site) => {}
            }
        }
        // The subscription has ended, so the cluster's events may be missed from now on.
        site.change_status.send_modify(|change_status| {
            *change_status = ChangeStatus { changes: change_status.changes + 1, current: false }
        });
        sleep(RETRY_DELAY).await;
    }
}

async fn subscribe(site: &Site) -> Result<Streaming<v1::Event>, Status> {
    let host = site.as_host(&ask!(site, ClusterClient.get_status, v1::GetStatusRequest {})?);
    ask!(host, ClusterClient.watch_events, v1::WatchEventsRequest { from_index: 0 })
}

/// Returns when the coordinator whose events are being followed stops responding or falls behind.
async fn monitor_coordinator(site: &Site) {
    let mut followed = None;
    while let Ok(status) = ask!(site, ClusterClient.get_status, v1::GetStatusRequest {}) {
        if status.behind || *followed.get_or_insert(status.node) != status.node {
            return;
        }
        site.change_status
            .send_if_modified(|change_status| !std::mem::replace(&mut change_status.current, true));
        sleep(HEARTBEAT_INTERVAL).await;
    }
}
