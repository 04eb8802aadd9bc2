//! Tells the ledger whether this coordinator can store the evidence of disputes and the checkpoints
//! of trainings.

use crate::{findings, shared::Shared};
use matrixai_proto::v1::{ReportEvidenceSpace, command::Kind};
use matrixai_state::ids::NodeId;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// The interval at which the ledger's record is compared with the store.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the ledger informed of what this coordinator can store, until it stops.
pub(super) async fn run(shared: Shared) {
    let mut ticks = tokio::time::interval(REPORT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = shared.stopping() => return,
        }
        let (Ok(state), Ok(node)) = (shared.stale_view(), shared.node().map(NodeId)) else {
            continue;
        };
        let reserve = shared.artifacts().evidence();
        reserve.forget_closed(&state);
        let found @ (is_full, refuses_checkpoints) =
            (reserve.refused_evidence.is_recent(), reserve.refused_checkpoint.is_recent());
        let is_due = shared.has_caught_up()
            && state.voters().any(|voter| voter.id == node)
            && (state.lacks_evidence_space(node), state.lacks_checkpoint_space(node)) != found;
        drop(state);
        if !is_due {
            continue;
        }
        if is_full {
            tracing::error!(
                "the evidence of a dispute cannot be stored: free disk space, or raise \
                 `artifacts.bytes_max` or `artifacts.evidence_bytes`"
            );
        } else if refuses_checkpoints {
            tracing::error!(
                "trainings are waiting to store their checkpoints: free disk space, or raise \
                 `artifacts.bytes_max`"
            );
        }
        let command =
            Kind::ReportEvidenceSpace(ReportEvidenceSpace { is_full, refuses_checkpoints });
        if let Err(findings::Unavailable(error)) = findings::submit(&shared, command).await {
            tracing::warn!(error, "could not report the space for evidence");
        }
    }
}
