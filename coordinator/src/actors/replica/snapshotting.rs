//! Snapshot I/O, kept off the replica's thread. A blocking thread writes snapshots, and an
//! asynchronous task fetches them from other coordinators.

use super::{completion::CompletionSender, replay_time::ReplayTime};
use crate::{
    history::History,
    links::Links,
    records::RecordStore,
    replica::Input,
    snapshots::{
        SnapshotHeader, SnapshotRef, SnapshotStore,
        fetch::{SnapshotChunk, SnapshotDownload},
    },
    telemetry::Metrics,
};
use matrixai_proto::v1::{FetchSnapshotRequest, peer_client::PeerClient};
use matrixai_state::State;
use std::{
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};
use tokio::{runtime::Handle, time::timeout};

/// The idle timeout of a snapshot download. The data received so far is kept, so the download can
/// resume.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum response size in bytes, which covers one chunk and its framing.
const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// The maximum number of chunks of a fetched snapshot that are queued for the disk.
const QUEUED_CHUNKS_MAX: usize = 4;

/// The dependencies of the tasks that write and fetch snapshots.
#[derive(Debug, Clone)]
pub(super) struct SnapshotTasks {
    pub(super) snapshots: SnapshotStore,
    pub(super) history: Arc<History>,
    pub(super) records: Arc<RecordStore>,
    pub(super) replay_time: Arc<ReplayTime>,
    pub(super) links: Arc<Links>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) runtime: Handle,
}

impl SnapshotTasks {
    /// Writes a snapshot of the state to disk.
    pub(super) fn save(&self, header: SnapshotHeader, view: Arc<State>, done: CompletionSender) {
        let (snapshots, metrics) = (self.snapshots.clone(), self.metrics.clone());
        let (history, runtime) = (self.history.clone(), self.runtime.clone());
        let (records, replay_time) = (self.records.clone(), self.replay_time.clone());
        replay_time.snapshot_begun();
        self.runtime.spawn_blocking(move || {
            // A restart from this snapshot replays only later entries, so the records and the account
            // statements of earlier entries must be durable first.
            if let Err(error) = records.wait_durable() {
                let reason = format!("its records are not on the disk: {error}");
                return done.send(Input::SnapshotFailed { reason });
            }
            history.wait_durable(header.index, &runtime);
            let start = Instant::now();
            let saved = snapshots.save(&header, &view);
            // The view is dropped early because it keeps old copies of every page that has changed
            // since it was taken.
            drop(view);
            replay_time.snapshot_ended(start.elapsed());
            metrics.full_disks.record("snapshots", saved.as_ref());
            match saved {
                Ok(reference) => {
                    let (index, bytes, seconds) =
                        (header.index, reference.bytes, start.elapsed().as_secs_f64());
                    tracing::info!(index, bytes, seconds, "saved a snapshot");
                    metrics.snapshot_seconds.observe(seconds);
                    done.send(Input::SnapshotSaved { header, reference });
                }
                Err(error) => done.send(Input::SnapshotFailed { reason: error.to_string() }),
            }
        });
    }

    /// Fetches a snapshot from another coordinator and installs it.
    pub(super) fn fetch(&self, from: u64, reference: SnapshotRef, done: CompletionSender) {
        let this = self.clone();
        self.runtime.spawn(async move {
            let index = reference.index;
            match this.download(from, reference).await {
                Ok(()) => {
                    tracing::info!(from, index, "fetched a snapshot from a peer");
                    done.send(Input::SnapshotFetched { index });
                }
                Err(reason) => {
                    tracing::warn!(from, index, reason, "could not fetch a snapshot from a peer");
                    done.send(Input::FetchFailed { index });
                }
            }
        });
    }

    /// Downloads a snapshot. Chunks pass to a blocking thread through a short queue, so the local
    /// disk applies backpressure to the sender.
    async fn download(&self, from: u64, reference: SnapshotRef) -> Result<(), String> {
        let channel = self
            .links
            .channel(from)
            .ok_or("the coordinator that offers the snapshot is unknown")?;
        let (offset, start) = tokio::sync::oneshot::channel();
        let (chunks, queue) = mpsc::sync_channel(QUEUED_CHUNKS_MAX);
        let (snapshots, wanted) = (self.snapshots.clone(), reference.clone());
        let disk = self.runtime.spawn_blocking(move || install(&snapshots, wanted, offset, &queue));
        // If no start offset arrives, there is nothing to download or the disk task has failed; its
        // result is returned below.
        if let Ok(offset) = start.await {
            let SnapshotRef { index, bytes, hash } = reference;
            let claim = Some(self.links.claim(from));
            let request =
                FetchSnapshotRequest { claim, index, bytes, sha256: hash.to_vec(), offset };
            let mut client = PeerClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
            let timed_out = |_| "the peer coordinator did not answer in time".to_owned();
            let refused =
                |status: tonic::Status| format!("{}: {}", status.code(), status.message());
            let opened =
                timeout(IDLE_TIMEOUT, client.fetch_snapshot(request)).await.map_err(timed_out)?;
            let mut stream = opened.map_err(refused)?.into_inner();
            while let Some(chunk) = timeout(IDLE_TIMEOUT, stream.message())
                .await
                .map_err(timed_out)?
                .map_err(refused)?
            {
                let hash = chunk
                    .sha256
                    .as_slice()
                    .try_into()
                    .map_err(|_| "a snapshot chunk has no checksum".to_owned())?;
                let chunk = SnapshotChunk { offset: chunk.offset, bytes: chunk.data, hash };
                let chunks = chunks.clone();
                let sent = self.runtime.spawn_blocking(move || chunks.send(chunk)).await;
                if !matches!(sent, Ok(Ok(()))) {
                    break;
                }
            }
        }
        drop(chunks);
        disk.await.map_err(|error| error.to_string())?
    }
}

fn install(
    snapshots: &SnapshotStore,
    reference: SnapshotRef,
    start: tokio::sync::oneshot::Sender<u64>,
    chunks: &mpsc::Receiver<SnapshotChunk>,
) -> Result<(), String> {
    let mut incoming =
        SnapshotDownload::begin(snapshots, reference).map_err(|error| error.to_string())?;
    if let Some(offset) = incoming.next() {
        // If the download task has exited, it sends no chunks either, and the loop below fails.
        let _ = start.send(offset);
        while let Some(offset) = incoming.next() {
            let chunk =
                chunks.recv().map_err(|_| format!("the download ended early, at byte {offset}"))?;
            incoming.append(&chunk).map_err(|error| error.to_string())?;
        }
    }
    incoming.install().map_err(|error| error.to_string())
}
