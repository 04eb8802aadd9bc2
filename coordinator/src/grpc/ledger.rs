//! The `Ledger` service, the only way to change the state: clients submit signed envelopes, which
//! the leader proposes.

mod streamed;

use super::stopping::UntilShutdown;
use crate::shared::Shared;
use matrixai_proto::{
    forwarding,
    v1::{StreamReply, SubmitReply, SubmitRequest, ledger_server::Ledger},
};
use std::pin::Pin;
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

/// The implementation of the `Ledger` gRPC service.
#[derive(Debug)]
pub(crate) struct LedgerService {
    pub(crate) shared: Shared,
}

#[tonic::async_trait]
impl Ledger for LedgerService {
    type SubmitStreamStream = Pin<Box<dyn Stream<Item = Result<StreamReply, Status>> + Send>>;

    // The span is at debug level, which is enabled only when traces are exported, because a span
    // costs more than applying the command.
    #[tracing::instrument(name = "ledger.submit", level = "debug", skip_all)]
    async fn submit(
        &self,
        request: Request<SubmitRequest>,
    ) -> Result<Response<SubmitReply>, Status> {
        let may_forward = forwarding::is_requested(&request);
        let envelope = request.into_inner().envelope;
        let envelope =
            envelope.ok_or_else(|| Status::invalid_argument("the request has no envelope"))?;
        let reply = if may_forward {
            self.shared.forward_or_redirect(envelope).await
        } else {
            self.shared.submit(envelope).await
        };
        reply.map(Response::new)
    }

    async fn submit_stream(
        &self,
        request: Request<Streaming<SubmitRequest>>,
    ) -> Result<Response<Self::SubmitStreamStream>, Status> {
        self.shared.running()?;
        let replies = streamed::replies(self.shared.clone(), request.into_inner());
        Ok(Response::new(Box::pin(UntilShutdown::new(replies, &self.shared))))
    }
}
