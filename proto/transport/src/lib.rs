//! Opens and accepts connections: with TLS if certificates are configured, and otherwise in
//! plaintext on loopback only.
//!
//! Addresses have the form HOST:PORT without a scheme, so the configuration decides. A process with
//! a CA uses TLS for every connection, and a process without one uses plaintext and cannot reach
//! other machines. Certificate verification cannot be disabled, and there is no fallback to
//! plaintext. TLS is version 1.3, using rustls with ring.
//!
//! Every process trusts one CA, the cluster's. A coordinator's certificate contains its host names,
//! which clients verify, and a name derived from its node key ([`node_name`]), which coordinators
//! verify mutually.
//!
//! [`settings`] loads a process's layered configuration, including its addresses and certificates.

mod accept;
mod accepted;
mod address;
#[cfg(feature = "authority")]
pub mod authority;
mod certificates;
mod dial;
mod pem;
mod presented;
mod probe;
mod proxy;
mod racing;
pub mod settings;
mod slots;
mod stream;
#[cfg(all(test, feature = "authority"))]
mod tests;
mod watchdog;
mod web_certificate;

pub use accept::{Caller, Incoming, NodeIdentityError};
pub use accepted::Accepted;
pub use address::HostPort;
pub use certificates::{Certificates, NodeTlsFiles, TlsError, TlsFiles};
pub use dial::{
    AddressError, DialTarget, Dialer, ServerIdentity, closed_gracefully, denied_by_proxy,
    refuses_http2, timed_out, untrusted_certificate, was_reset,
};
pub use pem::certificate_pem;
pub use presented::presented_certificates;
pub use probe::{ServerKind, probe_server};
pub use proxy::{InvalidProxy, proxy_for_url};
pub use slots::{ConnectionSlot, ConnectionSlots};
pub use stream::Stream;
pub use web_certificate::WebCertificate;

use std::net::IpAddr;

/// The domain of the names that are derived from node keys.
const NODE_DOMAIN: &str = "node.matrixai.internal";

/// Returns the DNS name in the certificate of the coordinator with this node key. The key's 64 hex
/// digits are split over two labels, because a label holds at most 63 characters. The `internal`
/// domain is reserved for private use.
pub fn node_name(key: &[u8; 32]) -> String {
    let (first, second) = key.split_at(16);
    format!("{}.{}.{NODE_DOMAIN}", hex::encode(first), hex::encode(second))
}

/// Whether an address is local to this machine. The unspecified addresses (0.0.0.0 and ::) are not,
/// because they listen on all interfaces.
pub fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

#[cfg(test)]
mod names {
    use super::*;

    #[test]
    fn node_names_are_valid_dns_names() {
        let name = node_name(&[0xab; 32]);
        assert!(rustls::pki_types::DnsName::try_from(name.as_str()).is_ok(), "{name}");
        assert_eq!(name.matches("ab").count(), 32);
    }

    #[test]
    fn only_local_addresses_are_loopback() {
        for (address, here) in [
            ("127.0.0.1", true),
            ("127.8.9.1", true),
            ("::1", true),
            ("::ffff:127.0.0.1", true),
            ("0.0.0.0", false),
            ("::", false),
            ("10.0.0.1", false),
            ("::ffff:10.0.0.1", false),
            ("fe80::1", false),
        ] {
            assert_eq!(address.parse().map(is_loopback), Ok(here), "{address}");
        }
    }
}
