//! How the pages reach the cluster from within a coordinator: its own services first, and the other coordinators for what only they know.

use crate::{grpc::Routes, shared::Shared};
use matrixai_pages::{Gateway, ServiceChannel};
use matrixai_proto::v1::{Envelope, SubmitReply};
use tokio::runtime::Handle;
use tonic::Status;

/// A coordinator as its pages see it.
#[derive(Debug)]
pub(super) struct Doorway {
    shared: Shared,
    own: ServiceChannel,
    /// The runtime of the gRPC server. Connections to the others, and the checking of signatures, must not wait for a page.
    runtime: Handle,
}

impl Doorway {
    /// Must be called inside that runtime.
    pub(super) fn new(shared: Shared, services: Routes) -> Self {
        Self { shared, own: ServiceChannel::new(services), runtime: Handle::current() }
    }
}

#[tonic::async_trait]
impl Gateway for Doorway {
    fn channels(&self) -> Vec<ServiceChannel> {
        let _inside = self.runtime.enter();
        let peers = self.shared.running().map(|running| running.directory.peers()).unwrap_or_default();
        let others = peers.iter().filter_map(|peer| self.shared.links().channel(peer.id));
        [self.own.clone()].into_iter().chain(others.map(ServiceChannel::new)).collect()
    }

    async fn submit(&self, envelope: Envelope) -> Result<SubmitReply, Status> {
        let shared = self.shared.clone();
        let submitted = self.runtime.spawn(async move { shared.submit_anywhere(envelope).await });
        submitted.await.map_err(|_| Status::unavailable("the coordinator is stopping"))?
    }
}
