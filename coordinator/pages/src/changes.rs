//! `GET /changes`: server-sent events that say when pages are worth fetching again, and that their server still knows what happens.
//!
//! Messages are one word: `changed`, `same`, or `behind` while no coordinator answers that knows what was decided lately. Drilling and
//! blocks never stop, so they count as no change: an idle page would otherwise never rest.

use crate::site::{Pulse, Site, ask};
use actix_web::{
    HttpResponse,
    http::header,
    web::{Bytes, Data},
};
use futures::stream;
use matrixai_proto::v1::{self, cluster_client::ClusterClient};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// A browser hears something this often, and so notices a server that hangs.
const BEAT: Duration = Duration::from_secs(4);
/// Least time between two messages to a browser.
const SPACING: Duration = Duration::from_millis(250);
/// Between two tries to follow the cluster's events.
const PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn feed(site: Data<Site>) -> HttpResponse {
    let Ok(place) = Arc::clone(&site.listeners).try_acquire_owned() else {
        return HttpResponse::ServiceUnavailable().insert_header((header::RETRY_AFTER, "10")).finish();
    };
    site.pulse_begun.call_once(|| drop(actix_web::rt::spawn(follow(site.clone()))));
    let begun = (site.pulse.subscribe(), None, place);
    let messages = stream::unfold(begun, async |(mut pulse, told, place)| {
        if told.is_some() {
            sleep(SPACING).await;
            // Silence is answered, too.
            let _ = timeout(BEAT, pulse.changed()).await;
        }
        let now: Pulse = *pulse.borrow_and_update();
        let message = match told {
            _ if place.semaphore().is_closed() => return None,
            _ if !now.current => "data:behind\n\n",
            Some(told) if told != now => "data:changed\n\n",
            _ => "data:same\n\n",
        };
        Some((Ok::<_, Infallible>(Bytes::from_static(message.as_bytes())), (pulse, Some(now), place)))
    });
    HttpResponse::Ok().content_type("text/event-stream").streaming(messages)
}

/// Keeps the site's pulse, for all its listeners by one stream of events.
async fn follow(site: Data<Site>) {
    while !site.listeners.is_closed() {
        let watched = ask!(site, ClusterClient.watch_events, v1::WatchEventsRequest { from_index: 0 });
        if let Ok(mut events) = watched {
            let counted = async {
                while let Ok(Some(event)) = events.message().await {
                    if !event.kind.starts_with("unit.")
                        && !matches!(event.kind.as_str(), "block.written" | "block.missed")
                    {
                        site.pulse.send_modify(|pulse| pulse.changes += 1);
                    }
                }
            };
            tokio::select! {
                () = counted => {}
                () = confirm(&site) => {}
            }
        }
        // Events may be missed from now on.
        site.pulse.send_modify(|pulse| *pulse = Pulse { changes: pulse.changes + 1, current: false });
        sleep(PAUSE).await;
    }
}

/// Ends when the coordinator whose events are followed no longer answers, or is behind.
async fn confirm(site: &Site) {
    let mut followed = None;
    while let Ok(status) = ask!(site, ClusterClient.get_status, v1::GetStatusRequest {}) {
        if status.behind || *followed.get_or_insert(status.node) != status.node {
            return;
        }
        site.pulse.send_if_modified(|pulse| !std::mem::replace(&mut pulse.current, true));
        sleep(BEAT).await;
    }
}
