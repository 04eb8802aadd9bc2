//! Decides where a redirect leads, and whether it may be followed.

use crate::error::RequestError;
use std::net::IpAddr;
use ureq::http::Uri;

/// The redirects that a service's client follows.
#[derive(Debug, Clone, Copy)]
pub struct RedirectPolicy {
    pub redirects_max: usize,
    pub plain_http: PlainHttp,
}

/// The case in which a redirect may lead to plain HTTP.
#[derive(Debug, Clone, Copy)]
pub enum PlainHttp {
    /// Both hosts are loopback addresses, so nothing leaves the machine unencrypted.
    OnLoopback,
    /// The redirected request used plain HTTP too, as for a mirror that the user has chosen.
    FromPlainHttp,
}

impl RedirectPolicy {
    /// Resolves a redirect's `location` against the URL `from` (RFC 3986, section 4.2).
    ///
    /// # Errors
    /// Fails if the result is neither an HTTPS URL nor an HTTP URL that the policy allows.
    pub fn follow(&self, from: &Uri, location: &str) -> Result<Uri, RequestError> {
        let scheme = from.scheme_str().unwrap_or_default();
        let authority = from.authority().map_or("", |authority| authority.as_str());
        let whole = if location.starts_with("//") {
            format!("{scheme}:{location}")
        } else if location.starts_with('/') {
            format!("{scheme}://{authority}{location}")
        } else if location.starts_with('?') {
            format!("{scheme}://{authority}{}{location}", from.path())
        } else if location.split(['/', '?']).next().is_some_and(|first| first.ends_with(':')) {
            location.to_owned()
        } else {
            let directory = from.path().rsplit_once('/').map_or("", |(directory, _)| directory);
            format!("{scheme}://{authority}{directory}/{location}")
        };
        let is_allowed = |url: &Uri| match (url.scheme_str(), self.plain_http) {
            (Some("https"), _) => true,
            (Some("http"), PlainHttp::OnLoopback) => {
                is_loopback(host(from)) && is_loopback(host(url))
            }
            (Some("http"), PlainHttp::FromPlainHttp) => scheme == "http",
            _ => false,
        };
        let url = whole.parse().ok().filter(is_allowed);
        url.ok_or_else(|| RequestError::InsecureRedirect { host: host(from).to_owned() })
    }
}

/// Returns a URL's host in lower case, and its port.
pub fn endpoint(url: &Uri) -> (String, u16) {
    let usual = if url.scheme_str() == Some("http") { 80 } else { 443 };
    (host(url).to_ascii_lowercase(), url.port_u16().unwrap_or(usual))
}

/// Whether two URLs have the same scheme, host and port (RFC 6454).
pub fn is_same_origin(one: &Uri, other: &Uri) -> bool {
    one.scheme() == other.scheme() && endpoint(one) == endpoint(other)
}

/// Whether the host of a URL is `localhost` or a loopback address. Names are not resolved.
pub fn is_loopback(host: &str) -> bool {
    let address = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(inner) => inner.parse().map(IpAddr::V6),
        None => host.parse().map(IpAddr::V4),
    };
    host == "localhost" || address.is_ok_and(|address| address.to_canonical().is_loopback())
}

pub(crate) fn host(url: &Uri) -> &str {
    url.host().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{PlainHttp::*, *};

    fn follow(plain_http: PlainHttp, from: &str, location: &str) -> Option<String> {
        let policy = RedirectPolicy { redirects_max: 1, plain_http };
        policy.follow(&from.parse().unwrap(), location).ok().map(|url| url.to_string())
    }

    #[test]
    fn locations_are_resolved_and_a_password_stays_with_its_host() {
        for (location, expected) in [
            ("y?z", "https://me:secret@a.example/v2/y?z"),
            ("?z", "https://me:secret@a.example/v2/x?z"),
            ("/y", "https://me:secret@a.example/y"),
            ("//b.example/y", "https://b.example/y"),
            ("https://b.example/y", "https://b.example/y"),
        ] {
            let followed = follow(OnLoopback, "https://me:secret@a.example/v2/x?q", location);
            assert_eq!(followed.unwrap(), expected);
        }
    }

    #[test]
    fn the_policy_decides_on_plain_http() {
        for (from, location, expected) in [
            ("https://a.example/", "http://a.example/", [false, false]),
            ("https://a.example/", "http://localhost/", [false, false]),
            ("https://a.example/", "file:///y", [false, false]),
            ("https://localhost/", "http://[::1]:5000/", [true, false]),
            ("http://localhost/", "http://127.0.0.1/", [true, true]),
            ("http://localhost/", "http://b.example/", [false, true]),
            ("http://a.example/", "//b.example/", [false, true]),
            ("http://a.example/", "https://b.example/", [true, true]),
        ] {
            let is_followed = |plain_http| follow(plain_http, from, location).is_some();
            assert_eq!([OnLoopback, FromPlainHttp].map(is_followed), expected, "{from} {location}");
        }
    }

    #[test]
    fn an_origin_is_a_scheme_a_host_and_a_port() {
        let own = "https://a.example/x".parse().unwrap();
        let is_own = |other: &str| is_same_origin(&own, &other.parse().unwrap());
        assert!(is_own("https://A.example:443/y"));
        let others =
            ["http://a.example:443", "https://a.example:444", "https://a.example@b.example"];
        assert_eq!(others.map(is_own), [false; 3]);
    }

    proptest::proptest! {
        #![proptest_config(crate::seeded())]
        #[test]
        fn no_location_panics(location in "(https:|[=,\"\\\\ é/?@:a]){0,16}") {
            follow(OnLoopback, "https://a.example/b", &location);
        }
    }
}
