//! A read-only client for one repository, following the OCI distribution specification and Docker's
//! token authentication.

use crate::{
    credentials::Credentials,
    digest::{self, Digest},
    error::{ImageError, fail},
    http::REDIRECTS,
    manifest::DOCUMENT_BYTES_MAX,
    name::Repository,
    retry::{Backoff, Cause, Failure, RETRIES_MAX, RetrySleep},
};
use matrixai_http::{HttpClient, HttpResponse, ReadMethod, header, is_public, retry_after};
use std::{
    collections::BTreeMap,
    io::{self, Read},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::SystemTime,
};
use ureq::{
    Body,
    http::{Response, Uri},
};

const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, \
                              application/vnd.oci.image.manifest.v1+json, \
                              application/vnd.docker.distribution.manifest.list.v2+json, \
                              application/vnd.docker.distribution.manifest.v2+json";
/// The maximum number of retries of a user's request to a host that has never responded, whose name
/// is probably mistyped.
const UNREACHED_RETRIES_MAX: u32 = 2;

pub(crate) struct Registry {
    repository: Repository,
    http: HttpClient,
    credentials: Option<Credentials>,
    pause: RetrySleep,
    retry_policy: RetryPolicy,
    /// The most recent `Authorization` header, which is reused for later requests.
    authorization: Mutex<Option<String>>,
    has_answered: AtomicBool,
}

/// Selects which transient failures are retried when reading image metadata. Layer downloads retry
/// all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    Full,
    /// Do not retry after a rate limit, because trying the caller's credentials is quicker than
    /// waiting.
    ExceptRateLimit,
}

/// A blob download that reconnects and resumes when a connection breaks.
struct Download {
    registry: Arc<Registry>,
    digest: Digest,
    /// The open response body of the blob download, or the failure that prevented opening it.
    body: Result<Box<dyn Read + Send>, Failure>,
    read_bytes: u64,
    bytes: u64,
    backoff: Backoff,
}

impl Registry {
    pub(crate) fn new(
        repository: &Repository,
        http: HttpClient,
        credentials: Option<Credentials>,
        pause: RetrySleep,
        retry_policy: RetryPolicy,
    ) -> Result<Arc<Self>, ImageError> {
        repository.check()?;
        let (repository, authorization) = (repository.clone(), Mutex::default());
        Ok(Arc::new(Self {
            repository,
            http,
            credentials,
            pause,
            retry_policy,
            authorization,
            has_answered: false.into(),
        }))
    }

    pub(crate) fn is_public(&self) -> bool {
        self.url("").is_ok_and(|url| is_public(&url))
    }

    /// Resolves a tag or digest with a HEAD request, which Docker Hub does not count as a pull.
    /// Returns `None` if the registry gives no digest: some refuse HEAD, so only a GET can show
    /// that the image is private or missing.
    pub(crate) fn manifest_digest(&self, version: &str) -> Result<Option<Digest>, Failure> {
        match self.retrying(|| {
            self.request(ReadMethod::Head, "manifests", version, &[("accept", MANIFEST_TYPES)])
        }) {
            Ok(response) => {
                Ok(header(&response, "docker-content-digest").and_then(|it| digest::parse(it).ok()))
            }
            Err(failure) if failure.is_transient() => Err(failure),
            Err(_) => Ok(None),
        }
    }

    /// Fetches a manifest by tag or digest. The caller verifies it.
    pub(crate) fn manifest(&self, version: &str) -> Result<Vec<u8>, Failure> {
        self.retrying(|| {
            self.document(self.request(
                ReadMethod::Get,
                "manifests",
                version,
                &[("accept", MANIFEST_TYPES)],
            )?)
        })
    }

    /// Fetches an image configuration. The caller verifies it.
    pub(crate) fn config(&self, digest: &Digest) -> Result<Vec<u8>, Failure> {
        self.retrying(|| {
            self.document(self.request(ReadMethod::Get, "blobs", &digest::text(digest), &[])?)
        })
    }

    /// Succeeds if this client may read the blob. The check uses GET, as a worker would, and does
    /// not read the body.
    pub(crate) fn has_blob(&self, digest: &Digest) -> Result<(), Failure> {
        self.retrying(|| self.open_blob_at(digest, 0)).map(drop)
    }

    /// Opens a blob. Only permanent failures are returned; transient ones are retried when the blob
    /// is read.
    pub(crate) fn blob(
        self: &Arc<Self>,
        digest: &Digest,
        bytes: u64,
    ) -> Result<Box<dyn Read + Send>, ImageError> {
        let body = match self.open_blob_at(digest, 0) {
            Err(failure) if !failure.is_transient() => return Err(failure.error),
            body => body,
        };
        let (registry, backoff) = (self.clone(), Backoff::default());
        Ok(Box::new(Download { registry, digest: *digest, body, read_bytes: 0, bytes, backoff }))
    }

    /// Waits for the backoff delay of a first failure. Returns `false` if the request should not be
    /// retried.
    pub(crate) fn wait_after(&self, failure: &Failure) -> bool {
        Backoff::default().wait(failure, RETRIES_MAX, &self.pause)
    }

    fn retrying<T>(&self, attempt: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
        let mut backoff = Backoff::default();
        loop {
            let failure = match attempt() {
                Ok(done) => return Ok(done),
                Err(failure) => failure,
            };
            let retries_max = if failure.cause == Cause::RateLimit
                && self.retry_policy == RetryPolicy::ExceptRateLimit
            {
                0
            } else if self.has_answered.load(Ordering::Relaxed) {
                RETRIES_MAX
            } else {
                UNREACHED_RETRIES_MAX
            };
            if !backoff.wait(&failure, retries_max, &self.pause) {
                return Err(failure);
            }
        }
    }

    fn open_blob_at(&self, digest: &Digest, from: u64) -> Result<Box<dyn Read + Send>, Failure> {
        let range = format!("bytes={from}-");
        let headers = [("range", range.as_str())];
        let response = self.request(
            ReadMethod::Get,
            "blobs",
            &digest::text(digest),
            if from == 0 { &[] } else { &headers },
        )?;
        let start = match response.status().as_u16() {
            206 => header(&response, "content-range").and_then(|range| {
                range.strip_prefix("bytes ")?.split('-').next()?.parse::<u64>().ok()
            }),
            _ => Some(0),
        };
        let Some(known_bytes) = start.and_then(|start| from.checked_sub(start)) else {
            fail!(
                "{} sent a different byte range of a layer than was requested",
                self.repository.registry
            );
        };
        let mut body = response.into_body().into_reader();
        // A server without range support restarts from the beginning, so skip the bytes already
        // read.
        match io::copy(&mut body.by_ref().take(known_bytes), &mut io::sink()) {
            Ok(skipped) if skipped == known_bytes => Ok(Box::new(body)),
            Ok(_) => Err(self.connection_failure("the response ended early")),
            Err(error) => Err(self.connection_failure(error)),
        }
    }

    fn request(
        &self,
        method: ReadMethod,
        kind: &str,
        version: &str,
        headers: &[(&str, &str)],
    ) -> Result<Response<Body>, Failure> {
        let url = self.url(&format!("{kind}/{version}"))?;
        let lock_authorization =
            || self.authorization.lock().unwrap_or_else(PoisonError::into_inner);
        let known = lock_authorization().clone();
        let HttpResponse { mut response, same_origin: own } =
            self.http.request((method, &url), known.as_deref(), headers, |_| false)?;
        self.has_answered.store(true, Ordering::Relaxed);
        // A 401 also occurs when a token has expired. A challenge from another host is ignored,
        // because it could phish for the password.
        if own
            && response.status() == 401
            && let Some(fresh) = self.authorize(&url, &response)?
        {
            response =
                self.http.request((method, &url), Some(&fresh), headers, |_| false)?.response;
            *lock_authorization() = Some(fresh);
        }
        self.check_status(response, version)
    }

    fn authorize(&self, url: &Uri, refusal: &Response<Body>) -> Result<Option<String>, Failure> {
        let basic = match &self.credentials {
            Some(Credentials::Basic(encoded)) => Some(format!("Basic {encoded}")),
            Some(Credentials::Refresh(_)) | None => None,
        };
        let challenges = refusal.headers().get_all("www-authenticate");
        let Some(challenge) = challenges.iter().find_map(|value| bearer(value.to_str().ok()?))
        else {
            return Ok(basic);
        };
        let Some(realm) = challenge.get("realm") else { return Ok(basic) };
        // Request only pull access, whatever scope the challenge names.
        let scope = format!("repository:{}:pull", self.repository.name);
        let mut fields = vec![("scope", scope.as_str())];
        fields.extend(challenge.get("service").map(|service| ("service", service.as_str())));
        let response = if let Some(Credentials::Refresh(token)) = &self.credentials {
            fields.extend([
                ("grant_type", "refresh_token"),
                ("client_id", "matrixai"),
                ("refresh_token", token),
            ]);
            self.http.post(&REDIRECTS.follow(url, realm)?, &fields)?
        } else {
            let query: Vec<_> =
                fields.iter().map(|(name, value)| format!("{name}={}", escaped(value))).collect();
            let separator = if realm.contains('?') { '&' } else { '?' };
            let realm = REDIRECTS.follow(url, &format!("{realm}{separator}{}", query.join("&")))?;
            self.http.request((ReadMethod::Get, &realm), basic.as_deref(), &[], |_| false)?.response
        };
        if matches!(response.status().as_u16(), 400..=404) {
            return Ok(None);
        }
        let answer = self.document(self.check_status(response, "a token")?)?;
        let answer: serde_json::Value = serde_json::from_slice(&answer).unwrap_or_default();
        match ["token", "access_token"]
            .iter()
            .find_map(|name| answer[name].as_str().filter(|token| !token.is_empty()))
        {
            Some(token) => Ok(Some(format!("Bearer {token}"))),
            None => fail!(
                "{} requires a token but did not issue one: check that it is a registry",
                self.repository.registry
            ),
        }
    }

    fn check_status(
        &self,
        response: Response<Body>,
        what: &str,
    ) -> Result<Response<Body>, Failure> {
        let Repository { registry, name } = &self.repository;
        let answers =
            || format!("{registry} answered {} when asked for {what} of {name}", response.status());
        let (cause, text) = match response.status().as_u16() {
            200 | 206 => return Ok(response),
            401 | 403 if self.credentials.is_some() => (
                Cause::Denied,
                format!(
                    "{registry} refuses {name} with the stored credentials too: check the name, \
                     or run `docker login {registry}` again"
                ),
            ),
            401 | 403 => (
                Cause::Denied,
                format!(
                    "{registry} has no public image {name}: check the name, or run `docker login \
                     {registry}` if it is private"
                ),
            ),
            404 => (
                Cause::Denied,
                format!(
                    "{registry} does not have {what} of {name}: check the image's name and tag"
                ),
            ),
            429 => (
                Cause::RateLimit,
                format!("the pull rate limit of {registry} is reached: try later"),
            ),
            // HTTP 501 and 505 are not retried, because they mean that the server lacks a feature.
            408 | 500 | 502..=504 | 506..=599 => {
                (Cause::Server, format!("{}: try later", answers()))
            }
            _ => (Cause::Permanent, format!("{}: check that it is a registry", answers())),
        };
        let retry_after = retry_after(response.headers(), SystemTime::now());
        Err(Failure { retry_after, ..Failure::new(cause, text) })
    }

    fn document(&self, response: Response<Body>) -> Result<Vec<u8>, Failure> {
        let (registry, mut bytes) = (&self.repository.registry, Vec::new());
        match response
            .into_body()
            .into_reader()
            .take(DOCUMENT_BYTES_MAX + 1)
            .read_to_end(&mut bytes)
        {
            Ok(read) if read as u64 <= DOCUMENT_BYTES_MAX => Ok(bytes),
            Ok(_) => {
                fail!(
                    "{registry} sent a manifest or configuration of more than \
                     {DOCUMENT_BYTES_MAX} bytes, which is too large for an image"
                )
            }
            Err(error) => Err(self.connection_failure(error)),
        }
    }

    fn connection_failure(&self, reason: impl std::fmt::Display) -> Failure {
        Failure::new(
            Cause::Connection,
            format!("the connection to {} broke ({reason}): try again", self.repository.registry),
        )
    }

    fn url(&self, rest: &str) -> Result<Uri, ImageError> {
        let url = format!("{}/v2/{}/{rest}", self.repository.origin(), self.repository.name);
        url.parse().map_err(|_| {
            ImageError(format!("{} is not a valid registry address", self.repository.registry))
        })
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = (self.bytes - self.read_bytes).min(buffer.len() as u64) as usize;
        if wanted == 0 {
            return Ok(0);
        }
        loop {
            let failure = match self.body.as_mut().map(|body| body.read(&mut buffer[..wanted])) {
                Ok(Ok(0)) => self.registry.connection_failure("the response ended early"),
                Ok(Ok(read)) => {
                    self.read_bytes += read as u64;
                    // Reset the backoff on progress, because a large layer on a poor connection may
                    // be interrupted many times.
                    self.backoff = Backoff::default();
                    return Ok(read);
                }
                Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => return Err(error),
                Ok(Err(error)) => self.registry.connection_failure(error),
                Err(failure) => failure.clone(),
            };
            if !self.backoff.wait(&failure, RETRIES_MAX, &self.registry.pause) {
                let text = format!(
                    "the download ended after {} of {} bytes: {failure}",
                    self.read_bytes, self.bytes
                );
                return Err(io::Error::other(Failure::new(failure.cause, text)));
            }
            self.body = self.registry.open_blob_at(&self.digest, self.read_bytes);
        }
    }
}

/// Parses the parameters of a `Bearer` challenge (RFC 7235, section 2.1), with their names in
/// lowercase.
fn bearer(header: &str) -> Option<BTreeMap<String, String>> {
    let (_, parameters) = header
        .trim()
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))?;
    let mut found = BTreeMap::new();
    let (mut field, mut in_quotes) = (String::new(), false);
    let mut letters = parameters.chars().chain([',']);
    while let Some(letter) = letters.next() {
        match letter {
            '"' => in_quotes = !in_quotes,
            '\\' if in_quotes => field.extend(letters.next()),
            ',' if !in_quotes => {
                if let Some((name, value)) = field.split_once('=') {
                    found
                        .entry(name.trim().to_ascii_lowercase())
                        .or_insert_with(|| value.trim().to_owned());
                }
                field.clear();
            }
            letter => field.push(letter),
        }
    }
    Some(found)
}

fn escaped(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_read() {
        let read =
            bearer(r#"bearer Realm="https://a.example/t?x=1", scope="a:pull,push",service=b"#)
                .unwrap();
        assert_eq!(
            [&read["realm"], &read["scope"], &read["service"]],
            ["https://a.example/t?x=1", "a:pull,push", "b"]
        );
        assert_eq!(bearer(r#"Basic realm="a""#), None);
    }

    #[test]
    fn locations_are_followed_but_never_down_to_plain_http() {
        let from = "https://a.example/v2/x".parse().unwrap();
        let follow = |location| REDIRECTS.follow(&from, location).ok().map(|url| url.to_string());
        assert_eq!(follow("y?z").unwrap(), "https://a.example/v2/y?z");
        assert_eq!(follow("//b.example/y").unwrap(), "https://b.example/y");
        assert_eq!(
            ["http://b.example/", "http://localhost/", "file:///y"].map(follow),
            [None, None, None]
        );
    }

    proptest::proptest! {
        #![proptest_config(crate::seeded())]
        #[test]
        fn no_header_panics(text in "(realm|https:|[=,\"\\\\ é/?@:a]){0,16}") {
            bearer(&format!("Bearer {text}"));
            let _ = REDIRECTS.follow(&"https://a.example/b".parse().unwrap(), &text);
        }
    }
}
