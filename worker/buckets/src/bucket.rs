//! A bucket as its owner's client uses it.

use crate::{
    AwsSettings, BucketError, S3Location, Transport, UploadBody,
    error::Result,
    form,
    location::is_plain_key,
    transport::{Attempt, Pinned, plain_etag, retrying},
};
use jiff::Timestamp;
use matrixai_http::{header, user_agent};
use matrixai_proto::v1::{BucketObject, FormField, UrlSignature};
use rusty_s3::{
    Credentials, S3Action as _, UrlStyle,
    actions::{CreateMultipartUpload, ListObjectsV2},
};
use std::{
    io::{self, Read as _},
    ops::Range,
    time::Duration,
};
use ureq::{
    Body,
    http::{Method, Response, Uri},
};

const DEFAULT_REGION: &str = "us-east-1";
/// The lifetime of the URLs that the client itself uses at once.
const OWN_LIFETIME: Duration = Duration::from_secs(3_600);
const PAGE_BYTES_MAX: u64 = 16 << 20;
/// The size of the parts of a multipart upload. S3 allows 10,000 of them, and so 640 GiB.
const UPLOAD_PART_BYTES: u64 = 64 << 20;
const SIGNATURE_PARAMETER: &str = "&X-Amz-Signature=";

/// A bucket, with the credentials that sign requests to it.
#[derive(Debug)]
pub struct Bucket {
    inner: rusty_s3::Bucket,
    credentials: Option<Credentials>,
    transport: Transport,
    /// The time of all presigned requests, which thereby have the same query.
    signed_at: Timestamp,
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
    /// Fails if the endpoint or the proxy is invalid.
    pub fn open(settings: &AwsSettings, name: &str) -> Result<Self> {
        let bucket =
            Self::in_region(settings, name, settings.region.as_deref().unwrap_or(DEFAULT_REGION))?;
        // AWS names the region in every answer, even in a refusal.
        let answer = settings
            .endpoint
            .is_none()
            .then(|| bucket.transport.0.head(bucket.inner.base_url().as_str()).call().ok())
            .flatten();
        answer
            .as_ref()
            .and_then(|of| header(of, "x-amz-bucket-region"))
            .map_or(Ok(bucket), |region| Self::in_region(settings, name, region))
    }

    fn in_region(settings: &AwsSettings, name: &str, region: &str) -> Result<Self> {
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let endpoint =
            settings.endpoint.clone().unwrap_or_else(|| format!("https://s3.{region}.{domain}"));
        // The wildcard in AWS's certificate does not cover a name with dots.
        let is_host = settings.endpoint.is_none()
            && !name.contains(|c: char| c == '.' || c == '_' || c.is_uppercase());
        let style = if is_host { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let invalid = || {
            BucketError::Invalid("the S3 endpoint must be a URL such as https://host:port: check AWS_ENDPOINT_URL and AWS_REGION".to_owned())
        };
        let url = format!("{}/", endpoint.trim_end_matches('/')).parse().map_err(|_| invalid())?;
        let inner = rusty_s3::Bucket::new(url, style, name.to_owned(), region.to_owned())
            .map_err(|_| invalid())?;
        let uri: Uri = inner.base_url().as_str().parse().map_err(|_| invalid())?;
        let agent = user_agent(&uri).map_err(|error| BucketError::Invalid(error.to_string()))?;
        Ok(Self {
            inner,
            credentials: settings.credentials.clone(),
            transport: Transport(agent),
            signed_at: Timestamp::now(),
        })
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

    fn name(&self, key: &str) -> String {
        S3Location { bucket: self.inner.name().to_owned(), key: key.to_owned() }.to_string()
    }

    /// Returns the object with this key, or `None` if there is none.
    ///
    /// # Errors
    /// Fails if the bucket refuses the request or cannot be reached.
    pub fn find(&self, key: &str) -> Result<Option<ListedObject>> {
        let url = self.inner.head_object(self.credentials.as_ref(), key).sign(OWN_LIFETIME);
        match retrying(&|| true, || {
            self.transport.call(&self.name(key), (Method::HEAD, url.as_str()), &[], None)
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
    ///
    /// # Errors
    /// Fails if there are more than `objects_max`, if a key cannot be a file's path, or if the bucket
    /// refuses the request or cannot be reached.
    pub fn list(&self, prefix: &str, objects_max: usize) -> Result<Vec<ListedObject>> {
        let (name, mut objects, mut token) = (self.name(prefix), Vec::new(), None::<String>);
        // A bucket may return short pages, but one that never advances must not keep the client waiting.
        for _ in 0..=objects_max {
            let mut request = self.inner.list_objects_v2(self.credentials.as_ref());
            request.with_prefix(prefix);
            token.iter().for_each(|token| request.with_continuation_token(token));
            let url = request.sign(OWN_LIFETIME);
            let text = retrying(&|| true, || {
                text_of(self.transport.call(&name, (Method::GET, url.as_str()), &[], None)?)
            })?;
            let page = ListObjectsV2::parse_response(&text).map_err(|_| {
                BucketError::Invalid(format!(
                    "{name}: the endpoint's answer is not the listing of a bucket"
                ))
            })?;
            for object in page.contents.into_iter().filter(|of| !of.key.ends_with('/')) {
                if !is_plain_key(&object.key) || !object.key.starts_with(prefix) {
                    return Err(BucketError::Invalid(format!(
                        "{name}: the key {:?} cannot be the path of a file, so rename or delete that object",
                        object.key
                    )));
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

    /// Passes a range of an object's bytes to `sink` in order.
    ///
    /// # Errors
    /// Fails if the object has changed, if `sink` fails, or if the bucket refuses or cannot be reached.
    pub fn read(
        &self,
        object: &ListedObject,
        range: Range<u64>,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<()> {
        let url = || {
            Ok(self
                .inner
                .get_object(self.credentials.as_ref(), &object.key)
                .sign(OWN_LIFETIME)
                .into())
        };
        self.transport.read(
            Pinned { name: &self.name(&object.key), etag: &object.etag, bytes: object.bytes },
            &url,
            range,
            sink,
            &|| true,
        )
    }

    /// Stores an object. A large one is sent in parts, each of which is repeated if it fails.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or if the bucket refuses or cannot be reached.
    pub fn write(&self, key: &str, body: &UploadBody) -> Result<()> {
        let (name, credentials) = (self.name(key), self.credentials.as_ref());
        let send = |method: Method, url: &str, body: &UploadBody, range: Range<u64>| {
            retrying(&|| true, || {
                let mut reader = body
                    .reader(range.clone())
                    .map_err(|error| Attempt::Final(BucketError::Local(error)))?;
                let response = self.transport.call(
                    &name,
                    (method.clone(), url),
                    &[],
                    Some((&mut *reader, range.end - range.start)),
                )?;
                Ok((header(&response, "etag").unwrap_or_default().to_owned(), text_of(response)?))
            })
        };
        if body.bytes() <= UPLOAD_PART_BYTES {
            return send(
                Method::PUT,
                self.inner.put_object(credentials, key).sign(OWN_LIFETIME).as_str(),
                body,
                0..body.bytes(),
            )
            .map(drop);
        }
        let failed = || {
            BucketError::Refused(
                200,
                format!("{name}: the bucket did not accept the multipart upload"),
            )
        };
        let (_, text) = send(
            Method::POST,
            self.inner.create_multipart_upload(credentials, key).sign(OWN_LIFETIME).as_str(),
            &UploadBody::Bytes(Vec::new()),
            0..0,
        )?;
        let upload = CreateMultipartUpload::parse_response(&text).map_err(|_| failed())?;
        let parts = (1..).zip((0..body.bytes()).step_by(UPLOAD_PART_BYTES as usize)).map(
            |(number, start)| {
                let url = self
                    .inner
                    .upload_part(credentials, key, number, upload.upload_id())
                    .sign(OWN_LIFETIME);
                Ok(send(
                    Method::PUT,
                    url.as_str(),
                    body,
                    start..body.bytes().min(start + UPLOAD_PART_BYTES),
                )?
                .0)
            },
        );
        let completed = parts.collect::<Result<Vec<String>>>().and_then(|etags| {
            let request = self.inner.complete_multipart_upload(
                credentials,
                key,
                upload.upload_id(),
                etags.iter().map(String::as_str),
            );
            let (url, list) =
                (request.sign(OWN_LIFETIME), UploadBody::Bytes(request.body().into_bytes()));
            // S3 can report a failure of this request in the body of a success.
            (!send(Method::POST, url.as_str(), &list, 0..list.bytes())?.1.contains("<Error>"))
                .then_some(())
                .ok_or_else(failed)
        });
        if completed.is_err() {
            let url = self
                .inner
                .abort_multipart_upload(credentials, key, upload.upload_id())
                .sign(OWN_LIFETIME);
            drop(self.transport.call(&name, (Method::DELETE, url.as_str()), &[], None));
        }
        completed
    }

    /// Presigns the download of an object or, with `writes`, its upload.
    #[must_use]
    pub fn presign(&self, key: &str, writes: bool, lifetime: Duration) -> UrlSignature {
        let url = match writes {
            true => self
                .inner
                .put_object(self.credentials.as_ref(), key)
                .sign_with_time(lifetime, &self.signed_at),
            false => self
                .inner
                .get_object(self.credentials.as_ref(), key)
                .sign_with_time(lifetime, &self.signed_at),
        };
        let (query, signature) =
            url.query().and_then(|of| of.rsplit_once(SIGNATURE_PARAMETER)).unwrap_or_default();
        UrlSignature { query: query.to_owned(), signature: signature.to_owned() }
    }

    /// Presigns the creation of any object below a prefix.
    ///
    /// # Errors
    /// Fails if there are no credentials.
    pub fn presign_prefix(&self, prefix: &str, lifetime: Duration) -> Result<Vec<FormField>> {
        let missing = || {
            BucketError::Invalid(format!(
                "writing to {} needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE",
                self.name(prefix)
            ))
        };
        let times = [self.signed_at, self.signed_at + lifetime];
        Ok(form::sign(
            self.credentials.as_ref().ok_or_else(missing)?,
            (self.inner.name(), self.inner.region()),
            prefix,
            times,
        ))
    }

    /// Checks that the bucket exists and knows the credentials. These need not allow a listing.
    ///
    /// # Errors
    /// Fails if the bucket denies that, or cannot be reached.
    pub fn check(&self, prefix: &str) -> Result<()> {
        let mut request = self.inner.list_objects_v2(self.credentials.as_ref());
        request.with_prefix(prefix);
        request.with_max_keys(1);
        let url = request.sign(OWN_LIFETIME);
        match retrying(&|| true, || {
            self.transport.call(&self.name(prefix), (Method::GET, url.as_str()), &[], None)
        }) {
            Err(BucketError::Refused(403, text)) if text.contains("AccessDenied") => Ok(()),
            result => result.map(drop),
        }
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

fn text_of(response: Response<Body>) -> std::result::Result<String, Attempt> {
    let mut text = String::new();
    let read = response.into_body().into_reader().take(PAGE_BYTES_MAX).read_to_string(&mut text);
    read.map(|_| text).map_err(|error| {
        Attempt::Transient(format!("the bucket's answer was interrupted: {error}"), Duration::ZERO)
    })
}
