//! Guards the routes of a closed network that read the coordinator's state directly, and not through the gRPC
//! services.

use crate::{grpc::membership, shared::Shared};
use actix_web::{
    Error, HttpResponse,
    body::MessageBody,
    dev::{ServiceRequest, ServiceResponse},
    middleware::Next,
    web::Data,
};
use matrixai_pages::{membership_claim, unauthorized_response};
use serde_json::json;
use tonic::Code;

/// Middleware that refuses a request without a valid membership claim, unless the network is open.
pub(super) async fn require(
    shared: Data<Shared>,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<impl MessageBody>, Error> {
    let claim = membership_claim(request.request());
    let refusal = match membership::check(&shared, claim.as_deref()).await {
        Ok(()) => return Ok(next.call(request).await?.map_into_boxed_body()),
        Err(status) if status.code() == Code::Unavailable => {
            HttpResponse::ServiceUnavailable().json(json!({ "error": status.message() }))
        }
        Err(status) => {
            let message = status.message();
            unauthorized_response(message.split_once(": ").map_or(message, |(_, reason)| reason))
        }
    };
    Ok(request.into_response(refusal))
}
