//! Matches a destination against `NO_PROXY`. Names are never resolved for this, and an entry that
//! cannot be parsed matches nothing, because other programs accept further forms in the same list.

use crate::HostPort;
use std::net::IpAddr;

/// Whether a list of entries, separated by commas or spaces, covers a destination. An entry is `*`,
/// a network in CIDR notation, or an IP address or a domain with an optional port. A domain covers
/// itself and its subdomains.
pub(super) fn is_excluded(list: &str, to: &HostPort) -> bool {
    list.split([',', ' ']).any(|entry| entry == "*" || covers(entry, to).unwrap_or(false))
}

fn covers(entry: &str, to: &HostPort) -> Option<bool> {
    if let Some((network, prefix)) = entry.split_once('/') {
        return contains(network.parse().ok()?, prefix.parse().ok()?, to.host.parse().ok()?);
    }
    let name = entry.strip_prefix("*.").or(entry.strip_prefix('.')).unwrap_or(entry);
    let entry = HostPort::parse_allowing_bare_ipv6(name, to.port)?;
    let covers_host = match to.host.parse::<IpAddr>() {
        Ok(address) => entry.host.parse::<IpAddr>().ok()? == address,
        Err(_) => {
            let [host, domain] = [&to.host, &entry.host]
                .map(|name| format!(".{}", name.trim_end_matches('.').to_ascii_lowercase()));
            host.ends_with(&domain)
        }
    };
    Some(covers_host && entry.port == to.port)
}

/// Whether an address is in a network. Returns `None` for different address families.
fn contains(network: IpAddr, prefix: u32, address: IpAddr) -> Option<bool> {
    let common_bits = match (network, address) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => return None,
    };
    Some(common_bits >= prefix)
}
