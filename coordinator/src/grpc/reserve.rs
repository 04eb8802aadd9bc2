//! The `Reserve` service: the solvency of a backed network, its open withdrawals and its pending pay-ins.
//!
//! No reply needs endorsements, because no caller stakes money on one. Addresses and fees come from the genesis,
//! and the contract verifies the signatures.

use super::{convert, market::query_blocking};
use crate::shared::Shared;
use matrixai_proto::v1::{
    GetPayInReply, GetPayInRequest, GetReserveReply, GetReserveRequest, ListNewcomersReply,
    ListNewcomersRequest, ListWithdrawalsReply, ListWithdrawalsRequest, reserve_server::Reserve,
};
use matrixai_state::{State, ids::AccountId};
use std::sync::Arc;
use tonic::{Request, Response, Status, metadata::MetadataMap};

/// The implementation of the `Reserve` gRPC service.
#[derive(Debug)]
pub(crate) struct ReserveService {
    pub(crate) shared: Shared,
}

#[tonic::async_trait]
impl Reserve for ReserveService {
    async fn get_reserve(
        &self,
        request: Request<GetReserveRequest>,
    ) -> Result<Response<GetReserveReply>, Status> {
        let state = self.backed_view(request.metadata()).await?;
        state.reserve_reply().map(Response::new).ok_or_else(not_backed)
    }

    async fn list_withdrawals(
        &self,
        request: Request<ListWithdrawalsRequest>,
    ) -> Result<Response<ListWithdrawalsReply>, Status> {
        let state = self.backed_view(request.metadata()).await?;
        let ListWithdrawalsRequest { account, after_sequence, limit } = request.into_inner();
        let account = convert::optional_id("account", &account)?.map(AccountId);
        let page = move |state: &State| state.withdrawals_reply(account, after_sequence, limit);
        query_blocking(state, page).await?.map(Response::new).ok_or_else(not_backed)
    }

    async fn get_pay_in(
        &self,
        request: Request<GetPayInRequest>,
    ) -> Result<Response<GetPayInReply>, Status> {
        let state = self.backed_view(request.metadata()).await?;
        let account = AccountId(convert::id("account", &request.into_inner().account)?);
        Ok(Response::new(self.shared.chain().pending_pay_in(&state, account).await))
    }

    async fn list_newcomers(
        &self,
        request: Request<ListNewcomersRequest>,
    ) -> Result<Response<ListNewcomersReply>, Status> {
        let state = self.backed_view(request.metadata()).await?;
        let newcomers = self.shared.chain().newcomers(&state);
        let accounts = newcomers.iter().map(|account| account.0.to_vec()).collect();
        Ok(Response::new(ListNewcomersReply { accounts }))
    }
}

impl ReserveService {
    async fn backed_view(&self, metadata: &MetadataMap) -> Result<Arc<State>, Status> {
        if self.shared.genesis()?.backing.is_none() {
            return Err(not_backed());
        }
        self.shared.view_for(metadata).await
    }
}

fn not_backed() -> Status {
    Status::failed_precondition("not_backed: this network is not backed by a token")
}
