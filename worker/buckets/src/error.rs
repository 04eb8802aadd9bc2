//! The errors of calls to a bucket.

/// The reason why a bucket could not be used. No message contains a signature or a credential.
#[derive(Debug, thiserror::Error)]
pub enum BucketError {
    /// A URL, a setting or a credential is invalid or missing.
    #[error("{0}")]
    Invalid(String),
    /// The bucket has refused a request with this HTTP status, or an object has changed.
    #[error("{1}")]
    Refused(u16, String),
    /// The bucket cannot be reached, or kept failing.
    #[error("{0}")]
    Unreachable(String),
    /// A local file could not be read or written.
    #[error(transparent)]
    Local(std::io::Error),
}

/// The result of a call to a bucket.
pub(crate) type Result<T> = std::result::Result<T, BucketError>;
