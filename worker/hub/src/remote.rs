//! The HTTP client for the Hub, which fetches file metadata and contents. It follows redirects
//! itself, because the Hub describes a large file in the redirect response and because the token
//! may be sent only to the Hub's own origin.

use crate::{environment, error::HubError, retry};
use matrixai_protocol::language::HubModel;
use matrixai_transport::proxy_for_url;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::{
    fmt,
    io::Read,
    ops::Range,
    sync::{Arc, LazyLock},
    time::{Duration, Instant, SystemTime},
};
use ureq::{
    Agent, Body, Proxy,
    http::{Response, Uri},
    tls::{Certificate, RootCerts, TlsConfig},
};

const REDIRECTS_MAX: usize = 8;
const CONNECT: Duration = Duration::from_secs(10);
/// The interval at which a retry delay checks whether the caller has cancelled.
const PAUSE_SLICE: Duration = Duration::from_millis(100);
/// The response header with the hash of a file that is stored on another server.
const LINKED_TAG: &str = "x-linked-etag";

/// The HTTP agent, created on the first request so that certificates are loaded only when needed.
/// The agent has no proxy, because [`proxy`] chooses one for each request.
static AGENT: LazyLock<Agent> = LazyLock::new(|| {
    let system = rustls_native_certs::load_native_certs().certs;
    let roots: Vec<_> = system.iter().map(|root| Certificate::from_der(root).to_owned()).collect();
    #[allow(
        deprecated,
        reason = "ring has no post-quantum key exchange, and is our only crypto library"
    )]
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&roots))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()));
    Agent::config_builder()
        .tls_config(tls.build())
        .proxy(None)
        .user_agent(concat!("matrixai/", env!("CARGO_PKG_VERSION")))
        .accept_encoding("identity")
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_resolve(Some(CONNECT))
        .timeout_connect(Some(CONNECT))
        .timeout_per_read(Some(environment::read_timeout()))
        .build()
        .into()
});

#[derive(Clone)]
pub(crate) struct Remote {
    pub(crate) endpoint: String,
    pub(crate) token: Option<String>,
    /// Whether network requests are disabled.
    pub(crate) offline: bool,
    /// The maximum number of retries after a transient status. `first_pause` is the delay before
    /// the first one.
    pub(crate) retries: u32,
    pub(crate) first_pause: Duration,
    /// The callback that receives a message for the user before each retry delay.
    pub(crate) on_pause: Arc<dyn Fn(&str) + Send + Sync>,
}

/// The metadata that the Hub reports for a file.
#[derive(Debug)]
pub(crate) struct FileMetadata {
    /// The commit that the revision points at.
    pub(crate) commit: Option<String>,
    /// The file's ETag: a hex-encoded hash, or whatever a mirror uses to distinguish versions.
    pub(crate) tag: String,
    pub(crate) bytes: u64,
}

/// The response to a range request for the rest of a file.
pub(crate) struct RangeResponse {
    /// The offset at which the body starts. It is 0 if the server does not support ranges.
    pub(crate) start: u64,
    /// The size of the whole file, if the server reports it.
    pub(crate) end: Option<u64>,
    pub(crate) body: Box<dyn Read>,
}

#[derive(Clone, Copy)]
enum Request {
    Head,
    From(u64),
    /// The first and the last byte of a range.
    Part(u64, u64),
}

impl Remote {
    pub(crate) fn new(endpoint: String, token: Option<String>, offline: bool) -> Self {
        Self {
            endpoint,
            token,
            offline,
            retries: retry::RETRIES_MAX,
            first_pause: retry::FIRST_PAUSE,
            on_pause: Arc::new(|_| ()),
        }
    }

    pub(crate) fn url(&self, model: &HubModel, file: &str) -> String {
        format!(
            "{}/{}/resolve/{}/{}",
            self.endpoint.trim_end_matches('/'),
            model.name,
            model.revision,
            file.split('/').map(url_segment).collect::<Vec<_>>().join("/")
        )
    }

    pub(crate) fn describe(&self, model: &HubModel, file: &str) -> Result<FileMetadata, HubError> {
        let response = self.send(&self.url(model, file), Request::Head, &mut || true)?;
        let first = |names: &[&str]| names.iter().find_map(|name| header(&response, name));
        let bytes =
            first(&["x-linked-size", "content-length"]).and_then(|bytes| bytes.parse().ok());
        let tag = first(&[LINKED_TAG, "etag", "last-modified"]).unwrap_or_default();
        Ok(FileMetadata {
            commit: first(&["x-repo-commit"]).filter(|commit| is_commit(commit)).map(str::to_owned),
            tag: tag.trim_start_matches("W/").trim_matches('"').to_owned(),
            bytes: bytes.ok_or_else(|| {
                HubError::Unreachable("its response does not include the file size".to_owned())
            })?,
        })
    }

    /// Requests a file from byte `from` on. `should_continue` is polled during retry delays.
    pub(crate) fn tail(
        &self,
        url: &str,
        from: u64,
        should_continue: &mut dyn FnMut() -> bool,
    ) -> Result<RangeResponse, HubError> {
        let response = self.send(url, Request::From(from), should_continue)?;
        let (start, end) = if response.status() == 206 {
            (from, header(&response, "content-range").and_then(|range| range.rsplit('/').next()))
        } else {
            (0, header(&response, "content-length"))
        };
        let end = end.and_then(|end| end.parse().ok());
        Ok(RangeResponse { start, end, body: Box::new(response.into_body().into_reader()) })
    }

    /// Returns a range of a file that is not empty, or `None` if the server does not support ranges.
    pub(crate) fn part(&self, url: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, HubError> {
        let response = self.send(url, Request::Part(range.start, range.end - 1), &mut || true)?;
        if response.status() != 206 {
            return Ok(None);
        }
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let read = response.into_body().into_reader().read_exact(&mut bytes);
        read.map(|()| Some(bytes)).map_err(|error| HubError::Unreachable(error.to_string()))
    }

    /// Sends a request, retrying after transient statuses. Every attempt starts at the Hub again,
    /// because the signed URL of a redirect may expire during a delay.
    fn send(
        &self,
        url: &str,
        request: Request,
        should_continue: &mut dyn FnMut() -> bool,
    ) -> Result<Response<Body>, HubError> {
        let (mut retries, mut waited) = (0, Duration::ZERO);
        loop {
            let response = self.send_once(url.to_owned(), request)?;
            let status = response.status();
            if !retry::is_transient(status.as_u16()) {
                return Ok(response);
            }
            let pause = retry::pause(
                self.first_pause,
                retries,
                status.as_u16(),
                response.headers(),
                SystemTime::now(),
            );
            drop(response);
            let seconds = pause.as_secs();
            waited = waited.saturating_add(pause);
            if waited > retry::WAIT_MAX {
                return Err(HubError::Unreachable(format!(
                    "the hub answers {status}: try again in {seconds} s"
                )));
            }
            if retries >= self.retries {
                return Err(HubError::Unreachable(format!(
                    "the hub keeps answering {status}: try again later"
                )));
            }
            retries += 1;
            (self.on_pause)(&format!(
                "The hub answers {status}. Retry {retries} of {} follows in {seconds} s.",
                self.retries
            ));
            let end = Instant::now() + pause;
            while let Some(remaining) = end.checked_duration_since(Instant::now()) {
                if !should_continue() {
                    return Err(HubError::Stopped);
                }
                std::thread::sleep(remaining.min(PAUSE_SLICE));
            }
        }
    }

    /// Sends a request and follows redirects. The returned response is a success, describes a
    /// linked file, or has a transient status.
    fn send_once(&self, mut url: String, request: Request) -> Result<Response<Body>, HubError> {
        if self.offline {
            return Err(HubError::Unreachable("HF_HUB_OFFLINE is set".to_owned()));
        }
        for _ in 0..=REDIRECTS_MAX {
            let mut call = match request {
                Request::Head => AGENT.head(&url),
                Request::From(0) => AGENT.get(&url),
                Request::From(byte) => AGENT.get(&url).header("range", format!("bytes={byte}-")),
                Request::Part(first, last) => {
                    AGENT.get(&url).header("range", format!("bytes={first}-{last}"))
                }
            };
            if let Some(token) =
                self.token.as_ref().filter(|_| origin(&url) == origin(&self.endpoint))
            {
                call = call.header("authorization", format!("Bearer {token}"));
            }
            let call = call.config().proxy(proxy(&url)?).build();
            let response = call.call().map_err(|error| match error {
                ureq::Error::BadUri(_) => invalid_url(),
                error => HubError::Unreachable(error.to_string()),
            })?;
            let described = matches!(request, Request::Head)
                && [LINKED_TAG, "x-linked-size"]
                    .iter()
                    .all(|name| header(&response, name).is_some());
            match (response.status().as_u16(), header(&response, "location")) {
                (200 | 206, _) => return Ok(response),
                (300..=399, _) if described => return Ok(response),
                (300..=399, Some(path)) if path.starts_with('/') => {
                    url = format!("{}{path}", origin(&url))
                }
                (300..=399, Some(elsewhere)) => url = elsewhere.to_owned(),
                (status, _) if retry::is_transient(status) => return Ok(response),
                (401 | 403 | 451, _) => return Err(HubError::Denied),
                (404 | 410, _) => return Err(HubError::Missing),
                (416, _) => return Err(HubError::HashMismatch),
                _ => {
                    return Err(HubError::Unreachable(format!("it answers {}", response.status())));
                }
            }
        }
        Err(HubError::Unreachable(format!("the hub redirects more than {REDIRECTS_MAX} times")))
    }
}

impl fmt::Debug for Remote {
    /// Formats the client without the token and without any password in the endpoint.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Remote")
            .field("endpoint", &self.endpoint.rsplit('@').next())
            .finish_non_exhaustive()
    }
}

/// Returns the proxy for a URL, by the same rules as for connections to coordinators.
fn proxy(url: &str) -> Result<Option<Proxy>, HubError> {
    let unusable = |error: &dyn fmt::Display| HubError::Unreachable(error.to_string());
    let chosen = proxy_for_url(&url.parse::<Uri>().map_err(|_| invalid_url())?);
    let chosen = chosen.map_err(|error| unusable(&error))?;
    chosen.map(|url| Proxy::new(&url)).transpose().map_err(|error| unusable(&error))
}

/// Encodes a text as one segment of a URL's path.
pub(crate) fn url_segment(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, RESERVED).to_string()
}

fn invalid_url() -> HubError {
    HubError::Unreachable("its address is not an http or https URL".to_owned())
}

pub(crate) fn is_commit(revision: &str) -> bool {
    revision.len() == 40 && revision.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn header<'a>(response: &'a Response<Body>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Returns a URL's scheme, host and port, which is everything before the third slash.
fn origin(url: &str) -> &str {
    url.match_indices('/').nth(2).map_or(url, |(end, _)| &url[..end])
}
