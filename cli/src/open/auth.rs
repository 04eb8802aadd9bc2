//! Access control for the pages of `open`. The pages spend money without confirmation, and any
//! website in the same browser or any other local user can send requests to them.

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
use matrixai_client::{Result, transfer::random};
use matrixai_pages::error_response;
use matrixai_protocol::sha256;

/// The secret access token of one run of `open`, and the port that it applies to.
#[derive(Debug)]
pub(super) struct AccessGuard {
    port: u16,
    token: String,
}

/// The way in which a request presented the access token.
#[derive(Debug, PartialEq, Eq)]
enum Credential {
    Address,
    Cookie,
}

impl AccessGuard {
    pub(super) fn new(port: u16) -> Result<Self> {
        Ok(Self { port, token: hex::encode(random()?) })
    }

    /// Returns the URL with the token, which is printed for the user.
    pub(super) fn address(&self) -> String {
        format!("http://127.0.0.1:{}/account?token={}", self.port, self.token)
    }

    /// # Errors
    /// Returns the message to show to the rejected client.
    fn check(
        &self,
        method: &Method,
        query: &str,
        headers: &HeaderMap,
    ) -> std::result::Result<Credential, &'static str> {
        let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        // Reject other host names, because a website could use DNS rebinding to read the pages as
        // its own origin.
        let host = text("host").filter(|host| {
            ["127.0.0.1", "localhost"].iter().any(|name| *host == format!("{name}:{}", self.port))
        });
        let host = host.ok_or("These pages are served as 127.0.0.1 or localhost only.")?;
        if text("origin").is_some_and(|origin| origin != format!("http://{host}")) {
            return Err("Another site may not use these pages.");
        }
        // Comparing hashes keeps the timing of the comparison from leaking the token.
        let same =
            |one: &str, other: &str| sha256(&[one.as_bytes()]) == sha256(&[other.as_bytes()]);
        let given = query
            .split('&')
            .find_map(|field| field.strip_prefix("token="))
            .filter(|_| method == Method::GET);
        if given.is_some_and(|given| same(given, &self.token)) {
            return Ok(Credential::Address);
        }
        // Cookies do not distinguish ports, so the request must also come from this origin.
        let own = text("sec-fetch-site").is_none_or(|site| ["same-origin", "none"].contains(&site));
        let name = format!("token{}=", self.port);
        let mut cookies = text("cookie")
            .unwrap_or_default()
            .split(';')
            .filter_map(|cookie| cookie.trim().strip_prefix(&name));
        (own && cookies.any(|cookie| same(cookie, &self.token)))
            .then_some(Credential::Cookie)
            .ok_or("Open the full address that `matrixai open` printed, including its token.")
    }
}

/// Middleware that rejects requests without the token, and sets a cookie for the browser's later
/// requests.
pub(super) async fn require_token(
    gate: Data<AccessGuard>,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> std::result::Result<ServiceResponse<impl MessageBody>, Error> {
    let proof = match gate.check(request.method(), request.query_string(), request.headers()) {
        Ok(proof) => proof,
        Err(reason) => {
            let answer = error_response(request.request(), StatusCode::FORBIDDEN, reason);
            return Ok(request.into_response(answer));
        }
    };
    let mut response = next.call(request).await?.map_into_boxed_body();
    if proof == Credential::Address {
        let cookie =
            format!("token{}={}; Path=/; HttpOnly; SameSite=Strict", gate.port, gate.token);
        response.headers_mut().append(header::SET_COOKIE, HeaderValue::from_str(&cookie)?);
    }
    Ok(response)
}
