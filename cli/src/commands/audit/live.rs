//! Streams the log of a live cluster for a replay. Coordinators are tried in turn, so that another
//! one continues where one has a missing or damaged part. The replay trusts none of them, so the
//! source of an entry does not matter.

// As in the auditor, a large error type is acceptable because an error is created once and ends the
// audit.
#![allow(clippy::result_large_err)]

use crate::output;
use matrixai_client::{Client, rpc::MESSAGE_BYTES_MAX};
use matrixai_coordinator::{
    archive::{ArchiveEntry, ArchiveHead},
    auditor::AuditError,
};
use matrixai_proto::membership::MemberChannel;
use matrixai_proto::v1::{ExportLogRequest, GetStatusRequest, cluster_client::ClusterClient};
use std::{sync::mpsc, time::Duration};
use tokio::time::timeout;
use tonic::Status;

/// The maximum number of entries buffered between the network and the replay.
const BUFFERED_ENTRIES_MAX: usize = 256;
/// The timeout for a coordinator's reply and for each further log entry that it streams.
const RPC_TIMEOUT: Duration = Duration::from_secs(10);

type Sender = mpsc::SyncSender<Result<ArchiveEntry, AuditError>>;

/// Returns the log position after which each responding coordinator's archive begins.
pub(crate) async fn archive_starts(client: &Client) -> Vec<ArchiveHead> {
    let mut starts = Vec::new();
    for (_, channel) in client.coordinators() {
        let mut cluster = ClusterClient::new(channel.clone());
        let Ok(Ok(status)) = timeout(RPC_TIMEOUT, cluster.get_status(GetStatusRequest {})).await
        else {
            continue;
        };
        let Some(archive) = status.into_inner().archive else { continue };
        let Ok(hash) = archive.begins_hash.try_into() else { continue };
        starts.push(ArchiveHead { epoch: archive.begins_epoch, index: archive.begins_index, hash });
    }
    starts
}

/// Streams the log, starting at `from_index`, to the replay thread.
pub(super) fn entries(
    client: Client,
    from_index: u64,
) -> mpsc::Receiver<Result<ArchiveEntry, AuditError>> {
    let (sender, entries) = mpsc::sync_channel(BUFFERED_ENTRIES_MAX);
    tokio::spawn(async move {
        let mut next = from_index;
        loop {
            let (before, mut errors) = (next, Vec::new());
            for (address, channel) in client.coordinators() {
                match export(&client.member_channel(channel), &mut next, &sender).await {
                    Ok(()) => return,
                    Err(reason) => errors.push(format!("{address}: {}", reason.message())),
                }
            }
            let errors = errors.join("; ");
            // Retry as long as there is progress, because a coordinator that failed earlier may
            // have the next entries intact.
            if next == before {
                // A failed send is ignored, because the thread that replays the log may have ended.
                let _ =
                    tokio::task::block_in_place(|| sender.send(Err(AuditError::Source(errors))));
                return;
            }
            output::note(&format!("continuing at entry {next} after these errors: {errors}"));
        }
    });
    entries
}

/// Forwards one coordinator's entries from `next` to the end of its log, or until the receiver is
/// dropped.
async fn export(channel: &MemberChannel, next: &mut u64, sender: &Sender) -> Result<(), Status> {
    let timed_out = |_| {
        Status::deadline_exceeded(format!(
            "the coordinator did not answer within {} s",
            RPC_TIMEOUT.as_secs()
        ))
    };
    let mut cluster =
        ClusterClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let request = ExportLogRequest { from_index: *next, to_index: 0 };
    let mut stream =
        timeout(RPC_TIMEOUT, cluster.export_log(request)).await.map_err(timed_out)??.into_inner();
    while let Some(entry) = timeout(RPC_TIMEOUT, stream.message()).await.map_err(timed_out)?? {
        *next = entry.index.saturating_add(1);
        let entry = ArchiveEntry { index: entry.index, term: entry.term, data: entry.entry };
        // This blocks while the replay is behind, which applies backpressure to the coordinator.
        if tokio::task::block_in_place(|| sender.send(Ok(entry))).is_err() {
            return Ok(());
        }
    }
    Ok(())
}
