//! The redirect policy for registries, and the meaning of a failed request to one.

use crate::{
    error::quoted,
    retry::{Cause, Failure},
};
use matrixai_http::{PlainHttp, RedirectPolicy, RequestError};
use std::io;

/// The policy for redirects and for the addresses of token services.
pub(crate) const REDIRECTS: RedirectPolicy =
    RedirectPolicy { redirects_max: 5, plain_http: PlainHttp::OnLoopback };

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        let text = match &error {
            RequestError::Unreachable { host, port, error } => {
                return unreachable(host, *port, error);
            }
            RequestError::Proxy(_) => error.to_string(),
            RequestError::InsecureRedirect { host } => format!(
                "{host} refers to an address that is not https, and plain HTTP is allowed only on loopback"
            ),
            RequestError::TooManyRedirects { .. } => {
                format!("{error}: report this to the registry's operator")
            }
        };
        Self::new(Cause::Permanent, text)
    }
}

fn unreachable(host: &str, port: u16, error: &ureq::Error) -> Failure {
    let reason = match error {
        ureq::Error::Io(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            error.to_string()
        }
        ureq::Error::BadUri(_) | ureq::Error::Http(_) => {
            "its address or the credentials are malformed".to_owned()
        }
        error => format!("{error}; check the image's name and the network"),
    };
    let cause = match error {
        // The guard refuses with the first kind, and rustls reports a bad certificate with the
        // second.
        ureq::Error::Io(error)
            if matches!(
                error.kind(),
                io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidData
            ) =>
        {
            Cause::Permanent
        }
        ureq::Error::Io(_)
        | ureq::Error::Timeout(_)
        | ureq::Error::HostNotFound
        | ureq::Error::ConnectionFailed
        | ureq::Error::ConnectProxyFailed(_) => Cause::Connection,
        _ => Cause::Permanent,
    };
    Failure::new(cause, format!("{} cannot be reached: {reason}", quoted(format!("{host}:{port}"))))
}
