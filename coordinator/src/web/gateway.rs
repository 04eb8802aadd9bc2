//! The web pages' access to the cluster from inside a coordinator. They call the local services
//! first, and other coordinators for data that only those have.

use crate::{grpc::Routes, shared::Shared};
use matrixai_pages::{Gateway, ServiceChannel};
use matrixai_proto::{
    envelope::Signer,
    v1::{Envelope, SubmitReply},
};
use tokio::runtime::Handle;
use tonic::Status;

/// The gateway through which the web pages call this coordinator.
#[derive(Debug)]
pub(super) struct LocalGateway {
    shared: Shared,
    own: ServiceChannel,
    /// The gRPC server's runtime, used so that peer connections and signature verification never
    /// wait for page rendering.
    runtime: Handle,
}

impl LocalGateway {
    /// Creates the gateway. This must be called within the gRPC server's runtime.
    pub(super) fn new(shared: Shared, services: Routes) -> Self {
        Self { shared, own: ServiceChannel::new(services), runtime: Handle::current() }
    }
}

#[tonic::async_trait]
impl Gateway for LocalGateway {
    fn channels(&self) -> Vec<ServiceChannel> {
        let _inside = self.runtime.enter();
        let peers =
            self.shared.running().map(|running| running.directory.peers()).unwrap_or_default();
        let others = peers.iter().filter_map(|peer| self.shared.links().channel(peer.id));
        [self.own.clone()].into_iter().chain(others.map(ServiceChannel::new)).collect()
    }

    fn signer(&self) -> Option<&Signer> {
        Some(self.shared.node_signer())
    }

    async fn submit(&self, envelope: Envelope) -> Result<SubmitReply, Status> {
        let shared = self.shared.clone();
        let submitted = self.runtime.spawn(async move { shared.submit_anywhere(envelope).await });
        submitted.await.map_err(|_| Status::unavailable("the coordinator is stopping"))?
    }
}
