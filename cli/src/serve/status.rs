//! `worker status`: shows what the local worker of a data directory is doing, and what sleeping or
//! switching off would cost its owner.

use crate::output::{self, Format};
use matrixai_client::{Error, Result};
use matrixai_worker::StatusReport;
use serde_json::json;
use std::{path::Path, time::SystemTime};

pub(super) fn run(data: &Path, format: Format) -> Result<()> {
    let is_running =
        matrixai_worker::is_running(data).map_err(|error| Error::usage(error.to_string()))?;
    let report = StatusReport::read(data);
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let exposure = report.as_ref().and_then(|report| report.exposure);
    // The stored state of a worker that has ended is no longer true, but its exposure is.
    let live = report.filter(|_| is_running);
    let keeps_awake = live.as_ref().is_some_and(|report| report.keeps_awake);
    let connected = live.as_ref().map_or(Some(false), |report| report.connected);
    let (state, reason) = match live {
        Some(report) => (report.state, report.reason),
        None => (if is_running { "starting" } else { "stopped" }.to_owned(), None),
    };
    if format == Format::Json {
        output::json(&json!({
            "worker": data.display().to_string(),
            "running": is_running,
            "state": state,
            "reason": reason,
            "connected": connected,
            "exposure": exposure,
            "free": exposure.map(|exposure| exposure.is_free(now_ms)),
            "free_from_ms": exposure.and_then(|exposure| exposure.free_from_ms()),
            "keeps_awake": keeps_awake,
        }));
        return Ok(());
    }
    let because = reason.map(|reason| format!(", because {reason}")).unwrap_or_default();
    // The state "working" includes an idle worker.
    let activity = if state == "working" { "running" } else { state.as_str() };
    let mut text = format!("The worker is {activity}{because}.\n");
    if is_running && connected == Some(false) {
        text += "It is not connected to a coordinator, so it gets no work and cannot answer a \
                 dispute. It keeps trying to connect.\n";
    }
    text += &exposure.map_or_else(
        || "No coordinator has told it yet what switching off would cost.".to_owned(),
        |exposure| exposure.explain(now_ms),
    );
    if keeps_awake {
        text += "\nThe worker postpones this computer's automatic sleep.";
    }
    output::raw(format!("{text}\n").as_bytes());
    Ok(())
}
