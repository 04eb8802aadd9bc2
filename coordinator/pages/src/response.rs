//! Builds HTTP responses for pages, static files and errors, with compression and strict security
//! headers.

use crate::{
    assets,
    components::prose,
    html::html,
    layout::{self, Page, Section},
    membership::Exclusion,
    problem::{PageError, sentence},
    request_context::RequestContext,
    widgets::NONCE_FIELD,
};
use actix_web::{
    Error, HttpRequest, HttpResponse, HttpResponseBuilder,
    body::MessageBody,
    dev::{ServiceRequest, ServiceResponse},
    http::{StatusCode, header},
    middleware::Next,
};
use flate2::{Compression, write::GzEncoder};
use matrixai_proto::envelope::random;
use matrixai_protocol::sha256;
use serde_json::json;
use std::io::Write as _;

/// The maximum length of a request's path and query, in bytes.
const TARGET_BYTES_MAX: usize = 2_048;

/// The Content Security Policy. It allows only same-origin scripts, styles, requests and forms, and
/// forbids inline code and framing.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
                                       img-src 'self' data:; connect-src 'self'; base-uri 'none'; \
                                       form-action 'self'; frame-ancestors 'none'";

/// Middleware for every route: it checks request limits before the handler and adds security
/// headers after it.
///
/// # Errors
/// Returns the handler's errors.
pub async fn security_middleware(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<impl MessageBody>, Error> {
    let mut response = if request.uri().to_string().len() > TARGET_BYTES_MAX {
        let answer =
            error_response(request.request(), StatusCode::URI_TOO_LONG, "The URL is too long.");
        request.into_response(answer).map_into_boxed_body()
    } else {
        next.call(request).await?.map_into_boxed_body()
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // With "no-referrer", browsers would also omit the origin of this site's own forms.
        (header::REFERRER_POLICY, "same-origin"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::CROSS_ORIGIN_RESOURCE_POLICY, "same-origin"),
    ] {
        headers.insert(name, header::HeaderValue::from_static(value));
    }
    for (name, default) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        if !headers.contains_key(&name) {
            headers.insert(name, header::HeaderValue::from_static(default));
        }
    }
    Ok(response)
}

/// Builds an error response: an HTML page for a browser, or JSON for an API client.
pub fn error_response(request: &HttpRequest, status: StatusCode, sentence: &str) -> HttpResponse {
    problem(request, None, &PageError { status, message: sentence.to_owned() })
}

/// Builds the response to a program whose request has no valid membership claim.
pub fn unauthorized_response(reason: &str) -> HttpResponse {
    let error = format!(
        "{} Send the header `Authorization: Bearer TOKEN`, with the token that `matrixai access \
         token` prints for a valid key.",
        sentence(reason)
    );
    unauthorized(HttpResponse::Ok().json(json!({ "error": error })))
}

/// Answers a visitor whom a closed network refuses: a browser with the sign-in page, and a program with the
/// reason.
pub(crate) fn sign_in(context: &RequestContext, form: &Page) -> HttpResponse {
    let reason = context.exclusion.as_ref().map_or("", Exclusion::message);
    match context.request.path().starts_with("/api/") {
        true => unauthorized_response(reason),
        false if wants_json(&context.request) => {
            unauthorized(HttpResponse::Ok().json(json!({ "error": reason })))
        }
        false => unauthorized(page(context, form)),
    }
}

fn unauthorized(mut response: HttpResponse) -> HttpResponse {
    *response.status_mut() = StatusCode::UNAUTHORIZED;
    let challenge = header::HeaderValue::from_static("Bearer");
    response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    response
}

/// Whether the client expects JSON instead of HTML.
pub(crate) fn wants_json(request: &HttpRequest) -> bool {
    request.path().starts_with("/api/")
        || header_contains(request, header::ACCEPT, "application/json")
}

pub(crate) fn problem(
    request: &HttpRequest,
    context: Option<&RequestContext>,
    problem: &PageError,
) -> HttpResponse {
    if wants_json(request) {
        return HttpResponse::build(problem.status).json(json!({ "error": problem.message }));
    }
    let content = html(
        "<h1>{}</h1><p class=\"lead\">{}</p><p><a href=\"/\">Go to the market</a></p>",
        &[&problem.title(), &prose(&problem.message)],
    );
    let text =
        Page::new(Section::Unlisted, problem.title(), content).without_refresh().body(context)
            + &layout::footer(context);
    document(request, HttpResponse::build(problem.status), text)
}

/// Renders a page in the site layout, or responds with 304 Not Modified if the browser already has
/// the same content.
pub(crate) fn page(context: &RequestContext, page: &Page) -> HttpResponse {
    let body = page.body(Some(context));
    let tag = format!("W/\"{}\"", hex::encode(&sha256(&[body.as_bytes()])[..8]));
    if header_contains(&context.request, header::IF_NONE_MATCH, &tag) {
        return HttpResponse::NotModified().finish();
    }
    let Ok(nonce) = random::<16>() else {
        return error_response(
            &context.request,
            StatusCode::INTERNAL_SERVER_ERROR,
            "The system's random number generator failed.",
        );
    };
    let nonce = NONCE_FIELD.replace("\"\"", &format!("\"{}\"", hex::encode(nonce)));
    // The live-update script cannot read the headers of the initial response, so the ETag is
    // embedded in the body.
    let body = body.replace(NONCE_FIELD, &nonce).replacen(
        "<body ",
        &format!("<body data-tag='{tag}' "),
        1,
    );
    let mut response = HttpResponse::Ok();
    // The wallet calls the portal during a single sign-on.
    if let Some(portal) = context.portal() {
        let sources = format!("connect-src 'self' {portal}");
        let policy = CONTENT_SECURITY_POLICY.replace("connect-src 'self'", &sources);
        response.insert_header((header::CONTENT_SECURITY_POLICY, policy));
    }
    if let Some(cookie) = &page.cookie {
        response.insert_header((header::SET_COOKIE, cookie.as_str()));
    }
    document(&context.request, response, body + &layout::footer(Some(context)))
}

/// Handles `GET /static/…`, which serves the style sheet and the scripts.
pub(crate) async fn asset(request: HttpRequest) -> HttpResponse {
    let Some((kind, text, immutable)) = assets::lookup(request.path()) else {
        return error_response(&request, StatusCode::NOT_FOUND, "There is no such file.");
    };
    let mut response = HttpResponse::Ok();
    response.content_type(kind);
    if immutable {
        response.insert_header((header::CACHE_CONTROL, "max-age=31536000, immutable"));
    }
    compressed(&request, response, text.to_owned())
}

/// Redirects the browser to the page `next`.
pub(crate) fn redirect(request: &HttpRequest, next: &str) -> HttpResponse {
    if wants_json(request) {
        return HttpResponse::Ok().json(json!({ "next": next }));
    }
    HttpResponse::SeeOther().insert_header((header::LOCATION, next)).finish()
}

fn document(
    request: &HttpRequest,
    mut response: HttpResponseBuilder,
    text: String,
) -> HttpResponse {
    response.content_type("text/html; charset=utf-8");
    compressed(request, response, text)
}

fn compressed(
    request: &HttpRequest,
    mut response: HttpResponseBuilder,
    text: String,
) -> HttpResponse {
    response.insert_header((header::VARY, "accept-encoding"));
    if header_contains(request, header::ACCEPT_ENCODING, "gzip") {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        if let Ok(bytes) = encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish()) {
            return response.insert_header((header::CONTENT_ENCODING, "gzip")).body(bytes);
        }
    }
    response.body(text)
}

fn header_contains(request: &HttpRequest, name: header::HeaderName, part: &str) -> bool {
    request
        .headers()
        .get_all(name)
        .any(|value| value.to_str().is_ok_and(|value| value.contains(part)))
}
