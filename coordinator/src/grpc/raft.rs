//! The `Peer` service, over which coordinators exchange Raft messages, clock readings, beacon
//! shares, session lists and files. Every stream starts with a claim signed by the sender's node
//! key.

use super::{peer_processes::PeerProcesses, stopping::UntilShutdown};
use crate::{ingress, shared::Shared};
use matrixai_proto::v1::{
    self, FetchSegmentRequest, FetchSnapshotRequest, PeerAck, PeerClaim, PeerFrame, SegmentPiece,
    StoreReply, StoreRequest, peer_server,
};
use matrixai_transport::Caller;
use std::{
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Request, Response, Status, Streaming};

/// The time within which a coordinator that opens a stream must send the signed claim that
/// authenticates it.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of acknowledgements queued for the network. They only signal liveness, so
/// further ones are dropped.
const ACKS_MAX: usize = 4;
/// The maximum number of archive file chunks queued for the network.
const PIECES_MAX: usize = 2;

/// The implementation of the `Peer` gRPC service.
#[derive(Debug)]
pub(crate) struct PeerService {
    pub(crate) shared: Shared,
    pub(crate) processes: Arc<PeerProcesses>,
}

#[tonic::async_trait]
impl peer_server::Peer for PeerService {
    type FetchSnapshotStream = super::snapshots::SnapshotStream;
    type FetchSegmentStream = Pin<Box<dyn Stream<Item = Result<SegmentPiece, Status>> + Send>>;
    type ExchangeStream = Pin<Box<dyn Stream<Item = Result<PeerAck, Status>> + Send>>;

    async fn exchange(
        &self,
        request: Request<Streaming<PeerFrame>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let mut frames = request.into_inner();
        let timed_out = |_| Status::deadline_exceeded("the stream did not send a claim in time");
        let first =
            tokio::time::timeout(CLAIM_TIMEOUT, frames.message()).await.map_err(timed_out)??;
        let PeerFrame { claim, rules, .. } = first.unwrap_or_default();
        let PeerClaim { from, process, .. } =
            self.shared.check_peer_claim(claim.as_ref(), caller.as_ref())?;
        self.shared.check_peer_rules(rules)?;
        if !self.processes.try_register(from, &process, Instant::now()) {
            return Err(ingress::duplicate_node());
        }
        let (acks, stream) = mpsc::channel(ACKS_MAX);
        let (shared, processes) = (self.shared.clone(), self.processes.clone());
        tokio::spawn(async move {
            let check_admitted = || {
                // The peer may have been removed since the stream was accepted.
                shared.check_peer_admitted(from)?;
                shared.check_peer_rules(rules)?;
                if processes.try_register(from, &process, Instant::now()) {
                    Ok(())
                } else {
                    Err(ingress::duplicate_node())
                }
            };
            tokio::select! {
                result = receive(&shared, from, frames, &acks, check_admitted) => {
                    processes.ended(from, &process);
                    if let Err(status) = result {
                        tracing::debug!(from, status = status.message(), "a peer's stream ended \
                            with an error");
                        // A send error is ignored because the other coordinator may have
                        // disconnected.
                        let _ = acks.send(Err(status)).await;
                    }
                }
                () = shared.stopping() => {}
            }
        });
        Ok(Response::new(Box::pin(UntilShutdown::new(ReceiverStream::new(stream), &self.shared))))
    }

    async fn store(
        &self,
        request: Request<Streaming<StoreRequest>>,
    ) -> Result<Response<StoreReply>, Status> {
        super::artifacts::store(&self.shared, request).await.map(Response::new)
    }

    async fn fetch_snapshot(
        &self,
        request: Request<FetchSnapshotRequest>,
    ) -> Result<Response<Self::FetchSnapshotStream>, Status> {
        super::snapshots::fetch(&self.shared, request).await.map(Response::new)
    }

    async fn fetch_tiles(
        &self,
        request: Request<v1::FetchTilesRequest>,
    ) -> Result<Response<v1::FetchTilesReply>, Status> {
        let v1::FetchTilesRequest { claim, first, end } = request.get_ref().clone();
        self.shared.check_peer_claim(claim.as_ref(), request.extensions().get())?;
        let (view, records) = (self.shared.stale_view()?, self.shared.running()?.records.clone());
        let served =
            super::market::query_blocking(view, move |view| records.serve(view, first..end));
        Ok(Response::new(served.await??))
    }

    async fn fetch_movements(
        &self,
        request: Request<v1::FetchMovementsRequest>,
    ) -> Result<Response<v1::FetchMovementsReply>, Status> {
        let v1::FetchMovementsRequest { claim, first, end } = request.get_ref().clone();
        self.shared.check_peer_claim(claim.as_ref(), request.extensions().get())?;
        let rows = self.shared.history().serve(first..end).await;
        let rows = rows.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(v1::FetchMovementsReply { rows }))
    }

    async fn fetch_segment(
        &self,
        request: Request<FetchSegmentRequest>,
    ) -> Result<Response<Self::FetchSegmentStream>, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let FetchSegmentRequest { claim, epoch } = request.into_inner();
        self.shared.check_peer_claim(claim.as_ref(), caller.as_ref())?;
        let sealed_files = self.shared.running()?.archive_files.clone();
        let missing = || {
            Status::not_found(format!(
                "this coordinator does not have the archive file of epoch {epoch}"
            ))
        };
        let segment = sealed_files.get(epoch).ok_or_else(missing)?;
        let (sender, stream) = mpsc::channel(PIECES_MAX);
        tokio::spawn(
            async move { super::archive_files::send(&sealed_files, segment, sender).await },
        );
        Ok(Response::new(Box::pin(UntilShutdown::new(ReceiverStream::new(stream), &self.shared))))
    }
}

/// Delivers frames to the replica in order. While its mailbox is full, HTTP/2 flow control applies
/// backpressure to the sender.
async fn receive(
    shared: &Shared,
    from: u64,
    mut frames: Streaming<PeerFrame>,
    acks: &mpsc::Sender<Result<PeerAck, Status>>,
    check_admitted: impl Fn() -> Result<(), Status>,
) -> Result<(), Status> {
    let replica = shared.running()?.replica.clone();
    let mut received = 0;
    while let Some(PeerFrame { raft, status, .. }) = frames.message().await? {
        check_admitted()?;
        received += 1;
        shared.live().heard_from(from);
        let acknowledge = status.is_some();
        replica.deliver_frame(from, raft, status).await?;
        if acknowledge {
            // The acknowledgement can be dropped if the queue is full, because others are already
            // pending.
            let _ = acks.try_send(Ok(PeerAck { received }));
        }
    }
    Ok(())
}
