//! Starts the HTTP server.

use crate::{
    error::{ApiError, ServerError},
    http::{
        access::AccessPolicy, batch_runner, caller::Caller, registry::ModelRegistry, routes,
        transport,
    },
    limits::BODY_TIME_MAX,
    settings::{ServedModel, ServerSettings},
    tenant::TenantDirectory,
};
use actix_web::{
    App, Error, HttpMessage as _, HttpResponse, HttpServer,
    body::{BoxBody, MessageBody},
    dev::{Server, ServiceRequest, ServiceResponse},
    http::{
        Method,
        header::{self, HeaderMap, HeaderValue},
    },
    middleware::{Next, from_fn},
    web::Data,
};
use std::{net::TcpListener, sync::Arc, time::Duration};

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
    let (policy, registry) =
        (AccessPolicy::new(listener.local_addr()?, &settings)?, ModelRegistry::default());
    registry.start("", models)?;
    listen((listener, None), policy, Arc::new(registry))
}

/// Works like [`serve`] for a gateway, whose models and tenants change while it runs, and resumes the
/// tenants' unfinished batches. This function must be called inside an actix system.
///
/// # Errors
/// Fails if the listener is unusable.
pub fn serve_tenants(
    (listener, tls): (TcpListener, Option<rustls::ServerConfig>),
    registry: Arc<ModelRegistry>,
    tenants: Arc<dyn TenantDirectory>,
    allowed_origins: Vec<String>,
) -> Result<Server, ServerError> {
    for tenant in tenants.all() {
        let caller = Caller { registry: Arc::clone(&registry), tenant, is_batch: true };
        caller
            .tenant
            .batches
            .take_interrupted()
            .into_iter()
            .for_each(|job| batch_runner::start(&caller, job));
    }
    let policy = AccessPolicy::of_gateway(listener.local_addr()?, tenants, allowed_origins);
    listen((listener, tls), policy, registry)
}

fn listen(
    (listener, tls): (TcpListener, Option<rustls::ServerConfig>),
    policy: AccessPolicy,
    registry: Arc<ModelRegistry>,
) -> Result<Server, ServerError> {
    let (policy, registry) = (Data::new(policy), Data::from(registry));
    let server = HttpServer::new(move || {
        App::new()
            .app_data(policy.clone())
            .app_data(registry.clone())
            .wrap(from_fn(check_access))
            .configure(|config| {
                if let Some(tenants) = policy.tenants() {
                    routes::configure_gateway(config.app_data(Data::from(Arc::clone(tenants))));
                }
            })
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
    let listening = match tls {
        Some(tls) => server.listen_rustls_0_23(listener, tls),
        None => server.listen(listener),
    };
    Ok(listening?.run())
}

/// Admits a request, and adapts its response to a page of another origin and to Anthropic's clients.
async fn check_access(
    policy: Data<AccessPolicy>,
    registry: Data<ModelRegistry>,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let (origin, is_anthropic) =
        (policy.listed_origin(request.headers()), request.path().starts_with(routes::MESSAGES));
    // A browser asks for permission without the key.
    let is_preflight = origin.is_some() && request.method() == Method::OPTIONS;
    let is_page = policy.tenants().is_some() && request.path() == routes::PAGE;
    let authority = request.uri().authority().map(|authority| authority.as_str());
    let checked = policy.check_site(request.headers(), authority).and_then(|()| {
        if !is_preflight && request.path() != routes::HEALTH {
            let tenant = policy.authenticate(request.headers(), is_page)?;
            request.extensions_mut().insert(Caller {
                registry: registry.into_inner(),
                tenant,
                is_batch: false,
            });
        }
        Ok(())
    });
    let limit = if request.path() == routes::FILES { transport::UPLOAD } else { transport::JSON };
    let mut response = match checked.and_then(|()| limit.check_declared_length(request.headers())) {
        Ok(()) if is_preflight => {
            let permission = preflight(request.headers());
            request.into_response(permission)
        }
        Ok(()) => next.call(request).await?.map_into_boxed_body(),
        Err(error) => request.error_response(error),
    };
    policy.tenants().inspect(|tenants| tenants.count_response(response.status().as_u16()));
    if is_page && response.status() == 401 {
        let challenge = HeaderValue::from_static(
            "Basic realm=\"Give any name, and an API key as the password\"",
        );
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    if let Some(origin) = origin {
        let headers = response.headers_mut();
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers
            .insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("retry-after"));
        headers.insert(header::VARY, HeaderValue::from_static("origin"));
    }
    let error = response.response().error().and_then(Error::as_error::<ApiError>);
    Ok(match error.filter(|_| is_anthropic).map(|error| error.to_anthropic_json().to_string()) {
        Some(body) => response.map_body(|_, _| BoxBody::new(body)),
        None => response,
    })
}

fn preflight(request: &HeaderMap) -> HttpResponse {
    let mut response = HttpResponse::NoContent();
    response.insert_header((header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, DELETE"));
    response.insert_header((header::ACCESS_CONTROL_MAX_AGE, 600));
    // Chrome needs this header before a public page may reach a private address.
    response.insert_header(("access-control-allow-private-network", "true"));
    if let Some(names) = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        response.insert_header((header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone()));
    }
    response.finish()
}
