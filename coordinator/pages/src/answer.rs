//! Pages, files and problems as answers of HTTP: small, and with the headers that keep a browser strict.

use crate::{
    assets,
    frame::{self, Page, Section},
    html::html,
    parts::prose,
    problem::Problem,
    visit::Visit,
    widgets::ONCE,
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

/// Longest path and query, bytes.
const TARGET_BYTES_MAX: usize = 2_048;

/// What a browser may do with our pages: run our own modules, apply our own style sheet, ask us again, send us forms. Nothing inline,
/// nothing from elsewhere, nobody's frame.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
     connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// Middleware for everything on a server of pages: limits before a handler, headers after it.
///
/// # Errors
/// Those of the handler.
pub async fn guarded(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<impl MessageBody>, Error> {
    let mut response = if request.uri().to_string().len() > TARGET_BYTES_MAX {
        let answer = refusal(request.request(), StatusCode::URI_TOO_LONG, "No page here has so long an address.");
        request.into_response(answer).map_into_boxed_body()
    } else {
        next.call(request).await?.map_into_boxed_body()
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // Under "no-referrer" a browser hides the origin of our own forms, too.
        (header::REFERRER_POLICY, "same-origin"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::CROSS_ORIGIN_RESOURCE_POLICY, "same-origin"),
    ] {
        headers.insert(name, header::HeaderValue::from_static(value));
    }
    if !headers.contains_key(header::CACHE_CONTROL) {
        headers.insert(header::CACHE_CONTROL, header::HeaderValue::from_static("no-store"));
    }
    Ok(response)
}

/// A page, or for a program a JSON value, that says why there is nothing else.
pub fn refusal(request: &HttpRequest, status: StatusCode, sentence: &str) -> HttpResponse {
    problem(request, None, &Problem { status, sentence: sentence.to_owned() })
}

/// Whether a script asks, and not a person.
pub(crate) fn wants_json(request: &HttpRequest) -> bool {
    request.path().starts_with("/api/") || has(request, header::ACCEPT, "application/json")
}

pub(crate) fn problem(request: &HttpRequest, visit: Option<&Visit>, problem: &Problem) -> HttpResponse {
    if wants_json(request) {
        return HttpResponse::build(problem.status).json(json!({ "error": problem.sentence }));
    }
    let content = html(
        "<h1>{}</h1><p class=\"lead\">{}</p><p><a href=\"/\">To the market</a></p>",
        &[&problem.title(), &prose(&problem.sentence)],
    );
    let text = Page::new(Section::Elsewhere, problem.title(), content).still().body(visit) + &frame::footer(visit);
    document(request, HttpResponse::build(problem.status), text)
}

/// A page in its frame; only "not modified" to a browser that shows the same already.
pub(crate) fn page(visit: &Visit, page: &Page) -> HttpResponse {
    let body = page.body(Some(visit));
    let tag = format!("W/\"{}\"", hex::encode(&sha256(&[body.as_bytes()])[..8]));
    if has(&visit.request, header::IF_NONE_MATCH, &tag) {
        return HttpResponse::NotModified().finish();
    }
    let Ok(once) = random::<16>() else {
        return refusal(&visit.request, StatusCode::INTERNAL_SERVER_ERROR, "The system has no random bytes.");
    };
    let once = ONCE.replace("\"\"", &format!("\"{}\"", hex::encode(once)));
    // The script that keeps the page up to date sees no headers of it.
    let body = body.replace(ONCE, &once).replacen("<body ", &format!("<body data-tag='{tag}' "), 1);
    let mut answer = HttpResponse::Ok();
    if let Some(cookie) = &page.cookie {
        answer.insert_header((header::SET_COOKIE, cookie.as_str()));
    }
    document(&visit.request, answer, body + &frame::footer(Some(visit)))
}

/// `GET /static/…`.
pub(crate) async fn asset(request: HttpRequest) -> HttpResponse {
    let Some((kind, text, lasts)) = assets::at(request.path()) else {
        return refusal(&request, StatusCode::NOT_FOUND, "There is no such file.");
    };
    let mut answer = HttpResponse::Ok();
    answer.content_type(kind);
    if lasts {
        answer.insert_header((header::CACHE_CONTROL, "max-age=31536000, immutable"));
    }
    packed(&request, answer, text.to_owned())
}

/// Sends a browser on to a page.
pub(crate) fn onward(request: &HttpRequest, next: &str) -> HttpResponse {
    if wants_json(request) {
        return HttpResponse::Ok().json(json!({ "next": next }));
    }
    HttpResponse::SeeOther().insert_header((header::LOCATION, next)).finish()
}

fn document(request: &HttpRequest, mut answer: HttpResponseBuilder, text: String) -> HttpResponse {
    answer.content_type("text/html; charset=utf-8");
    packed(request, answer, text)
}

fn packed(request: &HttpRequest, mut answer: HttpResponseBuilder, text: String) -> HttpResponse {
    answer.insert_header((header::VARY, "accept-encoding"));
    if has(request, header::ACCEPT_ENCODING, "gzip") {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        if let Ok(bytes) = encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish()) {
            return answer.insert_header((header::CONTENT_ENCODING, "gzip")).body(bytes);
        }
    }
    answer.body(text)
}

fn has(request: &HttpRequest, name: header::HeaderName, part: &str) -> bool {
    request.headers().get_all(name).any(|value| value.to_str().is_ok_and(|value| value.contains(part)))
}
