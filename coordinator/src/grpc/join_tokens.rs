//! The `JoinTokens` service, through which a new coordinator exchanges a token for a certificate.

use crate::{
    clock,
    shared::Shared,
    tokens::{files::TokenError, store::TokenStore},
};
use matrixai_proto::v1::{
    FoundingKey, RedeemTokenReply, RedeemTokenRequest, join_tokens_server::JoinTokens,
};
use std::sync::Arc;
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};

/// The implementation of the `JoinTokens` gRPC service.
#[derive(Debug)]
pub(crate) struct JoinTokensService {
    pub(crate) shared: Shared,
    /// The lock that serialises redemptions, so that a token works once and anonymous callers
    /// occupy at most one thread.
    pub(crate) redeeming: Arc<Mutex<()>>,
}

#[tonic::async_trait]
impl JoinTokens for JoinTokensService {
    async fn redeem_token(
        &self,
        request: Request<RedeemTokenRequest>,
    ) -> Result<Response<RedeemTokenReply>, Status> {
        let RedeemTokenRequest { secret, claim } = request.into_inner();
        let claim = claim.ok_or_else(|| Status::invalid_argument("the request has no claim"))?;
        let (data, node_key) = (self.shared.config().data.clone(), hex::encode(&claim.key));
        let guard = Arc::clone(&self.redeeming).lock_owned().await;
        let redeemed = tokio::task::spawn_blocking(move || {
            // The blocking task holds the lock, because it continues if the caller disconnects.
            let _guard = guard;
            let store = TokenStore::open(&data).map_err(|_| {
                TokenError::Refused("this coordinator does not issue join tokens".to_owned())
            })?;
            store.redeem(&secret, &claim, clock::wall_ms())
        });
        let stopping = |_| Status::unavailable("the coordinator is stopping");
        let certificate = redeemed.await.map_err(stopping)?.map_err(|error| status(&error))?;
        tracing::info!(node_key, "issued a certificate for a join token");
        let bootstrap_key = self.shared.bootstrap_key().filter(|_| self.shared.running().is_err());
        let founding = bootstrap_key.map(|bootstrap_key| FoundingKey {
            key: bootstrap_key.key.to_vec(),
            path: bootstrap_key.path.display().to_string(),
            ..FoundingKey::default()
        });
        Ok(Response::new(RedeemTokenReply { certificate, founding }))
    }
}

fn status(error: &TokenError) -> Status {
    match error {
        TokenError::Refused(reason) => Status::permission_denied(reason.as_str()),
        TokenError::Certificate(error) => Status::invalid_argument(error.to_string()),
        TokenError::DataDir(error) => {
            tracing::error!(%error, "could not redeem a join token");
            Status::internal("the coordinator cannot use its token files; its log has the reason")
        }
    }
}
