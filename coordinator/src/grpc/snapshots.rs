//! Streams snapshot files to a coordinator that has fallen far behind, or to a client that is
//! making a backup.

use super::{
    stopping::UntilShutdown,
    transfer_slot::{SlotGuard, TransferSlot},
};
use crate::{
    shared::Shared,
    snapshots::{
        SnapshotRef, SnapshotStore,
        fetch::{CHUNK_BYTES, SnapshotChunk},
    },
};
use matrixai_proto::v1::{FetchSnapshotRequest, SnapshotPiece};
use matrixai_transport::Caller;
use std::{
    pin::Pin,
    time::{Duration, Instant},
};
use tokio::{
    sync::{Semaphore, mpsc},
    task::spawn_blocking,
    time::timeout,
};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Request, Status};

/// The maximum number of chunks queued for the network.
const QUEUED_CHUNKS_MAX: usize = 4;
/// The maximum number of coordinators that download a snapshot concurrently.
const FETCHES_MAX: usize = 4;
/// The time after which a reader that reads nothing is disconnected.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum time to wait for a snapshot to be written.
const SAVE_TIMEOUT: Duration = Duration::from_secs(600);

/// The sending end of a stream of snapshot chunks.
type Sender = mpsc::Sender<Result<SnapshotPiece, Status>>;
/// A stream of snapshot chunks.
pub(crate) type SnapshotStream = Pin<Box<dyn Stream<Item = Result<SnapshotPiece, Status>> + Send>>;

/// Streams the requested snapshot file to another coordinator.
///
/// # Errors
/// Returns UNAUTHENTICATED without a valid claim, and NOT_FOUND if the file has been deleted.
pub(crate) async fn fetch(
    shared: &Shared,
    request: Request<FetchSnapshotRequest>,
) -> Result<SnapshotStream, Status> {
    static PERMITS: Semaphore = Semaphore::const_new(FETCHES_MAX);
    let caller = request.extensions().get::<Caller>().cloned();
    let FetchSnapshotRequest { claim, index, bytes, sha256, offset } = request.into_inner();
    let from = shared.check_peer_claim(claim.as_ref(), caller.as_ref())?.from;
    let hash =
        sha256.try_into().map_err(|_| Status::invalid_argument("sha256 must be 32 bytes long"))?;
    let permit = PERMITS.try_acquire().map_err(|_| {
        Status::resource_exhausted("too many coordinators are already fetching a snapshot")
    })?;
    tracing::info!(to = from, index, offset, "sending a snapshot");
    let snapshots = shared.running()?.snapshots.clone();
    Ok(stream(shared, move |sender| async move {
        let _permit = permit;
        send(&snapshots, &SnapshotRef { index, bytes, hash }, offset, &sender, None).await
    }))
}

/// Takes a snapshot of the current state and streams it. The stream opens immediately, and its
/// first chunk arrives once the snapshot is written.
///
/// # Errors
/// Returns UNAVAILABLE without a quorum, and RESOURCE_EXHAUSTED while another backup is being
/// written or read at an adequate rate.
pub(crate) async fn save(shared: &Shared) -> Result<SnapshotStream, Status> {
    // Only one backup runs at a time, because each takes a snapshot and only the two newest
    // snapshots are kept.
    static BACKUP_SLOT: TransferSlot = TransferSlot::new();
    let busy = || Status::resource_exhausted("another backup is being made: try again shortly");
    let guard = BACKUP_SLOT.try_acquire(Instant::now()).ok_or_else(busy)?;
    let index = shared.view().await?.index();
    let shared_too = shared.clone();
    Ok(stream(shared, move |sender| async move {
        let snapshots = shared_too.running()?.snapshots.clone();
        let written = written(&shared_too, index);
        let reference = tokio::select! {
            reference = written => reference?,
            () = sender.closed() => return Ok(()),
        };
        guard.begin(Instant::now());
        tokio::select! {
            sent = send(&snapshots, &reference, 0, &sender, Some(&guard)) => sent,
            () = guard.preempted() => Err(Status::resource_exhausted("this backup was read too \
                slowly and another client needs one: try again later")),
        }
    }))
}

/// Waits for a snapshot at `index` or later, and returns the newest snapshot.
async fn written(shared: &Shared, index: u64) -> Result<SnapshotRef, Status> {
    let running = shared.running()?;
    let mut status = running.status.clone();
    if status.borrow().snapshot < index {
        running.replica.request_snapshot()?;
    }
    // The status guard must not be held across the next await.
    let written = timeout(SAVE_TIMEOUT, async {
        status.wait_for(|status| status.snapshot >= index).await.is_ok()
    })
    .await;
    if written != Ok(true) {
        return Err(Status::unavailable(
            "no snapshot was written in time: see this coordinator's log",
        ));
    }
    let snapshots = running.snapshots.clone();
    let newest = blocking(move || snapshots.newest_reference()).await?;
    newest.ok_or_else(|| Status::unavailable("the snapshot has already been deleted: try again"))
}

/// Returns a stream that `work` fills in a background task. An error from `work` ends the stream.
fn stream<W>(shared: &Shared, work: impl FnOnce(Sender) -> W) -> SnapshotStream
where
    W: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (sender, pieces) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let work = work(sender.clone());
    tokio::spawn(async move {
        if let Err(status) = work.await {
            // A send error is ignored because the receiver may have disconnected.
            let _ = sender.send(Err(status)).await;
        }
    });
    Box::pin(UntilShutdown::new(ReceiverStream::new(pieces), shared))
}

async fn send(
    snapshots: &SnapshotStore,
    reference: &SnapshotRef,
    offset: u64,
    sender: &Sender,
    guard: Option<&SlotGuard>,
) -> Result<(), Status> {
    let mut at = offset;
    while at < reference.bytes {
        let piece = piece(snapshots, reference, at).await?;
        let bytes = piece.data.len();
        at += bytes as u64;
        if piece.data.is_empty() {
            return Err(Status::data_loss("the snapshot file is shorter than expected"));
        }
        if !matches!(timeout(IDLE_TIMEOUT, sender.send(Ok(piece))).await, Ok(Ok(()))) {
            return Ok(());
        }
        guard.into_iter().for_each(|guard| guard.record_bytes(bytes));
    }
    Ok(())
}

async fn piece(
    snapshots: &SnapshotStore,
    reference: &SnapshotRef,
    offset: u64,
) -> Result<SnapshotPiece, Status> {
    let (snapshots, reference) = (snapshots.clone(), reference.clone());
    let bytes = blocking(move || snapshots.read(&reference, offset, CHUNK_BYTES)).await?;
    let SnapshotChunk { offset, bytes, hash } = SnapshotChunk::new(offset, bytes);
    Ok(SnapshotPiece { offset, data: bytes, sha256: hash.to_vec() })
}

async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, crate::files::FilesError> + Send + 'static,
) -> Result<T, Status> {
    let read = spawn_blocking(read).await.map_err(|error| Status::internal(error.to_string()))?;
    read.map_err(|error| match error {
        crate::files::FilesError::Missing { .. } => {
            Status::not_found("this coordinator no longer has this snapshot")
        }
        error => Status::internal(error.to_string()),
    })
}
