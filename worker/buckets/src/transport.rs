//! HTTP requests to presigned URLs, with retries and resumption.

use crate::{BucketError, error::Result, xml};
use matrixai_http::{
    Network, endpoint, guarded_agent, header, retry_after, user_agent, user_agent_trusting,
};
use std::{
    fs::File,
    io::{self, Read, Seek as _},
    ops::Range,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, SystemTime},
};
use ureq::{
    Agent, Body, SendBody,
    http::{Method, Request, Response, Uri},
};

/// The number of consecutive failures without progress that ends a transfer, after about a minute.
const RETRIES_MAX: u32 = 10;
const FIRST_DELAY: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(15);
const BUFFER_BYTES: usize = 256 << 10;
const ERROR_BYTES_MAX: u64 = 16 << 10;
const CA_BUNDLE_BYTES_MAX: u64 = 16 << 20;
const THREADS_MAX: usize = 16;

/// A function that tells a transfer whether to go on.
pub(crate) type Proceed<'a> = &'a (dyn Fn() -> bool + Sync);

/// An HTTP client for buckets. Cloning it shares its connections.
#[derive(Debug, Clone)]
pub struct Transport {
    pub(crate) agent: Agent,
    /// Whether the URLs are those of a job. An error then has another remedy than for a user's own.
    serves_job: bool,
    /// The number of times that a failed request is repeated.
    pub(crate) retries_max: u32,
}

/// The contents of an object to upload.
#[derive(Debug)]
pub enum UploadBody {
    Bytes(Vec<u8>),
    /// The given number of bytes at the start of a file.
    File(File, u64),
}

/// The failure of one attempt.
pub(crate) enum Attempt {
    Final(BucketError),
    /// The attempt may be repeated, but not before the given time.
    Transient(String, Duration),
}

/// An object that must not change while it is read.
#[derive(Clone, Copy)]
pub(crate) struct Pinned<'a> {
    pub(crate) name: &'a str,
    pub(crate) etag: &'a str,
    pub(crate) bytes: u64,
}

/// Splits `host:port` into a lower-case host and a port.
#[must_use]
pub fn parse_endpoint(text: &str) -> Option<(String, u16)> {
    let (host, port) =
        text.rsplit_once(':').filter(|(host, _)| !host.is_empty() && !host.contains('/'))?;
    Some((host.to_ascii_lowercase(), port.parse().ok()?))
}

/// Calls `work` with each number below `count` on several threads, and stops at the first error.
///
/// # Errors
/// Returns that error.
pub fn in_parallel<E: Send>(
    count: usize,
    work: impl Fn(usize) -> std::result::Result<(), E> + Sync,
) -> std::result::Result<(), E> {
    let (next, failure) = (AtomicUsize::new(0), Mutex::new(None));
    thread::scope(|scope| {
        for _ in 0..count.min(THREADS_MAX) {
            scope.spawn(|| {
                let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
                if let Err(error) = numbers.take_while(|number| *number < count).try_for_each(&work)
                {
                    next.store(count, Ordering::Relaxed);
                    failure.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
                }
            });
        }
    });
    failure.into_inner().unwrap_or_else(PoisonError::into_inner).map_or(Ok(()), Err)
}

impl UploadBody {
    /// Returns the size in bytes.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File(_, bytes) => *bytes,
        }
    }

    pub(crate) fn reader(&self, range: Range<u64>) -> io::Result<Box<dyn Read + '_>> {
        Ok(match self {
            Self::Bytes(bytes) => Box::new(&bytes[range.start as usize..range.end as usize]),
            Self::File(file, _) => {
                let mut file: &File = file;
                file.seek(io::SeekFrom::Start(range.start))?;
                Box::new(file.take(range.end - range.start))
            }
        })
    }
}

impl Transport {
    /// Returns a client for untrusted URLs. Apart from public addresses, it reaches only the `open`
    /// networks and the `endpoints`, each of which is `host:port`.
    #[must_use]
    pub fn guarded(open: &[Network], endpoints: &[String]) -> Self {
        let exempt = endpoints.iter().filter_map(|of| parse_endpoint(of)).collect();
        Self { agent: guarded_agent(open, exempt), serves_job: true, retries_max: RETRIES_MAX }
    }

    /// Returns a client for a user's own requests to the host of `url`. The certificate authorities
    /// in the file `ca_bundle` replace those of the system.
    pub(crate) fn for_user(url: &Uri, ca_bundle: Option<&str>) -> Result<Self> {
        let agent = match ca_bundle.filter(|_| url.scheme_str() == Some("https")) {
            Some(path) => {
                let mut pem = Vec::new();
                File::open(path)
                    .and_then(|file| file.take(CA_BUNDLE_BYTES_MAX).read_to_end(&mut pem))
                    .map_err(|error| {
                        BucketError::Invalid(format!(
                            "the CA bundle {path} cannot be read: {error}; check AWS_CA_BUNDLE and the profile's ca_bundle"
                        ))
                    })?;
                user_agent_trusting(url, &pem)
            }
            None => user_agent(url),
        };
        let agent = agent.map_err(|error| BucketError::Invalid(error.to_string()))?;
        Ok(Self { agent, serves_job: false, retries_max: RETRIES_MAX })
    }

    /// Returns a client for a link-local service of this host, which a proxy could not reach.
    pub(crate) fn direct(url: &Uri) -> Self {
        Self {
            agent: guarded_agent(&[], vec![endpoint(url)]),
            serves_job: false,
            retries_max: RETRIES_MAX,
        }
    }

    /// Makes a HEAD request, and returns a header of the response, whatever its status.
    pub(crate) fn header_at(&self, url: &Uri, name: &str) -> Option<String> {
        #[cfg(test)]
        crate::tests::assert_loopback(url);
        let response = self.agent.head(url).call().ok()?;
        header(&response, name).map(str::to_owned)
    }

    /// Makes one request about the object `name`, and returns the response if it is a success.
    pub(crate) fn call(
        &self,
        name: &str,
        (method, url): (Method, &str),
        headers: &[(&str, &str)],
        body: Option<(&mut dyn Read, u64)>,
    ) -> std::result::Result<Response<Body>, Attempt> {
        let request = headers
            .iter()
            .fold(Request::builder().method(method).uri(url), |request, (name, value)| {
                request.header(*name, *value)
            });
        let request = body
            .iter()
            .fold(request, |request, (_, bytes)| request.header("content-length", *bytes))
            .body(());
        let request = request.map_err(|_| {
            Attempt::Final(BucketError::Invalid(format!("{name} has an invalid URL")))
        })?;
        #[cfg(test)]
        crate::tests::assert_loopback(request.uri());
        let host = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let response = match body {
            Some((reader, _)) => self.agent.run(request.map(|()| SendBody::from_reader(reader))),
            None => self.agent.run(request),
        };
        match response {
            Ok(response) if response.status().is_success() => Ok(response),
            Ok(response) => Err(refusal(name, response, self.serves_job)),
            Err(ureq::Error::Io(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
                Err(Attempt::Final(BucketError::Unreachable(format!(
                    "{host} is in a private network, which jobs cannot reach unless the machine's owner lists it in the worker's setting `buckets.endpoints`"
                ))))
            }
            // rustls reports a bad certificate with this kind.
            Err(ureq::Error::Io(error)) if error.kind() == io::ErrorKind::InvalidData => {
                Err(Attempt::Final(BucketError::Unreachable(format!(
                    "{host} cannot be reached: {error}"
                ))))
            }
            Err(ureq::Error::BadUri(_) | ureq::Error::Http(_)) => {
                Err(Attempt::Final(BucketError::Invalid(format!("{name} has an invalid URL"))))
            }
            Err(error) => Err(Attempt::Transient(
                format!("{host} cannot be reached: {error}"),
                Duration::ZERO,
            )),
        }
    }

    /// Passes a range of an object to `sink` in order, and resumes after interruptions. `url` is called
    /// for each attempt, because the signature may have been renewed.
    pub(crate) fn read(
        &self,
        object: Pinned<'_>,
        url: &dyn Fn() -> Result<String>,
        mut range: Range<u64>,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
        proceed: Proceed<'_>,
    ) -> Result<()> {
        let mut buffer =
            vec![
                0;
                BUFFER_BYTES.min(usize::try_from(range.end - range.start).unwrap_or(usize::MAX))
            ];
        while !range.is_empty() {
            let start = range.start;
            retrying_up_to(self.retries_max, proceed, || {
                let mut reader = self
                    .open(object, &url().map_err(Attempt::Final)?, &range)?
                    .into_body()
                    .into_reader();
                while !range.is_empty() && proceed() {
                    let wanted = buffer
                        .len()
                        .min(usize::try_from(range.end - range.start).unwrap_or(usize::MAX));
                    let Ok(count @ 1..) = reader.read(&mut buffer[..wanted]) else { break };
                    sink(&buffer[..count])
                        .map_err(|error| Attempt::Final(BucketError::Local(error)))?;
                    range.start += count as u64;
                }
                // Reading the end of the body returns the connection to the pool.
                if range.is_empty() {
                    drop(reader.read(&mut [0]));
                }
                let interrupted = || {
                    Attempt::Transient(
                        format!("the download of {} was interrupted", object.name),
                        Duration::ZERO,
                    )
                };
                (range.start > start).then_some(()).ok_or_else(interrupted)
            })?;
        }
        Ok(())
    }

    fn open(
        &self,
        object: Pinned<'_>,
        url: &str,
        range: &Range<u64>,
    ) -> std::result::Result<Response<Body>, Attempt> {
        let (span, is_whole) =
            (format!("{}-{}", range.start, range.end - 1), *range == (0..object.bytes));
        let (wanted, etag) = (format!("bytes={span}"), format!("\"{}\"", object.etag));
        let headers = [
            (!is_whole).then_some(("range", &*wanted)),
            (!object.etag.is_empty()).then_some(("if-match", &*etag)),
        ];
        let response = self.call(
            object.name,
            (Method::GET, url),
            &Vec::from_iter(headers.into_iter().flatten()),
            None,
        )?;
        // Some servers ignore conditions and ranges.
        let is_same = header(&response, "etag")
            .is_none_or(|etag| object.etag.is_empty() || plain_etag(etag) == object.etag);
        let fits = match header(&response, "content-range") {
            Some(found) => found == format!("bytes {span}/{}", object.bytes),
            None => {
                range.start == 0
                    && header(&response, "content-length")
                        .is_none_or(|bytes| bytes.parse() == Ok(object.bytes))
            }
        };
        if is_same && fits { Ok(response) } else { Err(Attempt::Final(changed(object.name))) }
    }
}

/// Repeats an attempt with exponential backoff while it fails transiently.
pub(crate) fn retrying<T>(
    proceed: Proceed<'_>,
    attempt: impl FnMut() -> std::result::Result<T, Attempt>,
) -> Result<T> {
    retrying_up_to(RETRIES_MAX, proceed, attempt)
}

pub(crate) fn retrying_up_to<T>(
    retries_max: u32,
    proceed: Proceed<'_>,
    mut attempt: impl FnMut() -> std::result::Result<T, Attempt>,
) -> Result<T> {
    let mut retries = 0;
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(Attempt::Final(error)) => return Err(error),
            Err(Attempt::Transient(reason, _)) if retries == retries_max || !proceed() => {
                return Err(BucketError::Unreachable(reason));
            }
            Err(Attempt::Transient(_, wait)) => {
                thread::sleep(wait.max(FIRST_DELAY * (1 << retries)).min(DELAY_MAX))
            }
        }
        retries += 1;
    }
}

pub(crate) fn plain_etag(etag: &str) -> &str {
    etag.trim_start_matches("W/").trim_matches('"')
}

pub(crate) fn changed(name: &str) -> BucketError {
    BucketError::Refused(412, format!("{name} has changed since it was listed"))
}

/// Describes an error response. Only its code is quoted, because the rest may contain the signature.
fn refusal(name: &str, response: Response<Body>, serves_job: bool) -> Attempt {
    let status = response.status().as_u16();
    let wait = retry_after(response.headers(), SystemTime::now()).unwrap_or_default();
    let mut text = String::new();
    drop(response.into_body().into_reader().take(ERROR_BYTES_MAX).read_to_string(&mut text));
    let code = xml::error_code(&text);
    let has_expired = code == "ExpiredToken" || text.contains("expired");
    let described =
        format!("{name}: the bucket answers with status {status} {code}").trim_end().to_owned();
    let hint = match status {
        408 | 429 | 500 | 502..=504 => return Attempt::Transient(described, wait),
        400 if code == "RequestTimeout" => return Attempt::Transient(described, wait),
        412 | 416 => return Attempt::Final(changed(name)),
        _ if has_expired && serves_job => {
            "; the URL or the credentials have expired, and `job renew-urls` or `job retry` signs new URLs"
        }
        _ if has_expired => {
            "; the credentials have expired: sign in again, or export new credentials"
        }
        403 if code == "AccessDenied" => {
            "; check the credentials and their permissions, or set AWS_REQUEST_PAYER=requester if the bucket charges its requesters"
        }
        301 | 307 => "; check the bucket's region in AWS_REGION",
        400 | 401 | 403 => "; check the credentials, their permissions, the region and the clock",
        404 => "; the bucket or the object does not exist",
        _ => "",
    };
    Attempt::Final(BucketError::Refused(status, described + hint))
}
