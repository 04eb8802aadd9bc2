//! The networks of a Linux machine, from its routing tables.

use std::{
    fs, io,
    net::{IpAddr, Ipv6Addr},
};
use tokio::net::TcpStream;

pub(super) fn host_networks() -> Vec<(IpAddr, u8)> {
    // A kernel without IPv6 lacks the IPv6 files.
    let read = |name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
    parse(&read("fib_trie"), &read("ipv6_route"), &read("if_inet6"))
}

/// Parses the contents of these files in `/proc/net`. `fib_trie` has a line for each address, followed
/// by a line for each of its prefixes.
fn parse(fib_trie: &str, ipv6_route: &str, if_inet6: &str) -> Vec<(IpAddr, u8)> {
    let mut own = Vec::new();
    let mut leaf: Option<IpAddr> = None;
    for line in fib_trie.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            leaf = address.parse().ok();
        } else if let Some(route) = line.strip_prefix('/') {
            own.extend(leaf.zip(route.split(' ').next().and_then(|bits| bits.parse().ok())));
        }
    }
    let ipv6 = |line: &str, prefix_column: Option<usize>| {
        let column = |index| line.split_whitespace().nth(index);
        let bits =
            prefix_column.map_or(Some(128), |index| u8::from_str_radix(column(index)?, 16).ok())?;
        Some((Ipv6Addr::from_bits(u128::from_str_radix(column(0)?, 16).ok()?).into(), bits))
    };
    own.extend(ipv6_route.lines().filter_map(|line| ipv6(line, Some(1))));
    own.extend(if_inet6.lines().flat_map(|line| [ipv6(line, None), ipv6(line, Some(2))]).flatten());
    own
}

pub(super) fn limit_unsent_bytes(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_and_addresses_are_read_with_their_prefixes() {
        let trie = "Main:\n +-- 0.0.0.0/0 3 0 5\n |-- 0.0.0.0\n /0 universe UNICAST\n|-- \
                    203.0.113.0\n /24 link UNICAST\nId 7:\n |-- 198.51.100.7\n /32 host LOCAL\n";
        let routes = "20010db8000100000000000000000000 30 0 00\n";
        let addresses = "20010db8000200000000000000000005 04 40 00 82 eth0\n";
        let own =
            parse(trie, routes, addresses).into_iter().map(|(at, bits)| format!("{at}/{bits}"));
        assert_eq!(
            own.collect::<Vec<_>>().join(" "),
            "0.0.0.0/0 203.0.113.0/24 198.51.100.7/32 2001:db8:1::/48 2001:db8:2::5/128 2001:db8:2::5/64"
        );
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..Default::default()
        })]
        #[test]
        fn no_text_panics(text in "(\\|-- |/|::|ffff:|[0-9a-f]{1,3}|1\\.2\\.3\\.4|[ \né.]){0,12}") {
            parse(&text, &text, &text);
        }
    }
}
