//! The web server, which serves the web pages (`coordinator/pages/`), the JSON API, the event feed,
//! `/metrics` and the `matrixai` programs.
//!
//! It holds no user keys. Every change arrives as a signed envelope, as it does over gRPC.

mod api;
mod connections;
mod gateway;
mod live;
mod membership;
mod reserve;

use crate::{
    grpc::{self, Routes},
    installer::{self, bundle},
    shared::Shared,
    telemetry::scrape,
};
use actix_web::{
    App, HttpRequest, HttpResponse, HttpServer,
    body::SizedStream,
    dev::Server,
    guard,
    http::{StatusCode, header},
    middleware::{self, NormalizePath},
    web::{self, Bytes, Data, ServiceConfig},
};
use futures::stream;
use gateway::LocalGateway;
use matrixai_pages::{Site, error_response, security_middleware};
use matrixai_transport::{Certificates, ConnectionSlots, WebCertificate};
use std::{io, net::TcpListener, sync::Arc, time::Duration};
use tokio::{fs::File, sync::Semaphore};

/// The number of threads that serve requests.
const WORKERS: usize = 2;
/// The maximum number of concurrent connections, if the open file limit allows.
const CONNECTIONS_MAX: usize = 2_048;
/// The time within which a client must send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which an idle connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time in seconds that open responses have to finish at shutdown. Live streams end by
/// themselves.
const SHUTDOWN_TIMEOUT_S: u64 = 1;
/// The maximum number of concurrent downloads of programs.
const DOWNLOADS_MAX: usize = 64;

/// Creates the web server on a bound listener. The returned future resolves when the server stops,
/// and needs an actix system. `own_certificate` replaces the coordinator's certificate.
///
/// # Errors
/// Fails if the listener cannot be used.
pub(crate) fn server(
    shared: Shared,
    services: Routes,
    listener: TcpListener,
    own_certificate: Option<Arc<WebCertificate>>,
) -> io::Result<Server> {
    let certificates = match own_certificate {
        Some(certificate) => Some(certificate.server_config()),
        None => shared.certificates().map(Certificates::web),
    };
    let certificates = certificates.transpose().map_err(io::Error::other)?;
    // The web server may use a quarter of the file descriptors, because the gRPC server may use
    // half.
    let connections_max = grpc::files_max(4).min(CONNECTIONS_MAX);
    let slots =
        ConnectionSlots::new(connections_max, shared.config().listen.connections_per_address);
    let site = Data::new(Site::new(Box::new(LocalGateway::new(shared.clone(), services)), None));
    let (stops, closed) = (shared.clone(), site.clone());
    tokio::spawn(async move {
        stops.stopping().await;
        closed.close();
    });
    // Verifying the bundle now reports its problems at the start, and spares a visitor the wait.
    let bundle = shared.bundle().clone();
    tokio::spawn(async move { bundle.contents().await });
    let (shared, feeds, downloads) = (
        Data::new(shared),
        Data::new(live::Feeds::new()),
        Data::new(Semaphore::new(DOWNLOADS_MAX)),
    );
    let server = HttpServer::new(move || {
        App::new()
            .wrap(middleware::from_fn(security_middleware))
            .wrap(NormalizePath::trim())
            .app_data(shared.clone())
            .app_data(feeds.clone())
            .app_data(downloads.clone())
            .configure(routes)
            .configure(|service| matrixai_pages::routes(service, site.clone()))
    });
    let server = server
        .workers(WORKERS)
        .max_connections(connections_max.div_ceil(WORKERS))
        .on_connect(connections::limit_connections(slots))
        .client_request_timeout(REQUEST_TIMEOUT)
        .keep_alive(IDLE_TIMEOUT)
        .shutdown_timeout(SHUTDOWN_TIMEOUT_S)
        .disable_signals();
    let server = match certificates {
        Some(certificates) => server.listen_rustls_0_23(listener, certificates)?,
        None => server.listen(listener)?,
    };
    Ok(server.run())
}

/// Registers the routes that only a coordinator serves. Other paths and methods fall through to the
/// pages, which refuse them.
fn routes(service: &mut ServiceConfig) {
    let resource =
        |path: &str| web::resource(path).guard(guard::Any(guard::Get()).or(guard::Head()));
    // These routes stay open in a closed network. They name no account, machine or job, and their clients are
    // probes, scrapers and newcomers, which cannot sign claims.
    service.service(resource("/metrics").to(metrics));
    service.service(resource("/download/matrixai").to(executable));
    for name in bundle::PROGRAMS {
        let handler =
            move |request: HttpRequest, shared: Data<Shared>, downloads: Data<Semaphore>| {
                bundled_program(name, request, shared, downloads)
            };
        service.service(resource(&format!("/download/{name}")).to(handler));
    }
    service.service(resource("/api/status").to(api::status));
    macro_rules! get {
        ($path:literal, $handler:expr) => {
            service.service(
                resource($path).to($handler).wrap(middleware::from_fn(membership::require)),
            );
        };
    }
    get!("/live", live::feed);
    get!("/api/machines", api::machines);
    get!("/api/offers", api::offers);
    get!("/api/power", api::power);
    get!("/api/power/{id}", api::contribution);
    get!("/api/jobs", api::jobs);
    get!("/api/jobs/{id}", api::job);
    get!("/api/accounts", api::accounts);
    get!("/api/drilling", api::drilling);
    get!("/api/reserve", reserve::status);
    get!("/api/withdrawals", reserve::withdrawals);
    get!("/api/pay-in/{id}", reserve::pay_in);
}

/// Serves the Prometheus metrics.
async fn metrics(shared: Data<Shared>, site: Data<Site>, feeds: Data<live::Feeds>) -> HttpResponse {
    shared.metrics().web_streams.set((site.listening() + feeds.open()) as i64);
    match scrape::page(&shared).await {
        Ok(text) => {
            HttpResponse::Ok().content_type("text/plain; version=0.0.4; charset=utf-8").body(text)
        }
        Err(error) => {
            tracing::error!(%error, "could not encode the metrics");
            HttpResponse::InternalServerError().finish()
        }
    }
}

/// Serves `GET /download/matrixai`, the coordinator's own executable.
async fn executable(request: HttpRequest, downloads: Data<Semaphore>) -> HttpResponse {
    download(&request, &downloads, installer::open()).await
}

/// Serves `GET /download/NAME`, a program of the release bundle.
async fn bundled_program(
    name: &'static str,
    request: HttpRequest,
    shared: Data<Shared>,
    downloads: Data<Semaphore>,
) -> HttpResponse {
    let bundle::Contents { programs, problem } = shared.bundle().contents().await;
    if programs.iter().any(|(served, _)| *served == name) {
        return download(&request, &downloads, File::open(shared.bundle().path(name))).await;
    }
    let sentence = format!(
        "This coordinator has no {name}. Ask its operator for a release bundle with it. {problem}"
    );
    error_response(&request, StatusCode::NOT_FOUND, sentence.trim_end())
}

/// Streams the program that `open` yields.
async fn download(
    request: &HttpRequest,
    downloads: &Data<Semaphore>,
    open: impl Future<Output = io::Result<File>>,
) -> HttpResponse {
    let Ok(permit) = Arc::clone(downloads).try_acquire_owned() else {
        return error_response(
            request,
            StatusCode::SERVICE_UNAVAILABLE,
            "Too many downloads of the program are in progress: try again shortly.",
        );
    };
    let opened = async {
        let file = open.await?;
        Ok::<_, io::Error>((file.metadata().await?.len(), file))
    };
    let Ok((size, file)) = opened.await else {
        return error_response(
            request,
            StatusCode::INTERNAL_SERVER_ERROR,
            "This coordinator cannot read the program.",
        );
    };
    let chunks = stream::try_unfold((file, permit), async |(mut file, permit)| {
        Ok::<_, io::Error>(
            installer::chunk(&mut file).await?.map(|chunk| (Bytes::from(chunk), (file, permit))),
        )
    });
    let mut answer = HttpResponse::Ok();
    answer
        .content_type("application/octet-stream")
        .insert_header((header::CONTENT_DISPOSITION, "attachment"));
    answer.body(SizedStream::new(size, chunks))
}
