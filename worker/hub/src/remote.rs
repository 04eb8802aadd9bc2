//! The hub's side of HTTP: what it says of a file, and the file's bytes. Redirects are followed here, since the hub describes a large
//! file in the redirect itself, and since the token goes to the hub's own origin alone.

use crate::{environment, error::HubError, retry};
use matrixai_protocol::language::HubModel;
use std::{
    fmt,
    io::Read,
    sync::{Arc, LazyLock},
    time::{Duration, Instant, SystemTime},
};
use ureq::{
    Agent, Body,
    http::Response,
    tls::{Certificate, RootCerts, TlsConfig},
};

const REDIRECTS_MAX: usize = 8;
const CONNECT: Duration = Duration::from_secs(10);
/// How often a pause asks whether the caller still wants the file.
const PAUSE_SLICE: Duration = Duration::from_millis(100);
/// The hash of a file that is stored elsewhere.
const LINKED_TAG: &str = "x-linked-etag";

/// Made with the first request, so that who needs no hub reads no certificates. It takes proxies from the environment.
static AGENT: LazyLock<Agent> = LazyLock::new(|| {
    let system = rustls_native_certs::load_native_certs().certs;
    let roots: Vec<_> = system.iter().map(|root| Certificate::from_der(root).to_owned()).collect();
    #[allow(deprecated, reason = "ring has no post-quantum key exchange, and is our only crypto library")]
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&roots))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()));
    Agent::config_builder()
        .tls_config(tls.build())
        .user_agent(concat!("matrixai/", env!("CARGO_PKG_VERSION")))
        .accept_encoding("identity")
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_resolve(Some(CONNECT))
        .timeout_connect(Some(CONNECT))
        .timeout_per_read(Some(environment::silence()))
        .build()
        .into()
});

#[derive(Clone)]
pub(crate) struct Remote {
    pub(crate) endpoint: String,
    pub(crate) token: Option<String>,
    /// No request is made.
    pub(crate) offline: bool,
    /// The most repetitions of a request after a transient status, and the first pause between them.
    pub(crate) retries: u32,
    pub(crate) first_pause: Duration,
    /// Receives a sentence for the user before each pause.
    pub(crate) on_pause: fn(&str),
}

/// What the hub says of a file.
#[derive(Debug)]
pub(crate) struct Description {
    /// What the revision points at.
    pub(crate) commit: Option<String>,
    /// A hash in hexadecimal, or whatever a mirror tells versions apart by.
    pub(crate) tag: String,
    pub(crate) bytes: u64,
}

/// The rest of a file.
pub(crate) struct Tail {
    /// Where it begins: at 0 if the server knows no ranges.
    pub(crate) start: u64,
    /// The whole file's size, if the server says it.
    pub(crate) end: Option<u64>,
    pub(crate) body: Box<dyn Read>,
}

#[derive(Clone, Copy)]
enum Request {
    Head,
    From(u64),
}

impl Remote {
    pub(crate) fn new(endpoint: String, token: Option<String>, offline: bool) -> Self {
        Self {
            endpoint,
            token,
            offline,
            retries: retry::RETRIES_MAX,
            first_pause: retry::FIRST_PAUSE,
            on_pause: |_| (),
        }
    }

    pub(crate) fn url(&self, model: &HubModel, file: &str) -> String {
        format!("{}/{}/resolve/{}/{file}", self.endpoint.trim_end_matches('/'), model.name, model.revision)
    }

    pub(crate) fn describe(&self, model: &HubModel, file: &str) -> Result<Description, HubError> {
        let answer = self.ask(&self.url(model, file), Request::Head, &mut || true)?;
        let first = |names: &[&str]| names.iter().find_map(|name| header(&answer, name));
        let bytes = first(&["x-linked-size", "content-length"]).and_then(|bytes| bytes.parse().ok());
        let tag = first(&[LINKED_TAG, "etag", "last-modified"]).unwrap_or_default();
        Ok(Description {
            commit: first(&["x-repo-commit"]).filter(|commit| is_commit(commit)).map(str::to_owned),
            tag: tag.trim_start_matches("W/").trim_matches('"').to_owned(),
            bytes: bytes.ok_or_else(|| HubError::Unreachable("it does not say how large the file is".to_owned()))?,
        })
    }

    /// `go_on` is asked during pauses.
    pub(crate) fn tail(&self, url: &str, from: u64, go_on: &mut dyn FnMut() -> bool) -> Result<Tail, HubError> {
        let answer = self.ask(url, Request::From(from), go_on)?;
        let (start, end) = if answer.status() == 206 {
            (from, header(&answer, "content-range").and_then(|range| range.rsplit('/').next()))
        } else {
            (0, header(&answer, "content-length"))
        };
        let end = end.and_then(|end| end.parse().ok());
        Ok(Tail { start, end, body: Box::new(answer.into_body().into_reader()) })
    }

    /// Every attempt starts at the hub again, because the signed address of a redirect may expire during a pause.
    fn ask(&self, url: &str, request: Request, go_on: &mut dyn FnMut() -> bool) -> Result<Response<Body>, HubError> {
        let (mut retries, mut waited) = (0, Duration::ZERO);
        loop {
            let answer = self.ask_once(url.to_owned(), request)?;
            let status = answer.status();
            if !retry::is_transient(status.as_u16()) {
                return Ok(answer);
            }
            let pause = retry::pause(self.first_pause, retries, status.as_u16(), answer.headers(), SystemTime::now());
            drop(answer);
            let seconds = pause.as_secs();
            waited = waited.saturating_add(pause);
            if waited > retry::WAIT_MAX {
                return Err(HubError::Unreachable(format!("it answers {status}: try again in {seconds} s")));
            }
            if retries >= self.retries {
                return Err(HubError::Unreachable(format!("it keeps answering {status}: try again later")));
            }
            retries += 1;
            (self.on_pause)(&format!(
                "The hub answers {status}. Retry {retries} of {} follows in {seconds} s.",
                self.retries
            ));
            let end = Instant::now() + pause;
            while let Some(left) = end.checked_duration_since(Instant::now()) {
                if !go_on() {
                    return Err(HubError::Stopped);
                }
                std::thread::sleep(left.min(PAUSE_SLICE));
            }
        }
    }

    /// Follows redirects. The response is a success, describes a linked file, or has a transient status.
    fn ask_once(&self, mut url: String, request: Request) -> Result<Response<Body>, HubError> {
        if self.offline {
            return Err(HubError::Unreachable("HF_HUB_OFFLINE is set".to_owned()));
        }
        for _ in 0..=REDIRECTS_MAX {
            let mut call = match request {
                Request::Head => AGENT.head(&url),
                Request::From(0) => AGENT.get(&url),
                Request::From(byte) => AGENT.get(&url).header("range", format!("bytes={byte}-")),
            };
            if let Some(token) = self.token.as_ref().filter(|_| origin(&url) == origin(&self.endpoint)) {
                call = call.header("authorization", format!("Bearer {token}"));
            }
            let answer = call.call().map_err(|error| match error {
                ureq::Error::BadUri(_) => HubError::Unreachable("its address is no http or https URL".to_owned()),
                error => HubError::Unreachable(error.to_string()),
            })?;
            let described = matches!(request, Request::Head)
                && [LINKED_TAG, "x-linked-size"].iter().all(|name| header(&answer, name).is_some());
            match (answer.status().as_u16(), header(&answer, "location")) {
                (200 | 206, _) => return Ok(answer),
                (300..=399, _) if described => return Ok(answer),
                (300..=399, Some(path)) if path.starts_with('/') => url = format!("{}{path}", origin(&url)),
                (300..=399, Some(elsewhere)) => url = elsewhere.to_owned(),
                (status, _) if retry::is_transient(status) => return Ok(answer),
                (401 | 403 | 451, _) => return Err(HubError::Denied),
                (404 | 410, _) => return Err(HubError::Missing),
                (416, _) => return Err(HubError::OtherBytes),
                _ => return Err(HubError::Unreachable(format!("it answers {}", answer.status()))),
            }
        }
        Err(HubError::Unreachable(format!("it redirects more than {REDIRECTS_MAX} times")))
    }
}

impl fmt::Debug for Remote {
    /// Without the token, and without a password in the endpoint.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Remote").field("endpoint", &self.endpoint.rsplit('@').next()).finish_non_exhaustive()
    }
}

pub(crate) fn is_commit(revision: &str) -> bool {
    revision.len() == 40 && revision.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn header<'a>(answer: &'a Response<Body>, name: &str) -> Option<&'a str> {
    answer.headers().get(name)?.to_str().ok()
}

/// Scheme, host and port: all before the third slash.
fn origin(url: &str) -> &str {
    url.match_indices('/').nth(2).map_or(url, |(end, _)| &url[..end])
}
