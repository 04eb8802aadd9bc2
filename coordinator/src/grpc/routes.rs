//! Routes each request to the service that its path names. tonic's own router depends on axum,
//! which nothing else here needs. A gRPC path has the form `/package.Service/Method`, so a list of
//! service names is enough.

use super::{
    counted::counted,
    membership::{self, GuardedBody},
    message_timeout::{DeadlineBody, MESSAGE_TIMEOUT},
};
use crate::{replies, shared::Shared};
use matrixai_proto::envelope::MEMBER_METADATA;
use std::{convert::Infallible, fmt, sync::Arc, task::Poll};
use tonic::metadata::MetadataMap;
use tonic::{
    Status,
    body::Body,
    codegen::{BoxFuture, Context, Service, http},
    server::NamedService,
};

type Request = http::Request<Body>;
type Response = http::Response<Body>;

/// The services that stay available while a coordinator is on standby during a rolling upgrade:
/// peer traffic, status, health and reflection.
const STANDBY_SERVICES: [&str; 5] = [
    "matrixai.v1.Peer",
    "matrixai.v1.Cluster",
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
];

/// The gRPC router, which maps names to services.
#[derive(Clone)]
pub(crate) struct Routes {
    shared: Shared,
    services: Arc<Vec<(&'static str, Box<dyn Route>)>>,
}

impl fmt::Debug for Routes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.services.iter().map(|(name, _)| name)).finish()
    }
}

/// A type-erased gRPC service.
trait Route: Send + Sync {
    fn serve(&self, request: Request) -> BoxFuture<Response, Infallible>;
}

impl<S> Route for S
where
    S: Service<Request, Response = Response, Error = Infallible> + Clone + Send + Sync + 'static,
    S::Future: Send,
{
    fn serve(&self, request: Request) -> BoxFuture<Response, Infallible> {
        let mut service = self.clone();
        Box::pin(async move {
            std::future::poll_fn(|context| service.poll_ready(context)).await?;
            service.call(request).await
        })
    }
}

impl Routes {
    /// Creates a router without any services.
    pub(super) fn new(shared: Shared) -> Self {
        Self { shared, services: Arc::default() }
    }

    /// Adds a service under its name. This must be called before the router is first cloned.
    pub(super) fn add<S>(mut self, service: S) -> Self
    where
        S: Service<Request, Response = Response, Error = Infallible>
            + NamedService
            + Clone
            + Send
            + Sync
            + 'static,
        S::Future: Send,
    {
        let services = Arc::get_mut(&mut self.services)
            .expect("services are added before the router is shared");
        services.push((S::NAME, Box::new(service)));
        self
    }

    fn find(&self, path: &str) -> Option<(&'static str, &dyn Route)> {
        let (service, _) = path.strip_prefix('/')?.split_once('/')?;
        self.services
            .iter()
            .find(|(name, _)| *name == service)
            .map(|(name, route)| (*name, route.as_ref()))
    }
}

impl Service<Request> for Routes {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let calls = self.shared.metrics().rpcs.clone();
        match self.find(request.uri().path()) {
            Some((name, _)) if !STANDBY_SERVICES.contains(&name) && self.shared.is_on_standby() => {
                let status = replies::upgrading();
                Box::pin(async move { Ok(counted(calls, None, status.into_http())) })
            }
            Some((_, route)) => {
                let path = request.uri().clone();
                let headers = membership::is_needed(&self.shared, path.path())
                    .then(|| request.headers().clone());
                // The service does nothing until its future is polled.
                let answer = route
                    .serve(request.map(|body| Body::new(DeadlineBody::new(body, MESSAGE_TIMEOUT))));
                let Some(headers) = headers else {
                    return Box::pin(async move { Ok(counted(calls, Some(path), answer.await?)) });
                };
                let shared = self.shared.clone();
                Box::pin(async move {
                    let metadata = MetadataMap::from_headers(headers);
                    let claim =
                        metadata.get_bin(MEMBER_METADATA).and_then(|claim| claim.to_bytes().ok());
                    let response = match membership::admit(&shared, claim.as_deref()).await {
                        Ok(claim) => answer
                            .await?
                            .map(|body| Body::new(GuardedBody::new(body, shared, claim))),
                        Err(status) => return Ok(counted(calls, None, status.into_http())),
                    };
                    Ok(counted(calls, Some(path), response))
                })
            }
            None => {
                let status = Status::unimplemented(format!(
                    "there is no service at {}",
                    request.uri().path()
                ));
                Box::pin(async move { Ok(counted(calls, None, status.into_http())) })
            }
        }
    }
}
