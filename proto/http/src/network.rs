//! The networks that untrusted jobs must not reach through this host: the special-purpose ranges
//! (RFC 6890) and the host's own routes.

use crate::error::InvalidNetworkSetting;
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
    sync::{PoisonError, RwLock},
};

const ALWAYS_BLOCKED: [&str; 22] = [
    "0.0.0.0/8",
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "168.63.129.16", // Azure's platform services.
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "224.0.0.0/4",
    "240.0.0.0/4",
    "::/96", // Unspecified, loopback, and IPv4 in its deprecated form.
    "64:ff9b::/96",
    "64:ff9b:1::/48",
    "100::/64",
    "2001::/32", // Teredo and 6to4 carry IPv4 addresses, as NAT64 does.
    "2002::/16",
    "fc00::/7",
    "fe80::/10",
    "fec0::/10",
    "ff00::/8",
];
/// Routes with shorter prefixes lead to the internet and are not blocked: the default route, and
/// the two `/1` routes with which a VPN overrides it.
const OWN_PREFIX_BITS_MIN: u8 = 2;
/// The prefix length of IPv4-mapped IPv6 addresses.
const MAPPED_BITS: u8 = 96;
/// The maximum number of characters of an invalid network that an error quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// The networks set by [`Network::set_extra_blocked`]. Like the routes, they describe the host, so
/// the list is process-wide.
static EXTRA_BLOCKED: RwLock<Vec<Network>> = RwLock::new(Vec::new());

/// An IP network, written in CIDR notation (`10.0.0.0/8`) or as a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Network {
    address: IpAddr,
    prefix_bits: u8,
}

/// Returns the networks that jobs must not reach, sorted and deduplicated: all non-public ranges,
/// and every address and network that this host currently has. The networks may
/// overlap.
pub fn blocked_networks() -> Vec<Network> {
    let mut blocked = own_networks(matrixai_platform::network::host_networks());
    blocked.extend(
        ALWAYS_BLOCKED
            .iter()
            .map(|text| text.parse::<Network>().expect("the built-in networks are valid")),
    );
    blocked.extend(EXTRA_BLOCKED.read().unwrap_or_else(PoisonError::into_inner).iter());
    blocked.sort();
    blocked.dedup();
    blocked
}

impl Network {
    /// Sets additional networks for [`blocked_networks`] to return, such as the public address of
    /// the host's router.
    pub fn set_extra_blocked(networks: Vec<Self>) {
        *EXTRA_BLOCKED.write().unwrap_or_else(PoisonError::into_inner) = networks;
    }

    /// Whether the network contains an address. An IPv4-mapped IPv6 address counts as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        Self::new(address.to_canonical(), self.prefix_bits) == Some(*self)
    }

    pub fn is_ipv4(&self) -> bool {
        self.address.is_ipv4()
    }

    fn new(address: IpAddr, prefix_bits: u8) -> Option<Self> {
        let address = match address {
            IpAddr::V6(_) if prefix_bits >= MAPPED_BITS && address.to_canonical().is_ipv4() => {
                return Self::new(address.to_canonical(), prefix_bits - MAPPED_BITS);
            }
            IpAddr::V4(address) => {
                let mask = u32::MAX.checked_shl(32u8.checked_sub(prefix_bits)?.into()).unwrap_or(0);
                Ipv4Addr::from_bits(address.to_bits() & mask).into()
            }
            IpAddr::V6(address) => {
                let mask =
                    u128::MAX.checked_shl(128u8.checked_sub(prefix_bits)?.into()).unwrap_or(0);
                Ipv6Addr::from_bits(address.to_bits() & mask).into()
            }
        };
        Some(Self { address, prefix_bits })
    }
}

impl FromStr for Network {
    type Err = InvalidNetworkSetting;

    fn from_str(text: &str) -> Result<Self, InvalidNetworkSetting> {
        let network = match text.split_once('/') {
            Some((address, bits)) => address.parse().ok().zip(bits.parse().ok()),
            None => text
                .parse()
                .ok()
                .map(|address: IpAddr| (address, if address.is_ipv4() { 32 } else { 128 })),
        };
        network.and_then(|(address, bits)| Self::new(address, bits)).ok_or_else(|| {
            InvalidNetworkSetting(format!(
                "{:?} is not a valid network: write one address, or a range like 10.0.0.0/8",
                text.chars().take(QUOTED_CHARS_MAX).collect::<String>()
            ))
        })
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix_bits)
    }
}

/// Returns the host's networks without the routes that lead to the internet.
fn own_networks(host: Vec<(IpAddr, u8)>) -> Vec<Network> {
    let networks = host.into_iter().filter_map(|(address, bits)| Network::new(address, bits));
    networks.filter(|network| network.prefix_bits >= OWN_PREFIX_BITS_MIN).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_routes_are_blocked_except_the_default_route() {
        let host =
            [("0.0.0.0", 0), ("0.0.0.0", 1), ("::", 0), ("203.0.113.0", 24), ("2001:db8:2::5", 64)];
        let own = own_networks(host.map(|(address, bits)| (address.parse().unwrap(), bits)).into());
        let own: Vec<_> = own.iter().map(Network::to_string).collect();
        assert_eq!(own, ["203.0.113.0/24", "2001:db8:2::/64"]);
    }

    #[test]
    fn networks_are_read_and_compared() {
        let network = |text: &str| text.parse::<Network>();
        let ten = network("10.1.2.3/8").unwrap();
        assert_eq!(
            (ten.to_string(), network("::ffff:10.0.0.0/104")),
            ("10.0.0.0/8".to_owned(), Ok(ten))
        );
        for (address, within) in
            [("10.255.0.1", true), ("::ffff:10.0.0.1", true), ("11.0.0.0", false), ("a00::", false)]
        {
            assert_eq!(ten.contains(address.parse().unwrap()), within, "{address}");
        }
        assert!(
            ["", "10.0.0.0/33", "::/129", "host", "10.0.0.0/"]
                .iter()
                .all(|text| network(text).is_err())
        );
        let blocked = blocked_networks();
        assert!(blocked.is_sorted_by(|a, b| a < b));
        for address in [
            "127.0.0.2",
            "::",
            "::1",
            "::ffff:192.168.0.1",
            "100.64.0.1",
            "fd12::1",
            "64:ff9b::a00:1",
        ] {
            assert!(
                blocked.iter().any(|network| network.contains(address.parse().unwrap())),
                "{address}"
            );
        }
    }

    #[test]
    fn the_routers_public_address_is_blocked_once_known() {
        let outside: Network = "203.0.113.201".parse().unwrap();
        assert!(!blocked_networks().contains(&outside));
        Network::set_extra_blocked(vec![outside]);
        assert!(blocked_networks().contains(&outside));
    }

    proptest::proptest! {
        #![proptest_config(crate::seeded())]
        #[test]
        fn no_text_panics(text in "(\\|-- |/|::|ffff:|[0-9a-f]{1,3}|1\\.2\\.3\\.4|[ \né.]){0,12}") {
            if let Ok(network) = text.parse::<Network>() {
                assert_eq!(network.to_string().parse(), Ok(network));
            }
        }
    }
}
