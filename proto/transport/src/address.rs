//! Parses and prints the `HOST[:PORT]` addresses that people type.

use std::{
    fmt,
    net::{IpAddr, Ipv6Addr},
};

/// The maximum length of a host name (RFC 1035).
const HOST_BYTES_MAX: usize = 253;

/// A host and a port. The host is kept as it was written, and is never resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl HostPort {
    /// Parses `HOST` or `HOST:PORT`, in which an IPv6 address has brackets. Returns `None` if the
    /// text has another form, or if it gives the port 0.
    pub fn parse(text: &str, default_port: u16) -> Option<Self> {
        let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0)?),
            None => (text, default_port),
        };
        if let Some(address) = host.strip_prefix('[') {
            let address: Ipv6Addr = address.strip_suffix(']')?.parse().ok()?;
            return Some(Self { host: address.to_string(), port });
        }
        let is_host = (1..=HOST_BYTES_MAX).contains(&host.len())
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        is_host.then(|| Self { host: host.to_owned(), port })
    }

    /// Parses like [`HostPort::parse`], but also accepts an IPv6 address without brackets, which
    /// then has no port.
    pub fn parse_allowing_bare_ipv6(text: &str, default_port: u16) -> Option<Self> {
        match text.parse::<Ipv6Addr>() {
            Ok(address) => Some(Self { host: address.to_string(), port: default_port }),
            Err(_) => Self::parse(text, default_port),
        }
    }

    /// Whether the host is `localhost` or a loopback address.
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(crate::is_loopback)
    }

    /// Whether the host is 0.0.0.0 or `::`, on which a server can listen but cannot be reached.
    pub fn is_wildcard(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') {
            write!(formatter, "[{host}]:{port}")
        } else {
            write!(formatter, "{host}:{port}")
        }
    }
}
