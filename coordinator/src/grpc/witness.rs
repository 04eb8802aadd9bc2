//! The `Witness` service, in which this coordinator signs log entries, the outcomes of their
//! envelopes, and answers about the state.

use super::{authorisations, cluster::ClusterService, endorsements, heartbeats::Heartbeats};
use crate::{shared::Shared, witness::statement};
use matrixai_proto::v1::{
    AcknowledgeRequest, Acknowledgement, EndorseReply, EndorseRequest, ExportLogRequest,
    ExportedEntry, GetAuthorisationsReply, GetAuthorisationsRequest, HeartbeatReply,
    HeartbeatRequest, ListHandoversReply, ListHandoversRequest, SignedEntry,
    cluster_server::Cluster as _, witness_server::Witness,
};
use matrixai_proto::v1::{GetOwnershipReply, GetOwnershipRequest};
use std::{pin::Pin, sync::Arc};
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};

/// The implementation of the `Witness` gRPC service.
#[derive(Debug)]
pub(crate) struct WitnessService {
    pub(crate) shared: Shared,
    pub(crate) heartbeats: Arc<Heartbeats>,
}

#[tonic::async_trait]
impl Witness for WitnessService {
    type ExportSignedLogStream = Pin<Box<dyn Stream<Item = Result<SignedEntry, Status>> + Send>>;

    async fn acknowledge(
        &self,
        request: Request<AcknowledgeRequest>,
    ) -> Result<Response<Acknowledgement>, Status> {
        let (AcknowledgeRequest { index, key, command_id }, running) =
            (request.into_inner(), self.shared.running()?);
        // The client got its reply from the leader, which may be ahead of this coordinator.
        if running.recent.get(index).is_none() && self.shared.view().await?.index() < index {
            return Err(Status::not_found(format!("there is no entry {index}")));
        }
        let forgotten = || {
            Status::out_of_range(format!(
                "this coordinator does not know the outcomes of entry {index}"
            ))
        };
        let entry = running.recent.get(index).ok_or_else(forgotten)?;
        let statement = entry.statement((self.shared.node_signer(), &running.cluster_id));
        let acknowledgement = entry.acknowledgement(statement, &key, &command_id);
        acknowledgement
            .map(Response::new)
            .ok_or_else(|| Status::not_found(format!("entry {index} has no such envelope")))
    }

    async fn export_signed_log(
        &self,
        request: Request<ExportLogRequest>,
    ) -> Result<Response<Self::ExportSignedLogStream>, Status> {
        let shared = self.shared.clone();
        let entries =
            ClusterService { shared: shared.clone() }.export_log(request).await?.into_inner();
        let sign = move |entry: Result<ExportedEntry, Status>| {
            let (entry, running) = (entry?, shared.running()?);
            let by = (shared.node_signer(), &running.cluster_id);
            let statement = match running.recent.get(entry.index) {
                Some(decided) => decided.statement(by).clone(),
                None => statement(by, entry.index, &entry.entry, None),
            };
            Ok(SignedEntry { statement: Some(statement), entry: Some(entry) })
        };
        Ok(Response::new(Box::pin(entries.map(sign))))
    }

    async fn endorse(
        &self,
        request: Request<EndorseRequest>,
    ) -> Result<Response<EndorseReply>, Status> {
        endorsements::endorse(&self.shared, request).await.map(Response::new)
    }

    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatReply>, Status> {
        self.heartbeats.answer(&self.shared, request.get_ref()).map(Response::new)
    }

    async fn get_ownership(
        &self,
        request: Request<GetOwnershipRequest>,
    ) -> Result<Response<GetOwnershipReply>, Status> {
        authorisations::ownership(&self.shared, request.into_inner()).await.map(Response::new)
    }

    async fn get_authorisations(
        &self,
        request: Request<GetAuthorisationsRequest>,
    ) -> Result<Response<GetAuthorisationsReply>, Status> {
        authorisations::get(&self.shared, request.into_inner()).await.map(Response::new)
    }

    async fn list_handovers(
        &self,
        request: Request<ListHandoversRequest>,
    ) -> Result<Response<ListHandoversReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        Ok(Response::new(ListHandoversReply { handovers: state.handovers() }))
    }
}
