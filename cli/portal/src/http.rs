//! The portal's HTTP server: its routes, CORS, errors and the page that shows a sign-on's code.

use crate::{
    api::{self, StartRequest},
    errors::{parse, public_error},
    health::Health,
    notify::Notifications,
    refusal,
    shared::Shared,
    sso::{CALLBACK_PATH, Callback, Finished, LINK_PATH, SignOn},
};
use actix_web::{
    App, HttpRequest, HttpResponse, HttpServer,
    dev::Server,
    http::{
        Method, StatusCode,
        header::{self, HeaderValue},
    },
    middleware::DefaultHeaders,
    web::{self, Data, Payload, Query},
};
use matrixai_client::{Error, Result};
use serde::Serialize;
use std::{io, net::TcpListener, sync::Arc, time::Duration};

const BODY_BYTES_MAX: usize = 16 << 10;
const BODY_TIME_MAX: Duration = Duration::from_secs(10);
/// The time that running requests get to finish when the server stops.
const SHUTDOWN_SECONDS: u64 = 2;

pub(crate) struct Handlers {
    pub(crate) shared: Arc<Shared>,
    pub(crate) sign_on: Option<SignOn>,
    pub(crate) notifications: Option<Arc<Notifications>>,
    pub(crate) health: Health,
}

pub(crate) fn serve(
    (listener, tls): (TcpListener, Option<rustls::ServerConfig>),
    handlers: Handlers,
) -> io::Result<Server> {
    let handlers = Data::new(handlers);
    let server = HttpServer::new(move || {
        let headers = DefaultHeaders::new()
            .add((header::CACHE_CONTROL, "no-store"))
            .add((header::REFERRER_POLICY, "no-referrer"))
            .add((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
            .add((
                header::CONTENT_SECURITY_POLICY,
                "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'",
            ));
        App::new()
            .app_data(handlers.clone())
            .wrap(headers)
            .route("/health", web::get().to(health))
            .route("/metrics", web::get().to(metrics))
            .route(&format!("{LINK_PATH}{{state}}"), web::get().to(follow_link))
            .route(CALLBACK_PATH, web::get().to(callback))
            .default_service(web::to(call))
    })
    .workers(1)
    .shutdown_timeout(SHUTDOWN_SECONDS)
    .disable_signals();
    let listening = match tls {
        Some(tls) => server.listen_rustls_0_23(listener, tls),
        None => server.listen(listener),
    };
    Ok(listening?.run())
}

impl Handlers {
    fn sign_on(&self) -> Result<&SignOn> {
        self.sign_on
            .as_ref()
            .ok_or_else(|| refusal("sign_on_disabled", "This portal offers no single sign-on."))
    }

    async fn answer(&self, request: &HttpRequest, payload: Payload) -> Result<HttpResponse> {
        let not_found = || {
            refusal(
                "not_found",
                "This is a MatrixAI portal, which has no such page. Sign on with `matrixai login --sso`.",
            )
        };
        if request.method() != Method::POST {
            return Err(not_found());
        }
        let Ok(Ok(Ok(body))) =
            tokio::time::timeout(BODY_TIME_MAX, payload.to_bytes_limited(BODY_BYTES_MAX)).await
        else {
            return Err(refusal(
                "bad_request",
                "A request's body must have at most 16 KiB, and arrive within 10 seconds.",
            ));
        };
        match request.path() {
            api::START => {
                self.sign_on()?.start(parse::<StartRequest>(&body)?.return_url.as_deref()).map(json)
            }
            api::IDENTITY => self.sign_on()?.identity(&parse(&body)?).map(json),
            api::GRANT => self.sign_on()?.grant(&parse(&body)?).await.map(json),
            api::NOTIFY => {
                let disabled =
                    || refusal("notifications_disabled", "This portal sends no notifications.");
                self.notifications.as_ref().ok_or_else(disabled)?.handle(&body).await.map(json)
            }
            _ => Err(not_found()),
        }
    }

    fn error_page(&self, error: &Error) -> HttpResponse {
        let (status, body) = public_error(&self.shared, error);
        page(status, "The sign-on has failed", &format!("<p>{}</p>", escaped(&body.message)))
    }
}

/// Answers a call of the API. Only the listed origins' pages may read the response.
async fn call(handlers: Data<Handlers>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let is_listed = |origin: &&HeaderValue| {
        handlers
            .sign_on
            .as_ref()
            .zip(origin.to_str().ok())
            .is_some_and(|(sign_on, origin)| sign_on.is_page_origin(origin))
    };
    let mut response = if request.method() == Method::OPTIONS {
        HttpResponse::NoContent()
            .insert_header((header::ACCESS_CONTROL_ALLOW_METHODS, "POST"))
            .insert_header((header::ACCESS_CONTROL_ALLOW_HEADERS, "content-type"))
            .finish()
    } else {
        handlers.answer(&request, payload).await.unwrap_or_else(|error| {
            let (status, body) = public_error(&handlers.shared, &error);
            HttpResponse::build(status).json(body)
        })
    };
    if let Some(origin) = request.headers().get(header::ORIGIN).filter(is_listed) {
        response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    }
    response
}

async fn health(handlers: Data<Handlers>) -> HttpResponse {
    let (status, text) = match handlers.health.problem(&handlers.shared).await {
        Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, problem),
        None => (StatusCode::OK, "ok".to_owned()),
    };
    HttpResponse::build(status).content_type("text/plain; charset=utf-8").body(text + "\n")
}

async fn metrics(handlers: Data<Handlers>) -> HttpResponse {
    // The check updates the gauges.
    handlers.health.problem(&handlers.shared).await;
    let text = handlers.shared.metrics.render();
    HttpResponse::Ok().content_type("text/plain; version=0.0.4; charset=utf-8").body(text)
}

async fn follow_link(handlers: Data<Handlers>, state: web::Path<String>) -> HttpResponse {
    let target = async { handlers.sign_on()?.authorization_url(&state).await }.await;
    target.map_or_else(|error| handlers.error_page(&error), |url| redirect(&url))
}

async fn callback(handlers: Data<Handlers>, query: Query<Callback>) -> HttpResponse {
    match async { handlers.sign_on()?.finish(query.into_inner()).await }.await {
        Ok(Finished::Redirect(url)) => redirect(&url),
        Ok(Finished::Code(code)) => {
            let body = format!(
                "<p>Enter this code in the terminal in which you ran <code>matrixai login --sso</code>.</p>\
                 <p><code id=\"code\" style=\"font-size:2em;user-select:all\">{code}</code></p>\
                 <p><strong>Never give this code to anybody else.</strong> Whoever has started this sign-on can use it to act \
                 as you. If somebody has sent you the link, close this page.</p>"
            );
            page(StatusCode::OK, "Your sign-on code", &body)
        }
        Err(error) => handlers.error_page(&error),
    }
}

fn json(reply: impl Serialize) -> HttpResponse {
    HttpResponse::Ok().json(reply)
}

fn redirect(url: &str) -> HttpResponse {
    HttpResponse::SeeOther().insert_header((header::LOCATION, url)).finish()
}

fn page(status: StatusCode, title: &str, body: &str) -> HttpResponse {
    HttpResponse::build(status).content_type("text/html; charset=utf-8").body(format!(
        "<!doctype html><html lang=\"en\"><meta name=\"viewport\" content=\"width=device-width\">\
         <meta name=\"color-scheme\" content=\"light dark\"><title>{title} – MatrixAI</title>\
         <main style=\"font:1.1em/1.5 system-ui;max-width:36em;margin:3em auto;padding:0 1em\"><h1>{title}</h1>{body}</main></html>"
    ))
}

/// Escapes the text of an element.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
