//! `GET /changes`: server-sent events that tell a browser when to refetch a page, and whether the
//! server is up to date.
//!
//! Each message is one word: `changed`, `same`, or `behind` while no up-to-date coordinator
//! responds. Drilling and block events occur constantly, so they do not count as changes. Otherwise
//! an idle page would keep refetching.

use crate::site::{ChangeStatus, Site, ask};
use actix_web::{
    HttpResponse,
    http::header,
    web::{Bytes, Data},
};
use futures::stream;
use matrixai_proto::v1::{self, cluster_client::ClusterClient};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// The interval between heartbeats, which let a browser detect an unresponsive server.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(4);
/// The minimum time between two change notifications to a browser.
const MESSAGE_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The delay before resubscribing to the cluster's events.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn feed(site: Data<Site>) -> HttpResponse {
    let Ok(permit) = Arc::clone(&site.listeners).try_acquire_owned() else {
        return HttpResponse::ServiceUnavailable()
            .insert_header((header::RETRY_AFTER, "10"))
            .finish();
    };
    site.watcher_started.call_once(|| drop(actix_web::rt::spawn(follow(site.clone()))));
    let initial = (site.change_status.subscribe(), None, permit);
    let messages = stream::unfold(initial, async |(mut change_status, last_sent, permit)| {
        if last_sent.is_some() {
            sleep(MESSAGE_INTERVAL_MIN).await;
            // A timeout is not an error: it causes a heartbeat to be sent to the browser.
            let _ = timeout(HEARTBEAT_INTERVAL, change_status.changed()).await;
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
            (change_status, Some(now), permit),
        ))
    });
    HttpResponse::Ok().content_type("text/event-stream").streaming(messages)
}

/// Updates the site's change counter from one cluster event stream, which all listeners share.
async fn follow(site: Data<Site>) {
    while !site.listeners.is_closed() {
        let watched =
            ask!(site, ClusterClient.watch_events, v1::WatchEventsRequest { from_index: 0 });
        if let Ok(mut events) = watched {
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
