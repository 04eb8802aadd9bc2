//! The HTTP client, with its TLS settings, time-outs and proxies. Redirects are followed here and not
//! by ureq, so that each target is checked and a credential is sent only to its own origin.

use crate::{
    error::{InvalidNetworkSetting, RequestError},
    guard::AddressGuard,
    headers::header,
    network::Network,
    redirect::{RedirectPolicy, endpoint, host, is_same_origin},
};
use matrixai_transport::proxy_for_url;
use std::{
    fmt,
    sync::{Arc, LazyLock},
    time::Duration,
};
use ureq::{
    Agent, Body, Proxy, RequestBuilder,
    config::Config,
    http::{Response, Uri},
    tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem},
    unversioned::{
        resolver::Resolver as _,
        transport::{DefaultConnector, NextTimeout, time},
    },
};

const IDLE_CONNECTIONS_MAX: usize = 32;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const IO_TIMEOUT: Duration = Duration::from_secs(30);

static TLS: LazyLock<TlsConfig> = LazyLock::new(|| {
    let system = rustls_native_certs::load_native_certs().certs;
    let roots: Vec<_> = system.iter().map(|root| Certificate::from_der(root).to_owned()).collect();
    tls_config(&roots)
});

/// An HTTP client that follows redirects. It returns a response of any status without an error.
#[derive(Debug)]
pub struct HttpClient {
    agent: Agent,
    /// Whether requests go through the proxy that the environment names.
    uses_proxy: bool,
    redirects: RedirectPolicy,
}

/// The method of a request without a body, which can be repeated at the target of a redirect.
#[derive(Debug, Clone, Copy)]
pub enum ReadMethod {
    Get,
    Head,
}

/// The final response to a request.
#[derive(Debug)]
pub struct HttpResponse {
    pub response: Response<Body>,
    /// Whether the response came from the requested origin and not from a redirect to another one.
    pub same_origin: bool,
}

impl HttpClient {
    /// Creates a client for a user's own requests, which uses the proxy that the environment names.
    /// Each read may take `read_timeout`, or 30 s by default.
    pub fn unrestricted(redirects: RedirectPolicy, read_timeout: Option<Duration>) -> Self {
        let agent = config(None, read_timeout.unwrap_or(IO_TIMEOUT)).into();
        Self { agent, uses_proxy: true, redirects }
    }

    /// Creates a client restricted by `guard`. It uses no proxy, because a proxy would resolve
    /// names without the check.
    pub fn guarded(redirects: RedirectPolicy, guard: AddressGuard) -> Self {
        Self { agent: guarded_agent(&guard.open, guard.exempt), uses_proxy: false, redirects }
    }

    /// Sends a request, and follows its redirects except those for which `is_final` is true.
    /// `authorization` is sent only to the origin of `first`. The other `headers` are sent to every
    /// host, so they must not contain a credential.
    ///
    /// # Errors
    /// Fails if a host cannot be reached, or if a redirect violates the client's policy.
    pub fn request(
        &self,
        (method, first): (ReadMethod, &Uri),
        authorization: Option<&str>,
        headers: &[(&str, &str)],
        is_final: impl Fn(&Response<Body>) -> bool,
    ) -> Result<HttpResponse, RequestError> {
        let (mut url, redirects_max) = (first.clone(), self.redirects.redirects_max);
        for _ in 0..=redirects_max {
            let same_origin = is_same_origin(&url, first);
            let mut call = match method {
                ReadMethod::Get => self.agent.get(&url),
                ReadMethod::Head => self.agent.head(&url),
            };
            let credential = Some("authorization").zip(authorization.filter(|_| same_origin));
            for (name, value) in headers.iter().copied().chain(credential) {
                call = call.header(name, value);
            }
            let response =
                self.routed(call, &url)?.call().map_err(|error| unreachable(&url, error))?;
            match (response.status().as_u16(), header(&response, "location")) {
                (301..=303 | 307 | 308, Some(location)) if !is_final(&response) => {
                    url = self.redirects.follow(&url, location)?;
                }
                _ => return Ok(HttpResponse { response, same_origin }),
            }
        }
        Err(RequestError::TooManyRedirects { host: host(first).to_owned(), redirects_max })
    }

    /// Posts a form. No redirect is followed, because the form may contain a credential.
    ///
    /// # Errors
    /// Fails if the host cannot be reached.
    pub fn post(&self, url: &Uri, form: &[(&str, &str)]) -> Result<Response<Body>, RequestError> {
        self.routed(self.agent.post(url), url)?
            .send_form(form.iter().copied())
            .map_err(|error| unreachable(url, error))
    }

    fn routed<B>(
        &self,
        call: RequestBuilder<B>,
        url: &Uri,
    ) -> Result<RequestBuilder<B>, InvalidNetworkSetting> {
        Ok(if self.uses_proxy { call.config().proxy(proxy(url)?).build() } else { call })
    }
}

/// Returns a client for URLs that an untrusted job has chosen. It reaches public addresses, the `open`
/// networks and the `exempt` pairs of host and port, and follows no redirect.
pub fn guarded_agent(open: &[Network], exempt: Vec<(String, u16)>) -> Agent {
    let guard = AddressGuard { open: open.to_vec(), exempt };
    Agent::with_parts(config(None, IO_TIMEOUT), DefaultConnector::default(), guard)
}

/// Returns a client for a user's own requests to the host of `url`, through the proxy that the
/// environment names for it. It follows no redirect.
///
/// # Errors
/// Fails if that proxy is invalid.
pub fn user_agent(url: &Uri) -> Result<Agent, InvalidNetworkSetting> {
    Ok(config(proxy(url)?, IO_TIMEOUT).into())
}

/// Works like [`user_agent`], but trusts only the certificate authorities in a PEM file's contents.
///
/// # Errors
/// Fails if the proxy is invalid, or if `pem` has no certificate.
pub fn user_agent_trusting(url: &Uri, pem: &[u8]) -> Result<Agent, InvalidNetworkSetting> {
    let mut roots = Vec::new();
    for item in parse_pem(pem).map_while(Result::ok) {
        if let PemItem::Certificate(root) = item {
            roots.push(root);
        }
    }
    if roots.is_empty() {
        let reason = "the CA bundle contains no certificate: name a file in the PEM format";
        return Err(InvalidNetworkSetting(reason.to_owned()));
    }
    Ok(config_with_tls(proxy(url)?, IO_TIMEOUT, tls_config(&roots)).into())
}

/// Whether a host resolves to a public internet address. The host is resolved but not contacted.
pub fn is_public(url: &Uri) -> bool {
    let timeout =
        NextTimeout { after: time::Duration::Exact(CONNECT_TIMEOUT), ..NextTimeout::default() };
    let guard = AddressGuard { open: Vec::new(), exempt: Vec::new() };
    guard.resolve(url, &config(None, IO_TIMEOUT), timeout).is_ok()
}

/// Returns the proxy for a URL, by the same rules as for connections to coordinators.
fn proxy(url: &Uri) -> Result<Option<Proxy>, InvalidNetworkSetting> {
    let invalid = |error: &dyn fmt::Display| InvalidNetworkSetting(error.to_string());
    let chosen = proxy_for_url(url).map_err(|error| invalid(&error))?;
    chosen.map(|url| Proxy::new(&url)).transpose().map_err(|error| invalid(&error))
}

fn tls_config(roots: &[Certificate<'static>]) -> TlsConfig {
    #[allow(
        deprecated,
        reason = "ring has no post-quantum key exchange, and is our only crypto library"
    )]
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(roots))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()));
    tls.build()
}

fn config(proxy: Option<Proxy>, read_timeout: Duration) -> Config {
    config_with_tls(proxy, read_timeout, TLS.clone())
}

fn config_with_tls(proxy: Option<Proxy>, read_timeout: Duration, tls: TlsConfig) -> Config {
    Agent::config_builder()
        .tls_config(tls)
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
        .timeout_per_read(Some(read_timeout))
        .build()
}

fn unreachable(url: &Uri, error: ureq::Error) -> RequestError {
    let (host, port) = endpoint(url);
    RequestError::Unreachable { host, port, error }
}
