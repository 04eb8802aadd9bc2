//! Compares the reruns of verified programs with the original results (protocol.md §2.12).
//!
//! The leader does this instead of the verifiers, so that no machine ever sees another's results. The
//! state says which comparisons are due and what follows from them, so a new leader only starts again.

mod results;
mod tolerance;

use crate::shared::Shared;
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_proto::{
    envelope::{COMMANDS, random},
    v1::{self, command::Kind},
};
use matrixai_state::{State, arrays::Comparison, command::RerunFinding};
use prost::Message as _;
use results::{ResultReader, Unavailable};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// The number of comparisons that run at the same time.
const CONCURRENT_MAX: usize = 4;
/// The time after which a comparison that the state still lists is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The lifetime of the envelope with a finding, in ms.
const ENVELOPE_TTL_MS: u64 = 60_000;

/// Compares reruns whenever this coordinator leads, until it stops.
pub(crate) async fn run(shared: Shared) {
    shared.initialised().await;
    let Ok(mut views) = shared.subscribe() else { return };
    let mut running = FuturesUnordered::new();
    // The time at which each recent comparison ended, or `None` while it runs.
    let mut started: BTreeMap<_, Option<Instant>> = BTreeMap::new();
    loop {
        started.retain(|_, ended| ended.is_none_or(|at| at.elapsed() < RETRY_AFTER));
        if shared.running().is_ok_and(|of| of.status.borrow().leader == of.node) {
            let state = Arc::clone(&views.borrow_and_update());
            let key = |due: &Comparison| (due.job, due.check, due.attempt);
            let new = state.comparisons().filter(|due| !started.contains_key(&key(due)));
            for due in new.take(CONCURRENT_MAX - running.len()).collect::<Vec<_>>() {
                started.insert(key(&due), None);
                let (shared, state) = (&shared, Arc::clone(&state));
                running.push(async move {
                    if let Err(Unavailable(error)) = report(shared, &state, &due).await {
                        tracing::warn!(job = %due.job, error, "could not compare a rerun");
                    }
                    key(&due)
                });
            }
        }
        tokio::select! {
            Some(key) = running.next() => drop(started.insert(key, Some(Instant::now()))),
            changed = views.changed() => if changed.is_err() { return },
            () = shared.stopping() => return,
        }
    }
}

async fn report(shared: &Shared, state: &State, due: &Comparison) -> Result<(), Unavailable> {
    let reader =
        ResultReader { artifacts: shared.artifacts(), state, job: due.job, task: due.task };
    let (finding, fuel) = compare(&reader, due).await?;
    let (job, finding) = (due.job.0.into(), finding.as_str().to_owned());
    let compared = v1::RerunCompared { job, check: due.check, attempt: due.attempt, finding, fuel };
    let commands = vec![v1::Command { kind: Some(Kind::RerunCompared(compared)) }];
    let payload = v1::Batch { commands, linked: false }.encode_to_vec();
    let id = random().map_err(|_| Unavailable("the random source failed".to_owned()))?;
    let expires_ms = shared.ledger_ms(&*shared.stale_view()?) + ENVELOPE_TTL_MS;
    let envelope =
        shared.node_signer().seal(*state.cluster_id(), COMMANDS, id, expires_ms, payload);
    Ok(shared.submit(envelope).await.map(drop)?)
}

/// Returns the finding on a rerun, and the fuel that the rerun used.
async fn compare(
    reader: &ResultReader<'_>,
    due: &Comparison,
) -> Result<(RerunFinding, u64), Unavailable> {
    let Some(original) = reader.original(&due.original).await? else {
        return Ok((RerunFinding::BadOriginal, 0));
    };
    let Some(rerun) = reader.rerun(due.rerun).await? else {
        return Ok((RerunFinding::BadRerun, 0));
    };
    let confirms = reader.are_equal(&original, &rerun).await?;
    let confirms_dissent = match due.dissent {
        None => false,
        Some(dissent) => match reader.rerun(dissent).await? {
            Some(dissent) => reader.are_equal(&dissent, &rerun).await?,
            // The coordinators have lost a record that they once read, which is no machine's fault.
            None => confirms,
        },
    };
    let finding = match (confirms, confirms_dissent) {
        (true, false) => RerunFinding::Confirms,
        (false, true) => RerunFinding::ConfirmsDissent,
        (true, true) => RerunFinding::ConfirmsBoth,
        (false, false) => RerunFinding::Differs,
    };
    Ok((finding, rerun.fuel))
}
