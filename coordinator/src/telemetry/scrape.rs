//! Builds the `/metrics` page from the continuously updated metrics, the current process metrics,
//! and the metrics derived from the state.

use super::census::Census;
use crate::{grpc::cluster, shared::Shared};
use matrixai_telemetry::MetricsPage;

/// Returns all metrics in the Prometheus text format. The page is built on a blocking thread, for
/// one caller at a time.
///
/// # Errors
/// Returns a message if encoding fails, which would be a bug.
pub(crate) async fn page(shared: &Shared) -> Result<String, String> {
    // The lock moves into the task, so that a caller that disconnects cannot let a second scrape
    // run concurrently.
    let mut census = shared.metrics().census.clone().lock_owned().await;
    let shared = shared.clone();
    tokio::task::spawn_blocking(move || write(&shared, &mut census))
        .await
        .map_err(|error| error.to_string())?
}

fn write(shared: &Shared, census: &mut Census) -> Result<String, String> {
    let (metrics, status) = (shared.metrics(), cluster::status(shared));
    metrics.set_role(&status.role);
    let mut own = MetricsPage::for_process("coordinator", &shared.config().data);
    own.add(
        "matrixai_has_leader",
        "1 while this coordinator knows the current leader",
        (status.leader != 0).into(),
    );
    let peers = || status.nodes.iter().filter(|node| node.id != status.node);
    // For a peer that has never been heard, the silence is reported as this process's uptime.
    let uptime_s = metrics.started.elapsed().as_secs_f64();
    let silences = peers().map(|node| (node.id, (node.heard_ms as f64 / 1e3).min(uptime_s)));
    own.add_labelled(
        "matrixai_peer_silence_seconds",
        "Time since this coordinator last received a message from the peer",
        "peer",
        silences,
    );
    let lags = peers().map(|node| (node.id, node.lag as f64));
    own.add_labelled(
        "matrixai_peer_lag_entries",
        "Number of committed entries that the peer lacks; reported only by the leader, and 0 \
         elsewhere",
        "peer",
        lags,
    );
    own.add(
        "matrixai_tolerated_dishonest_coordinators",
        "Number of dishonest coordinators that the certified log tolerates",
        status.tolerates.into(),
    );
    own.add(
        "matrixai_equivocations",
        "Number of proofs that this coordinator holds of a member that signed two entries for one position",
        status.equivocations.len() as f64,
    );
    if let (Ok(running), Ok(state)) = (shared.running(), shared.stale_view()) {
        own.add(
            "matrixai_record_tiles_missing",
            "Number of tiles of records that this coordinator lacks or cannot read",
            running.records.missing_tiles(&state) as f64,
        );
        own.add(
            "matrixai_beacon_key_needed",
            "1 while the current voters have not generated the beacon's threshold key",
            (!state.is_former() && state.needs_beacon_key()).into(),
        );
        own.add(
            "matrixai_beacon_faulty_dealers",
            "Number of voters that are proven to have dealt an invalid share of the beacon's key",
            state.faulty_dealers().count() as f64,
        );
    }
    if let Some(tls) = shared.certificates() {
        let expiries = [("own", tls.own_expiry_s()), ("authority", tls.authority_expiry_s())];
        own.add_labelled(
            "matrixai_certificate_expiry_seconds",
            "Time at which a TLS certificate expires, in seconds since the Unix epoch",
            "certificate",
            expiries.into_iter().filter_map(|(of, expiry_s)| Some((of, expiry_s? as f64))),
        );
    }
    super::reserve::own(shared, &mut own);
    let mut page = metrics.text().map_err(|error| error.to_string())?;
    page.push_str(own.text());
    if let Ok(state) = shared.stale_view() {
        page.push_str(census.of(&state).text());
        page.push_str(super::reserve::replicated(&state).text());
    }
    Ok(page)
}
