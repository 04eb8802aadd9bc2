//! Connects through the HTTP proxy that `HTTPS_PROXY` names, with the CONNECT method (RFC 9110,
//! section 9.3.6). TLS runs inside the tunnel, so the proxy sees only the server's address.
//! The proxy's URL may hold a password, and therefore appears in no message.

mod exclusions;
#[cfg(test)]
mod tests;

use crate::{HostPort, racing};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use exclusions::is_excluded;
use http::Uri;
use std::{fmt, io, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;
/// The maximum length of the proxy's URL.
const URL_BYTES_MAX: usize = 4 << 10;
/// The maximum size of the status line and headers of the proxy's response.
const RESPONSE_BYTES_MAX: usize = 16 << 10;
/// The limit for opening a tunnel. Callers usually have a shorter one.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(30);
/// The variables that downloads use without `https_proxy`, as they have in every release.
const DOWNLOAD_FALLBACKS: [&str; 2] = ["all_proxy", "http_proxy"];
const FORBIDDEN: u16 = 403;
const AUTHENTICATION_REQUIRED: u16 = 407;

/// The proxy that the environment names, and the hosts that bypass it.
#[derive(Debug)]
pub(crate) struct ProxySettings {
    /// The proxy, or `None` if its URL is unusable. That is an error only for a connection that
    /// needs the proxy, because the variable may be meant for other programs.
    server: Option<ProxyServer>,
    no_proxy: String,
}

/// An HTTP proxy.
#[derive(Clone)]
pub(crate) struct ProxyServer {
    address: HostPort,
    /// The user name and password, encoded for Basic authentication (RFC 7617).
    credentials: Option<String>,
    /// The URL with the scheme and any credentials, for libraries that connect by themselves.
    pub(crate) url: String,
}

/// The error for a connection that needs a proxy whose URL is unusable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "HTTPS_PROXY must have the form http://[USER:PASSWORD@]HOST[:PORT], because only HTTP proxies \
     are supported: correct it, or add {0} to NO_PROXY"
)]
pub struct InvalidProxy(String);

/// The reason that a proxy opened no tunnel.
#[derive(Debug, thiserror::Error)]
#[error("proxy connect error: {message}")]
pub(crate) struct TunnelError {
    message: String,
    /// Whether the proxy denied access, so that a retry cannot succeed.
    pub(crate) is_denied: bool,
}

/// Returns the URL of the proxy for an HTTP request to `url`, or `None` if its host is dialled
/// directly. HTTP clients use this instead of their library's rules, so that `HTTPS_PROXY` and
/// `NO_PROXY` mean the same for every connection. The result may contain a password.
///
/// # Errors
/// Fails if the request needs a proxy whose URL is unusable.
pub fn proxy_for_url(url: &Uri) -> Result<Option<String>, InvalidProxy> {
    let variable = |name: &str| std::env::var(name).ok();
    let Some(settings) = ProxySettings::read(variable, &DOWNLOAD_FALLBACKS) else {
        return Ok(None);
    };
    Ok(settings.server_for(&destination(url))?.map(|server| server.url))
}

fn destination(url: &Uri) -> HostPort {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']).to_ascii_lowercase();
    let default_port = if url.scheme_str() == Some("http") { HTTP_PORT } else { HTTPS_PORT };
    HostPort { host, port: url.port_u16().unwrap_or(default_port) }
}

impl ProxySettings {
    pub(crate) fn from_environment() -> Option<Self> {
        Self::read(|name| std::env::var(name).ok(), &[])
    }

    /// Reads `https_proxy` and `no_proxy` through `variable`, each first in lower case and then in
    /// upper case. Without `https_proxy`, it takes the first of `fallbacks` that names an HTTP
    /// proxy. Returns `None` if no proxy is set.
    fn read(variable: impl Fn(&str) -> Option<String>, fallbacks: &[&str]) -> Option<Self> {
        let either = |name: &str| {
            [name.to_owned(), name.to_uppercase()]
                .iter()
                .find_map(|name| variable(name).filter(|value| !value.trim().is_empty()))
        };
        let fallback = |name: &&str| ProxyServer::parse(either(name)?.trim());
        let server = match either("https_proxy") {
            Some(url) => ProxyServer::parse(url.trim()),
            None => Some(fallbacks.iter().find_map(fallback)?),
        };
        Some(Self { server, no_proxy: either("no_proxy").unwrap_or_default() })
    }

    /// Returns the proxy for a destination, or `None` if it is dialled directly.
    pub(crate) fn server_for(&self, to: &HostPort) -> Result<Option<ProxyServer>, InvalidProxy> {
        // A loopback address would mean the proxy's own machine.
        if to.is_loopback() || is_excluded(&self.no_proxy, to) {
            return Ok(None);
        }
        self.server.clone().map(Some).ok_or_else(|| InvalidProxy(to.host.clone()))
    }
}

impl ProxyServer {
    /// Parses `[http://][USER:PASSWORD@]HOST[:PORT][/]`.
    fn parse(url: &str) -> Option<Self> {
        let rest = match url.split_once("://") {
            _ if url.len() > URL_BYTES_MAX => return None,
            Some((scheme, rest)) => scheme.eq_ignore_ascii_case("http").then_some(rest)?,
            None => url,
        };
        let (userinfo, address) =
            rest.rsplit_once('@').map_or((None, rest), |(userinfo, rest)| (Some(userinfo), rest));
        let address = HostPort::parse(address.strip_suffix('/').unwrap_or(address), HTTP_PORT)?;
        let Some(userinfo) = userinfo else {
            return Some(Self { url: format!("http://{address}"), address, credentials: None });
        };
        let (user, password) = userinfo.split_once(':').unwrap_or((userinfo, ""));
        let [user, password] = [user, password].map(percent_decode);
        // Libraries would misread a password in which `#` or `/` is not escaped.
        let url =
            format!("http://{}:{}@{address}", percent_encode(&user), percent_encode(&password));
        Some(Self {
            address,
            credentials: Some(STANDARD.encode([user, password].join(&b':'))),
            url,
        })
    }

    async fn tunnel(&self, to: &HostPort) -> io::Result<TcpStream> {
        let failed = |what: &dyn fmt::Display, is_denied| {
            let message = format!("the proxy {} (HTTPS_PROXY) {what}", self.address);
            io::Error::other(TunnelError { message, is_denied })
        };
        let response = tokio::time::timeout(TUNNEL_TIMEOUT, self.request_tunnel(to)).await;
        match response.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok((stream, 200..=299)) => Ok(stream),
            Ok((_, AUTHENTICATION_REQUIRED)) => {
                Err(failed(&"needs a valid USER:PASSWORD@ in its URL (status 407)", true))
            }
            Ok((_, FORBIDDEN)) => Err(failed(
                &format_args!(
                    "does not allow connections to {to} (status 403); many proxies allow only \
                     port 443"
                ),
                true,
            )),
            Ok((_, status)) => {
                Err(failed(&format_args!("could not connect to {to} (status {status})"), false))
            }
            Err(error) => Err(failed(&format_args!("cannot be used: {error}"), false)),
        }
    }

    /// Sends the CONNECT request, and returns the connection and the response's status code.
    async fn request_tunnel(&self, to: &HostPort) -> io::Result<(TcpStream, u16)> {
        let mut stream = racing::connect(&self.address.host, self.address.port).await?;
        let mut request = format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n");
        if let Some(credentials) = &self.credentials {
            request.push_str(&format!("Proxy-Authorization: Basic {credentials}\r\n"));
        }
        stream.write_all(format!("{request}\r\n").as_bytes()).await?;
        let status = read_status(&mut stream).await?;
        Ok((stream, status))
    }
}

impl fmt::Debug for ProxyServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProxyServer").field("address", &self.address).finish_non_exhaustive()
    }
}

/// Opens a TCP connection, through the proxy if there is one. The proxy then resolves the name.
pub(crate) async fn connect(proxy: Option<&ProxyServer>, to: &HostPort) -> io::Result<TcpStream> {
    match proxy {
        Some(proxy) => proxy.tunnel(to).await,
        None => racing::connect(&to.host, to.port).await,
    }
}

/// Reads the head of an HTTP response and returns its status code. Bytes are read singly, because
/// everything after the head belongs to the tunnel.
async fn read_status(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<u16> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "its response is not HTTP/1");
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if head.len() == RESPONSE_BYTES_MAX {
            return Err(io::Error::other(format!("its response exceeds {} bytes", head.len())));
        }
        head.push(stream.read_u8().await?);
        if !b"HTTP/1.".iter().zip(&head).all(|(expected, actual)| expected == actual) {
            return Err(invalid());
        }
    }
    let head = String::from_utf8_lossy(&head);
    let code = head.lines().next().and_then(|line| line.split(' ').nth(1)?.parse().ok());
    code.filter(|code| (100..600).contains(code)).ok_or_else(invalid)
}

/// Escapes every byte except letters and digits as `%XX`.
fn percent_encode(bytes: &[u8]) -> String {
    let encode = |byte: &u8| match byte.is_ascii_alphanumeric() {
        true => char::from(*byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    bytes.iter().map(encode).collect()
}

/// Decodes the `%XX` escapes of a URL, and keeps any other `%`.
fn percent_decode(text: &str) -> Vec<u8> {
    let (mut decoded, mut rest) = (Vec::new(), text.as_bytes());
    while let Some((&first, after)) = rest.split_first() {
        let escaped = after.get(..2).filter(|_| first == b'%');
        match escaped.and_then(|digits| hex::decode(digits).ok()) {
            Some(byte) => {
                decoded.extend(byte);
                rest = &after[2..];
            }
            None => {
                decoded.push(first);
                rest = after;
            }
        }
    }
    decoded
}
