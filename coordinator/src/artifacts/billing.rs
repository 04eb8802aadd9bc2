//! Reports to the ledger how much this coordinator stores for each account, for its bills and its usage reports.

use super::blocking;
use crate::{findings, shared::Shared};
use matrixai_proto::v1::{ReportStorage, StorageReading, command::Kind};
use matrixai_state::{State, ids::NodeId};
use std::{collections::BTreeSet, sync::Arc};

/// The maximum number of measurements in one report. The next report has the rest.
const READINGS_MAX: usize = 512;

/// Submits the measurements that the ledger lacks, if this coordinator is a voter.
pub(super) async fn report(shared: &Shared, state: &State) {
    let Ok(node) = shared.node().map(NodeId) else { return };
    if !shared.has_caught_up() || state.voters().all(|voter| voter.id != node) {
        return;
    }
    let quota = Arc::clone(&shared.artifacts().quota);
    let usages = blocking(move || quota.usages());
    let usages = match usages.await {
        Ok(usages) => usages,
        Err(error) => return tracing::warn!(%error, "could not read the accounts' use of storage"),
    };
    let accounts: BTreeSet<_> = state.billed_accounts().chain(usages.keys().copied()).collect();
    let readings: Vec<_> = (accounts.into_iter())
        .map(|account| (account, usages.get(&account).map_or(0, |bytes| bytes >> 20)))
        .filter(|(account, mib)| state.needs_reading(node, *account, *mib))
        .map(|(account, mib)| StorageReading { account: account.0.into(), mib })
        .take(READINGS_MAX)
        .collect();
    if !readings.is_empty()
        && let Err(findings::Unavailable(error)) =
            findings::submit(shared, Kind::ReportStorage(ReportStorage { readings })).await
    {
        tracing::warn!(error, "could not report the accounts' use of storage");
    }
}
