//! The web server: the pages for people (`coordinator/pages/`), JSON of the same figures, the event feed, `/metrics`, and this program.
//!
//! It holds no key. What changes anything comes as a signed envelope, as it does over gRPC.

mod api;
mod connections;
mod gateway;
mod live;

use crate::{
    grpc::{self, Routes},
    installer,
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
use gateway::Doorway;
use matrixai_pages::{Site, security_middleware, error_response};
use matrixai_transport::{Certificates, Places};
use std::{io, net::TcpListener, sync::Arc, time::Duration};
use tokio::sync::Semaphore;

/// Threads that answer requests.
const WORKERS: usize = 2;
/// Connections at once, where there are files enough.
const CONNECTIONS_MAX: usize = 2_048;
/// A client must have sent its request by then.
const REQUEST_WAIT: Duration = Duration::from_secs(5);
/// An idle connection is closed after this.
const IDLE_WAIT: Duration = Duration::from_secs(30);
/// How long open answers may go on at the end, seconds; live streams end by themselves.
const SHUTDOWN_WAIT_S: u64 = 1;
/// Downloads of the program at once.
const DOWNLOADS_MAX: usize = 64;

/// The web server on a bound listener; a future that ends with the server. Needs an actix system.
///
/// # Errors
/// When the listener cannot be used.
pub(crate) fn server(shared: Shared, services: Routes, listener: TcpListener) -> io::Result<Server> {
    let certificates = shared.certificates().map(Certificates::web).transpose().map_err(io::Error::other)?;
    // A quarter of the files: the gRPC server may have half of them.
    let connections_max = grpc::files_max(4).min(CONNECTIONS_MAX);
    let places = Places::new(connections_max, shared.config().listen.connections_per_address);
    let site = Data::new(Site::new(Box::new(Doorway::new(shared.clone(), services)), None));
    let (stops, closed) = (shared.clone(), site.clone());
    tokio::spawn(async move {
        stops.stopping().await;
        closed.close();
    });
    let (shared, feeds, downloads) =
        (Data::new(shared), Data::new(live::Feeds::new()), Data::new(Semaphore::new(DOWNLOADS_MAX)));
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
        .on_connect(connections::placed(places))
        .client_request_timeout(REQUEST_WAIT)
        .keep_alive(IDLE_WAIT)
        .shutdown_timeout(SHUTDOWN_WAIT_S)
        .disable_signals();
    let server = match certificates {
        Some(certificates) => server.listen_rustls_0_23(listener, certificates)?,
        None => server.listen(listener)?,
    };
    Ok(server.run())
}

/// What only a coordinator serves. Whatever is not read here is left to the pages, which refuse it.
fn routes(service: &mut ServiceConfig) {
    macro_rules! get {
        ($path:literal, $handler:expr) => {
            service.service(web::resource($path).guard(guard::Any(guard::Get()).or(guard::Head())).to($handler));
        };
    }
    get!("/live", live::feed);
    get!("/metrics", metrics);
    get!("/download/matrixai", program);
    get!("/api/status", api::status);
    get!("/api/machines", api::machines);
    get!("/api/offers", api::offers);
    get!("/api/power", api::power);
    get!("/api/power/{id}", api::contribution);
    get!("/api/jobs", api::jobs);
    get!("/api/jobs/{id}", api::job);
    get!("/api/accounts", api::accounts);
    get!("/api/drilling", api::drilling);
}

/// Figures for Prometheus.
async fn metrics(shared: Data<Shared>, site: Data<Site>, feeds: Data<live::Feeds>) -> HttpResponse {
    shared.metrics().web_streams.set((site.listening() + feeds.open()) as i64);
    match scrape::page(&shared).await {
        Ok(text) => HttpResponse::Ok().content_type("text/plain; version=0.0.4; charset=utf-8").body(text),
        Err(error) => {
            tracing::error!(%error, "encode metrics");
            HttpResponse::InternalServerError().finish()
        }
    }
}

/// `GET /download/matrixai`.
async fn program(request: HttpRequest, downloads: Data<Semaphore>) -> HttpResponse {
    let Ok(place) = Arc::clone(&downloads).try_acquire_owned() else {
        return error_response(
            &request,
            StatusCode::SERVICE_UNAVAILABLE,
            "Many fetch the program just now: try again shortly.",
        );
    };
    let opened = async {
        let file = installer::open().await?;
        Ok::<_, io::Error>((file.metadata().await?.len(), file))
    };
    let Ok((size, file)) = opened.await else {
        return error_response(&request, StatusCode::INTERNAL_SERVER_ERROR, "This coordinator cannot read its program.");
    };
    let chunks = stream::try_unfold((file, place), async |(mut file, place)| {
        Ok::<_, io::Error>(installer::chunk(&mut file).await?.map(|chunk| (Bytes::from(chunk), (file, place))))
    });
    let mut answer = HttpResponse::Ok();
    answer.content_type("application/octet-stream").insert_header((header::CONTENT_DISPOSITION, "attachment"));
    answer.body(SizedStream::new(size, chunks))
}
