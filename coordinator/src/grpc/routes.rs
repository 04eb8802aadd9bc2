//! Sends each request to the service that its path names. tonic's own router is axum, a web framework that nothing else
//! here would use; a gRPC path is `/package.Service/Method`, and a list of names is enough.

use super::{
    counted::counted,
    whole::{MESSAGE_WAIT, Whole},
};
use crate::{replies, shared::Shared};
use std::{convert::Infallible, fmt, sync::Arc, task::Poll};
use tonic::{
    Status,
    body::Body,
    codegen::{BoxFuture, Context, Service, http},
    server::NamedService,
};

type Request = http::Request<Body>;
type Response = http::Response<Body>;

/// What a coordinator that stands by until all others have its program still answers: other coordinators, and people who want to know.
const STANDING_BY: [&str; 5] = [
    "matrixai.v1.Peer",
    "matrixai.v1.Cluster",
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
];

/// The services by name.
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

/// A service behind a name.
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
    /// None yet.
    pub(super) fn new(shared: Shared) -> Self {
        Self { shared, services: Arc::default() }
    }

    /// Adds a service under its name. Only while the routes are being put together, before the first clone.
    pub(super) fn add<S>(mut self, service: S) -> Self
    where
        S: Service<Request, Response = Response, Error = Infallible> + NamedService + Clone + Send + Sync + 'static,
        S::Future: Send,
    {
        let services = Arc::get_mut(&mut self.services).expect("routes are put together before they are shared");
        services.push((S::NAME, Box::new(service)));
        self
    }

    fn find(&self, path: &str) -> Option<(&'static str, &dyn Route)> {
        let (service, _) = path.strip_prefix('/')?.split_once('/')?;
        self.services.iter().find(|(name, _)| *name == service).map(|(name, route)| (*name, route.as_ref()))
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
            Some((name, _)) if !STANDING_BY.contains(&name) && self.shared.stands_by() => {
                let status = replies::upgrading();
                Box::pin(async move { Ok(counted(calls, None, status.into_http())) })
            }
            Some((_, route)) => {
                let path = request.uri().clone();
                let answer = route.serve(request.map(|body| Body::new(Whole::new(body, MESSAGE_WAIT))));
                Box::pin(async move { Ok(counted(calls, Some(path), answer.await?)) })
            }
            None => {
                let status = Status::unimplemented(format!("there is no service at {}", request.uri().path()));
                Box::pin(async move { Ok(counted(calls, None, status.into_http())) })
            }
        }
    }
}
