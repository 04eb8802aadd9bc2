//! The `Power` service: the computing power that machines and accounts contribute, and its history.

use super::{convert, market::query_blocking};
use crate::shared::Shared;
use matrixai_proto::v1::{
    GetPowerReply, GetPowerRequest, ListPowerReply, ListPowerRequest, power_server::Power,
};
use tonic::{Request, Response, Status};

/// The implementation of the `Power` gRPC service.
#[derive(Debug)]
pub(crate) struct PowerService {
    pub(crate) shared: Shared,
}

#[tonic::async_trait]
impl Power for PowerService {
    async fn list_power(
        &self,
        request: Request<ListPowerRequest>,
    ) -> Result<Response<ListPowerReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let ListPowerRequest { accounts, limit } = request.into_inner();
        let limit = convert::limit(limit, convert::LIST_DEFAULT);
        // The ranking runs on a blocking thread because it may cover 100,000 machines.
        query_blocking(state, move |state| convert::leaders(state, accounts, limit))
            .await
            .map(Response::new)
    }

    async fn get_power(
        &self,
        request: Request<GetPowerRequest>,
    ) -> Result<Response<GetPowerReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let id = convert::id("id", &request.into_inner().id)?;
        let found = query_blocking(state, move |state| convert::power(state, id)).await?;
        found
            .map(Response::new)
            .ok_or_else(|| convert::unknown("machine or account", &hex::encode(id)))
    }
}
