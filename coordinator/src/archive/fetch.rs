//! Downloads missing archive files from any coordinator that has them: files from before this
//! member's first snapshot, and files quarantined as corrupt. The newest file is fetched first,
//! because each file contains the hash of its predecessor.
//!
//! The same task continuously scrubs the files on disk at a low rate, to find corruption while
//! other copies still exist, and moves older files into packs.

use super::{ArchiveHead, SealedFiles, store::ArchiveDownload};
use crate::{links::Links, shared::Shared};
use matrixai_proto::v1::{FetchSegmentRequest, peer_client::PeerClient};
use matrixai_protocol::Hash;
use matrixai_state::{
    State,
    ids::NodeId,
    nodes::{NodeMembership, NodeRow},
};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};

/// The interval between checks for missing files of the log archive.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of bytes scrubbed after each check, rounded up to a whole file. This covers 1 GiB in
/// about 17 minutes.
const SCRUB_BYTES_PER_POLL: u64 = 1 << 20;
/// The idle timeout of a download from another coordinator.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum response size in bytes, which covers one chunk and its framing.
const RESPONSE_BYTES_MAX: usize = 2 << 20;

/// The background task that fetches missing files of the log archive, checks stored ones for
/// corruption and packs them.
#[derive(Debug)]
pub(crate) struct ArchiveFetcher {
    pub(crate) files: Arc<SealedFiles>,
    /// The head of this coordinator's log archive, which is its newest boundary between archive
    /// files.
    pub(crate) head: watch::Receiver<ArchiveHead>,
    /// The hash of the boundary at which this era's archive starts, if the cluster was restored. No
    /// coordinator has earlier files.
    pub(crate) era_start_hash: Option<Hash>,
    pub(crate) views: watch::Receiver<Arc<State>>,
    pub(crate) links: Arc<Links>,
    /// The id of this coordinator.
    pub(crate) node: NodeId,
    pub(crate) segments_kept: u64,
}

impl ArchiveFetcher {
    /// Runs the task that maintains the log archive until the coordinator shuts down.
    pub(crate) async fn run(self, shared: Shared) {
        tokio::select! {
            () = self.work() => {}
            () = shared.stopping() => {}
        }
    }

    async fn work(&self) {
        let (mut read, mut first_peer) = (0, 0usize);
        loop {
            sleep(POLL_INTERVAL).await;
            while let Some((epoch, hash)) = self.missing() {
                if !self.fetch_from_any(epoch, hash, first_peer).await {
                    first_peer += 1;
                    break;
                }
            }
            self.pack().await;
            read = self.scrub(read).await;
        }
    }

    async fn pack(&self) {
        // With a retention limit the number of files is already bounded, and space is freed sooner
        // if files can be removed individually.
        if self.segments_kept > 0 {
            return;
        }
        let files = self.files.clone();
        // A full disk is reported by the archive writer, which needs the space more urgently.
        if let Ok(Err(error)) = spawn_blocking(move || files.pack()).await {
            tracing::debug!(%error, "could not pack older archive files; they remain separate \
                files for now");
        }
    }

    /// Returns the epoch and hash of the newest missing archive file whose hash is known.
    fn missing(&self) -> Option<(u64, Hash)> {
        let head = *self.head.borrow();
        let kept = if self.segments_kept == 0 { u64::MAX } else { self.segments_kept };
        let (epoch, named) =
            self.files.missing(head.epoch.saturating_sub(kept).saturating_add(1), head.epoch)?;
        let view = self.views.borrow().clone();
        let attested = || {
            let row = view.epochs().find(|row| row.epoch == epoch)?;
            row.segment()
        };
        let own = (epoch == head.epoch).then_some(head.hash);
        let hash = named.or(own).or_else(attested)?;
        (self.era_start_hash != Some(hash)).then_some((epoch, hash))
    }

    async fn fetch_from_any(&self, epoch: u64, hash: Hash, first_peer: usize) -> bool {
        let view = self.views.borrow().clone();
        let is_peer = |row: &&NodeRow| row.id != self.node && row.status != NodeMembership::Removed;
        let others: Vec<u64> = view.nodes().filter(is_peer).map(|row| row.id.0).collect();
        for at in 0..others.len() {
            let from = others[(first_peer + at) % others.len()];
            match self.fetch(from, epoch, hash).await {
                Ok(()) => {
                    tracing::info!(from, epoch, "fetched a missing archive file from a peer");
                    return true;
                }
                Err(reason) => {
                    tracing::debug!(
                        from,
                        epoch,
                        reason,
                        "could not fetch a missing archive file from a peer"
                    )
                }
            }
        }
        false
    }

    async fn fetch(&self, from: u64, epoch: u64, hash: Hash) -> Result<(), String> {
        let channel = self.links.channel(from).ok_or("there is no connection to the peer")?;
        let mut client = PeerClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let timed_out = |_| "the peer coordinator did not answer in time".to_owned();
        let refused = |status: tonic::Status| format!("{}: {}", status.code(), status.message());
        let request = FetchSegmentRequest { claim: Some(self.links.claim(from)), epoch };
        let opened =
            timeout(IDLE_TIMEOUT, client.fetch_segment(request)).await.map_err(timed_out)?;
        let mut stream = opened.map_err(refused)?.into_inner();
        let mut incoming = ArchiveDownload::new(self.files.clone(), epoch, hash);
        while let Some(piece) =
            timeout(IDLE_TIMEOUT, stream.message()).await.map_err(timed_out)?.map_err(refused)?
        {
            let pushed = spawn_blocking(move || incoming.push(&piece.data).map(|()| incoming));
            incoming = pushed
                .await
                .map_err(|error| error.to_string())?
                .map_err(|error| error.to_string())?;
        }
        let finished =
            spawn_blocking(move || incoming.finish()).await.map_err(|error| error.to_string())?;
        finished.map(|_| ()).map_err(|error| error.to_string())
    }

    /// Verifies the archive files that follow epoch `after` and quarantines corrupt ones. Returns
    /// the last epoch verified, or 0 after the newest file.
    async fn scrub(&self, after: u64) -> u64 {
        let files = self.files.clone();
        let reading = spawn_blocking(move || {
            let (mut at, mut bytes) = (after, 0);
            while bytes < SCRUB_BYTES_PER_POLL {
                let Some(segment) = files.local_after(at) else { return 0 };
                if let Some(Err(error)) = files.entries(&segment).find(Result::is_err) {
                    files.on_read_error(segment.epoch(), &error);
                }
                (at, bytes) = (segment.epoch(), bytes + segment.bytes);
            }
            at
        });
        reading.await.unwrap_or(0)
    }
}
