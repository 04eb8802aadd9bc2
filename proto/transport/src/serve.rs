//! Serves gRPC on the connections of an [`Incoming`].
//!
//! Generic code is compiled at the optimisation level of the package that instantiates it. Nothing
//! here is generic, so the HTTP/2 server is compiled once, in this small package, which every
//! profile can afford to optimise.

use crate::Incoming;
use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tonic::{
    body::Body,
    codegen::BoxFuture,
    transport::{Error, Server},
};

/// The future response to a gRPC request.
pub type PendingResponse = BoxFuture<http::Response<Body>, Infallible>;

/// A function that answers gRPC requests, whatever their service.
pub type GrpcHandler = Arc<dyn Fn(http::Request<Body>) -> PendingResponse + Send + Sync>;

/// Answers requests with `handler` until `stop` completes, and then waits for the open connections.
pub fn serve_grpc(
    server: Server,
    handler: GrpcHandler,
    incoming: Incoming,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
) -> BoxFuture<(), Error> {
    Box::pin(server.serve_with_incoming_shutdown(HandlerService(handler), incoming, stop))
}

#[derive(Clone)]
struct HandlerService(GrpcHandler);

impl tower_service::Service<http::Request<Body>> for HandlerService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = PendingResponse;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> PendingResponse {
        (self.0)(request)
    }
}
