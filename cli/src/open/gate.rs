//! Who gets the pages of `open`. They spend money without a question, and every website in the same browser, and every other user of
//! this computer, can send requests to them.

use crate::{error::Result, transfer::random};
use actix_web::{
    Error,
    body::MessageBody,
    dev::{ServiceRequest, ServiceResponse},
    http::{
        Method, StatusCode,
        header::{self, HeaderMap, HeaderValue},
    },
    middleware::Next,
    web::Data,
};
use matrixai_pages::error_response;
use matrixai_protocol::sha256;

/// The secret of one run of the program.
#[derive(Debug)]
pub(super) struct Gate {
    port: u16,
    token: String,
}

/// How a request has shown that it is the user's.
#[derive(Debug, PartialEq, Eq)]
enum Proof {
    Address,
    Cookie,
}

impl Gate {
    pub(super) fn new(port: u16) -> Result<Self> {
        Ok(Self { port, token: hex::encode(random()?) })
    }

    /// What the user is told.
    pub(super) fn address(&self) -> String {
        format!("http://127.0.0.1:{}/account?token={}", self.port, self.token)
    }

    /// # Errors
    /// The sentence for whoever is turned away.
    fn check(&self, method: &Method, query: &str, headers: &HeaderMap) -> std::result::Result<Proof, &'static str> {
        let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        // Another name that leads here is a website's, which could then read the pages as its own.
        let host = text("host")
            .filter(|host| ["127.0.0.1", "localhost"].iter().any(|name| *host == format!("{name}:{}", self.port)));
        let host = host.ok_or("These pages are served as 127.0.0.1 or localhost only.")?;
        if text("origin").is_some_and(|origin| origin != format!("http://{host}")) {
            return Err("Another site may not use these pages.");
        }
        // Hashes are compared: how long that takes says nothing about a secret.
        let same = |one: &str, other: &str| sha256(&[one.as_bytes()]) == sha256(&[other.as_bytes()]);
        let given = query.split('&').find_map(|field| field.strip_prefix("token=")).filter(|_| method == Method::GET);
        if given.is_some_and(|given| same(given, &self.token)) {
            return Ok(Proof::Address);
        }
        // To cookies, all ports of this computer are one site.
        let own = text("sec-fetch-site").is_none_or(|site| ["same-origin", "none"].contains(&site));
        let name = format!("token{}=", self.port);
        let mut cookies =
            text("cookie").unwrap_or_default().split(';').filter_map(|cookie| cookie.trim().strip_prefix(&name));
        (own && cookies.any(|cookie| same(cookie, &self.token)))
            .then_some(Proof::Cookie)
            .ok_or("Open the whole address that `matrixai open` has printed.")
    }
}

/// Middleware: lets only the user's requests through, and gives his browser the cookie for the next ones.
pub(super) async fn admitted(
    gate: Data<Gate>,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> std::result::Result<ServiceResponse<impl MessageBody>, Error> {
    let proof = match gate.check(request.method(), request.query_string(), request.headers()) {
        Ok(proof) => proof,
        Err(why) => {
            let answer = error_response(request.request(), StatusCode::FORBIDDEN, why);
            return Ok(request.into_response(answer));
        }
    };
    let mut response = next.call(request).await?.map_into_boxed_body();
    if proof == Proof::Address {
        let cookie = format!("token{}={}; Path=/; HttpOnly; SameSite=Strict", gate.port, gate.token);
        response.headers_mut().append(header::SET_COOKIE, HeaderValue::from_str(&cookie)?);
    }
    Ok(response)
}
