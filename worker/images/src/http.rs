//! The HTTP client for registries, with its address restrictions. Redirects are followed here, so
//! that each target is checked and a token is sent only to its own origin.

use crate::{
    error::{ImageError, fail, quoted},
    name::is_loopback,
    network::{Network, blocked_networks},
    retry::{Cause, Failure},
};
use matrixai_transport::proxy_for_url;
use std::{
    fmt, io,
    net::SocketAddr,
    sync::{Arc, LazyLock},
    time::Duration,
};
use ureq::{
    Agent, Body, Proxy, RequestBuilder,
    config::Config,
    http::{Response, Uri},
    tls::{Certificate, RootCerts, TlsConfig},
    unversioned::{
        resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver},
        transport::{DefaultConnector, NextTimeout, time},
    },
};

const REDIRECTS_MAX: usize = 5;
const IDLE_CONNECTIONS_MAX: usize = 32;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const IO_TIMEOUT: Duration = Duration::from_secs(30);

static TLS: LazyLock<TlsConfig> = LazyLock::new(|| {
    let system = rustls_native_certs::load_native_certs().certs;
    let roots: Vec<_> = system.iter().map(|root| Certificate::from_der(root).to_owned()).collect();
    #[allow(
        deprecated,
        reason = "ring has no post-quantum key exchange, and is our only crypto library"
    )]
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&roots))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()));
    tls.build()
});

/// An HTTP client.
pub(crate) struct Http {
    agent: Agent,
    /// Whether requests go through the proxy that the environment names.
    uses_proxy: bool,
}

/// A resolver that returns only addresses that untrusted jobs may reach. The client dials exactly
/// the checked addresses, which defeats DNS rebinding.
#[derive(Debug, Clone)]
pub(crate) struct AddressGuard {
    pub(crate) open: Vec<Network>,
    /// The host and port pairs that are exempt from the check for blocked networks.
    pub(crate) exempt: Vec<(String, u16)>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Method {
    Get,
    Head,
}

pub(crate) struct HttpResponse {
    pub(crate) response: Response<Body>,
    /// Whether the response came from the requested origin and not from a redirect to another one.
    pub(crate) same_origin: bool,
}

impl Http {
    /// Creates an unrestricted client for a user's own requests, using the proxy from the
    /// environment.
    pub(crate) fn unrestricted() -> Self {
        Self { agent: config().into(), uses_proxy: true }
    }

    /// Creates a client restricted by `guard`. It uses no proxy, because a proxy would resolve
    /// names without the check.
    pub(crate) fn guarded(guard: AddressGuard) -> Self {
        let agent = Agent::with_parts(config(), DefaultConnector::default(), guard);
        Self { agent, uses_proxy: false }
    }

    pub(crate) fn request(
        &self,
        method: Method,
        first: &Uri,
        authorization: Option<&str>,
        headers: &[(&str, &str)],
    ) -> Result<HttpResponse, Failure> {
        let mut url = first.clone();
        for _ in 0..=REDIRECTS_MAX {
            let same_origin = url.scheme() == first.scheme() && endpoint(&url) == endpoint(first);
            let mut call = match method {
                Method::Get => self.agent.get(&url),
                Method::Head => self.agent.head(&url),
            };
            for (name, value) in headers
                .iter()
                .copied()
                .chain(Some("authorization").zip(authorization.filter(|_| same_origin)))
            {
                call = call.header(name, value);
            }
            let response =
                self.routed(call, &url)?.call().map_err(|error| unreachable(&url, &error))?;
            match (response.status().as_u16(), header(&response, "location")) {
                (301..=303 | 307 | 308, Some(location)) => url = follow(&url, location)?,
                _ => return Ok(HttpResponse { response, same_origin }),
            }
        }
        fail!(
            "{} redirects more than {REDIRECTS_MAX} times: report this to the registry's operator",
            host(first)
        )
    }

    pub(crate) fn post(&self, url: &Uri, form: &[(&str, &str)]) -> Result<Response<Body>, Failure> {
        self.routed(self.agent.post(url), url)?
            .send_form(form.iter().copied())
            .map_err(|error| unreachable(url, &error))
    }

    /// Gives a request its proxy, by the same rules as for connections to coordinators.
    fn routed<B>(&self, call: RequestBuilder<B>, url: &Uri) -> Result<RequestBuilder<B>, Failure> {
        if !self.uses_proxy {
            return Ok(call);
        }
        let unusable = |error: &dyn fmt::Display| Failure::new(Cause::Permanent, error.to_string());
        let chosen = proxy_for_url(url).map_err(|error| unusable(&error))?;
        let proxy = chosen.map(|url| Proxy::new(&url)).transpose();
        Ok(call.config().proxy(proxy.map_err(|error| unusable(&error))?).build())
    }
}

impl AddressGuard {
    fn allows(&self, closed: &[Network], address: &SocketAddr) -> bool {
        let within =
            |networks: &[Network]| networks.iter().any(|network| network.contains(address.ip()));
        within(&self.open) || !within(closed)
    }
}

impl Resolver for AddressGuard {
    fn resolve(
        &self,
        url: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let all = DefaultResolver::default().resolve(url, config, timeout)?;
        if self.exempt.contains(&endpoint(url)) {
            return Ok(all);
        }
        let closed = blocked_networks();
        let mut allowed = self.empty();
        all.iter()
            .filter(|address| self.allows(&closed, address))
            .for_each(|address| allowed.push(*address));
        if allowed.is_empty() {
            let reason = "its address is in a network that is closed to jobs, unless the \
                          machine's owner allows that network";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason).into());
        }
        Ok(allowed)
    }
}

/// Whether a host resolves to a public internet address. The host is resolved but not contacted.
pub(crate) fn is_public(url: &Uri) -> bool {
    let timeout =
        NextTimeout { after: time::Duration::Exact(CONNECT_TIMEOUT), ..NextTimeout::default() };
    AddressGuard { open: Vec::new(), exempt: Vec::new() }.resolve(url, &config(), timeout).is_ok()
}

/// Resolves a redirect `location` against the URL `from`. Plain HTTP is allowed only from loopback
/// to loopback.
pub(crate) fn follow(from: &Uri, location: &str) -> Result<Uri, ImageError> {
    let scheme = from.scheme_str().unwrap_or_default();
    let authority = from.authority().map_or("", |authority| authority.as_str());
    let whole = if location.starts_with("//") {
        format!("{scheme}:{location}")
    } else if location.starts_with('/') {
        format!("{scheme}://{authority}{location}")
    } else if location.split(['/', '?']).next().is_some_and(|first| first.ends_with(':')) {
        location.to_owned()
    } else {
        format!(
            "{scheme}://{authority}{}/{location}",
            from.path().rsplit_once('/').map_or("", |(dir, _)| dir)
        )
    };
    // The error omits the redirect's location, which is often a signed URL.
    match whole.parse::<Uri>() {
        Ok(url) if url.scheme_str() == Some("https") => Ok(url),
        Ok(url)
            if url.scheme_str() == Some("http")
                && is_loopback(host(from))
                && is_loopback(host(&url)) =>
        {
            Ok(url)
        }
        _ => fail!(
            "{} refers to an address that is not https, and plain HTTP is allowed only on loopback",
            host(from)
        ),
    }
}

pub(crate) fn header<'a>(response: &'a Response<Body>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

pub(crate) fn endpoint(url: &Uri) -> (String, u16) {
    let usual = if url.scheme_str() == Some("http") { 80 } else { 443 };
    (host(url).to_ascii_lowercase(), url.port_u16().unwrap_or(usual))
}

fn host(url: &Uri) -> &str {
    url.host().unwrap_or_default()
}

/// Returns a client for URLs that an untrusted job has chosen. It reaches public addresses, the `open`
/// networks and the `exempt` pairs of host and port, and follows no redirect.
pub fn guarded_agent(open: &[Network], exempt: Vec<(String, u16)>) -> Agent {
    Http::guarded(AddressGuard { open: open.to_vec(), exempt }).agent
}

/// Returns a client for a user's own requests to the host of `url`, through the proxy that the
/// environment names for it. It follows no redirect.
///
/// # Errors
/// Fails if that proxy is invalid.
pub fn user_agent(url: &Uri) -> Result<Agent, ImageError> {
    let proxy = proxy_for_url(url).map_err(|error| ImageError(error.to_string()))?;
    let proxy = proxy
        .map(|url| Proxy::new(&url))
        .transpose()
        .map_err(|error| ImageError(error.to_string()))?;
    Ok(config_with(proxy).into())
}

fn config() -> Config {
    config_with(None)
}

fn config_with(proxy: Option<Proxy>) -> Config {
    Agent::config_builder()
        .tls_config(TLS.clone())
        .proxy(proxy)
        .max_idle_connections(IDLE_CONNECTIONS_MAX)
        .max_idle_connections_per_host(IDLE_CONNECTIONS_MAX)
        .timeout_per_write(Some(IO_TIMEOUT))
        .user_agent(concat!("matrixai/", env!("CARGO_PKG_VERSION")))
        .accept_encoding("identity")
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_resolve(Some(CONNECT_TIMEOUT))
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_send_request(Some(IO_TIMEOUT))
        .timeout_per_read(Some(IO_TIMEOUT))
        .build()
}

fn unreachable(url: &Uri, error: &ureq::Error) -> Failure {
    let (host, port) = endpoint(url);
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
