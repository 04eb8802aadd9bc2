//! Starts the HTTP server.

use crate::{
    error::ServerError,
    http::{
        access::AccessPolicy, batch_runner::BatchRunner, registry::Registry, routes, transport,
    },
    limits::BODY_TIME_MAX,
    settings::{ServedModel, ServerSettings},
};
use actix_web::{
    App, Error, HttpServer,
    body::{BoxBody, MessageBody},
    dev::{Server, ServiceRequest, ServiceResponse},
    middleware::{Next, from_fn},
    web::Data,
};
use std::{net::TcpListener, time::Duration};

/// The number of threads that parse, tokenize and compile grammars. It bounds their memory, and the
/// processor time that they take from the engines.
const BLOCKING_THREADS: usize = 4;
/// The time for which an idle connection stays open. It exceeds the five seconds after which the
/// `openai` client drops one, so that the server does not close a connection that is being reused.
const KEEP_ALIVE: Duration = Duration::from_secs(75);
/// The time that running requests get to finish when the server is stopped gracefully.
const SHUTDOWN_SECONDS: u64 = 5;

/// Starts a thread for each model, and returns the server, which answers on `listener` while it is
/// awaited. The server handles no signals: the caller stops it through [`Server::handle`].
///
/// # Errors
/// Fails if the listener's address is not loopback and there is no key, if the key cannot be sent
/// in a header, if two models have the same name, or if a thread cannot be started.
pub fn serve(
    listener: TcpListener,
    models: Vec<ServedModel>,
    settings: ServerSettings,
) -> Result<Server, ServerError> {
    let policy = Data::new(AccessPolicy::new(listener.local_addr()?, &settings)?);
    let registry = Data::new(Registry::start(models, settings.queue_max)?);
    let store = settings.batch_store;
    let runner = BatchRunner::new(registry.clone(), store.clone(), settings.batch_sequences_max);
    let (store, runner) = (Data::new(store), Data::new(runner));
    let server = HttpServer::new(move || {
        App::new()
            .app_data(policy.clone())
            .app_data(registry.clone())
            .app_data(store.clone())
            .app_data(runner.clone())
            .wrap(from_fn(check_access))
            .configure(routes::configure)
    })
    .workers(1)
    .worker_max_blocking_threads(BLOCKING_THREADS)
    // With half-closed connections allowed, a handler would not notice that its client has left.
    .h1_allow_half_closed(false)
    // Each token is a small write, which Nagle's algorithm would delay.
    .tcp_nodelay(true)
    .keep_alive(KEEP_ALIVE)
    // After an early refusal, the rest of the body is discarded for this long. Many clients report
    // a broken connection instead of the response if they cannot finish sending.
    .client_disconnect_timeout(BODY_TIME_MAX)
    .shutdown_timeout(SHUTDOWN_SECONDS)
    .disable_signals();
    Ok(server.listen(listener)?.run())
}

async fn check_access(
    policy: Data<AccessPolicy>,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let checked = policy.check_site(request.headers()).and_then(|()| match request.path() {
        routes::HEALTH => Ok(()),
        _ => policy.check_key(request.headers()),
    });
    let limit = if request.path() == routes::FILES { transport::UPLOAD } else { transport::JSON };
    match checked.and_then(|()| limit.check_declared_length(request.headers())) {
        Ok(()) => Ok(next.call(request).await?.map_into_boxed_body()),
        Err(error) => Ok(request.error_response(error)),
    }
}
