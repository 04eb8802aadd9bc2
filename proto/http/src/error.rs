//! The crate's errors. They name hosts but never whole URLs, which often contain a signature.

/// A network or a proxy that is written incorrectly.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidNetworkSetting(pub(crate) String);

/// The reason for which a request has no final response. Each service adds its own remedy.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The proxy that the environment names is invalid.
    #[error(transparent)]
    Proxy(#[from] InvalidNetworkSetting),
    /// The exchange with this host failed. It may be the target of a redirect.
    #[error("{error}")]
    Unreachable { host: String, port: u16, error: ureq::Error },
    /// This host named a location that is malformed, or that the policy does not allow.
    #[error("{host} redirects to an address that is not https")]
    InsecureRedirect { host: String },
    /// The request to this host was redirected too often.
    #[error("{host} redirects more than {redirects_max} times")]
    TooManyRedirects { host: String, redirects_max: usize },
}
