//! The HTTP client for the Hub, which fetches file metadata and contents.

use crate::{environment, error::HubError, retry};
use matrixai_http::{
    HttpClient, PlainHttp, ReadMethod, RedirectPolicy, RequestError, header, is_same_origin,
};
use matrixai_protocol::language::HubModel;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::{
    fmt,
    io::Read,
    ops::Range,
    sync::{Arc, LazyLock},
    time::{Duration, Instant, SystemTime},
};
use ureq::{
    Body,
    http::{Response, Uri},
};

/// A mirror in a local network may use plain HTTP, but a request that has used HTTPS never falls back
/// to it.
const REDIRECTS: RedirectPolicy =
    RedirectPolicy { redirects_max: 8, plain_http: PlainHttp::FromPlainHttp };
/// The interval at which a retry delay checks whether the caller has cancelled.
const PAUSE_SLICE: Duration = Duration::from_millis(100);
/// The most bytes that one request asks for. The Hub's CDN may refuse a response of more than 50 GB.
const REQUEST_BYTES_MAX: u64 = 16 << 30;
/// The response header with the hash of a file that is stored on another server.
const LINKED_TAG: &str = "x-linked-etag";

/// The HTTP client, created on the first request so that certificates are loaded only when needed.
static CLIENT: LazyLock<HttpClient> =
    LazyLock::new(|| HttpClient::unrestricted(REDIRECTS, Some(environment::read_timeout())));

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
    /// The most bytes that one request asks for. A larger file is fetched in several ranges.
    pub(crate) request_bytes_max: u64,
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

/// The response to a range request.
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
            request_bytes_max: REQUEST_BYTES_MAX,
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
        self.open(url, from, Request::From(from), should_continue)
    }

    /// Requests at least a range of a file of `file_bytes`. The request has an end only if the file is
    /// too large for one response.
    pub(crate) fn at_least(
        &self,
        url: &str,
        (range, file_bytes): (Range<u64>, u64),
        should_continue: &mut dyn FnMut() -> bool,
    ) -> Result<RangeResponse, HubError> {
        let request = if file_bytes > self.request_bytes_max {
            Request::Part(range.start, range.end.saturating_sub(1).max(range.start))
        } else {
            Request::From(range.start)
        };
        self.open(url, range.start, request, should_continue)
    }

    /// Sends a request whose range starts at byte `from`.
    fn open(
        &self,
        url: &str,
        from: u64,
        request: Request,
        should_continue: &mut dyn FnMut() -> bool,
    ) -> Result<RangeResponse, HubError> {
        let response = self.send(url, request, should_continue)?;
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
            let response = self.send_once(url, request)?;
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
    fn send_once(&self, url: &str, request: Request) -> Result<Response<Body>, HubError> {
        if self.offline {
            return Err(HubError::Unreachable("HF_HUB_OFFLINE is set".to_owned()));
        }
        let url: Uri = url.parse().map_err(|_| invalid_url())?;
        let (method, range) = match request {
            Request::Head => (ReadMethod::Head, None),
            Request::From(0) => (ReadMethod::Get, None),
            Request::From(byte) => (ReadMethod::Get, Some(format!("bytes={byte}-"))),
            Request::Part(first, last) => (ReadMethod::Get, Some(format!("bytes={first}-{last}"))),
        };
        let range = range.as_deref().map(|range| ("range", range));
        let is_hub = self.endpoint.parse().is_ok_and(|hub| is_same_origin(&hub, &url));
        let bearer = self.token.as_ref().filter(|_| is_hub).map(|token| format!("Bearer {token}"));
        // The Hub describes a large file in the redirect to it, which therefore is not followed.
        let is_description = |response: &Response<Body>| {
            matches!(request, Request::Head)
                && [LINKED_TAG, "x-linked-size"].iter().all(|name| header(response, name).is_some())
        };
        let sent =
            CLIENT.request((method, &url), bearer.as_deref(), range.as_slice(), is_description);
        let response = sent.map_err(request_error)?.response;
        match response.status().as_u16() {
            200 | 206 => Ok(response),
            300..=399 if is_description(&response) => Ok(response),
            status if retry::is_transient(status) => Ok(response),
            401 | 403 | 451 => Err(HubError::Denied),
            404 | 410 => Err(HubError::Missing),
            416 => Err(HubError::HashMismatch),
            _ => Err(HubError::Unreachable(format!("it answers {}", response.status()))),
        }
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

fn request_error(error: RequestError) -> HubError {
    HubError::Unreachable(match error {
        RequestError::Unreachable { error: ureq::Error::BadUri(_), .. } => return invalid_url(),
        RequestError::TooManyRedirects { redirects_max, .. } => {
            format!("the hub redirects more than {redirects_max} times")
        }
        RequestError::InsecureRedirect { .. } => {
            format!("{error}: report this to the hub's operator")
        }
        RequestError::Unreachable { .. } | RequestError::Proxy(_) => error.to_string(),
    })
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
