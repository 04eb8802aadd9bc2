//! A bucket as its owner's client uses it.

use crate::{
    configuration::amazon_endpoint,
    error::{BucketError, Result},
    location::{S3Location, is_plain_key},
    session::Session,
    settings::AwsSettings,
    transport::{Attempt, Pinned, Transport, UploadBody, plain_etag, retrying, retrying_up_to},
    xml,
};
use jiff::Timestamp;
use matrixai_http::header;
use matrixai_proto::v1::{BucketObject, UrlSignature};
use rusty_s3::{
    Credentials, S3Action, UrlStyle,
    actions::{CreateMultipartUpload, ListObjectsV2},
};
use std::{
    io::{self, Read as _},
    net::Ipv4Addr,
    ops::Range,
    time::Duration,
};
use ureq::{
    Body,
    http::{Method, Response, Uri},
};

/// The lifetime of the URLs that the client itself uses at once.
const OWN_LIFETIME: Duration = Duration::from_secs(3_600);
const PAGE_BYTES_MAX: u64 = 16 << 20;
/// The size of the parts of a multipart upload. S3 allows 10,000 of them, and so 640 GiB.
const UPLOAD_PART_BYTES: u64 = 64 << 20;
pub(crate) const SIGNATURE_PARAMETER: &str = "&X-Amz-Signature=";

/// A bucket, with the credentials that sign requests to it.
#[derive(Debug)]
pub struct Bucket {
    pub(crate) inner: rusty_s3::Bucket,
    pub(crate) settings: AwsSettings,
    pub(crate) transport: Transport,
}

/// An object as a listing has found it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedObject {
    pub key: String,
    pub bytes: u64,
    /// The entity tag without its quotes.
    pub etag: String,
}

impl Bucket {
    /// Prepares the requests to a bucket. A bucket of AWS is asked for its region.
    ///
    /// # Errors
    /// Fails if the endpoint, the proxy or the CA bundle is invalid.
    pub fn open(settings: &AwsSettings, name: &str) -> Result<Self> {
        let bucket = Self::in_region(settings, name, &settings.region)?;
        if settings.endpoint.is_some() {
            return Ok(bucket);
        }
        // AWS names the region in every answer, even in a refusal.
        let url = bucket.inner.base_url().as_str().parse::<Uri>().ok();
        match url.and_then(|url| bucket.transport.header_at(&url, "x-amz-bucket-region")) {
            Some(region) => Self::in_region(settings, name, &region),
            None => Ok(bucket),
        }
    }

    fn in_region(settings: &AwsSettings, name: &str, region: &str) -> Result<Self> {
        let endpoint = settings.endpoint.clone().unwrap_or_else(|| amazon_endpoint("s3", region));
        let is_address = endpoint.parse::<Uri>().is_ok_and(|url| {
            url.host().is_some_and(|host| host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok())
        });
        // The wildcard in a server's certificate does not cover a name with dots.
        let is_host = settings.uses_virtual_hosts
            && !is_address
            && !name.contains(|c: char| c == '.' || c == '_' || c.is_uppercase());
        let style = if is_host { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let invalid = || {
            BucketError::Invalid("the S3 endpoint must be a URL such as https://host:port: check AWS_ENDPOINT_URL and AWS_REGION".to_owned())
        };
        let url = format!("{}/", endpoint.trim_end_matches('/')).parse().map_err(|_| invalid())?;
        let inner = rusty_s3::Bucket::new(url, style, name.to_owned(), region.to_owned())
            .map_err(|_| invalid())?;
        let uri: Uri = inner.base_url().as_str().parse().map_err(|_| invalid())?;
        let transport = Transport::for_user(&uri, settings.ca_bundle.as_deref())?;
        Ok(Self { inner, settings: settings.clone(), transport })
    }

    /// Makes a request fail after this many repetitions, for a caller that has other sources.
    #[must_use]
    pub const fn with_retries(mut self, retries_max: u32) -> Self {
        self.transport.retries_max = retries_max;
        self
    }

    /// Returns the settings with which the bucket was opened.
    #[must_use]
    pub const fn settings(&self) -> &AwsSettings {
        &self.settings
    }

    /// Returns the description of an object for a job's bundle.
    #[must_use]
    pub fn object(&self, key: &str) -> BucketObject {
        BucketObject {
            bucket: self.inner.name().to_owned(),
            key: key.to_owned(),
            url: self.inner.object_url(key).into(),
        }
    }

    /// Returns the description of a prefix, whose URL is that of the bucket.
    #[must_use]
    pub fn prefix(&self, prefix: &str) -> BucketObject {
        BucketObject { key: prefix.to_owned(), ..self.object("") }
    }

    pub(crate) fn name(&self, key: &str) -> String {
        S3Location { bucket: self.inner.name().to_owned(), key: key.to_owned() }.to_string()
    }

    /// Returns the object with this key, or `None` if there is none.
    ///
    /// # Errors
    /// Fails if the bucket refuses the request or cannot be reached.
    pub fn find(&self, key: &str) -> Result<Option<ListedObject>> {
        match self.request(key, Method::HEAD, None, |credentials| {
            self.url(self.inner.head_object(credentials, key))
        }) {
            Err(BucketError::Refused(404, _)) => Ok(None),
            Err(error) => Err(error),
            // SeaweedFS describes a directory as an object without an entity tag.
            Ok(response) => Ok(header(&response, "etag")
                .zip(header(&response, "content-length").and_then(|of| of.parse().ok()))
                .filter(|_| {
                    header(&response, "content-type")
                        .is_none_or(|kind| !kind.ends_with("directory"))
                })
                .map(|(etag, bytes)| ListedObject {
                    key: key.to_owned(),
                    bytes,
                    etag: plain_etag(etag).to_owned(),
                })),
        }
    }

    /// Lists the objects below a prefix in order of their keys, without the markers of directories.
    /// The objects that the caller selects must pass [`Bucket::check_key`] before it uses them.
    ///
    /// # Errors
    /// Fails if there are more than `objects_max`, or if the bucket refuses the request or cannot be
    /// reached.
    pub fn list(&self, prefix: &str, objects_max: usize) -> Result<Vec<ListedObject>> {
        let (name, mut objects, mut token) = (self.name(prefix), Vec::new(), None::<String>);
        let malformed = || {
            BucketError::Invalid(format!(
                "{name}: the endpoint's answer is not the listing of a bucket"
            ))
        };
        // A bucket may return short pages, but one that never advances must not keep the client waiting.
        for _ in 0..=objects_max {
            let response = self.request(prefix, Method::GET, None, |credentials| {
                let mut request = self.inner.list_objects_v2(credentials);
                request.with_prefix(prefix);
                token.iter().for_each(|token| request.with_continuation_token(token));
                self.url(request)
            })?;
            let page = xml::parse_in_any_namespace(
                response.body(),
                "ListBucketResult",
                ListObjectsV2::parse_response,
            )
            .ok_or_else(malformed)?;
            for object in page.contents.into_iter().filter(|of| !of.key.ends_with('/')) {
                if !object.key.starts_with(prefix) {
                    return Err(malformed());
                }
                let etag = plain_etag(object.etag.as_deref().unwrap_or_default()).to_owned();
                objects.push(ListedObject {
                    key: object.key,
                    bytes: object.size.unwrap_or(0),
                    etag,
                });
            }
            if objects.len() > objects_max
                || page.next_continuation_token.is_some() && page.next_continuation_token == token
            {
                break;
            }
            token = page.next_continuation_token;
            if token.is_none() {
                objects.sort_by(|one, other| one.key.cmp(&other.key));
                objects.dedup_by(|one, other| one.key == other.key);
                return Ok(objects);
            }
        }
        Err(BucketError::Invalid(format!(
            "{name} has more than {objects_max} objects, or its listing does not end: name a longer prefix, or pack them into archives"
        )))
    }

    /// Checks that a key can be the path of a file below a directory, and the path of a URL.
    ///
    /// # Errors
    /// Fails if a part of the key is empty, `.` or `..`, or if it has a control character.
    pub fn check_key(&self, key: &str) -> Result<()> {
        is_plain_key(key).then_some(()).ok_or_else(|| {
            BucketError::Invalid(format!(
                "{}: the key {key:?} cannot be the path of a file, so rename or delete that object",
                self.name("")
            ))
        })
    }

    /// Passes a range of an object's bytes to `sink` in order.
    ///
    /// # Errors
    /// Fails if the key is invalid, if the object has changed, if `sink` fails, or if the bucket
    /// refuses or cannot be reached.
    pub fn read(
        &self,
        object: &ListedObject,
        range: Range<u64>,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<()> {
        self.check_key(&object.key)?;
        let (name, mut position) = (self.name(&object.key), range.start);
        let pinned = Pinned { name: &name, etag: &object.etag, bytes: object.bytes };
        loop {
            let before = position;
            let result = self.authorised(|credentials| {
                let url = || Ok(self.url(self.inner.get_object(credentials, &object.key)));
                let rest = position..range.end;
                let mut counting =
                    |bytes: &[u8]| sink(bytes).map(|()| position += bytes.len() as u64);
                self.transport.read(pinned, &url, rest, &mut counting, &|| true)
            });
            // A long download may outlast several sessions.
            if position == before || !result.as_ref().is_err_and(blames_credentials) {
                return result;
            }
        }
    }

    /// Stores an object. A large one is sent in parts, each of which is repeated if it fails.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or if the bucket refuses or cannot be reached.
    pub fn write(&self, key: &str, body: &UploadBody) -> Result<()> {
        if body.bytes() <= UPLOAD_PART_BYTES {
            let whole = Some((body, 0..body.bytes()));
            let response = self.request(key, Method::PUT, whole, |credentials| {
                self.url(self.inner.put_object(credentials, key))
            });
            return response.map(drop);
        }
        let empty = UploadBody::Bytes(Vec::new());
        let response = self.request(key, Method::POST, Some((&empty, 0..0)), |credentials| {
            self.url(self.inner.create_multipart_upload(credentials, key))
        })?;
        let upload = xml::parse_in_any_namespace(
            response.body(),
            "InitiateMultipartUploadResult",
            CreateMultipartUpload::parse_response,
        )
        .ok_or_else(|| {
            let name = self.name(key);
            let reason = format!("{name}: the bucket did not accept the multipart upload");
            BucketError::Refused(200, reason)
        })?;
        let completed = self.write_parts(key, body, upload.upload_id());
        if completed.is_err() {
            drop(self.authorised(|credentials| {
                let url = self.url(self.inner.abort_multipart_upload(
                    credentials,
                    key,
                    upload.upload_id(),
                ));
                retrying(&|| false, || {
                    self.transport.call(&self.name(key), (Method::DELETE, url.as_str()), &[], None)
                })
            }));
        }
        completed
    }

    /// Sends the parts of the multipart upload with this id, and completes it.
    fn write_parts(&self, key: &str, body: &UploadBody, id: &str) -> Result<()> {
        let mut etags: Vec<String> = Vec::new();
        for (number, start) in (1..).zip((0..body.bytes()).step_by(UPLOAD_PART_BYTES as usize)) {
            let part = Some((body, start..body.bytes().min(start + UPLOAD_PART_BYTES)));
            let response = self.request(key, Method::PUT, part, |credentials| {
                self.url(self.inner.upload_part(credentials, key, number, id))
            })?;
            etags.push(header(&response, "etag").unwrap_or_default().to_owned());
        }
        let listed =
            self.inner.complete_multipart_upload(None, key, id, etags.iter().map(String::as_str));
        let list = listed.body().map_err(|error| {
            BucketError::Invalid(format!("the bucket has sent an invalid ETag: {error}"))
        })?;
        let list = UploadBody::Bytes(list.into_bytes());
        let response =
            self.request(key, Method::POST, Some((&list, 0..list.bytes())), |credentials| {
                let etags = etags.iter().map(String::as_str);
                self.url(self.inner.complete_multipart_upload(credentials, key, id, etags))
            });
        response.map(drop)
    }

    /// Deletes an object, which may be missing.
    ///
    /// # Errors
    /// Fails if the bucket refuses the request or cannot be reached.
    pub fn delete(&self, key: &str) -> Result<()> {
        match self.request(key, Method::DELETE, None, |credentials| {
            self.url(self.inner.delete_object(credentials, key))
        }) {
            Err(BucketError::Refused(404, _)) => Ok(()),
            response => response.map(drop),
        }
    }

    /// Checks that the bucket exists and knows the credentials. These need not allow a listing.
    ///
    /// # Errors
    /// Fails if the bucket denies that, or cannot be reached.
    pub fn check(&self, prefix: &str) -> Result<()> {
        let response = self.request(prefix, Method::GET, None, |credentials| {
            let mut request = self.inner.list_objects_v2(credentials);
            request.with_prefix(prefix);
            request.with_max_keys(1);
            self.url(request)
        });
        match response {
            Err(BucketError::Refused(403, text)) if text.contains("AccessDenied") => Ok(()),
            result => result.map(drop),
        }
    }

    /// Makes a request about a key with retries, and returns the whole response. `url` signs it.
    fn request(
        &self,
        key: &str,
        method: Method,
        body: Option<(&UploadBody, Range<u64>)>,
        url: impl Fn(Option<&Credentials>) -> String,
    ) -> Result<Response<String>> {
        let name = self.name(key);
        self.authorised(|credentials| {
            retrying_up_to(self.transport.retries_max, &|| true, || {
                let url = url(credentials);
                let target = (method.clone(), url.as_str());
                let Some((contents, range)) = &body else {
                    return with_text(self.transport.call(&name, target, &[], None)?);
                };
                let mut reader = contents
                    .reader(range.clone())
                    .map_err(|error| Attempt::Final(BucketError::Local(error)))?;
                let bytes = range.end - range.start;
                let response = with_text(self.transport.call(
                    &name,
                    target,
                    &[],
                    Some((&mut *reader, bytes)),
                )?)?;
                // S3 sends its status before it has completed an upload, and a failure in the body.
                if response.body().contains("<Error") {
                    let code = xml::error_code(response.body());
                    let reason =
                        format!("{name}: the bucket could not complete the upload ({code})");
                    return Err(Attempt::Transient(reason, Duration::ZERO));
                }
                Ok(response)
            })
        })
    }

    /// Calls `request` with the current credentials. If the bucket refuses temporary ones, it calls
    /// `request` once more with new ones, because not every source states when they expire.
    fn authorised<T>(
        &self,
        mut request: impl FnMut(Option<&Credentials>) -> Result<T>,
    ) -> Result<T> {
        let cache = &self.settings.credentials;
        let session = cache.valid_at(Timestamp::now().as_second())?;
        let result = request(session.as_ref().map(|session| &session.credentials));
        if result.as_ref().is_err_and(blames_credentials)
            && let Some(refused) = session.filter(Session::is_temporary)
            && let Some(renewed) = cache.replacement_for(&refused, Timestamp::now().as_second())?
        {
            return request(Some(&renewed.credentials));
        }
        result
    }

    /// Returns the URL of a request that the client makes at once.
    fn url<'a>(&self, action: impl S3Action<'a>) -> String {
        self.url_at(action, (Timestamp::now(), OWN_LIFETIME))
    }

    /// Returns the URL of a request that is valid from a time on for a lifetime.
    pub(crate) fn url_at<'a>(
        &self,
        mut action: impl S3Action<'a>,
        (start, lifetime): (Timestamp, Duration),
    ) -> String {
        if self.settings.pays_for_requests {
            action.query_mut().insert("x-amz-request-payer", "requester");
        }
        action.sign_with_time(lifetime, &start).into()
    }
}

/// Returns the URL of an object with a signature, whose query has been filled in.
pub(crate) fn signed_url(
    object: &BucketObject,
    UrlSignature { query, signature }: &UrlSignature,
) -> String {
    if signature.is_empty() {
        object.url.clone()
    } else {
        format!("{}?{query}{SIGNATURE_PARAMETER}{signature}", object.url)
    }
}

/// Whether an error may be due to expired credentials. Only the status is considered, because the
/// answer to a HEAD request has no body with a code.
const fn blames_credentials(error: &BucketError) -> bool {
    matches!(error, BucketError::Refused(400 | 401 | 403, _))
}

fn with_text(response: Response<Body>) -> std::result::Result<Response<String>, Attempt> {
    let (head, body) = response.into_parts();
    let text = io::read_to_string(body.into_reader().take(PAGE_BYTES_MAX)).map_err(|error| {
        Attempt::Transient(format!("the bucket's answer was interrupted: {error}"), Duration::ZERO)
    })?;
    Ok(Response::from_parts(head, text))
}
