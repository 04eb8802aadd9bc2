//! Finds the open streams whose keys have lost their authorisation. A stream needs no coordinator once it is
//! open, so the worker has to ask.

use crate::coordinators::Coordinators;
use matrixai_proto::v1::{CheckStreamsRequest, StreamHolder, teams_client::TeamsClient};
use std::{
    future::pending,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(1_500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The most holders in one request.
const HOLDERS_MAX: usize = 1_024;

/// The holders of the open streams, each with the channel that ends its stream.
#[derive(Debug, Default)]
pub(super) struct Revocations(Mutex<Vec<(StreamHolder, oneshot::Sender<()>)>>);

impl Revocations {
    /// Starts the periodic check, which makes no calls while no stream is open.
    pub(super) fn start(coordinators: &Arc<Coordinators>) -> Arc<Self> {
        let revocations = Arc::<Self>::default();
        tokio::spawn(check_periodically(Arc::downgrade(&revocations), Arc::clone(coordinators)));
        revocations
    }

    fn watched(&self) -> MutexGuard<'_, Vec<(StreamHolder, oneshot::Sender<()>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until a holder's key may no longer connect to its job. An older coordinator names no holder.
    pub(super) async fn wait(&self, holder: Option<StreamHolder>) {
        let (sender, ended) = oneshot::channel();
        self.watched().extend(holder.map(|holder| (holder, sender)));
        if ended.await.is_err() {
            pending().await
        }
    }
}

async fn check_periodically(revocations: Weak<Revocations>, coordinators: Arc<Coordinators>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(revocations) = revocations.upgrade() else { return };
        revocations.watched().retain(|(_, sender)| !sender.is_closed());
        let holders =
            Vec::from_iter(revocations.watched().iter().map(|(holder, _)| holder.clone()));
        for holders in holders.chunks(HOLDERS_MAX) {
            let ended = ended_among(&coordinators, holders).await;
            for (_, sender) in
                revocations.watched().extract_if(.., |(holder, _)| ended.contains(holder))
            {
                sender.send(()).ok();
            }
        }
    }
}

/// Asks the coordinators in turn. Streams stay open if none answers, because they are meant to outlast outages.
async fn ended_among(coordinators: &Coordinators, holders: &[StreamHolder]) -> Vec<StreamHolder> {
    for coordinator in coordinators.preferred_first() {
        let mut teams = TeamsClient::new(coordinator.channel.clone());
        let call = teams.check_streams(CheckStreamsRequest { holders: holders.to_vec() });
        if let Ok(Ok(reply)) = timeout(CALL_TIMEOUT, call).await {
            return reply.into_inner().ended;
        }
    }
    Vec::new()
}
