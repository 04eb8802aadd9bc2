//! The page for Prometheus: what is counted all the time, what is read of this process now, and the census of the state.

use super::census::Census;
use crate::{grpc::cluster, shared::Shared};
use matrixai_telemetry::MetricsPage;

/// Everything in Prometheus' text format. It is made on a thread that may block, for one caller at a time.
///
/// # Errors
/// Says what went wrong, which is a mistake of ours.
pub(crate) async fn page(shared: &Shared) -> Result<String, String> {
    // The turn goes along with the work: a caller that hangs up must not let the next one begin beside it.
    let mut census = shared.metrics().census.clone().lock_owned().await;
    let shared = shared.clone();
    tokio::task::spawn_blocking(move || write(&shared, &mut census)).await.map_err(|error| error.to_string())?
}

fn write(shared: &Shared, census: &mut Census) -> Result<String, String> {
    let (figures, status) = (shared.metrics(), cluster::status(shared));
    figures.set_role(&status.role);
    let mut own = MetricsPage::for_process("coordinator", &shared.config().data);
    own.add("matrixai_has_leader", "1 while this coordinator knows a leader", (status.leader != 0).into());
    let peers = || status.nodes.iter().filter(|node| node.id != status.node);
    // Of one that was never heard, all that is known is how long this process has listened.
    let listened_s = figures.started.elapsed().as_secs_f64();
    let silences = peers().map(|node| (node.id, (node.heard_ms as f64 / 1e3).min(listened_s)));
    own.add_labelled("matrixai_peer_silence_seconds", "Time since another coordinator was last heard here", "peer", silences);
    let lags = peers().map(|node| (node.id, node.lag as f64));
    own.add_labelled("matrixai_peer_lag_entries", "Committed entries that another one lacks; 0 but on the leader", "peer", lags);
    let mut page = figures.text().map_err(|error| error.to_string())?;
    page.push_str(own.text());
    if let Ok(state) = shared.stale_view() {
        page.push_str(census.of(&state).text());
    }
    Ok(page)
}
