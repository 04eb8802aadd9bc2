//! Checks whether the portal can do its work, for `/health` and `/metrics`.

use crate::shared::Shared;
use matrixai_client::rpc;
use std::time::{Duration, Instant};
use tokio::{sync::Mutex, time::timeout};

/// The time for which a result is reused. Anybody may call the routes, and must not be able to flood the
/// cluster or the database through them.
const RESULT_LIFETIME: Duration = Duration::from_secs(1);
/// The time within which the cluster must answer. It is below the default timeout of a Prometheus scrape.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The latest result of the check, with the time at which it ended.
#[derive(Default)]
pub(crate) struct Health(Mutex<Option<(Instant, Option<String>)>>);

impl Health {
    /// Returns a public sentence about the reason why the portal cannot work, or `None` if it can. The
    /// gauges of the metrics are updated too, and a change is logged.
    pub(crate) async fn problem(&self, shared: &Shared) -> Option<String> {
        let mut latest = self.0.lock().await;
        let previous = match &*latest {
            Some((at, problem)) if at.elapsed() < RESULT_LIFETIME => return problem.clone(),
            Some((_, problem)) => problem.clone(),
            None => None,
        };
        let problem = check_database(shared).and(check_cluster(shared).await).err();
        shared.metrics.healthy.set(problem.is_none().into());
        if problem != previous {
            (shared.log)(problem.as_deref().unwrap_or("The portal is healthy again."));
        }
        *latest = Some((Instant::now(), problem.clone()));
        problem
    }
}

fn check_database(Shared { store, metrics, .. }: &Shared) -> Result<(), String> {
    let totals = store.outbox_totals().map_err(|_| "The portal cannot read its database.")?;
    metrics.subscriptions.set(totals.subscriptions);
    metrics.failing_subscriptions.set(totals.failing_subscriptions);
    metrics.waiting_messages.set(totals.waiting_messages);
    metrics.dropped_messages.set(totals.dropped_messages);
    Ok(())
}

async fn check_cluster(shared: &Shared) -> Result<(), String> {
    match timeout(READ_TIMEOUT, shared.client.policy()).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) if rpc::is_denied(&error) => Err(format!(
            "The cluster does not accept the portal's reader key ({}). Renew that key, or replace \
             it and restart the portal.",
            error.name()
        )),
        Ok(Err(_)) | Err(_) => Err("The portal cannot reach the cluster.".to_owned()),
    }
}
