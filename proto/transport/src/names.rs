//! The DNS names of coordinators, and the addresses that never leave this machine.

use std::net::IpAddr;

/// The domain of the names that are derived from node keys.
pub(crate) const NODE_DOMAIN: &str = "node.matrixai.internal";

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
mod tests {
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
