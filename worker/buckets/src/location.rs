//! `s3://` URLs.

use crate::{BucketError, error::Result};
use std::{fmt, str::FromStr};

/// The beginning of a bucket's URL.
pub const S3_SCHEME: &str = "s3://";
const KEY_BYTES_MAX: usize = 1_024;

/// An object or a prefix in a bucket. As in the AWS command line, the key is not percent-encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct S3Location {
    pub bucket: String,
    pub key: String,
}

impl S3Location {
    /// Returns the key as a prefix, which is empty or ends with a slash.
    #[must_use]
    pub fn prefix(&self) -> String {
        if self.key.is_empty() || self.key.ends_with('/') {
            self.key.clone()
        } else {
            format!("{}/", self.key)
        }
    }

    /// Returns the last part of the key, or the bucket's name if it has none.
    #[must_use]
    pub fn name(&self) -> &str {
        self.key.rsplit('/').find(|part| !part.is_empty()).unwrap_or(&self.bucket)
    }
}

/// Whether a key means the same as a URL's path and as a relative file path. HTTP clients and servers
/// remove the parts `.` and `..`, and so would address another object.
pub(crate) fn is_plain_key(key: &str) -> bool {
    key.len() <= KEY_BYTES_MAX
        && !key.contains(char::is_control)
        && key.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

impl FromStr for S3Location {
    type Err = BucketError;

    fn from_str(url: &str) -> Result<Self> {
        let rest = url.strip_prefix(S3_SCHEME).unwrap_or_default();
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = bucket.len() <= 255
            && bucket.starts_with(|c: char| c.is_ascii_alphanumeric())
            && bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        if !is_name || !key.is_empty() && !is_plain_key(key.strip_suffix('/').unwrap_or(key)) {
            return Err(BucketError::Invalid(format!(
                "{url:?} must have the form s3://BUCKET/KEY, and no part of the key may be empty, `.` or `..`"
            )));
        }
        Ok(Self { bucket: bucket.to_owned(), key: key.to_owned() })
    }
}

impl fmt::Display for S3Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{S3_SCHEME}{}/{}", self.bucket, self.key)
    }
}
