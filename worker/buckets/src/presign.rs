//! Presigns the requests that a job's machines make.

use crate::{
    bucket::{Bucket, SIGNATURE_PARAMETER},
    error::{BucketError, Result},
    form,
    session::Session,
    transport::Attempt,
};
use jiff::Timestamp;
use matrixai_proto::v1::{FormField, UrlSignature};
use std::time::Duration;
use ureq::http::Method;

/// The lifetime of the form with which a server's support for POST uploads is probed.
const PROBE_LIFETIME: Duration = Duration::from_secs(300);
const PROBE_BOUNDARY: &str = "matrixai-probe";

/// Presigns requests to a bucket with one set of credentials and one time, so that all of them have
/// the same query.
#[derive(Debug)]
pub struct Presigner<'a> {
    bucket: &'a Bucket,
    session: Option<Session>,
    signed_at: Timestamp,
    lifetime: Duration,
}

impl<'a> Presigner<'a> {
    /// Prepares to presign requests that are valid from now on for `lifetime`.
    ///
    /// # Errors
    /// Fails if the credentials have expired and cannot be renewed.
    pub fn new(bucket: &'a Bucket, lifetime: Duration) -> Result<Self> {
        let session = bucket.settings.credentials.valid_at(Timestamp::now().as_second())?;
        Ok(Self { bucket, session, signed_at: Timestamp::now(), lifetime })
    }

    /// Returns the time for which the requests are valid, in seconds. This is less than their lifetime
    /// if the credentials are known to expire earlier, but at least 1.
    #[must_use]
    pub fn valid_for_s(&self) -> u32 {
        let lifetime_s = u32::try_from(self.lifetime.as_secs()).unwrap_or(u32::MAX);
        let expires_s = self.session.as_ref().and_then(|session| session.expires_s);
        let remaining_s = expires_s.map(|end| (end - self.signed_at.as_second()).max(1));
        remaining_s
            .and_then(|of| u32::try_from(of).ok())
            .map_or(lifetime_s, |of| of.min(lifetime_s))
    }

    /// Presigns the download of an object or, with `writes`, its upload.
    #[must_use]
    pub fn object(&self, key: &str, writes: bool) -> UrlSignature {
        let (bucket, validity) = (self.bucket, (self.signed_at, self.lifetime));
        let credentials = self.session.as_ref().map(|session| &session.credentials);
        let url = match writes {
            true => bucket.url_at(bucket.inner.put_object(credentials, key), validity),
            false => bucket.url_at(bucket.inner.get_object(credentials, key), validity),
        };
        let query = url.split_once('?').map(|(_, query)| query);
        let (query, signature) =
            query.and_then(|of| of.rsplit_once(SIGNATURE_PARAMETER)).unwrap_or_default();
        UrlSignature { query: query.to_owned(), signature: signature.to_owned() }
    }

    /// Presigns the creation of any object below a prefix.
    ///
    /// # Errors
    /// Fails if there are no credentials.
    pub fn prefix(&self, prefix: &str) -> Result<Vec<FormField>> {
        let session = self.session.as_ref().ok_or_else(|| {
            BucketError::Invalid(format!(
                "writing to {} needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE",
                self.bucket.name(prefix)
            ))
        })?;
        Ok(form::sign(
            &session.credentials,
            (self.bucket.inner.name(), self.bucket.inner.region()),
            prefix,
            [self.signed_at, self.signed_at + self.lifetime],
        ))
    }
}

impl Bucket {
    /// Whether the server implements POST uploads, which R2 and B2 do not. The probe is a signed form
    /// without a file, so it creates no object, and a server with POST uploads calls it malformed.
    ///
    /// # Errors
    /// Fails if there are no valid credentials.
    pub fn accepts_forms(&self, prefix: &str) -> Result<bool> {
        let fields = Presigner::new(self, PROBE_LIFETIME)?.prefix(prefix)?;
        let body = form::without_file(&fields, &format!("{prefix}probe"), PROBE_BOUNDARY);
        let kind = format!("multipart/form-data; boundary={PROBE_BOUNDARY}");
        let mut reader = body.as_bytes();
        let answer = self.transport.call(
            &self.name(prefix),
            (Method::POST, self.inner.base_url().as_str()),
            &[("content-type", kind.as_str())],
            Some((&mut reader, body.len() as u64)),
        );
        Ok(!matches!(answer, Err(Attempt::Final(BucketError::Refused(405 | 501, _)))))
    }
}
